"""Find and discard the damaged files of local tables."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from pathlib import Path

from pfspark.config import presence
from pfspark.model.schemas import OPTIONAL_TABLES, TABLES
from pfspark.storage.backends.local.location import DirectoryLocation
from pfspark.storage.backends.spark.log import LogChecks, SparkLog
from pfspark.storage.backends.spark.reader import SparkReader
from pfspark.storage.backends.spark.recovery import Discardable, Recovery
from pfspark.storage.backup import backup_files
from pfspark.storage.delta.delta_log import Log, synced_version
from pfspark.storage.recovery import damage, file_repair, log_files, torn_commits
from pfspark.storage.recovery.damage import Damage
from pfspark.storage.recovery.file_repair import FileRepair
from pfspark.storage.rounds.ledger import LEDGER, LedgerRow
from pfspark.storage.sidecars.locks import UNKNOWN_VERSION, append_lock, recorded_ledger_version


class LocalRecovery(Recovery):
    """Recovery from power failures and from lost or corrupt files."""

    def __init__(self, location: DirectoryLocation, log: SparkLog, checks: LogChecks, reader: SparkReader) -> None:
        super().__init__(location, log)
        self._path, self._checks, self._reader = location.path, checks, reader

    def recover_lake(self, last_row: Callable[[], LedgerRow]) -> None:
        """Finish an interrupted backup into the lake, and set aside the commits that a power failure left incomplete."""
        lake = self._path
        backup_files.publish(lake)
        torn_commits.discard(lake, OPTIONAL_TABLES)
        # A writer starts a ledger commit only after the previous one is on disk.
        torn_commits.discard(lake, [LEDGER], lambda _: max(recorded_ledger_version(lake), Log.tail(lake / LEDGER).latest - 1, 0))
        if not self._checks.damaged_files(LEDGER):  # otherwise it is unknown which versions are pinned
            names = (name for name in TABLES if name != LEDGER)
            torn_commits.discard(lake, names, lambda name: last_row().versions.get(name, UNKNOWN_VERSION))

    def recover_synced_tables(self, names: Iterable[str]) -> None:
        """Set aside the commits that a power failure left incomplete, in those of the tables that pfspark has synced.

        This must not touch unrelated data, because a shallow clone would count as incomplete. A lake is left alone too.
        """
        if not presence.exists(self._path / LEDGER):
            torn_commits.discard(self._path, [name for name in names if synced_version(self._path / name) >= 0])

    def damage_before_round(self, row: LedgerRow) -> Sequence[Damage]:
        """Return the missing or incomplete files under a ledger row, and a later commit of the ledger that is lost."""
        return [*damage.find(self._path, row), *filter(None, [damage.lost_ledger_commit(self._path, row)])]

    def damaged_files(self, last_row: Callable[[], LedgerRow], optional_tables: Callable[[], Sequence[str]]) -> list[Damage]:
        """Return the damaged files of the last round and of the optional tables. Another process may be writing."""
        row = last_row()
        lost = damage.lost_ledger_commit(self._path, row)
        found = damage.find(self._path, row, optional_tables())
        return [*found, *([lost] if lost and self._reader.last_round() == row.round else [])]

    def first_damaged_file(self, name: str) -> str | None:
        """Return a missing or corrupt file of a table, if any."""
        return next((each.file for each in file_repair.damaged_files(self._path, name)), None)

    def plan_repair(self) -> FileRepair | None:
        """Return the repair of the damaged files, or None if none is found."""
        return repair if (repair := file_repair.plan(self._path)).damaged else None

    def content_files(self) -> dict[str, Path]:
        """Return the data files of the latest version of `content`, by their name in the log."""
        log = Log.tail(self._path / "content")
        return {name: log.table / name for name in log.data_files(log.latest)}

    @property
    def directory(self) -> Path:
        """The directory of the lake."""
        return self._path

    def discardable(self, file: str) -> Discardable:
        """Return that the commits from the damaged one on can be removed."""
        return Discardable.LATEST_WRITES

    def discard(self, name: str) -> None:
        """Roll a damaged optional table back to its last intact version if that is known, and otherwise set it aside."""
        with append_lock(self._path):
            table = self._path / name
            # If only Spark finds the damage, as by a checksum, no version is known to be intact.
            is_located = file_repair.damaged_files(self._path, name)
            if is_located and (version := file_repair.last_intact_version(self._path, name)) is not None:
                log_files.truncate(table, version)
            else:
                log_files.set_aside(table, [table])
