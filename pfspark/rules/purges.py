"""The rows of `content` that maintenance is about to delete. `maintenance.purging` describes the protocol."""

from __future__ import annotations

from pyspark.sql import DataFrame
from pyspark.sql import functions as F

from pfspark.model.schemas import OPTIONAL_TABLES, PENDING_PURGES
from pfspark.spark.graph.dag import rule

REQUEST = "written_before timestamp, after_round bigint, now timestamp"


@rule(OPTIONAL_TABLES[PENDING_PURGES].ddl, needs=("content", "hashes"))
def new_purges(content: DataFrame, *, hashes: DataFrame, request: DataFrame) -> DataFrame:
    """Return the records for deleting the rows of `content` that have these hashes and are old enough."""
    rows = content.join(hashes, "hash", "left_semi").crossJoin(F.broadcast(request)).where("at < written_before")
    return rows.select("hash", F.col("at").alias("stored_at"), "after_round", F.col("now").alias("at")).distinct()


@rule("hash string, at timestamp")
def purged_rows(pending_purges: DataFrame) -> DataFrame:
    """Return the columns of `content` that identify the recorded rows. A later copy of a body has another time."""
    return pending_purges.select("hash", F.col("stored_at").alias("at")).distinct()


@rule(needs=("content", "purged"), amends="content")
def surviving_rows(content: DataFrame, *, purged: DataFrame) -> DataFrame:
    """Return the rows of `content` that are not among the `purged_rows`."""
    return content.join(purged, ["hash", "at"], "left_anti").select(*content.columns)
