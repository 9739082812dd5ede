"""Copy the files of a local lake into a backup directory. The copy keeps the table versions, and so the history.

New data files are copied first, and are invisible without their log files. Those are staged, and one rename commits them all.
Whoever opens the backup next moves them into place, so an interruption leaves either the previous backup or the new one.

A file that is new, or that the last round needs, is compared by size and copied again if it is incomplete. Files that only the
retained history needs are compared by name, because a busy lake has about a million.
"""

from __future__ import annotations

import json
import logging
import os
import re
import shutil
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import NamedTuple

from pfspark.config import file_modes, presence
from pfspark.errors import LakeError
from pfspark.model.schemas import OPTIONAL_TABLES
from pfspark.storage.delta.delta_log import LAST_CHECKPOINT, LOG, SYNCED, Log, hinted_checkpoint, list_names, read_commit, size_of
from pfspark.storage.recovery import durability
from pfspark.storage.rounds.ledger import LEDGER
from pfspark.storage.sidecars.locks import UNKNOWN_VERSION, append_lock
from pfspark.storage.sidecars.sidecar_files import APPEND_LOCK, BACKUP, BACKUP_READY, BACKUP_STAGED, WRITER_LOCK

logger = logging.getLogger(__name__)

SUBDIRECTORIES = ("_change_data", f"{LOG}/_sidecars")
"""The subdirectories of an unpartitioned table that hold files to which its log refers."""
_DATA_FILE = re.compile(r"[^._].*\.parquet|deletion_vector_.*\.bin")
_COPIED_LOG_FILE = re.compile(r"\d{20}\.(?:json|checkpoint\.(?:.*\.)?parquet)")


class Manifest(NamedTuple):
    """The content of a backup: its last round, that round's digest, and the last version of each table."""

    round: int
    digest: str
    versions: Mapping[str, int]


def read_manifest(directory: Path) -> Manifest | None:
    """Return the manifest in a directory, or None if it has no valid one."""
    with suppress(FileNotFoundError, ValueError, TypeError):
        return Manifest(**json.loads((directory / BACKUP).read_bytes()))
    return None


@dataclass(frozen=True)
class FileCopy:
    """A backup from one directory into another."""

    source: Path
    target: Path

    def prepare(self) -> bool:
        """Create the target as a new lake. Return False unless it is empty, or holds a complete or an interrupted backup."""
        names = {*os.listdir(self.target)} if presence.exists(self.target) else set()
        if names & {BACKUP, BACKUP_STAGED, BACKUP_READY}:
            return True
        if names - {WRITER_LOCK, APPEND_LOCK, "lost+found"}:
            return False
        durability.make_directory(self.target, file_modes.OWNER)
        file_modes.require_private(self.target)
        return True

    def previous(self) -> Manifest | None:
        """Return the manifest of the backup in the target, if any."""
        return read_manifest(self.target)

    def was_written_to(self, previous: Manifest | None) -> bool:
        """Return whether a table of the target has a commit that no backup wrote."""
        versions = {**dict.fromkeys((LEDGER, *OPTIONAL_TABLES), UNKNOWN_VERSION), **(previous.versions if previous else {})}
        return any(Log.tail(self.target / name).latest > version for name, version in versions.items())

    def sync_source(self, names: Iterable[str]) -> None:
        """Sync tables to disk, so that a power failure cannot take a commit from the source that the backup has."""
        for name in names:
            durability.sync_if_behind(self.source / name)

    def diverged(self, versions: Mapping[str, int], previous: Manifest) -> Iterator[str]:
        """Yield the tables of the source that lack the last commit of a backup, as far as their logs still reach back."""
        for name, version in previous.versions.items():
            ours, theirs = read_commit(self.source / name, version), read_commit(self.target / name, version)
            if versions.get(name, UNKNOWN_VERSION) < version or (ours and theirs and ours != theirs):
                yield name

    def remove_table(self, name: str) -> None:
        """Remove an optional table from the target in one step. `write` deletes its files."""
        durability.make_directory(staged := self.target / BACKUP_STAGED)
        if presence.exists(self.target / name):
            shutil.rmtree(staged / name, ignore_errors=True)
            (self.target / name).rename(staged / name)
            durability.flush([self.target])

    def write(self, manifest: Manifest, previous: Manifest | None) -> list[int] | None:
        """Copy and commit a backup, and return the sizes of its new files. Return None if the target `was_written_to`."""
        sizes = stage(self.source, self.target, manifest)
        with append_lock(self.target):
            if self.was_written_to(previous):
                return None
            commit(self.target)
        publish(self.target)
        return sizes

    def prune(self, manifest: Manifest) -> None:
        """Delete the files that maintenance has removed from the source, except those that the backup's last round needs."""
        for name, version in manifest.versions.items():
            source, target = self.source / name, self.target / name
            first = int(min(filter(_COPIED_LOG_FILE.fullmatch, list_names(source / LOG)), default=str(version))[:20])
            end = f"{min(first, version) + 1:020}"
            old = Log(target, (each for each in list_names(target / LOG) if each.removeprefix(".") < end))
            oldest = old.checkpoint_before(min(first, version))
            hints = [target / LOG / LAST_CHECKPOINT] if hinted_checkpoint(target) < oldest else []
            expired = _data_files(target) - _data_files(source) - Log.reaching(target, version).data_files(version).keys()
            for path in (*hints, *old.paths(range(oldest)), *(target / each for each in expired)):
                path.unlink(missing_ok=True)


def stage(source: Path, target: Path, manifest: Manifest) -> list[int]:
    """Copy the files that the target lacks, without making them visible to its readers yet. Return their sizes.

    Raises:
        LakeError: If maintenance has removed a file in the meantime.
        OSError: If a file cannot be read or written.
    """
    staged = target / BACKUP_STAGED
    durability.make_directory(staged)
    for entry in staged.iterdir():
        shutil.rmtree(entry) if presence.is_dir(entry) else entry.unlink()
    sizes = []
    for name, version in manifest.versions.items():
        log = Log.reaching(source / name, version)
        needed = log.data_files(version)
        log_files, data_files = _log_candidates(log, target / name, version), _data_candidates(log, target / name, version)
        # Data files without a log would keep the previous backup, if it is used as a lake, from creating the table.
        data_root = staged if name in OPTIONAL_TABLES and not presence.exists(target / name) else target
        for root, files in ((staged, log_files), (data_root, sorted({*data_files, *needed}))):
            # Files never change, so a longer one in the target is the better copy.
            new = [each for each in files if (size_of(source / name / each) or 0) > (size_of(target / name / each) or 0)]
            sizes += [size for each in new if (size := _copy(source / name / each, root / name / each, staged))]
            changed = [root / name / each for each in {*map(os.path.dirname, new)}]
            durability.flush(each for path in changed for each in (path, *path.parents) if each.is_relative_to(target))
        _stage_hint(log, version, staged)
        if log.damaged_log_files(version) or any(size_of(data_root / name / each) != size for each, size in needed.items()):
            raise LakeError(f"Table `{name}` in {source} lost files during the backup. If maintenance has just run, try again.")
    (staged / BACKUP).write_text(json.dumps(manifest._asdict()), "utf-8")
    durability.flush([staged / BACKUP, staged])
    return sizes


def _log_candidates(log: Log, copy: Path, version: int) -> list[str]:
    """Return the log files up to a version that the `copy` of a table lacks, and those that are needed to read that version."""
    names = {*list_names(log.table / LOG)} - {*list_names(copy / LOG)}
    names |= {path.name for path in log.paths(range(log.checkpoint_before(version), version + 1))}
    return [f"{LOG}/{name}" for name in sorted(names) if _COPIED_LOG_FILE.fullmatch(name) and int(name[:20]) <= version]


def _data_candidates(log: Log, copy: Path, version: int) -> set[str]:
    """Return the data files that the `copy` of a table lacks, or that were perhaps copied while Spark was still writing them."""
    files, last_copied = _data_files(log.table), Log.tail(copy).latest
    if last_copied == UNKNOWN_VERSION:
        return files
    complete = {name for name in _data_files(copy) if "/" not in name}
    for commit in map(log.commit, range(last_copied + 1, version + 1)):
        if commit is None or commit.has_row_level_files:
            return files
        complete.difference_update(commit.added)
    return files - complete


def _data_files(table: Path) -> set[str]:
    nested = (f"{each}/{name}" for each in SUBDIRECTORIES for name in filter(_DATA_FILE.fullmatch, list_names(table / each)))
    return {*filter(_DATA_FILE.fullmatch, list_names(table)), *nested}


def _stage_hint(log: Log, version: int, staged: Path) -> None:
    """Copy `LAST_CHECKPOINT` if it names the backup's last checkpoint, so that reads need not examine the whole log."""
    hint, copy = Path(LOG, LAST_CHECKPOINT), staged / log.table.name
    if presence.exists(log.table / hint) and _copy(log.table / hint, copy / hint, staged):
        if hinted_checkpoint(copy) != log.checkpoint_before(version):
            (copy / hint).unlink()
        durability.flush([copy / LOG, copy])


def _copy(source: Path, destination: Path, staged: Path) -> int:
    """Copy a file under a temporary name, so that a file under its own name is complete. Return 0 if it no longer exists."""
    temporary = staged / "file.tmp"
    try:
        shutil.copyfile(source, temporary)
        with suppress(PermissionError):  # Delta measures retention by the modification time, but not every mount can set it
            shutil.copystat(source, temporary)
    except FileNotFoundError:
        logger.info("Not copying %s, which maintenance has just removed", source)
        return 0
    durability.flush([temporary])
    destination.parent.mkdir(parents=True, exist_ok=True)
    return temporary.replace(destination).stat().st_size


def commit(target: Path) -> None:
    """Make the staged backup the current one. The caller must hold the target's append lock, and then call `publish`."""
    (target / BACKUP_STAGED).rename(target / BACKUP_READY)
    durability.flush([target])


def publish(target: Path) -> None:
    """Move the log files of a committed backup into place, if there are any. The ledger comes last."""
    ready = target / BACKUP_READY
    if not presence.exists(ready):
        return
    with append_lock(target):
        if manifest := read_manifest(ready):
            for name in sorted(manifest.versions, key=lambda name: name == LEDGER):
                if not presence.exists(target / name) and presence.exists(ready / name):
                    (ready / name).rename(target / name)
                (target / name / LOG).mkdir(parents=True, exist_ok=True)
                for path in sorted(presence.entries(ready / name / LOG)):
                    path.replace(target / name / LOG / path.name)
                durability.flush([target / name / LOG, target / name, target])
                durability.record_synced(target / name, manifest.versions[name])
                durability.flush([target / name / SYNCED])  # after a long pause, the log has a gap behind the older version
            (ready / BACKUP).replace(target / BACKUP)
            durability.flush([target])
        shutil.rmtree(ready, ignore_errors=True)
