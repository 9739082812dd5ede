"""A directory tree as the target of a sync."""

from __future__ import annotations

import logging
import os
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import contextmanager
from functools import partial

from pfspark.documents.names import item_name
from pfspark.documents.privacy import Privacy
from pfspark.errors import RefusedError, UsageError
from pfspark.query.syncs.imap_mapping import DIRECTORY_ENDPOINT
from pfspark.sync.control.options import Options
from pfspark.sync.files import paths
from pfspark.sync.files.access_history import AccessHistory
from pfspark.sync.files.comparison import MATCHED, MATCHING, Comparison
from pfspark.sync.files.disk import Disk, remove_temporary
from pfspark.sync.files.enclosures import Enclosures, private_directories
from pfspark.sync.files.entries import Files
from pfspark.sync.files.marker import Marker
from pfspark.sync.files.monitor import Monitor
from pfspark.sync.files.originals import Originals
from pfspark.sync.files.scanner import Scanner
from pfspark.sync.files.volumes import Volumes
from pfspark.sync.tree.folders import FolderTree
from pfspark.sync.tree.renames import renamed
from pfspark.sync.tree.survey import Container, FolderPath, Survey
from pfspark.sync.tree.sync_pass import SyncPass, Traits
from pfspark.sync.tree.target import Entries, Target, TargetRefusedError, Tree

logger = logging.getLogger(__name__)

SETTLE_S = 3.0
"""How long a file must be unchanged before a watching sync reads it, so that no site gets a part of a copy in progress."""


class DirectoryTarget(Target):
    """A directory tree that is synchronized with folders. A renamed directory shows as the move of its files."""

    traits = Traits("directory", "file", "hash", counts_moves=False, deletes_containers=True, removes_first=True, has_names=True)
    temporary_errors = (RefusedError, UsageError)
    endpoint = DIRECTORY_ENDPOINT

    def __init__(self, root: bytes, options: Options, is_lake: Callable[[bytes], bool]) -> None:
        self._root, self.lock_name = root, root.decode(errors="backslashreplace")
        self._monitor = Monitor(root, Scanner(root, options.exclude, is_lake), watches=options.watch)

    def open(self, sync: SyncPass, folders: FolderTree) -> Tree:
        """Check the marker, and list the tree."""
        disk = Disk(self._root, SETTLE_S if sync.options.watch else 0, sync.renew)
        self._monitor.prepare(disk.mounts)
        if sync.options.reset:  # a restore may have caused no events
            self._monitor.scanner.forget_entries([paths.ROOT])
        return _DirectoryTree(sync, disk, self._monitor, folders)

    def wait(self, seconds: float) -> bool:
        """Wait for an event, or until a scan is due."""
        return self._monitor.wait(seconds)

    def close(self) -> None:
        """Stop listening for events."""
        self._monitor.close()


class _DirectoryTree(Tree):
    def __init__(self, sync: SyncPass, disk: Disk, monitor: Monitor, folders: FolderTree) -> None:
        self._sync, self._disk, self._monitor, self._marker = sync, disk, monitor, Marker(sync, disk)
        self._listing = monitor.listing(disk.mounts)
        self._marker.claim(self._listing.other_roots)
        sync.select_root(self._marker.tree)
        self._volumes = Volumes(sync, self._listing)
        self.survey = self._survey_of({each.name for each in sync.recorded_pairs})
        self._history = AccessHistory(sync, disk, self._listing)
        self._originals = Originals(sync, disk, self._listing, self.survey, self._history, folders)
        self._enclosures = Enclosures(disk)
        if sync.options.dry_run:
            return
        self._history.record_directories()
        for name, leftover in self._listing.leftovers:
            try:
                with disk.entered(name) as directory:
                    remove_temporary(directory, leftover)
            except OSError as error:
                logger.info("Cannot remove the temporary file in %r: %r", name, error)

    def _survey_of(self, recorded: Collection[str]) -> Survey:
        """A directory counts as unreadable if it is, or was, below an entry that the listing skips."""
        listing, survey = self._listing, Survey(paths.folder_path, "/")
        survey.skipped = {*map(survey.path, listing.hidden)}
        first_new = MATCHED if recorded and not self._sync.options.reset else MATCHING
        dropped = self._sync.patterns.dropped
        for name in {*listing.directories, *recorded}:
            if reason := listing.why_hidden(name):
                survey.unreadable[name] = reason
            elif name in listing.directories:
                was_excluded = dropped and self.is_excluded(survey.path(name), dropped)  # so it may be an old copy
                survey.containers[name] = listing.container(name, MATCHING if was_excluded else first_new)
        for name in (*survey.containers, *survey.unreadable):
            survey.add(name)
        return survey

    def is_excluded(self, path: FolderPath, patterns: Sequence[str] | None = None) -> bool:
        return paths.is_excluded(path, self._sync.options.exclude if patterns is None else patterns)

    def privacy(self, path: FolderPath) -> Privacy:
        return self._enclosures.privacy(self.survey.name_of(path) or paths.ROOT)

    def private_containers(self) -> Mapping[FolderPath, int]:
        return {self.survey.path(name): umask for name, umask in private_directories(self._listing).items()}

    def _name(self, path: FolderPath) -> str:
        """Return the name of the directory for a path, below the directories that exist."""
        return f"{self.survey.name_of(path[:-1]) or self._name(path[:-1])}/{item_name(paths.directory_name(path[-1]))}"

    def create(self, path: FolderPath) -> tuple[str, Container]:
        name = self._name(path)
        self._marker.begin_changes()
        with self._changing(name):
            restriction = self._originals.directory_restriction(path, os.path.dirname(name))
            self._disk.make_directory(name, self._originals.of_directory(path), restriction)
            self._history.note_directory(name)
        return name, self._listing.container(name, MATCHED)

    def rename(self, name: str, path: FolderPath) -> str:
        new = self._name(path)
        self._marker.begin_changes()
        with self._changing(name, new):
            for depth in range(1, len(path)):
                if not self.survey.shows(path[:depth]):
                    self.survey.add(self.create(path[:depth])[0])
            self._disk.rename_directory(name, new)
        for each in (self._listing, self._volumes, self._history):
            each.rename(partial(renamed, old=name, new=new, delimiter="/"))
        return new

    def remove(self, name: str) -> None:
        with self._changing(name):
            self._disk.remove_directory(name)

    def fetch(self, unread: Collection[str]) -> Entries:
        if self._sync.options.reset:
            self._volumes.forget_missing()
        self._monitor.scanner.forget_directories(pair.name for pair in self._sync.active.values() if pair.name)
        comparison = Comparison(self._sync, self._disk, self._listing, unread)
        return Files(self._sync, self._disk, self._listing, self._marker, self._originals, comparison, self._monitor)

    @contextmanager
    def _changing(self, *names: str) -> Iterator[None]:
        self._monitor.scanner.forget_entries(names)
        try:
            yield
        except OSError as error:
            raise TargetRefusedError(error.strerror) from error
