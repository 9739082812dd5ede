"""Apply the `Writes` of a pass to a table that Delta's MERGE cannot write, because of the name of a column.

A MERGE adds columns of its own to the table's, and fails if one has such a name already. The table is then overwritten with its
own rows and the changes, in one commit. The check of these rows is part of the statement, and Delta detects the commits that
follow its start.
"""

from __future__ import annotations

from collections.abc import Mapping

from pyspark.sql import Column, DataFrame
from pyspark.sql import functions as F
from pyspark.sql.types import StructField

from pfspark.rules import row_instances
from pfspark.spark.scratch.checkpoint import rebound
from pfspark.sync.table.delta import constraints, local_columns
from pfspark.sync.table.delta.table_writes import explaining_failures, latest_rows
from pfspark.sync.table.delta.user_table import UserTable
from pfspark.sync.table.delta.writes import Writes
from pfspark.sync.table.rows import columns
from pfspark.sync.table.rows.sizing import hinted

_RESERVED = ("_row_dropped_", "_source_row_present_", "_target_row_present_")
_RESERVED_BY_DELETION_VECTORS = ("_metadata",)


def has_reserved_column(table: UserTable) -> bool:
    """Return whether a replicated or a local column has a name that a MERGE into this table needs for itself."""
    reserved = _RESERVED + (_RESERVED_BY_DELETION_VECTORS if "deletionVectors" in table.detail.features else ())
    return any(name.lower() in reserved for name in (*table.schema.names, *table.detail.local_columns))


def apply(table: UserTable, writes: Writes) -> None:
    """Overwrite a table with its rows after the writes, unless one of their rows is no longer as expected.

    While the changes are processed, `new_local_0`, `new_local_1`, ... have the local values that an inserted row gets.

    Raises:
        TableChangedError: If a row or the columns have changed.
        RefusedError: If the table refuses a row.
    """
    local = local_columns.carried_fields(table, keeps_schema=True)
    constraints.require_no_hidden_nulls(table, writes.new_rows, writes.schema, writes.key)
    present = rebound(latest_rows(table, has_local_values=True), writes.rows.sparkSession)
    present = present.withColumn("hash", F.expr(table.identity().hash))
    changes = writes.rows.selectExpr("key", "expected", "is_removal", *columns.converted_values(writes.schema, table.schema))
    values = {alias: local_columns.former_or_default(alias, each, writes) for alias, each in local.items()}
    changes = local_columns.with_former_values(changes, writes).withColumns(
        {f"new_{alias}": each for alias, each in values.items()}
    )
    rows = (_with_key if writes.key else _without_key)(
        table, writes, present, changes.drop(*table.projection.local_fields), local
    )
    # The session's default may be dynamic, which would keep a partition whose last row is removed.
    options = {"userMetadata": writes.marker, "maxRecordsPerFile": str(writes.rows_per_file), "partitionOverwriteMode": "static"}
    with explaining_failures(table, writes):
        named = rows.toDF(*table.schema.names, *(each.name for each in local.values()))
        named.drop(*local_columns.computed_columns(table, writes.key)).writeTo(table.name.sql).options(**options).overwrite(
            F.lit(True)
        )


def _with_key(
    table: UserTable, writes: Writes, present: DataFrame, changes: DataFrame, local: Mapping[str, StructField]
) -> DataFrame:
    """Return the `present` rows that do not change, and the new ones. An updated row keeps its `local` values."""
    names = columns.value_names(table.schema)
    keyed = present.withColumn("key", F.expr(table.identity(writes.key).key))
    untouched = keyed.join(hinted(changes.select("key"), writes.count), "key", "left_anti").select(*names, *local)
    touched = keyed.join(hinted(changes.select("key"), writes.count), "key", "left_semi").select("key", "hash", *local)
    checked = changes.join(touched, "key", "left").where(_failing_if(F.expr("NOT (expected <=> hash)"), writes, "NOT is_removal"))
    values = (F.when(F.isnull("hash"), F.col(f"new_{alias}")).otherwise(F.col(alias)) for alias in local)
    return untouched.union(checked.select(*names, *values))


def _without_key(
    table: UserTable, writes: Writes, present: DataFrame, changes: DataFrame, local: Mapping[str, StructField]
) -> DataFrame:
    """Return the `present` rows without as many equal ones as the `changes` remove, and the new rows."""
    names = columns.value_names(table.schema)
    removals = changes.where("expected IS NOT NULL").groupBy(F.col("expected").alias("hash")).agg(F.count("*").alias("removed"))
    untouched = present.join(hinted(removals, writes.count), "hash", "left_anti").select(*names, *local)
    equal = row_instances.with_positions(removals.join(present.withColumn("is_present", F.lit(True)), "hash", "left"))
    is_short = F.expr("count(is_present) OVER (PARTITION BY hash) < removed")
    staying = equal.withColumn("is_short", is_short).where(_failing_if(F.col("is_short"), writes, "position > removed"))
    inserted = changes.where("NOT is_removal").select(*names, *(f"new_{alias}" for alias in local))
    return untouched.union(staying.select(*names, *local)).union(inserted)


def _failing_if(has_changed: Column, writes: Writes, otherwise: str) -> Column:
    """Return a filter that aborts the statement with the marker if a row `has_changed`, and is `otherwise` an SQL condition."""
    return F.when(has_changed, F.raise_error(F.lit(writes.marker))).otherwise(F.expr(otherwise))
