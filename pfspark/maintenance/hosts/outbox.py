"""The messages in a host's `messages` table that a peer has yet to pull."""

from __future__ import annotations

from pyspark.sql import DataFrame
from pyspark.sql import functions as F

from pfspark.model.keys import FOLDER_KEY
from pfspark.replication.head import Head
from pfspark.replication.recovery import store_keys
from pfspark.replication.state import SCHEMAS
from pfspark.rules import transitions
from pfspark.rules.dataframe_ops import in_ranges, union_all
from pfspark.spark.data.relation import Relation
from pfspark.spark.graph.dag import rule
from pfspark.storage.rounds import cursors


def unpulled(head: Head, org: str, host: str, acknowledged: int) -> DataFrame:
    """Return the deliveries (rows of `in_flight`) to a peer's stores that follow the last round that it has `acknowledged`."""
    record = cursors.peer_record(head.snapshot.row.cursors, org, host)
    after = max(acknowledged, record.resume_after)
    if record.sent <= after:
        return Relation.empty(SCHEMAS["in_flight"]).node
    stores = store_keys({org: head.hosts[org].stores_of(host)}).with_constant("after", after)
    return _deliveries_after(head.snapshot.relation("messages", cache=True).node, stores=stores.node)


def unpulled_bodies(head: Head) -> DataFrame:
    """Return the hashes of the bodies that the peers in service have yet to pull, as far as this lake's ledger knows."""
    recorded = head.snapshot.row.cursors
    deliveries = (
        unpulled(head, org, host, cursors.peer_record(recorded, org, host).acknowledged)
        for org, hosts in head.hosts.items()
        for host in hosts.peers
    )
    return _carried_hashes(union_all(Relation.empty(SCHEMAS["in_flight"]).node, *deliveries), changes=head.state.node("changes"))


@rule("in_flight")
def _deliveries_after(messages: DataFrame, *, stores: DataFrame) -> DataFrame:
    peer = stores.groupBy("org", "after").agg(F.collect_set("store").alias("_stores"))
    unread = messages.join(F.broadcast(peer), "org").where("round > after")
    to_peer = F.filter("recipients", lambda to: F.array_contains("_stores", to["store"]))
    return transitions.deliveries(unread.withColumn("recipients", to_peer))


@rule("hash string")
def _carried_hashes(in_flight: DataFrame, *, changes: DataFrame) -> DataFrame:
    return in_ranges(changes, in_flight.where("lost is null").select(*FOLDER_KEY, F.inline("carries"))).select("hash")
