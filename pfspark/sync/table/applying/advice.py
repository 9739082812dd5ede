"""Warn about properties of a table that do not stop a pass, but make later ones slow or unsafe."""

from __future__ import annotations

import logging

from pyspark.sql import functions as F

from pfspark.model.command_lines import run, run_sql
from pfspark.rules.row_decisions import Situation
from pfspark.sync.table.delta import log_files, schema_changes
from pfspark.sync.table.delta.details import CHANGE_FEED, COLUMN_MAPPING
from pfspark.sync.table.delta.layouts import Layout
from pfspark.sync.table.delta.names import TableName
from pfspark.sync.table.delta.view import TableView
from pfspark.sync.table.planning.plan import Plan
from pfspark.sync.table.rows import columns
from pfspark.sync.table.state.parts import TablePosition

logger = logging.getLogger(__name__)

MIN_IDENTITY_STEP = 10
"""The suggested step of an identity column, which leaves room for more sites."""


def advise_feed(plan: Plan) -> None:
    """Log that a change feed would be faster, unless the table has one, cannot have one, or an earlier pass has said so.

    A table without a key gains nothing from a feed, because a pass counts all its rows after an update or a deletion.
    """
    table, state = plan.observed.table, plan.observed.state or plan.observed.former_state
    if not (table and plan.columns.key) or table.has_feed or (state and _was_advised(state.table)):
        return
    if schema_changes.allows_feed(table.schema):
        logger.warning(
            "Table %s has no change feed, so each pass after an update or a deletion compares all its rows. For faster passes, "
            "%s.", table.name.shown, run_sql(f"ALTER TABLE {table.name.sql} SET TBLPROPERTIES ({CHANGE_FEED} = true)"),
        )  # fmt: skip


def _was_advised(last: TablePosition) -> bool:
    """Return whether the last pass has advised a feed: it saw a table with a key and no feed, and had not just created it."""
    had_feed = last.detail is not None and last.detail.properties.get(CHANGE_FEED, "").lower() == "true"
    # `written` is the version that the last pass wrote, so 0 means that it has created the table.
    return bool(last.key) and not had_feed and last.written != 0


def advise_omission(name: TableName, part: str) -> None:
    """Warn that a table was replaced with another site's, but could not get one `part` of its definition, such as a property."""
    describe = run_sql(f"DESCRIBE DETAIL {name.sql}")
    logger.warning("Table %s was replaced without %s. Its rows are complete. To see what it has, %s.", name.shown, part, describe)


def advise_column_mapping(name: TableName, source: Layout) -> None:
    """Warn that this site's copy gets Delta column mapping, unless the table that it copies (`source`) has it too.

    The caller has found a column name that Spark cannot store otherwise.
    """
    if source.properties.get(COLUMN_MAPPING, "none").lower() == "none":
        logger.warning(
            "Table %s gets column mapping, because Spark writes no column name with a space or one of ,;{}()= without it. Some "
            "readers refuse such a table. To avoid that, rename the column at the source. To see its columns, %s.", name.shown,
            run_sql(f"DESCRIBE TABLE {name.sql}"),
        )  # fmt: skip


def advise_identity(plan: Plan) -> None:
    """Warn if the key is an identity column whose values another site may generate too, so that unrelated rows would collide.

    This is checked only when the table is first synchronized, reset or reseeded. The warning suggests a START WITH and an
    INCREMENT BY for each site, and is omitted if the column already follows that scheme.
    """
    table = plan.observed.table
    is_first = plan.situation.is_first or plan.situation is Situation.FULL_COPY
    if not (table and is_first and table.has_identity_column and len(plan.columns.key) == 1):
        return
    field = columns.field_named(table.schema, plan.columns.key[0])
    assert field is not None
    # The names of the sites that replicate the table. `folder.store` is this site.
    stores = sorted(plan.observed.listing.folder.replicas)
    if len(stores) < 2 or plan.observed.listing.folder.store not in stores:
        return
    if (metadata := table.logged_metadata(field.name)) is None:
        logger.warning(
            "Table %s has an identity column, and its catalog does not show which. If it is the key %s, give each site another "
            "START WITH and the same INCREMENT BY. Otherwise unrelated rows replace each other. For details, %s.",
            table.name.shown, field.name, run("docs", "table-sync"),
        )  # fmt: skip
        return
    if log_files.IDENTITY_STEP not in metadata:
        return
    start, step = metadata[log_files.IDENTITY_START], metadata[log_files.IDENTITY_STEP]
    position = stores.index(plan.observed.listing.folder.store) + 1
    # The scheme: the step is at least the number of sites, and the nth site starts at n, modulo the step.
    if abs(step) >= len(stores) and (start - position) % step == 0:
        return
    new_step = max(MIN_IDENTITY_STEP, len(stores))
    first = (_highest(table, field.name) // new_step + 1) * new_step
    logger.warning(
        "The key %s of table %s is an identity column with START WITH %d INCREMENT BY %d. If another site generates the same "
        "values, unrelated rows replace each other. To keep the sites apart, create the tables with %s. For details, "
        "%s.",
        field.name, table.name.shown, start, step,
        ", ".join(f"START WITH {first + number} INCREMENT BY {new_step} at {store}" for number, store in enumerate(stores, 1)),
        run("docs", "table-sync"),
    )  # fmt: skip


def _highest(table: TableView, name: str) -> int:
    """Return the highest value of an integer column, or 0 if it has no positive one."""
    # `rows()` has the columns under internal names, in the order of the schema.
    value = columns.value_names(table.schema)[table.schema.names.index(name)]
    [(highest,)] = table.rows().agg(F.max(value)).collect()
    return max(highest or 0, 0)
