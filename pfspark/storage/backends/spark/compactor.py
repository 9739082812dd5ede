"""Merge the small files of tables with `OPTIMIZE`, and delete unused ones with `VACUUM`. Rows and history are unchanged."""

from __future__ import annotations

import logging
import time
from collections import Counter
from datetime import timedelta
from itertools import pairwise
from typing import Any, NamedTuple

from pyspark.sql import Column
from pyspark.sql import functions as F

from pfspark.errors import LakeError
from pfspark.spark.runtime.tuning import optimizing_small_files
from pfspark.storage.backends.spark.commits import Commits
from pfspark.storage.backends.spark.location import Location
from pfspark.storage.backends.spark.settings import TableSettings
from pfspark.storage.backends.spark.writer import SparkWriter
from pfspark.storage.delta import delta_log, delta_rs
from pfspark.storage.failures import SPARK_ERRORS, is_blocked_by_catalog, read_error
from pfspark.storage.rounds.ledger import LEDGER

logger = logging.getLogger(__name__)

REMOTE_COMPACTION_ROUNDS = 100
"""The rounds or appends between two compactions. Counting a table's files would take a query."""
OPTIMIZED_FILE_SIZE = 64 << 20
"""The largest file that Spark's compaction writes. The deletion of one body rewrites its whole file."""
MAX_LISTED_FILES = 1_000
"""The most files that `VACUUM ... DRY RUN` returns."""
LOG_GRACE = timedelta(days=2)
"""How long the regular checkpoints get to clean an expired log. Delta rounds the retention up to the start of a day."""


def age_of(seconds: float) -> timedelta:
    """Return the time since a Unix time of a Delta log."""
    return timedelta(seconds=max(0, time.time() - seconds))


class LoggedVacuum(NamedTuple):
    """A `VACUUM` in a table's history: how long ago it began, and how many of the files that it had listed it has not deleted."""

    age: timedelta
    undeleted: int


class SparkCompactor:
    """Compacts tables with Spark, after a fixed number of commits."""

    def __init__(self, location: Location, commits: Commits, settings: TableSettings, writer: SparkWriter) -> None:
        self._location, self._commits, self._settings, self._writer = location, commits, settings, writer
        self._appends = Counter[str]()

    def optimize_and_vacuum(self, name: str, *, optimize: bool = True) -> bool:
        """Compact and vacuum a table. Return False if a step was skipped because only the table's catalog may run it."""
        self._settings.add_missing(name)
        with self._commits.lock(name), self._commits.durable(name):
            return self._optimize_and_vacuum(name, optimize)

    def _optimize_and_vacuum(self, name: str, optimize: bool) -> bool:
        is_optimized = not optimize or self._optimize(name)
        return self._vacuum(name) and is_optimized

    def _optimize(self, name: str) -> bool:
        with optimizing_small_files(self._location.spark, delta_rs.LARGE_FILE_SIZE, OPTIMIZED_FILE_SIZE):
            return self._run_unless_managed("OPTIMIZE", name)

    def _vacuum(self, name: str) -> bool:
        return self._run_unless_managed("VACUUM", name)

    def undeleted_files(self, name: str) -> list[str]:
        """List a table that was just vacuumed, and return the data files that should be gone.

        Spark's `VACUUM` reports success even if it could not delete a file.
        """
        if not (listed := self._expired_files(name)):
            return []
        with self._commits.lock(name), self._commits.durable(name):
            self._vacuum(name)  # their retention may only just have ended
        remaining = self._expired_files(name)
        return sorted(remaining if len(remaining) >= MAX_LISTED_FILES else remaining & listed)

    def _expired_files(self, name: str) -> set[str]:
        """Return the names of the data files in a table's directory that no version within its retention has."""
        try:
            listed = self._location.spark.sql(f"VACUUM {self._location.name(name)} FULL DRY RUN").collect()
        except SPARK_ERRORS as error:
            raise read_error(self._location.where, name, error) from error
        return {file for (path,) in listed if ".parquet" in (file := path.rpartition("/")[2])}

    def last_vacuum(self, name: str) -> LoggedVacuum | None:
        """Return the last `VACUUM` of a table that has ended, whoever has run it, or None if the history shows none."""
        commits = self._logged(name, F.col("operation").isin("VACUUM START", "VACUUM END"), F.desc("version"), 3)
        for end, start in pairwise(commits):
            if (start["operation"], end["operation"]) == ("VACUUM START", "VACUUM END"):
                listed, deleted = (start["metrics"] or {}).get("numFilesToDelete"), (end["metrics"] or {}).get("numDeletedFiles")
                age = age_of(start["seconds"])
                return None if listed is None or deleted is None else LoggedVacuum(age, max(0, int(listed) - int(deleted)))
        return None

    def oldest_deletion(self, name: str) -> timedelta | None:
        """Return the age of the oldest deletion of rows whose statistics a table's log may still have, or None if it has none."""
        commits = self._logged(name, F.col("operation").isin("DELETE", "MERGE"), F.asc("version"), 1)
        return age_of(commits[0]["seconds"]) if commits else None

    def let_log_expire(self, name: str, retention: timedelta) -> None:
        """Write a checkpoint if deletions stay in a table's log beyond its `retention`. Delta cleans a log only then.

        No statement writes one, but a commit does if the table asks for one after each. Other writers then repeat their commits.
        """
        if (age := self.oldest_deletion(name)) is not None and age - LOG_GRACE > retention:
            for interval in 1, delta_log.CHECKPOINT_INTERVAL:
                self._settings.update(name, {"delta.checkpointInterval": str(interval)})

    def _logged(self, name: str, condition: Column, order: Column, count: int) -> list[Any]:
        """Return the `operation`, the `metrics` and the Unix time in `seconds` of the first matching commits in some order."""
        columns = "operation", "operationMetrics AS metrics", "unix_seconds(timestamp) AS seconds"
        try:
            history = self._location.spark.sql(f"DESCRIBE HISTORY {self._location.name(name)}").where(condition)
            return history.orderBy(order).limit(count).selectExpr(*columns).collect()
        except SPARK_ERRORS as error:
            raise read_error(self._location.where, name, error) from error

    def purge_deleted_rows(self, name: str) -> bool:
        """Rewrite the files in which deletion vectors only hide rows. Return False if only the table's catalog may do that."""
        with self._commits.lock(name), self._commits.durable(name):
            return self._run_unless_managed("REORG TABLE", name, " APPLY (PURGE)")

    def _run_unless_managed(self, statement: str, name: str, clause: str = "") -> bool:
        try:
            self._writer.modify(name, self._location.spark, f"{statement} {self._location.name(name)}{clause}")
        except LakeError as error:
            if not is_blocked_by_catalog(error.__cause__):
                raise
            logger.info("Skipping %s of the catalog-managed table %s: %r", statement, name, error.__cause__)
            return False
        return True

    def compact_by_file_count(self) -> None:
        """Compact the tables that rounds write if they have many files, and if counting these is cheap."""

    def compact_by_round(self, round: int) -> None:
        """Compact the ledger every so many rounds, unless `compact_by_file_count` does it. Each round adds a file to it."""
        if round >= REMOTE_COMPACTION_ROUNDS and round % REMOTE_COMPACTION_ROUNDS < 2:  # a new writer skips one number
            self._try_optimize(LEDGER)

    def compact_before_append(self, name: str) -> None:
        """Compact a table to which a sync makes many small appends, if that is due. Its readers open every file."""
        self._appends[name] += 1
        if self._appends[name] % REMOTE_COMPACTION_ROUNDS == 0:
            with self._commits.lock(name):
                self._try_optimize(name)

    def _try_optimize(self, name: str) -> None:
        try:
            self._optimize(name)
        except LakeError as error:
            logger.info("Leaving the compaction of %s to maintenance: %s", name, error)
