"""The ledger writer, which claims round numbers and commits rounds."""

from __future__ import annotations

import fcntl
import os
import socket
import uuid
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from datetime import UTC, datetime
from typing import TYPE_CHECKING, BinaryIO

from pfspark.errors import LakeError, OtherWriterError
from pfspark.model.constants import RoundKind
from pfspark.spark.conversion import rows_of, to_records
from pfspark.storage import abandoned_rounds, damage, durability
from pfspark.storage.delta_log import commit_name
from pfspark.storage.failures import damage_error
from pfspark.storage.fallback import DeltaRsUnsupportedError
from pfspark.storage.ledger import LEDGER, REWRITTEN_TABLES, ROUND_TABLES, LedgerRow
from pfspark.storage.ledger_summary import LedgerSummary
from pfspark.storage.locks import lock, open_lock_file, parse_ledger_version, unlock
from pfspark.storage.sidecar_files import WRITER_LOCK
from pfspark.storage.table_io import TXN_APP_ID, TableIO

if TYPE_CHECKING:
    import pyarrow as pa

    from pfspark.storage.snapshot import Snapshot


class LedgerWriter:
    """The single writer that runs rounds on a lake."""

    def __init__(self, tables: TableIO, load_snapshot: Callable[[], Snapshot]) -> None:
        """Take the writer lock if the lake is local. `load_snapshot` returns the lake's latest snapshot.

        Raises:
            OtherWriterError: Immediately, if another writer holds the lock.
        """
        self._tables, self._load_snapshot = tables, load_snapshot
        self._lock: BinaryIO | None = None
        self.name = f"{socket.gethostname()[:40]}:{os.getpid()}:{uuid.uuid4().hex[:12]}"
        self.last: LedgerRow | None = None
        """The last ledger row, or None if it is unknown."""
        self._snapshot: Snapshot | None = None
        """The snapshot of `last`, from `open` on."""
        if tables.local_dir is not None:
            self._lock = open_lock_file(tables.local_dir / WRITER_LOCK)
            try:
                lock(self._lock, tables.local_dir, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except BlockingIOError as error:
                holder = self._lock.read(200).decode("utf-8", "replace").partition("\n")[0] or "unknown"
                self._lock.close()
                raise OtherWriterError(
                    f"Another writer is running rounds in {tables.where} (host and process: {holder}). Wait for it to finish, "
                    "or stop it. You can still query the lake and submit edits."
                ) from error
            self.check_lock()
            self._update_lock_file(parse_ledger_version(self._lock.read(200)))

    def check_lock(self) -> None:
        """Raise `OtherWriterError` if the locked file was deleted or replaced.

        The directory may then hold a different lake, which another writer could be using.
        """
        lake_dir = self._tables.local_dir
        if self._lock is None or lake_dir is None:
            return
        with suppress(OSError):
            if os.path.samestat(os.fstat(self._lock.fileno()), os.stat(lake_dir / WRITER_LOCK)):
                return
        raise OtherWriterError(
            f"The writer's lock file in {lake_dir} no longer exists: the lake was moved or replaced, or the file was deleted. "
            "Nothing was written. Reopen the lake and try again."
        )

    def open(self) -> Snapshot:
        """Claim the next round number with an `opened` row, and return the resulting snapshot.

        An `opened` round is never committed, so rows that another writer wrote under that number stay invisible. A table that was
        rewritten by an uncommitted round is restored, because the ledger has no digest of the rewritten rows.

        Raises:
            DamageError: If a file under the last round is missing or incomplete. Change numbers could otherwise be used again.
        """
        snapshot = self._load_snapshot()
        previous = snapshot.row
        if damaged_files := self._tables.damaged_log_files(LEDGER):  # otherwise the lost round numbers would be reused
            raise damage_error(LEDGER, self._tables.where, damaged_files[0])
        self._tables.check_ledger_rollback()
        if previous.kind == RoundKind.COPIED:
            self.undo_interrupted_backup(previous)
        self._require_intact(previous)
        self.last, self._snapshot = previous, snapshot
        now = datetime.now(UTC)
        row = LedgerRow(
            round=previous.round + 1, kind=RoundKind.OPENED, writer=self.name, began=now, ended=now,
            versions=previous.versions, cursors=previous.cursors, next_due=previous.next_due, format=previous.format,
        )  # fmt: skip
        opened = self.record(row)
        written = (name for name in REWRITTEN_TABLES if not snapshot.is_unwritten(name))
        for name, version in self._tables.versions(written).items():
            if version > previous.versions[name] and self._tables.was_rewritten(name, previous.versions[name]):
                self._tables.restore_version(name, previous.versions[name])
        return snapshot.after(opened)

    def undo_interrupted_backup(self, row: LedgerRow) -> None:
        """Remove the rows of later rounds that a repeated backup has copied. They would appear when their numbers are used."""
        for name, version in self._tables.versions(row.versions.keys() & {*ROUND_TABLES}).items():
            if version > row.versions[name] and version > self._tables.last_equivalent_version(name, row.versions[name]):
                self._tables.restore_version(name, row.versions[name])

    def _require_intact(self, row: LedgerRow) -> None:
        tables = self._tables
        if tables.local_dir is None:  # a round reads the other tables at their pinned versions, and fails if one is missing
            # A round has just looked up `edits`. That version is too old only if another writer has committed a round since.
            cursor = row.cursors["edits"]
            is_behind = tables.last_seen_version("edits") < cursor and tables.version("edits") < cursor
            found = [damage.Damage("edits", commit_name(cursor))] * is_behind
        else:
            found = [*damage.find(tables.local_dir, row), *filter(None, [damage.lost_ledger_commit(tables.local_dir, row)])]
        for table, file in found:
            raise damage_error(table, tables.where, file)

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
        if tables.local_dir is not None:  # a pinned version may be that of a killed process or of an external writer
            for name in row.versions:
                durability.sync_if_behind(tables.local_dir / name)
        if not (tables.uses_delta_rs and self._record_with_delta_rs(row, tables.conform(LEDGER, data, None))):
            self._record_with_spark(row.round, data)
        self.last, self._snapshot = sealed, self._snapshot and self._snapshot.after(sealed)
        return sealed

    def _with_summary(self, row: LedgerRow) -> LedgerRow:
        previous = self._snapshot
        if row.round == 1:
            return LedgerSummary(round=1, abandoned=frozenset()).added_to(row)
        if previous is None or row.kind == RoundKind.OPENED:
            return row
        lake = previous.summary.lake or "".join(previous.ledger_rows([1], ["digest"])["digest"].drop_null().to_pylist()[:1])
        return replace(previous.summary.after(row), lake=lake, abandoned=abandoned_rounds.pinned_by(previous, row)).added_to(row)

    def _record_with_delta_rs(self, row: LedgerRow, data: pa.Table) -> bool:
        """Append a ledger row with delta-rs. Return False if Spark must write it instead."""
        tables = self._tables
        try:
            if row.kind == RoundKind.CREATED:  # no other writer can know the lake yet
                tables.append_with_delta_rs(LEDGER, data, row.round)
                return True
            committed = tables.append_once(LEDGER, data, TXN_APP_ID, row.round)
        except DeltaRsUnsupportedError:
            return False
        if not committed:
            raise self._conflict_error(row.round)
        self._update_lock_file(tables.version(LEDGER))
        return True

    def _record_with_spark(self, round: int, data: pa.Table) -> None:
        tables = self._tables
        # Delta silently skips a transaction that is already committed, even for a stalled writer, so read the row back.
        # Looking at the history instead saves nothing: the next transaction would then load the table's state, as this scan does.
        options = {"userMetadata": str(round), "txnAppId": TXN_APP_ID, "txnVersion": str(round)}
        try:
            tables.save(LEDGER, tables.to_dataframe(LEDGER, data, None), "append", options)
        except LakeError as error:
            if "Concurrent" in str(error.__cause__):
                raise self._conflict_error(round) from error
            raise
        rows = to_records(tables.read_ledger().where(f"round = {round}").select("writer"))
        if [each["writer"] for each in rows] != [self.name]:
            raise self._conflict_error(round)

    def forget_rounds(self, ledger_version: int) -> None:
        """Record in the lock file that a repair has ended the ledger at this version."""
        self._update_lock_file(ledger_version)
        if self._tables.local_dir is not None:
            durability.flush([self._tables.local_dir / WRITER_LOCK])

    def _update_lock_file(self, ledger_version: int) -> None:
        """Write the lock holder and the latest ledger version to the lock file."""
        with suppress(OSError):  # the commit is valid even if a full disk prevents this note
            if self._lock is not None:
                self._lock.seek(0)
                self._lock.truncate()
                self._lock.write(f"{self.name.rsplit(':', 1)[0]}\n{ledger_version}\n".encode())
                self._lock.flush()

    def _conflict_error(self, round: int) -> OtherWriterError:
        return OtherWriterError(
            f"Another writer has claimed round {round} of {self._tables.where}. This writer's rows for that round were not "
            "committed. Try again."
        )

    def close(self) -> None:
        """Release the writer lock."""
        self.last = None
        lock_file, self._lock = self._lock, None
        if lock_file is not None:
            with suppress(OSError), lock_file:
                unlock(lock_file)
