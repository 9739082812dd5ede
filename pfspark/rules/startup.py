"""Tasks and replicas for stores that join an organization or restart, and for configuration changes."""

from __future__ import annotations

from pyspark.sql import Column, DataFrame
from pyspark.sql import functions as F

from pfspark.model.constants import HIERARCHY, LIVE, ReplicaStatus, TaskKind
from pfspark.model.keys import REPLICA_KEY, STORE_KEY
from pfspark.spark.graph.dag import rule


@rule("timed_transitions")
def new_hierarchy_replicas(stores: DataFrame, *, hierarchies: DataFrame, floors: DataFrame, clocks: DataFrame) -> DataFrame:
    """Return a new hierarchy replica for each store that has none, in the first incarnation above `floors` (R86)."""
    without_replica = _members(stores, clocks).join(hierarchies.select(*STORE_KEY), list(STORE_KEY), "left_anti")
    new, incarnation = without_replica.join(floors, "org", "left"), (F.coalesce("life", F.lit(0)) + 1).alias("life")
    return new.select(*REPLICA_KEY, incarnation, F.lit(str(ReplicaStatus.ACTIVE)).alias("standing"), F.col("now").alias("at"))


@rule("tasks", drives=("hierarchies", "remote"))
def join_requests(
    stores: DataFrame, *, hierarchies: DataFrame, remote: DataFrame, reactivated: DataFrame, clocks: DataFrame
) -> DataFrame:
    """Schedule a hierarchy status request at each store that is new or was `reactivated` after retirement (R131).

    The first stores of an organization send none, because there is no hierarchy to catch up with. A store of another host
    (`remote`) may always have one.
    """
    established = hierarchies.select(*STORE_KEY).join(reactivated, list(STORE_KEY), "left_anti")
    members = _members(stores, clocks).join(hierarchies.select("org").union(remote.select("org")), "org", "left_semi")
    return _tasks(members.join(established, list(STORE_KEY), "left_anti"), TaskKind.ASK, since=F.lit(None))


@rule("tasks")
def review_tasks(replicas: DataFrame, *, clocks: DataFrame) -> DataFrame:
    """Schedule a task for every replica, so that the next round applies a configuration change even to idle ones.

    For example, a new age limit may expire items.
    """
    return _tasks(replicas.where(F.col("standing") != ReplicaStatus.ERASED).join(clocks, "org"), TaskKind.NEWS, since=F.lit(None))


@rule(like="replicas", inline=True)
def with_gaps(replicas: DataFrame, *, backfill_array: DataFrame) -> DataFrame:
    """Return the hierarchy replicas and the replicas that have an entry in the backfill array (R134)."""
    gaps = backfill_array.select(*REPLICA_KEY, F.lit(True).alias("gap")).distinct()
    return replicas.join(gaps, list(REPLICA_KEY), "left").where(F.col("gap") | (F.col("folder") == HIERARCHY)).drop("gap")


@rule("tasks")
def status_requests(replicas: DataFrame, *, clocks: DataFrame) -> DataFrame:
    """Schedule a status request for each active or delete-pending replica (R132, R133)."""
    return _tasks(replicas.where(F.col("standing").isin(*LIVE)).join(clocks, "org"), TaskKind.ASK, since=F.col("now"))


def _members(stores: DataFrame, clocks: DataFrame) -> DataFrame:
    return stores.where("not retired").join(clocks, "org").select(*STORE_KEY, F.lit(HIERARCHY).alias("folder"), "now")


def _tasks(replicas: DataFrame, kind: TaskKind, *, since: Column) -> DataFrame:
    return replicas.select(
        *REPLICA_KEY,
        F.lit(str(kind)).alias("why"),
        F.lit("").alias("peer"),
        F.lit(0).cast("bigint").alias("attempt"),
        since.cast("timestamp").alias("since"),
        F.col("now").alias("due"),
    )
