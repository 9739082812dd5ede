"""The ledger writer, which claims round numbers and commits rounds.

In a local lake, rounds and maintenance take turns at the writer lock. Elsewhere, maintenance marks its `opened` rows with its
`Purpose`. A round that loses its number to such a row runs again, and first waits for a rewrite to commit.

Every other writer claims a number before it writes. So a runner that finds its own row at the end of the ledger, and no
later commit in a round table, knows that the next number is unused. It goes on without a claim, as if it had kept the role.
"""

from __future__ import annotations

import logging
import os
import socket
import time
import uuid
from collections.abc import Callable, Iterable
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from enum import StrEnum
from typing import TYPE_CHECKING

from pfspark.errors import LakeError, OtherWriterError, PfsparkError
from pfspark.model.constants import RoundKind
from pfspark.spark.data.conversion import rows_of
from pfspark.storage.backends.backend import Backend
from pfspark.storage.backends.spark.commits import MAX_ATTEMPTS
from pfspark.storage.backends.table_rows import conform
from pfspark.storage.failures import SPARK_ERRORS, damage_error, short_cause
from pfspark.storage.rounds import abandoned_rounds, ledger_queries
from pfspark.storage.rounds.ledger import LEDGER, REWRITTEN_TABLES, ROUND_TABLES, TXN_APP_ID, LedgerRow
from pfspark.storage.rounds.ledger_summary import LedgerSummary
from pfspark.storage.sidecars import locks

if TYPE_CHECKING:
    import pyarrow as pa

    from pfspark.storage.snapshot import Snapshot

logger = logging.getLogger(__name__)

MAX_WAIT = timedelta(minutes=10)
"""How long maintenance and other writers wait for each other. Without locks, this also ends the claim of a killed rewrite."""
LEDGER_POLL_S = 3.0


class Purpose(StrEnum):
    """Why a process takes the writer role. The value ends its name in the ledger, where other writers see it."""

    ROUNDS = ""
    MAINTENANCE = "/maintain"
    REWRITE = "/rewrite"
    """Maintenance that commits a round. Other writers wait for that round instead of taking over."""


class YieldedToMaintenanceError(OtherWriterError):
    """Maintenance has claimed the number of this writer's round. It will not keep the writer role, so the round can run again."""


class LedgerWriter:
    """The single writer that runs rounds on a lake."""

    def __init__(self, tables: Backend, load_snapshot: Callable[[], Snapshot], purpose: Purpose = Purpose.ROUNDS) -> None:
        """Take the writer lock if the lake has one. `load_snapshot` returns the lake's latest snapshot.

        Raises:
            OtherWriterError: If another writer holds the lock: immediately, or after `MAX_WAIT` while `maintain` is running.
        """
        self._tables, self._load_snapshot, self.purpose = tables, load_snapshot, purpose
        self.name = f"{socket.gethostname()[:40]}:{os.getpid()}:{uuid.uuid4().hex[:12]}{purpose}"
        self.last: LedgerRow | None = None
        """The last ledger row, or None if it is unknown."""
        self._snapshot: Snapshot | None = None
        """The snapshot of `last`, from `open` on."""
        holder = self.name.rsplit(":", 1)[0]
        self._lock = tables.sidecars.writer_lock(holder, runs_rounds=purpose == Purpose.ROUNDS, max_wait=MAX_WAIT)

    @property
    def has_lock(self) -> bool:
        """Whether this writer holds a lock, which only a local lake has."""
        return self._lock is not None

    def check_lock(self) -> None:
        """Raise `OtherWriterError` if the file of the writer lock was deleted or replaced."""
        if self._lock is not None:
            self._lock.require_in_place()

    def open(self, left_at: LedgerRow | None = None) -> Snapshot:
        """Claim the next round number with an `opened` row, and return the resulting snapshot.

        An `opened` round is never committed, so rows that another writer wrote under that number stay invisible. A table that was
        rewritten by an uncommitted round is restored, because the ledger has no digest of the rewritten rows.

        `left_at` is the last row that the caller has recorded, if it has written nothing since. No claim is needed if the lake
        is still as that row describes it.

        Raises:
            DamageError: If a file under the last round is missing or incomplete. Change numbers could otherwise be used again.
        """
        for _ in range(0 if self.purpose == Purpose.ROUNDS else MAX_ATTEMPTS - 1):
            try:
                return self._claim_after(self._snapshot_after_rewrite(), left_at)
            except OtherWriterError as error:
                logger.info("Maintenance claims the next number instead: %s", error)
        return self._claim_after(self._snapshot_after_rewrite(), left_at)

    def _snapshot_after_rewrite(self) -> Snapshot:
        """Return the latest snapshot. In a lake without a writer lock, first wait for maintenance that is rewriting tables."""
        snapshot = self._load_snapshot()
        if self._lock is None and _is_rewriting(snapshot.row):
            with locks.reporting_long_wait(f"maintenance in {self._tables.where} (writer {snapshot.row.writer})"):
                while _is_rewriting(snapshot.row):
                    time.sleep(LEDGER_POLL_S)
                    snapshot = self._load_snapshot()
        return snapshot

    def _claim_after(self, snapshot: Snapshot, left_at: LedgerRow | None) -> Snapshot:
        """Make one attempt at `open`: check for damage, claim the next round number, and undo uncommitted rewrites."""
        previous = snapshot.row
        if damaged_files := self._tables.log_checks.damaged_files(LEDGER):  # otherwise the lost round numbers would be reused
            raise damage_error(LEDGER, self._tables.where, damaged_files[0])
        ledger_queries.check_rollback(self._tables)
        if previous.kind == RoundKind.COPIED:
            self.undo_interrupted_backup(previous)
        for table, file in self._tables.recovery.damage_before_round(previous):
            raise damage_error(table, self._tables.where, file)
        self.last, self._snapshot = previous, snapshot
        if left_at is not None and self._is_as_left(previous, left_at):
            return snapshot
        now = datetime.now(UTC)
        row = LedgerRow(
            round=previous.round + 1, kind=RoundKind.OPENED, writer=self.name, began=now, ended=now,
            versions=previous.versions, cursors=previous.cursors, next_due=previous.next_due, format=previous.format,
        )  # fmt: skip
        opened = self.record(row)
        written = (name for name in REWRITTEN_TABLES if not snapshot.is_unwritten(name))
        for name, version in self._tables.log.versions(written).items():
            if version > previous.versions[name] and self._tables.log.was_rewritten(name, previous.versions[name]):
                ledger_queries.require_writer_role(self._tables, opened.round)
                self._tables.writer.restore_version(name, previous.versions[name])
        return snapshot.after(opened)

    def _is_as_left(self, last: LedgerRow, left_at: LedgerRow) -> bool:
        """Return whether the ledger ends with the row `left_at`, and no round table has had a commit since.

        The ledger alone would miss the rows of this very process, if its memory has been restored with a virtual machine.
        """
        if last.digest != left_at.digest or not last.has_state_tables:
            return False
        return self._tables.log.versions(ROUND_TABLES).items() <= last.versions.items()

    def undo_interrupted_backup(self, row: LedgerRow) -> None:
        """Remove the rows of later rounds that a repeated backup has copied. They would appear when their numbers are used."""
        for name, version in self._tables.log.versions(row.versions.keys() & {*ROUND_TABLES}).items():
            if version > row.versions[name] and version > self._tables.log.last_equivalent_version(name, row.versions[name]):
                self._tables.writer.restore_version(name, row.versions[name])

    def record(self, row: LedgerRow) -> LedgerRow:
        """Append a row to the ledger, which commits its round.

        Raises:
            OtherWriterError: If another writer has claimed the round number.
        """
        tables, last = self._tables, self.last
        self.check_lock()
        sealed = self._with_summary(row).sealed(last.digest if last else "")
        data = rows_of(LEDGER, [sealed.to_dict()])
        self.last = None
        tables.commits.sync_other_writers(row.versions)
        if not (tables.writer.appends_without_spark and self._record_without_spark(row, conform(LEDGER, data, None))):
            self._record_with_spark(row.round, data)
        self.last, self._snapshot = sealed, self._snapshot and self._snapshot.after(sealed)
        return sealed

    def _with_summary(self, row: LedgerRow) -> LedgerRow:
        """Return the row with an updated `LedgerSummary`. An `opened` row commits nothing, so it is returned unchanged."""
        previous = self._snapshot
        if row.round == 1:
            return LedgerSummary(round=1, abandoned=frozenset()).added_to(row)
        if previous is None or row.kind == RoundKind.OPENED:
            return row
        lake = previous.summary.lake or "".join(previous.ledger_rows([1], ["digest"])["digest"].drop_null().to_pylist()[:1])
        return replace(previous.summary.after(row), lake=lake, abandoned=abandoned_rounds.pinned_by(previous, row)).added_to(row)

    def _record_without_spark(self, row: LedgerRow, data: pa.Table) -> bool:
        """Append a ledger row from the driver. Return False if Spark must write it instead."""
        tables = self._tables
        if row.kind == RoundKind.CREATED:  # no other writer can know the lake yet
            return tables.writer.try_append(LEDGER, data, row.round)
        committed = tables.writer.try_append_once(LEDGER, data, row.round)
        if committed is None:
            return False
        if not committed:
            raise self._conflict_error(row.round)
        if self._lock is not None:
            self._lock.record_ledger_version(tables.log.version(LEDGER))
        return True

    def _record_with_spark(self, round: int, data: pa.Table) -> None:
        """Append a ledger row with Spark. Raise an error if another writer has taken its round number."""
        tables = self._tables
        # Delta silently skips a transaction that is already committed, even for a stalled writer, so read the row back.
        # Looking at the history instead saves nothing: the next transaction would then load the table's state, as this scan does.
        options = {"userMetadata": str(round), "txnAppId": TXN_APP_ID, "txnVersion": str(round)}
        try:
            tables.writer.save(LEDGER, tables.writer.to_dataframe(LEDGER, data, None), "append", options)
        except LakeError as error:
            if "Concurrent" in str(error.__cause__):
                raise self._conflict_error(round, self._writers_of(round)) from error
            raise
        if (writers := self._writers_of(round)) != [self.name]:
            raise self._conflict_error(round, writers)

    def _writers_of(self, round: int) -> list[str]:
        return [*ledger_queries.rows_of_rounds(self._tables, [round], ["writer"])["writer"].to_pylist()]

    def forget_rounds(self, ledger_version: int) -> None:
        """Record in the lock file that a repair has ended the ledger at this version."""
        if self._lock is not None:
            self._lock.record_ledger_version(ledger_version)
            self._lock.sync()

    def _conflict_error(self, round: int, winners: Iterable[str] = ()) -> OtherWriterError:
        is_maintenance = any(each.endswith((Purpose.MAINTENANCE, Purpose.REWRITE)) for each in winners)
        return (YieldedToMaintenanceError if is_maintenance else OtherWriterError)(
            f"Another writer has claimed round {round} of {self._tables.where}. This writer's rows for that round were not "
            "committed. Try again."
        )

    def close(self) -> None:
        """Release the writer lock, or end the wait of other writers for a rewrite that has failed."""
        if self._lock is None and (claim := self.last) and _is_rewriting(claim) and claim.writer == self.name:
            self.name = self.name.removesuffix(Purpose.REWRITE) + Purpose.MAINTENANCE
            try:
                self.record(replace(claim, round=claim.round + 1, writer=self.name))
            except (PfsparkError, OSError, *SPARK_ERRORS) as error:
                logger.info("Other writers may wait for the failed rewrite until it times out: %s", short_cause(error))
        self.last = None
        lock, self._lock = self._lock, None
        if lock is not None:
            lock.release()


def _is_rewriting(row: LedgerRow) -> bool:
    is_recent = abs(datetime.now(UTC) - row.ended) < MAX_WAIT  # the other writer's clock may be ahead
    return row.kind == RoundKind.OPENED and row.writer.endswith(Purpose.REWRITE) and is_recent
