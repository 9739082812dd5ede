"""Operations on change number sets (CNSets, R37) stored in Spark DataFrames.

A DataFrame holds any number of sets as key columns and inclusive ranges `cn_min`, `cn_max`. Ranges are canonical if they
neither overlap nor touch. Union, subtraction and intersection sweep the endpoints of each key once, so their cost depends
on the number of ranges, not their length. Row order is unspecified.

`from_text` and `to_text` convert the text form, `PFS1:1-11:17,PFS2:1-20`. For sets in plain Python, use `pfspark.cntext`.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import reduce

from pyspark.sql import Column, DataFrame, Window
from pyspark.sql import functions as F

KEYS = ("origin",)
"""Default key columns: one set per origin."""

_RANGE = ("cn_min", "cn_max")
_POINT = "cn"


def _stack(frames: Sequence[DataFrame]) -> DataFrame:
    return reduce(lambda left, right: left.unionByName(right, allowMissingColumns=True), frames)


def _measures(ranges: DataFrame, keys: Sequence[str]) -> list[str]:
    """Return the columns other than the keys and endpoints. Through Spark Connect, this is a request to the server."""
    return [name for name in ranges.columns if name not in (*keys, *_RANGE)]


def _sweep(ranges: DataFrame, keys: Sequence[str], measures: Sequence[str]) -> DataFrame:
    """Return one row per range endpoint with the running sum of each measure.

    A sum applies to the numbers just after the endpoint. A range is treated as the interval (`cn_min - 1`, `cn_max`], so that no
    endpoint exceeds 2^63 - 1.
    """
    amounts = [F.coalesce(F.col(name), F.lit(0)).cast("bigint").alias(name) for name in measures]
    starts = F.struct((F.col("cn_min") - 1).alias(_POINT), *amounts)
    ends = F.struct(
        F.col("cn_max").alias(_POINT), *[(-amount).alias(name) for name, amount in zip(measures, amounts, strict=True)]
    )
    # A RANGE frame, unlike a ROWS frame, gives all rows at the same point the same sum.
    running = Window.partitionBy(*keys).orderBy(_POINT).rangeBetween(Window.unboundedPreceding, Window.currentRow)
    points = ranges.select(*keys, F.inline(F.array(starts, ends)))
    return points.select(*keys, _POINT, *[F.sum(name).over(running).alias(name) for name in measures])


def _segments(points: DataFrame, keys: Sequence[str], keep: Column, *measures: str) -> DataFrame:
    """Return the segments from each point that satisfies `keep` to the next point."""
    window = Window.partitionBy(*keys).orderBy(_POINT)
    segments = points.select("*", F.lead(_POINT).over(window).alias("cn_max")).where(keep & (F.col("cn_max") > F.col(_POINT)))
    return segments.select(*keys, (F.col(_POINT) + 1).alias("cn_min"), "cn_max", *measures)


def coverage(keys: Sequence[str], *layers: DataFrame) -> DataFrame:
    """Split ranges at every endpoint and sum their measures.

    Args:
        keys: Columns that identify a set.
        *layers: DataFrames with the keys, `cn_min`, `cn_max` and integer measure columns.

    Returns:
        One row per segment with the keys, `cn_min`, `cn_max` and the sums. Segments whose sums are all zero are omitted.
        Adjacent segments are not merged.

    Raises:
        AnalysisException: If a required column is missing.

    >>> held = spark.createDataFrame([("PFS1", 1, 11, 1)], "origin string, cn_min bigint, cn_max bigint, held bigint")
    >>> peer = spark.createDataFrame([("PFS1", 1, 17, 1)], "origin string, cn_min bigint, cn_max bigint, peer bigint")
    >>> coverage(["origin"], held, peer).select("cn_min", "cn_max", "held", "peer").orderBy("cn_min").collect()
    [Row(cn_min=1, cn_max=11, held=1, peer=1), Row(cn_min=12, cn_max=17, held=0, peer=1)]
    """
    ranges = _stack(layers)
    measures = _measures(ranges, keys)
    covered = reduce(lambda any_so_far, name: any_so_far | (F.col(name) != 0), measures, F.lit(False))
    return _segments(_sweep(ranges, keys, measures), keys, covered, *measures)


def join_up(ranges: DataFrame, keys: Sequence[str], attributes: Sequence[str]) -> DataFrame:
    """Merge adjacent ranges that have equal attributes.

    Args:
        ranges: Ranges that are disjoint within each key.
        keys: Columns that identify a set.
        attributes: Columns that must be equal. Nulls compare equal.

    Returns:
        The keys, `cn_min`, `cn_max` and `attributes` columns of the merged ranges.

    Raises:
        AnalysisException: If a required column is missing.

    >>> ddl = "origin string, cn_min bigint, cn_max bigint, heard bigint"
    >>> ranges = spark.createDataFrame([("PFS1", 12, 13, 5), ("PFS1", 14, 16, 5), ("PFS1", 17, 17, 9)], ddl)
    >>> join_up(ranges, ["origin"], ["heard"]).select("cn_min", "cn_max").orderBy("cn_min").collect()
    [Row(cn_min=12, cn_max=16), Row(cn_min=17, cn_max=17)]
    """
    window = Window.partitionBy(*keys).orderBy("cn_min")
    is_equal = [F.col(name).eqNullSafe(F.lag(name).over(window)) for name in attributes]
    continues = reduce(lambda left, right: left & right, is_equal, F.col("cn_min") == F.lag("cn_max").over(window) + 1)
    islands = ranges.withColumn("_begins", F.when(continues, 0).otherwise(1)).withColumn("_island", F.sum("_begins").over(window))
    bounds = (F.min("cn_min").alias("cn_min"), F.max("cn_max").alias("cn_max"))
    return islands.groupBy(*keys, *attributes, "_island").agg(*bounds).select(*keys, *_RANGE, *attributes)


def settle(keys: Sequence[str], keep: Column, *layers: DataFrame) -> DataFrame:
    """Select the change numbers whose summed measures satisfy a condition.

    Args:
        keys: Columns that identify a set.
        keep: Boolean expression over the summed measures.
        *layers: DataFrames with the keys, `cn_min`, `cn_max` and integer measure columns.

    Returns:
        Canonical ranges.

    Raises:
        AnalysisException: If a required column is missing.

    >>> peer = spark.createDataFrame([("PFS1", 1, 4, 1), ("PFS1", 5, 9, 1)],
    ...                              "origin string, cn_min bigint, cn_max bigint, peer bigint")
    >>> settle(["origin"], F.col("peer") > 0, peer).collect()
    [Row(origin='PFS1', cn_min=1, cn_max=9)]
    """
    ranges = _stack(layers)
    return _settle(ranges, keys, keep, *_measures(ranges, keys))


def _settle(ranges: DataFrame, keys: Sequence[str], keep: Column, *measures: str) -> DataFrame:
    points = _sweep(ranges, keys, measures)
    window = Window.partitionBy(*keys).orderBy(_POINT)
    previous = F.lag(keep, 1, False).over(window)
    boundaries = points.select(*keys, _POINT, keep.alias("_is_kept"), previous.alias("_was_kept")).where("_is_kept != _was_kept")
    return _segments(boundaries, keys, F.col("_is_kept"))


def _combine(left: DataFrame, right: DataFrame, keys: Sequence[str], keep: Column) -> DataFrame:
    """Apply `settle` to two sets, whose ranges are counted in the measures `_left` and `_right`."""
    layers = _layer(left, keys, _left=1, _right=0).unionAll(_layer(right, keys, _left=0, _right=1))
    return _settle(layers, keys, keep, "_left", "_right")


def _layer(ranges: DataFrame, keys: Sequence[str], **measures: int) -> DataFrame:
    return ranges.select(*keys, *_RANGE, *[F.lit(amount).alias(name) for name, amount in measures.items()])


def canonical(ranges: DataFrame, keys: Sequence[str] = KEYS) -> DataFrame:
    """Merge overlapping and adjacent ranges.

    Args:
        ranges: DataFrame with the keys, `cn_min` and `cn_max`.
        keys: Columns that identify a set.

    Returns:
        Canonical ranges.

    Raises:
        AnalysisException: If a required column is missing.
    """
    return _settle(_layer(ranges, keys, _left=1), keys, F.col("_left") > 0, "_left")


def union(left: DataFrame, right: DataFrame, keys: Sequence[str] = KEYS) -> DataFrame:
    """Compute the union of two sets.

    Args:
        left: Ranges of the first set.
        right: Ranges of the second set.
        keys: Columns that identify a set.

    Returns:
        Canonical ranges of the numbers in either set.

    Raises:
        AnalysisException: If a required column is missing.
    """
    return _combine(left, right, keys, (F.col("_left") > 0) | (F.col("_right") > 0))


def subtract(left: DataFrame, right: DataFrame, keys: Sequence[str] = KEYS) -> DataFrame:
    """Subtract one set from another, for example to find gaps (R88).

    Args:
        left: Ranges of the first set.
        right: Ranges of the second set.
        keys: Columns that identify a set.

    Returns:
        Canonical ranges of the numbers in `left` but not in `right`.

    Raises:
        AnalysisException: If a required column is missing.

    >>> ddl = "origin string, cn_min bigint, cn_max bigint"
    >>> reported = spark.createDataFrame([("PFS1", 1, 17), ("PFS2", 1, 28)], ddl)
    >>> applied = spark.createDataFrame([("PFS1", 1, 11), ("PFS1", 17, 17), ("PFS2", 1, 20)], ddl)
    >>> subtract(reported, applied).orderBy("origin").collect()
    [Row(origin='PFS1', cn_min=12, cn_max=16), Row(origin='PFS2', cn_min=21, cn_max=28)]
    """
    return _combine(left, right, keys, (F.col("_left") > 0) & (F.col("_right") == 0))


def intersect(left: DataFrame, right: DataFrame, keys: Sequence[str] = KEYS) -> DataFrame:
    """Compute the intersection of two sets.

    Args:
        left: Ranges of the first set.
        right: Ranges of the second set.
        keys: Columns that identify a set.

    Returns:
        Canonical ranges of the numbers in both sets.

    Raises:
        AnalysisException: If a required column is missing.
    """
    return _combine(left, right, keys, (F.col("_left") > 0) & (F.col("_right") > 0))


def size(ranges: DataFrame, by: Sequence[str]) -> DataFrame:
    """Count the change numbers in each group.

    Args:
        ranges: Canonical ranges.
        by: Columns to group by.

    Returns:
        The `by` columns and `size`. Empty sets have no row.

    Raises:
        AnalysisException: If a required column is missing.
    """
    return ranges.groupBy(*by).agg(F.sum(F.col("cn_max") - F.col("cn_min") + 1).alias("size"))


def contains(outer: DataFrame, inner: DataFrame, by: Sequence[str], keys: Sequence[str] = KEYS) -> DataFrame:
    """Test whether one set contains another, like GTID_SUBSET.

    Args:
        outer: Ranges of the candidate superset.
        inner: Ranges of the candidate subset.
        by: Columns to group by. Must be a subset of `keys`.
        keys: Columns that identify a set.

    Returns:
        The `by` columns and a boolean `contained` for each group of `inner`. Empty sets have no row.

    Raises:
        AnalysisException: If a required column is missing.
    """
    outside = subtract(inner, outer, keys).select(*by).distinct().withColumn("contained", F.lit(False))
    groups = inner.select(*by).distinct()
    return groups.join(outside, list(by), "left").withColumn("contained", F.coalesce("contained", F.lit(True)))


def within(rows: DataFrame, ranges: DataFrame, keys: Sequence[str]) -> DataFrame:
    """Join rows to the ranges that contain their change number.

    Args:
        rows: DataFrame with the keys and a `cn` column.
        ranges: DataFrame with the keys, `cn_min` and `cn_max`.
        keys: Columns that identify a set.

    Returns:
        One row per match, with the columns of both inputs except the range endpoints.

    Raises:
        AnalysisException: If a required column is missing.
    """
    bounds = ranges.withColumnsRenamed({"cn_min": "_min", "cn_max": "_max"})
    return rows.join(bounds, list(keys)).where("cn between _min and _max").drop("_min", "_max")


def meet(rows: DataFrame, ranges: DataFrame, keys: Sequence[str]) -> DataFrame:
    """Clip ranges to the ranges they overlap.

    Args:
        rows: Ranges to clip.
        ranges: DataFrame with the keys, `cn_min` and `cn_max`.
        keys: Columns that identify a set.

    Returns:
        One row per overlapping pair, with the endpoints of the overlap and the other columns of both inputs.

    Raises:
        AnalysisException: If a required column is missing.

    >>> ddl = "origin string, cn_min bigint, cn_max bigint"
    >>> sent = spark.createDataFrame([("PFS1", 1, 11), ("PFS1", 14, 20)], ddl)
    >>> asked = spark.createDataFrame([("PFS1", 10, 15)], ddl)
    >>> meet(sent, asked, ["origin"]).orderBy("cn_min").collect()
    [Row(origin='PFS1', cn_min=10, cn_max=11), Row(origin='PFS1', cn_min=14, cn_max=15)]
    """
    bounds = ranges.withColumnsRenamed({"cn_min": "_min", "cn_max": "_max"})
    overlapping = rows.join(bounds, list(keys)).where("cn_min <= _max and _min <= cn_max")
    return overlapping.withColumns({"cn_min": F.greatest("cn_min", "_min"), "cn_max": F.least("cn_max", "_max")}).drop(
        "_min", "_max"
    )


def without(rows: DataFrame, ranges: DataFrame, keys: Sequence[str]) -> DataFrame:
    """Select the rows whose change number is outside all ranges of their key. Ranges may overlap.

    Args:
        rows: DataFrame with the keys and a `cn` column.
        ranges: DataFrame with the keys, `cn_min` and `cn_max`.
        keys: Columns that identify a set.

    Returns:
        The selected rows with all their columns.

    Raises:
        AnalysisException: If a required column is missing.
    """
    inside = within(rows.select(*keys, "cn"), ranges.select(*keys, "cn_min", "cn_max"), keys)
    return rows.join(inside, [*keys, "cn"], "left_anti")


def from_text(sets: DataFrame, text: str) -> DataFrame:
    """Parse a column of CNSets in the form `PFS1:1-11:17,PFS2:1-20`.

    The text is not validated. Use `pfspark.cntext.parse` for user input.

    Args:
        sets: Input DataFrame.
        text: Name of the column to parse.

    Returns:
        One row per range with `origin`, `cn_min`, `cn_max` and the other input columns. Empty sets have no row.

    Raises:
        AnalysisException: If a required column is missing.
    """
    other_columns = [name for name in sets.columns if name != text]
    members = sets.where(F.col(text) != "").select(*other_columns, F.explode(F.split(text, ",")).alias("_member"))
    parts = members.select(*other_columns, F.split("_member", ":").alias("_parts"))
    spans = parts.select(
        *other_columns,
        F.element_at("_parts", 1).alias("origin"),
        F.explode(F.expr("slice(_parts, 2, size(_parts))")).alias("_span"),
    )
    bounds = F.split("_span", "-")
    return spans.select(
        *other_columns,
        "origin",
        F.element_at(bounds, 1).cast("bigint").alias("cn_min"),
        F.element_at(bounds, -1).cast("bigint").alias("cn_max"),
    )


def store_of(label: str | Column) -> Column:
    """Extract the store name from an origin label.

    Args:
        label: Column of origin labels, or its name.

    Returns:
        A string column, such as `PFS1` for `PFS1~2`.
    """
    return F.element_at(F.split(_column(label), "~"), 1)


def life_of(label: str | Column) -> Column:
    """Extract the incarnation from an origin label.

    Args:
        label: Column of origin labels, or its name.

    Returns:
        An integer column, such as 2 for `PFS1~2` and 1 for `PFS1`.
    """
    return F.coalesce(F.try_element_at(F.split(_column(label), "~"), F.lit(2)).cast("bigint"), F.lit(1))


def label_of(store: str | Column, incarnation: str | Column) -> Column:
    """Build an origin label.

    Args:
        store: Column of store names, or its name.
        incarnation: Column of incarnations, or its name.

    Returns:
        A string column, such as `PFS1` for incarnation 1 and `PFS1~2` for incarnation 2.
    """
    return F.when(_column(incarnation) == 1, _column(store)).otherwise(
        F.concat_ws("~", _column(store), _column(incarnation).cast("string"))
    )


def number_of(label: str | Column, cn: str | Column) -> Column:
    """Format a change number with its origin.

    Args:
        label: Column of origin labels, or its name.
        cn: Column of change numbers, or its name.

    Returns:
        A string column with values such as `PFS1:7`.
    """
    return F.concat_ws(":", _column(label), _column(cn).cast("string"))


def alone(number: str = "cn") -> tuple[Column, Column]:
    """Convert a change number to a range of length one.

    Args:
        number: Name of the change number column.

    Returns:
        The `cn_min` and `cn_max` columns.
    """
    return F.col(number).alias("cn_min"), F.col(number).alias("cn_max")


def order_of(label: str | Column) -> Column:
    """Build a sort key for origin labels.

    Args:
        label: Column of origin labels, or its name.

    Returns:
        A struct column that sorts by store name in byte order, then by incarnation.
    """
    return F.struct(store_of(label).alias("store"), life_of(label).alias("life"))


def _column(name: str | Column) -> Column:
    return F.col(name) if isinstance(name, str) else name


def to_text(ranges: DataFrame, by: Sequence[str], text: str = "text") -> DataFrame:
    """Format CNSets as text, ordered by store, incarnation and change number.

    Args:
        ranges: Canonical ranges with an `origin` column.
        by: Columns to group by.
        text: Name of the output column.

    Returns:
        One row per group with the `by` columns and the text. Empty sets have no row.

    Raises:
        AnalysisException: If a required column is missing.
    """
    span = F.when(F.col("cn_min") == F.col("cn_max"), F.col("cn_min").cast("string")).otherwise(
        F.concat_ws("-", F.col("cn_min").cast("string"), F.col("cn_max").cast("string"))
    )
    spans = ranges.select(*by, "origin", F.struct("cn_min", span.alias("span")).alias("span"))
    members = spans.groupBy(*by, "origin").agg(F.array_sort(F.collect_list("span")).alias("spans"))
    formatted = members.select(
        *by,
        F.struct(order_of("origin").alias("order"), F.concat_ws(":", "origin", F.col("spans.span")).alias("member")).alias(
            "member"
        ),
    )
    return formatted.groupBy(*by).agg(F.concat_ws(",", F.expr("array_sort(collect_list(member)).member")).alias(text))
