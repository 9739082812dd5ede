"""Queries for the posts and modifications that a folder deletion discarded before the deleting store had seen them."""

from __future__ import annotations

from pyspark.sql import DataFrame
from pyspark.sql import functions as F

from pfspark import cnset
from pfspark.model.constants import Action, ReplicaStatus
from pfspark.model.keys import CHANGE_KEY, FOLDER_KEY, ORIGIN_KEY, REPLICA_KEY
from pfspark.rules import items
from pfspark.spark.graph.dag import rule

POSTS = (
    "org string, store string, folder string, object string, name string, origin string, cn bigint, made_at timestamp, "
    "round bigint"
)
"""An item version that `store` made. `round` is the local round that numbered it, or null if its edit was refused."""

DELETIONS = "org string, store string, folder string, deleter string, deleted_at timestamp, last_read bigint"
"""A deletion of a folder or of its ancestor at `store`. `last_read` is the last local round that the deleter's host had read."""


@rule("org string, folder string")
def affected_folders(replicas: DataFrame, refused: DataFrame) -> DataFrame:
    """Return the folders in which a round erased a replica or `refused` an edit."""
    erased = replicas.where(F.col("standing") == ReplicaStatus.ERASED)
    return erased.select(*FOLDER_KEY).unionByName(refused.select(*FOLDER_KEY)).distinct()


@rule(POSTS)
def discarded(changes: DataFrame, refused: DataFrame, *, replicas: DataFrame, folders: DataFrame) -> DataFrame:
    """Return the versions in deleted folders that were `refused`, or were made by a store whose replica a round erased.

    A version that was superseded, such as a post that its author deleted again, is left out.
    """
    current = items.versions(changes.withColumn("store", F.lit(""))).where(
        ~F.col("dominated") & (F.col("action") != Action.DELETE)
    )
    erased = replicas.where(F.col("standing") == ReplicaStatus.ERASED)
    ingested = current.withColumn("store", cnset.store_of("origin")).join(erased, list(REPLICA_KEY), "left_semi")
    columns = (*CHANGE_KEY, "store", "object", "name", "made_at")
    versions = ingested.select(*columns, "round").unionByName(refused.select(*columns), allowMissingColumns=True)
    return versions.join(folders.where("dead"), list(REPLICA_KEY), "left_semi")


@rule("keys")
def replicas_of(posts: DataFrame) -> DataFrame:
    """Return the replicas at which the posts were made."""
    return posts.select(*REPLICA_KEY).distinct()


@rule(POSTS)
def unseen(posts: DataFrame, *, deletions: DataFrame, replicas: DataFrame, applied: DataFrame) -> DataFrame:
    """Return the posts that no deleting store had seen when it deleted their folder.

    `replicas` and `applied` describe the deleting stores just before their `deletions`. A deleting store had seen a post if:

    - it made the post, or
    - it had a replica and had applied the post, or
    - it had no replica, and the post was accepted, was made before the deletion, and was ingested in a round that the store's
      host had read (up to `deletions.last_read`, or any round if that is null).
    """
    holders = replicas.select(*FOLDER_KEY, F.col("store").alias("deleter"), F.lit(True).alias("has_replica"))
    pairs = posts.join(deletions, list(REPLICA_KEY)).join(holders, [*FOLDER_KEY, "deleter"], "left")
    ranges = applied.select(*ORIGIN_KEY, F.col("store").alias("deleter"), "cn_min", "cn_max")
    held = cnset.within(pairs.where("has_replica"), ranges, (*ORIGIN_KEY, "deleter"))
    earlier = "has_replica is null and round is not null and made_at < deleted_at and (last_read is null or round <= last_read)"
    seen = pairs.where(f"deleter = store or ({earlier})").select(*CHANGE_KEY).unionByName(held.select(*CHANGE_KEY))
    return posts.join(seen, list(CHANGE_KEY), "left_anti")


@rule("org string, folder string, store string, items bigint, example string")
def per_folder(posts: DataFrame) -> DataFrame:
    """Return the number of items in each folder, with the name and store of the earliest."""
    first = F.min(F.struct("made_at", "name", "store"))
    return posts.groupBy(*FOLDER_KEY).agg(
        first["store"].alias("store"), F.count_distinct("object").alias("items"), first["name"].alias("example")
    )
