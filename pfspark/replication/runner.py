"""The round loop of a lake: keep the state between rounds, append each round's rows, and write its ledger row last."""

from __future__ import annotations

import logging
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from datetime import UTC, datetime, timedelta
from functools import partial
from threading import RLock

from pfspark.errors import OtherWriterError
from pfspark.model.constants import MAX_TIME, RoundKind
from pfspark.model.units import TICK, check_not_ahead
from pfspark.replication.directory import DIRECTORY
from pfspark.replication.execution import execute_round, prepare, reporting_failures
from pfspark.replication.head import Head
from pfspark.replication.hosts import exchange
from pfspark.replication.hosts.peers import Peer
from pfspark.replication.migration import migrate, upgrade_before_blocks
from pfspark.replication.redating import corrected_edits, redate_edits
from pfspark.replication.round_result import RoundResult
from pfspark.replication.scheduling import PeerWork, round_times_at, round_times_of_flush, round_times_on_grid
from pfspark.replication.state import Clocks, ReplicationState
from pfspark.spark.data.relation import Relation
from pfspark.spark.jobs import labels
from pfspark.spark.runtime.free_memory import PeriodicRelease
from pfspark.spark.runtime.requirements import validate_session
from pfspark.spark.scratch.checkpoint import Materializer
from pfspark.spark.scratch.scopes import scope, scoped
from pfspark.storage.failures import SPARK_ERRORS
from pfspark.storage.rounds import cursors
from pfspark.storage.rounds.ledger import ROUND_TABLES, LedgerRow, RestoredStore
from pfspark.storage.rounds.round_commit import LedgerWriter, Purpose, YieldedToMaintenanceError
from pfspark.storage.rounds.round_writer import append_round
from pfspark.storage.scratch import Scratch
from pfspark.storage.snapshot import Snapshot
from pfspark.storage.tables import Tables

logger = logging.getLogger(__name__)
VERSION_REFRESH_INTERVAL = timedelta(hours=1)
"""The time between refreshes of all table versions in a lake that is not local."""
VERSIONS_REFRESHED = "versions_refreshed"
"""The entry of the ledger's `cursors` with the system time of the last such refresh. A colon would mark the lake as a host."""
INVALID_ORGANIZATIONS = "invalid_organizations"
"""The entry of `cursors` that counts the organizations that cannot run, if any, so that an idle run still reports them."""

MAX_FLUSH_ROUNDS = 10
"""Ends a flush while edits or messages keep arriving. A new folder with a post takes four rounds."""

LakeVersions = tuple[Snapshot, Mapping[str, int]]
"""The snapshot of a lake's last round, and the current versions of the tables that users write."""
RoundSelector = Callable[[Head, PeerWork], dict[str, datetime]]
"""Selects the organizations of the next round, and returns their round times."""


class Runner:
    """Runs the rounds of one lake."""

    def __init__(self, tables: Tables) -> None:
        """Create a runner. It reads and locks nothing until a round is requested."""
        self.tables = tables
        self._scratch = Scratch(tables)
        self.exchange = exchange.Exchange(tables)
        self._writer: LedgerWriter | None = None
        self._left_at: LedgerRow | None = None
        """The last row that this runner had recorded when it gave up the writer role, unless it has failed since."""
        self._has_lent_writer = False
        self._head: Head | None = None
        """The cached head, if it is loaded."""
        self.lock = RLock()
        """Lets several threads read the head between rounds. Hold it while copying the head's state."""
        self.config_errors: Mapping[str, str] = {}
        """The error message of each organization that cannot run because its directory entries are invalid."""
        self.disconnected: frozenset[str] = frozenset()
        """Stores that are disconnected in the following rounds. Messages from and to them are lost."""

    def round(self, now: datetime | None = None, *, dry_run: bool = False) -> RoundResult:
        """Run one round for the organizations that have work due by `now`, which defaults to the system time.

        An organization's clock always advances. If its last round is not before `now`, it runs at its next due cycle instead,
        or is idle if only recurring tasks remain. An idle round writes nothing. A dry run uses a copy of the state and writes
        nothing. A host first pulls from its peers; one that cannot be read is logged as a warning.

        Raises:
            OtherWriterError: If another process is running rounds.
            LakeError: If the round cannot be written. It is then not committed.
        """
        self.exchange.reset()
        return self._run_round(now or datetime.now(UTC), dry_run, advance_clock=True)

    @scoped
    def preview[T](
        self, now: datetime | None, disconnected: frozenset[str], inspect: Callable[[ReplicationState, Clocks], T]
    ) -> T:
        """Call `inspect` with a copy of the state and the clocks of the round that would run at `now`."""
        head = self._refresh()
        peers = self.exchange.peers(head)
        round_times = round_times_at(head, exchange.peer_work(head, peers), now or datetime.now(UTC), advance_clock=True)
        self._validate_session()
        state = head.state.copy()
        self.exchange.pull(head, state, peers, round_times, dry_run=True)
        prepare(head, state, round_times, disconnected)
        return inspect(state, head.clocks_at(round_times))

    def run(
        self,
        until: datetime | None = None,
        until_quiet: bool = False,
        *,
        by_now: bool = False,
        ahead: bool = False,
        on_idle: Callable[[Mapping[str, datetime]], object] = lambda due: None,
    ) -> Iterator[RoundResult]:
        """Run rounds lazily, and yield the result of each.

        With `until`, `until_quiet` or `by_now`, rounds run without waiting, and each organization advances from one due cycle
        (start + k * interval) to the next. Otherwise they run in real time until interrupted.

        Args:
            until: Stop at this time.
            until_quiet: Stop when only recurring tasks remain, or only timeouts while a peer may still reply.
            by_now: Stop when all work due by the system time is done. Work due since the last cycle runs in a round at that time.
            ahead: Let `until` and `until_quiet` move the clock of a host more than a day past the system time.
            on_idle: In real time, called with each organization's next due time whenever those times or the problems of
                the peers change.

        Raises:
            UsageError: If that takes `ahead`. With `until`, no round has run by then.
        """
        self.exchange.reset()
        deadlines: dict[str, datetime] = {}
        now = datetime.now(UTC) if by_now else None
        if until or until_quiet or now:
            is_checked = self._writer is None
            if is_checked and self._is_idle_until(now or until or MAX_TIME):
                return

            def on_grid(head: Head, peers: PeerWork) -> dict[str, datetime]:
                round_times = round_times_on_grid(head, peers, until, until_quiet, now, deadlines)
                for org in round_times.keys() & head.hosts.keys():
                    check_not_ahead(until or round_times[org], ahead=ahead or by_now)
                return round_times

            while (result := self._run_selected(on_grid, now=now, is_refreshed=is_checked)).turns:
                is_checked = False
                yield result
            return
        last_reported: object = None
        memory_release = PeriodicRelease()
        while True:
            memory_release.run_if_due()
            checked_at = datetime.now(UTC)
            result = self._run_continuous_round(checked_at)
            if result.turns:
                yield result
                continue
            with scope():
                due = self.due()
                if (current := (due, self.exchange.problems)) != last_reported:
                    last_reported = current
                    on_idle(due)
            time.sleep(self._seconds_to_next_check(due, checked_at))

    def flush(self) -> Iterator[RoundResult]:
        """Run rounds at the system time that send without waiting for a cycle, until nothing more is due. Yield their results.

        Earlier warnings about peers are not repeated, because one call of `replicate` flushes twice: to receive and to send.
        """
        self.exchange.retry()
        is_checked = self._writer is None
        if is_checked and self._is_idle_until(MAX_TIME):
            return
        for count in range(MAX_FLUSH_ROUNDS):
            select = partial(round_times_of_flush, is_first=not count)
            is_refreshed = self._writer is not None if count else is_checked  # the caller may have released the role
            result = self._run_selected(select, flush=True, is_refreshed=is_refreshed)
            if not result.turns:
                return
            yield result

    def poll(self, *, is_unchanged: bool = False) -> Iterator[RoundResult]:
        """Run a round at the system time if work is due or a peer has sent messages, and yield its result.

        Set `is_unchanged` if the caller has just found that the lake has had no commit since before the last poll.
        """
        now = datetime.now(UTC)
        if is_unchanged and self._head is not None:
            result = self._run_selected(partial(round_times_at, now=now, advance_clock=False), now=now, is_refreshed=True)
        else:
            result = self._run_round(now)
        if result.turns:
            yield result

    def poll_interval_s(self) -> float:
        """Return the seconds between checks for new work in real time."""
        hosts = self._head.hosts.values() if self._head else ()
        return self.tables.poll_interval_s(each.lakes[peer] for each in hosts for peer in each.peers)

    @contextmanager
    def exclusive(self, purpose: Purpose = Purpose.ROUNDS) -> Iterator[tuple[Head, LedgerWriter]]:
        """Take the writer role, and yield the current head and the writer for a restore or a maintenance round.

        A role for any other purpose than rounds begins and ends with the block.
        """
        if is_temporary := purpose != Purpose.ROUNDS:
            self.release_writer()
        with scope(), self._writing(purpose) as writer:
            yield self._take_over(self._refresh(), writer), writer
        if is_temporary:
            self.release_writer()

    def invalidate(self) -> None:
        """Drop the cached head, so that the next call loads it from the tables."""
        self._head = None

    @property
    def materializer(self) -> Materializer:
        """How the large results of this lake's rounds and queries are kept."""
        return self._scratch.materializer

    def due(self) -> dict[str, datetime]:
        """Return when work is next due, for each organization that has any."""
        head = self._refresh()
        return dict(head.snapshot.row.next_due) if head.is_next_due_current else head.due_times()

    def head(self) -> Head:
        """Return the state after the last round, with the edits and directory changes made since."""
        with self.lock:
            return self._refresh()

    def settled_stores(self, org: str, last_round: int) -> list[str]:
        """Return the stores of the hosts with which no message is outstanding, or none if the lake has a later round."""
        head = self.head()
        peers = self._peers(head, org) if head.snapshot.row.round == last_round else []
        settled = (each for each in peers if each.has_copies and not (each.is_awaited or each.has_unread or each.is_ahead))
        return [store for each in settled for store in head.hosts[org].stores_of(each.host)]

    def is_rolled_back(self, org: str) -> bool:
        """Return whether a readable peer knows rounds that this lake has lost, and no round has recovered from that yet."""
        return any(each.is_ahead for each in self._peers(self.last_head(), org))

    def has_peer_with_folders(self, org: str) -> bool:
        """Return whether a readable peer has ever had a folder."""
        head = self.last_head()
        return any(exchange.has_folders(head, each) for each in self._peers(head, org))

    def unreachable_stores(self, org: str) -> list[str]:
        """Return the stores of the hosts that cannot be read, or whose messages are refused."""
        head = self.last_head()
        failing = (each for each in self._peers(head, org) if each.error and not each.is_postponed)
        return [store for each in failing for store in head.hosts[org].stores_of(each.host)]

    def unread_by(self, org: str, round: int) -> list[str]:
        """Return the hosts in service that have not read this lake's messages up to a round, as far as their lakes show."""
        peers = (each for each in self._peers(self.last_head(), org) if not each.is_retired)
        return [each.host for each in peers if each.acknowledged < min(each.record.sent, round)]

    def recent_peers(self, org: str) -> list[Peer]:
        """Return the other hosts for a read of tables that no round pins, which needs no new look at their ledgers."""
        head = self.last_head()
        with self.lock:
            return [each for each in self.exchange.recent_peers(head) if each.org == org]

    def _peers(self, head: Head, org: str) -> list[Peer]:
        with self.lock:
            return [each for each in self.exchange.peers(head) if each.org == org]

    def last_head(self) -> Head:
        """Return the head as this process has last seen it, without checking the lake for changes."""
        return self._head or self.head()

    def last_snapshot(self) -> Snapshot:
        """Return the last round that this process has read or committed. Another writer may have committed since."""
        return self._head.snapshot if self._head else self.tables.recent_snapshot()

    def is_cached(self, head: Head) -> bool:
        """Return whether this is the cached head. One that a failed round has changed, or that was reloaded, is not."""
        return head is self._head

    def close(self) -> None:
        """Give up the writer role and drop the cached state."""
        self._head = None
        self.release_writer()
        self._left_at = None

    def release_writer(self) -> None:
        """Give up the writer role. The cached state stays valid until another writer commits."""
        self._scratch.is_writer = False
        if self._writer is not None:
            self._left_at = self._writer.last if self._writer.purpose == Purpose.ROUNDS else None
            self._writer.close()
            self._writer = None

    def release_writer_lock(self) -> None:
        """Give up the writer role if it keeps other writers out. In a lake without a lock, they can take it over at any time."""
        if self._writer is not None and self._writer.has_lock:
            self.release_writer()

    # Idle checks

    def _is_idle(self, snapshot: Snapshot, user_versions: Mapping[str, int], now: datetime) -> bool:
        """Return whether the ledger shows no work due, users have written nothing since, and all clocks are before `now`."""
        row = snapshot.row
        unchanged = user_versions == {name: row.versions[name] for name in (*DIRECTORY, "edits")}
        clocks_behind = snapshot.latest_round_time is None or snapshot.latest_round_time < now
        return unchanged and clocks_behind and all(due > now for due in row.next_due.values())

    def _is_idle_until(self, end: datetime) -> bool:
        """Return whether the ledger alone shows that no round is due by `end`, so that Spark need not be started."""
        prefetched = None
        if self._head is None:  # a scheduled job usually ends here, without reading the directory
            row = (prefetched := self._lake_versions())[0].row
            is_backup = prefetched[0].first_round > 1 and row.kind != RoundKind.PLAYED  # its organizations count as reconfigured
            needs_directory = is_backup or cursors.has_peers(row.cursors) or INVALID_ORGANIZATIONS in row.cursors
            if row.has_state_tables and not needs_directory and self._is_idle(*prefetched, end):
                return True
        head = self._refresh(prefetched)
        snapshot = head.snapshot
        is_idle = head.is_next_due_current and (
            not snapshot.row.next_due or self._is_idle(snapshot, snapshot.user_table_versions, end)
        )
        return is_idle and not self._has_unread(head)

    def _seconds_to_next_check(self, due: Mapping[str, datetime], checked_at: datetime) -> float:
        """Return the poll interval, or less if work is due sooner. Work that was due but did not run at `checked_at` waits."""
        now = datetime.now(UTC)
        return min([self.poll_interval_s(), *(max((at - now).total_seconds(), 0) for at in due.values() if at > checked_at)])

    def _has_unread(self, head: Head) -> bool:
        """Return whether a peer has something to pull. The caller must just have refreshed the `head`."""
        return bool(exchange.peer_work(head, self.exchange.peers(head, is_head_current=True)).unread)

    def _user_versions(self, snapshot: Snapshot) -> dict[str, int]:
        """Return the latest versions of `edits` and of a directory that has every store that these edits name."""
        known = snapshot.user_table_versions.get("edits", snapshot.row.versions["edits"])
        committed = max(known, self.tables.log.memory.known_commits.lowest_version("edits"))
        versions = self.tables.log.versions((*DIRECTORY, "edits"))
        if versions["edits"] > committed:  # such an edit may be newer than the lookup of the directory
            versions |= self.tables.log.versions(DIRECTORY)
        return versions

    def _lake_versions(self) -> LakeVersions:
        snapshot = self.tables.snapshot()  # first, so that no user write is missed
        return snapshot, self._user_versions(snapshot)

    # Loading the head

    def _refresh(self, prefetched: LakeVersions | None = None) -> Head:
        """Load the head, or update the cached one. `prefetched` has the snapshot and versions if the caller just read them."""
        others_may_write = self._writer is None or self._writer.last is None
        head = self._head
        if head is not None and others_may_write:
            head = head if self.tables.snapshot().row.digest == head.snapshot.row.digest else None
        if head is not None:
            return self._catch_up(head, self._user_versions(head.snapshot))
        snapshot, user_versions = prefetched or self._lake_versions()
        return self._catch_up(Head(snapshot, user_versions, self.materializer), user_versions)

    def _catch_up(self, head: Head, user_versions: Mapping[str, int]) -> Head:
        """Apply the edits and directory changes up to `user_versions` to the head, and cache it."""
        try:
            head.catch_up(user_versions)
        except SPARK_ERRORS as error:
            logger.info("Reloading the state, because the new edits cannot be read from the change feed: %r", error)
            self._head = None
            head = Head(*self._lake_versions(), self.materializer)
        except BaseException:  # a partially updated head is unusable
            self._head = None
            raise
        self._head, self.config_errors = head, head.config_errors
        return head

    # Running a round

    @scoped
    def _run_round(self, at: datetime, dry_run: bool = False, *, advance_clock: bool = False) -> RoundResult:
        prefetched = None
        if self._head is None:
            prefetched = self._lake_versions()
            is_host = cursors.has_peers(prefetched[0].row.cursors)
            if self._is_idle(*prefetched, at) and not (is_host and self._has_unread(self._refresh(prefetched))):
                return RoundResult()
        execute = self._dry_run if dry_run else partial(self._run_selected, now=at)
        return execute(partial(round_times_at, now=at, advance_clock=advance_clock), prefetched)

    def _run_continuous_round(self, at: datetime) -> RoundResult:
        """Run a round if one is due, and lend the writer role to maintenance. A watching sync may get it before it returns."""
        try:
            with self.exchange.continuously():
                result = self._run_round(at)
        except OtherWriterError as error:
            if not self._has_lent_writer:
                raise
            logger.warning("Postponing the round: %s", error)
            return RoundResult()
        if self._writer is not None:
            self._has_lent_writer = self.tables.sidecars.maintenance_needs_lock()
            if self._has_lent_writer:
                self.release_writer()
        return result

    @contextmanager
    def _writing(self, purpose: Purpose = Purpose.ROUNDS) -> Iterator[LedgerWriter]:
        """Yield the lake's writer. It is kept for later rounds, and closed on failure."""
        if self._writer is None:
            self._writer = LedgerWriter(self.tables, self.tables.snapshot, purpose)
        try:
            self._writer.check_lock()
            yield self._writer
        except BaseException:
            self.close()  # rows written under this round number stay uncommitted; the next writer uses a new number
            raise

    def _run_selected(
        self,
        select: RoundSelector,
        prefetched: LakeVersions | None = None,
        *,
        flush: bool = False,
        now: datetime | None = None,
        is_refreshed: bool = False,
    ) -> RoundResult:
        """Run and commit a round for the organizations that `select` returns, if any.

        `now` is the time that `select` uses. Set `is_refreshed` if the caller has just found the cached head's round at the end
        of the ledger, or committed it. Without the writer role, the head must also have the latest edits.
        """
        while True:
            try:
                return self._attempt(select, prefetched, flush=flush, now=now, is_refreshed=is_refreshed)
            except YieldedToMaintenanceError as error:
                logger.info("Repeating the round, because maintenance has taken its number: %s", error)
                prefetched, is_refreshed = None, False

    @scoped
    def _attempt(
        self, select: RoundSelector, prefetched: LakeVersions | None, *, flush: bool, now: datetime | None, is_refreshed: bool
    ) -> RoundResult:
        began = datetime.now(UTC)
        now = min(now or began, began)
        select = reporting_failures()(select)  # scheduling runs on Spark too
        unlocked_head = None
        if self._writer is None:
            unlocked_head = self._head if is_refreshed else self._refresh(prefetched)
        peers = self.exchange.peers(unlocked_head, is_head_current=True) if unlocked_head else []
        if (
            unlocked_head
            and not select(unlocked_head, exchange.peer_work(unlocked_head, peers))
            and corrected_edits(unlocked_head, now).is_empty
        ):  # idle: take no lock and keep the cached head
            return RoundResult()
        with self._writing() as writer:
            head = self._take_over(unlocked_head or self._refresh(), writer)
            if redate_edits(head, now):
                head = self._refresh()
            peers = peers if head is unlocked_head else self.exchange.peers(head, is_head_current=is_refreshed)
            round_times = select(head, exchange.peer_work(head, peers))
            while self._recover(head, writer, peers, round_times):
                head = self._refresh()
                peers = self.exchange.peers(head)
                round_times = {org: max(at, head.time_of(org) + TICK) for org, at in round_times.items()}
            return self._commit(head, writer, peers, round_times, began, flush) if round_times else RoundResult()

    def _recover(self, head: Head, writer: LedgerWriter, peers: Sequence[Peer], round_times: Mapping[str, datetime]) -> bool:
        """Commit a recovery round if a host has lost rounds or holds withdrawn changes. Return whether there was one."""
        for org in sorted(round_times.keys() & head.hosts.keys()):
            began, now = datetime.now(UTC), round_times[org]
            with reporting_failures():
                recovery = self.exchange.recover(head, org, peers, now)
            if recovery:
                outputs, restored, new_cursors, rewritten = recovery
                self.record(head, writer, {org: now}, outputs, began, restored, new_cursors, rewritten)
                return True
        return False

    @scoped
    def _dry_run(self, select: RoundSelector, prefetched: LakeVersions | None = None) -> RoundResult:
        """Compute a round on a copy of the state, without writing anything."""
        head = self._refresh(prefetched)
        peers = self.exchange.peers(head)
        round_times = select(head, exchange.peer_work(head, peers))
        if not round_times:
            return RoundResult()
        self._validate_session()
        state_copy = head.state.copy()
        incoming = self.exchange.pull(head, state_copy, peers, round_times, dry_run=True)
        outputs = incoming.added_to(execute_round(head, state_copy, round_times, self.disconnected))
        return RoundResult(None, round_times, outputs, state_copy)

    def _take_over(self, head: Head, writer: LedgerWriter) -> Head:
        """Before the first write, fence out other writers and migrate an older format. Return the updated head."""
        if writer.last is not None:
            return head
        snapshot = writer.open(self._left_at if writer.purpose == Purpose.ROUNDS else None)
        self._scratch.is_writer = True
        if snapshot.row.kind == RoundKind.OPENED and snapshot.row.sealed(head.snapshot.row.digest) == snapshot.row:
            head.snapshot = head.snapshot.after(snapshot.row)
        elif snapshot.row.digest != head.snapshot.row.digest:  # another writer committed in the meantime
            user_versions = self._user_versions(snapshot)
            head = self._catch_up(Head(snapshot, user_versions, self.materializer), user_versions)
        if not snapshot.row.has_state_tables:
            head.mark_committed(migrate(head, writer))
        return head

    def _commit(
        self, head: Head, writer: LedgerWriter, peers: Sequence[Peer], round_times: Mapping[str, datetime], began: datetime,
        flush: bool,
    ) -> RoundResult:  # fmt: skip
        self._validate_session()
        upgrade_before_blocks(head, writer, peers)
        self.tables.compactor.compact_by_file_count()
        if head.hosts:
            self.tables.compactor.compact_by_round(head.snapshot.row.round)
        with labels.in_round(head.snapshot.row.round + 1):
            incoming = self.exchange.pull(head, head.state, peers, round_times, dry_run=False)
            outputs = execute_round(head, head.state, round_times, self.disconnected, flush=flush)
            head.reconfigured = {org: stores for org, stores in head.reconfigured.items() if org not in round_times}
            with reporting_failures():
                new_cursors = exchange.cursors_after(head, incoming, outputs["recipient_hosts"], round_times)
            return self.record(head, writer, round_times, incoming.added_to(outputs), began, new_cursors=new_cursors)

    def _validate_session(self) -> None:
        """Validate the session if it has started. Otherwise it is validated when it starts."""
        if not callable(spark := self.tables.session):
            validate_session(spark)

    def record(
        self,
        head: Head,
        writer: LedgerWriter,
        round_times: Mapping[str, datetime],
        outputs: Mapping[str, Relation],
        began: datetime,
        restored: tuple[RestoredStore, ...] = (),
        new_cursors: cursors.Cursors | None = None,
        rewritten: Mapping[str, tuple[int, str]] | None = None,
    ) -> RoundResult:
        """Append the outputs to their tables, and then the ledger row that commits them.

        `new_cursors` replaces the ledger's `cursors`. `rewritten` has the number of removed rows and the digest of each table
        that the caller has rewritten.
        """
        removals = rewritten or {}
        tables, previous, user_versions = self.tables, head.snapshot.row, head.snapshot.user_table_versions
        number = previous.round + 1
        head.mark_advanced(round_times)
        with reporting_failures():
            appended = append_round(tables, head.state.evaluator, number, outputs, head.run_with_next_work)
            next_due = head.due_times()
        # A catalog needs one query per table, so refresh all versions only periodically. The refresh is still needed, because
        # external maintenance removes the files of old versions. After a long pause, it may already have done so.
        digests = appended.digests | {name: digest for name, (_, digest) in removals.items()}
        age = began - cursors.from_micros(previous.cursors.get(VERSIONS_REFRESHED, 0))
        is_stale = not tables.lists_versions_cheaply and abs(age) > VERSION_REFRESH_INTERVAL  # the clock may have been set back
        tables_to_refresh = {*digests}
        if tables.lists_versions_cheaply:
            tables_to_refresh |= {*ROUND_TABLES, "content"}
        elif is_stale:
            tables_to_refresh |= {name for name in (*ROUND_TABLES, "content") if not head.snapshot.is_unwritten(name)}
        elif head.hosts or restored or user_versions["edits"] != previous.versions["edits"]:  # otherwise no body is new
            tables_to_refresh.add("content")
        refreshed = {VERSIONS_REFRESHED: cursors.to_micros(began)} if is_stale else {}
        edits_cursor = {} if restored else {"edits": user_versions["edits"]}  # a restore ingests nothing
        carried = {name: value for name, value in (new_cursors or previous.cursors).items() if name != INVALID_ORGANIZATIONS}
        invalid = {INVALID_ORGANIZATIONS: len(head.config_errors)} if head.config_errors else {}
        row = LedgerRow(
            round=number,
            kind=RoundKind.RESTORED if restored else RoundKind.PLAYED,
            writer=writer.name,
            turns=round_times,
            began=began,
            versions={**previous.versions, **tables.log.versions(sorted(tables_to_refresh)), **user_versions},
            ended=datetime.now(UTC),
            cursors={**carried, **edits_cursor, **refreshed, **invalid},
            counts=appended.counts | {name: -rows for name, (rows, _) in removals.items()},
            next_due=next_due,
            restored=restored,
            facts=digests,
        )
        head.mark_committed(writer.record(row), outputs.get("receipts"))
        tables.note_committed(head.snapshot)
        stored = {name: _read_back(head.snapshot, name, outputs[name]) for name in appended.digests}
        return RoundResult(number, round_times, {**outputs, **stored}, head.state.copy())


def _read_back(snapshot: Snapshot, name: str, rows: Relation) -> Relation:
    """Return a round's output as a scan of the committed rows, so that its scratch data can be released."""
    if rows.is_cached:
        return rows
    columns, is_new = rows.columns.names, f"round = {snapshot.row.round}"
    return Relation(
        lambda spark: snapshot.relation(name).frame(spark).where(is_new).select(*columns), schema=rows.schema, count=rows.count
    )
