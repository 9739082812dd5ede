"""The checksum of a set of rows, by which a pass checks what it has written."""

from __future__ import annotations

from collections.abc import Sequence

from pydantic import BaseModel
from pyspark.sql import DataFrame
from pyspark.sql import functions as F

from pfspark.rules.dataframe_ops import union_all
from pfspark.rules.row_totals import sum_of_hashes
from pfspark.spark.data.conversion import to_records
from pfspark.spark.execution.evaluator import Evaluator
from pfspark.sync.table.rows.sizing import lazy


class Checksum(BaseModel, frozen=True):
    """The number of some rows, and the sum of their hashes. It depends on neither their order nor the files that hold them."""

    rows: int = 0
    hashes: int = 0

    def __str__(self) -> str:
        return f"{self.rows}:{self.hashes % 2**64:016x}"

    def __add__(self, other: Checksum) -> Checksum:
        return Checksum(rows=self.rows + other.rows, hashes=self.hashes + other.hashes)

    def __sub__(self, other: Checksum) -> Checksum:
        return Checksum(rows=self.rows - other.rows, hashes=self.hashes - other.hashes)


def aggregated(hashed: DataFrame) -> DataFrame:
    """Return one row with the number of `rows` and the sum of the `hashes` of a DataFrame that has a column `hash`."""
    return hashed.agg(F.count("*").alias("rows"), sum_of_hashes(F.col("hash")).alias("hashes"))


def checksums(*hashed: DataFrame) -> list[Checksum]:
    """Return the checksum of each of some DataFrames that have a `hash`, with one query."""
    numbered = union_all(*(each.select("hash", F.lit(position).alias("position")) for position, each in enumerate(hashed)))
    # One aggregation has one shuffle, and without groups it needs no lookup for each row.
    parts = {position: F.col("position") == position for position in range(len(hashed))}
    counts = (F.count_if(is_part).alias(f"rows{position}") for position, is_part in parts.items())
    sums = (sum_of_hashes(F.when(is_part, F.col("hash"))).alias(f"hashes{position}") for position, is_part in parts.items())
    [row] = to_records(numbered.agg(*counts, *sums))
    return [Checksum(rows=row[f"rows{position}"], hashes=row[f"hashes{position}"]) for position in parts]


def sized_checksums(evaluator: Evaluator, hashed: Sequence[DataFrame], rows: int) -> list[Checksum]:
    """Return the `checksums` of some DataFrames, in a session that suits reading about this many `rows`."""
    return checksums(*(evaluator.sized_dataframe(lazy(each.select("hash"), "hash bigint", rows)) for each in hashed))
