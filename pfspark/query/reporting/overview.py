"""Aggregates of the replication state for the HTML report and the metrics."""

from __future__ import annotations

from pyspark.sql import DataFrame, Window
from pyspark.sql import functions as F

from pfspark import cnset
from pfspark.model.constants import HIERARCHY
from pfspark.model.keys import FOLDER_KEY, REPLICA_KEY, REPLICA_ORIGIN_KEY, REPLICA_RANGE_KEY, STORE_KEY
from pfspark.spark.graph.dag import rule

_GAP_TOTALS = "missing bigint, lost bigint, heard timestamp, missing_since timestamp"


@rule("stores", adds=_GAP_TOTALS)
def gaps_by_store(gaps: DataFrame) -> DataFrame:
    """Sum `store_state.gaps` by store.

    `heard` is the detection time of the oldest gap, and `missing_since` is that of the oldest gap that is not lost.
    """
    return _gap_totals(gaps, STORE_KEY)


def _gap_totals(gaps: DataFrame, key: tuple[str, ...]) -> DataFrame:
    """Count the `missing` and `lost` changes by `key`, with the detection times that `gaps_by_store` describes."""
    size, lost = F.col("cn_max") - F.col("cn_min") + 1, F.col("lost")
    return gaps.groupBy(*key).agg(
        F.sum(F.when(lost, 0).otherwise(size)).alias("missing"),
        F.sum(F.when(lost, size).otherwise(0)).alias("lost"),
        F.min("heard").alias("heard"),
        F.min(F.when(~lost, F.col("heard"))).alias("missing_since"),
    )


@rule("org string, count bigint")
def stale_contacts(contacts: DataFrame, *, stores: DataFrame, cutoffs: DataFrame) -> DataFrame:
    """Count the store pairs whose last contact precedes the cutoff (`cutoffs.now`).

    If a store has never received a message from the peer, the time of its unanswered request is used.
    """
    retired = stores.where("retired").select(*STORE_KEY)
    active = contacts.join(retired, list(STORE_KEY), "left_anti").join(retired.toDF("org", "peer"), ["org", "peer"], "left_anti")
    return active.join(cutoffs, "org").where("coalesce(heard, least(asked, silent)) < now").groupBy("org").count()


@rule(
    "org string, folder string, path string, id string, equal boolean, lacking bigint, "
    "cells array<struct<store:string,standing:string,missing:bigint,lost:bigint,heard:timestamp>>"
)
def folders(replicas: DataFrame, *, gaps: DataFrame, unequal: DataFrame) -> DataFrame:
    """Return one row per folder for the status table, with a cell per replica. `replicas` must have a `path` column.

    A folder gets the path that most of its replicas use, and an `id` if another folder has that path too.
    """
    cells = replicas.join(_gap_totals(gaps, REPLICA_KEY), list(REPLICA_KEY), "left").fillna(0, ["missing", "lost"])
    voted = cells.withColumn("votes", F.count("*").over(Window.partitionBy(*FOLDER_KEY, "path")))
    grouped = voted.groupBy(*FOLDER_KEY).agg(
        F.min_by("path", F.struct(-F.col("votes"), "path")).alias("path"),
        F.sum(F.col("missing") + F.col("lost")).alias("lacking"),
        F.collect_list(F.struct("store", "standing", "missing", "lost", "heard")).alias("cells"),
    )
    is_shared = F.count("*").over(Window.partitionBy("org", "path")) > 1
    marked = grouped.join(unequal.select(*FOLDER_KEY, F.lit(False).alias("equal")).distinct(), list(FOLDER_KEY), "left")
    return marked.fillna({"equal": True}).withColumn("id", F.when(is_shared, F.col("folder")))


@rule(like="folders", adds="rank int")
def worst(folders: DataFrame, *, limit: int) -> DataFrame:
    """Rank the folders by the changes that they lack, then out-of-sync ones first, then by path. Keep the first `limit`."""
    order = Window.partitionBy("org").orderBy(F.desc("lacking"), "equal", F.col("folder") == HIERARCHY, "path", "folder")
    return folders.withColumn("rank", F.row_number().over(order)).where(F.col("rank") <= limit)


@rule("ranges", adds="kind string")
def ranges(folders: DataFrame, *, held: DataFrame, gaps: DataFrame) -> DataFrame:
    """Return the canonical ranges at each replica of `folders`, with `kind` set to `held` or `missing`."""
    both = held.select(*REPLICA_RANGE_KEY, F.lit("held").alias("kind")).union(gaps.select(*REPLICA_RANGE_KEY, F.lit("missing")))
    return cnset.canonical(both.join(folders, "folder", "left_semi"), [*REPLICA_ORIGIN_KEY, "kind"])
