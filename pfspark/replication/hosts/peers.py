"""Read the ledgers of a host's peers and decide whether their messages can be pulled. Nothing here writes or runs a rule."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any

from pfspark.errors import LakeError, NewerFormatError, NoLakeError, UsageError
from pfspark.model.command_lines import run
from pfspark.model.units import show_duration
from pfspark.replication.directory import DIRECTORY, policy_of
from pfspark.replication.hosts.polling import READ_ERRORS, TIMEOUT_VARIABLE, KnownDigests, PeerLedger, Poller, peer_timeout
from pfspark.replication.hosts.topology import Hosts
from pfspark.spark.data.arrow_keys import TablesByName
from pfspark.storage.failures import is_process_failure, short_cause
from pfspark.storage.remote.tables import describe_absence
from pfspark.storage.rounds import cursors
from pfspark.storage.rounds.cursors import Cursor, PeerRecord
from pfspark.storage.rounds.ledger import FORMAT
from pfspark.storage.snapshot import Snapshot
from pfspark.storage.tables import Tables


@dataclass(frozen=True)
class Peer:
    """Another host, as just read.

    Attributes:
        org: The organization.
        host: The peer's name.
        lake: The location of its lake.
        record: What this lake's ledger records about the peer.
        snapshot: The peer's last committed round, or None if it is unreachable.
        position: The cursor that points at this round.
        their_record: What the peer's ledger records about this lake.
        unread_after: The round after which the peer's messages are unread.
        error: Why its messages cannot be pulled, with the next step.
        profile: The profile of its organization, or None if it is unreachable.
        schemas: The schemas that its file declares, as its directory stores them.
        differences: The parts of its policy and directory that differ from this lake's.
        is_ahead: Whether the peer has read rounds that this lake has lost, so that new incarnations must start.
        knows_another_lake: Whether the peer has read another lake under this host's name.
        is_retired: Whether all its stores are retired. Its messages are still pulled, but nothing waits for it or relies on it.
        is_postponed: Whether it counts as unreachable only because a continuous run does not wait for it.
        outages: A mark for each unreachable host of which the peer may have changes that this lake lacks. See `with_outages`.
    """

    org: str
    host: str
    lake: str
    record: PeerRecord
    snapshot: Snapshot | None = None
    position: Cursor | None = None
    their_record: PeerRecord = field(default_factory=PeerRecord)
    unread_after: int = 0
    error: str | None = None
    differences: tuple[str, ...] = ()
    is_ahead: bool = False
    knows_another_lake: bool = False
    is_retired: bool = False
    is_postponed: bool = False
    profile: str | None = None
    schemas: str | None = None
    outages: frozenset[str] = frozenset()

    @property
    def has_copies(self) -> bool:
        """Whether its replicas count as copies: it is in service, and its messages are accepted."""
        return self.snapshot is not None and self.error is None and not self.is_retired

    @property
    def refused_lake(self) -> str:
        """The lake at the peer's location, if it is refused because this lake has read another one. Otherwise empty."""
        cursor, position = self.record.cursor, self.position
        return position.lake if self.error and cursor and position and position.lake != cursor.lake else ""

    @property
    def needs_confirmation(self) -> bool:
        """Whether the peer may take itself for superseded until a round here records that it is the lake at its location."""
        cursor = self.record.cursor
        has_abandoned = cursor is not None and self.their_record.abandoned_lake == cursor.lake
        return has_abandoned and self.refused_lake not in ("", self.record.refused_lake)

    @property
    def withdrawn(self) -> int:
        """The peer's last round that withdrew changes, if this lake has not read it yet. Otherwise zero."""
        number = self.snapshot.row.cursors.get(cursors.key(cursors.WITHDRAWN, self.org), 0) if self.snapshot else 0
        return number if number > self.last_read_round else 0

    @property
    def last_read_round(self) -> int:
        """The last round of the peer's present ledger that this lake has read, or zero."""
        cursor = self.record.cursor
        return cursor.round if cursor and cursor.digest != self.their_record.abandoned else 0

    @property
    def has_unread(self) -> bool:
        """Whether the peer has committed something that the next round must pull."""
        is_resuming = self.unread_after != self.last_read_round
        return self.error is None and (self.their_record.sent > self.unread_after or is_resuming or self.withdrawn > 0)

    @property
    def has_new_outage(self) -> bool:
        """Whether the next round must read which changes the peer holds, because their origin can no longer send them."""
        return not self.outages <= self.record.outages

    @property
    def needs_pull(self) -> bool:
        """Whether the next round must read the peer's tables."""
        return self.has_unread or self.has_new_outage

    @property
    def acknowledged(self) -> int:
        """The last local round that the peer has read, as far as is known."""
        cursor = self.their_record.cursor
        is_current = cursor is not None and not self.is_ahead and cursor.digest != self.record.abandoned
        return cursor.round if cursor and is_current and self.error is None else self.record.acknowledged

    @property
    def is_awaited(self) -> bool:
        """Whether replies may be outstanding: the peer cannot be read, or has not pulled all messages for it."""
        return not self.is_retired and (self.error is not None or self.record.sent > self.acknowledged)

    @property
    def mismatch(self) -> str | None:
        """A description of the `differences` with the next step, or None if there are none."""
        if not self.differences or self.is_retired:
            return None
        listed = ", ".join([*self.differences[:5], *["…"] * (len(self.differences) > 5)])
        advice = f"Host {self.host} is configured differently ({listed}). Run `pfspark apply` with the same file at every host."
        if any(each.startswith("option ") for each in self.differences):  # a file without a profile leaves each lake its own
            return f"{advice} Name the `profile` in that file; {self.host} has {self.profile}."
        return advice


class PeerReader:
    """Reads the peers of one lake concurrently and within a time limit."""

    def __init__(self, tables: Tables) -> None:
        """Nothing is opened until `read` is called."""
        self._tables = tables
        self._pollers: dict[tuple[str, str, str], Poller] = {}
        self._own_digests = KnownDigests()

    def read(
        self,
        organizations: Mapping[str, Hosts],
        recorded: cursors.Cursors,
        entries: TablesByName | None = None,
        *,
        is_continuous: bool = False,
        own: Snapshot | None = None,
    ) -> list[Peer]:
        """Return the peers of the organizations, sorted by organization and name. An unreadable peer has an `error`.

        Retired hosts are included, because their lakes may have the only copy of their last changes.

        Args:
            organizations: The hosts of each organization.
            recorded: The `cursors` of this lake's last round.
            entries: This lake's directory, to find the `differences`.
            is_continuous: Whether the caller polls. It then waits only briefly for a silent peer.
            own: This lake's last round, if the caller has just read or committed it. If that confirms a peer's cursor, the
                ledger is not read again.

        Raises:
            UsageError: If `TIMEOUT_VARIABLE` is invalid.
            LakeError: If a peer cannot be read because of a local failure.
        """
        peers = [
            Peer(org, host, hosts.lakes[host], cursors.peer_record(recorded, org, host), is_retired=host not in hosts.peers)
            for org, hosts in sorted(organizations.items())
            for host in sorted(hosts.peers + hosts.retired_peers)
        ]
        if not peers:
            return []
        timeout = peer_timeout()
        self._tables.start_session_for(peer.lake for peer in peers)  # the time to start Spark does not count against a peer
        attempts = [
            self._poller(peer).start(
                peer.record.cursor,
                is_gone=peer.is_retired and peer.record.is_gone,
                is_continuous=is_continuous,
            )
            for peer in peers
        ]
        results = []
        for peer, (attempt, seconds) in zip(peers, attempts, strict=True):
            future = attempt.future
            if not self._poller(peer).wait(attempt, seconds, is_continuous=is_continuous):
                may_respond = is_continuous and attempt.idle_s() < timeout.total_seconds()
                cause = f"it did not respond within {show_duration(timeout)} ({TIMEOUT_VARIABLE})"
                results.append(postponed(peer) if may_respond else unreachable(peer, cause))
            elif isinstance(error := future.exception(), READ_ERRORS):
                if is_process_failure(error):
                    cause = short_cause(error)
                    raise LakeError(
                        f"A local failure stopped the read of host {peer.host}: {cause}. Fix it and try again."
                    ) from error
                results.append(unreachable(peer, error))
            else:
                results.append(self._validate_peer(peer, future.result(), organizations[peer.org], entries, own))
        return results

    def _poller(self, peer: Peer) -> Poller:
        key = peer.org, peer.host, peer.lake
        return self._pollers.setdefault(key, Poller(self._tables, *key))

    def _validate_peer(
        self, peer: Peer, ledger: PeerLedger, hosts: Hosts, entries: TablesByName | None, own: Snapshot | None
    ) -> Peer:
        """Check a peer's identity, and each lake's cursor against the other's ledger."""
        organizations = {row["org"]: row for row in ledger.entries["organizations"].to_pylist()}
        names = {org: row["host"] for org, row in organizations.items()}
        if names.get(peer.org) != peer.host:
            actual = f"is host {names[peer.org]}" if names.get(peer.org) else f"is not a host of organization {peer.org!r}"
            return unreachable(peer, f"the lake there {actual}")
        row = ledger.snapshot.row
        peer = replace(
            peer,
            snapshot=ledger.snapshot,
            position=Cursor(ledger.digests.get(1, ""), row.round, row.digest),
            their_record=cursors.peer_record(row.cursors, peer.org, hosts.local),
            profile=organizations[peer.org]["profile"],
            schemas=organizations[peer.org].get("schemas"),
            differences=tuple(_differences(peer.org, entries, ledger.entries)) if entries else (),
        )
        return self._check_their_cursor(_check_our_cursor(peer, ledger.digests), hosts, ledger.digests, own)

    def _check_their_cursor(self, peer: Peer, hosts: Hosts, their_digests: Mapping[int, str], own: Snapshot | None) -> Peer:
        cursor = peer.their_record.cursor
        if cursor is None or cursor.digest == peer.record.abandoned:
            return peer
        if own and self._own_digests.of(own, {1, cursor.round}).get(cursor.round) == cursor.digest:
            return peer
        # This ledger is read after the peer's, so it has every round that the peer can have seen, unless it lost some.
        digests = self._own_digests.of(self._tables.snapshot(), {1, cursor.round})
        if digests.get(cursor.round) == cursor.digest:
            return peer
        if digests.get(1) == cursor.lake:
            return replace(peer, is_ahead=True)
        # The peer has read another lake of this host. Either lake may be the older one, because backups can be restored.
        if not hosts.rejoined and peer.record.cursor is None:
            return replace(peer, error=_name_in_use(peer.host, hosts.local), knows_another_lake=True)
        if _follows_another_lake(peer, cursor, their_digests) and peer.their_record.refused_lake != digests.get(1):
            return replace(peer, error=_superseded(peer.host, hosts.local), knows_another_lake=True)
        return replace(peer, is_ahead=True)


def _follows_another_lake(peer: Peer, their_cursor: Cursor, their_digests: Mapping[int, str]) -> bool:
    """Return whether a peer went on reading another lake of this host after this lake had told it to resume here.

    The cursor of a peer that was rolled back proves nothing, because it may be older than that.
    """
    record = peer.record
    has_advanced = their_cursor.lake == record.abandoned_lake and their_cursor.round > record.abandoned_round
    return has_advanced and record.cursor is not None and their_digests.get(record.cursor.round) == record.cursor.digest


def _check_our_cursor(peer: Peer, digests: Mapping[int, str]) -> Peer:
    cursor = peer.record.cursor
    if cursor is None or digests.get(cursor.round) == cursor.digest:
        return replace(peer, unread_after=cursor.round if cursor else 0)
    if cursor.digest == peer.their_record.abandoned:
        return replace(peer, unread_after=peer.their_record.resume_after)
    if digests.get(1) == cursor.lake:
        problem = (
            f"was rolled back: its ledger no longer has round {cursor.round}, which this lake has read. Its messages are refused "
            f"until it starts new incarnations. Run a round at {peer.host} while it can read this lake."
        )
    else:
        problem = (
            "is not the lake that this host knows under that name, so its messages are refused. Run a round there while it "
            "can read this lake. A restored backup or a lake created with --rejoin then recovers, "
            "and any other names the next step."
        )
    return replace(peer, error=f"Host {peer.host} at {peer.lake} {problem}")


def _name_in_use(peer: str, local: str) -> str:
    """Return the message for a new lake whose host name a peer knows from another lake."""
    rejoin = run("init", "--from", "FILE", "--host", local, "--rejoin")
    return (
        f"Host {peer} knows another lake under the name {local}, so this lake cannot replicate with it. To replace a lost lake, "
        f"{rejoin} in an empty location. If this lake already has items, keep it: "
        "they may be the only copies. Transfer them with `pfspark export` and `pfspark import`."
    )


def _superseded(peer: str, local: str) -> str:
    """Return the message for a lake that runs beside the one that a peer reads under its host name."""
    return (
        f"Host {peer} replicates with another running lake under the name {local}, so this lake's edits do not reach it. Keep "
        "this lake, and transfer the items that only it has with `pfspark export` and `pfspark import`. If the other lake is "
        f"lost, make this one the `lake` of {local} at {peer}, and run a round there."
    )


def with_outages(peers: Sequence[Peer]) -> list[Peer]:
    """Return the peers of one organization with their `outages`, which only the ledgers determine.

    A mark says how far this lake and the peer have read an unreachable host. It therefore stays the same however long the outage
    lasts, unless the peer can still read that host and pulls more from it.
    """
    absent = [each for each in peers if each.snapshot is None and not each.is_postponed]

    def marks(peer: Peer) -> Iterator[str]:
        if peer.snapshot is not None and peer.has_copies and not peer.is_ahead:
            for each in absent:
                theirs = cursors.peer_record(peer.snapshot.row.cursors, each.org, each.host)
                if theirs.echo or each.record.echo:  # a host that has yet to start has sent nothing
                    yield f"{each.host},{each.last_read_round},{theirs.echo}"

    return [replace(each, outages=frozenset(marks(each))) for each in peers]


def postponed(peer: Peer) -> Peer:
    """Return a peer whose read goes on in the background."""
    return replace(unreachable(peer, "it has not responded yet"), is_postponed=True)


def unreachable(peer: Peer, cause: BaseException | str) -> Peer:
    """Return a peer that could not be read, with the cause in its `error`."""
    if isinstance(cause, NoLakeError):
        cause = describe_absence(peer.lake, was_read=peer.record.cursor is not None)
    elif isinstance(cause, NewerFormatError):
        cause = f"its lake has a newer format than {FORMAT}, the latest that this pfspark can read. Upgrade pfspark at this host"
    reason = cause if isinstance(cause, str) else short_cause(cause)
    outlook = "It is retired, so nothing waits for it" if peer.is_retired else "Replication with it resumes when it can be read"
    message = f"Host {peer.host} is unreachable at {peer.lake}: {reason}. {outlook}."
    return Peer(peer.org, peer.host, peer.lake, peer.record, error=message, is_retired=peer.is_retired)


def _differences(org: str, ours: TablesByName, theirs: TablesByName) -> Iterator[str]:
    one, other = _settings(org, ours), _settings(org, theirs)
    return (name for name in {**one, **other} if one.get(name) != other.get(name))


def _settings(org: str, entries: TablesByName) -> dict[str, Any]:
    """Return the settings that must be equal at all hosts. Start times and lake locations may differ.

    A retired store counts as absent, because a host that joins after its removal never learns of it.
    """
    [organization], stores, links = ([row for row in entries[name].to_pylist() if row["org"] == org] for name in DIRECTORY)
    stores = [row for row in stores if not row["retired"]]
    try:
        options = policy_of(organization).texts()
    except UsageError as error:
        options = {"options": str(error)}
    return {
        "suspension": bool(organization["suspended"]),
        **{f"option {name}": value for name, value in options.items()},
        **{f"store {row['store']}": {**row, "at": None, "host": row["host"] or organization["host"]} for row in stores},
        **{f"link {row['from_site']} to {row['to_site']}": {**row, "at": None} for row in links},
    }
