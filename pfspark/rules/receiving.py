"""Receiving messages: accepting or refusing them, and discarding duplicate changes (R72-R74)."""

from __future__ import annotations

from pyspark.sql import DataFrame
from pyspark.sql import functions as F

from pfspark import cnset
from pfspark.model.constants import CHANGE_MESSAGE_TYPES, LIVE, TRANSFER_REFUSALS, MessageType, Outcome, Reason
from pfspark.model.keys import REPLICA_ORIGIN_KEY
from pfspark.model.table import CHANGE_COUNTS
from pfspark.spark.graph.dag import rule


@rule("carried", inline=True)
def unpack_ranges(delivered: DataFrame) -> DataFrame:
    """Return one row per range that a delivered message carries, with the recipient in `store` (R72)."""
    carried = delivered.select("org", F.col("recipient").alias("store"), "folder", "message_id", F.inline("carries"))
    return carried.select(*REPLICA_ORIGIN_KEY, "message_id", "cn_min", "cn_max")


@rule("delivered", probed=True)
def hierarchy_messages(delivered: DataFrame) -> DataFrame:
    """Return the delivered messages that carry hierarchy changes and were not lost."""
    is_hierarchy_type = F.col("type").isin(MessageType.HIERARCHY, MessageType.HIERARCHY_RESPONSE)
    return delivered.where(is_hierarchy_type & F.col("lost").isNull())


@rule("validated")
def validate(delivered: DataFrame, *, replicas: DataFrame, folders: DataFrame) -> DataFrame:
    """Add `reason` to delivered messages: why the recipient refuses one, or null if it accepts it.

    Only active and delete-pending replicas accept messages. If the recipient gets a replica later, backfill recovers the refused
    changes.

    >>> to = {"org": "o", "recipient": "PFS1"}
    >>> messages = frame("delivered", *({**to, "folder": folder} for folder in ("PFS1:1", "PFS1:2", "PFS1:3")))
    >>> key = {"org": "o", "store": "PFS1", "folder": "PFS1:1"}
    >>> folders = frame("hierarchy", {**key, "dead": False}, {**key, "folder": "PFS1:2", "dead": False})
    >>> active = frame("replicas", {**key, "standing": "active"})
    >>> validate(messages, replicas=active, folders=folders).select("folder", "reason").orderBy("folder").show()
    +------+---------------+
    |folder|         reason|
    +------+---------------+
    |PFS1:1|           NULL|
    |PFS1:2|no_replica_here|
    |PFS1:3| unknown_folder|
    +------+---------------+

    Source: R1, R74; Exchange keeps such content for hours, which backfill makes unnecessary.
    """
    statuses = replicas.select("org", F.col("store").alias("recipient"), "folder", "standing")
    folder_states = folders.select("org", F.col("store").alias("recipient"), "folder", "dead")
    is_live = F.col("standing").isin(*LIVE)
    reason = (
        F.when(F.coalesce(is_live, F.lit(False)), F.lit(None))
        .when(F.col("dead"), Reason.FOLDER_DELETED)
        .when(F.col("dead").isNull(), Reason.UNKNOWN_FOLDER)
        .otherwise(Reason.NO_REPLICA_HERE)
    )
    key = ["org", "recipient", "folder"]
    return (
        delivered.join(statuses, key, "left")
        .join(folder_states, key, "left")
        .withColumn("reason", reason)
        .drop("standing", "dead")
    )


@rule("validated", probed=True)
def accepted(validated: DataFrame) -> DataFrame:
    """Return the messages that were neither lost nor refused."""
    return validated.where("lost is null and reason is null")


@rule(like="messages", probed=True)
def of_types(messages: DataFrame, *, types: tuple[MessageType, ...]) -> DataFrame:
    """Return the messages of the given types."""
    return messages.where(F.col("type").isin(*types))


@rule("keys", inline=True)
def recipients(accepted: DataFrame) -> DataFrame:
    """Return the key of the receiving replica for each message."""
    return accepted.select("org", F.col("recipient").alias("store"), "folder")


@rule("ranges", inline=True)
def new_ranges(carried: DataFrame, *, applied: DataFrame) -> DataFrame:
    """Return the carried ranges that are not applied yet, canonical. Duplicates from any sender are discarded.

    Source: R34-R36, R73 (Exchange 2007, "Basic Hierarchy and Content Replication Process", step 10).
    """
    return cnset.subtract(carried, applied, REPLICA_ORIGIN_KEY)


@rule("carried", inline=True)
def new_per_message(carried: DataFrame, *, applied: DataFrame) -> DataFrame:
    """Return the ranges of each message that were not applied before the round, regardless of other messages."""
    keys = (*REPLICA_ORIGIN_KEY, "message_id")
    held = applied.join(carried.select(*keys).distinct(), list(REPLICA_ORIGIN_KEY))
    return cnset.subtract(carried, held, keys)


@rule("receipts", inline=True)
def receipts(validated: DataFrame, *, new: DataFrame) -> DataFrame:
    """Return a row of `receipts` for each delivery, with the counts of carried and new change numbers.

    `new` is the result of `new_per_message`. A lost or refused message has no new numbers. The counts are null for a message type
    that carries no changes.

    >>> key = {"org": "o", "folder": "PFS1:1", "message_id": "m1"}
    >>> carries = [{"origin": "PFS1", "cn_min": 1, "cn_max": 9}]
    >>> message = {**key, "type": "0x4", "carries": carries}
    >>> validated = frame("validated", {**message, "recipient": "PFS2"}, {**message, "recipient": "PFS3"})
    >>> new = frame("carried", {**key, "store": "PFS3", "origin": "PFS1", "cn_min": 8, "cn_max": 9})
    >>> receipts(validated, new=new).select("store", "outcome", "counts").orderBy("store").show()
    +-----+-----------+------+
    |store|    outcome|counts|
    +-----+-----------+------+
    | PFS2|nothing_new|{9, 0}|
    | PFS3|    applied|{9, 2}|
    +-----+-----------+------+

    Source: R72-R74.
    """
    has_changes = F.col("type").isin(*CHANGE_MESSAGE_TYPES)
    delivery_key = ["org", "recipient", "message_id"]
    new_counts = cnset.size(new.withColumnRenamed("store", "recipient"), delivery_key).withColumnRenamed("size", "new")
    sizes = F.transform("carries", lambda each: each["cn_max"] - each["cn_min"] + 1)
    carried_count = F.aggregate(sizes, F.lit(0).cast("bigint"), lambda total, size: total + size)
    outcome = (
        F.when(F.col("lost").isin(*TRANSFER_REFUSALS), Outcome.REFUSED)
        .when(F.col("lost").isNotNull(), Outcome.LOST)
        .when(F.col("reason").isNotNull() & has_changes, Outcome.REFUSED)
        .when(F.col("new").isNotNull(), Outcome.APPLIED)
        .otherwise(Outcome.NOTHING_NEW)
    )
    # The struct is cast where it is used, because Arrow rejects a null struct with non-nullable fields.
    counts = F.struct(carried_count.alias("carried"), F.coalesce("new", F.lit(0)).alias("new"))
    return validated.join(new_counts, delivery_key, "left").select(
        "org",
        F.col("recipient").alias("store"),
        "message_id",
        F.lit(None).cast("string").alias("edit_id"),
        "type",
        "sender",
        "folder",
        outcome.alias("outcome"),
        F.coalesce("lost", "reason").alias("reason"),
        F.lit(None).cast("bigint").alias("place"),
        F.col("now").alias("at"),
        F.when(has_changes, counts).cast(CHANGE_COUNTS).alias("counts"),
    )
