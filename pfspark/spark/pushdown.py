"""Filters that a join with a few rows implies. Spark cannot derive them, and without them Delta reads every file."""

from __future__ import annotations

import operator
from collections.abc import Callable, Mapping, Sequence
from functools import reduce
from typing import Any

import pyarrow.compute as pc
from pyspark.sql import functions as F

from pfspark.spark.dag import Pushdown
from pfspark.spark.relation import Relation

MAX_PUSHED_ROWS = 100
"""The maximum number of rows that become a filter."""


def narrowed(table: Relation, keys: Relation, join: Pushdown) -> Relation:
    """Drop the rows of `table` that match no row of `keys`, if these are few and on the driver."""
    if keys.rows is None or not 0 < keys.rows.num_rows <= MAX_PUSHED_ROWS:
        return table
    rows = keys.rows.to_pylist()

    def matches(column: Callable[[str], Any], row: Mapping[str, Any]) -> Any:
        low, high = join.bounds(row)
        within = (column(join.column) >= low) & (column(join.column) <= high)
        return reduce(operator.and_, (column(name) == row[name] for name in join.equal), within)

    def matches_any_key(column: Callable[[str], Any]) -> Any:
        return any_of([matches(column, row) for row in rows])

    if table.rows is not None:
        return Relation.of(table.rows.filter(matches_any_key(pc.field)), table.columns)
    return Relation(lambda spark: table.frame(spark).where(matches_any_key(F.col)), schema=table.schema, scratch=table.scratch)


def any_of(conditions: Sequence[Any]) -> Any:
    """Combine conditions with OR in a balanced tree. A chain would exceed the nesting depth that Spark Connect can encode."""
    middle = len(conditions) // 2
    return any_of(conditions[:middle]) | any_of(conditions[middle:]) if middle else conditions[0]
