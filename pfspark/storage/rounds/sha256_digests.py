"""SHA-256 hashes of table rows. They identify a row, and an audit combines them into the digests of rounds of format 4.

Each row is encoded as JSON, with times in microseconds and without null fields, and hashed with SHA-256. The hashes are grouped
into 4,096 buckets by their first three hex digits. A bucket's digest is the hash of its sorted row hashes, and the result is the
hash of the sorted bucket digests. Because nulls are omitted, adding a nullable column keeps earlier digests valid.
"""

from __future__ import annotations

from pyspark.sql import DataFrame
from pyspark.sql import functions as F
from pyspark.sql.types import ArrayType, DataType, MapType, StructType, TimestampType

from pfspark.spark.data.conversion import schema_of
from pfspark.spark.graph.dag import rule

FORMAT = 4
BUCKET_DIGITS = 3


@rule("table string, round bigint, hash string", inline=True)
def row_hashes(rows: DataFrame, *, table: str) -> DataFrame:
    """Hash each row of a table that rounds write."""
    return rows.selectExpr(f"'{table}' as `table`", "round", f"{_row_hash(table)} as hash")


def absent_rows(table: str, rows: DataFrame, others: DataFrame, *, distinct: bool = False) -> DataFrame:
    """Return the `rows` of a table that are not among the `others`. They are compared by hash, as Spark cannot compare maps."""
    hashed, other_hashes = rows.selectExpr("*", f"{_row_hash(table)} as _hash"), others.selectExpr(f"{_row_hash(table)} as _hash")
    absent = hashed.join(other_hashes, "_hash", "left_anti")
    return (absent.dropDuplicates(["_hash"]) if distinct else absent).drop("_hash")


def _row_hash(table: str) -> str:
    return f"sha2(to_json({_encoded_struct('', schema_of(table))}, map('ignoreNullFields', 'true')), 256)"


@rule("table string, round bigint, digest string")
def digests(hashes: DataFrame) -> DataFrame:
    """Combine row hashes into one digest per table and round."""
    combined = F.sha2(F.concat_ws("", F.sort_array(F.collect_list("hash"))), 256)
    buckets = hashes.groupBy("table", "round", F.substring("hash", 1, BUCKET_DIGITS)).agg(combined.alias("hash"))
    return buckets.groupBy("table", "round").agg(combined.alias("digest"))


def _encoded(value: str, kind: DataType) -> str:
    """Return SQL that makes a value's JSON independent of session settings and of the order of map entries."""
    if isinstance(kind, TimestampType):
        return f"unix_micros({value})"
    if isinstance(kind, MapType):
        return f"sort_array(map_entries({value}))"
    if "timestamp" not in kind.simpleString():
        return value
    if isinstance(kind, ArrayType):
        return f"transform({value}, element -> {_encoded('element', kind.elementType)})"
    assert isinstance(kind, StructType)
    return f"if({value} is null, null, {_encoded_struct(f'{value}.', kind)})"


def _encoded_struct(prefix: str, fields: StructType) -> str:
    pairs = (f"'{each.name}', {_encoded(f'{prefix}`{each.name}`', each.dataType)}" for each in fields)
    return f"named_struct({', '.join(pairs)})"
