"""Message transport: fault injection and delivery (R56, R57, R59, R64)."""

from __future__ import annotations

from pyspark.sql import Column, DataFrame
from pyspark.sql import functions as F

from pfspark.model.constants import Flag, MessageType, Reason, ReplicaStatus
from pfspark.model.keys import STORE_KEY
from pfspark.rules.suspension import is_suspended_content
from pfspark.spark.graph.dag import rule

HASH_VALUES = 2**32
"""The number of possible values of a pseudorandom draw, which is the first 32 bits of a hash."""


@rule("messages", drives=("faults",), amends="messages")
def inject_faults(messages: DataFrame, *, faults: DataFrame) -> DataFrame:
    """Apply the `faults` of each route to the messages: lose, delay or duplicate individual deliveries.

    A duplicate is a separate row with its own recipients. Faults are drawn from a hash of the seed, the message ID and the
    recipient, so deliveries are independent and a scenario is reproducible. Deliveries on routes without faults are unchanged.

    Source: R59 and R64 (messages can be lost, and deliveries are not confirmed).
    """
    settings = F.struct("lost", "twice", "late_s", "seed")
    routes = faults.groupBy(*STORE_KEY).agg(F.map_from_entries(F.collect_list(F.struct("peer", settings))).alias("route_faults"))
    # Inside the lambdas, `message_id` would be the ID of the duplicate. Faults are drawn from the original ID.
    joined = messages.join(routes, list(STORE_KEY), "left").withColumn("original_id", F.col("message_id"))

    def random_fraction(recipient: Column, purpose: str) -> Column:
        key = F.concat_ws("/", route(recipient)["seed"], "original_id", recipient["store"], F.lit(purpose))
        return F.conv(F.substring(F.md5(key), 1, 8), 16, 10).cast("bigint") / F.lit(HASH_VALUES)

    def route(recipient: Column) -> Column:
        return F.try_element_at("route_faults", recipient["store"])

    def with_faults(recipient: Column, purpose: str) -> Column:
        delay = F.floor(random_fraction(recipient, purpose) * (F.coalesce(route(recipient)["late_s"], F.lit(0)) + 1))
        lost = F.when(random_fraction(recipient, "lost") < route(recipient)["lost"], str(Reason.UNREACHABLE))
        due = F.timestamp_add("SECOND", delay, recipient["due"])
        return F.struct(recipient["store"].alias("store"), due.alias("due"), F.coalesce(recipient["lost"], lost).alias("lost"))

    duplicated = F.filter("recipients", lambda recipient: random_fraction(recipient, "twice") < route(recipient)["twice"])
    copies = joined.withColumns(
        {
            "recipients": F.transform(duplicated, lambda recipient: with_faults(recipient, "late again")),
            "message_id": F.concat_ws("/", "message_id", F.lit(Flag.COPY)),
            "flags": F.concat("flags", F.array(F.lit(Flag.COPY))),
        }
    )
    originals = joined.withColumn("recipients", F.transform("recipients", lambda recipient: with_faults(recipient, "late")))
    return originals.unionByName(copies.where("size(recipients) > 0")).select(*messages.columns)


@rule("delivered")
def deliver(in_flight: DataFrame, *, conditions: DataFrame, replicas: DataFrame, clock: DataFrame) -> DataFrame:
    """Return the due deliveries, one row per recipient, with the reason in `lost` if one fails.

    A delivery to a store that is down or disconnected is lost. One that was lost in transit is returned too, so that every
    message gets a receipt. While content replication is suspended, a content backfill request to a reachable store stays in
    flight, unless the recipient is delete pending. Messages of organizations without a row in `clock` stay in flight.

    Source: R59 (replication messages are mail), R64 (deliveries are not confirmed).
    """
    delete_pending = replicas.where(F.col("standing") == ReplicaStatus.DELETE_PENDING).select(
        "org", F.col("store").alias("recipient"), "folder", F.lit(True).alias("is_delete_pending")
    )
    unreachable = F.coalesce(F.col("down") | F.col("cut"), F.lit(False))
    is_held_back = (
        is_suspended_content()
        & (F.col("type") == MessageType.BACKFILL_REQUEST)
        & F.col("is_delete_pending").isNull()
        & ~unreachable
    )
    due = (
        in_flight.join(clock.select("org", "now", "suspended"), "org")
        .where("due <= now")
        .join(delete_pending, ["org", "recipient", "folder"], "left")
        .join(conditions.withColumnRenamed("store", "recipient"), ["org", "recipient"], "left")
        .where(~is_held_back)
    )
    reason = F.coalesce("lost", F.when(F.col("down"), Reason.DOWN), F.when(F.col("cut"), Reason.CUT_OFF))
    return due.withColumn("lost", reason).drop("cut", "down", "suspended", "due", "is_delete_pending")
