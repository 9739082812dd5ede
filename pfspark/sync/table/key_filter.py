"""Conditions that hold for all rows of some keys, so that Delta skips the files and Parquet the pages that have none of them.

A join on the encoded key skips nothing, because no file has statistics about it.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from pyspark.sql import DataFrame, Window
from pyspark.sql import functions as F

from pfspark.rules.dataframe_ops import union_all
from pfspark.rules.row_decisions import NULL_KEY
from pfspark.spark.data import limits
from pfspark.spark.data.relation import Relation
from pfspark.spark.execution.evaluator import Evaluator
from pfspark.spark.graph.dag import rule
from pfspark.spark.graph.pushdown import any_of
from pfspark.sync.table import columns
from pfspark.sync.table.row_identity import RowIdentity

MAX_RANGES = 32
"""The number of groups into which the keys are divided. Each becomes a range, so up to this many keys are named exactly."""


@dataclass(frozen=True)
class KeyFilter:
    """Ranges that include some keys. Without any, it accepts every row.

    Attributes:
        texts: The lowest and highest encoded key of each range.
        values: For each range, the lowest and highest value of each key column as SQL literals, by the column's lower-case name.
    """

    texts: Sequence[tuple[str, str]] = ()
    values: Sequence[Mapping[str, tuple[str, str]]] = ()

    def of_records(self, records: Relation) -> Relation:
        """Return the records whose `key` is in one of the ranges."""
        if not self.texts:
            return records
        return records.where(
            lambda column: any_of([(column("key") >= low) & (column("key") <= high) for low, high in self.texts])
        )

    def condition(self, key_columns: Mapping[str, str]) -> str:
        """Return an SQL condition on some of the key columns, given the SQL for each by its lower-case name."""
        ranges = {
            " AND ".join(f"{value} >= {bounds[name][0]} AND {value} <= {bounds[name][1]}" for name, value in key_columns.items())
            for bounds in self.values
        }
        return f"({' OR '.join(f'({each})' for each in sorted(ranges))})" if ranges and key_columns else "true"


def key_filter(evaluator: Evaluator, identity: RowIdentity, *keys: Relation) -> KeyFilter:
    """Return a filter for the `key` columns of some materialized relations, not all of which are empty."""
    names = [each.name.lower() for each in identity.key_fields.values()]
    literals = (columns.as_literal("{}", each.dataType) for each in identity.key_fields.values())
    is_ranked = sum(each.estimated_rows for each in keys) <= limits.MAX_ROWS  # one task ranks them
    found = _ranges(
        *(each.node for each in keys),
        decoded=tuple(identity.decoded_key().values()),
        literals=tuple(literals),
        is_ranked=is_ranked,
    )
    rows: list[dict[str, Any]] = evaluator.collect(found).to_pylist()
    texts = [(row["lows"][0], row["highs"][0]) for row in rows if row["is_text"]]
    values = [dict(zip(names, zip(row["lows"], row["highs"], strict=True), strict=True)) for row in rows if not row["is_text"]]
    return KeyFilter(texts, () if any(low == NULL_KEY for low, _ in texts) else values)


@rule("is_text boolean, lows array<string>, highs array<string>")
def _ranges(*keys: DataFrame, decoded: tuple[str, ...], literals: tuple[str, ...], is_ranked: bool) -> DataFrame:
    """Divide the keys into ranges twice: by their text, and by the values that it encodes, whose order differs."""
    names = [f"value_{position}" for position in range(len(decoded))]
    rows = union_all(*(each.select("key") for each in keys)).selectExpr("key", *map("{} AS {}".format, decoded, names))

    def grouped(order: Sequence[str], *by: str) -> Any:
        group = F.ntile(MAX_RANGES).over(Window.partitionBy(F.lit(0)).orderBy(*order)) if is_ranked else F.lit(0)
        return rows.withColumn("range", group).groupBy("range", *map(F.expr, by))

    def bounds(function: str) -> Any:
        return F.array(
            *(F.expr(literal.replace("{}", f"{function}({name})")) for literal, name in zip(literals, names, strict=True))
        )

    # As text, 9999 and 10000 are far apart. So keys that start differently get different ranges.
    texts = grouped(["key"], "left(key, 2)").agg(F.array(F.min("key")).alias("lows"), F.array(F.max("key")).alias("highs"))
    values = [grouped(names).agg(bounds("min").alias("lows"), bounds("max").alias("highs"))] if names else []
    return union_all(*(each.select(F.lit(each is texts).alias("is_text"), "lows", "highs") for each in (texts, *values)))
