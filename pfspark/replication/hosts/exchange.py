"""A host's part in a round: read the peers, pull their messages into the state, and record the new cursors."""

from __future__ import annotations

import logging
import time
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime
from functools import partial
from typing import NamedTuple

from pfspark.model import command_lines
from pfspark.model.constants import MIN_TIME, Entry
from pfspark.model.state_schemas import REPLACEMENT_KEYS
from pfspark.replication.execution import reporting_failures
from pfspark.replication.head import Head
from pfspark.replication.hosts import pull_size, rejoining
from pfspark.replication.hosts.access import PeerError, PostponedError, read_peer, unfinished_read
from pfspark.replication.hosts.peer_state import committed_state
from pfspark.replication.hosts.peers import Peer, PeerReader, postponed, unreachable, with_outages
from pfspark.replication.hosts.pull import MESSAGES, Pulled, Puller
from pfspark.replication.hosts.verification import CNSET_TABLES, require_intact
from pfspark.replication.scheduling import PeerWork
from pfspark.replication.state import SCHEMAS, ReplicationState, times
from pfspark.replication.state_table import without_needless_tombstones
from pfspark.rules import state as state_rules
from pfspark.rules import status, transfer
from pfspark.spark.data.relation import Relation
from pfspark.spark.lazy_session import Check
from pfspark.spark.scratch.checkpoint import Materializer
from pfspark.storage.backends.backend import Backend
from pfspark.storage.rounds import cursors
from pfspark.storage.snapshot import Snapshot
from pfspark.storage.tables import Tables

logger = logging.getLogger(__name__)


RETRY_AFTER_S, FIRST_RETRY_S = 60.0, 4.0
"""Seconds before a run reads a peer again whose ledger was readable but whose other tables were not.

A continuous run starts with the shorter pause and doubles it, because an outdated view of a mount soon passes.
"""


class _Failure(NamedTuple):
    """The last of a series of failed pulls from a peer. `retry_at` is a monotonic time."""

    error: PeerError
    pause_s: float
    retry_at: float


@dataclass
class Incoming:
    """The result of pulling for one round: the new rows, and the peers as they are afterwards.

    `in_flight` has the deliveries that were stored before the pull.
    """

    in_flight: Relation
    peers: list[Peer] = field(default_factory=list)
    messages: Relation = field(default_factory=lambda: Relation.empty(MESSAGES))
    changes: Relation = field(default_factory=lambda: Relation.empty(SCHEMAS["changes"]))

    def added_to(self, outputs: Mapping[str, Relation]) -> dict[str, Relation]:
        """Return a round's outputs with the pulled rows, which commit with them.

        A message that the round has both pulled and delivered was never stored as in flight, so it needs no tombstone.
        """
        pulled = {"messages": self.messages, "changes": self.changes}
        added = {name: rows.union(outputs[name]) for name, rows in pulled.items() if not rows.is_empty}
        if "in_flight" in outputs and not self.messages.is_empty:
            added["in_flight"] = without_needless_tombstones(outputs["in_flight"], self.in_flight, REPLACEMENT_KEYS["in_flight"])
        return {**outputs, **added}


class Exchange:
    """The connection of one lake to its peers. For a lake without hosts, no method reads anything."""

    def __init__(self, tables: Tables) -> None:
        """Nothing is opened until `peers` is called."""
        self.reader = PeerReader(tables)
        self._show_status = command_lines.run("status", "--lake", tables.where)
        self._failures: dict[tuple[str, str], _Failure] = {}
        self._skipped: dict[tuple[str, str], PeerError] = {}
        """The peers that are left out until they are read again, because their tables could not be read."""
        self._warnings: dict[tuple[str, str], set[str]] = {}
        self._outages: set[tuple[str, str]] = set()
        self._is_continuous = False
        self._last_read: tuple[str, list[Peer]] | None = None
        """The digest of this lake's last round when the peers were last read, and these peers."""
        self._is_large_pull: Check = lambda: False
        """Judges the peers as they were last read. A round reads them before it needs Spark."""
        tables.location.sessions.size_by(lambda: self._is_large_pull())

    def reset(self) -> None:
        """Start a new run: retry the peers that failed, and warn again about those that still do."""
        if not self._is_continuous:
            self._failures.clear()
            self._warnings.clear()
            self._outages.clear()

    def retry(self) -> None:
        """Retry the peers that failed, without repeating the warnings about them."""
        if not self._is_continuous:
            self._failures = {key: each._replace(retry_at=time.monotonic()) for key, each in self._failures.items()}

    @contextmanager
    def continuously(self) -> Iterator[None]:
        """Treat the rounds in the block as part of one continuous run, which a silent peer must not hold up."""
        self._is_continuous = True
        try:
            yield
        finally:
            self._is_continuous = False

    @property
    def problems(self) -> frozenset[str]:
        """The warnings that applied when the peers were last read."""
        return frozenset(problem for problems in self._warnings.values() for problem in problems)

    def peers(self, head: Head, *, is_head_current: bool = False) -> list[Peer]:
        """Read the peers of the organizations that can run, and warn about each problem once.

        Set `is_head_current` if the head's round has just been found at the end of the ledger, or committed.
        """
        runnable = {org: hosts for org, hosts in head.hosts.items() if org in head.policies}
        recorded, own = head.snapshot.row.cursors, head.snapshot if is_head_current else None
        all_peers = self.reader.read(runnable, recorded, head.directory, is_continuous=self._is_continuous, own=own)
        self._skipped = {key: each.error for key, each in self._failures.items() if time.monotonic() < each.retry_at}
        if self._is_continuous:
            self._skipped |= {(each.org, each.host): error for each in all_peers if (error := unfinished_read(each))}
        peers: list[Peer] = []
        for org in sorted(runnable):
            of_org = self._peers_of(org, all_peers)
            peers += with_outages(of_org) if head.policies[org].policy.catch_up == "at_once" else of_org
        for peer in peers:
            if not (peer.needs_pull and (peer.org, peer.host) in self._failures):  # only a pull can show that it has recovered
                self._report(peer)
        self._is_large_pull = partial(pull_size.is_large, peers, runnable)
        self._last_read = head.snapshot.row.digest, peers
        return peers

    def recent_peers(self, head: Head) -> list[Peer]:
        """Return the peers as they were last read, unless this lake has had a round since. Each flush ends with such a read."""
        return self._last_read[1] if self._last_read and self._last_read[0] == head.snapshot.row.digest else self.peers(head)

    def _peers_of(self, org: str, peers: Iterable[Peer]) -> list[Peer]:
        """Return an organization's peers, with those that have failed recently marked as unreachable."""
        return [_after(self._skipped.get((org, peer.host)), peer) for peer in peers if peer.org == org]

    def _report(self, peer: Peer) -> None:
        """Log a peer's new problems, and the end of an outage. An outage is logged once, even if its cause changes."""
        key = peer.org, peer.host
        if peer.is_postponed or (peer.snapshot is None and not peer.is_retired and key in self._outages):
            return
        if key in self._outages and peer.snapshot is not None:
            logger.warning("Host %s is reachable again.", peer.host)
        problems = {each for each in (peer.error, peer.mismatch) if each and not peer.is_retired}
        for problem in sorted(problems - self._warnings.get(key, set())):
            logger.warning("%s To see the state of each site, %s.", problem, self._show_status)
        self._warnings[key] = problems
        (self._outages.add if problems and peer.snapshot is None else self._outages.discard)(key)

    def _mark_failed(self, peer: Peer, error: PeerError) -> None:
        """Treat a peer as unreachable for a while, because reading its tables failed."""
        key = peer.org, peer.host
        first_pause = FIRST_RETRY_S if self._is_continuous else RETRY_AFTER_S
        pause = min(2 * self._failures[key].pause_s, RETRY_AFTER_S) if key in self._failures else first_pause
        self._failures[key], self._skipped[key] = _Failure(error, pause, time.monotonic() + pause), error
        self._report(_after(error, peer))

    def _read[T](self, local: Backend, peer: Peer, step: Callable[[], T]) -> T | None:
        """Run a step of a pull, or return None if the peer fails. A pull is not postponed twice, or it might never end."""
        failure = self._failures.get((peer.org, peer.host))
        was_postponed = failure is not None and isinstance(failure.error, PostponedError)
        try:
            return read_peer(local, peer, step, may_postpone=self._is_continuous and not was_postponed)
        except PeerError as error:
            self._mark_failed(peer, error)
            return None

    def recover(self, head: Head, org: str, peers: Sequence[Peer], now: datetime) -> rejoining.Recovery | None:
        """Recover from lost rounds and from the withdrawals of peers. Return the rows to commit, or None if nothing is needed."""
        org_peers = self._peers_of(org, peers)
        has_lost_rounds = rejoining.has_lost_rounds(head, org, org_peers)
        findings = rejoining.examine(head, org, org_peers, has_lost_rounds=has_lost_rounds, on_failure=self._mark_failed)
        return rejoining.recover(head, org, self._peers_of(org, peers), findings, now) if findings else None

    @reporting_failures()
    def pull(
        self, head: Head, state: ReplicationState, peers: Sequence[Peer], round_times: Mapping[str, datetime], *, dry_run: bool
    ) -> Incoming:
        """Add the peers' unread messages and their changes to `state`, to be delivered in the round at `round_times`.

        A peer that fails contributes nothing and keeps its cursor. Unless this is a dry run, bodies are committed at once.

        Raises:
            LakeError: If this lake, its scratch storage or Spark fails.
        """
        incoming, local = Incoming(state.relation("in_flight")), head.snapshot.tables
        for org in sorted(round_times.keys() & head.hosts.keys()):
            puller = partial(Puller, head.snapshot, org=org, hosts=head.hosts[org], now=round_times[org], dry_run=dry_run)
            unread = [peer for peer in self._peers_of(org, peers) if peer.needs_pull]
            offers = [offer for peer in unread if (offer := self._read(local, peer, partial(puller(state.copy()).offer, peer)))]
            for offer in offers:
                sources = [peer for peer in self._peers_of(org, peers) if peer.error is None and peer.host != offer.peer.host]
                if pulled := self._read(local, offer.peer, partial(puller(state.copy()).copy_offer, offer, offers, sources)):
                    self._failures.pop((org, offer.peer.host), None)
                    self._report(offer.peer)
                    _deliver(state, pulled)
                    incoming.messages = incoming.messages.union(pulled.messages)
                    incoming.changes = incoming.changes.union(pulled.changes)
            incoming.peers += self._peers_of(org, peers)
        erasing = {org: now for org, now in round_times.items() if org in head.hosts and head.is_erasing(org, now)}
        state.replace("confirmed", _confirmed_ranges(local, state, incoming.peers, erasing))
        return incoming


def _after(error: PeerError | None, peer: Peer) -> Peer:
    """Return a peer as it counts after a read of its tables."""
    if error is None:
        return peer
    return postponed(peer) if isinstance(error, PostponedError) else unreachable(peer, str(error))


def peer_work(head: Head, peers: Iterable[Peer]) -> PeerWork:
    """Return the organizations that must run because of their peers, and those that are waiting for one."""
    unread: dict[str, datetime] = {}
    waiting = set()
    for peer in peers:
        if peer.needs_pull or peer.is_ahead or peer.needs_confirmation:
            # A lake that was idle for days should not date new mail days before it was sent. No rule depends on this time.
            sent_at = min(cursors.from_micros(peer.their_record.sent_at), datetime.now(UTC))
            unread[peer.org] = max(sent_at, unread.get(peer.org, MIN_TIME), head.time_of(peer.org))
        if peer.is_awaited:
            waiting.add(peer.org)
    return PeerWork(unread, frozenset(waiting))


def has_folders(head: Head, peer: Peer) -> bool:
    """Return whether a peer has ever had a folder of its organization. One that fails after its ledger was read may have.

    The version of its table cannot tell, because maintenance and other organizations advance that too.
    """
    snapshot, evaluator = peer.snapshot, head.state.evaluator
    if snapshot is None or snapshot.is_unwritten("hierarchy"):
        return False

    def read() -> bool:
        return not evaluator.run(snapshot.relation("hierarchy", ["org"], where={"org": peer.org}).node).is_empty

    try:
        return read_peer(head.snapshot.tables, peer, read)
    except PeerError as error:
        logger.info("Assuming that host %s has folders, because they cannot be read: %s", peer.host, error)
        return True


def cursors_after(head: Head, incoming: Incoming, recipients: Relation, round_times: Mapping[str, datetime]) -> cursors.Cursors:
    """Return the ledger's `cursors` for the round that pulled `incoming` and has sent to the hosts `recipients`."""
    entries, state = head.snapshot.row.cursors, head.state
    if not incoming.peers:
        return entries
    addressed = state.evaluator.collect(recipients).to_pylist()
    for peer in incoming.peers:
        is_gone = peer.is_retired and peer.snapshot is None
        record = replace(peer.record, acknowledged=peer.acknowledged, refused_lake=peer.refused_lake, is_gone=is_gone)
        if peer.snapshot is not None and peer.error is None:
            record = replace(
                record, cursor=peer.position, read_at=cursors.to_micros(peer.snapshot.row.ended), echo=peer.their_record.sent_at
            )
        if peer.has_new_outage:  # a peer whose pull has failed has none
            record = replace(record, outages=peer.outages)
        if {"org": peer.org, "host": peer.host} in addressed:
            record = replace(record, sent=head.snapshot.row.round + 1, sent_at=cursors.to_micros(round_times[peer.org]))
        entries = cursors.with_peer_record(entries, peer.org, peer.host, record)
    return entries


def _deliver(state: ReplicationState, pulled: Pulled) -> None:
    state.update({"changes": pulled.changes, "in_flight": pulled.in_flight})
    state.append("in_flight_statuses", pulled.messages)


def _confirmed_ranges(
    local: Backend, state: ReplicationState, peers: Sequence[Peer], erasing: Mapping[str, datetime]
) -> Relation:
    """Read which changes the live replicas of other hosts hold now, in the folders of which a replica is due to be erased."""
    evaluator, confirmed = state.evaluator, Relation.empty(SCHEMAS["confirmed"])
    if not erasing:
        return confirmed
    folders = evaluator.run(transfer.folders_to_erase(state.node("agenda"), clocks=times(erasing).node))
    for peer in peers:
        if peer.snapshot is not None and peer.has_copies and peer.org in erasing:
            step = partial(_live_ranges, peer.snapshot, state.materializer, folders)
            try:
                confirmed = confirmed.union(read_peer(local, peer, step))
            except PeerError as error:
                logger.warning("Host %s cannot confirm its copies, so no replica relies on them: %s", peer.host, error)
    return confirmed


def _live_ranges(snapshot: Snapshot, materializer: Materializer, folders: Relation) -> Relation:
    state = committed_state(snapshot, materializer).restricted(folders)
    require_intact(state.evaluator, snapshot, CNSET_TABLES)
    own_entries = state_rules.own_rows(state.node("state"), replicas=status.live_replicas(state.node("replicas")))
    return state.evaluator.run(state_rules.ranges_of(own_entries, entry=Entry.APPLIED))
