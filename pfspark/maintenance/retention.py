"""Rules that decide which bodies maintenance may delete."""

from __future__ import annotations

from pyspark.sql import Column, DataFrame, Window
from pyspark.sql import functions as F

from pfspark import cnset
from pfspark.model.constants import BATCH_RETENTION, DELETED_ITEM_RETENTION, LIVE, ROW_BATCH, TRANSFER_REFUSALS, Action
from pfspark.model.keys import CHANGE_KEY, EDIT_KEY, FOLDER_KEY, OBJECT_KEY, ORIGIN_KEY, REPLICA_KEY
from pfspark.query.items import refused_posts
from pfspark.rules import blocks, items, state
from pfspark.spark.graph.dag import rule

POLICIES = "org string, now timestamp, retention_s bigint, history_s bigint"
"""The time and the default retention of each organization with a valid configuration, and the lake's retained history."""

FOREVER = 2**63 - 1


@rule("org string, folder string, folder_retention_s bigint")
def folder_retention(folder_properties: DataFrame, *, replicas: DataFrame, policies: DataFrame) -> DataFrame:
    """Return the retention of each folder that overrides the policy, taking the longest among its live replicas.

    A replica that has not received the property uses the policy. A value that is not a number means forever.
    """
    overrides = folder_properties.where(F.col("property") == DELETED_ITEM_RETENTION).select(*REPLICA_KEY, "value")
    live = replicas.where(F.col("standing").isin(*LIVE)).join(overrides.select(*FOLDER_KEY), list(FOLDER_KEY), "left_semi")
    parsed = F.coalesce(F.when(F.col("value").rlike(r"\A[0-9]+\z"), F.expr("try_cast(value as bigint)")), F.lit(FOREVER))
    seconds = F.when(F.col("value").isNull(), F.col("retention_s")).otherwise(parsed)
    return (
        live.join(overrides, list(REPLICA_KEY), "left")
        .join(policies, "org")
        .groupBy(*FOLDER_KEY)
        .agg(F.max(seconds).alias("folder_retention_s"))
    )


@rule("org string, folder string, origin string, cn_min bigint, cn_max bigint")
def refused_ranges(messages: DataFrame) -> DataFrame:
    """Return the ranges that a host has refused in a pull. It has stored their changes before it could apply them."""
    is_refused = F.exists("recipients", lambda recipient: recipient["lost"].isin(*TRANSFER_REFUSALS))
    return messages.where(is_refused).select(*FOLDER_KEY, F.inline("carries"))


@rule(needs=("changes", "refused"), amends="changes")
def dated_when_applied(changes: DataFrame, *, refused: DataFrame, messages: DataFrame) -> DataFrame:
    """Give each change that was `refused` the time of the first message that delivered it, if one has."""
    delivered = messages.where(F.exists("recipients", lambda recipient: recipient["lost"].isNull()))
    ranges = delivered.select(*FOLDER_KEY, F.col("at").alias("applied_at"), F.inline("carries"))
    late = cnset.within(changes.select(*CHANGE_KEY), refused, ORIGIN_KEY).distinct()
    times = cnset.within(late, ranges, ORIGIN_KEY).groupBy(*CHANGE_KEY).agg(F.min("applied_at").alias("applied_at"))
    return changes.join(times, list(CHANGE_KEY), "left").withColumn("at", F.greatest("at", "applied_at")).select(*changes.columns)


@rule("hash string")
def retained(changes: DataFrame, *, policies: DataFrame, folders: DataFrame) -> DataFrame:
    """Return the body hashes of the versions that are within their retention period.

    For a version that another one supersedes, the period is at least the retained history, and starts at the time of its
    first successor. For any other, such as the last version of a deleted item, it starts with the item's last change. A
    batch of a table's rows may have values that must be erased, so its period is short.
    """
    last_change, is_batch = F.max("at").over(Window.partitionBy(*OBJECT_KEY)), F.array_contains("properties.name", ROW_BATCH)
    versions = changes.select(*OBJECT_KEY, "origin", "cn", "hash", last_change.alias("at"), is_batch.alias("is_batch"))
    successors = changes.where(F.col("action") != Action.DELETE).select(
        *OBJECT_KEY, F.inline("predecessors"), F.col("at").alias("superseded_at")
    )
    # A successor names only the highest number of each origin, and supersedes the lower ones too.
    from_highest = Window.partitionBy(*OBJECT_KEY, "origin").orderBy(F.desc("cn"))
    dated = versions.unionByName(successors, allowMissingColumns=True).withColumn(
        "superseded_at", F.min("superseded_at").over(from_highest)
    )
    seconds = F.least("retention_s", F.when(F.col("is_batch"), int(BATCH_RETENTION.total_seconds())))
    is_kept = F.when(F.col("superseded_at").isNull(), _is_within("at", seconds)).otherwise(
        _is_within("superseded_at", F.greatest("retention_s", "history_s"))
    )
    return _with_retention(dated.where("hash is not null"), policies, folders).where(is_kept).select("hash")


@rule("org string, folder string, object string, hash string")
def aged_batches(changes: DataFrame, *, aged: DataFrame) -> DataFrame:
    """Return the versions of the batches that have not changed since the `aged_round`, the one row of `aged`.

    The times of changes cannot tell this if an organization's clock is ahead, because that then stands still.
    """
    recent = changes.crossJoin(F.broadcast(aged)).where("round > aged_round").select(*OBJECT_KEY)
    batches = changes.where(F.array_contains("properties.name", ROW_BATCH)).select(*OBJECT_KEY, "hash")
    return batches.join(recent, list(OBJECT_KEY), "left_anti")


@rule("hash string, at timestamp")
def misdated_rows(content: DataFrame, *, batches: DataFrame, limit: DataFrame) -> DataFrame:
    """Return the rows of `content` that have one of some `batches`, and are dated after the one row of `limit`."""
    ahead = content.crossJoin(F.broadcast(limit)).where("at > future")
    return ahead.join(batches.select("hash"), "hash", "left_semi").select("hash", "at")


@rule("hash string")
def recoverable(edits: DataFrame, *, receipts: DataFrame, policies: DataFrame, folders: DataFrame) -> DataFrame:
    """Return the body hashes of the edits that a folder's deletion refused within its retention period, for `folder recover`."""
    refused = refused_posts.refusals(receipts).select(*EDIT_KEY, "folder", "at")
    bodies = refused.join(edits.where("hash is not null").select(*EDIT_KEY, "hash"), list(EDIT_KEY))
    return _with_retention(bodies, policies, folders).where(_is_within("at", F.col("retention_s"))).select("hash")


def _with_retention(rows: DataFrame, policies: DataFrame, folders: DataFrame) -> DataFrame:
    joined = rows.join(policies, "org", "left").join(folders, list(FOLDER_KEY), "left")
    return joined.withColumn("retention_s", F.coalesce("folder_retention_s", "retention_s"))


def _is_within(start: str, seconds: Column) -> Column:
    """An organization without a policy keeps everything."""
    return F.col("now").isNull() | ((F.unix_micros("now") - F.unix_micros(start)) / 1_000_000 <= seconds)


LIMITS = "written_before timestamp, resumable_since timestamp"
"""The system times from which any row of `content` is kept, and from which an unfinished transfer is."""


@rule("hash string", needs=("lists",))
def spared_lists(lists: DataFrame, *, content: DataFrame, changes: DataFrame, ledger: DataFrame, limits: DataFrame) -> DataFrame:
    """Return the block lists that are kept although no version needs them: new ones, and those of unfinished transfers.

    An import or pull stores the list first. It is unfinished until it has all blocks and a later round has a change for it.
    """
    stored = lists.groupBy("hash").agg(F.max("at").alias("stored_at"))
    rounds = changes.join(stored, "hash", "left_semi").select("hash", "round").join(ledger.select("round", "ended"), "round")
    changed = rounds.groupBy("hash").agg(F.max("ended").alias("changed_at"))
    finished = changed.join(blocks.complete_bodies(content), "hash", "left_semi")
    rows = stored.join(finished, "hash", "left").crossJoin(F.broadcast(limits))
    is_unfinished = F.expr("changed_at is null or changed_at < stored_at")
    is_resumable = is_unfinished & (F.col("stored_at") >= F.col("resumable_since"))
    return rows.where(is_resumable | F.expr("stored_at is null or stored_at >= written_before")).select("hash")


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
