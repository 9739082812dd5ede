"""What the Delta logs say about the tables, as Spark statements report it: versions, history, properties and columns."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from enum import Enum, auto
from pathlib import Path

from pfspark.spark import connect
from pfspark.spark.runtime.quiet_logging import suppress_error_logs
from pfspark.storage.backends.memory import Memory
from pfspark.storage.backends.spark.location import Location
from pfspark.storage.delta.history import Commit, is_append_only, is_maintenance, last_commits, overwrites
from pfspark.storage.failures import SPARK_ERRORS, is_missing, read_error
from pfspark.storage.sidecars.locks import UNKNOWN_VERSION


class LookupCost(Enum):
    """What it takes to find the latest version of a table."""

    LISTING = auto()
    """A listing of a local directory."""
    ROUND_TRIPS = auto()
    """Some round trips to a mounted file system."""
    REQUESTS = auto()
    """A query of a catalog, or billed requests to an object store."""


class SparkLog:
    """Looks up the metadata of tables, and remembers it while they are known to be unchanged."""

    lookup_cost = LookupCost.REQUESTS
    reuses_versions = False
    """Whether a version number can come to stand for other rows, because a repair removes commits."""

    def __init__(self, location: Location) -> None:
        self.memory = Memory()
        self._location = location
        self._last_commits: dict[str, Commit] = {}
        """The commit that `version` last found for each table."""

    def change_marker(self, name: str) -> object:
        """Return a value that changes with each commit to a table, or None if that takes a query."""
        return None

    def forget_files(self) -> None:
        """Make later reads open every file again. Spark always does."""

    def unless_changed[T](self, name: str, subject: str, query: Callable[[], T]) -> T:
        """Run a query on a table, or return the last result for this `subject` if the table is known to be unchanged."""
        marker = self.change_marker(name)
        return query() if marker is None else self.memory.cached(name, subject, marker, query)

    def version(self, table: str) -> int:
        """Return the latest version of a table."""
        return self._query_versions([table])[table]

    def last_seen_version(self, table: str) -> int:
        """Return the result of the last query for a table's version, or look it up if there was none."""
        return int(commit["version"]) if (commit := self._last_commits.get(table)) else self.version(table)

    def versions(self, names: Iterable[str]) -> dict[str, int]:
        """Return the latest version of each table."""
        table_names = list(names)
        if table_names and self._combines_lookups():
            return self._query_versions(table_names)
        with self._location.threads() as threads:
            return dict(zip(table_names, threads.map(self.version, table_names), strict=True))

    def _combines_lookups(self) -> bool:
        return connect.accepts_subplans(self._location.spark)

    def _query_versions(self, names: Sequence[str]) -> dict[str, int]:
        def query() -> dict[str, int]:
            commits = {commit["name"]: commit for commit in last_commits(self._location.spark, self._location.name, names, 1)}
            self._last_commits.update(commits)
            return {name: commit["version"] for name, commit in commits.items()}

        return self.memory.known_commits.observing(query)

    def commits(self, name: str, since: int, latest: int | None = None) -> Sequence[Commit]:
        """Return the commits of a table after version `since`. `latest` is a version that the caller has just read."""
        count = (self.version(name) if latest is None else latest) - since
        if count == 1 and (last := self._last_commits.get(name)) and last["version"] == since + 1:
            return [last]
        while count > 0:
            commits = self._read_last_commits(name, count)
            needed = max(commit["version"] for commit in commits) - since
            if needed <= count:  # otherwise concurrent commits have displaced the oldest ones
                return [commit for commit in commits if commit["version"] > since]
            count = 2 * needed
        return []

    def _read_last_commits(self, name: str, count: int) -> Sequence[Commit]:
        return last_commits(self._location.spark, self._location.name, [name], count)

    def last_equivalent_version(self, name: str, version: int) -> int:
        """Return the latest version that differs from this one only by maintenance commits."""
        return _last_consecutive_version(self.commits(name, version), version, is_maintenance)

    def last_append(self, name: str, version: int) -> int:
        """Return the newest version that differs from this one only by appends and compaction."""
        return _last_consecutive_version(self.commits(name, version), version, is_append_only)

    def maintenance_commits(self, name: str, after: int, last: int) -> int:
        """Count the commits after one version, up to another, that the history shows to leave the rows unchanged."""
        return sum(commit["version"] <= last and is_maintenance(commit) for commit in self.commits(name, after, last))

    def was_rewritten(self, name: str, since: int) -> bool:
        """Return whether a table was overwritten, as compaction does, after version `since`."""
        return any(map(overwrites, self.commits(name, since)))

    def properties(self, name: str) -> dict[str, str]:
        """Return the properties of a table. Raise `LakeError` if it cannot be read."""
        try:
            shown = self._location.spark.sql(f"SHOW TBLPROPERTIES {self._location.name(name)}").collect()
        except SPARK_ERRORS as error:
            raise read_error(self._location.where, name, error) from error
        return {row["key"]: row["value"] for row in shown}

    def columns(self, name: str) -> tuple[str, ...]:
        """Return the columns of a table, or nothing if it does not exist."""
        try:
            with suppress_error_logs():
                return tuple(self._location.spark.sql(f"SELECT * FROM {self._location.name(name)}").columns)
        except SPARK_ERRORS as error:
            if is_missing(error):
                return ()
            raise read_error(self._location.where, name, error) from error

    def exists(self, name: str) -> bool:
        """Return whether a table of this name exists, whatever its columns."""
        return bool(self.columns(name))


class LogChecks:
    """Checks of the logs that need their files. Spark makes its own whenever it reads a table, so these find nothing."""

    def was_never_written(self, name: str) -> bool:
        """Return whether it is known without a query that a table has never had a commit."""
        return False

    def shows_absence(self, error: Exception) -> bool:
        """Return whether Spark's failure to read the ledger means that there is none."""
        return is_missing(error)

    def require_intact(self, name: str, pinned: int = UNKNOWN_VERSION) -> None:
        """Raise `DamageError` if a table has lost a commit, or ends before its `pinned` version."""

    def damaged_files(self, name: str) -> list[str]:
        """Return the missing or corrupt log files of a table."""
        return []

    def explain_read_failure(self, name: str, error: Exception) -> None:
        """Raise `DamageError` if Spark's failure to open a table is due to its log."""

    def last_committed_round(self) -> int | None:
        """Return the last round that the ledger's log records as a transaction, if that is known."""
        return None

    def ledger_files(self) -> tuple[Sequence[Path], int]:
        """Return the data files of the ledger that must exist, and the highest lake format that its statistics show."""
        return (), 0


def _last_consecutive_version(commits: Iterable[Commit], version: int, accepts: Callable[[Commit], bool]) -> int:
    accepted = {commit["version"] for commit in commits if accepts(commit)}
    while version + 1 in accepted:
        version += 1
    return version
