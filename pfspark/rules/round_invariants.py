"""Invariants that every round checks; a round that violates one is not committed.

Change numbers must be consecutive (I5, I6), and the backfill array must contain no applied ranges (I8). These checks read only
the round's new rows; `invariants` checks the whole state.
"""

from __future__ import annotations

import sys

from pyspark.sql import DataFrame
from pyspark.sql import functions as F

from pfspark import cnset
from pfspark.model.keys import ORIGIN_KEY, REPLICA_ORIGIN_KEY, REPLICA_RANGE_KEY
from pfspark.spark.graph.dag import Between, Pushdown, rule

_LATEST = Pushdown("changes", "issued", ORIGIN_KEY, {"cn": lambda row: Between(row["cn_min"] - 1, sys.maxsize)})


@rule("last_assigned", needs=("changes", "issued"), inline=True, pushdown=_LATEST)
def last_assigned(changes: DataFrame, *, issued: DataFrame) -> DataFrame:
    """Return the `last_cn` in `changes` of each origin that has `issued` new numbers, unless they skip one."""
    latest = changes.join(issued.select(*ORIGIN_KEY, "cn_min"), list(ORIGIN_KEY)).where("cn >= cn_min - 1")
    return latest.groupBy(*ORIGIN_KEY).agg(F.max("cn").alias("last_cn"))


@rule("violations", inline=True)
def misnumbered(issued: DataFrame, *, last_assigned: DataFrame) -> DataFrame:
    """Return the `issued` ranges that reuse (I5) or skip (I6) a change number, with the invariant's id in `check`."""
    reused = (F.col("change_count") > F.col("distinct_count")) | (F.col("cn_min") <= F.col("last_cn"))
    skipped = (F.col("cn_min") > F.col("last_cn") + 1) | (F.col("cn_max") - F.col("cn_min") + 1 > F.col("distinct_count"))
    check = F.when(reused, "I5").when(skipped, "I6")
    joined = issued.join(last_assigned, list(ORIGIN_KEY), "left").fillna(0, ["last_cn"])
    return joined.withColumn("check", check).where("check is not null").select(*REPLICA_RANGE_KEY, "check")


@rule("violations", inline=True)
def applied_gaps(backfill_array: DataFrame, *, applied: DataFrame) -> DataFrame:
    """Return the applied ranges that are in the backfill array (I8), with the columns of `misnumbered`."""
    return cnset.intersect(backfill_array, applied, REPLICA_ORIGIN_KEY).select(*REPLICA_RANGE_KEY, F.lit("I8").alias("check"))
