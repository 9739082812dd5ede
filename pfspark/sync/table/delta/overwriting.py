"""Replace all rows and columns of a user's table in one commit. Its name, its history, its properties and its grants stay.

`current` and `present` are the table's layout and columns now, and `wanted` and `schema` those that it should get. The columns of
the new rows have their `value_names`. Local columns stay, with their values.
"""

from __future__ import annotations

import logging
from collections.abc import Mapping
from dataclasses import replace

from pyspark.sql import Column, DataFrame
from pyspark.sql import functions as F
from pyspark.sql.types import StructField, StructType

from pfspark.storage.delta.quoting import literal
from pfspark.storage.failures import SPARK_ERRORS, is_process_failure, short_cause
from pfspark.sync.table.delta import constraints, local_columns, schema_changes, text_types
from pfspark.sync.table.delta.details import CHANGE_FEED, is_path_in
from pfspark.sync.table.delta.layout_changes import clustering_clause, type_changes
from pfspark.sync.table.delta.layouts import Layout
from pfspark.sync.table.delta.table_writes import explaining_failures, latest_rows
from pfspark.sync.table.delta.user_table import UserTable
from pfspark.sync.table.delta.writes import Writes
from pfspark.sync.table.rows import checksums, columns
from pfspark.sync.table.rows.checksums import Checksum

logger = logging.getLogger(__name__)


def has_shape(current: Layout, present: StructType, wanted: Layout, schema: StructType) -> bool:
    """Return whether the table already has the wanted columns and partitioning, and keeps its generated columns.

    Its rows can then be overwritten without its schema, and ALTER statements can make any other change.
    """
    # `column_names` also has the VOID columns, which the two schemas leave out.
    has_columns = present == schema and current.column_names(present) == wanted.column_names(schema)
    return has_columns and _keeps_fixed_parts(present, current, wanted)


def overwrite(table: UserTable, writes: Writes, *, current: Layout, wanted: Layout, expected: Checksum | None) -> None:
    """Give a table the rows and columns of `writes`, and the partitioning of the `wanted` layout.

    Args:
        table: The table.
        writes: All its new rows.
        current: Its layout.
        wanted: Its new layout. `layout_changes.apply_layout` must add what this commit cannot set.
        expected: The checksum that its rows must still have, or None if they cannot be read. The check is part of the statement,
            and Delta detects the commits that follow its start.

    Raises:
        TableChangedError: If a row or the columns have changed.
        RefusedError: If the table refuses a row.
    """
    keeps_shape = has_shape(current, table.schema, wanted, writes.schema)
    keeps_schema = keeps_shape or _gains_by_merging(table, current, wanted, writes.schema)
    local = local_columns.carried_fields(table, keeps_schema=keeps_schema)
    rows = _new_rows(table, writes, local)
    if expected:
        rows = rows.unionByName(_failing_unless(table, expected, writes.marker), allowMissingColumns=True)
    # The session's default may be dynamic, which would keep the partitions that the new rows lack.
    options = {"userMetadata": writes.marker, "maxRecordsPerFile": str(writes.rows_per_file), "partitionOverwriteMode": "static"}
    if keeps_schema:
        constraints.require_no_hidden_nulls(table, writes.new_rows, writes.schema, writes.key)
    else:
        schema_changes.alter(table, local_columns.not_null_stand_ins(table), "cannot keep NOT NULL on its local columns")
    computed = local_columns.computed_columns(table, writes.key)
    with explaining_failures(table, writes):
        if keeps_shape:
            rows = rows.toDF(*writes.schema.names, *(each.name for each in local.values()))
            rows.drop(*computed).writeTo(table.name.sql).options(**options).overwrite(F.lit(True))
        elif keeps_schema:
            of_new_columns = wanted.without([f"texts {each.lower()}" for each in table.schema.names])
            writer = _with_layout(table, rows, writes.schema, of_new_columns, local).drop(*computed).writeTo(table.name.sql)
            writer.options(**options, mergeSchema="true").overwrite(F.lit(True))
        else:
            _overwrite_schema(table, _with_layout(table, rows, writes.schema, wanted, local), wanted, options)
    _restore_local_clustering(table, writes.schema, wanted)


def _new_rows(table: UserTable, writes: Writes, local: dict[str, StructField]) -> DataFrame:
    """Return the values of the rows to write, in the order of their keys, followed by those of the `local` columns."""
    if table.name.columns is not None:
        present = latest_rows(table, has_local_values=True)  # this also raises if a user has just added a local column
        if local:
            writes = replace(writes, rows=local_columns.with_local_values(table, writes, present, local))
    return writes.in_key_order().rows.select(*columns.value_names(writes.schema), *local)


def _failing_unless(table: UserTable, expected: Checksum, message: str) -> DataFrame:
    """Return an empty DataFrame that raises `message` when it is read, unless the table has the `expected` checksum.

    In a union with the new rows, it aborts the overwrite if a user has changed the table meanwhile. It has no columns.
    """
    # The checksum is the number of rows and the sum of their hashes. `BD` marks a decimal literal.
    hashed = latest_rows(table).selectExpr(f"{table.identity().hash} AS hash")
    has_changed = f"rows != {expected.rows} OR hashes != {expected.hashes}BD"
    return checksums.aggregated(hashed).where(f"IF({has_changed}, raise_error({literal(message)}), false)").select()


def _keeps_fixed_parts(present: StructType, current: Layout, wanted: Layout) -> bool:
    """Return whether all stays that no ALTER statement can change: the partitioning, generated columns and most text types.

    A table with generated columns does without new text types, because a new schema would make those columns plain.
    """
    has_expressions = any(each.generated for each in current.columns.values())
    keeps_types = has_expressions or all(each.is_possible for each in type_changes(present, current, wanted))
    keeps_expressions = all(each.generated in (None, wanted.of_column(name).generated) for name, each in current.columns.items())
    return keeps_types and keeps_expressions and current.partition_columns == wanted.partition_columns


def _gains_by_merging(table: UserTable, current: Layout, wanted: Layout, schema: StructType) -> bool:
    """Return whether the overwrite should use `mergeSchema` instead of `overwriteSchema`.

    Overwriting the schema would remove NOT NULL and generated columns for good. Merging keeps them, but works only if columns are
    merely added or moved, and the partitioning and the expressions stay.
    """
    has_restrictions = any(each.is_required or each.generated for each in current.columns.values())
    has_much_to_lose = has_restrictions or bool(table.detail.local_columns)  # a layout does not show what these have
    only_adds = all(each in schema.fields for each in table.schema) and current.void_columns.keys() <= wanted.void_columns.keys()
    return has_much_to_lose and only_adds and _keeps_fixed_parts(table.schema, current, wanted)


def _with_layout(
    table: UserTable, rows: DataFrame, schema: StructType, layout: Layout, local: Mapping[str, StructField]
) -> DataFrame:
    """Rename the columns `c0`, `c1`, ... to their names in `schema`, and add the layout's text types, comments and VOID columns.

    The `local` columns keep their positions among those of the table that stay.
    """
    names = layout.column_names(schema)
    selected = [_declared_column(name, schema, layout) for name in names]
    staying = {each.lower() for each in (*names, *(field.name for field in local.values()))}
    for alias, field in local.items():
        position = [each for each in table.projection.all_fields.names if each.lower() in staying].index(field.name)
        selected.insert(position, local_columns.named(alias, field))
    return rows.select(*selected)


def _declared_column(name: str, schema: StructType, layout: Layout) -> Column:
    """Return a column of the new rows under its name. One that `schema` lacks is a VOID column."""
    comment, types = layout.of_column(name).comment, layout.texts_of(name)
    metadata = {"comment": comment} if comment else {}
    if name not in schema.names:
        return F.lit(None).alias(name, metadata=metadata)
    value, kind = F.col(columns.value_names(schema)[schema.names.index(name)]), schema[name].dataType
    if text_types.lengths(types):  # a DataFrame has lengths only in its metadata
        metadata[columns.LENGTH_METADATA] = text_types.sql_type(kind, types)
    return text_types.collated(value, kind, types).alias(name, metadata=metadata)


def _overwrite_schema(table: UserTable, rows: DataFrame, layout: Layout, options: Mapping[str, str]) -> None:
    """Replace the table's rows, columns and partitioning in one commit, with `overwriteSchema`.

    An error is ignored if the history shows that the commit, identified by its `userMetadata`, was made nevertheless.
    """
    local_partitions = (each for each in table.detail.partition_columns if each in table.detail.local_columns)
    writer = rows.write.format("delta").mode("overwrite").partitionBy(*layout.partition_columns, *local_partitions)
    writer = writer.options(**options, overwriteSchema="true")
    # Delta refuses to drop a mapped column and to write rows in one commit while the table has a change feed.
    pauses_feed = table.has_column_mapping and table.has_feed
    if pauses_feed:
        schema_changes.alter(table, [schema_changes.set_statement(table, CHANGE_FEED, "false")])
    try:
        if table.name.path is None:
            writer.saveAsTable(table.name.sql)
        else:
            writer.save(table.name.path)
    except SPARK_ERRORS as error:
        # After the commit, Delta copies the schema to the catalog, which can refuse new partition columns. Readers use the log.
        if is_process_failure(error) or not table.with_latest_history().history.marked(options["userMetadata"]):
            raise
        logger.info("The catalog keeps the former columns of %s: %s", table.name.shown, short_cause(error))
    finally:
        if pauses_feed:
            schema_changes.alter(table, [schema_changes.set_statement(table, CHANGE_FEED, "true")], "has lost its change feed")


def _restore_local_clustering(table: UserTable, schema: StructType, wanted: Layout) -> None:
    """Cluster a table again if the overwrite has ended its clustering by a local column, which no layout shows."""
    local = StructType([*table.projection.local_fields.values()])
    former = [each.replace("`", "") for each in table.detail.clustering_columns]  # Delta quotes some names
    if (
        wanted.partition_columns
        or not any(is_path_in(local, each) for each in former)
        or table.read_again().detail.clustering_columns
    ):
        return
    fields = StructType([*schema, *local])
    layout = Layout(clustering_columns=tuple(each for each in former if is_path_in(fields, each)))
    schema_changes.alter(table, [f"ALTER TABLE {table.name.sql} {clustering_clause(layout, fields)}"], "has lost its clustering")
