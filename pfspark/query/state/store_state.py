"""Queries for what each store holds, misses and knows about its peers.

The public functions take a `ReplicationState` and return a graph node for its evaluator. To narrow a query, restrict the state by
organization or folder first. Restricting it by store would also hide the peers.
"""

from __future__ import annotations

from collections.abc import Mapping

from pyspark.sql import DataFrame
from pyspark.sql import functions as F

from pfspark import cnset
from pfspark.model.constants import HIERARCHY, PARENT, Entry, ReplicaStatus
from pfspark.model.keys import FOLDER_KEY, REPLICA_KEY, REPLICA_ORIGIN_KEY, REPLICA_RANGE_KEY, STORE_KEY
from pfspark.replication.state import ReplicationState
from pfspark.rules import edit_refs, hierarchy, intake, items, sending, source_ranking, status, transfer
from pfspark.rules import state as state_rules
from pfspark.rules.dataframe_ops import in_folders, materialized, union_all
from pfspark.spark.data.relation import Relation
from pfspark.spark.graph.dag import rule

COUNTS = ("replicas", "missing", "lost", "waiting", "in_flight")

EMPTY_SUMMARY = {**dict.fromkeys(COUNTS, 0), "equal": True, "converged": True}
"""The values for an organization that has no row in `totals` or `summary`."""

LAST_WRITER_WINS = "1"


def replicas(state: ReplicationState) -> DataFrame:
    """Return the replicas that are not erased. A retired store has no replica of the hierarchy."""
    return _existing_replicas(state.node("replicas"), stores=state.node("stores"))


@rule(like="replicas")
def _existing_replicas(replicas: DataFrame, *, stores: DataFrame) -> DataFrame:
    retired = stores.where("retired").select(*STORE_KEY, F.lit(HIERARCHY).alias("folder"))
    return replicas.where(F.col("standing") != ReplicaStatus.ERASED).join(retired, list(REPLICA_KEY), "left_anti")


def replica_lists(state: ReplicationState) -> DataFrame:
    """Return the replica lists. The hierarchy's list is derived from the current stores, even before the next round."""
    return _current_lists(state.node("replica_lists"), state.node("stores"))


@rule("replica_lists", inline=True)
def _current_lists(lists: DataFrame, stores: DataFrame) -> DataFrame:
    return lists.where(F.col("folder") != HIERARCHY).unionByName(hierarchy.hierarchy_list(stores))


def held(state: ReplicationState, entry: Entry = Entry.APPLIED) -> DataFrame:
    """Return the canonical `applied`, `empty` or `sent` ranges of each replica in its current incarnation."""
    own = state_rules.own_rows(state.node("state"), replicas=replicas(state))
    return state_rules.canonical(state_rules.ranges_of(own, entry=entry))


def content(state: ReplicationState) -> DataFrame:
    """Return the canonical ranges for which each replica has the changes: applied and not empty."""
    return state_rules.contents_of(state.node("state"), replicas=replicas(state))


def reported_ranges(state: ReplicationState) -> DataFrame:
    """Return the ranges that each replica's possible backfill sources report; see `rules.state.source_ranges`."""
    reported = state_rules.peer_reports(state.node("state"), replicas=state.node("replicas"))
    holders = status.holders(replica_lists(state))
    incarnations, stores = state.node("peer_incarnations"), state.node("stores")
    return materialized(state_rules.source_ranges(reported, holders=holders, incarnations=incarnations, stores=stores))


def gaps(state: ReplicationState) -> DataFrame:
    """Return the gaps in each backfill array, with their detection time (`heard`) and whether no peer offers them (`lost`)."""
    return _classify_gaps(state.node("backfill_array"), replicas=replicas(state), reported=reported_ranges(state))


@rule("ranges", adds="heard timestamp, lost boolean")
def _classify_gaps(backfill_array: DataFrame, *, replicas: DataFrame, reported: DataFrame) -> DataFrame:
    """Split the gaps into the ranges that a peer offers and the `lost` ranges. Both keep their detection time, `heard`."""
    segments = cnset.coverage(
        REPLICA_ORIGIN_KEY,
        in_folders(backfill_array, replicas).select(
            *REPLICA_RANGE_KEY, F.lit(1).alias("is_gap"), F.unix_micros("heard").alias("heard")
        ),
        source_ranking.offered_ranges(reported).select(*REPLICA_RANGE_KEY, F.lit(1).alias("offers")),
    )
    marked = segments.where("is_gap > 0").withColumns({"heard": F.timestamp_micros("heard"), "lost": F.col("offers") == 0})
    return cnset.join_up(marked, REPLICA_ORIGIN_KEY, ["heard", "lost"])


def pending_edits(state: ReplicationState) -> DataFrame:
    """Return the pending edits, with each `@edit` reference replaced by its folder or item ID, if it has one yet."""
    edits = state.node("edits")
    return with_ids(edits, names=intake.referenced_ids(state.node("changes"), edits=edits))


@rule(amends="edits", needs=("names",))
def with_ids(edits: DataFrame, *, names: DataFrame) -> DataFrame:
    """Replace the `@edit` references that `intake.referenced_ids` has resolved."""
    rows = edits.withColumn("parent", F.col("properties")[PARENT])
    for column in ("folder", "item", "parent"):
        rows = edit_refs.resolve_ids(column, names, rows)
    properties = F.transform_values("properties", lambda name, value: F.when(name == PARENT, F.col("parent")).otherwise(value))
    return rows.withColumn("properties", properties).select(*edits.columns)


def item_versions(state: ReplicationState, only: DataFrame | None = None) -> DataFrame:
    """Return the item versions that clients can read (`rules.items.versions`), at all replicas or `only` at those keys."""
    return items.versions(items.held_versions(state.node("changes"), applied=readable_content(state, only)))


def readable_content(state: ReplicationState, only: DataFrame | None = None) -> DataFrame:
    """Return the `content` of the replicas that clients can read, at all replicas or `only` at those keys."""
    readable = items.open_to_readers(state.node("replicas"))
    return _content_of(state.node("state"), readable if only is None else in_folders(readable, only))


def unsent(state: ReplicationState) -> DataFrame:
    """Return the ranges that each replica has yet to send."""
    sent = held(state, Entry.SENT)
    return sending.pending(held(state), sent=sent, returned=sent, replicas=state.node("replicas"))


@rule("ranges", needs=("rows", "replicas"))
def _content_of(rows: DataFrame, replicas: DataFrame) -> DataFrame:
    return state_rules.contents_of(rows, replicas=replicas)


def visible_items(state: ReplicationState, only: DataFrame | None = None) -> DataFrame:
    """Return the winning version of each item (`rules.items.winning_versions`), at all replicas or `only` at those keys."""
    return items.winning_versions(item_versions(state, only))


def last_writer_only(state: ReplicationState, defaults: Mapping[str, int]) -> DataFrame:
    """Return the folders (org, store, folder) that report no conflicts, because the last writer wins.

    `defaults` has each organization's conflict method for the folders that set none.
    """
    by_default = ({"org": org, "default": str(method)} for org, method in defaults.items() if str(method) == LAST_WRITER_WINS)
    methods = hierarchy.properties(state.node("folder_properties"), names=("conflict",))
    return _last_writer_only(methods, Relation.of(by_default, "org string, default string").node, folders=state.node("hierarchy"))


@rule("keys")
def _last_writer_only(methods: DataFrame, defaults: DataFrame, *, folders: DataFrame) -> DataFrame:
    joined = folders.join(methods, list(REPLICA_KEY), "left").join(defaults, "org", "left")
    return joined.where(F.coalesce("value", "default") == LAST_WRITER_WINS).select(*REPLICA_KEY)


def out_of_sync(state: ReplicationState) -> DataFrame:
    """Return the active replicas of each folder whose active replicas have different CNSets."""
    return diverging(held(state), replicas=replicas(state), by=("origin", "cn_min", "cn_max"))


def totals(state: ReplicationState) -> DataFrame:
    """Return `COUNTS` for each organization, and `equal`: whether the active replicas of each folder have the same CNSet."""
    present, unequal = replicas(state), out_of_sync(state)
    return _totals(present, gaps(state), state.node("edits"), state.node("in_flight"), unequal=unequal)


def summary(state: ReplicationState) -> DataFrame:
    """Return `totals` with the column `converged` (I2).

    An organization has converged if its replicas are `equal` and show the same items, and all stores see one hierarchy. Equal
    content has equal winners, so items are compared only where one replica has expired a change that another still holds.
    At a host, only the local stores are compared.
    """
    present, stores = replicas(state), transfer.local_only(state.node("stores"), remote=state.node("remote"))
    suspects = diverging(_content_of(state.node("state"), present), replicas=present, by=("origin", "cn_min", "cn_max"))
    winners = diverging(visible_items(state, suspects), replicas=present, by=("object", "version"))
    return _with_convergence(totals(state), winners=winners, folder_properties=state.node("folder_properties"), stores=stores)


@rule("keys")
def diverging(rows: DataFrame, *, replicas: DataFrame, by: tuple[str, ...]) -> DataFrame:
    """Return the active replicas of each folder whose replicas disagree on `rows`, compared by the columns `by`."""
    active = replicas.where(F.col("standing") == ReplicaStatus.ACTIVE).select(*REPLICA_KEY)
    replica_counts = in_folders(rows, active).groupBy(*FOLDER_KEY, *by).count()
    not_at_all_replicas = replica_counts.join(active.groupBy(*FOLDER_KEY).count(), [*FOLDER_KEY, "count"], "left_anti")
    return active.join(not_at_all_replicas.select(*FOLDER_KEY), list(FOLDER_KEY), "left_semi")


@rule(f"org string, {', '.join(f'{name} bigint' for name in COUNTS)}, equal boolean")
def _totals(replicas: DataFrame, gaps: DataFrame, edits: DataFrame, in_flight: DataFrame, *, unequal: DataFrame) -> DataFrame:
    """Aggregate the columns of `totals` by organization. `unequal` has the replicas that are out of sync."""
    size = F.col("cn_max") - F.col("cn_min") + 1
    counted = {"replicas": replicas, "waiting": edits, "in_flight": in_flight, "unequal": unequal}
    amounts = union_all(
        gaps.select("org", F.when(~F.col("lost"), size).alias("missing"), F.when(F.col("lost"), size).alias("lost")),
        *(rows.select("org", F.lit(1).alias(name)) for name, rows in counted.items()),
    )
    sums = (F.coalesce(F.sum(name), F.lit(0)).alias(name) for name in COUNTS)
    return amounts.groupBy("org").agg(*sums, (F.count("unequal") == 0).alias("equal"))


@rule(like="totals", adds="converged boolean")
def _with_convergence(totals: DataFrame, *, winners: DataFrame, folder_properties: DataFrame, stores: DataFrame) -> DataFrame:
    """Add the column `converged` of `summary`. `winners` has the replicas that disagree about their visible items."""
    members = stores.where("not retired").select(*STORE_KEY)
    store_counts = folder_properties.join(members, list(STORE_KEY), "left_semi").groupBy(*FOLDER_KEY, "property", "value").count()
    differing = store_counts.join(members.groupBy("org").count(), ["org", "count"], "left_anti")
    diverged = union_all(differing.select("org"), winners.select("org")).distinct().withColumn("diverged", F.lit(True))
    converged = F.col("equal") & F.col("diverged").isNull()
    return totals.join(diverged, "org", "left").select(*totals.columns, converged.alias("converged"))
