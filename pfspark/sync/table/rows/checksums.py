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


def aggregated(hashed: DataFrame, *by: str) -> DataFrame:
    """Return the number of `rows` and the sum of the `hashes` of a DataFrame that has a column `hash`, in all or `by` group."""
    return hashed.groupBy(*by).agg(F.count("*").alias("rows"), sum_of_hashes(F.col("hash")).alias("hashes"))


def checksums(*hashed: DataFrame) -> list[Checksum]:
    """Return the checksum of each of some DataFrames that have a `hash`, with one query."""
    numbered = union_all(*(each.select("hash", F.lit(position).alias("position")) for position, each in enumerate(hashed)))
    found = {row.pop("position"): Checksum(**row) for row in to_records(aggregated(numbered, "position"))}
    return [found.get(position, Checksum()) for position in range(len(hashed))]


def sized_checksums(evaluator: Evaluator, hashed: Sequence[DataFrame], rows: int) -> list[Checksum]:
    """Return the `checksums` of some DataFrames, in a session that suits reading about this many `rows`."""
    return checksums(*(evaluator.sized_dataframe(lazy(each.select("hash"), "hash bigint", rows)) for each in hashed))
