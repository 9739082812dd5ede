"""Rules that decide which bodies maintenance may delete."""

from __future__ import annotations

from pyspark.sql import DataFrame
from pyspark.sql import functions as F

from pfspark.model.constants import LIVE
from pfspark.model.keys import EDIT_KEY, FOLDER_KEY, OBJECT_KEY, REPLICA_KEY
from pfspark.query import refused_posts
from pfspark.rules import items, state
from pfspark.spark.dag import rule

PROPERTY = "deleted_item_retention"
"""The folder property that overrides the policy, in seconds."""

POLICIES = "org string, now timestamp, retention_s bigint"
"""The time and the default retention of each organization with a valid configuration."""

FOREVER = 2**63 - 1


@rule("org string, folder string, folder_retention_s bigint")
def folder_retention(folder_properties: DataFrame, *, replicas: DataFrame, policies: DataFrame) -> DataFrame:
    """Return the retention of each folder that overrides the policy, taking the longest among its live replicas.

    A replica that has not received the property uses the policy. A value that is not a number means forever.
    """
    overrides = folder_properties.where(F.col("property") == PROPERTY).select(*REPLICA_KEY, "value")
    live = replicas.where(F.col("standing").isin(*LIVE)).join(overrides.select(*FOLDER_KEY), list(FOLDER_KEY), "left_semi")
    parsed = F.coalesce(F.when(F.col("value").rlike(r"\A[0-9]+\z"), F.expr("try_cast(value as bigint)")), F.lit(FOREVER))
    seconds = F.when(F.col("value").isNull(), F.col("retention_s")).otherwise(parsed)
    return (
        live.join(overrides, list(REPLICA_KEY), "left")
        .join(policies, "org")
        .groupBy(*FOLDER_KEY)
        .agg(F.max(seconds).alias("folder_retention_s"))
    )


@rule("hash string")
def retained(changes: DataFrame, *, policies: DataFrame, folders: DataFrame) -> DataFrame:
    """Return the body hashes of all versions of each item that changed within its retention period.

    An organization without a policy keeps everything.
    """
    with_retention = changes.join(policies, "org", "left").join(folders, list(FOLDER_KEY), "left")
    recent = with_retention.where(
        "now is null or (unix_micros(now) - unix_micros(at)) / 1000000 <= coalesce(folder_retention_s, retention_s)"
    )
    return changes.join(recent.select(*OBJECT_KEY), list(OBJECT_KEY), "left_semi").select("hash")


def recoverable(edits: DataFrame, *, receipts: DataFrame, policies: DataFrame, folders: DataFrame) -> DataFrame:
    """Return the body hashes of the edits that a folder's deletion refused within its retention period, for `folder recover`."""
    return retained(_as_changes(refused_posts.refusals(receipts), edits=edits), policies=policies, folders=folders)


@rule("org string, folder string, object string, at timestamp, hash string")
def _as_changes(refusals: DataFrame, *, edits: DataFrame) -> DataFrame:
    bodies = edits.where("hash is not null").select(*EDIT_KEY, "hash")
    return refusals.join(bodies, list(EDIT_KEY)).select(*FOLDER_KEY, F.col("edit_id").alias("object"), "at", "hash")


@rule("hash string")
def in_use(changes: DataFrame, *, state_table: DataFrame, replicas: DataFrame) -> DataFrame:
    """Return the hashes of the bodies that are visible at a replica, kept for a conflict, or may still be sent."""
    held = items.held_versions(changes, applied=state.contents_of(state_table, replicas=replicas))
    return items.versions(held).where("not dominated").select("hash")


@rule("hash string")
def hashes_except(content: DataFrame, *, others: tuple[DataFrame, ...]) -> DataFrame:
    """Return the hashes of `content` that are in none of the `others`."""
    hashes = content.select("hash").distinct()
    for each in others:
        hashes = hashes.join(each.select("hash"), "hash", "left_anti")
    return hashes
