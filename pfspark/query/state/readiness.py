"""Whether a store has caught up far enough to be compared with a copy of its data that it has no records of.

A store that lacks a deletion would take the copy's entry for a new one, and bring it back at every site.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Collection, Iterable
from enum import StrEnum
from typing import NamedTuple

from pyspark.sql import DataFrame
from pyspark.sql import functions as F

from pfspark import cnset
from pfspark.model.constants import HIERARCHY, REPLICA_PREFIX, MessageType, ReplicaStatus, TaskKind
from pfspark.model.keys import REPLICA_KEY, REPLICA_ORIGIN_KEY, STORE_KEY
from pfspark.query.folders.folder_refs import stores_of
from pfspark.query.lookup import Lookup
from pfspark.query.state import store_state
from pfspark.rules import source_ranking, status
from pfspark.rules.dataframe_ops import in_folders
from pfspark.rules.edit_refs import peer_of
from pfspark.spark.data.relation import Relation
from pfspark.spark.graph.dag import rule

_REPLICA, _PEER = [*REPLICA_KEY], [*REPLICA_KEY, "peer"]


class Lag(StrEnum):
    """Why a replica has not caught up."""

    BACKFILLING = "is still backfilling"
    UNHEARD = "has not heard from the other replicas of"

    def describe(self, store: str, subject: str) -> str:
        """Return a clause about a folder or the hierarchy."""
        return f"{store} {self} {subject}"


class Wait(NamedTuple):
    """Why a replica has not caught up, and the sorted `stores` that have not answered or that can fill its gaps."""

    lag: Lag
    stores: tuple[str, ...]

    @property
    def sites(self) -> str:
        """The stores as the messages about tables name them, such as "site eu or us"."""
        return f"site {' or '.join(self.stores)}"

    @property
    def predicate(self) -> str:
        """The rest of a sentence whose subject waits."""
        return f"waits for {'an answer' if self.lag is Lag.UNHEARD else 'earlier changes'} from {self.sites}"


def lags(
    lookup: Lookup, org: str, store: str, folders: Collection[str], settled_stores: Callable[[str, int], Iterable[str]]
) -> dict[str, Lag]:
    """Return only the `Lag` of each of the `waits`."""
    return {folder: each.lag for folder, each in waits(lookup, org, store, folders, settled_stores).items()}


def waits(
    lookup: Lookup, org: str, store: str, folders: Collection[str], settled_stores: Callable[[str, int], Iterable[str]]
) -> dict[str, Wait]:
    """Return the `Wait` of each of the `folders` in which a store has not caught up. They may include the hierarchy.

    `settled_stores` is `Runner.settled_stores`. It reads the peers, so it is called only if a peer has sent nothing.
    """
    numbered = [each for each in folders if not each.startswith("@")]
    if not numbered or stores_of(lookup, org) == [store]:
        return {}
    wanted = Relation.of(
        ({"org": org, "store": store, "folder": each} for each in folders), "org string, store string, folder string"
    )
    scope = Relation.of(({"org": org, "folder": each} for each in {HIERARCHY, *numbered}), "org string, folder string")
    state, evaluator = lookup.state.restricted(scope), lookup.evaluator
    replicas, founders = state.node("replicas"), _founders(state.node("folder_properties"))
    awaited = _awaited_peers(
        wanted.node, lists=store_state.replica_lists(state), founders=founders, replicas=replicas, stores=state.node("stores")
    )
    sources = _sources(in_folders(state.node("backfill_array"), wanted.node), reported=store_state.reported_ranges(state))
    found = evaluator.run_all({"awaited": awaited, "sources": sources})
    receipts = lookup.history(
        "receipts", *REPLICA_KEY, "sender", "reason", "at",
        org=org, store=store, type=[*MessageType], folder=lookup.values(found["awaited"], "folder"),
    )  # fmt: skip
    unheard = _unheard_peers(found["awaited"].node, receipts=receipts.node, reported=store_state.reported_ranges(state))
    peers = evaluator.run(_except_local_peers(unheard, held=store_state.held(state), remote=state.node("remote")))
    if lookup.snapshot and not peers.is_empty:
        settled = Relation.of(({"peer": each} for each in settled_stores(org, lookup.snapshot.row.round)), "peer string")
        peers = evaluator.run(_except_silent_peers(peers.node, settled=settled.node, agenda=state.node("agenda")))
    return _by_folder(lookup, Lag.UNHEARD, peers) | _by_folder(lookup, Lag.BACKFILLING, found["sources"])


def _by_folder(lookup: Lookup, lag: Lag, peers: Relation) -> dict[str, Wait]:
    stores = defaultdict[str, set[str]](set)
    for row in lookup.evaluator.records(peers, ["folder", "peer"]):
        stores[row["folder"]].add(row["peer"])
    return {folder: Wait(lag, tuple(sorted(each))) for folder, each in stores.items()}


@rule("keys", adds="peer string")
def _sources(gaps: DataFrame, *, reported: DataFrame) -> DataFrame:
    """Return the peers that can fill any part of a replica's gaps. A gap that none of them has is lost, and is not awaited."""
    return cnset.meet(gaps, source_ranking.offered_ranges(reported), REPLICA_ORIGIN_KEY).select(*_PEER).distinct()


@rule("keys", adds="peer string, creator string")
def _founders(properties: DataFrame) -> DataFrame:
    """Return the stores that have been on a folder's replica list since its creation, with the label of its `creator`."""
    is_original = cnset.number_of("stamp.origin", "stamp.cn") == F.col("folder")
    listings = properties.where(F.col("property").startswith(REPLICA_PREFIX) & is_original)
    return listings.select(*REPLICA_KEY, peer_of(F.col("property")).alias("peer"), F.col("stamp.origin").alias("creator"))


@rule("keys", adds="peer string, creator string, since timestamp")
def _awaited_peers(
    wanted: DataFrame, *, lists: DataFrame, founders: DataFrame, replicas: DataFrame, stores: DataFrame
) -> DataFrame:
    """Return the peers of the replicas whose folders the store has not itself created in its present incarnation.

    The hierarchy is left out if the store has created all wanted folders. `creator` is null unless the peer is one of the
    `founders`, and `since` is null unless the store's replica is active.
    """
    labels = replicas.where(F.col("folder") == HIERARCHY).select(*STORE_KEY, cnset.label_of("store", "life").alias("creator"))
    own = founders.where("peer = store").join(labels, [*STORE_KEY, "creator"]).select(*REPLICA_KEY, "creator")
    is_own = F.when(F.col("folder") != HIERARCHY, F.col("creator").isNotNull() | F.col("folder").startswith("@"))
    marked = wanted.join(own, _REPLICA, "left").select(*REPLICA_KEY, is_own.alias("is_own"))
    foreign = marked.join(marked.groupBy(*STORE_KEY).agg(F.bool_and("is_own").alias("are_all_own")), [*STORE_KEY]).where(
        "not coalesce(is_own, are_all_own, false)"
    )
    active = replicas.where(F.col("standing") == ReplicaStatus.ACTIVE).select(*REPLICA_KEY, F.col("at").alias("since"))
    in_service = stores.where("not retired").select("org", F.col("store").alias("peer"))
    peers = in_folders(status.holders(lists), foreign).join(in_service, ["org", "peer"])
    return peers.join(founders, _PEER, "left").join(active, _REPLICA, "left")


@rule(like="awaited")
def _unheard_peers(awaited: DataFrame, *, receipts: DataFrame, reported: DataFrame) -> DataFrame:
    """Return the peers that have sent nothing since the replica became active, unless another peer's message suffices.

    A message that reports no changes suffices only if its sender has always had the folder, because a peer whose replica is also
    new would report no changes either.
    """
    messages = receipts.where("reason is null").groupBy(*REPLICA_KEY, "sender").agg(F.max("at").alias("received_at"))
    heard = awaited.join(messages.withColumn("peer", cnset.store_of("sender")), _PEER).where("received_at >= since")
    is_founder = F.col("creator").isNotNull() & ((cnset.life_of("sender") == 1) | (F.col("sender") == F.col("creator")))
    informed = heard.where(is_founder).select(*REPLICA_KEY).union(in_folders(heard, reported).select(*REPLICA_KEY))
    return awaited.join(heard.select(*_PEER), _PEER, "left_anti").join(informed, _REPLICA, "left_anti")


@rule(like="peers")
def _except_local_peers(peers: DataFrame, *, held: DataFrame, remote: DataFrame) -> DataFrame:
    """Drop the peers in the same lake that have nothing to supply."""
    keys = peers.select(*_PEER)
    theirs = keys.join(held.withColumnRenamed("store", "peer"), ["org", "peer", "folder"])
    with_more = cnset.subtract(theirs, keys.join(held, _REPLICA), (*REPLICA_ORIGIN_KEY, "peer"))
    elsewhere = keys.join(remote.select("org", F.col("store").alias("peer")), ["org", "peer"])
    return peers.join(with_more.select(*_PEER).unionByName(elsewhere), _PEER, "left_semi")


@rule(amends="peers", needs=("peers", "settled"))
def _except_silent_peers(peers: DataFrame, *, settled: DataFrame, agenda: DataFrame) -> DataFrame:
    """Drop the peers that have read the status request. Under `answer_when = has_more`, an empty replica does not reply."""
    asked = peers.where("since is not null").join(agenda.where(F.col("why") == TaskKind.ASK), _REPLICA, "left_anti")
    return peers.join(asked.join(settled, "peer").select(*_PEER), _PEER, "left_anti")
