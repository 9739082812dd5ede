"""The replication state table: each store's own CNSets, and those that its peers reported (R75-R84)."""

from __future__ import annotations

from functools import reduce

from pyspark.sql import DataFrame
from pyspark.sql import functions as F

from pfspark import cnset
from pfspark.model.constants import LIVE, Entry, Listing, ReplicaStatus
from pfspark.model.keys import (
    CNSET_KEY,
    FOLDER_KEY,
    MESSAGE_KEY,
    REPLICA_KEY,
    REPLICA_ORIGIN_KEY,
    REPLICA_RANGE_KEY,
    REPORTED_KEY,
    STATUS_RANGE_KEY,
)
from pfspark.rules import sites
from pfspark.spark.graph.dag import rule


@rule("received_reports", inline=True)
def received_reports(accepted: DataFrame, *, statuses: DataFrame, recorded: DataFrame) -> DataFrame:
    """Return the ranges that accepted messages report about other replicas, one row per recipient, range and sender.

    A range is skipped if it is contained in one that the recipient has already `recorded`.

    With n stores, each reports on all others to all others. To avoid n³ rows, the new ranges are first found among the n² pairs
    of distinct ranges and recipients, and only then joined with their senders.

    >>> messages = frame("delivered", *({"org": "o", "folder": "1-1", "message_id": "m", "sender": "PFS1", "recipient": to}
    ...                                 for to in ("PFS2", "PFS3")))
    >>> entry = {"about": "PFS1", "entry": "reported", "origin": "PFS1", "cn_min": 1, "cn_max": 6}
    >>> statuses = frame("in_flight_statuses", {"org": "o", "message_id": "m", "status": [entry]})
    >>> recorded = frame("peer_reports", *({**entry, "org": "o", "folder": "1-1", "store": store, "cn_max": last}
    ...                               for store, last in {"PFS2": 9, "PFS3": 4}.items()))
    >>> reports = received_reports(messages, statuses=statuses, recorded=recorded)
    >>> reports.select("store", "about", "cn_min", "cn_max", "sender").show()
    +-----+-----+------+------+------+
    |store|about|cn_min|cn_max|sender|
    +-----+-----+------+------+------+
    | PFS3| PFS1|     1|     6|  PFS1|
    +-----+-----+------+------+------+

    Source: R48, R83.
    """
    messages = accepted.select(*FOLDER_KEY, "message_id", "sender").distinct()
    reports = messages.join(statuses, list(MESSAGE_KEY)).select(*FOLDER_KEY, "message_id", "sender", F.inline("status"))
    recipients = accepted.select("org", F.col("recipient").alias("store"), "folder").distinct()
    candidates = recipients.join(reports.select(*STATUS_RANGE_KEY).distinct(), list(FOLDER_KEY)).where(
        cnset.store_of("about") != F.col("store")
    )
    existing = recorded.select(*REPORTED_KEY, F.col("cn_min").alias("recorded_min"), F.col("cn_max").alias("recorded_max"))
    contained = (
        candidates.join(existing, list(REPORTED_KEY))
        .where("recorded_min <= cn_min and cn_max <= recorded_max")
        .select("store", *STATUS_RANGE_KEY)
    )
    new = candidates.join(contained, ["store", *STATUS_RANGE_KEY], "left_anti")
    deliveries = accepted.select(*MESSAGE_KEY, F.col("recipient").alias("store"))
    return (
        new.join(reports, list(STATUS_RANGE_KEY))
        .join(deliveries, [*MESSAGE_KEY, "store"], "left_semi")
        .select(*REPORTED_KEY, "cn_min", "cn_max", "sender")
    )


@rule("state_rows")
def new_reports(reports: DataFrame, *, recorded: DataFrame, incarnations: DataFrame) -> DataFrame:
    """Return the `reports` that are not `recorded` yet, as rows of `state`. `relayed` marks those from a third store.

    Reports about the store itself or about an outdated incarnation are ignored. For example, PFS3 has recorded `PFS1:1-4`
    for PFS1, and a status from PFS1 reports `PFS1:1-6`. The result is one row, `PFS1:5-6`, which is not relayed.

    Source: R48, R75, R77, R83, R106, R145.
    """
    current = current_only(reports, incarnations=incarnations)
    received = current.select(
        *REPORTED_KEY,
        "cn_min",
        "cn_max",
        (F.col("about") == F.col("sender")).cast("int").alias("direct"),
        F.lit(1).alias("received"),
    )
    existing = recorded.select(*REPORTED_KEY, "cn_min", "cn_max", F.lit(1).alias("recorded"))
    new = cnset.coverage(REPORTED_KEY, received, existing).where("received > 0 and recorded = 0")
    return new.select(*REPORTED_KEY, "cn_min", "cn_max", (F.col("direct") == 0).alias("relayed"))


@rule("transitions", inline=True)
def detect_rollbacks(accepted: DataFrame, *, statuses: DataFrame, applied: DataFrame, replicas: DataFrame) -> DataFrame:
    """Return a transition to a new incarnation, with the same status, for each replica that was rolled back.

    If a status shows a higher number from a replica's current incarnation than the replica holds, its data was restored without
    notice. The new incarnation prevents it from assigning a change number twice.
    """
    label = cnset.label_of("store", "life")
    live = replicas.where(F.col("standing").isin(*LIVE))
    deliveries = accepted.select(*MESSAGE_KEY, F.col("recipient").alias("store"), "folder")
    current = deliveries.join(live.select(*REPLICA_KEY, "life", "standing", label.alias("label")), list(REPLICA_KEY))
    numbers = statuses.select(*MESSAGE_KEY, F.inline("status")).select(*MESSAGE_KEY, F.col("origin").alias("label"), "cn_max")
    reports = current.join(numbers, [*MESSAGE_KEY, "label"])
    reported = reports.groupBy(*REPLICA_KEY, "life", "standing", "label").agg(F.max("cn_max").alias("reported_max"))
    held = applied.groupBy(*REPLICA_KEY, F.col("origin").alias("label")).agg(F.max("cn_max").alias("held_max"))
    rolled_back = reported.join(held, [*REPLICA_KEY, "label"], "left").where("reported_max > coalesce(held_max, 0)")
    return rolled_back.select(*REPLICA_KEY, (F.col("life") + 1).alias("life"), "standing")


@rule("state_rows", needs=("restarted",))
def inherited_rows(rows: DataFrame, *, restarted: DataFrame) -> DataFrame:
    """Copy the rows of each replica's previous incarnation to the one that has just `restarted`."""
    labels = restarted.select(
        *REPLICA_KEY,
        cnset.label_of("store", F.col("life") - 1).alias("about"),
        cnset.label_of("store", "life").alias("new_label"),
    )
    previous = rows.join(labels, [*REPLICA_KEY, "about"])
    return previous.select(*REPLICA_KEY, "entry", F.col("new_label").alias("about"), "origin", "cn_min", "cn_max", "relayed")


@rule("peer_incarnations", amends="incarnations")
def peer_incarnations(accepted: DataFrame, *, statuses: DataFrame, incarnations: DataFrame) -> DataFrame:
    """Return the newest incarnation (`life`) that each store has seen of each peer's replica, if it is above 1.

    Every replica label in a message is considered: the sender, the subject of a status entry, and the origin of a reported,
    carried or requested range.
    """
    status_labels = F.filter(F.array_distinct(F.concat("status.about", "status.origin")), lambda label: cnset.life_of(label) > 1)
    messages = accepted.join(statuses.select(*MESSAGE_KEY, status_labels.alias("status_labels")), list(MESSAGE_KEY))
    labels = F.flatten(F.array(F.array("sender"), "status_labels", "carries.origin", "asks.origin"))
    seen = messages.select("org", F.col("recipient").alias("store"), "folder", F.explode(F.array_distinct(labels)).alias("label"))
    restarted = seen.where(cnset.life_of("label") > 1).select(
        *REPLICA_KEY, cnset.store_of("label").alias("peer"), cnset.life_of("label").alias("life")
    )
    return incarnations.unionByName(restarted).groupBy(*REPLICA_KEY, "peer").agg(F.max("life").alias("life"))


@rule(like="rows", inline=True)
def current_only(rows: DataFrame, *, incarnations: DataFrame, label_column: str = "about") -> DataFrame:
    """Drop the rows whose `label_column` names an older incarnation than the newest one that the store knows."""
    with_peer = rows.withColumn("_peer", cnset.store_of(label_column)).withColumn("_life", cnset.life_of(label_column))
    newest = incarnations.select(*REPLICA_KEY, F.col("peer").alias("_peer"), F.col("life").alias("_newest"))
    return (
        with_peer.join(newest, [*REPLICA_KEY, "_peer"], "left")
        .where("_life >= coalesce(_newest, 1)")
        .drop("_peer", "_life", "_newest")
    )


@rule(needs=("accepted", "incarnations"), amends="accepted")
def from_current_replicas(accepted: DataFrame, *, incarnations: DataFrame) -> DataFrame:
    """Drop the messages of outdated incarnations, whose requests and acknowledgements are no longer valid."""
    by_recipient = accepted.withColumnsRenamed({"store": "sending_store", "recipient": "store"})
    return current_only(by_recipient, incarnations=incarnations, label_column="sender").withColumnsRenamed(
        {"store": "recipient", "sending_store": "store"}
    )


@rule("source_ranges", inline=True)
def source_ranges(reports: DataFrame, *, holders: DataFrame, incarnations: DataFrame, stores: DataFrame) -> DataFrame:
    """Return the recorded ranges of the peers that a store can ask: the listed and delete-pending `holders`.

    Each range has `peer`, its label (`about`), `entry`, whether the peer is in the same site (`is_same_site`), and whether it is
    delete pending (`is_delete_pending`). Replicas that are gone and outdated incarnations are excluded.

    >>> key = {"org": "o", "store": "PFS1", "folder": "PFS1:1"}
    >>> sites = {"PFS1": "Redmond", "PFS2": "Redmond", "PFS3": "Paris"}
    >>> stores = frame("stores", *({"org": "o", "store": store, "site": site} for store, site in sites.items()))
    >>> report = {**key, "entry": "reported", "origin": "PFS2", "cn_min": 1, "cn_max": 9}
    >>> reports = frame("peer_reports", *({**report, "about": peer} for peer in ("PFS2", "PFS3", "PFS4")))
    >>> holders = frame("holders", {**key, "peer": "PFS2", "listing": "listed"}, {**key, "peer": "PFS3", "listing": "removed"})
    >>> result = source_ranges(reports, holders=holders, incarnations=frame("peer_incarnations"), stores=stores)
    >>> result.select("peer", "is_same_site", "is_delete_pending", "cn_min", "cn_max").orderBy("peer").show()
    +----+------------+-----------------+------+------+
    |peer|is_same_site|is_delete_pending|cn_min|cn_max|
    +----+------------+-----------------+------+------+
    |PFS2|        true|            false|     1|     9|
    |PFS3|       false|             true|     1|     9|
    +----+------------+-----------------+------+------+

    Source: R9, R88, R97.
    """
    sources = sites.with_sites(holders, stores).select(
        *REPLICA_KEY,
        "peer",
        sites.is_same_site().alias("is_same_site"),
        (F.col("listing") == Listing.REMOVED).alias("is_delete_pending"),
    )
    current = current_only(reports, incarnations=incarnations).withColumn("peer", cnset.store_of("about"))
    return current.join(sources, [*REPLICA_KEY, "peer"]).select(
        *REPLICA_KEY, "origin", "peer", "about", "is_same_site", "is_delete_pending", "entry", "cn_min", "cn_max"
    )


@rule("report_layer", inline=True)
def report_layer(ranges: DataFrame) -> DataFrame:
    """Convert `source_ranges` to an input of `cnset.coverage` that counts the peers with content for each range.

    `source_count` counts them all, `same_site_count` those in the same site, and `delete_pending_count` the delete-pending ones.
    `empty_count` counts the peers that report the range as empty. A reported set includes the peer's empty ranges, so these count
    as -1 and cancel out.
    """
    is_empty = F.col("entry") == Entry.EMPTY
    sign = F.when(is_empty, -1).otherwise(1)
    return ranges.select(
        *REPLICA_RANGE_KEY,
        sign.alias("source_count"),
        is_empty.cast("int").alias("empty_count"),
        F.when(F.col("is_same_site"), sign).otherwise(0).alias("same_site_count"),
        F.when(F.col("is_delete_pending"), sign).otherwise(0).alias("delete_pending_count"),
    )


@rule(drives=("unadvertised",), amends="applied")
def advertised(applied: DataFrame, *, unadvertised: DataFrame) -> DataFrame:
    """Return each replica's advertised CNSet: its applied ranges minus unsent local changes."""
    return cnset.subtract(applied, unadvertised, REPLICA_ORIGIN_KEY)


@rule("statuses")
def build_status(
    senders: DataFrame, *, advertised: DataFrame, empty: DataFrame, reports: DataFrame, clock: DataFrame
) -> DataFrame:
    """Build the `status` array of the outgoing messages of each replica in `senders`.

    It has the sender's advertised and empty ranges and, with `relay_status`, the ranges recorded for the other holders.

    Source: R7, R48.
    """
    entry = F.struct("about", "entry", "origin", "cn_min", "cn_max")
    own_label = senders.select(*REPLICA_KEY, F.col("sender").alias("about"))
    own = advertised.select(*REPLICA_KEY, F.lit(str(Entry.REPORTED)).alias("entry"), "origin", "cn_min", "cn_max").unionByName(
        empty.select(*REPLICA_KEY, F.lit(str(Entry.EMPTY)).alias("entry"), "origin", "cn_min", "cn_max")
    )
    relaying = senders.select(*REPLICA_KEY).join(clock.where("relay_status").select("org"), "org", "left_semi")
    relayed = reports.join(relaying, list(REPLICA_KEY), "left_semi").select(
        *REPLICA_KEY, "about", "entry", "origin", "cn_min", "cn_max"
    )
    entries = own.join(own_label, list(REPLICA_KEY)).unionByName(relayed)
    return entries.groupBy(*REPLICA_KEY).agg(F.array_sort(F.collect_list(entry)).alias("status"))


@rule(like="rows", inline=True)
def own_rows(rows: DataFrame, *, replicas: DataFrame) -> DataFrame:
    """Return the rows about each store's own replica in its current incarnation, unless the replica is erased."""
    current = replicas.where(F.col("standing") != ReplicaStatus.ERASED).select(
        *REPLICA_KEY, cnset.label_of("store", "life").alias("about")
    )
    return rows.join(current, [*REPLICA_KEY, "about"], "left_semi")


@rule("ranges", inline=True)
def contents_of(table: DataFrame, *, replicas: DataFrame) -> DataFrame:
    """Return the ranges that each replica holds with content, given the replication state `table`."""
    rows = own_rows(table, replicas=replicas)
    return contents(ranges_of(rows, entry=Entry.APPLIED), empty=ranges_of(rows, entry=Entry.EMPTY))


@rule("peer_reports", inline=True)
def peer_reports(rows: DataFrame, *, replicas: DataFrame) -> DataFrame:
    """Return the ranges that each store has recorded for its peers, in the folders where it has a replica (R7)."""
    hosted = replicas.where(F.col("standing") != ReplicaStatus.ERASED).select(*REPLICA_KEY)
    others = rows.where(cnset.store_of("about") != F.col("store"))
    return others.join(hosted, list(REPLICA_KEY), "left_semi").select(*REPORTED_KEY, "cn_min", "cn_max")


@rule("peer_reports", inline=True)
def with_new_reports(reports: DataFrame, new: DataFrame) -> DataFrame:
    """Add this round's `new` reports to the recorded ones."""
    return reports.unionByName(new.select(*REPORTED_KEY, "cn_min", "cn_max"))


@rule("ranges", inline=True)
def carried_ranges(carried: DataFrame) -> DataFrame:
    """Return the carried ranges without their message IDs."""
    return carried.select(*REPLICA_RANGE_KEY)


@rule("ranges", filters=True)
def ranges_of(own: DataFrame, *, entry: Entry) -> DataFrame:
    """Return the ranges of one `entry` kind among a store's own rows."""
    return own.where(F.col("entry") == entry).select(*REPLICA_RANGE_KEY)


@rule("ranges", inline=True)
def gained_ranges(received: DataFrame, empty: DataFrame, issued: DataFrame) -> DataFrame:
    """Return the ranges that become applied in this round: the received, the newly empty and the locally issued ones."""
    return received.unionByName(empty).unionByName(issued.select(*REPLICA_RANGE_KEY))


@rule("state_rows")
def compacted(rows: DataFrame) -> DataFrame:
    """Return rows of the replication state table with overlapping and adjacent ranges merged."""
    return cnset.canonical(rows, CNSET_KEY)


@rule("ranges")
def canonical(held: DataFrame) -> DataFrame:
    """Merge overlapping and adjacent ranges of each replica and origin (R75)."""
    return cnset.canonical(held, REPLICA_ORIGIN_KEY)


@rule("ranges", inline=True)
def contents(applied: DataFrame, *, empty: DataFrame) -> DataFrame:
    """Return the ranges that have content: applied and not empty."""
    return cnset.subtract(applied, empty, REPLICA_ORIGIN_KEY)


@rule("state")
def new_rows(
    gained: DataFrame,
    sending: DataFrame,
    expired: DataFrame,
    reports: DataFrame,
    *,
    empty: DataFrame,
    returned: DataFrame,
    replicas: DataFrame,
    clock: DataFrame,
) -> DataFrame:
    """Return the new rows of `state` for this round.

    For a store's own replica, `gained` is recorded as applied, `empty` and `expired` as empty, and `sending` and `returned` as
    sent. `reports` are already rows of `state` and are added unchanged.
    """
    by_entry = {Entry.APPLIED: (gained,), Entry.EMPTY: (empty, expired), Entry.SENT: (sending, returned)}
    ranges = [
        frame.select(*REPLICA_KEY, F.lit(str(entry)).alias("entry"), "origin", "cn_min", "cn_max")
        for entry, frames in by_entry.items()
        for frame in frames
    ]
    labels = replicas.select(*REPLICA_KEY, cnset.label_of("store", "life").alias("about"))
    own = reduce(lambda left, right: left.unionByName(right), ranges).join(labels, list(REPLICA_KEY))
    rows = own.withColumn("relayed", F.lit(False)).unionByName(reports)
    return rows.join(clock.select("org", F.col("now").alias("at")), "org")
