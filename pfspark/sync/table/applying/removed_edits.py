"""Bring back the unsent edits that a rejected overwrite has removed.

A rejection gives the table its replicated rows again, which never had those edits. Only its history has them. They are made again
by a statement without a marker, which the next pass sends like a user's. A row is changed only if it is as the edit found it, so
this can be repeated after a kill, and overwrites no later change.

A *span* is a series of such edits that no other change of rows interrupts. It is given as two versions of the table: the one
`before` its first commit, and the one `after` its last.
"""

from __future__ import annotations

import logging
from functools import partial

from pyspark.sql import DataFrame
from pyspark.sql import functions as F

from pfspark.errors import RefusedError
from pfspark.model.command_lines import run_sql
from pfspark.rules import row_instances, row_recovery
from pfspark.rules.row_decisions import ROWS
from pfspark.spark.data.conversion import to_records
from pfspark.sync.table.applying.writing import read_written_table, require_current
from pfspark.sync.table.comparing.decisions import Decisions
from pfspark.sync.table.delta.fallbacks import try_read
from pfspark.sync.table.delta.history import MARKER_PREFIX, LoggedCommit
from pfspark.sync.table.delta.view import TableView
from pfspark.sync.table.delta.writes import Writes
from pfspark.sync.table.life import Action, Loss
from pfspark.sync.table.life.observation import Observation
from pfspark.sync.table.planning.plan import Plan
from pfspark.sync.table.planning.unsent_commits import find_unsent_commits, partly_sent_version
from pfspark.sync.table.rows import columns
from pfspark.sync.table.rows.key_filter import ALL_KEYS
from pfspark.sync.table.rows.sizing import lazy
from pfspark.sync.table.state.pass_state import State

logger = logging.getLogger(__name__)

_TAG = f"{MARKER_PREFIX}undo"
"""Identifies the statement in its errors and in the table's log. It lacks the numbers of a marker."""


def after_pass(plan: Plan, decisions: Decisions) -> list[tuple[int, int]]:
    """Return the spans of the unsent edits that a rejected overwrite has removed, oldest first, each as (before, after).

    The next state stores them for `repeat`. The list is empty unless this pass carries out a rejection. If the history no longer
    shows the edits, this only warns.
    """
    observed, inputs, table = plan.observed, decisions.inputs, plan.observed.written_table
    # A rejection either refills the table without the user's --refill, or restores and discards single rows.
    rejects_by_refill = observed.action is Action.REFILL and not observed.options.refill
    if table is None or (not rejects_by_refill and inputs.restored.is_empty and inputs.discarded.is_empty):
        return []
    if (unsent := find_unsent_commits(observed, table)) is None:
        state = observed.state or observed.former_state
        if (overwrite := state and state.table.unsent_rebuild) and overwrite.follows_edits and overwrite.first_version:
            _warn(table, overwrite.first_version - 1, "its history no longer tells them")
        return []
    overwrites = {each.commit.version for each in unsent.commits if table.is_overwritten_by(each)}
    if overwrites and (version := partly_sent_version(observed, table)) is not None:
        _warn(table, version, "they cannot be told from those that another site's overwrite has replaced")
    earlier = (each for each in unsent.commits if each.commit.version < max(overwrites, default=0))
    edits = (each for each in earlier if each.commit.version not in overwrites and not _precedes_reseed(each, observed))
    return unsent._replace(commits=[*edits]).spans


def _precedes_reseed(commit: LoggedCommit, observed: Observation) -> bool:
    """Return whether the sync has made a commit in an earlier generation. The reseed has replaced those rows on purpose."""
    request = observed.request
    is_of_sync = (commit.marker or "").startswith(request.marker_prefix)
    return is_of_sync and not request.is_own_marker(commit.marker, observed.listing.generation)


def repeat(observed: Observation, state: State) -> None:
    """Redo the edits that a rejected overwrite has removed, in one commit for each span, and store that they are done.

    Edits that cannot be redone are not tried again. A warning instead names the version `after` their span, which still has them.
    """
    require_current(observed)
    for before, after in state.table.removed_edits:
        table = read_written_table(observed, state.table)
        try:
            skipped = try_read(partial(_repeat_span, observed, table, before, after), "Cannot repeat the removed edits")
        except RefusedError as error:
            logger.info("Cannot repeat the removed edits: %s", error)
            skipped = None
        # `skipped` counts the edits whose rows have changed again since. It is None if the whole span has failed.
        if skipped != 0:
            _warn(table, after, "their rows have changed since" if skipped else "they cannot be read or written")
    observed.records.append(state.with_edits_repeated())


def _repeat_span(observed: Observation, table: TableView, before: int, after: int) -> int:
    """Redo the edits of one span. Return how many were skipped, because their rows have changed again (`is_overtaken`)."""
    assert observed.state is not None
    evaluator, key = observed.lookup.evaluator, observed.state.table.key
    earlier, later, present = (_keyed_rows(table, key, each) for each in (before, after, None))
    hashes_before, hashes_after, hashes_now = (
        lazy(each.select("key", "hash"), ROWS, table.estimated_rows).node for each in (earlier, later, present)
    )
    missing = evaluator.run(row_recovery.missing_edits(hashes_before, hashes_after, present=hashes_now, has_key=bool(key))).frame(
        table.spark
    )
    edits = missing.where("not is_overtaken")
    writes = _updates(edits, earlier, later) if key else _insertions_and_removals(edits, earlier, later)
    [counts] = to_records(writes.agg(F.count("*").alias("writes"), F.count_if("is_removal").alias("removals")))
    # The net loss is removals minus other writes. If it would have been held, the rejection covers these removals too.
    if Loss(2 * counts["removals"] - counts["writes"], observed.tally.rows).exceeds(observed.options.limit):
        writes, counts["writes"] = writes.where("not is_removal"), counts["writes"] - counts["removals"]
    if counts["writes"]:
        rows = writes.select("key", "expected", "is_removal", *columns.value_names(table.schema))
        table.merge(Writes(rows, counts["writes"], table.schema, key, _TAG, ALL_KEYS))
        table.with_latest_history().sync_to_disk()
    return missing.where("is_overtaken").count()


def _keyed_rows(table: TableView, key: tuple[str, ...], version: int | None) -> DataFrame:
    """Return a version's rows in the present columns, with `hash` and `key` (the hash, if there is no key).

    The `version` None is the latest one. -1 precedes the table's first commit, and has no rows.
    """
    identity = table.identity(key)
    rows = table.rows().limit(0) if version == -1 else table.rows_as(table.schema, version)
    return rows.withColumn("hash", F.expr(identity.hash)).withColumn("key", F.expr(identity.key if key else "string(hash)"))


def _updates(edits: DataFrame, earlier: DataFrame, later: DataFrame) -> DataFrame:
    """Return the writes that redo `edits` in a table with a key. Each edit has the row's hash `before` and `after` it."""
    written = later.join(edits, "key").where("hash = after").withColumn("is_removal", F.lit(False))
    removed = earlier.join(edits, "key").where("after is null").withColumn("is_removal", F.lit(True))
    return written.unionByName(removed).dropDuplicates(["key"]).withColumnRenamed("before", "expected")


def _insertions_and_removals(edits: DataFrame, earlier: DataFrame, later: DataFrame) -> DataFrame:
    """Return the writes that redo `edits` in a table without a key. Each has the number of equal rows `before` and `after`."""
    counts = edits.fillna(0)
    inserted, removed = (row_instances.with_positions(each.join(counts, "key")) for each in (later, earlier))
    # `position` numbers equal rows, so this takes as many of them as the edit has added or removed.
    writes = inserted.where("position > before").unionByName(removed.where("position > after"))
    return writes.withColumns({"is_removal": F.expr("after < before"), "expected": F.expr("IF(after < before, hash, NULL)")})


def _warn(table: TableView, version: int, cause: str) -> None:
    """Warn that some removed edits are not redone, and name the `version` of the table in which they can still be read."""
    logger.warning(
        "Table %s may have had unsent edits before its overwrite that the rejection does not bring back, because %s. "
        "To see them, %s.", table.name.shown, cause, run_sql(f"SELECT * FROM {table.name.sql} VERSION AS OF {version}"),
    )  # fmt: skip
