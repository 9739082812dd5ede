"""Conditions that hold for all rows of some keys, so that Delta skips the files and Parquet the pages that have none of them.

A join on the encoded key skips nothing, because no file has statistics about it.

A filter has its ranges in three forms: encoded keys for the records, SQL literals for the table's columns, and `Bounds` for the
batches of a first copy.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from pyspark.sql import DataFrame, Window
from pyspark.sql import functions as F
from pyspark.sql.types import StructType

from pfspark.rules.dataframe_ops import union_all
from pfspark.rules.row_decisions import NULL_KEY
from pfspark.spark.data import limits
from pfspark.spark.data.relation import Relation
from pfspark.spark.execution.evaluator import FEW_ROWS, Evaluator
from pfspark.spark.graph.dag import rule
from pfspark.spark.graph.pushdown import any_of
from pfspark.sync.table.rows import columns
from pfspark.sync.table.rows.bounds import Bounds, as_literals, bounded_columns, bounds_of
from pfspark.sync.table.rows.row_identity import RowIdentity
from pfspark.sync.table.rows.sizing import BROADCAST_KEYS, NAMED_KEYS

MAX_RANGES = NAMED_KEYS
"""The number of groups into which the keys are divided. Each becomes a range, so up to this many keys are named exactly."""


@dataclass(frozen=True)
class KeyFilter:
    """Ranges that include some keys. Without any, it accepts every row.

    Attributes:
        texts: The lowest and highest encoded key of each range.
        values: For each range, the lowest and highest value of each key column as SQL literals, by the column's lower-case name.
            Without key columns, these are the `bounds`.
        bounds: The same as text, or None if unknown. Without key columns, they cover only rows that the table already has.
        many_keys: The keys themselves, if they are too many for the ranges to skip much, but few enough to be broadcast.
    """

    texts: Sequence[tuple[str, str]] = ()
    values: Sequence[Mapping[str, tuple[str, str]]] = ()
    bounds: Sequence[Bounds] | None = None
    many_keys: Sequence[Relation] = ()

    def of_values(self, rows: DataFrame, identity: RowIdentity) -> DataFrame:
        """Filter `rows` by `many_keys` if the key is one integer, which is cheaper than encoding it. Other rows may remain."""
        if not self.many_keys or identity.integer_key is None:
            return rows
        keys = union_all(*(each.frame(rows.sparkSession).select("key") for each in self.many_keys))
        # A key starts with a separator. It is no integer if the column has been widened since. Null counts as 0 on both sides.
        wanted = keys.selectExpr("coalesce(try_cast(substr(key, 2) AS BIGINT), 0) AS wanted")
        return rows.join(F.broadcast(wanted), F.expr(f"coalesce({identity.integer_key}, 0) = wanted"), "left_semi")

    def of_records(self, records: Relation) -> Relation:
        """Return the records whose `key` is in one of the ranges `texts`, or all records if the filter has no such range."""
        if not self.texts:
            return records
        return records.where(
            lambda column: any_of([(column("key") >= low) & (column("key") <= high) for low, high in self.texts])
        )

    def condition(self, key_columns: Mapping[str, str]) -> str:
        """Return an SQL condition that holds for the rows within any of the ranges, or `true` if these restrict nothing.

        `key_columns` has the SQL for each key column that may be compared, by its lower-case name.
        """
        ranges = {
            " AND ".join(
                f"{value} >= {bounds[name][0]} AND {value} <= {bounds[name][1]}"
                for name, value in key_columns.items()
                if name in bounds
            )
            for bounds in self.values
        }
        return f"({' OR '.join(f'({each})' for each in sorted(ranges))})" if ranges and all(ranges) else "true"

    def within(self, bounds: Sequence[Bounds], schema: StructType) -> KeyFilter:
        """Return this filter with ranges of column values taken from `bounds`, for a table without key columns.

        With more than `MAX_RANGES` bounds, its `condition` accepts every row.
        """
        return KeyFilter(self.texts, [as_literals(each, schema) for each in bounds] if len(bounds) <= MAX_RANGES else (), bounds)


ALL_KEYS = KeyFilter()


def key_filter(evaluator: Evaluator, schema: StructType, key: Sequence[str], *keys: Relation) -> KeyFilter:
    """Compute a few ranges that include all the encoded keys in some materialized relations, not all of which are empty.

    `key` has the names of the key columns. If a key has a null column, the filter's `condition` accepts every row.
    """
    identity, bounded = RowIdentity(schema, key), bounded_columns(schema, key) if key else []
    names, positions = [each.name.lower() for each in identity.key_fields.values()], [*identity.key_fields]
    # Each range's ends are returned twice: as SQL literals for all key columns, and then as hexadecimal text for `bounded`.
    literals = [(index, columns.as_literal("{}", each.dataType)) for index, each in enumerate(identity.key_fields.values())]
    literals += [(positions.index(each.position), each.as_text("{}")) for each in bounded]
    # Dividing the keys into several ranges sorts them in one task, so too many keys form one range. For a key of one column the
    # limit is lower: the ranges of many keys leave almost nothing out, and only add comparisons for each row.
    key_count = sum(each.estimated_rows for each in keys)
    is_divided = key_count <= (limits.MAX_ROWS if len(names) > 1 else FEW_ROWS)
    found = _ranges(
        *(each.node for each in keys),
        decoded=tuple(identity.decoded_key().values()),
        literals=tuple(literals),
        is_divided=is_divided,
    )
    texts, values, bounds = list[tuple[str, str]](), list[dict[str, tuple[str, str]]](), list[Bounds]()
    for row in evaluator.collect(found).to_pylist():
        lows, highs = row["lows"], row["highs"]
        if row["is_encoded"]:
            texts.append((lows[0], highs[0]))
        else:
            values.append({name: (lows[index], highs[index]) for index, name in enumerate(names)})
            bounds.append(bounds_of(bounded, lows[len(names) :], highs[len(names) :]))
    has_null_key = any(low == NULL_KEY for low, _ in texts)  # no range of values includes a null
    return KeyFilter(
        texts=texts,
        values=() if has_null_key else values,
        bounds=bounds if key else None,
        many_keys=keys if FEW_ROWS < key_count <= BROADCAST_KEYS else (),
    )


@rule("is_encoded boolean, lows array<string>, highs array<string>")
def _ranges(*keys: DataFrame, decoded: tuple[str, ...], literals: tuple[tuple[int, str], ...], is_divided: bool) -> DataFrame:
    """Divide the keys into ranges twice: by their text (`is_encoded`), and by the values that it encodes, whose order differs.

    Each of the `literals` has the position of a `decoded` value, and a template of SQL that turns its bounds into text.
    """
    names = [f"value_{position}" for position in range(len(decoded))]
    rows = union_all(*(each.select("key") for each in keys)).selectExpr("key", *map("{} AS {}".format, decoded, names))

    def grouped(order: Sequence[str], *by: str) -> Any:
        """Split the keys, sorted by `order`, into `MAX_RANGES` groups (one unless `is_divided`), and these further by `by`."""
        group = F.ntile(MAX_RANGES).over(Window.partitionBy(F.lit(0)).orderBy(*order)) if is_divided else F.lit(0)
        return rows.withColumn("range", group).groupBy("range", *map(F.expr, by))

    def bounds(function: str) -> Any:
        """Return an array with each of the `literals` applied to its value's `min` or `max`, as `function` says."""
        return F.array(*(F.expr(literal.replace("{}", f"{function}({names[index]})")) for index, literal in literals))

    # As text, 9999 and 10000 are far apart. So keys that start differently get different ranges.
    texts = grouped(["key"], "left(key, 2)").agg(F.array(F.min("key")).alias("lows"), F.array(F.max("key")).alias("highs"))
    values = [grouped(names).agg(bounds("min").alias("lows"), bounds("max").alias("highs"))] if names else []
    return union_all(*(each.select(F.lit(each is texts).alias("is_encoded"), "lows", "highs") for each in (texts, *values)))
