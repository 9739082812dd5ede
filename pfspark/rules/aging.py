"""Expiry of items that exceed the age limit of their folder."""

from __future__ import annotations

from pyspark.sql import DataFrame
from pyspark.sql import functions as F

from pfspark import cnset
from pfspark.model.constants import HIERARCHY, LIVE, MAX_DURATION_S, Action
from pfspark.model.keys import ITEM_KEY, REPLICA_KEY
from pfspark.spark.graph.dag import rule

AGE_LIMIT = "age_limit"
"""The folder property that holds the age limit of its items."""


@rule("age_policies", probed=True)
def policies(clock: DataFrame) -> DataFrame:
    """Return the organizations whose policy has a default age limit, with that `age_limit_s`."""
    return clock.where("age_limit_s is not null").select("org", "age_limit_s")


@rule("age_limits", drives=("limits", "policies"), needs=("replicas",))
def age_limits(replicas: DataFrame, *, limits: DataFrame, policies: DataFrame) -> DataFrame:
    """Return the replicas whose items expire, with the age limit in `limit_s`.

    The folder's limit, from the tree properties in `limits`, takes precedence over the policy's. A folder limit of `none`
    disables expiry; any other value that is not a valid duration is ignored.
    """
    folder_limits = limits.select(*REPLICA_KEY, F.col("value").alias("folder_limit"))
    live = replicas.where(F.col("standing").isin(*LIVE) & (F.col("folder") != HIERARCHY))
    joined = live.select(*REPLICA_KEY).join(folder_limits, list(REPLICA_KEY), "left").join(policies, "org", "left")
    seconds = F.col("folder_limit").try_cast("bigint")
    limit = F.when(seconds.between(1, MAX_DURATION_S), seconds).when(
        F.coalesce(F.col("folder_limit") != "none", F.lit(True)), F.col("age_limit_s")
    )
    return joined.select(*REPLICA_KEY, limit.alias("limit_s")).where("limit_s is not null")


@rule("orgs", probed=True)
def in_maintenance(clock: DataFrame) -> DataFrame:
    """Return the organizations whose nightly maintenance runs in this round."""
    return clock.where("night").select("org")


@rule("keys", needs=("limited", "orgs"))
def newly_limited(limited: DataFrame, *, scheduled: DataFrame, previous_replicas: DataFrame, orgs: DataFrame) -> DataFrame:
    """Return the replicas that got an age limit in the same round in which nightly maintenance runs.

    Maintenance applies the limits that are in force when it runs, so it processes these replicas at once. Replicas that already
    have an expiry task are in `scheduled`. A replica that was not live before the round (`previous_replicas`) waits for the next
    night.
    """
    existing = previous_replicas.where(F.col("standing").isin(*LIVE)).select(*REPLICA_KEY)
    candidates = limited.join(orgs, "org", "left_semi").join(existing, list(REPLICA_KEY), "left_semi")
    return candidates.join(scheduled.select(*REPLICA_KEY), list(REPLICA_KEY), "left_anti").select(*REPLICA_KEY)


@rule("due_for_expiry", drives=("due", "new"), needs=("limited",))
def due_for_expiry(limited: DataFrame, *, due: DataFrame, new: DataFrame, clock: DataFrame) -> DataFrame:
    """Return the replicas to check for expired items in this round: those in `limited` that are `due` or `new`."""
    keys = due.select(*REPLICA_KEY).unionByName(new).distinct()
    return limited.join(keys, list(REPLICA_KEY)).join(clock.select("org", "now"), "org")


@rule("ranges")
def expire(versions: DataFrame, *, winners: DataFrame, replicas: DataFrame) -> DataFrame:
    """Return the change numbers that expire: all versions of each item that has reached the age limit.

    An item expires as a whole, based on the modification time of the version that readers see (`winners`). Deletions never
    expire. The numbers remain in the applied set as empty, so they are never backfilled.
    """
    aged_items = winners.join(replicas, list(REPLICA_KEY)).where(
        (F.col("action") != Action.DELETE) & (F.timestamp_add("SECOND", F.col("limit_s"), F.col("made_at")) <= F.col("now"))
    )
    expired = versions.join(aged_items.select(*ITEM_KEY), list(ITEM_KEY), "left_semi").where(F.col("action") != Action.DELETE)
    return expired.select(*REPLICA_KEY, "origin", *cnset.alone())
