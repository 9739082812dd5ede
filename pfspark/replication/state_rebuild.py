"""Rules that derive the replication state from the history tables. Migration and audit rebuild the state tables with them."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import cache

from pyspark.sql import DataFrame, Window
from pyspark.sql import functions as F

from pfspark import cnset
from pfspark.model.constants import CHANGE_MESSAGE_TYPES, BackfillStep, Entry, Outcome, ReplicaStatus
from pfspark.model.keys import MESSAGE_KEY, PEER_KEY, REPLICA_KEY, REPLICA_ORIGIN_KEY, REPLICA_RANGE_KEY, STORE_KEY, TASK_KEY
from pfspark.replication import tree_rebuild
from pfspark.rules import backfill, hierarchy, intake, state, transfer, transitions
from pfspark.spark.data.conversion import input_schema
from pfspark.spark.data.relation import Relation
from pfspark.spark.graph.dag import rule, source

HIERARCHY_TABLES = ("folder_properties", "hierarchy", "replica_lists")
"""The tables that are built together from the changes of the hierarchy."""

PER_STORE_TABLES = ("state", "replicas", "backfill", "agenda")
"""The history tables with per-store state. A restore supersedes the store's earlier rows in them."""


@rule("in_flight")
def in_flight(messages: DataFrame, *, receipts: DataFrame) -> DataFrame:
    """Return the rows of `in_flight`: one per message and recipient that has no receipt yet."""
    return transitions.deliveries(messages).join(
        transitions.received_deliveries(receipts), [*MESSAGE_KEY, "recipient"], "left_anti"
    )


@rule("backfill_array")
def backfill_array(backfill_events: DataFrame, *, state_table: DataFrame, replicas: DataFrame, created: DataFrame) -> DataFrame:
    """Rebuild the backfill array: each replica's unfilled gaps, recorded since it was last created.

    `backfill_events` has the `backfill` events, and `created` the round (`since_round`) in which each replica was last created.
    In the result, `heard` is when the gap was recorded, `attempt` counts the requests, and `asked` is the time of the last one.
    `asked` is computed as a sum, in which each request adds the time since the previous one.
    """
    current = backfill_events.join(created, list(REPLICA_KEY)).where("round >= since_round")
    detected = current.where(F.col("step") == BackfillStep.HEARD).select(
        *REPLICA_RANGE_KEY, F.lit(1).alias("is_gap"), F.unix_micros("at").alias("heard")
    )
    requested = current.where(F.col("step") == BackfillStep.ASKED).select(
        *REPLICA_RANGE_KEY,
        F.lit(1).alias("attempt"),
        (F.unix_micros("at") - F.coalesce(F.unix_micros("since"), F.lit(0))).alias("asked"),
    )
    applied = state.own_rows(state_table, replicas=replicas).where(F.col("entry") == Entry.APPLIED)
    coverage = cnset.coverage(
        REPLICA_ORIGIN_KEY, detected, requested, applied.select(*REPLICA_RANGE_KEY, F.lit(1).alias("applied"))
    )
    gaps = cnset.join_up(coverage.where("is_gap > 0 and applied = 0"), REPLICA_ORIGIN_KEY, backfill.TIMING_COLUMNS)
    return gaps.select(
        *REPLICA_RANGE_KEY,
        F.timestamp_micros("heard").alias("heard"),
        F.col("attempt").cast("bigint").alias("attempt"),
        F.when(F.col("attempt") > 0, F.timestamp_micros("asked")).alias("asked"),
    )


@rule(like="replica_history", inline=True)
def creation_rounds(replica_history: DataFrame) -> DataFrame:
    """Return the round (`since_round`) in which each replica was created, or last re-added after its removal."""
    removed = F.col("standing").isin(ReplicaStatus.DELETE_NOW, ReplicaStatus.ERASED)
    last_removed = F.coalesce(F.max(F.when(removed, F.col("round"))).over(Window.partitionBy(*REPLICA_KEY)), F.lit(0))
    since_removal = replica_history.withColumn("last_removed", last_removed).where("round > last_removed")
    return since_removal.groupBy(*REPLICA_KEY).agg(F.min("round").alias("since_round"))


@rule("peer_contacts")
def contacts(receipts: DataFrame, backfill_events: DataFrame) -> DataFrame:
    """Rebuild `peer_contacts`: when each store last received a message from each peer, and last sent it a request.

    Rounds maintain the same view incrementally in `rules.source_ranking`.
    """
    peer = cnset.store_of("sender").alias("peer")
    received = receipts.where(F.col("message_id").isNotNull() & (F.col("outcome") != Outcome.LOST)).select(
        *STORE_KEY, peer, "round", "at", F.when(F.col("type").isin(*CHANGE_MESSAGE_TYPES), F.col("round")).alias("changes_round")
    )
    last_received = received.groupBy(*PEER_KEY).agg(
        F.max("round").alias("received_round"),
        F.max_by("at", "round").alias("heard"),
        F.max_by(F.when(F.col("changes_round").isNotNull(), F.col("at")), "changes_round").alias("sent"),
    )
    to_peer = F.col("step").isin(BackfillStep.ASKED, BackfillStep.NAMED) & F.col("of").isNotNull()
    requests = backfill_events.where(to_peer).withColumnRenamed("of", "peer")
    last_request = requests.groupBy(*PEER_KEY).agg(F.max_by("at", "round").alias("asked"))
    unanswered = (
        requests.where("due is not null")
        .join(last_received.select(*PEER_KEY, "received_round"), list(PEER_KEY), "left")
        .where("round >= coalesce(received_round, 0)")
        .groupBy(*PEER_KEY)
        .agg(F.min("due").alias("silent"))
    )
    peers = (
        last_received.drop("received_round").join(last_request, list(PEER_KEY), "full").join(unanswered, list(PEER_KEY), "left")
    )
    return peers.select(*PEER_KEY, "heard", "sent", "asked", "silent")


@rule(like="edits")
def pending_edits(edits: DataFrame, *, receipts: DataFrame) -> DataFrame:
    """Return the well-formed edits that have not been ingested."""
    ingested = receipts.where("edit_id is not null").select("org", "edit_id")
    return intake.well_formed(edits).join(ingested, ["org", "edit_id"], "left_anti")


@rule(like="messages", inline=True)
def accepted_messages(receipts: DataFrame, *, messages: DataFrame) -> DataFrame:
    """Return the accepted messages, each with its recipient and the round of delivery."""
    accepted = receipts.where("message_id is not null and reason is null")
    recipients = accepted.select("org", "message_id", F.col("store").alias("recipient"), "round")
    return recipients.join(messages.drop("store", "round"), ["org", "message_id"])


@rule(drives=("undone",), amends="receipts", inline=True)
def without_undone(receipts: DataFrame, *, undone: DataFrame) -> DataFrame:
    """Drop the receipts that a restored store wrote between its restore point and the restore."""
    received, spans = receipts.alias("receipt"), undone.alias("span")
    same_store = (F.col("receipt.org") == F.col("span.org")) & (F.col("receipt.store") == F.col("span.store"))
    return received.join(spans, same_store & F.expr("receipt.round > span.to and receipt.round < span.restored"), "left_anti")


@rule(drives=("restored",), amends="rows", inline=True)
def since_restored(rows: DataFrame, *, restored: DataFrame) -> DataFrame:
    """Drop each store's rows from before its last restore, which rewrote them as of the restore point."""
    return rows.join(restored, list(STORE_KEY), "left").where("restored is null or round >= restored").drop("restored", "to")


@rule(like="rows", inline=True)
def since_erased(rows: DataFrame, *, replicas: DataFrame) -> DataFrame:
    """Drop the state rows written up to a replica's erasure, so that a re-added replica starts empty (R7)."""
    erased = replicas.where(F.col("standing") == ReplicaStatus.ERASED).groupBy(*REPLICA_KEY).agg(F.max("round").alias("erased"))
    return rows.join(erased, list(REPLICA_KEY), "left").where("erased is null or round > erased").drop("erased")


@rule(like="rows")
def newest(rows: DataFrame, *, key: Sequence[str]) -> DataFrame:
    """Return the row of the latest round for each key."""
    return rows.groupBy(*key).agg(F.max_by(F.struct(*rows.columns), "round").alias("row")).select("row.*")


@rule(like="agenda")
def pending_tasks(agenda: DataFrame) -> DataFrame:
    """Return the latest row of each task that is still pending."""
    return newest(agenda, key=TASK_KEY).where("due is not null")


@rule("replica_lists")
def lists_of(stores: DataFrame, *, folder_properties: DataFrame, folders: DataFrame) -> DataFrame:
    """Rebuild each store's replica lists. A store without folders still has the hierarchy's replica list."""
    return hierarchy.lists(folder_properties, folders=folders).unionByName(hierarchy.hierarchy_list(stores))


def per_store_rows(read: Callable[[str], DataFrame], restored: DataFrame) -> dict[str, DataFrame]:
    """Return the rows of `state`, `replicas`, `backfill` and `agenda` that no restore or erasure has superseded."""
    store_rows = {name: since_restored(read(name), restored=restored) for name in PER_STORE_TABLES}
    return store_rows | {"state": since_erased(store_rows["state"], replicas=store_rows["replicas"])}


@cache
def graph() -> dict[str, DataFrame]:
    """Return the graph that rebuilds the state tables from the history tables."""
    restored = source("restored")
    store_rows = per_store_rows(source, restored)
    state_table, replicas = state.compacted(store_rows["state"]), newest(store_rows["replicas"], key=REPLICA_KEY)
    accepted = accepted_messages(without_undone(source("receipts"), undone=source("undone")), messages=source("messages"))
    trees = tree_rebuild.rebuild(source("changes"), state_table=state_table, replicas=replicas, by_object=source("object_merge"))
    unreceived = in_flight(source("messages"), receipts=source("receipts"))
    return {
        "in_flight": transfer.local_only(unreceived, remote=source("remote"), column="recipient"),
        "peer_contacts": contacts(source("receipts"), store_rows["backfill"]),
        "peer_incarnations": state.peer_incarnations(
            accepted, statuses=source("messages"), incarnations=Relation.empty(input_schema("peer_incarnations")).node
        ),
        "folder_properties": trees.folder_properties,
        "backfill_array": backfill_array(
            store_rows["backfill"], state_table=state_table, replicas=replicas, created=creation_rounds(store_rows["replicas"])
        ),
        "hierarchy": trees.hierarchy,
        "replica_lists": lists_of(source("stores"), folder_properties=trees.folder_properties, folders=trees.hierarchy),
    }
