"""Find the rows of a table without a key that equal some given rows, such as those that its change feed lists.

Equal rows have equal values, so only the part of the table within the bounds of the given rows is read. The columns of the rows
have their `value_names`.
"""

from __future__ import annotations

from pyspark.sql import DataFrame, Window
from pyspark.sql import functions as F

from pfspark.rules import row_instances
from pfspark.rules.row_instances import HASHES
from pfspark.spark.data import limits
from pfspark.spark.data.conversion import to_records
from pfspark.spark.data.relation import Relation
from pfspark.spark.execution.evaluator import Evaluator
from pfspark.sync.table.delta.view import TableView
from pfspark.sync.table.rows import columns
from pfspark.sync.table.rows.bounds import Bounds, bounded_columns, bounds_of
from pfspark.sync.table.rows.packed_rows import pack
from pfspark.sync.table.rows.sizing import for_join, lazy, materialized

MAX_BOUNDS = 8
"""The number of groups into which the rows are divided. Every batch of a change set carries the bounds of its removed rows."""


def rows_like(evaluator: Evaluator, table: TableView, listed: Relation) -> tuple[Relation, bool]:
    """Find an equal row of the table for each `listed` row. Return those that were found, and whether all were.

    A row that is listed twice needs two equal ones. The `estimated_rows` of `listed` must be exact, because it is compared with
    the number found.
    """
    identity, count = table.identity(), listed.estimated_rows
    hashes = lazy(listed.frame(table.spark).selectExpr(f"{identity.hash} AS hash"), HASHES, count)
    wanted = materialized(evaluator, row_instances.count_copies(hashes.node), count)
    near = table.rows_within(bounds_of_rows(table, evaluator.sized_dataframe(listed), count))
    rows = row_instances.with_positions(near.join(for_join(table.spark, wanted), "hash")).where("position <= copies")
    found = pack(evaluator, rows.withColumn("key", F.lit("")), identity, count=count, rows_read=table.estimated_rows)
    values = Relation(lambda spark: found.values(spark).select(*columns.value_names(table.schema)), estimated_rows=count)
    return values, materialized(evaluator, found.hashes(), count).count == count


def bounds_of_rows(table: TableView, rows: DataFrame, count: int) -> list[Bounds]:
    """Return ranges of column values that together include all `rows`, of which there are about `count`.

    The rows are sorted into up to `MAX_BOUNDS` groups, or form one group if they are too many to sort in one task. Each group
    gives the minimum and maximum of each suitable column, except for a column that is null in one of its rows. Empty bounds
    include every row.
    """
    # Only some columns suit bounds. Without any, the single empty range includes every row.
    if not (bounded := bounded_columns(table.schema, ())):
        return [{}]
    names = [each.value_name for each in bounded]
    is_ranked = count <= limits.MAX_ROWS  # one task ranks them
    group = F.ntile(MAX_BOUNDS).over(Window.partitionBy(F.lit(0)).orderBy(*names)) if is_ranked else F.lit(0)
    unless_any_null = "IF(count({name}) = count(1), {end}({name}), NULL)"
    lows, highs = (
        F.array(*(F.expr(each.as_text(unless_any_null.format(name=each.value_name, end=end))) for each in bounded))
        for end in ("min", "max")
    )
    groups = rows.select(*names, group.alias("group")).groupBy("group").agg(lows.alias("lows"), highs.alias("highs"))
    return [bounds_of(bounded, row["lows"], row["highs"]) for row in to_records(groups)]
