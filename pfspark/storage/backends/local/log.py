"""Read and check the Delta logs in a local directory without Spark."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from pathlib import Path

from pyspark.errors import PySparkException

from pfspark.storage.backends.local.location import DirectoryLocation
from pfspark.storage.backends.spark.log import LogChecks, LookupCost, SparkLog
from pfspark.storage.delta import delta_log, delta_rs, delta_rs_cache
from pfspark.storage.delta.delta_log import LOG
from pfspark.storage.delta.fallback import attempt
from pfspark.storage.delta.history import Commit
from pfspark.storage.failures import damage_error
from pfspark.storage.recovery import damage
from pfspark.storage.rounds.ledger import LEDGER, TXN_APP_ID
from pfspark.storage.sidecars.locks import UNKNOWN_VERSION


class LocalLog(SparkLog):
    """Looks up the metadata of tables in their log files."""

    lookup_cost = LookupCost.LISTING
    reuses_versions = True
    _location: DirectoryLocation

    def change_marker(self, name: str) -> object:
        """Return a value that changes with each commit to a table, or None without delta-rs."""
        if (table_dir := self._location.delta_rs_path(name)) is None:
            return None
        number = delta_log.latest_version(table_dir)
        return None if number is None else (number, delta_rs_cache.fingerprint(table_dir, number))

    def version(self, table: str) -> int:
        """Return the latest version of a table. Raise `DamageError` if it has no log."""
        newest = delta_log.latest_version(self._location.path / table)
        if newest is None:
            raise damage_error(table, self._location.where, LOG)
        return newest

    def _combines_lookups(self) -> bool:
        return False

    def _read_last_commits(self, name: str, count: int) -> Sequence[Commit]:
        logged = delta_rs.commits(table_dir, count) if (table_dir := self._location.delta_rs_path(name)) else None
        return super()._read_last_commits(name, count) if logged is None else logged

    def properties(self, name: str) -> dict[str, str]:
        """Return the properties of a table. Raise `LakeError` if neither delta-rs nor Spark can read it."""
        if table_dir := self._location.delta_rs_path(name):
            with attempt("read the properties of", table_dir), delta_rs_cache.open_table(table_dir) as table:
                return dict(table.metadata().configuration)
        return super().properties(name)

    def columns(self, name: str) -> tuple[str, ...]:
        """Return the columns of a table, or nothing if it does not exist."""
        if table_dir := self._location.delta_rs_path(name):
            with attempt("read the schema of", table_dir), delta_rs_cache.open_table(table_dir) as table:
                return tuple(field.name for field in table.schema().fields)
        return super().columns(name)

    def exists(self, name: str) -> bool:
        """Return whether a directory of this name has a commit."""
        return delta_log.latest_version(self._location.path / name) is not None


class LocalLogChecks(LogChecks):
    """Finds lost and corrupt log files. Spark and delta-rs would read a table without the rows of a lost commit."""

    def __init__(self, location: DirectoryLocation, log: SparkLog, is_expected: Callable[[str], bool]) -> None:
        """`is_expected` returns whether the absence of a table is damage."""
        self._directory, self._log, self._is_expected = location, log, is_expected
        self._intact: dict[str, tuple[int, int]] = {}
        """The modification time and the last version of each log that was found intact."""

    def was_never_written(self, name: str) -> bool:
        """Return whether a table's directory has no trace of a commit."""
        return delta_log.Log.tail(self._directory.path / name).expected < 0

    def shows_absence(self, error: Exception) -> bool:
        """Return True, because a local directory cannot be unreachable, and damage is reported before."""
        return True

    def require_intact(self, name: str, pinned: int = UNKNOWN_VERSION) -> None:
        """Raise `DamageError` if a table has lost a commit, or ends before its `pinned` version."""
        table = self._directory.path / name
        try:
            modified = (table / LOG).stat().st_mtime_ns
        except FileNotFoundError:
            raise damage_error(name, self._directory.where, LOG) from None
        checked_at, latest = self._intact.get(name, (None, UNKNOWN_VERSION))
        if checked_at == modified and latest >= pinned:  # a log is checked again only after its directory has changed
            return
        log = delta_log.Log.tail(table)
        if files := damage.damaged_log_files(log, pinned):
            raise damage_error(name, self._directory.where, files[0])
        self._intact[name] = modified, log.latest

    def damaged_files(self, name: str) -> list[str]:
        """Return the missing or corrupt log files of a table that is expected to exist."""
        files = damage.damaged_log_files(delta_log.Log.tail(self._directory.path / name))
        return files if files and self._is_expected(name) else []

    def explain_read_failure(self, name: str, error: Exception) -> None:
        """Raise `DamageError` if the log has a damaged file, or if the failure is not one that Spark has classified."""
        if (files := self.damaged_files(name)) or not isinstance(error, PySparkException):
            raise damage_error(name, self._directory.where, files[0] if files else LOG) from error

    def last_committed_round(self) -> int | None:
        """Return the last round that the ledger's log records as a transaction, or None without delta-rs."""
        return delta_rs.last_transaction(table_dir, TXN_APP_ID) if (table_dir := self._directory.delta_rs_path(LEDGER)) else None

    def ledger_files(self) -> tuple[Sequence[Path], int]:
        """Return the data files of the ledger and the highest lake format in their statistics, as far as delta-rs shows them."""
        if (table_dir := self._directory.delta_rs_path(LEDGER)) is None:
            return super().ledger_files()
        paths, highest_format = self._log.unless_changed(
            LEDGER, "files", lambda: (delta_rs.paths(table_dir), delta_rs.maximum(table_dir, None, "format"))
        )
        return paths or (), highest_format or 0
