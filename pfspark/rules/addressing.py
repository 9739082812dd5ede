"""Addressing: the type, sender, recipients, status and ID of outgoing messages (R48, R55-R58)."""

from __future__ import annotations

from pyspark.sql import Column, DataFrame, Window
from pyspark.sql import functions as F

from pfspark import cnset
from pfspark.model.constants import HIERARCHY, MAX_DURATION_S, Entry, Flag, MessageType, Reason
from pfspark.model.keys import REPLICA_KEY, STORE_KEY
from pfspark.model.table import RANGE, STATUS_RANGE
from pfspark.spark.graph.dag import rule


def as_drafts(rows: DataFrame, *, type: str | Column) -> DataFrame:
    """Convert rows with a replica key and `peers` to message drafts of the given type. Missing parts are empty."""
    no_ranges = F.array().cast(f"array<{RANGE}>")
    no_strings = F.array().cast("array<string>")
    defaults = {
        "carries": no_ranges,
        "asks": no_ranges,
        "responders": no_strings,
        "flags": no_strings,
        "bytes": F.lit(0).cast("bigint"),
    }
    present = set(rows.columns)
    parts = [name if name in present else default.alias(name) for name, default in defaults.items()]
    message_type = type if isinstance(type, Column) else F.lit(str(type))
    return rows.select(*REPLICA_KEY, message_type.alias("type"), "peers", *parts)


def with_recipients(rows: DataFrame, *, recipients: DataFrame) -> DataFrame:
    """Add `peers`, the recipients of one shared message (R55). Rows without a recipient are dropped (R45)."""
    peers = recipients.groupBy(*REPLICA_KEY).agg(F.array_sort(F.collect_set("peer")).alias("peers"))
    return rows.join(peers, list(REPLICA_KEY))


@rule("drafts", inline=True)
def changes(packed: DataFrame, *, recipients: DataFrame) -> DataFrame:
    """Draft the messages that send local changes to all other replicas: 0x2 or 0x4 (R58, R65, R66)."""
    to_all_peers = with_recipients(packed.where("requester is null"), recipients=recipients)
    return as_drafts(to_all_peers, type=change_message_type())


def change_message_type() -> Column:
    """Return the type of the message that sends the local changes of the row's `folder`."""
    return F.when(F.col("folder") == HIERARCHY, MessageType.HIERARCHY).otherwise(MessageType.CONTENT)


@rule("drafts", inline=True)
def backfill_responses(packed: DataFrame) -> DataFrame:
    """Draft the backfill responses, each to its requester only: 0x80000002 or 0x80000004 (R68)."""
    requested = packed.where("requester is not null").withColumn("peers", F.array("requester"))
    message_type = F.when(F.col("folder") == HIERARCHY, MessageType.HIERARCHY_RESPONSE).otherwise(MessageType.CONTENT_RESPONSE)
    return as_drafts(requested, type=message_type)


@rule("drafts", inline=True)
def backfill_requests(requested: DataFrame) -> DataFrame:
    """Draft one backfill request per folder and source: 0x8 (R67)."""
    ranges = cnset.join_up(requested, (*REPLICA_KEY, "origin", "peer"), ()).select(
        *REPLICA_KEY, "peer", F.struct("origin", "cn_min", "cn_max").alias("cn_range")
    )
    by_source = ranges.groupBy(*REPLICA_KEY, "peer").agg(F.array_sort(F.collect_list("cn_range")).alias("asks"))
    return as_drafts(by_source.withColumn("peers", F.array("peer")), type=MessageType.BACKFILL_REQUEST)


@rule("drafts", inline=True)
def status_replies(replies: DataFrame, unserved: DataFrame) -> DataFrame:
    """Draft a status reply (0x10) to each answered status request and each unserved backfill request (R135)."""
    requesters = replies.unionByName(unserved, allowMissingColumns=True)
    flags = F.coalesce("flags", F.array().cast("array<string>"))
    return as_drafts(requesters.withColumns({"peers": F.array("peer"), "flags": flags}), type=MessageType.STATUS)


@rule("drafts", inline=True)
def unsolicited_status(folders: DataFrame, *, recipients: DataFrame) -> DataFrame:
    """Draft the unsolicited status of each folder, to all other replicas: 0x10 (R136)."""
    return as_drafts(with_recipients(folders, recipients=recipients), type=MessageType.STATUS)


@rule("drafts", inline=True)
def status_requests(inquiries: DataFrame) -> DataFrame:
    """Draft one status request per folder, to all peers whose inquiry has `send_now` set: 0x20.

    `responders` lists the peers that must answer (R120, R130). The request of a delete-pending replica is flagged.
    """
    requests = (
        inquiries.where("send_now")
        .groupBy(*REPLICA_KEY, "is_delete_pending")
        .agg(
            F.array_sort(F.collect_set("peer")).alias("peers"),
            F.array_sort(F.collect_set(F.when(F.col("must_respond"), F.col("peer")))).alias("responders"),
        )
    )
    flags = F.when(F.col("is_delete_pending"), F.array(F.lit(str(Flag.DELETE_PENDING)))).otherwise(
        F.array().cast("array<string>")
    )
    return as_drafts(requests.withColumn("flags", flags), type=MessageType.STATUS_REQUEST)


@rule("senders", inline=True)
def senders(folders: DataFrame, *, replicas: DataFrame) -> DataFrame:
    """Add `sender`, the label of the sending replica's current incarnation."""
    labels = replicas.select(*REPLICA_KEY, cnset.label_of("store", "life").alias("sender"))
    return folders.join(labels, list(REPLICA_KEY))


@rule("messages", drives=("drafts", "status"))  # `status` is in `drives` so that it is computed while changes are packed
def address(
    drafts: DataFrame,
    *,
    status: DataFrame,
    limits: DataFrame,
    replicas: DataFrame,
    delays: DataFrame,
    conditions: DataFrame,
    clock: DataFrame,
) -> DataFrame:
    """Complete drafts as rows of `messages`: add the sender, its status, an ID and each recipient's delivery time.

    The ID consists of the time (epoch microseconds, independent of the session time zone), sender, type, folder and a sequence
    number. The sequence orders messages by their recipients and then by the change numbers they carry. A message from a
    disconnected store is lost for every recipient. A message is one row for any number of recipients: topology never splits it
    (R55, R56).

    Source: R48, R55-R58.
    """
    carried_order = F.transform("carries", lambda each: F.struct(cnset.order_of(each["origin"]), each["cn_min"]))
    order = Window.partitionBy(*REPLICA_KEY, "type").orderBy("peers", carried_order, "asks", "flags")
    sequence = F.row_number().over(order).cast("string")
    disconnected = conditions.where("cut").select(*STORE_KEY, F.lit(str(Reason.CUT_OFF)).alias("lost"))

    def recipient(peer: Column) -> Column:
        return F.struct(peer.alias("store"), F.timestamp_add("SECOND", delay_to(peer), F.col("at")).alias("due"), "lost")

    return (
        senders(drafts, replicas=replicas)
        .join(clock.select("org", F.col("now").alias("at")), "org")
        .join(delays, list(STORE_KEY), "left")
        .join(disconnected, list(STORE_KEY), "left")
        .join(status, list(REPLICA_KEY), "left")
        .join(limits.select(*REPLICA_KEY, "priority"), list(REPLICA_KEY), "left")
        .select(
            "org",
            _message_id(sequence).alias("message_id"),
            "type",
            "store",
            "sender",
            "folder",
            "carries",
            "asks",
            F.coalesce("status", F.array().cast(f"array<{STATUS_RANGE}>")).alias("status"),
            F.array_sort(F.transform("peers", recipient)).alias("recipients"),
            "responders",
            "flags",
            "bytes",
            F.coalesce("priority", F.lit("normal")).alias("priority"),
            "at",
        )
    )


def _message_id(last_part: Column) -> Column:
    time = F.format_string("%018d", F.unix_micros("at"))
    return F.concat_ws("/", time, "sender", "type", "folder", last_part)


@rule("messages")
def read_status(recipients: DataFrame, *, offered: DataFrame, replicas: DataFrame, clocks: DataFrame) -> DataFrame:
    """Return a status message (0x10) from each replica of another host to its `recipients`, with the `offered` ranges.

    That host has not sent it, so its flag takes the place of the sequence number in the ID.
    """
    flag = F.lit(str(Flag.READ))
    entry = F.struct(F.col("sender").alias("about"), F.lit(str(Entry.REPORTED)).alias("entry"), "origin", "cn_min", "cn_max")
    by_sender = senders(offered, replicas=replicas).groupBy(*REPLICA_KEY, "sender")
    statuses = by_sender.agg(F.array_sort(F.collect_list(entry)).alias("status"))
    flagged = with_recipients(statuses.select(*REPLICA_KEY, F.array(flag).alias("flags")), recipients=recipients)

    def recipient(peer: Column) -> Column:
        return F.struct(peer.alias("store"), F.col("at").alias("due"), F.lit(None).cast("string").alias("lost"))

    return (
        as_drafts(flagged, type=MessageType.STATUS)
        .join(statuses, list(REPLICA_KEY))
        .join(clocks.select("org", F.col("now").alias("at")), "org")
        .withColumns(
            {"message_id": _message_id(flag), "recipients": F.transform("peers", recipient), "priority": F.lit("normal")}
        )
        .drop("peers")
    )


@rule("delays", needs=("stores", "links"))
def delays(stores: DataFrame, links: DataFrame) -> DataFrame:
    """Return `delays` for each store: a map from each store in another site to the transit time in seconds."""
    sender_sites = stores.select(*STORE_KEY, F.col("site").alias("from_site"))
    slow_links = links.select("org", "from_site", "to_site", "delay_s").where(
        F.col("delay_s").between(1, MAX_DURATION_S) & (F.col("from_site") != F.col("to_site"))
    )
    peers = stores.where("store is not null").select("org", F.col("store").alias("peer"), F.col("site").alias("to_site"))
    delays = F.map_from_entries(F.collect_list(F.struct("peer", "delay_s"))).alias("delays")
    return sender_sites.join(slow_links, ["org", "from_site"]).join(peers, ["org", "to_site"]).groupBy(*STORE_KEY).agg(delays)


def delay_to(peer: Column) -> Column:
    """Return the transit time to `peer` in seconds, given the row's `delays`."""
    return F.coalesce(F.try_element_at("delays", peer), F.lit(0))
