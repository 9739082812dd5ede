"""Scan the directories of a tree, and remember each until it is said to have changed."""

from __future__ import annotations

import json
import logging
import os
import stat
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field

from pfspark.documents.names import item_name
from pfspark.documents.walking import root_error, why_skipped
from pfspark.model import blocks
from pfspark.spark.jobs.watchdog import report_progress
from pfspark.sync.files import paths
from pfspark.sync.files.access import Access
from pfspark.sync.files.mounts import Mounts
from pfspark.sync.files.paths import MARKER, ROOT
from pfspark.sync.tree.patterns import matches

logger = logging.getLogger(__name__)


@dataclass(slots=True)
class Scan:
    """The entries of one directory that are not excluded, by name.

    Attributes:
        stamps: The stamp of each file.
        too_large: The reason for each file that exceeds the size limit.
        hidden: The reason for each other entry that cannot be synchronized. It may stand for a directory.
        subdirectories: The device of each directory.
        leftovers: The temporary entries of passes that were killed.
        access: The directory's own `Access` as JSON, if that could be read.
        is_other_root: Whether the directory is below the root and has a marker. Its entries are then left out.
        error: Why the directory could not be listed, if so.
    """

    is_mount_point: bool
    stamps: dict[str, str] = field(default_factory=dict)
    too_large: dict[str, str] = field(default_factory=dict)
    hidden: dict[str, str] = field(default_factory=dict)
    subdirectories: dict[str, int] = field(default_factory=dict)
    leftovers: set[bytes] = field(default_factory=set)
    access: str | None = None
    is_other_root: bool = False
    error: str | None = None

    @property
    def names(self) -> set[str]:
        """The files and directories."""
        return {*self.stamps, *self.subdirectories}


class Scanner:
    """The scans of one tree.

    An outdated scan only delays a change. A file is checked again before it is read, replaced or removed, and a deletion travels
    only after a scan of the whole tree.
    """

    def __init__(self, root: bytes, patterns: Sequence[str], is_lake: Callable[[bytes], bool]) -> None:
        self._root, self._patterns, self._is_lake = root, patterns, is_lake
        self._scans: dict[str, Scan] = {}
        self._changed_entries: set[str] = set()
        self._changed_directories: set[str] = set()

    def forget_entries(self, names: Iterable[str]) -> None:
        """Scan these files or subtrees again, with the directories that contain them. `ROOT` stands for the whole tree."""
        for name in names:
            self._changed_entries.add(name)
            self._changed_directories.add(name.rpartition("/")[0])

    def forget_directories(self, names: Iterable[str]) -> None:
        """Scan these directories again, without their subtrees."""
        self._changed_directories.update(names)

    @property
    def is_outdated(self) -> bool:
        """Whether anything was said to have changed since the last scan."""
        return bool(self._changed_directories)

    def scan(self, mounts: Mounts) -> dict[str, Scan]:
        """Return the scan of each directory. Raises `UsageError` if the root cannot be listed."""
        known, entries, directories = self._scans, self._changed_entries, self._changed_directories
        self._scans, self._changed_entries, self._changed_directories = {}, set(), set()
        try:
            pending = [(ROOT, self._root, os.stat(self._root).st_dev, False, ROOT in entries)]
        except OSError as error:
            raise root_error(os.fsdecode(self._root), error.strerror) from error
        scans: dict[str, Scan] = {}
        for name, path, device, is_mount_point, is_changed in pending:  # the list grows during the loop
            scan = earlier = None if is_changed else known.get(name)
            if scan is None or scan.error or name in directories:
                scan = self._scan_directory(name, path, mounts, is_mount_point)
                if earlier and any(f"{name}/{each}" not in entries for each in scan.names - earlier.names):
                    return self.scan(mounts)  # an entry may have moved here, which must show at both places in one pass
            scans[name] = scan
            for entry, entry_device in scan.subdirectories.items():
                child, child_path = f"{name}/{entry}", os.path.join(path, paths.file_name(entry))
                is_volume = entry_device != device or child_path in mounts.points
                pending.append((child, child_path, entry_device, is_volume, is_changed or child in entries))
        if scans[ROOT].error:
            raise root_error(os.fsdecode(self._root), scans[ROOT].error)
        self._scans = scans
        return scans

    def _scan_directory(self, directory: str, path: bytes, mounts: Mounts, is_mount_point: bool) -> Scan:
        scan = Scan(is_mount_point, access=_access(path))
        try:
            with os.scandir(path) as entries:
                for entry in entries:
                    name = item_name(entry.name)
                    if paths.is_system_name(name):
                        if entry.name == MARKER and directory != ROOT and entry.is_file(follow_symlinks=True):
                            return Scan(is_mount_point, is_other_root=True)
                        if paths.is_temporary(name):
                            scan.leftovers.add(entry.name)
                    elif not (self._patterns and matches(self._patterns, paths.folder_path(f"{directory}/{name}"))):
                        self._add(scan, name, entry, mounts)
                    report_progress()
        except OSError as error:
            return Scan(is_mount_point, error=error.strerror or repr(error))
        report_progress()
        return scan

    def _add(self, scan: Scan, name: str, entry: os.DirEntry[bytes], mounts: Mounts) -> None:
        try:
            status = entry.stat(follow_symlinks=False)
        except OSError as error:
            scan.hidden[name] = f"unreadable: {error.strerror}"
            return
        if stat.S_ISREG(status.st_mode) and status.st_size <= blocks.MAX_FILE_BYTES:
            scan.stamps[name] = mounts.stamp(status)
        elif stat.S_ISREG(status.st_mode):
            scan.too_large[name] = blocks.TOO_LARGE
        elif stat.S_ISDIR(status.st_mode) and not self._is_lake(entry.path):
            scan.subdirectories[name] = status.st_dev
        else:
            scan.hidden[name] = why_skipped(status)


def _access(directory: bytes) -> str | None:
    try:
        descriptor = os.open(directory, os.O_RDONLY | os.O_DIRECTORY)
        try:
            return json.dumps(Access.of(descriptor).to_json(), sort_keys=True)
        finally:
            os.close(descriptor)
    except OSError as error:
        logger.info("Cannot read the access of %r: %r", directory, error)
        return None
