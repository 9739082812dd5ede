"""Entry point for reading and writing a lake's Delta tables, with atomic rounds.

Delta commits one table at a time, so the rows of a round are committed only by its row in the ledger `rounds`. A row is committed
if its round is in the ledger with a kind other than `opened`. A writer starts by claiming a number with an `opened` row. Anything
that a killed or slow writer has written under that number, or writes later, stays uncommitted forever.
"""

from __future__ import annotations

import contextlib
import logging
import os
from collections.abc import Callable, Iterable, Iterator, Mapping
from datetime import UTC, datetime, timedelta
from functools import cached_property
from pathlib import Path
from typing import Any

from pyspark.sql import DataFrame

from pfspark.errors import BeforeFirstRoundError, LakeError, NewerFormatError, NoLakeError, NoPlaceError, UsageError
from pfspark.model.constants import BIGINT_LIMIT, RoundKind
from pfspark.model.round_tokens import TEMPLATE, RoundToken
from pfspark.model.schemas import OPTIONAL_TABLES, STATE_TABLES, TABLES
from pfspark.spark.data.conversion import Session
from pfspark.spark.lazy_session import Check, LazySession
from pfspark.storage import locations
from pfspark.storage.backup import backup_files
from pfspark.storage.delta import delta_log, delta_rs, table_creation
from pfspark.storage.delta.known_commits import KnownCommits
from pfspark.storage.delta.table_io import Hook, TableIO
from pfspark.storage.failures import damage_error
from pfspark.storage.recovery import damage, torn_commits
from pfspark.storage.rounds import ledger_queries, ledger_scans
from pfspark.storage.rounds.ledger import FORMAT, LEDGER, USER_TABLES, AsOf, LedgerRow
from pfspark.storage.rounds.ledger_summary import LedgerSummary
from pfspark.storage.rounds.round_commit import LedgerWriter, Purpose
from pfspark.storage.session_checks import storage_risk
from pfspark.storage.sidecars import certificates, locks
from pfspark.storage.sidecars.locks import UNKNOWN_VERSION, recorded_ledger_version
from pfspark.storage.snapshot import INITIAL_VERSION, Snapshot

logger = logging.getLogger(__name__)

POLL_INTERVAL_S = 2.0
"""Seconds between checks for new edits and directory changes when rounds run in real time."""
REMOTE_POLL_INTERVAL_S = 30.0
"""The same if the lake or a peer is not a local directory. Each check then costs billed requests or queries a catalog."""
MIN_FILE_RETENTION = timedelta(days=1)
"""Time after a round during which its files are assumed not to be vacuumed.

Delta refuses a shorter retention than the table's `delta.deletedFileRetentionDuration`, which is thirty days by default.
"""


class Tables(TableIO):
    """The tables of one lake, with the ledger that determines which rows are committed."""

    _last_snapshot: Snapshot | None = None

    @classmethod
    def create(cls, spark: Session, where: str | os.PathLike[str], *, history: timedelta = timedelta(days=30)) -> Tables:
        """Create an empty lake that retains `history` for `as_of` reads.

        Raises:
            LakeError: If the location already holds a lake or other data.
        """
        tables = cls(spark, where)
        table_creation.prepare_location(tables)
        if risk := storage_risk(tables.where, lambda: tables.spark):
            logger.warning("%s", risk)
        with tables.threads() as threads:
            is_new = dict(
                zip(TABLES, threads.map(lambda name: table_creation.create(tables, name, history), TABLES), strict=True)
            )
        now = datetime.now(UTC)
        versions = {name: INITIAL_VERSION if is_new[name] else tables.version(name) for name in TABLES if name != LEDGER}
        cursors = {"edits": versions["edits"]}
        with tables.writing() as writer:
            writer.record(
                LedgerRow(
                    round=1, kind=RoundKind.CREATED, writer=writer.name, began=now, ended=now, versions=versions, cursors=cursors
                )
            )
        return tables

    @classmethod
    def open(cls, spark: Session, where: str | os.PathLike[str], hook: Hook = lambda point: None) -> Tables:
        """Open an existing lake.

        Raises:
            LakeError: If the location holds no lake, or one written by a newer pfspark.
        """
        tables = cls(spark, where, hook)
        tables.recover()
        tables.snapshot()
        return tables

    def start_session_for(self, peers: Iterable[str]) -> None:
        """Start Spark now if reading the ledger at one of these locations may need it."""
        if not all(map(locations.is_absolute_directory, peers)):
            _ = self.spark

    def size_session_by(self, check: Check) -> None:
        """Add a check for much work, if pfspark is still to start the session."""
        if isinstance(self._spark, LazySession):
            self._spark.checks.append(check)

    def poll_interval_s(self, peers: Iterable[str]) -> float:
        """Return the seconds between checks of this lake and of those at the `peers` locations."""
        is_cheap = self.lists_versions_cheaply and all(map(locations.is_absolute_directory, peers))
        return POLL_INTERVAL_S if is_cheap else REMOTE_POLL_INTERVAL_S

    @property
    def lists_versions_cheaply(self) -> bool:
        """Whether `version` costs a directory listing, instead of a query or a listing of a whole log on an object store."""
        return self.local_dir is not None

    @property
    def appends_without_spark(self) -> bool:
        """Whether rows on the driver are appended without a Spark job, so that they are best prepared there too."""
        return self.uses_delta_rs

    @property
    def address(self) -> str:
        """The location under which any session finds this lake, whatever its default file system."""
        return self.where if self.local_dir is None else f"file:{self.where}"

    def is_stored_at(self, directory: bytes) -> bool:
        """Return whether the lake is this local directory, whose path must contain no links."""
        return self._real_path == directory

    @cached_property
    def _real_path(self) -> bytes | None:
        return None if self.local_dir is None else os.fsencode(os.path.realpath(self.local_dir))

    def contains(self, other: TableIO) -> bool:
        """Return whether other tables have the same location as this lake, or one inside it."""
        outer, inner = (Path(each.where) if each.local_dir is None else each.local_dir.resolve() for each in (self, other))
        return inner.is_relative_to(outer)

    def sync_lock(self, account: str) -> contextlib.AbstractContextManager[bool] | None:
        """Return the lock that admits one sync of an IMAP account (`locks.sync_lock_if_free`), or None if there are no locks."""
        return None if self.local_dir is None else locks.sync_lock_if_free(self.local_dir, account)

    def announcing_maintenance(self) -> contextlib.AbstractContextManager[Callable[[], None]]:
        """See `locks.announcing_maintenance`. Without locks, no writer waits for the steps of maintenance."""
        return contextlib.nullcontext(lambda: None) if self.local_dir is None else locks.announcing_maintenance(self.local_dir)

    def maintenance_needs_lock(self) -> bool:
        """Return whether `maintain` is running, and cannot proceed while another process keeps the writer role."""
        return self.local_dir is not None and locks.is_maintenance_announced(self.local_dir)

    def save_certificate(self, certificate: Mapping[str, Any], at: datetime) -> None:
        """Keep the result of an audit, if the lake can store files beside its tables."""
        if self.local_dir is not None:
            certificates.save(self.local_dir, certificate, at)

    def recover(self) -> None:
        """Finish an interrupted backup into a local lake, and set aside the commits that a power failure left incomplete."""
        if (lake := self.local_dir) is None:
            return
        backup_files.publish(lake)
        torn_commits.discard(lake, OPTIONAL_TABLES)
        # A writer starts a ledger commit only after the previous one is on disk.
        ledger = lake / LEDGER
        torn_commits.discard(
            lake, [LEDGER], lambda _: max(recorded_ledger_version(lake), delta_log.Log.tail(ledger).latest - 1, 0)
        )
        if not self.damaged_log_files(LEDGER):  # otherwise it is unknown which versions are pinned
            names = (name for name in TABLES if name != LEDGER)
            torn_commits.discard(lake, names, lambda name: self.snapshot().row.versions.get(name, UNKNOWN_VERSION))

    def damaged_files(self) -> list[damage.Damage]:
        """Return the damaged files of a local lake's last round and optional tables. Another process may be writing."""
        if self.local_dir is None:
            return []
        row = self.snapshot().row
        lost = damage.lost_ledger_commit(self.local_dir, row)
        found = damage.find(self.local_dir, row, table_creation.optional_tables(self))
        return [*found, *([lost] if lost and self.last_round() == row.round else [])]

    @staticmethod
    def require_lake(where: str | os.PathLike[str], *, needs_ledger: bool = True) -> None:
        """Raise `LakeError`, without starting Spark, if the location is a local directory that holds no lake.

        If `needs_ledger` is false, the directory of any one table is enough.
        """
        lake_dir = locations.local_folder(where)
        if lake_dir and not lake_dir.exists():
            raise NoPlaceError(f"{lake_dir} is not a lake: the directory does not exist. Create a lake with `pfspark init`.")
        if lake_dir and needs_ledger and not (lake_dir / LEDGER / "_delta_log").is_dir():
            raise NoLakeError(f"{lake_dir} is not a lake: it has no ledger. Create a lake with `pfspark init`.")
        if lake_dir and not any((lake_dir / name).is_dir() for name in TABLES):
            raise NoLakeError(f"{lake_dir} is not a lake: it contains no pfspark tables. Create a lake with `pfspark init`.")

    def snapshot(self, as_of: AsOf = None, org: str | None = None) -> Snapshot:
        """Return the snapshot of the latest round, of a round number, or of the last round at or before a time.

        A time is compared with the round times of `org`, or of all organizations, so a lake that runs ahead of or behind the
        system time is queried by its own clock (`ledger_scans.round_at`).

        Raises:
            UsageError: If `as_of` is a `RoundToken` of another history.
        """
        self._check_local_ledger()
        with ledger_queries.reporting_errors(self):
            row, summary = self.unless_changed(LEDGER, "last round", self._read_last_round)
            if as_of is not None:
                return self._past_snapshot(self._row_as_of(as_of, org, row), summary)
        follows_maintenance = self.lists_versions_cheaply or datetime.now(UTC) - row.ended > MIN_FILE_RETENTION
        snapshot = Snapshot(self, row, summary, follows_compaction=follows_maintenance)
        if not self.lists_versions_cheaply:
            if self._last_snapshot and self._last_snapshot.row.digest != row.digest:
                # The lake may have been replaced by one that has other rows under the same table versions.
                self.known_commits, self.whole_tables = KnownCommits(), {}
            self._last_snapshot = snapshot
        return snapshot

    def _read_last_round(self) -> tuple[LedgerRow, LedgerSummary]:
        known = self._last_snapshot
        if (row := ledger_queries.last_row(self, known.row.round if known else None)) is None:
            raise NoLakeError(f"Initialization of the lake at {self.where} did not finish. Run `pfspark init` again.")
        self._require_format(row.format)
        return row, known.summary if known and known.row == row else ledger_queries.summary_at(self, row)

    def _check_local_ledger(self) -> None:
        """Check what a local log shows about the rows before the last, which a snapshot does not read."""
        if self.lists_versions_cheaply and (table_dir := self.local_path(LEDGER)):
            paths, highest_format = self.unless_changed(
                LEDGER, "files", lambda: (delta_rs.paths(table_dir), delta_rs.maximum(table_dir, None, "format"))
            )
            self._require_format(highest_format or 0)
            for path in paths or ():
                if not path.exists():
                    raise damage_error(LEDGER, self.where, path.name)

    def _require_format(self, number: int) -> None:
        if number > FORMAT:
            raise NewerFormatError(
                f"The lake at {self.where} was created by a newer pfspark (format {number}; this version supports "
                f"{FORMAT}). Upgrade pfspark."
            )

    def _row_as_of(self, as_of: int | datetime, org: str | None, last: LedgerRow) -> LedgerRow:
        if isinstance(as_of, datetime):
            time = as_of if as_of.tzinfo else as_of.replace(tzinfo=UTC)
            marker = last.digest, time, org  # one command resolves its time repeatedly
            number = self.cached(LEDGER, "round at", marker, lambda: ledger_scans.round_at(self.read_ledger(), time, org))
            if number is None:
                raise BeforeFirstRoundError(
                    f"The lake at {self.where} has no round at or before {as_of:%Y-%m-%dT%H:%M:%SZ}. Choose a later time."
                )
        else:
            number = int(as_of)
        row = last if number == last.round else ledger_queries.row_of(self, number) if 1 <= number < BIGINT_LIMIT else None
        if isinstance(as_of, RoundToken) and not (row and row.digest.startswith(as_of.digest)):
            raise UsageError(
                f"The lake at {self.where} has no round {TEMPLATE % (as_of, as_of.digest)}: it was restored from a backup, or "
                "the token is that of another lake. Empty the copy that you keep current, and load it again with since=0."
            )
        if row is None:
            raise LakeError(f"The lake at {self.where} has no round {as_of}. Choose a round from 1 to {last.round}.")
        return row

    def _past_snapshot(self, row: LedgerRow, latest: LedgerSummary) -> Snapshot:
        if row.round == latest.first_round - 1:  # the same rows, at the table versions of this lake
            return self.snapshot(latest.first_round)
        if row.round < latest.first_round:
            raise LakeError(
                f"Round {row.round} of {self.where} cannot be read: the lake is a backup that has no history before round "
                f"{latest.first_round - 1}. Choose a later round."
            )
        summary = latest if row.round == latest.round else ledger_queries.summary_at(self, row)
        return Snapshot(self, row, summary, {name: row.versions[name] for name in USER_TABLES}, is_past=True)

    def recent_snapshot(self) -> Snapshot:
        """Return the last result of `snapshot()` if a new one would take a query. Rounds may have been committed since."""
        return self._last_snapshot or self.snapshot()

    def damaged_log_files(self, name: str) -> list[str]:
        """Return the missing or corrupt log files of a table. A state table is not expected until the ledger pins it."""
        files = super().damaged_log_files(name)
        if not files or name not in STATE_TABLES:
            return files
        try:
            return files if name in self.snapshot().row.versions else []
        except LakeError:  # the format is unknown, and the damage to the ledger is reported for that table
            return []

    def read(self, name: str, as_of: AsOf = None, org: str | None = None) -> DataFrame:
        """Return the committed rows of a table, at the latest round or `as_of` a round or time (see `snapshot`)."""
        return self.snapshot(as_of, org).read(name)

    @contextlib.contextmanager
    def writing(self, purpose: Purpose = Purpose.ROUNDS) -> Iterator[LedgerWriter]:
        """Hold the lake's writer role for the duration of the block."""
        writer = LedgerWriter(self, self.snapshot, purpose)
        try:
            yield writer
        finally:
            writer.close()
