"""What a host can say about its peers: their lag, their state, and whether their replicas equal its own."""

from __future__ import annotations

import logging
from collections.abc import Collection, Iterator, Sequence
from datetime import UTC, datetime

import pyarrow.compute as pc
from pyspark.sql import DataFrame
from pyspark.sql import functions as F

from pfspark import cnset
from pfspark.model.constants import HIERARCHY, Entry, ReplicaStatus
from pfspark.model.keys import FOLDER_KEY, ORIGIN_KEY, STORE_KEY
from pfspark.model.output_schemas import JsonRecord
from pfspark.query.json_records import format_time
from pfspark.query.state import store_state
from pfspark.replication.hosts.peer_state import committed_state, latest_state
from pfspark.replication.hosts.peers import Peer
from pfspark.replication.hosts.polling import READ_ERRORS
from pfspark.replication.hosts.topology import Hosts
from pfspark.replication.recovery import store_keys
from pfspark.replication.state import ReplicationState, organizations
from pfspark.rules import agenda, removal
from pfspark.rules import state as state_rules
from pfspark.rules.dataframe_ops import union_all
from pfspark.rules.scope import distinct_folders
from pfspark.spark.data.matches import GreaterThan
from pfspark.spark.data.relation import Relation
from pfspark.spark.graph.dag import rule
from pfspark.storage.failures import short_cause
from pfspark.storage.rounds import cursors
from pfspark.storage.rounds.ledger import LEDGER
from pfspark.storage.snapshot import Snapshot

logger = logging.getLogger(__name__)

HOLDINGS = ("replicas", "state")
"""The tables that say which changes a store holds."""
PLACEMENT = ("replicas", "replica_lists", "hierarchy", "edits")
"""The tables that say which replicas a store has or is about to get."""


def records(org: str, hosts: Hosts, snapshot: Snapshot, peers: Sequence[Peer]) -> Iterator[JsonRecord]:
    """Yield a `host` record for each host of an organization. A host that is not among the `peers` was not read."""
    by_name = {peer.host: peer for peer in peers if peer.org == org}
    for name, lake in sorted(hosts.lakes.items()):
        peer = by_name.get(name) or Peer(org, name, lake, cursors.peer_record(snapshot.row.cursors, org, name))
        record = {
            "org": org, "kind": "host", "host": name, "lake": lake, "local": name == hosts.local, "stores": hosts.stores_of(name),
            "reachable": None, "round": None, "round_read": None, "read_until": None, "lag_rounds": None, "lag_s": None,
            "awaited": None, "awaited_s": None, "differences": [], "error": None,
        }  # fmt: skip
        if name == hosts.local:
            yield record | {"reachable": True, "round": snapshot.row.round}
        else:
            yield record | _cursor_fields(peer) | (_live_fields(peer, hosts.local, snapshot) if name in by_name else {})


def _cursor_fields(peer: Peer) -> JsonRecord:
    if peer.record.cursor is None:
        return {}
    ended = cursors.from_micros(peer.record.read_at)
    return {"round_read": peer.record.cursor.round, "read_until": format_time(ended) if peer.record.read_at else None}


def _live_fields(peer: Peer, local: str, snapshot: Snapshot) -> JsonRecord:
    """Return the fields of a `host` record that come from reading the peer now: reachability, lag each way, and any error."""
    is_awaited = peer.record.sent > peer.acknowledged and not peer.is_retired
    outgoing = _lag(snapshot, cursors.key("sent", peer.org, peer.host), peer.acknowledged) if is_awaited else _NO_LAG
    record = {
        "reachable": peer.snapshot is not None, "awaited": is_awaited, "awaited_s": outgoing["lag_s"],
        "differences": list(peer.differences), "error": peer.error or peer.mismatch,
    }  # fmt: skip
    if peer.is_ahead:
        record["error"] = f"Host {peer.host} has read rounds that this lake has lost. Run a round to start new incarnations."
    if peer.snapshot is None:
        return record
    record["round"] = peer.snapshot.row.round
    if peer.error is None:
        try:
            record |= _lag(peer.snapshot, cursors.key("sent", peer.org, local), peer.unread_after) if peer.has_unread else _NO_LAG
        except READ_ERRORS as error:
            record["error"] = f"The ledger of host {peer.host} cannot be read: {short_cause(error)}. Run `pfspark audit` there."
    return record


_NO_LAG = {"lag_rounds": 0, "lag_s": 0}


def _lag(snapshot: Snapshot, sent_key: str, after: int) -> JsonRecord:
    """Count the unread rounds of a ledger that have messages for one host, and measure the age of the first.

    The age can compare two system clocks, so it is only displayed. No decision depends on it.
    """
    unread = snapshot.relation(LEDGER, ["round", "ended", "cursors"], where={"round": GreaterThan(after)}, avoid_spark=True)
    if (cached := unread.rows) is None:
        sending = unread.frame(snapshot.tables.spark).where(F.col("cursors")[sent_key] == F.col("round"))
        [totals] = sending.agg(F.count("*").alias("rounds"), F.min("ended").alias("first")).toArrow().to_pylist()
        count, first = totals["rounds"], totals["first"]
    else:
        ended = cached["ended"].filter(pc.equal(pc.map_lookup(cached["cursors"], sent_key, "first"), cached["round"]))
        count, first = len(ended), pc.min(ended).as_py()
    return {"lag_rounds": count, "lag_s": max(0, round((datetime.now(UTC) - first).total_seconds())) if first else 0}


def readable_states(state: ReplicationState, org: str, peers: Sequence[Peer]) -> dict[str, ReplicationState]:
    """Return the organization's state at each peer whose replicas count as copies: its last round and its pending edits."""
    return {
        peer.host: latest_state(peer.snapshot, state.materializer).restricted(organizations([org]))
        for peer in peers
        if peer.org == org and peer.snapshot is not None and peer.has_copies and not peer.is_ahead
    }


def with_peers(state: ReplicationState, peers: Sequence[Peer], tables: Collection[str], scope: Relation) -> ReplicationState:
    """Return the state with the `tables` extended by what each readable peer has committed about its own stores.

    In the result, `remote` has only the stores whose host could not be read, so nothing may be concluded from their lack of rows.
    `scope` has the (org) or (org, folder) keys to read.
    """
    combined, evaluator = state.restricted(scope), state.evaluator
    unread = evaluator.collect(state.relation("remote")).to_pylist()
    for org in sorted({peer.org for peer in peers}):
        for host, peer_state in readable_states(state, org, peers).items():
            stores = [row for row in unread if (row["org"], row["host"]) == (org, host)]
            peer_rows = peer_state.restricted(scope).restricted(Relation.of(stores, "org string, store string"))
            try:  # materialized here, so that a damaged peer cannot fail the query that follows
                rows = evaluator.run_all({name: peer_rows.node(name) for name in tables})
            except READ_ERRORS as error:
                logger.warning("Cannot read the state of host %s: %s. Run `pfspark audit` there.", host, short_cause(error))
                continue
            for name in tables:
                combined.append(name, rows[name])
            unread = [row for row in unread if row not in stores]
    combined.replace("remote", unread)
    return combined


def unread_stores(state: ReplicationState, org: str) -> dict[str, str]:
    """Return the host of each store that a result of `with_peers` does not cover."""
    rows = state.evaluator.collect(state.relation("remote")).to_pylist()
    return {row["store"]: row["host"] for row in rows if row["org"] == org}


def kept_replicas(state: ReplicationState, org: str, peers: Sequence[Peer]) -> int:
    """Count the released replicas that cannot be erased, because no readable host has a copy of all their changes."""
    evaluator = state.evaluator
    released = evaluator.run(agenda.to_erase(state.restricted(organizations([org])).node("replicas")))
    if released.is_empty:
        return 0
    all_hosts = with_peers(state, peers, HOLDINGS, evaluator.run(distinct_folders(released.node)))
    applied, empty = (store_state.held(all_hosts, entry) for entry in (Entry.APPLIED, Entry.EMPTY))
    erasable = evaluator.run(removal.erase(all_hosts.node("replicas"), due=released.node, applied=applied, empty=empty))
    return (released.count or 0) - (erasable.count or 0)


def equal_everywhere(state: ReplicationState, org: str, hosts: Hosts, peers: Sequence[Peer]) -> bool | None:
    """Return whether the active replicas of each folder have the same CNSet at all hosts, and no peer has pending edits.

    The result is None if the readable hosts agree but a peer cannot be read.
    """
    local, peer_states = state.restricted(organizations([org])), readable_states(state, org, peers)
    remote_stores = [store for host in peer_states for store in hosts.stores_of(host) if store not in hosts.retired]
    try:
        all_states = [local, *peer_states.values()]
        replicas, held = (union_all(*map(query, all_states)) for query in (store_state.replicas, store_state.held))
        problems = (
            store_state.diverging(held, replicas=replicas, by=("origin", "cn_min", "cn_max")),
            _without_hierarchy(store_keys({org: remote_stores}).node, replicas=replicas),
            *(each.node("edits") for each in peer_states.values()),
        )
        if not state.evaluator.run(_any_row(*problems)).is_empty:
            return False
    except READ_ERRORS as error:
        logger.warning("Cannot compare the replicas of %s with its peers: %s", org, short_cause(error))
        return None
    return True if peer_states.keys() == {*hosts.peers} else None


def undrained(state: ReplicationState, org: str, hosts: Hosts, peers: Sequence[Peer]) -> dict[str, str]:
    """Return a message for each readable retired host whose edits or changes have yet to reach the stores in service."""
    messages = {}
    for peer in peers:
        if peer.org != org or not peer.is_retired or peer.snapshot is None or peer.error is not None:
            continue
        try:
            if peer.has_unread or _has_undelivered(state, peer.snapshot, org, peers):
                messages[peer.host] = (
                    f"Host {peer.host} is retired, but has edits or changes that have not reached the stores in service. Keep "
                    "its lake, and run rounds there and here. If that does not deliver them, put its stores "
                    f"({', '.join(hosts.stores_of(peer.host))}) back in service at every host until all are in sync."
                )
        except READ_ERRORS as error:
            logger.info("Cannot check whether the retired host %s is drained: %s", peer.host, short_cause(error))
    return messages


def _has_undelivered(state: ReplicationState, retired: Snapshot, org: str, peers: Sequence[Peer]) -> bool:
    """Return whether a retired host has pending edits, or changes of its own that no store in service holds.

    This compares CNSets instead of looking for send tasks, because a retired store has no recipients for its folder changes.
    """
    scope = organizations([org])
    source = latest_state(retired, state.materializer).restricted(scope)
    targets = [state.restricted(scope), *readable_states(state, org, peers).values()]
    replicas, held = (union_all(*map(query, targets)) for query in (store_state.replicas, store_state.held))
    entries = state_rules.own_rows(source.node("state"), replicas=source.node("replicas"))
    missing = _undelivered(state_rules.ranges_of(entries, entry=Entry.APPLIED), held=held, replicas=replicas)
    return not state.evaluator.run(_any_row(missing, source.node("edits"))).is_empty


def has_unknown_folders(state: ReplicationState, peer: Snapshot, org: str) -> bool:
    """Return whether a peer has a folder that no local store knows."""
    peer_state = committed_state(peer, state.materializer).restricted(organizations([org]))
    return not state.evaluator.run(_unknown_folders(peer_state.node("hierarchy"), known=state.node("hierarchy"))).is_empty


@rule("org string, store string")
def _without_hierarchy(stores: DataFrame, *, replicas: DataFrame) -> DataFrame:
    return stores.join(replicas.where(F.col("folder") == HIERARCHY), list(STORE_KEY), "left_anti")


@rule("orgs", needs=("applied", "replicas"))
def _undelivered(applied: DataFrame, *, held: DataFrame, replicas: DataFrame) -> DataFrame:
    """Select the stores' own changes that are not `held`, in the folders that have an active replica among `replicas`."""
    folders = replicas.where(F.col("standing") == ReplicaStatus.ACTIVE).select(*FOLDER_KEY)
    own = applied.where(cnset.store_of("origin") == F.col("store")).join(folders, list(FOLDER_KEY), "left_semi")
    return cnset.subtract(own, held, ORIGIN_KEY).select("org")


@rule("orgs")
def _any_row(*tables: DataFrame) -> DataFrame:
    return union_all(*(rows.select("org") for rows in tables)).distinct()


@rule("orgs")
def _unknown_folders(folders: DataFrame, *, known: DataFrame) -> DataFrame:
    return folders.where("not dead").join(known.select(*FOLDER_KEY), list(FOLDER_KEY), "left_anti").select("org").distinct()
