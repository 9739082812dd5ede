"""Entry point for reading and writing a lake's Delta tables, with atomic rounds.

Delta commits one table at a time, so the rows of a round are committed only by its row in the ledger `rounds`. A row is committed
if its round is in the ledger with a kind other than `opened`. A writer starts by claiming a number with an `opened` row. Anything
that a killed or slow writer has written under that number, or writes later, stays uncommitted forever.
"""

from __future__ import annotations

import contextlib
import logging
import os
from collections.abc import Iterable, Iterator
from datetime import UTC, datetime, timedelta

from pyspark.sql import DataFrame

from pfspark.config import presence
from pfspark.errors import BeforeFirstRoundError, LakeError, NewerFormatError, NoLakeError, NoPlaceError, UsageError
from pfspark.model.constants import BIGINT_LIMIT, RoundKind
from pfspark.model.round_tokens import TEMPLATE, RoundToken
from pfspark.model.schemas import STATE_TABLES, TABLES
from pfspark.spark.data.conversion import Session
from pfspark.storage import locations
from pfspark.storage.backends.backend import Backend
from pfspark.storage.backends.spark.commits import Hook
from pfspark.storage.backends.spark.log import LookupCost
from pfspark.storage.delta import table_creation
from pfspark.storage.failures import damage_error
from pfspark.storage.recovery import damage
from pfspark.storage.rounds import ledger_queries, ledger_scans
from pfspark.storage.rounds.ledger import FORMAT, LEDGER, USER_TABLES, AsOf, LedgerRow
from pfspark.storage.rounds.ledger_summary import LedgerSummary
from pfspark.storage.rounds.round_commit import LedgerWriter, Purpose
from pfspark.storage.session_checks import storage_risk
from pfspark.storage.snapshot import INITIAL_VERSION, Snapshot

logger = logging.getLogger(__name__)

POLL_INTERVAL_S = 2.0
"""Seconds between checks for new edits and directory changes when rounds run in real time."""
REMOTE_POLL_INTERVAL_S = 30.0
"""Seconds between these checks if the lake or a peer is not a directory, so that each costs billed requests or a query."""
MIN_FILE_RETENTION = timedelta(days=1)
"""Time after a round during which its files are assumed not to be vacuumed.

Delta refuses a shorter retention than the table's `delta.deletedFileRetentionDuration`, which is thirty days by default.
"""


class Tables(Backend):
    """The tables of one lake, with the ledger that determines which rows are committed."""

    _last_snapshot: Snapshot | None = None

    @classmethod
    def create(cls, spark: Session, where: str | os.PathLike[str], *, history: timedelta = timedelta(days=30)) -> Tables:
        """Create an empty lake that retains `history` for `as_of` reads.

        Raises:
            LakeError: If the location already holds a lake or other data, or is deleted when the process exits.
            RefusedError: If it is a directory that other users can read, and whose mode cannot be changed.
        """
        tables = cls(spark, where)
        table_creation.prepare_location(tables)
        if risk := storage_risk(tables.where, lambda: tables.spark):
            logger.warning("%s", risk)
        with tables.location.threads() as threads:
            is_new = dict(
                zip(TABLES, threads.map(lambda name: table_creation.create(tables, name, history), TABLES), strict=True)
            )
        tables.access.protect(TABLES)
        now = datetime.now(UTC)
        versions = {name: INITIAL_VERSION if is_new[name] else tables.log.version(name) for name in TABLES if name != LEDGER}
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

    def poll_interval_s(self, peers: Iterable[str]) -> float:
        """Return the seconds between checks of this lake and of those at the `peers` locations."""
        is_cheap = self.lists_versions_cheaply and all(map(locations.is_absolute_directory, peers))
        return POLL_INTERVAL_S if is_cheap else REMOTE_POLL_INTERVAL_S

    @property
    def lists_versions_cheaply(self) -> bool:
        """Whether a lookup of a version costs a directory listing, instead of a query or requests over a network."""
        return self.log.lookup_cost is LookupCost.LISTING

    def last_round_without_spark(self) -> int | None:
        """Return the highest round number in the ledger, or None if that takes a Spark query."""
        return self.driver.last_round()

    def recover(self) -> None:
        """Finish an interrupted backup into the lake, and set aside the commits that a power failure left incomplete."""
        self.recovery.recover_lake(lambda: self.snapshot().row)

    def damaged_files(self) -> list[damage.Damage]:
        """Return the files of the last round and the optional tables that are found to be damaged without a query."""
        return self.recovery.damaged_files(lambda: self.snapshot().row, lambda: table_creation.optional_tables(self))

    @staticmethod
    def require_lake(where: str | os.PathLike[str], *, needs_ledger: bool = True) -> None:
        """Raise `LakeError`, without starting Spark, if the location is a local directory that holds no lake.

        If `needs_ledger` is false, the directory of any one table is enough.
        """
        lake_dir = locations.local_folder(where)
        if lake_dir and not presence.exists(lake_dir):
            raise NoPlaceError(f"{lake_dir} is not a lake: the directory does not exist. Create a lake with `pfspark init`.")
        if lake_dir and needs_ledger and not presence.is_dir(lake_dir / LEDGER / "_delta_log"):
            raise NoLakeError(f"{lake_dir} is not a lake: it has no ledger. Create a lake with `pfspark init`.")
        if lake_dir and not any(presence.is_dir(lake_dir / name) for name in TABLES):
            raise NoLakeError(f"{lake_dir} is not a lake: it contains no pfspark tables. Create a lake with `pfspark init`.")

    def snapshot(self, as_of: AsOf = None, org: str | None = None) -> Snapshot:
        """Return the snapshot of the latest round, of a round number, or of the last round at or before a time.

        A time is compared with the round times of `org`, or of all organizations, so a lake that runs ahead of or behind the
        system time is queried by its own clock (`ledger_scans.round_at`).

        Raises:
            UsageError: If `as_of` is a `RoundToken` of another history.
        """
        self._check_ledger_files()
        with ledger_queries.reporting_errors(self):
            row, summary = self.log.unless_changed(LEDGER, "last round", self._read_last_round)
            if as_of is not None:
                return self._past_snapshot(self._row_as_of(as_of, org, row), summary)
        follows_maintenance = self.lists_versions_cheaply or datetime.now(UTC) - row.ended > MIN_FILE_RETENTION
        snapshot = Snapshot(self, row, summary, follows_compaction=follows_maintenance)
        if not self.lists_versions_cheaply:
            if self._last_snapshot and self._last_snapshot.row.digest != row.digest:
                # The lake may have been replaced by one that has other rows under the same table versions.
                self.log.memory.forget_rows()
            self._last_snapshot = snapshot
        return snapshot

    def _read_last_round(self) -> tuple[LedgerRow, LedgerSummary]:
        known = self._last_snapshot
        if (row := ledger_queries.last_row(self, known.row.round if known else None)) is None:
            raise NoLakeError(f"Initialization of the lake at {self.where} did not finish. Run `pfspark init` again.")
        self._require_format(row.format)
        return row, known.summary if known and known.row == row else ledger_queries.summary_at(self, row)

    def _check_ledger_files(self) -> None:
        """Check what the log shows about the rows before the last, which a snapshot does not read."""
        paths, highest_format = self.log_checks.ledger_files()
        self._require_format(highest_format)
        for path in paths:
            if not presence.exists(path):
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
            number = self.log.memory.cached(
                LEDGER, "round at", marker, lambda: ledger_scans.round_at(self.reader.read_ledger(), time, org)
            )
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

    def note_committed(self, snapshot: Snapshot) -> None:
        """Note a round that this process has just committed, so that `snapshot` does not take it for that of another lake."""
        if not self.lists_versions_cheaply:
            self._last_snapshot = Snapshot(self, snapshot.row, snapshot.summary)

    def recent_snapshot(self) -> Snapshot:
        """Return the last round that was read or noted, if a new `snapshot` would take a query. Others may have followed."""
        return self._last_snapshot or self.snapshot()

    def _expects_table(self, name: str) -> bool:
        """Return whether it is damage if a table has no log. A state table is not expected until the ledger pins it."""
        try:
            return name not in STATE_TABLES or name in self.snapshot().row.versions
        except LakeError:  # the format is unknown, and the damage to the ledger is reported for that table
            return False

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
