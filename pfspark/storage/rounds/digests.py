"""Digests of table rows since format 5. They detect damage, not forgery, and depend on neither row order nor partitioning.

Each row is hashed with `xxhash64`, in schema order. A digest is the SHA-256 of `COUNT:SUM`, the number of rows and the exact sum
of their hashes. Each task returns partial sums, so no row is shuffled or sorted.

`xxhash64` skips nulls, so each value that is not null is preceded by its name. An array contributes the hash of each element, and
a map those of its sorted entries. A null column contributes nothing, which keeps earlier digests valid when a nullable column
is added.
"""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Iterator, Mapping
from functools import cache

from pyspark.sql import DataFrame
from pyspark.sql import functions as F
from pyspark.sql.types import ArrayType, DataType, MapType, StructField, StructType

from pfspark.model.constants import RoundKind
from pfspark.rules.dataframe_ops import union_all
from pfspark.rules.history_invariants import withdrawals
from pfspark.spark.data.conversion import schema_of
from pfspark.spark.data.relation import Relation
from pfspark.spark.execution.evaluator import Evaluator
from pfspark.spark.graph.dag import rule

EMPTY_DIGEST = hashlib.sha256().hexdigest()

Run = Callable[[DataFrame], Relation]
"""Materializes a graph node, like `Evaluator.run`."""


@rule("table string, round bigint, hash bigint", inline=True)
def row_hashes(rows: DataFrame, *, table: str) -> DataFrame:
    """Hash each row of a table that rounds write."""
    # This plan is rebuilt for each combination of tables. SQL text takes one JVM call, whereas Column objects take hundreds.
    return rows.selectExpr(f"'{table}' as `table`", "round", f"{_row_hash(table)} as hash")


@rule("table string, round bigint, digest string")
def digests(hashes: DataFrame, *, per_round: bool) -> DataFrame:
    """Combine row hashes into one digest per table, or per table and round."""
    # Spark adds bigints much faster than decimals. The sums of three parts of the hashes are exact for 2^41 rows.
    parts = {1: "hash & 4194303", 2**22: "shiftright(hash, 22) & 4194303", 2**44: "shiftright(hash, 44)"}
    total = " + ".join(f"cast(sum({part}) as decimal(20, 0)) * {weight}BD" for weight, part in parts.items())
    combined = F.expr(f"sha2(concat(string(count(1)), ':', string({total})), 256)")
    number = F.col("round") if per_round else F.expr("cast(null as bigint) as round")
    return hashes.select("table", number, "hash").groupBy("table", "round").agg(combined.alias("digest"))


@rule("table string, round bigint")
def last_rewrites(ledger: DataFrame) -> DataFrame:
    """Return the last round that rewrote each table. Its digest covers the rows of all rounds up to it."""
    maintained = ledger.where(F.col("kind") == RoundKind.MAINTAINED).select(
        F.explode(F.map_keys("facts")).alias("table"), "round"
    )
    return maintained.unionByName(withdrawals(ledger)).groupBy("table").agg(F.max("round").alias("round"))


def table_digests(evaluator: Evaluator, tables: Mapping[str, Relation], run: Run | None = None) -> dict[str, str]:
    """Return the digest of the given rows of each table, in one query. With `run`, the caller can add its own steps to it."""
    if not tables:
        return {}
    hashes = union_all(*(row_hashes(rows.node, table=name) for name, rows in sorted(tables.items())))
    results = evaluator.collect((run or evaluator.run)(digests(hashes, per_round=False))).to_pylist()
    return dict.fromkeys(tables, EMPTY_DIGEST) | {row["table"]: row["digest"] for row in results}


@cache
def _row_hash(table: str) -> str:
    arguments = (each for field in schema_of(table) for each in _arguments(f"`{field.name}`", field.name, field.dataType))
    return f"xxhash64({', '.join(arguments)})"


def _arguments(value: str, name: str, kind: DataType) -> Iterator[str]:
    """Yield the SQL arguments of `xxhash64` for a value: its name unless it is null, and then its content."""
    yield f"if({value} is null, null, '{name}')"
    if isinstance(kind, MapType):
        value = f"sort_array(map_entries({value}))"
        kind = ArrayType(StructType([StructField("key", kind.keyType), StructField("value", kind.valueType)]))
    if isinstance(kind, ArrayType):
        yield f"transform({value}, element -> xxhash64({', '.join(_arguments('element', name, kind.elementType))}))"
    elif isinstance(kind, StructType):
        for field in kind:
            yield from _arguments(f"{value}.`{field.name}`", f"{name}.{field.name}", field.dataType)
    elif kind.simpleString() == "bigint":
        yield f"bigint({value})"  # a rule may return an int, which is stored as a bigint but has another hash
    else:
        yield value
