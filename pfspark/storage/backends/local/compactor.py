"""Compact and vacuum local tables with delta-rs."""

from __future__ import annotations

import contextlib
import sys
from datetime import timedelta
from pathlib import Path

import pyarrow.compute as pc

from pfspark.config import presence
from pfspark.spark.data import limits
from pfspark.storage.backends.local.location import DirectoryLocation
from pfspark.storage.backends.spark.commits import Commits
from pfspark.storage.backends.spark.compactor import SparkCompactor, age_of
from pfspark.storage.backends.spark.log import SparkLog
from pfspark.storage.backends.spark.reader import DriverReader
from pfspark.storage.backends.spark.settings import TableSettings
from pfspark.storage.backends.spark.writer import SparkWriter
from pfspark.storage.backends.table_rows import has_bodies
from pfspark.storage.delta import delta_rs
from pfspark.storage.recovery import log_files
from pfspark.storage.rounds.ledger import LEDGER, ROUND_TABLES

MAX_LEDGER_FILES = 50
"""Count of small ledger files that triggers compaction. Compacting all tables takes half a second."""


class LocalCompactor(SparkCompactor):
    """Compacts a table when it has many small files. Spark takes over where delta-rs cannot."""

    def __init__(
        self, location: DirectoryLocation, commits: Commits, settings: TableSettings, writer: SparkWriter, driver: DriverReader,
        log: SparkLog,
    ) -> None:  # fmt: skip
        super().__init__(location, commits, settings, writer)
        self._directory, self._driver, self._log = location, driver, log

    def _optimize_and_vacuum(self, name: str, optimize: bool) -> bool:
        if optimize and self._fits_in_one_row_group(name) and self._with_delta_rs(name, optimize=True):
            return True
        return super()._optimize_and_vacuum(name, optimize)

    def _vacuum(self, name: str) -> bool:
        return self._with_delta_rs(name, optimize=False) or super()._vacuum(name)

    def _with_delta_rs(self, name: str, *, optimize: bool) -> bool:
        table_dir = self._directory.delta_rs_path(name)
        return table_dir is not None and delta_rs.optimize_and_vacuum(
            table_dir, optimize=optimize, before_vacuum=lambda: self._commits.sync(name)
        )

    def _expired_files(self, name: str) -> set[str]:
        """Include the files that only the log shows to be expired. `VACUUM` spares one that a copy or a clock has dated later."""
        table_dir = self._directory.delta_rs_path(name)
        listed = delta_rs.expired_files(table_dir) if table_dir else None
        retention = self._log.properties(name).get("delta.deletedFileRetentionDuration", "1 week")
        logged = log_files.expired_data_files(self._directory.path / name, retention)
        return logged | (super()._expired_files(name) if listed is None else listed)

    def oldest_deletion(self, name: str) -> timedelta | None:
        """Return the age of the oldest removal of a file whose statistics a table's log may still have, or None without any."""
        seconds = log_files.oldest_removal(self._directory.path / name)
        return None if seconds is None else age_of(seconds)

    def let_log_expire(self, name: str, retention: timedelta) -> None:
        """Write a checkpoint if a table's log has any removal. After the `retention`, the log before it is deleted."""
        if self.oldest_deletion(name) is None:
            return
        with self._commits.lock(name), self._commits.durable(name):
            is_written = (table_dir := self._directory.delta_rs_path(name)) and delta_rs.write_checkpoint(table_dir)
        if not is_written:
            super().let_log_expire(name, retention)

    def compact_by_file_count(self) -> None:
        """Compact the ledger, round tables and bodies once the ledger has many files.

        Each round adds one file to the ledger and to most other tables, so the ledger's file count represents them all. A lookup
        across 2,000 files takes seconds, and every pull reads the bodies of a small lake.
        """
        if (table_dir := self._directory.delta_rs_path(LEDGER)) and _has_many_files(table_dir):
            with self._directory.threads() as threads:
                folders = [table_dir.parent / name for name in (LEDGER, *ROUND_TABLES, "content")]
                list(threads.map(self._compact, filter(presence.is_dir, folders)))  # older formats have fewer tables

    def compact_by_round(self, round: int) -> None:
        """Do nothing, because `compact_by_file_count` compacts the ledger."""

    def compact_before_append(self, name: str) -> None:
        """Compact a table to which a sync makes many small appends, if it has many files. Its readers open every file."""
        if (table_dir := self._directory.delta_rs_path(name)) is None:
            super().compact_before_append(name)
        elif _has_many_files(table_dir):
            self._compact(table_dir)

    def _compact(self, table_dir: Path) -> None:
        name = table_dir.name
        if not self._fits_in_one_row_group(name):
            return
        self._settings.add_missing(name)
        with contextlib.nullcontext() if name == LEDGER else self._commits.lock(name), self._commits.durable(name):
            delta_rs.compact(table_dir)

    def _fits_in_one_row_group(self, name: str) -> bool:
        """Return whether Spark could still read the table if delta-rs compacted it, which merges row groups of any size."""
        if not has_bodies(name):
            return True
        is_small = self._driver.is_within(name, None, sys.maxsize, 2 * limits.MAX_BYTES)
        sizes = self._driver.arrow(name, columns=["size"]) if is_small else None
        return sizes is not None and pc.sum(sizes["size"], min_count=0).as_py() <= limits.MAX_BYTES


def _has_many_files(table_dir: Path) -> bool:
    return delta_rs.file_count(table_dir, delta_rs.SMALL_SIZE) > MAX_LEDGER_FILES
