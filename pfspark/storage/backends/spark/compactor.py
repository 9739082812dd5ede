"""Merge the small files of tables with `OPTIMIZE`, and delete unused ones with `VACUUM`. Rows and history are unchanged."""

from __future__ import annotations

import logging
from collections import Counter

from pfspark.errors import LakeError
from pfspark.spark.runtime.tuning import optimizing_small_files
from pfspark.storage.backends.spark.commits import Commits
from pfspark.storage.backends.spark.location import Location
from pfspark.storage.backends.spark.settings import TableSettings
from pfspark.storage.backends.spark.writer import SparkWriter
from pfspark.storage.delta import delta_rs
from pfspark.storage.failures import is_blocked_by_catalog
from pfspark.storage.rounds.ledger import LEDGER

logger = logging.getLogger(__name__)

REMOTE_COMPACTION_ROUNDS = 100
"""The rounds or appends between two compactions. Counting a table's files would take a query."""
OPTIMIZED_FILE_SIZE = 64 << 20
"""The largest file that Spark's compaction writes. The deletion of one body rewrites its whole file."""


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
