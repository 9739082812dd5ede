"""Filters that a join with a few rows implies. Spark cannot derive them, and without them Delta reads every file."""

from __future__ import annotations

import operator
from collections.abc import Mapping, Sequence
from functools import reduce
from typing import Any

from pfspark.model.keys import FOLDER_KEY
from pfspark.spark.data.relation import Columns, Relation
from pfspark.spark.graph.dag import Between, Pushdown

MAX_PUSHED_ROWS = 100
"""The maximum number of rows that become a filter."""


def narrowed(table: Relation, keys: Relation, join: Pushdown) -> Relation:
    """Drop the rows of `table` that match no row of `keys`, and fetch the others if possible.

    With more than `MAX_PUSHED_ROWS` keys, the table is filtered only by their folders. It is returned unfiltered if there are too
    many folders as well, or if the keys are not on the driver.
    """
    if keys.rows is None:
        return table
    rows = keys.rows
    if rows.num_rows > MAX_PUSHED_ROWS:
        join = Pushdown(join.table, join.keys, tuple(name for name in join.equal if name in FOLDER_KEY))
        if (rows := rows.group_by(list(join.equal)).aggregate([])).num_rows > MAX_PUSHED_ROWS:
            return table
    candidates = (
        {name: row[name] for name in join.equal} | {name: of(row) for name, of in join.others.items()} for row in rows.to_pylist()
    )
    wanted = [each for each in candidates if None not in each.values() and [] not in each.values()]
    if not wanted:
        return Relation.empty(table.schema) if table.schema else table

    def matches(column: Columns, values: Mapping[str, object]) -> Any:
        return reduce(operator.and_, (_matches(column(name), value) for name, value in values.items()))

    return table.where(lambda column: any_of([matches(column, values) for values in wanted])).fetched()


def _matches(column: Any, value: object) -> Any:
    if isinstance(value, Between):
        return (column >= value.low) & (column <= value.high)
    return any_of([column == each for each in value]) if isinstance(value, list) else column == value


def any_of(conditions: Sequence[Any]) -> Any:
    """Combine conditions with OR in a balanced tree. A chain would exceed the nesting depth that Spark Connect can encode."""
    middle = len(conditions) // 2
    return any_of(conditions[:middle]) | any_of(conditions[middle:]) if middle else conditions[0]
