"""What a table's change feed claims, what the sync's own write has really done, and how two tables differ."""

from __future__ import annotations

from functools import reduce
from operator import or_

from pyspark.sql import Column, DataFrame, Window
from pyspark.sql import functions as F

from pfspark.rules import predecessors, row_instances, row_versions
from pfspark.rules.row_decisions import (
    ALTERED,
    AS_STORED,
    CHANGED,
    NULL_KEY,
    RECORD,
    ROWS,
    Allowed,
    Edit,
    RowAction,
    Wait,
    is_waiting,
)
from pfspark.rules.row_totals import CONDITIONS, sum_of_hashes
from pfspark.spark.graph.dag import rule

FEED = "key string, hash bigint, is_insertion boolean, commit_cn bigint, commit_at timestamp"
"""A row that a commit has inserted or removed. An update does both."""


@rule(FEED)
def without_times_of_equal_rows(feed: DataFrame) -> DataFrame:
    """Return a `FEED` without the times of the commits that have left a row's hash as it was, so that they win no conflict."""
    surplus = F.sum(F.when(F.col("is_insertion"), 1).otherwise(-1)).over(Window.partitionBy("key", "commit_cn", "hash"))
    return feed.withColumn("commit_at", F.when(surplus != 0, F.col("commit_at")))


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


@rule(RECORD, adds=AS_STORED, drives=("records", "after"))
def altered_records(
    records: DataFrame, *, updated: DataFrame, as_read: DataFrame, before: DataFrame, after: DataFrame
) -> DataFrame:
    """Return a new record for each key that a write of the sync has left with another row than intended.

    The record has the hash of the row that the table really has, so that this row is never sent as an edit. It has seen no
    version, so that a user's later edit of the row competes with the winner instead of replacing it unlisted.

    Args:
        records: The current records, as the pass intended them.
        updated: The keys whose records that pass has changed.
        as_read: The table's `ROWS` as the pass read them.
        before: Its rows just before the write. They differ from `as_read` where users have committed in between.
        after: Its rows just after the write.
    """
    rows = (
        records.join(updated.select("key", F.lit(True).alias("is_updated")), "key", "left")
        .join(_only_hash(after, "after"), "key", "full")
        .join(_only_hash(before, "before"), "key", "left")
        .join(_only_hash(as_read, "as_read"), "key", "left")
    )
    was_written = F.col("is_updated").isNotNull() & ~F.col("as_read").eqNullSafe(F.col("hash"))
    was_settled = F.col("before").eqNullSafe(F.col("hash"))
    is_valid = (F.col("key") != NULL_KEY) & (F.coalesce("after_copies", F.lit(0)) <= 1)  # any other key is reported anyway
    altered = rows.where(is_valid & ~is_waiting(Wait.SEND) & (was_written | was_settled) & F.expr("not after <=> hash"))
    new = {"hash": F.col("after"), "seen": predecessors.empty(), "waits_for": F.lit(ALTERED)}
    return altered.withColumns(new).select(*records.columns)


def _only_hash(rows: DataFrame, name: str) -> DataFrame:
    return rows.groupBy("key").agg(F.min("hash").alias(name), F.count(F.lit(1)).alias(f"{name}_copies"))


@rule("rows bigint, valid bigint")
def count_valid_rows(rows: DataFrame) -> DataFrame:
    """Return one row with the number of a table's `ROWS`, and of those whose key is unique and not null."""
    keys = rows.groupBy("key").agg(F.count(F.lit(1)).alias("copies"))
    is_valid = (F.col("copies") == 1) & (F.col("key") != NULL_KEY)
    return keys.agg(F.coalesce(F.sum("copies"), F.lit(0)).alias("rows"), F.count_if(is_valid).alias("valid"))


@rule("rows bigint, are_valid boolean")
def check_keys(rows: DataFrame) -> DataFrame:
    """Return one row with the number of a table's `ROWS`, and whether their keys are certainly unique and not null.

    It shuffles only a hash of each key, so a collision can make valid keys look invalid.
    """
    keys = rows.groupBy(F.when(F.col("key") != NULL_KEY, F.xxhash64("key")).alias("key")).agg(F.count(F.lit(1)).alias("copies"))
    total = F.coalesce(F.sum("copies"), F.lit(0))
    return keys.agg(total.alias("rows"), (F.count("key") == total).alias("are_valid"))


@rule(ROWS, inline=True)
def written_rows(records: DataFrame) -> DataFrame:
    """Return the rows that a table has according to its current records, or to the decisions of a pass that replaces it."""
    return records.select("key", "hash").where("hash is not null")


@rule("rows bigint, hashes string, removed bigint")
def count_removed_rows(rows: DataFrame, *, written: DataFrame, by_key: bool) -> DataFrame:
    """Return one row with the number of a table's `ROWS`, the sum of their hashes, and how many a replacement removes.

    A row is removed unless the `written` ones have its key or, without `by_key`, its hash. Each of these accounts for one row.
    """
    identity = "key" if by_key else "hash"
    here = rows.groupBy(identity).agg(F.count(F.lit(1)).alias("copies"), sum_of_hashes(F.col("hash")).alias("hashes"))
    there = written.groupBy(identity).agg(F.count(F.lit(1)).alias("kept"))
    surplus = F.greatest(F.col("copies") - F.coalesce("kept", F.lit(0)), F.lit(0))
    return here.join(there, identity, "left").agg(
        F.coalesce(F.sum("copies"), F.lit(0)).alias("rows"),
        F.coalesce(F.sum("hashes"), F.lit(0)).cast("string").alias("hashes"),
        F.coalesce(F.sum(surplus), F.lit(0)).alias("removed"),
    )


@rule("key string, hash bigint", drives=("rows", "records"))
def lost_by_replacement(rows: DataFrame, *, records: DataFrame, seen: DataFrame, written: DataFrame, store: str) -> DataFrame:
    """Return the rows that a table would lose if another replaced it, and the deletions of its users that this would undo.

    A row is no loss if the other table had it before it was rebuilt, and so has given it up. That is known only of a row which
    equals its record, and whose winner the other table has seen. It does not matter which site has written it.

    Args:
        rows: The `ROWS` of the site's table.
        records: Its current records.
        seen: The `origin` and `cn` up to which the other table has had the versions of each writer.
        written: The `ROWS` of the other table. Equal rows count as often as they occur: only those that it has less often are
            lost.
        store: The site's store.
    """
    numbers = F.broadcast(seen.agg(F.collect_list(F.struct("origin", "cn")).alias("numbers")))

    def is_unseen(version: Column) -> Column:
        return ~predecessors.covers(F.col("numbers"), version)

    def is_own_and_unseen(version: Column) -> Column:
        return version["origin"].startswith(f"{store}~") & is_unseen(version)

    joined = rows.withColumnRenamed("hash", "current").join(records, "key", "full").crossJoin(numbers)
    is_edited = F.expr("not current <=> hash") | F.exists(row_versions.heads(), is_own_and_unseen)
    # If the winner is a deletion, this site has kept the row, because it holds that deletion or applies none.
    is_missing_there = F.expr("current is not null and winner is not null") & (
        F.isnull("winner.hash") | is_unseen(F.col("winner"))
    )
    is_changed = F.coalesce(is_edited | is_missing_there, F.lit(False))
    marked = joined.select("key", F.col("current").alias("hash"), is_changed.alias("is_changed"))
    deleted = marked.where("is_changed and hash is null")
    # Among equal rows, the unchanged ones come first, and so are the first to be matched.
    ranked = row_instances.with_positions(marked.where("hash is not null"), F.col("is_changed"), F.col("key"))
    kept = written.groupBy("hash").agg(F.count(F.lit(1)).alias("kept"))
    surplus = ranked.where("is_changed").join(kept, "hash", "left").where("position > coalesce(kept, 0)")
    return deleted.select("key", "hash").union(surplus.select("key", "hash")).distinct()


@rule("key string")
def written_by_overwrite(decisions: DataFrame, *, edited: DataFrame) -> DataFrame:
    """Return the keys whose unsent rows an overwrite has written, rather than another statement.

    Args:
        decisions: The decisions of a pass that sends all edits.
        edited: The hash of each row that other statements have added since the last pass that has sent edits.
    """
    unsent = decisions.where(CONDITIONS["sent_rows"]).select("key", F.col("current").alias("hash"))
    ranked = row_instances.with_positions(unsent, F.col("key")).join(row_instances.count_copies(edited), "hash", "left")
    return ranked.where("position > coalesce(copies, 0)").select("key")


@rule("key string")
def new_deletions(decisions: DataFrame) -> DataFrame:
    """Return the keys whose rows have left the table since the last pass."""
    return decisions.where(CONDITIONS["new_deletions"]).select("key")


@rule("key string")
def with_key_in(keys: DataFrame, *, rows: DataFrame) -> DataFrame:
    """Return the keys that some `ROWS` have."""
    return keys.join(rows, "key", "left_semi")


@rule("key string")
def with_hash_in(instances: DataFrame, *, rows: DataFrame) -> DataFrame:
    """Return as many of the keys of some instances with each hash as there are `rows` with that hash."""
    ranked = row_instances.with_positions(instances.withColumn("hash", row_instances.hash_in_key()), F.col("key"))
    return ranked.join(row_instances.count_copies(rows), "hash").where("position <= copies").select("key")


@rule("key string")
def replaced_by_equal_rows(decisions: DataFrame) -> DataFrame:
    """Return the instances whose deletion has arrived together with an equal new row, one for each of these."""
    written = decisions.where(CONDITIONS["written"]).select(F.col("target").alias("hash"))
    return with_hash_in(decisions.where(CONDITIONS["received_deletions"]).select("key"), rows=written)


UPDATES = "writer string, above bigint, last bigint, applied bigint, is_incoming boolean"
"""The numbers of a change set whose deletions may be parts of updates, and the number up to which the table has its writer's."""


@rule("key string")
def updated_twice(decisions: DataFrame, *, updates: DataFrame, has_unsent_updates: bool) -> DataFrame:
    """Return the instances that two writers have updated concurrently, if one of these updates is about to be written.

    Args:
        decisions: The decisions about a table without a key.
        updates: The `UPDATES` that have been sent.
        has_unsent_updates: Whether the deletions that the table has yet to send may be parts of updates.
    """
    is_deleted_here = F.col("edit").isin(Edit.SENT, Edit.WITHHELD) & F.col("current").isNull()
    unsent = F.when(is_deleted_here & F.lit(has_unsent_updates), 1).otherwise(0)
    heads = decisions.where(CONDITIONS["deleted_twice"]).select("key", unsent.alias("unsent"), F.inline(row_versions.heads()))
    sent = heads.where("hash is null").join(F.broadcast(updates), F.expr("origin = writer and cn > above and cn <= last"))
    by_key = sent.groupBy("key").agg(
        (F.count_distinct("origin") + F.max("unsent")).alias("writers"),
        F.bool_or(F.expr("is_incoming and cn > applied")).alias("is_new"),
    )
    return by_key.where("writers > 1 and is_new").select("key")


@rule("origin string, cn bigint")
def first_unwritten(records: DataFrame) -> DataFrame:
    """Return each writer's lowest number among the winners that the table has not seen. If `seen` is null, it has seen all."""
    unwritten = records.where(F.col("winner").isNotNull() & ~predecessors.covers(F.col("seen"), F.col("winner")))
    return unwritten.groupBy("winner.origin").agg(F.min("winner.cn").alias("cn"))


DIGESTS = "key string, hash bigint, digest string"
"""A row with a `digest` of its values that is long enough to rule out a collision. Without key columns, its `key` is empty."""
DIFFERENCES = "key string, hash bigint, surplus bigint"
PENDING = "key string, hash bigint, is_new_edit boolean"
"""A key whose edit or winner is still to be sent or written, with the hash of that row. An edit is new unless it has waited."""


@rule(PENDING)
def pending_changes(decisions: DataFrame, *, has_key: bool, sends: Allowed) -> DataFrame:
    """Return what the next pass would send or write according to its `decisions`, or a later one once an obstacle is gone.

    An edit that is not among what the site `sends` stays for good, and so is not pending.
    """
    is_allowed = F.lit(sends is Allowed.ROWS_AND_DELETIONS) | (F.lit(sends is Allowed.ROWS) & F.col("current").isNotNull())
    is_edit = is_allowed & F.coalesce(F.col("edit").isin(Edit.SENT, Edit.WITHHELD), F.lit(False))
    writes = RowAction.WRITE, RowAction.REMOVE, RowAction.SPARE, RowAction.APPEND_ONLY, RowAction.CONTENDED
    row_hash = F.col("current") if has_key else F.coalesce("current", "target", row_instances.hash_in_key())
    is_new = is_edit & ~F.coalesce(F.col("waited_for").startswith(Wait.SEND), F.lit(False))
    pending = decisions.where(is_edit | F.col("action").isin(*writes))
    return pending.select("key", row_hash.alias("hash"), is_new.alias("is_new_edit"))


BUCKETS = 1 << 14
"""Rows are compared in this many groups. One differing row costs a shuffle of only the rows in its group."""
_HALF_BITS = 32


def _bucket(has_key: bool) -> Column:
    """Return the bucket of a row in `DIGESTS`. It needs no digest, and is the same for all rows that one change can explain."""
    return (F.xxhash64("key") if has_key else F.col("hash")).bitwiseAND(BUCKETS - 1).cast("int")


def _signed(rows: DataFrame, other: DataFrame) -> DataFrame:
    """Return the rows of two tables, with a `sign` of 1 for the first and -1 for the other."""
    return rows.withColumn("sign", F.lit(1)).unionByName(other.withColumn("sign", F.lit(-1)))


@rule("rows bigint, hashes string, buckets array<int>")
def compare_buckets(rows: DataFrame, *, other: DataFrame, has_key: bool) -> DataFrame:
    """Return one row with the checksum of a table of `DIGESTS`, and the `buckets` in which it differs from an `other`.

    A bucket differs if the numbers of its rows do, or any of four exact sums, each over 32 bits from every digest. So all
    128 bits count. Each table is read once, and only the sums are shuffled. The checksum sums the first 64 bits of the digests.
    """
    # XXH64 maps eight bytes to a number one to one, and much faster than `conv`, which only the checksum needs.
    halves = (F.xxhash64(F.unhex(F.substring("digest", start, 16))) for start in (1, 17))
    summand = F.when(F.col("sign") == 1, F.conv(F.substring("digest", 1, 16), 16, -10).cast("bigint"))
    numbers = _signed(rows, other).select(_bucket(has_key), "sign", summand, *halves)
    quarters = [
        part for half in ("high", "low") for part in (F.shiftright(half, _HALF_BITS), F.col(half).bitwiseAND(2**_HALF_BITS - 1))
    ]
    balances = [F.sum(F.col("sign") * each) for each in (F.lit(1), *quarters)]
    buckets = numbers.toDF("bucket", "sign", "summand", "high", "low").groupBy("bucket")
    sums = buckets.agg(
        F.count("summand").alias("rows"),
        sum_of_hashes(F.col("summand")).alias("hashes"),
        reduce(or_, (each != 0 for each in balances)).alias("differs"),
    )
    return sums.agg(
        F.coalesce(F.sum("rows"), F.lit(0)).alias("rows"),
        F.coalesce(F.sum("hashes"), F.lit(0)).cast("string").alias("hashes"),
        F.collect_list(F.when(F.col("differs"), F.col("bucket"))).alias("buckets"),
    )


@rule(like="rows", inline=True)
def in_buckets(rows: DataFrame, *, buckets: DataFrame, has_key: bool) -> DataFrame:
    """Return the `DIGESTS` of the rows in some buckets. Spark computes no digest of the others."""
    return rows.join(F.broadcast(buckets), _bucket(has_key) == F.col("bucket"), "left_semi")


@rule(DIFFERENCES, drives=("rows", "other"))
def differing_rows(rows: DataFrame, *, other: DataFrame) -> DataFrame:
    """Return the rows of which two tables of `DIGESTS` have different numbers, with the `surplus` of the first."""
    counted = _signed(rows, other).groupBy("key", "hash", "digest").agg(F.sum("sign").alias("surplus"))
    return counted.where("surplus != 0").drop("digest")


@rule("key string, hash bigint, is_extra boolean, rows bigint")
def unexplained_differences(differences: DataFrame, *, pending: DataFrame, edited: DataFrame | None, has_key: bool) -> DataFrame:
    """Return the keys whose rows differ from the replicated ones, although no change of them is pending.

    Args:
        differences: The `differing_rows` of the table and the replicated versions.
        pending: The `PENDING` changes.
        edited: The `differing_rows` of the table and the version that the last pass read, or None if that cannot be read. A pass
            that compares all rows takes damage for an edit, but only a commit can have made these rows differ.
        has_key: Whether the table has key columns. Otherwise each pending change explains one row with its hash, and the result
            has that `hash`, the number of `rows` that remain, and whether they are extra in the table or missing from it.
    """
    identity = "key" if has_key else "hash"
    if edited is not None:
        committed = pending.where("is_new_edit").join(edited, identity, "left_semi")
        pending = pending.where("not is_new_edit").unionByName(committed)
    if has_key:
        keys = differences.join(pending, "key", "left_anti").select("key").distinct()
        return keys.selectExpr("key", "CAST(NULL AS BIGINT) AS hash", "CAST(NULL AS BOOLEAN) AS is_extra", "1L AS rows")
    explained = pending.groupBy("hash").agg(F.count(F.lit(1)).alias("explained"))
    remaining = differences.join(explained, "hash", "left")
    rows = F.abs("surplus") - F.coalesce("explained", F.lit(0))
    return remaining.select("key", "hash", (F.col("surplus") > 0).alias("is_extra"), rows.alias("rows")).where("rows > 0")
