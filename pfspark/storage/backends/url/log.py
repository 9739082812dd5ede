"""Look up the versions and files of tables at a URL by following their logs. Spark answers whenever that fails."""

from __future__ import annotations

import logging
import time
from functools import cached_property, partial
from typing import NamedTuple

from pfspark.errors import LakeError
from pfspark.storage.backends.spark.location import Location
from pfspark.storage.backends.spark.log import SparkLog
from pfspark.storage.failures import SPARK_ERRORS, short_cause
from pfspark.storage.log_stores import may_publish_commits_late
from pfspark.storage.remote.files import DataFile, LakeFiles
from pfspark.storage.remote.log import GAP_CHECK_INTERVAL_S, FollowedLog, TableVersion
from pfspark.storage.remote.parquet import ParquetReader
from pfspark.storage.rounds.ledger import LEDGER
from pfspark.storage.sidecars.locks import UNKNOWN_VERSION

logger = logging.getLogger(__name__)


class _Check(NamedTuple):
    """The result of a full check of a log, with the `Memory.commit_attempts` before it and the time until which it is trusted."""

    version: TableVersion
    attempts: int
    expires: float


class UrlLog(SparkLog):
    """Finds that a table is unchanged with one request, where `DESCRIBE HISTORY` takes seven.

    That request looks for the next commit. The last commit is checked too after this process has written the table, every
    few minutes, and always in the ledger, which therefore shows at once that the lake has been replaced.

    If the session does not let the driver open files, as through Spark Connect, every lookup is a query.
    """

    def __init__(self, location: Location) -> None:
        super().__init__(location)
        self._parquet: ParquetReader | None = None
        self._logs: dict[str, FollowedLog] = {}
        self._checks: dict[str, _Check] = {}

    @property
    def can_follow(self) -> bool:
        """Whether the driver can open the files. Finding that out starts the session."""
        return self._location.driver_files is not None

    @property
    def parquet(self) -> ParquetReader:
        """The reader of the `data_files`. It keeps small ones, which never change."""
        parquet = self._parquet = self._parquet or ParquetReader(self._files)
        return parquet

    @property
    def _files(self) -> LakeFiles:
        assert self._location.driver_files is not None
        return self._location.driver_files

    def forget_files(self) -> None:
        """Make later reads open every file again."""
        self._parquet, self._logs, self._checks = None, {}, {}
        self.memory.forget_results()

    def change_marker(self, name: str) -> TableVersion | None:
        """Return the latest version of a table, or None if it has no commit or its log cannot be followed."""
        latest = self.latest(name)
        return latest if latest and latest.status else None

    def version(self, table: str) -> int:
        """Return the latest version of a table."""
        found = self.memory.known_commits.observing(partial(self._followed_versions, table))
        return found[table] if found else self._query_versions([table])[table]

    def _followed_versions(self, table: str) -> dict[str, int]:
        if (latest := self.change_marker(table)) is None:
            return {}
        self._last_commits.pop(table, None)
        if latest.commit:
            self._last_commits[table] = latest.commit
        return {table: latest.number}

    def columns(self, name: str) -> tuple[str, ...]:
        """Return the columns of a table, or nothing if it does not exist. A recent check of an existing table is reused."""
        recent = self._recent(name)
        if (latest := recent if recent and recent.status else self.latest(name)) is None:
            return super().columns(name)
        if latest.number == UNKNOWN_VERSION:
            return ()
        return self.memory.cached(name, "columns", latest.metadata, partial(super().columns, name))

    def data_files(self, name: str, version: int | None) -> list[DataFile] | None:
        """Return the files of a version, by default the latest, or None if only Spark can read it."""
        if not self.can_follow:
            return None
        try:
            found = self.change_marker(name) if version is None else self._log(name).at(version)
        except (LakeError, *SPARK_ERRORS) as error:
            logger.info("Cannot follow the log of table %s to version %s: %s", name, version, short_cause(error))
            return None
        return [*found.files.values()] if found and found.is_plain else None

    def latest(self, name: str) -> TableVersion | None:
        """Return the latest version of a table, or None if its log cannot be followed."""
        if not self.can_follow:
            return None
        check, attempts = self._checks.get(name), self.memory.commit_attempts[name]
        try:
            if name != LEDGER and (recent := self._recent(name)) and not self._log(name).has_commit(recent.number + 1):
                return recent
            version = self._follow(name, new_attempts=attempts - (check.attempts if check else 0))
        except (LakeError, *SPARK_ERRORS) as error:
            logger.info("Querying table %s, because its log cannot be followed: %s", name, short_cause(error))
            self.forget_files()
            return None
        if name == LEDGER and check and version.history is not check.version.history:
            self._logs, self._checks = {LEDGER: self._log(LEDGER)}, {}
        self._checks[name] = _Check(version, attempts, time.monotonic() + GAP_CHECK_INTERVAL_S)
        return version

    def _recent(self, name: str) -> TableVersion | None:
        """Return the version that the last full check has found, unless another is due."""
        check = self._checks.get(name)
        is_trusted = check and check.attempts == self.memory.commit_attempts[name] and time.monotonic() < check.expires
        return check.version if check and is_trusted else None

    def _follow(self, name: str, *, new_attempts: int) -> TableVersion:
        log = self._log(name)
        version = log.latest(likely_new=new_attempts)
        if not (new_attempts and self._may_publish_late and version.status):
            return version
        committed = self._query_versions([name])[name]  # the log store then publishes a commit that it has left unfinished
        return version if committed <= version.number else log.at(committed)

    @cached_property
    def _may_publish_late(self) -> bool:
        return may_publish_commits_late(self._location.spark, self._location.where)

    def _log(self, name: str) -> FollowedLog:
        return self._logs.setdefault(name, FollowedLog(self._files, name))
