"""The rules that turn a server's listing and messages into the inputs of the decision table."""

from __future__ import annotations

from array import array
from collections.abc import Mapping

import pyarrow as pa
from pyspark.sql import DataFrame, Window
from pyspark.sql import functions as F

from pfspark.mail import mail_ids
from pfspark.model.constants import MappingKind
from pfspark.query.syncs.imap_mapping import Recorded
from pfspark.spark.data.relation import Relation
from pfspark.spark.graph.dag import rule
from pfspark.sync.imap.items import OUTGOING
from pfspark.sync.imap.messages import BY_MESSAGE_ID
from pfspark.sync.tree.decisions import ARRIVALS, DECISIONS, FOUND, KEY, RECORDS, SHOWN, Status

LISTING = "pair string, uid bigint"
FETCHED = f"{LISTING}, identity string, hash string, stamp string, is_new boolean, folder_name string"
"""An unrecorded message. `is_new` is whether it arrived after the last pull, or else after its mailbox was paired."""
LINKS = f"{RECORDS}, is_present boolean, is_earlier boolean, is_posted boolean"
"""A record, with whether the server has its message, whether an earlier pass recorded it, and whether this pass posts it."""
BOUNDS = "pair string, highest_uid bigint"
DOUBTS = "arrival string, doubted_pair string, below_uid bigint, doubt string"
"""Why missing messages may not have been deleted. `arrival`, and a pair with a UID, narrow them down unless they are null."""

_MESSAGE_KEY = ["pair", "uid"]


def listing_of(uids: Mapping[str, array[int]]) -> Relation:
    """Return the `LISTING` of mailboxes, given by the IDs of their pairs."""
    tables = [pa.table({"pair": pa.repeat(pair, len(each)), "uid": pa.array(each, pa.int64())}) for pair, each in uids.items()]
    return Relation.of(pa.concat_tables(tables) if tables else (), LISTING)


@rule(LINKS)
def links(records: DataFrame, *, listing: DataFrame) -> DataFrame:
    """Compare the records with the listing. An intention has no message until that is fetched."""
    listed = listing.withColumns({"kind": F.lit(str(MappingKind.MESSAGE)), "is_listed": F.lit(True)})
    return records.join(listed, [*_MESSAGE_KEY, "kind"], "left").withColumns(
        {"is_present": F.col("is_listed").isNotNull(), "is_earlier": F.lit(True), "is_posted": F.lit(False)}
    )


@rule("pair string, highest_uid bigint, uid bigint, stamp string")
def probes(records: DataFrame, *, listing: DataFrame) -> DataFrame:
    """Return each pair's highest UID, and the last of its messages that the server lists.

    A server that was restored from a backup keeps its UIDVALIDITY but assigns the later UIDs again.
    """
    messages = links(records, listing=listing).where(F.col("kind") == MappingKind.MESSAGE)
    uid = F.when(F.expr("is_present and stamp is not null"), F.col("uid"))
    return messages.groupBy("pair").agg(
        F.max("uid").alias("highest_uid"), F.max(uid).alias("uid"), F.max_by("stamp", uid).alias("stamp")
    )


@rule(RECORDS)
def without_item(links: DataFrame, *, copies: DataFrame) -> DataFrame:
    """Return the present messages whose item the store does not show. It may have expired, or be on its way, or be lost."""
    return links.where("is_present").join(copies, KEY, "left_anti")


@rule(f"{LISTING}, is_lost boolean")
def unrecorded(listing: DataFrame, *, links: DataFrame, lost: DataFrame) -> DataFrame:
    """Return the messages to fetch: those without a record, and those whose edit is `lost`."""
    unknown = listing.join(links.where("is_present"), _MESSAGE_KEY, "left_anti").withColumn("is_lost", F.lit(False))
    return unknown.unionByName(lost.select(*_MESSAGE_KEY, F.lit(True).alias("is_lost")))


@rule(amends="fetched", needs=("fetched", "aliases"))
def as_appended(fetched: DataFrame, *, aliases: DataFrame, copies: DataFrame) -> DataFrame:
    """Give a message that the server has altered the identity under which it was appended, by its Message-ID and arrival time."""
    known = copies.select("pair", "identity").distinct()
    originals = (
        aliases.where(F.col("stamp").startswith(BY_MESSAGE_ID))
        .select("stamp", "identity")
        .join(known, "identity")
        .groupBy("pair", "stamp")
        .agg(F.min("identity").alias("original"))
    )
    joined = fetched.join(originals, ["pair", "stamp"], "left").join(
        known.withColumn("is_known", F.lit(True)), ["pair", "identity"], "left"
    )
    identity = F.when(F.col("is_known"), F.col("identity")).otherwise(F.coalesce("original", "identity"))
    return joined.withColumn("identity", identity).select(*fetched.columns)


@rule(f"{FOUND}, original_id string, has_item boolean")
def assign(fetched: DataFrame, *, links: DataFrame, copies: DataFrame) -> DataFrame:
    """Give each fetched message an occurrence that no other message of its mailbox has, preferably that of an item.

    A message that is new, or that has left another mailbox although its item is live, was put there by a user. It never gets the
    occurrence of a deleted item, unless a pass was about to append that.
    """
    same = ["pair", "identity"]
    live = copies.where(F.col("status") == Status.LIVE)
    is_intended = (F.col("recorded") == Recorded.INTENDED) & (F.col("uid") < 0)
    moved = links.where(~F.col("is_present") & ~is_intended).join(live, KEY, "left_semi").select("identity").distinct()
    arrivals = fetched.join(moved.withColumn("was_moved", F.lit(True)), "identity", "left")
    message = F.struct("uid", F.expr("is_new or was_moved is true").alias("is_new"), "folder_name", "hash", "stamp")
    intended = links.where(is_intended).select(*KEY, F.lit(True).alias("is_intended")).distinct()
    is_closed = (F.col("status") != Status.LIVE) & F.col("is_intended").isNull()
    slot = F.struct(F.col("is_intended").isNull().alias("is_later"), is_closed.alias("is_closed"), "occurrence")
    slots = copies.join(intended, KEY, "full").select(*same, slot.alias("slot"))
    used = slots.unionByName(
        links.where("is_present").select(*same, F.col("occurrence").alias("taken")), allowMissingColumns=True
    )
    groups = (
        used.join(F.broadcast(fetched.select(*same)), same, "left_semi")
        .unionByName(arrivals.select(*same, message.alias("message")), allowMissingColumns=True)
        .groupBy(*same)
        .agg(
            F.array_sort(F.collect_list("message")).alias("messages"),
            F.array_sort(F.collect_list("slot")).alias("slots"),
            F.collect_list("taken").alias("taken"),
            F.bool_or("message.is_new").alias("has_new"),
        )
    )
    free = F.filter("slots", lambda each: ~F.array_contains("taken", each.occurrence) & ~(each.is_closed & F.col("has_new")))
    # The lowest unused numbers are among as many as there are used numbers and messages.
    numbers, amount = F.concat("slots.occurrence", "taken"), F.size("messages")
    unused = F.array_except(F.sequence(F.lit(1).cast("bigint"), (amount + F.size(numbers)).cast("bigint")), numbers)
    occurrences = F.slice(F.concat(free.getField("occurrence"), unused), 1, amount)
    pairs = F.arrays_zip(
        F.col("messages").alias("message"), F.slice(free, 1, amount).alias("slot"), occurrences.alias("occurrence")
    )
    return groups.select(*same, F.inline(pairs)).select(
        *KEY, "message.uid", "message.is_new", "message.hash", "message.stamp", F.col("identity").alias("content"),
        F.lit(None).cast("string").alias("doubt"), F.lit(False).alias("is_unknown"), F.col("slot").isNotNull().alias("has_item"),
        mail_ids.build_column("message.folder_name", "identity", "occurrence").alias("original_id"),
    )  # fmt: skip


@rule("original_id string")
def new_ids(assigned: DataFrame) -> DataFrame:
    """Return the edit IDs of the messages that have no item at the store."""
    return assigned.where("not has_item")


@rule(like="rows", inline=True)
def of_keys(rows: DataFrame, *, keys: DataFrame) -> DataFrame:
    """Return the rows that have the key of a fetched message."""
    return rows.join(F.broadcast(keys.select(*KEY)), KEY, "left_semi").select(*rows.columns)


@rule(SHOWN, drives=("assigned",))
def with_former(copies: DataFrame, *, assigned: DataFrame, attempts: DataFrame) -> DataFrame:
    """Add the mail that the lake has had although the store shows no item, as an import does. Expired mail stays expired."""
    former = assigned.where("not has_item").join(attempts.where("is_effective"), "original_id", "left_semi")
    rows = former.select(*KEY, F.lit(str(Status.FORMER)).alias("status"), F.col("original_id").alias("edit_id"))
    return copies.unionByName(rows, allowMissingColumns=True)


@rule(f"{DECISIONS}, original_id string, next_id string")
def with_edit_ids(decided: DataFrame, *, assigned: DataFrame, attempts: DataFrame) -> DataFrame:
    """Return the decision about each fetched message, with the ID under which it can be posted."""
    rows = decided.join(assigned.select(*_MESSAGE_KEY, "original_id"), _MESSAGE_KEY).join(attempts, "original_id", "left")
    return rows.withColumn("next_id", F.concat_ws("~", "original_id", F.col("attempts") + 1))


def _with_missing(links: DataFrame) -> DataFrame:
    """Add whether a message `is_missing` from its mailbox, and whether it `is_gone` from all of them."""
    is_missing = ~F.bool_or("is_present").over(Window.partitionBy(*KEY)) & (F.col("recorded") == Recorded.SYNCHRONIZED)
    is_nowhere = ~F.bool_or("is_present").over(Window.partitionBy("identity"))
    return links.withColumn("is_missing", is_missing).withColumn("is_gone", F.col("is_missing") & is_nowhere)


@rule("pair string, remaining bigint, gone bigint, lowest_uid bigint, highest_uid bigint")
def losses(links: DataFrame, *, copies: DataFrame) -> DataFrame:
    """Count the messages of earlier passes that remain, and those that are gone although their item is live."""
    live = copies.where(F.col("status") == Status.LIVE).select(*KEY, F.lit(True).alias("is_live"))
    uid = F.when(F.expr("is_gone and is_live"), F.col("uid"))
    rows = _with_missing(links).join(live, KEY, "left")
    return rows.groupBy("pair").agg(
        F.count_if(F.expr("is_present and is_earlier")).alias("remaining"), F.count(uid).alias("gone"),
        F.min(uid).alias("lowest_uid"), F.max(uid).alias("highest_uid"),
    )  # fmt: skip


@rule(FOUND)
def found(links: DataFrame, *, doubts: DataFrame) -> DataFrame:
    """Return the recorded messages that the server has, and the missing ones to which one of the `DOUBTS` applies."""
    present = links.where("is_present and not is_posted").withColumn("is_new", F.lit(False))
    applies = F.expr("arrival is null or stamp is null or arrival = substring_index(stamp, '@', -1)")
    applies &= F.expr("doubted_pair is null or (pair = doubted_pair and uid < below_uid)")
    missing = _with_missing(links).where("is_missing").join(F.broadcast(doubts), applies)
    unknown = missing.groupBy(*KEY).agg(F.min("doubt").alias("doubt")).withColumn("is_unknown", F.lit(True))
    return present.unionByName(unknown, allowMissingColumns=True)


@rule(LINKS)
def absent(links: DataFrame) -> DataFrame:
    """Return the records of the messages that the server does not list."""
    return links.where(~F.col("is_present") & (F.col("kind") == MappingKind.MESSAGE))


@rule(ARRIVALS, inline=True)
def arrivals(links: DataFrame) -> DataFrame:
    """Return the messages that this pass has recorded."""
    return links.where("not is_earlier").select("content")


@rule(RECORDS, inline=True)
def unposted(links: DataFrame) -> DataFrame:
    """Return the records that the final decision is about."""
    return links.where("not is_posted")


@rule(LINKS, needs=("links", "bounds"))
def gone(links: DataFrame, *, bounds: DataFrame) -> DataFrame:
    """Return the records of the messages that vanished with all others, up to the `highest_uid` of their pair."""
    return _with_missing(links).join(bounds, "pair").where("is_gone and uid <= highest_uid")


@rule(f"{DECISIONS}, {OUTGOING.replace(', hash string', '')}")
def pushes(actions: DataFrame, *, copies: DataFrame) -> DataFrame:
    """Add what a push needs to know about each item."""
    return actions.drop("hash").join(copies.where("outgoing is not null").select(*KEY, "outgoing.*"), KEY)
