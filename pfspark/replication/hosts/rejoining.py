"""Bring a host back after its lake was rolled back or replaced, and apply the withdrawals of peers.

One ledger row commits the whole recovery: new incarnations for all local replicas, the removal of withdrawn changes, and the
entries that tell the peers where to resume. The rules are in `rules.rollback`.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from functools import partial, reduce
from typing import NamedTuple

from pyspark.sql import DataFrame

from pfspark.model.constants import RoundKind
from pfspark.model.keys import CHANGE_KEY, EDIT_KEY
from pfspark.model.units import counted
from pfspark.replication import losses, recovery, tree_rebuild
from pfspark.replication.head import Head
from pfspark.replication.hosts.access import PeerError, is_local_failure, read_peer
from pfspark.replication.hosts.peer_state import committed_state
from pfspark.replication.hosts.peers import Peer
from pfspark.replication.hosts.polling import READ_ERRORS, REMEDY
from pfspark.replication.hosts.verification import Rounds, intact_rows, require_intact, require_intact_restores, table_damage
from pfspark.replication.loading import rebuild
from pfspark.replication.state import SCHEMAS, ReplicationState, organizations, times
from pfspark.rules import hierarchy, intake, rollback, transitions
from pfspark.rules.dataframe_ops import in_folders, union_all
from pfspark.spark.data.conversion import schema_of
from pfspark.spark.data.relation import Relation
from pfspark.storage.failures import is_inaccessible, short_cause
from pfspark.storage.remote.tables import open_peer
from pfspark.storage.rounds import cursors
from pfspark.storage.rounds.digests import table_digests
from pfspark.storage.rounds.ledger import RestoredStore
from pfspark.storage.snapshot import Snapshot

logger = logging.getLogger(__name__)

INCARNATION_EPOCH = datetime(2026, 1, 1, tzinfo=UTC)
"""While a peer is unreachable, the incarnations that it knows are unknown. The seconds since this time exceed them all."""
LABEL_COLUMNS = {"changes": ("origin",), "state": ("about", "origin"), "peer_incarnations": ("peer",), "replicas": ("store",)}
"""The columns of the replication state that name incarnations."""
NO_DIGEST = "damaged"
"""Matches no rows."""


@dataclass(frozen=True)
class Findings:
    """What the peers know that this lake must adopt. Finding it changes nothing.

    Attributes:
        incarnation_floor: The highest incarnation that a local store may have used.
        held_by_peers: The changes of local stores that the peers which are ahead hold.
        collided: The local changes from the first number with two meanings on. Their edits are submitted again.
        withdrawn: These changes, those that peers have withdrawn, and all that depend on them.
    """

    incarnation_floor: int
    held_by_peers: Relation
    collided: Relation
    withdrawn: Relation


class Recovery(NamedTuple):
    """The content of a recovery round, as `Runner.record` takes it."""

    outputs: Mapping[str, Relation]
    restored: tuple[RestoredStore, ...]
    cursors: cursors.Cursors
    rewritten: Mapping[str, tuple[int, str]]
    """The number of removed rows and the new digest of each table that was rewritten."""


def has_lost_rounds(head: Head, org: str, peers: Sequence[Peer]) -> bool:
    """Return whether the host has lost rounds, and must start new incarnations before it numbers a change."""
    return any(peer.is_ahead for peer in peers) or (head.hosts[org].rejoined and org not in head.last_round_at)


class _PeerFindings(NamedTuple):
    """One peer's part of the `Findings`, materialized so that nothing reads the peer afterwards."""

    held: Relation
    withdrawals: list[Relation]
    highest_incarnation: int


def examine(
    head: Head, org: str, peers: Sequence[Peer], *, has_lost_rounds: bool, on_failure: Callable[[Peer, PeerError], None]
) -> Findings | None:
    """Compare this lake with its peers. Return None if there is nothing to recover.

    A peer that fails is passed to `on_failure` and counts as unreachable.
    """
    if not has_lost_rounds and not any(peer.withdrawn for peer in peers):
        return None
    evaluator, hosts = head.state.evaluator, head.hosts[org]
    local_stores, changes = (
        recovery.store_keys({org: hosts.stores_of(hosts.local)}).node,
        head.snapshot.relation("changes", cache=True).node,
    )
    found: dict[str, _PeerFindings] = {}
    for peer in [each for each in peers if each.snapshot and (has_lost_rounds or each.withdrawn)]:
        step = partial(_examine_peer, head, peer, local_stores, changes, head.state.node("remote"), has_lost_rounds)
        try:
            found[peer.host] = read_peer(head.snapshot.tables, peer, step)
        except PeerError as error:
            on_failure(peer, error)
    held_by_peers = reduce(Relation.union, (each.held for each in found.values()), Relation.empty(schema_of("changes")))
    local_changes, edits = rollback.numbered_by(changes, stores=local_stores), head.snapshot.relation("edits", cache=True).node
    collided = evaluator.run(rollback.changes_since_collision(local_changes, peer_changes=held_by_peers.node, edits=edits))
    peer_withdrawals = [rows.node for each in found.values() for rows in each.withdrawals]
    withdrawn = evaluator.run(rollback.with_dependents(union_all(collided.node, *peer_withdrawals), changes=changes))
    if not has_lost_rounds and withdrawn.is_empty:
        return None
    floors = [1, head.snapshot.row.cursors.get(cursors.key(cursors.LIFE_FLOOR, org), 0)]
    floors += [
        _highest_incarnation(head.state, org, head.state.node("remote")),
        *(each.highest_incarnation for each in found.values()),
    ]
    if has_lost_rounds and {*hosts.peers} - found.keys():
        floors.append(int((datetime.now(UTC) - INCARNATION_EPOCH).total_seconds()))
    return Findings(max(floors), evaluator.run(held_by_peers.node), collided, withdrawn)


def _examine_peer(
    head: Head, peer: Peer, local_stores: DataFrame, changes: DataFrame, remote: DataFrame, has_lost_rounds: bool
) -> _PeerFindings:
    """Read one peer. A lake that has lost no rounds knows all its incarnations by itself."""
    assert peer.snapshot is not None
    peer_changes = Relation.empty(schema_of("changes"))
    if peer.is_ahead:
        peer_changes, damage = intact_rows(head.state.evaluator, peer.snapshot, "changes", Rounds(1, peer.snapshot.row.round))
        if damage:  # this peer may have the only copy of everything else
            logger.warning(
                "Recovering without some changes of host %s: %s. %s. Then run `pfspark audit --peers` here.",
                peer.host,
                damage,
                REMEDY,
            )
    return _PeerFindings(
        head.state.evaluator.run(rollback.numbered_by(peer_changes.node, stores=local_stores)),
        [*_withdrawals(head, peer, changes)],
        _highest_incarnation(committed_state(peer.snapshot, head.state.materializer), peer.org, remote) if has_lost_rounds else 0,
    )


def _withdrawals(head: Head, peer: Peer, changes: DataFrame) -> Iterator[Relation]:
    """Yield the local changes that each unread withdrawal of a peer removed."""
    if not peer.withdrawn or peer.snapshot is None:
        return
    require_intact_restores(head.state.evaluator, peer.snapshot)
    tables = open_peer(peer.snapshot.tables.session, peer.lake)
    for number in sorted(each for each in peer.snapshot.restores if peer.last_read_round < each <= peer.withdrawn):
        try:
            snapshots = [tables.snapshot(each) for each in (number - 1, number)]
            for each in snapshots:
                require_intact(head.state.evaluator, each, ["changes"])
            before, after = (each.relation("changes", cache=True).node for each in snapshots)
            yield head.state.evaluator.run(rollback.withdrawn_by_peer(changes, before=before, after=after))
        except READ_ERRORS as error:
            if is_local_failure(error, head.snapshot.tables, tables) or is_inaccessible(error):
                raise
            has_history = number >= peer.snapshot.first_round
            if has_history and datetime.now(UTC) - tables.snapshot(number).row.ended < head.policies[peer.org].policy.edit_memory:
                raise
            logger.warning(
                "Host %s withdrew changes in its round %d, which can no longer be read: %s. Run `pfspark audit --peers` to "
                "find out whether this lake received them, and see `pfspark docs recovery` if it did.",
                peer.host, number, short_cause(error),
            )  # fmt: skip


def _highest_incarnation(state: ReplicationState, org: str, remote: DataFrame) -> int:
    """Return the highest incarnation that a state mentions for a store that is not `remote`, or zero."""
    org_state = state.restricted(organizations([org]))
    labels = [rollback.labels(org_state.node(name), column=each) for name in LABEL_COLUMNS for each in LABEL_COLUMNS[name]]
    highest = state.evaluator.collect(rollback.highest_incarnation(union_all(*labels), remote=remote))
    return int(max(highest["life"].drop_null().to_pylist(), default=0))


def recover(head: Head, org: str, peers: Sequence[Peer], findings: Findings, now: datetime) -> Recovery:
    """Apply the findings to the head's state, and return the rows to commit. The caller must be the lake's writer."""
    state, hosts, last_row = head.state, head.hosts[org], head.snapshot.row
    evaluator, clocks, org_state = state.evaluator, times({org: now}).node, state.restricted(organizations([org]))
    with_replicas = {
        row["store"] for row in evaluator.collect(recovery.stores_with_replicas(org_state.node("replicas"))).to_pylist()
    }
    stores = [each for each in hosts.stores_of(hosts.local) if each in with_replicas or each not in hosts.retired]
    receipts = evaluator.run(
        rollback.already_numbered(org_state.node("edits"), peer_changes=findings.held_by_peers.node, clocks=clocks)
    )
    new_cursors = _with_resume_points(last_row.cursors, peers, last_row.round + 1) | {
        cursors.key(cursors.LIFE_FLOOR, org): findings.incarnation_floor
    }
    backup, rewritten = state.copy(), {}
    restored = tuple(RestoredStore(org, store, last_row.round) for store in stores)
    if not findings.withdrawn.is_empty:
        [first] = evaluator.collect(rollback.first_round(findings.withdrawn.node))["first"].to_pylist()
        restored = tuple(replace(each, to=_undone_since(head.snapshot, org, first - 1)) for each in restored)
        _resubmit(head, org, findings, now)
        rewritten = {"changes": (findings.withdrawn.estimated_rows, _remove_changes(head, findings.withdrawn))}
        backup = _state_without(head, org, findings.withdrawn, restored)
        cancelled = evaluator.run(rollback.cancel_deliveries(org_state.node("in_flight"), clocks=clocks))
        no_messages = Relation.empty(schema_of("messages")).node
        state.update({"in_flight": evaluator.run(transitions.in_flight_update(no_messages, cancelled.node))})
        state.replace(
            "in_flight_statuses",
            evaluator.run(transitions.statuses_in_flight(state.node("in_flight_statuses"), in_flight=state.node("in_flight"))),
        )
        receipts, new_cursors = receipts.union(cancelled), new_cursors | {cursors.key(cursors.WITHDRAWN, org): last_row.round + 1}
    floors = Relation.of([{"org": org, "life": findings.incarnation_floor}], SCHEMAS["floors"]).node
    store_keys = recovery.store_keys({org: stores}).node
    state.update(
        {
            "replicas": evaluator.run(
                rollback.raise_incarnations(org_state.node("replicas"), store_keys, floors=floors, clocks=clocks)
            )
        }
    )
    for store in stores:
        recovery.restore_store(state, org, store, backup, now)
    recovery.follow_merge_policy(state, {org: head.policies[org].policy.hierarchy_merge})
    _log_recovery(hosts.local, peers, findings)
    return Recovery(recovery.restored_rows(state, org, stores, now) | {"receipts": receipts}, restored, new_cursors, rewritten)


def _undone_since(snapshot: Snapshot, org: str, number: int) -> int:
    """Extend a span of undone rounds that starts after `number` by the earlier restores in it, which stay in effect."""
    for restored_in, stores in sorted(snapshot.restores.items(), reverse=True):
        if restored_in > number:
            number = min([number, *(each.to for each in stores if each.org == org)])
    return number


def _with_resume_points(entries: cursors.Cursors, peers: Sequence[Peer], number: int) -> dict[str, int]:
    """Tell each peer that is ahead to resume after round `number`. A rejoined lake skips the messages to its predecessor."""
    for peer in peers:
        if peer.is_ahead and (theirs := peer.their_record.cursor):
            record = replace(peer.record, abandoned=theirs.digest, abandoned_lake=theirs.lake, abandoned_round=theirs.round)
            record = replace(record, cursor=record.cursor or peer.position, resume_after=number, acknowledged=0)
            entries = cursors.with_peer_record(entries, peer.org, peer.host, record)
    return dict(entries)


def _resubmit(head: Head, org: str, findings: Findings, now: datetime) -> None:
    """Submit the edits of the collided changes again, unless the lost rounds had ingested them too.

    They are appended before the commit, so that a crash loses nothing. A round refuses them if no new incarnation has started.
    """
    snapshot, evaluator = head.snapshot, head.state.evaluator
    changes = evaluator.run(rollback.except_by(findings.collided.node, others=findings.held_by_peers.node, key=EDIT_KEY)).node
    originals = intake.well_formed(losses.edits_of(changes, edits=snapshot.relation("edits", cache=True).node))
    ids = losses.new_ids(changes, receipts=snapshot.relation("receipts", cache=True).node)
    edits = evaluator.run(losses.resubmitted(originals, changes=changes, ids=ids, clocks=times({org: now}).node))
    if not edits.is_empty:
        snapshot.tables.writer.append("edits", evaluator.rows_to_append(edits))


def _remove_changes(head: Head, withdrawn: Relation) -> str:
    """Rewrite `changes` without the withdrawn rows, and return its digest. The next writer undoes an uncommitted rewrite."""
    snapshot, evaluator = head.snapshot, head.state.evaluator
    remaining = evaluator.run(
        rollback.except_by(snapshot.relation("changes", cache=True).node, others=withdrawn.node, key=CHANGE_KEY)
    )
    damage = table_damage(evaluator, snapshot, "changes")
    snapshot.tables.writer.rewrite("changes", remaining.frame(evaluator.spark), snapshot.row.round + 1)
    head.state.replace("changes", remaining)
    if damage:  # a digest of the remaining rows would certify the damage to peers and audits
        logger.warning("This lake is damaged: %s. See `pfspark docs hosts` for the repair.", damage)
        return NO_DIGEST
    return table_digests(evaluator, {"changes": remaining})["changes"]


def _state_without(head: Head, org: str, withdrawn: Relation, restored: tuple[RestoredStore, ...]) -> ReplicationState:
    """Return the state of the local stores as if they had never had the withdrawn changes."""
    state, evaluator = head.state.restricted(organizations([org])), head.state.evaluator
    by_object = organizations([org] if head.policies[org].policy.hierarchy_merge == "object" else []).node
    state_table = rollback.state_without(state.node("state"), withdrawn=withdrawn.node, replicas=state.node("replicas"))
    trees = tree_rebuild.rebuild(
        state.node("changes"), state_table=state_table, replicas=state.node("replicas"), by_object=by_object
    )
    replica_transitions = hierarchy.replica_transitions(
        state.node("replicas"), lists=trees.replica_lists, folders=trees.hierarchy
    )
    replicas = rollback.surviving_replicas(state.node("replicas"), folders=trees.hierarchy, transitions=replica_transitions)
    remaining = {
        name: in_folders(rows, replicas)
        for name, rows in (("state", state_table), *((each, state.node(each)) for each in ("backfill_array", "agenda")))
    }
    rows = evaluator.run_all({**vars(trees), **remaining, "replicas": replicas})
    backup = state.copy()
    for name, relation in (rows | rebuild(_after_restores(head.snapshot, restored), evaluator, ["peer_incarnations"])).items():
        backup.replace(name, relation)
    return backup


def _after_restores(snapshot: Snapshot, restored: tuple[RestoredStore, ...]) -> Snapshot:
    """Return the snapshot after the recovery, which undoes the receipts since the first withdrawn change."""
    return snapshot.after(replace(snapshot.row, round=snapshot.row.round + 1, kind=RoundKind.RESTORED, restored=restored))


def _log_recovery(local: str, peers: Sequence[Peer], findings: Findings) -> None:
    if ahead := [peer.host for peer in peers if peer.is_ahead]:
        logger.warning(
            "Host %s has lost rounds that %s had read. Its replicas start incarnation %d and backfill from their peers.",
            local, " and ".join(ahead), findings.incarnation_floor + 1,
        )  # fmt: skip
    if not findings.collided.is_empty:
        amount = counted(findings.collided.estimated_rows, "change")
        logger.warning("%s may have reused numbers after the rollback. Their edits are submitted again.", amount)
    if others := findings.withdrawn.estimated_rows - findings.collided.estimated_rows:
        logger.warning(
            "Removed %s that a rolled-back host withdrew or that depended on them. That host submits its own edits again. Local "
            "edits to its withdrawn folders and items are undone: recover them with `pfspark export --as-of`.",
            counted(others, "change"),
        )
