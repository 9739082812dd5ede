"""Prepare, clean up and copy the directories of local tables."""

from __future__ import annotations

import os
import shutil
from collections.abc import Callable, Iterable, Mapping
from pathlib import Path

from pfspark.config import file_modes, presence
from pfspark.errors import LakeError
from pfspark.model.schemas import KEY_TABLES, TABLES
from pfspark.storage import disk_space
from pfspark.storage.backends.spark.files import Files, Occupancy
from pfspark.storage.backends.spark.location import Location
from pfspark.storage.backends.spark.log import SparkLog
from pfspark.storage.backup.backup_files import FileCopy, read_manifest
from pfspark.storage.delta import delta_log
from pfspark.storage.delta.delta_log import LOG
from pfspark.storage.failures import damage_error
from pfspark.storage.recovery import log_files, torn_commits
from pfspark.storage.rounds.ledger import LEDGER, LedgerRow
from pfspark.storage.sidecars import sidecar_files


class LocalFiles(Files):
    """The files in the directory of a lake."""

    def __init__(self, path: Path, log: SparkLog) -> None:
        self._path, self._log = path, log

    def discard_interrupted_init(self) -> None:
        """Remove the incomplete commits and the half-created tables of a lake that has no data."""
        torn_commits.discard(self._path, TABLES if self._is_unused() else ())
        for name in TABLES:
            _clear_half_created(self._path / name)

    def prepare_for_lake(self, location: Location) -> None:
        """Create the directory for a new lake, or close an empty one to other users.

        Raises:
            LakeError: If it has other files, or tables that lost their ledger.
            RefusedError: If it admits other users, and its mode cannot be changed.
        """
        if not self._is_unused():
            raise damage_error(LEDGER, location.where, LOG)
        try:
            location.create()
            foreign_files = sorted({*os.listdir(self._path)} - {*TABLES} - sidecar_files.NAMES)
        except OSError as error:
            raise LakeError(f"Cannot create a lake at {self._path}: {error.strerror}. Choose a writable directory.") from error
        if foreign_files:
            raise LakeError(
                f"Directory {self._path} is not empty (it contains {foreign_files[0]!r}). Choose a new or empty directory."
            )
        file_modes.require_private(self._path)

    def _is_unused(self) -> bool:
        """Return whether no table has data. Uncommitted data of the ledger only means an interrupted `init`."""
        files = (each for name in TABLES if name != LEDGER for each in presence.entries(self._path / name))
        return not any(each.suffix == ".parquet" for each in files)

    def discard_torn_commits(self, names: Iterable[str]) -> None:
        """Set aside the commits to some tables that a power failure left incomplete."""
        torn_commits.discard(self._path, names)

    def make_room(self, name: str) -> Occupancy:
        """Remove a directory that has neither a commit nor data, and return what then has its name."""
        _clear_half_created(table_dir := self._path / name)
        if not presence.exists(table_dir):
            return Occupancy.FREE
        return Occupancy.UNKNOWN if presence.is_dir(table_dir / LOG) else Occupancy.OTHER_DATA

    def occupancy(self, name: str) -> Occupancy:
        """Return what has the name of a table. A directory that has neither a commit nor data is free."""
        if delta_log.latest_version(table_dir := self._path / name) is not None:
            return Occupancy.UNKNOWN
        files = (each for each in presence.files_below(table_dir) if each.parent.name != LOG)
        return Occupancy.OTHER_DATA if presence.is_file(table_dir) or any(files) else Occupancy.FREE

    def lacks(self, name: str) -> bool:
        """Return whether the directory has no entry of this name."""
        return not presence.exists(self._path / name)

    def shortage(self, size: int) -> str | None:
        """Explain why bodies of this size do not fit on the lake's disk together with its reserve, or return None."""
        if not size:
            return None
        needed = size + disk_space.LAKE_RESERVE
        return disk_space.shortage(self._path / "content", needed, f"the disk of the lake at {self._path}")

    def clean_logs(self, pinned: Callable[[], Mapping[str, int]]) -> None:
        """Delete the expired log files that no `pinned` version needs, and the abandoned temporary files of these tables."""
        for name, version in pinned().items():
            retention = self._log.properties(name).get("delta.logRetentionDuration", "30 days")
            log_files.remove_expired(self._path / name, retention, version)
            log_files.remove_staging_files(self._path / name)

    def remove_old_snapshots(self) -> None:
        """Remove the files with the state snapshots of format 3."""
        shutil.rmtree(self._path / sidecar_files.BASE_FILES, ignore_errors=True)
        for file in self._path.glob(f"{sidecar_files.BASE}*"):
            file.unlink(missing_ok=True)

    def set_aside_values(self) -> str | None:
        """Return a directory to which a repair has moved files of `content` or of the `KEY_TABLES`, if there is one."""
        with_keys = (each for name in KEY_TABLES for each in sorted((self._path / sidecar_files.DAMAGED).glob(f"*-{name}")))
        directories = self._path / "content" / sidecar_files.DAMAGED, *with_keys
        return next((str(each) for each in directories if any(each.glob("*"))), None)

    def is_unused_backup(self, last: LedgerRow) -> bool:
        """Return whether a lake with this last ledger row is a backup in which no round has run."""
        manifest = read_manifest(self._path)
        return super().is_unused_backup(last) or (manifest is not None and manifest.digest == last.digest)

    def backup_round(self, first_round: int) -> int:
        """Return the last round of the backup that this lake is or was, or 0."""
        manifest = read_manifest(self._path)
        return manifest.round if manifest else super().backup_round(first_round)

    def copy_into(self, target: Files) -> FileCopy | None:
        """Return the copy of these files into another location, or None if that takes no files."""
        return FileCopy(self._path, target._path) if isinstance(target, LocalFiles) else None


def _clear_half_created(table_dir: Path) -> None:
    """Remove a table directory that has neither a commit nor data. delta-rs stages a commit as `NAME.json#N`."""
    if delta_log.synced_version(table_dir) >= 0:  # saves listing a table that is in use
        return
    files = presence.files_below(table_dir)
    if presence.is_dir(table_dir) and all(
        file.parent.name == LOG and (delta_log.is_ignorable(file) or "#" in file.suffix) for file in files
    ):
        shutil.rmtree(table_dir)
