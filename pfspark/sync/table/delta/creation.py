"""Create a copy of a table: empty, with as much of the source's layout as this Spark can create, or else with its rows."""

from __future__ import annotations

from pyspark.sql import SparkSession
from pyspark.sql.types import StructType

from pfspark.spark.runtime.quiet_logging import suppress_error_logs
from pfspark.storage.delta import collations
from pfspark.storage.delta.quoting import column, literal, table_properties
from pfspark.storage.failures import SPARK_ERRORS
from pfspark.sync.table.delta import schema_changes, text_types
from pfspark.sync.table.delta.details import CHANGE_FEED, COLUMN_MAPPING, CREATED_BY, is_constraint
from pfspark.sync.table.delta.layout_changes import COLUMN_DEFAULTS, apply_layout, clustering_clause, first_failure
from pfspark.sync.table.delta.layouts import Layout
from pfspark.sync.table.delta.names import TableName
from pfspark.sync.table.delta.user_table import UserTable
from pfspark.sync.table.delta.write_errors import TableChangedError, is_race
from pfspark.sync.table.delta.writes import Writes
from pfspark.sync.table.rows import columns

_UNIFORM = "delta.universalformat."
"""The prefix, in lower case, of the properties that turn on UniForm."""


def needs_statement(spark: SparkSession, name: TableName, wanted: Layout) -> bool:
    """Return whether a copy must come from `create_empty`. `create_filled` sets no layout, and inherits a schema's collation."""
    return wanted != Layout() or bool(collations.binary_clause(name.schema_collation(spark)))


def create_empty(spark: SparkSession, name: TableName, schema: StructType, wanted: Layout, creator: str) -> list[str]:
    """Create an empty table with as much of the `wanted` layout as possible. `creator` becomes its property `CREATED_BY`.

    The layout must be `layouts.trusted`. A string that has no collation in it is binary, whatever the schema's default is.

    Returns:
        A description of each part of the layout that the table lacks, with the cause.

    Raises:
        TableChangedError: If somebody else has just created it.
    """
    collation = collations.binary_clause(name.schema_collation(spark))
    *candidates, plainest = _from_richest_to_plainest(wanted)
    for initial in candidates:
        if first_failure(spark, None, _statement(name, schema, initial, creator, collation)) is None:
            break
    else:
        spark.sql(_statement(name, schema, initial := plainest, creator, collation))
    if initial == wanted:
        return []
    omitted = ["its partitioning (this Spark refuses it)"] if wanted.partition_columns != initial.partition_columns else []
    return [*omitted, *apply_layout(UserTable.read(spark, name), wanted, schema)]


def _from_richest_to_plainest(layout: Layout) -> list[Layout]:
    """Return ever plainer variants of a layout, with which CREATE TABLE is tried until one succeeds.

    ALTER statements then add the rest one by one, so that the part which this Spark refuses can be named. Even the richest
    variant omits the UniForm properties: CREATE TABLE accepts them although Spark may lack the converter, and every write would
    then fail, whereas ALTER TABLE refuses them.
    """
    # `parts` has each setting under a key such as `property NAME`, `is_required COLUMN` or `arrangement` (the partitioning or
    # clustering). The `fixed` ones are those that only CREATE TABLE can set.
    richest = layout.without([key for key in layout.parts() if key.lower().startswith(f"property {_UNIFORM}")])
    parts = layout.without_collations().parts()
    fixed = {key: value for key, value in parts.items() if key.startswith(("is_required ", "generated ", "texts "))}
    if layout.partition_columns:
        fixed["arrangement"] = parts["arrangement"]
    not_generated = layout.with_parts({key: value for key, value in fixed.items() if not key.startswith("generated ")})
    without_void = not_generated.model_copy(update={"void_columns": {}})
    unchecked = richest.without([key for key in parts if is_constraint(key.partition(" ")[2])])
    variants = [richest, unchecked, richest.without_collations(), unchecked.without_collations()]
    variants += [layout.with_parts(fixed), not_generated, without_void, Layout()]
    return [each for index, each in enumerate(variants) if each not in variants[:index]]


def _statement(name: TableName, schema: StructType, layout: Layout, creator: str, collation: str) -> str:
    """Return the CREATE TABLE statement for a schema and a layout, with a change feed if the column names allow one."""
    properties = {**layout.properties, CREATED_BY: creator}
    if schema_changes.needs_column_mapping(schema):
        properties.setdefault(COLUMN_MAPPING, "name")
    if schema_changes.allows_feed(schema):
        properties[CHANGE_FEED] = "true"
    if any(each.default for each in layout.columns.values()):
        properties |= COLUMN_DEFAULTS
    clauses = {
        f"PARTITIONED BY ({', '.join(map(column, layout.partition_columns))})": layout.partition_columns,
        clustering_clause(layout, schema): layout.clustering_columns or layout.clusters_automatically,
        f"COMMENT {literal(layout.comment or '')}": layout.comment,
    }
    definitions = (_column_definition(each, schema, layout) for each in layout.column_names(schema))
    return (
        f"CREATE TABLE {name.sql} ({', '.join(definitions)}) USING delta {collation} "
        f"{' '.join(each for each in clauses if clauses[each])} {table_properties(properties)}"
    )


def _column_definition(name: str, schema: StructType, of_table: Layout) -> str:
    """Return one column's definition for CREATE TABLE. A name that `schema` lacks is that of a VOID column."""
    layout, field = of_table.of_column(name), columns.field_named(schema, name)
    clauses = {
        "NOT NULL": layout.is_required,
        f"GENERATED ALWAYS AS ({layout.generated})": layout.generated,
        f"DEFAULT {layout.default}": layout.default,
        f"COMMENT {literal(layout.comment or '')}": layout.comment,
    }
    kind = text_types.sql_type(field.dataType, of_table.texts_of(name)) if field else "VOID"
    return " ".join((column(name), kind, *(each for each in clauses if clauses[each])))


def create_filled(name: TableName, writes: Writes) -> None:
    """Create a table with its rows. It gets a change feed, unless the name of a column prevents that."""
    # The marker goes into `CREATED_BY`, because Delta logs the properties of a new table, but not its `userMetadata`.
    writer = writes.in_key_order().named(writes.schema).writeTo(name.sql).using("delta").tableProperty(CREATED_BY, writes.marker)
    writer = writer.option("maxRecordsPerFile", str(writes.rows_per_file))
    if schema_changes.needs_column_mapping(writes.schema):
        writer = writer.tableProperty(COLUMN_MAPPING, "name")  # Delta 4.0 refuses rows, a mapping and a feed in one commit
    elif schema_changes.allows_feed(writes.schema):
        writer = writer.tableProperty(CHANGE_FEED, "true")
    try:
        with suppress_error_logs():
            writer.create()
    except SPARK_ERRORS as error:
        if is_race(error):
            raise TableChangedError from error
        raise
