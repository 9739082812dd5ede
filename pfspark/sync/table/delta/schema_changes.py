"""Add and widen the columns of a user's table, and find out what Delta requires for that.

When another site adds or widens a column, this table must follow before it can take the replicated rows.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Sequence
from typing import NamedTuple

from pyspark.sql import types as T

from pfspark.errors import RefusedError
from pfspark.model.command_lines import run_sql
from pfspark.spark.runtime.quiet_logging import suppress_error_logs
from pfspark.storage.delta import collations
from pfspark.storage.delta.quoting import table_properties
from pfspark.storage.failures import SPARK_ERRORS, error_text, is_process_failure
from pfspark.sync.table.delta import text_types
from pfspark.sync.table.delta.collisions import yielding_to_others
from pfspark.sync.table.delta.details import CHANGE_FEED, COLUMN_MAPPING, CREATED_BY
from pfspark.sync.table.delta.layouts import Layout
from pfspark.sync.table.delta.user_table import UserTable
from pfspark.sync.table.delta.write_errors import TableChangedError, is_race, storable_cause
from pfspark.sync.table.rows import columns
from pfspark.sync.table.rows.columns import Difference

TYPE_WIDENING = "delta.enableTypeWidening"
_FEED_COLUMNS = {"_change_type", "_commit_version", "_commit_timestamp", "__is_cdc"}
_NEEDS_COLUMN_MAPPING = re.compile(r"[ ,;{}()\n\t=]")
_MISSING_FEATURES = re.compile(r"DELTA_FEATURES_REQUIRE_MANUAL_ENABLEMENT.*?feature\(s\): ([\w, -]+)")


class Prerequisite(NamedTuple):
    """Statements that must run before a table can take the replicated rows, and the `cause` as a clause."""

    cause: str
    statements: Sequence[str]


def needs_column_mapping(schema: T.StructType) -> bool:
    """Return whether a column or a nested field has a name that Delta allows only with column mapping."""
    return any(_NEEDS_COLUMN_MAPPING.search(name) for name, _ in columns.nested_fields(schema))


def allows_feed(schema: T.StructType) -> bool:
    """Return whether a table with these columns can have a change feed. With a backtick in a name, Delta fails every update."""
    return not any(name.lower() in _FEED_COLUMNS or "`" in name for name in schema.names)


def set_statement(table: UserTable, name: str, value: str) -> str:
    """Return the statement that sets a table property."""
    return f"ALTER TABLE {table.name.sql} SET {table_properties({name: value})}"


def feature_prerequisites(table: UserTable, schema: T.StructType) -> Iterator[Prerequisite]:
    """Yield the changes of its properties without which a table cannot have and write the columns of a portable schema."""
    has_local_times = any(isinstance(kind, T.TimestampNTZType) for _, kind in columns.nested_fields(schema))
    if has_local_times and schema != table.schema and "timestampNtz" not in table.detail.features:
        statement = set_statement(table, "delta.feature.timestampNtz", "supported")
        yield Prerequisite("a column has the type TIMESTAMP_NTZ", [statement])
    if needs_column_mapping(schema) and schema != table.schema and not table.has_column_mapping:
        yield Prerequisite("a column's name needs column mapping", [set_statement(table, COLUMN_MAPPING, "name")])
    if table.has_feed and not allows_feed(schema):
        yield Prerequisite("Delta's change feed cannot handle a column's name", [set_statement(table, CHANGE_FEED, "false")])


def widening_prerequisites(table: UserTable, changes: Iterable[Difference]) -> Iterator[Prerequisite]:
    """Yield what a user must run if the changes widen a type, and the table does not allow that."""
    widenings = [each.statement(table.name.sql) for each in changes if not each.is_added]
    if widenings and not table.is_enabled(TYPE_WIDENING):
        yield Prerequisite("another site has widened a type", [set_statement(table, TYPE_WIDENING, "true"), *widenings])


def statements_for(table: UserTable, changes: Iterable[Difference], source: Layout) -> list[str]:
    """Return the statements that widen columns, followed by those that add columns. A void column gets the new one's type.

    A new column gets the lengths that it has at the `source`, and its collations if the table has the feature for them.
    """
    layout = source if table.has_collations else source.without_collations()

    def declared(change: Difference) -> str:
        return text_types.sql_type(change.data_type, layout.texts_of(change.path[0]), change.path[1:])

    void = {(each.name.lower(),) for each in table.projection.fields if isinstance(each.dataType, T.NullType)}
    changes = (each._replace(is_added=False) if tuple(map(str.lower, each.path)) in void else each for each in changes)
    ordered = sorted(changes, key=lambda each: each.is_added)
    adds_strings = any(any(text_types.strings(each.data_type)) for each in ordered)
    resets = _without_inherited_collation(table) if adds_strings else []
    return [*resets, *(each.statement(table.name.sql, declared(each)) for each in ordered)]


def _without_inherited_collation(table: UserTable) -> list[str]:
    """Return the statement that makes a copy's new strings binary, if an earlier release has let it inherit a default collation.

    A default that differs from the schema's was set by the table's users, and stays.
    """
    inherited = table.name.schema_collation(table.spark) if CREATED_BY in table.detail.properties else None
    clause = collations.binary_clause(inherited)
    has_inherited = clause and collations.default_of(table.spark, "TABLE", table.name.sql) == inherited
    return [f"ALTER TABLE {table.name.sql} {clause}"] if has_inherited else []


def manual_remedy(*statements: str) -> str:
    """Return a sentence without its period that says how to make a change which the table has refused to the sync."""
    return f"Remove that cause, or if it is a missing privilege, let the table's owner {run_sql(*statements)}"


def alter(table: UserTable, statements: Iterable[str], failure: str = "cannot get the columns of the other sites") -> None:
    """Run statements that change a table's definition. `failure` says what follows for the table if one is refused.

    Raises:
        TableChangedError: If a user has changed the columns meanwhile.
        RefusedError: If Delta does not allow a statement.
    """
    for statement in statements:
        try:
            with yielding_to_others(table), suppress_error_logs():
                table.spark.sql(statement)
        except SPARK_ERRORS as error:
            if is_process_failure(error):
                raise
            if is_race(error):
                raise TableChangedError from error
            remedy = feature_remedy(table, error) or f"{manual_remedy(statement)}."
            raise RefusedError(f"Table {table.name.shown} {failure}: {storable_cause(error, table.name)}. {remedy}") from error


def feature_remedy(table: UserTable, error: BaseException) -> str | None:
    """Return the statements to run, as a sentence, if Delta has refused a column for lack of table features."""
    if not (match := _MISSING_FEATURES.search(error_text(error))):
        return None
    statements = (set_statement(table, f"delta.feature.{each.strip()}", "supported") for each in match[1].split(","))
    return f"To enable what they need, {run_sql(*statements)}."
