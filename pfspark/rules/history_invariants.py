"""Invariants of the committed history: all rounds, changes, messages and receipts.

Like those in `invariants`, they are used for auditing, and each function returns the rows that violate one invariant.
"""

from __future__ import annotations

from functools import reduce

from pyspark.sql import DataFrame
from pyspark.sql import functions as F

from pfspark import cnset
from pfspark.model.constants import CHANGE_MESSAGE_TYPES, HIERARCHY, Action, MessageType, Outcome
from pfspark.model.keys import CHANGE_KEY, ORIGIN_KEY, REPLICA_ORIGIN_KEY
from pfspark.rules.edit_refs import is_by_name

APPEND_ONLY_TABLES = ("changes", "messages", "receipts", "replicas")
"""The tables that keep every row as its round wrote it. Maintenance compacts the others."""


def accepted_not_applied(delivered: DataFrame, *, held: DataFrame) -> DataFrame:
    """Return the ranges that a replica accepted in a message but does not hold (I3, R75).

    `delivered` has the messages, with their `recipient`, that were accepted by a replica that has existed ever since. `held` has
    the applied ranges of the current incarnations.
    """
    received = delivered.select("org", F.col("recipient").alias("store"), "folder", F.inline("carries"))
    return cnset.subtract(received, held, REPLICA_ORIGIN_KEY)


def wrong_message_type(messages: DataFrame) -> DataFrame:
    """Return the messages that carry hierarchy changes as content, or content changes as hierarchy (I12, R48, R49)."""
    is_hierarchy_type = F.col("type").isin(MessageType.HIERARCHY, MessageType.HIERARCHY_RESPONSE)
    carrying = messages.where(F.col("type").isin(*CHANGE_MESSAGE_TYPES))
    return carrying.where(is_hierarchy_type != (F.col("folder") == HIERARCHY)).select("org", "message_id", "type", "folder")


def unmatched_receipts(messages: DataFrame, *, receipts: DataFrame) -> DataFrame:
    """Return the deliveries that were received but never sent, or were sent or received twice (I13).

    The columns `sent` and `received` hold the counts. A delivery without a receipt is still in flight and is valid.
    """
    key = ["org", "message_id", "store"]
    sent = messages.select("org", "message_id", F.explode("recipients.store").alias("store")).groupBy(*key)
    received = receipts.where("message_id is not null").groupBy(*key)
    count = F.count(F.lit(1))
    both = sent.agg(count.alias("sent")).join(received.agg(count.alias("received")), key, "full").fillna(0)
    return both.where("sent != 1 or received > 1")


def ingested_locally(changes: DataFrame, *, own: DataFrame, receipts: DataFrame) -> DataFrame:
    """Return the changes whose edit was ingested in this lake, as opposed to those that it pulled from a peer.

    `own` has the changes of the incarnations that ran only in this lake. Any other change was ingested here if the round that
    wrote it also wrote a receipt for its edit.
    """
    key = ["org", "store", "edit_id", "round"]
    applied = receipts.where(F.col("edit_id").isNotNull() & (F.col("outcome") == Outcome.APPLIED)).select(*key)
    others = changes.join(own.select(*ORIGIN_KEY).distinct(), list(ORIGIN_KEY), "left_anti")
    with_receipt = others.withColumn("store", cnset.store_of("origin")).join(applied, key, "left_semi")
    return own.unionByName(with_receipt.drop("store"))


def edit_mismatches(changes: DataFrame, *, edits: DataFrame) -> DataFrame:
    """Return the changes that match no edit with their `edit_id` in action, size, hash and item name (R28).

    An upsert matches a post or a modification, and the deletions of other items of its name.
    """
    is_upsert = F.col("action") == Action.UPSERT
    actions = F.when(is_upsert, F.array(*map(F.lit, (Action.POST, Action.MODIFY, Action.DELETE)))).otherwise(F.array("action"))
    submitted = edits.select(
        "org", "edit_id", F.explode(actions).alias("action"), F.col("name").alias("edit_name"), is_by_name().alias("by_name"),
        F.coalesce("size", F.lit(0)).alias("edit_size"), F.coalesce("hash", F.lit("")).alias("edit_hash"),
    )  # fmt: skip
    is_folder_change = F.col("folder") == HIERARCHY
    is_same_item = (F.col("edit_size") == F.col("size")) & (F.col("edit_hash") == F.coalesce("hash", F.lit("")))
    is_same_item |= F.col("by_name") & (F.col("action") == Action.DELETE)
    is_same_item &= F.col("edit_name").isNull() | F.col("edit_name").eqNullSafe(F.col("name"))
    recorded = changes.where("edit_id is not null").select(*CHANGE_KEY, "edit_id", "action", "name", "size", "hash")
    matched = recorded.join(submitted, ["org", "edit_id", "action"]).where(is_folder_change | is_same_item)
    return recorded.join(matched.select(*CHANGE_KEY), list(CHANGE_KEY), "left_anti")


def size_mismatches(changes: DataFrame, *, content: DataFrame) -> DataFrame:
    """Return the changes whose `size` differs from the size of their body."""
    bodies = content.select("hash", F.coalesce("blocks.size", "size").alias("bytes")).distinct()
    recorded = changes.where("hash is not null").select(*CHANGE_KEY, "hash", "size")
    return recorded.join(bodies, "hash").where("size != bytes")


def withdrawals(rounds: DataFrame) -> DataFrame:
    """Return the rounds (table, round) that removed rows from an append-only table. The ledger has a negative count for them."""
    return rounds.select("round", F.explode("counts").alias("table", "counted")).where("counted < 0").select("table", "round")


def count_mismatches(rounds: DataFrame, **tables: DataFrame) -> DataFrame:
    """Return each round and table whose number of `rows` differs from the number `counted` in the ledger (I17).

    `tables` are those in `APPEND_ONLY_TABLES`, by name. The rounds up to a table's last withdrawal are skipped; the digest of
    that round covers their rows.
    """
    written = [
        rows.groupBy("round").agg(F.count(F.lit(1)).alias("rows")).withColumn("table", F.lit(name))
        for name, rows in tables.items()
    ]
    actual = reduce(DataFrame.unionByName, written)
    expected = rounds.select("round", F.explode("counts").alias("table", "counted")).where(F.col("table").isin(*tables))
    both = expected.join(actual, ["round", "table"], "full").fillna(0, ["rows", "counted"])
    last_withdrawals = withdrawals(rounds).groupBy("table").agg(F.max("round").alias("last_withdrawal"))
    return (
        both.join(last_withdrawals, "table", "left")
        .where("rows != counted and round > coalesce(last_withdrawal, 0)")
        .select("round", "table", "rows", "counted")
    )
