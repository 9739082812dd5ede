"""Lock and sync the commits in a local directory, where Delta does neither."""

from __future__ import annotations

import contextlib
import os
from collections.abc import Iterable, Iterator
from contextlib import AbstractContextManager

from pfspark.config import presence
from pfspark.errors import LakeError
from pfspark.storage.backends.local.location import DirectoryLocation
from pfspark.storage.backends.spark.commits import Commits, Hook
from pfspark.storage.backends.spark.log import LogChecks, SparkLog
from pfspark.storage.delta import delta_log
from pfspark.storage.failures import is_disk_full
from pfspark.storage.recovery import durability
from pfspark.storage.rounds.ledger import ROUND_TABLES
from pfspark.storage.sidecars.locks import append_lock


class LocalCommits(Commits):
    """Takes a file lock, because Delta can lose one of two concurrent commits, and syncs a table before and after a commit."""

    def __init__(self, location: DirectoryLocation, log: SparkLog, checks: LogChecks, hook: Hook) -> None:
        super().__init__(location, log.memory, hook)
        self._path, self._log, self._checks = location.path, log, checks

    def _shared_table_lock(self, name: str) -> AbstractContextManager[object]:
        return append_lock(self._path)

    def exclusive(self, name: str) -> AbstractContextManager[None]:
        """Take no further lock, because every writer holds the table's `lock` or that of the round writer."""
        return contextlib.nullcontext()

    @contextlib.contextmanager
    def cleaning_up(self, name: str) -> Iterator[None]:
        """Delete the uncommitted files of a failed append to a user table. The caller must hold its `lock`."""
        table_dir = self._path / name
        if name in ROUND_TABLES or not presence.is_dir(table_dir / delta_log.LOG):
            yield
            return
        version, before = self._log.version(name), delta_log.last_modified(table_dir)
        try:
            yield
        except LakeError as error:
            if self._log.version(name) != version:  # committed, and failed afterwards
                raise
            orphans = delta_log.uncommitted_files(table_dir, before)
            size = sum(file.stat().st_size for file in orphans)
            for file in orphans:
                with contextlib.suppress(OSError):
                    os.truncate(file, 0)  # frees the space even if the failed writer still has the file open
                file.unlink(missing_ok=True)
            if is_disk_full(error):
                hint = f"Removed {size / 2**20:.1f} MB of partial output. Free more than that amount at {self._where}."
                raise LakeError(f"{error} {hint}") from error
            raise

    def _prepare(self, name: str) -> None:
        """Refuse a damaged log, because a lost version would be used again, and sync what other writers have committed."""
        self._checks.require_intact(name)
        durability.sync_if_behind(self._path / name)

    def sync(self, name: str) -> None:
        """Sync the commits of a table to disk."""
        durability.sync_table(self._path / name)

    def sync_other_writers(self, names: Iterable[str]) -> None:
        """Sync those of the tables that have commits which are not known to be on disk."""
        for name in names:
            durability.sync_if_behind(self._path / name)
