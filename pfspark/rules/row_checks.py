"""What a table's change feed claims, what the sync's own write has really done, and which rows differ unexpectedly."""

from __future__ import annotations

from pyspark.sql import Column, DataFrame
from pyspark.sql import functions as F

from pfspark.rules import predecessors, row_instances, row_versions
from pfspark.rules.row_decisions import ALTERED, CHANGED, NULL_KEY, RECORD, RECORD_COLUMNS, Wait, is_waiting
from pfspark.spark.graph.dag import rule

FEED = "key string, hash bigint, is_insertion boolean, commit_cn bigint, commit_at timestamp"
"""A row that a commit has inserted or removed. An update does both."""


@rule(CHANGED)
def net_changes(feed: DataFrame) -> DataFrame:
    """Return each key in a `FEED`, with the row that it had before the first commit and after the last."""
    event = F.struct("commit_cn", "is_insertion", "hash")  # within a commit, a removal comes first
    events = feed.groupBy("key").agg(
        F.min(event).alias("first"), F.max(event).alias("last"), F.max("commit_at").alias("commit_at")
    )
    return events.select(
        "key",
        "last.commit_cn",
        "commit_at",
        F.when(~F.col("first.is_insertion"), F.col("first.hash")).alias("hash_before"),
        F.when(F.col("last.is_insertion"), F.col("last.hash")).alias("hash_after"),
    )


@rule(RECORD, adds="recorded_row boolean, waited_for string", drives=("records", "after"))
def altered_records(records: DataFrame, *, updated: DataFrame, base: DataFrame, before: DataFrame, after: DataFrame) -> DataFrame:
    """Return a new record for each key that a write of the sync has left with another row than intended.

    The record has the hash of the row that the table really has, so that this row is never sent as an edit. It has seen no
    version, so that a user's later edit of the row competes with the winner instead of replacing it unlisted.

    Args:
        records: The current records, as the pass intended them.
        updated: The keys whose records that pass has changed.
        base: The table's `ROWS` as the pass read them.
        before: Its rows just before the write. They differ from the `base` where users have committed in between.
        after: Its rows just after the write.
    """
    rows = (
        records.join(updated.select("key", F.lit(True).alias("is_updated")), "key", "left")
        .join(_only_hash(after, "after"), "key", "full")
        .join(_only_hash(before, "before"), "key", "left")
        .join(_only_hash(base, "base"), "key", "left")
    )
    was_written = F.col("is_updated").isNotNull() & ~F.col("base").eqNullSafe(F.col("hash"))
    was_settled = F.col("before").eqNullSafe(F.col("hash"))
    is_valid = (F.col("key") != NULL_KEY) & (F.coalesce("after_copies", F.lit(0)) <= 1)  # any other key is reported anyway
    altered = rows.where(is_valid & ~is_waiting(Wait.PULL) & (was_written | was_settled) & F.expr("not after <=> hash"))
    new = {"hash": F.col("after"), "seen": predecessors.empty(), "waits_for": F.lit(ALTERED), "waited_for": F.col("waits_for")}
    return altered.withColumns(new).select(*RECORD_COLUMNS, "recorded_row", "waited_for")


def _only_hash(rows: DataFrame, name: str) -> DataFrame:
    return rows.groupBy("key").agg(F.min("hash").alias(name), F.count(F.lit(1)).alias(f"{name}_copies"))


@rule("key string, hash bigint", drives=("rows", "records"))
def unseen_changes(rows: DataFrame, *, records: DataFrame, seen: DataFrame, versions: DataFrame, store: str) -> DataFrame:
    """Return the keys that a site has changed, sent or not, and whose change a reseed of another site does not contain.

    Args:
        rows: The `ROWS` of the site's table.
        records: Its current records from before the reseed.
        seen: The `origin` and `cn` up to which the reseeding table had the versions of each writer.
        versions: The versions of the new generation. A row that equals one of them is not lost.
        store: The site's store.
    """
    numbers = F.broadcast(seen.agg(F.collect_list(F.struct("origin", "cn")).alias("numbers")))

    def is_unseen(version: Column) -> Column:
        return version["origin"].startswith(f"{store}~") & ~predecessors.covers(F.col("numbers"), version)

    joined = rows.withColumnRenamed("hash", "current").join(records, "key", "full").crossJoin(numbers)
    changed = joined.where(F.expr("not current <=> hash") | F.exists(row_versions.heads(), is_unseen))
    return changed.select("key", F.col("current").alias("hash")).join(versions.select("hash"), "hash", "left_anti").distinct()


@rule("origin string, cn bigint")
def first_unwritten(records: DataFrame) -> DataFrame:
    """Return each writer's lowest number among the winners that the table has not seen. If `seen` is null, it has seen all."""
    unwritten = records.where(F.col("winner").isNotNull() & ~predecessors.covers(F.col("seen"), F.col("winner")))
    return unwritten.groupBy("winner.origin").agg(F.min("winner.cn").alias("cn"))


@rule("key string")
def unexplained_differences(
    decisions: DataFrame, *, records: DataFrame, edited: DataFrame, cursors: DataFrame, has_key: bool
) -> DataFrame:
    """Return the keys whose row differs from the folder's winner, although neither an edit nor a version of them is pending.

    Args:
        decisions: Those of a pass without records, which has compared all rows with all versions.
        records: The current records. They only tell which versions the table has applied.
        edited: The `ROWS` that users have inserted or removed since the last pass.
        cursors: The `cursor` up to which the records have the versions of each `origin`.
        has_key: Whether the table has key columns. Otherwise anything that is pending explains a difference in all equal rows.
    """

    def subject(row_hash: str) -> Column:
        return (F.col("key") if has_key else F.coalesce(row_hash, row_instances.hash_in_key()).cast("string")).alias("subject")

    recorded = records.select("key", F.col("winner").alias("recorded"))
    keys = decisions.join(recorded, "key", "left").join(F.broadcast(cursors), F.col("winner.origin") == F.col("origin"), "left")
    has_other_winner = F.expr("recorded is not null and not (recorded.origin <=> winner.origin and recorded.cn <=> winner.cn)")
    is_unapplied = F.expr("recorded is null and winner is not null and (cursor is null or winner.cn > cursor)")
    pending = (
        keys.where(has_other_winner | is_unapplied).select(subject("current"))
        .union(records.where("waits_for is not null").select(subject("hash")))
        .union(edited.select(subject("hash")))
    )  # fmt: skip
    differing = decisions.where("not current <=> target or copies > 1").select("key", subject("current"))
    return differing.join(pending, "subject", "left_anti").select("key")
