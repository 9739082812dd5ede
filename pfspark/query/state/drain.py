"""The obstacles to shutting a store down: changes that only it holds, and replicas that it is about to get."""

from __future__ import annotations

from pyspark.sql import DataFrame
from pyspark.sql import functions as F

from pfspark import cnset
from pfspark.model.constants import HIERARCHY, HIERARCHY_ACTIONS, REPLICA_PREFIX, Action, Entry, Listing, ReplicaStatus
from pfspark.model.keys import FOLDER_KEY, ORIGIN_KEY, REPLICA_KEY, REPLICA_ORIGIN_KEY, STORE_KEY
from pfspark.query.state import store_state
from pfspark.replication.state import ReplicationState
from pfspark.rules import edit_refs
from pfspark.spark.graph.dag import rule


@rule("folder string, numbers string")
def sole_copies(content: DataFrame, *, draining: DataFrame, stores: DataFrame) -> DataFrame:
    """Return the changes that the `draining` store holds and no other active store does. Messages in flight do not count."""
    at_draining, elsewhere = (
        content.join(keys, list(STORE_KEY), "left_semi") for keys in (draining, _remaining_stores(stores, draining))
    )
    return cnset.to_text(cnset.subtract(at_draining, elsewhere, ORIGIN_KEY), ["folder"], "numbers")


@rule("folder string, numbers string", needs=("content", "reported"))
def unconfirmed_copies(content: DataFrame, *, reported: DataFrame, draining: DataFrame, stores: DataFrame) -> DataFrame:
    """Return the part of `sole_copies` that another active store has `reported` having."""
    remaining = _remaining_stores(stores, draining)
    at_draining, elsewhere = (content.join(keys, list(STORE_KEY), "left_semi") for keys in (draining, remaining))
    reported_by_others = reported.join(remaining, list(STORE_KEY), "left_semi")
    return cnset.to_text(
        cnset.intersect(cnset.subtract(at_draining, elsewhere, ORIGIN_KEY), reported_by_others, ORIGIN_KEY), ["folder"], "numbers"
    )


@rule("ranges", needs=("reports", "unread"))
def reported_content(reports: DataFrame, *, unread: DataFrame) -> DataFrame:
    """Return the changes that each `unread` store last reported having, given `store_state.reported_ranges`."""
    from_unread = reports.withColumn("store", F.col("peer")).join(unread, list(STORE_KEY), "left_semi")
    applied, empty = (from_unread.where(F.col("entry") == entry) for entry in (Entry.REPORTED, Entry.EMPTY))
    return cnset.subtract(applied, empty, REPLICA_ORIGIN_KEY)


@rule(like="lists", needs=("lists", "unread"))
def presumed_lists(lists: DataFrame, *, unread: DataFrame) -> DataFrame:
    """Return a copy of each replica list for the `unread` stores that it names, in place of the lists that they hold."""
    named = lists.where((F.col("folder") != HIERARCHY) & (F.col("listing") != Listing.GONE))
    holders = named.select(*FOLDER_KEY, F.col("peer").alias("store")).join(unread, list(STORE_KEY), "left_semi").distinct()
    return holders.join(named.drop("store"), list(FOLDER_KEY)).select(*lists.columns).distinct()


@rule("folder string, is_listed boolean, has_peer boolean")
def hosted_folders(replicas: DataFrame, *, lists: DataFrame, draining: DataFrame, stores: DataFrame) -> DataFrame:
    """Return the folders, other than the hierarchy, that have a replica on the `draining` store.

    `is_listed` is true if the store's copy of the replica list includes the store, and `has_peer` if it includes another store
    that is not retired.
    """
    peers = _remaining_stores(stores, draining).select("org", F.col("store").alias("peer"), F.lit(True).alias("remains"))
    listed = lists.where(F.col("listing") == Listing.LISTED).join(peers, ["org", "peer"], "left")
    own = replicas.where(F.col("folder") != HIERARCHY).join(draining, list(STORE_KEY), "left_semi")
    flags = F.expr("max(peer <=> store) as is_listed"), F.expr("max(remains is not null) as has_peer")
    return own.select(*REPLICA_KEY).join(listed, list(REPLICA_KEY), "left").groupBy("folder").agg(*flags)


def planned_replicas(state: ReplicationState) -> DataFrame:
    """Return a node of the replicas (org, store, folder) that are on a replica list but do not exist yet.

    `viewer` is a store whose list has the replica. Pending edits are applied, so a folder pending creation appears as
    `@<edit_id>`. Subfolders of a folder pending deletion are still included.
    """
    return _planned_replicas(
        state.node("replica_lists"),
        store_state.pending_edits(state),
        folders=state.node("hierarchy"),
        replicas=state.node("replicas"),
        stores=state.node("stores"),
    )


@rule("keys", adds="viewer string")
def _planned_replicas(
    lists: DataFrame, edits: DataFrame, *, folders: DataFrame, replicas: DataFrame, stores: DataFrame
) -> DataFrame:
    """Apply the pending `edits` to each store's replica lists, and return the listed replicas that do not exist yet."""
    is_listed = F.col("listing") == Listing.LISTED
    alive = lists.where(is_listed & (F.col("folder") != HIERARCHY)).join(folders.where("dead"), list(REPLICA_KEY), "left_anti")
    # A store that knows of its own removal creates no replica, even if other stores still list it.
    removed = lists.where((F.col("store") == F.col("peer")) & ~is_listed)
    current = alive.join(removed, ["org", "peer", "folder"], "left_anti")

    pending = edits.where(F.col("action").isin(*HIERARCHY_ACTIONS) & F.col("at").isNotNull()).withColumns(
        {
            "folder": F.expr("coalesce(nullif(folder, ''), concat('@', edit_id))"),
            "edit_order": F.struct("at", F.coalesce("place", F.lit(0)).alias("place"), "edit_id"),
        }
    )
    entries = pending.select(*REPLICA_KEY, "edit_order", F.explode("properties").alias("key", "listing"))
    edited = entries.where(F.col("key").startswith(REPLICA_PREFIX)).withColumn("peer", edit_refs.peer_of(F.col("key")))
    both = current.unionByName(edited, allowMissingColumns=True)  # a null `edit_order` sorts before every edit
    latest = (
        both.groupBy(*REPLICA_KEY, "peer")
        .agg(F.max(F.struct("edit_order", "listing")).alias("last"))
        .select(*REPLICA_KEY, "peer", "last.*")
    )
    deletions = (
        pending.where(F.col("action") == Action.DELETE_FOLDER).groupBy(*REPLICA_KEY).agg(F.max("edit_order").alias("deleted"))
    )
    listed = latest.where(is_listed).join(deletions, list(REPLICA_KEY), "left").where("deleted is null or deleted <= edit_order")

    at_active_stores = listed.join(stores.where("retired"), list(STORE_KEY), "left_anti")
    planned = (
        at_active_stores.groupBy("org", "peer", "folder").agg(F.min("store").alias("viewer")).withColumnRenamed("peer", "store")
    )
    return planned.join(replicas.where(F.col("standing") != ReplicaStatus.ERASED), list(REPLICA_KEY), "left_anti")


def _remaining_stores(stores: DataFrame, draining: DataFrame) -> DataFrame:
    return stores.where("retired is not true").select(*STORE_KEY).join(draining, list(STORE_KEY), "left_anti")
