"""One walk of a directory tree. It reads no file and changes nothing."""

from __future__ import annotations

import hashlib
import os
from collections import defaultdict
from collections.abc import Callable, Sequence
from itertools import groupby

from pfspark.documents.names import decoded, item_name
from pfspark.documents.walking import Tree
from pfspark.model.constants import MAX_BODY_BYTES
from pfspark.sync.files import paths
from pfspark.sync.files.disk import Disk
from pfspark.sync.files.paths import ROOT, TEMPORARY
from pfspark.sync.survey import Container


class Listing:
    """The entries that are not excluded. A pass keeps it up to date with its own changes.

    Attributes:
        directories: The names of the directories.
        stamps: The stamp of each file, by directory and name. It is None if the file must be read again.
        skipped: The reason for each entry that cannot be synchronized, by directory and name.
        hidden: Those of them that may stand for a directory, by their whole name.
        mount_points: The directories at which a volume is mounted.
        with_leftovers: The directories in which a pass that was killed has left its temporary entry.
    """

    def __init__(self, disk: Disk, patterns: Sequence[str], is_lake: Callable[[bytes], bool]) -> None:
        self._root, self._patterns = disk.root, patterns
        self.stamps = defaultdict[str, dict[str, str | None]](dict)
        self.skipped = defaultdict[str, dict[str, str]](dict)
        self.hidden: dict[str, str] = {}
        tree = Tree(os.fsdecode(disk.root), is_lake=is_lake, is_excluded=self._is_excluded)
        for index, files in groupby(tree.files(), lambda file: file.directory):
            directory = self._name(tree.directories[index].path)
            for file in files:
                name = os.path.basename(file.path)
                if file.size > MAX_BODY_BYTES:
                    self.skipped[directory][item_name(name)] = f"larger than {MAX_BODY_BYTES // 2**20} MiB"
                else:
                    self.stamps[directory][item_name(name)] = disk.mounts.stamp(file.status)
        for each in tree.skipped:
            self.hide(self._name(each.path), each.reason)
        self.with_leftovers = {self._name(os.path.dirname(each)) for each in tree.excluded if os.path.basename(each) == TEMPORARY}
        self.directories: set[str] = set()
        self.mount_points: set[str] = set()
        for (parent, path), device in zip(tree.directories, tree.devices, strict=True):
            self.directories.add(self._name(path))
            if parent is not None and (device != tree.devices[parent] or path in disk.mounts.points):
                self.mount_points.add(self._name(path))

    def _name(self, path: bytes) -> str:
        return ROOT + item_name(path[len(self._root.rstrip(b"/")) :]).rstrip("/")

    def _is_excluded(self, path: bytes) -> bool:
        if paths.is_system_name(decoded(os.path.basename(path))):
            return True
        return bool(self._patterns) and paths.is_excluded(paths.folder_path(self._name(path)), self._patterns)

    def hide(self, name: str, reason: str) -> None:
        """Note that the contents of an entry are unknown."""
        parent, _, entry = name.rpartition("/")
        self.hidden[name] = self.skipped[parent][entry] = reason

    def why_hidden(self, directory: str) -> str | None:
        """Return the reason if a directory or one of its ancestors is `hidden`."""
        return next((self.hidden[each] for each in reversed(paths.upward(directory)) if each in self.hidden), None)

    def container(self, directory: str, first_new: int) -> Container:
        """Describe a directory."""
        entries = sorted(self.stamps[directory].items()), sorted(self.skipped[directory].items())
        return Container(0, hashlib.sha256(repr(entries).encode()).hexdigest(), len(self.stamps[directory]), first_new)

    def rename(self, renamed: Callable[[str], str]) -> None:
        """Follow the rename of a directory."""
        self.directories, self.mount_points = {*map(renamed, self.directories)}, {*map(renamed, self.mount_points)}
        self.stamps = defaultdict(dict, {renamed(name): each for name, each in self.stamps.items() if each})
        self.skipped = defaultdict(dict, {renamed(name): each for name, each in self.skipped.items() if each})
        self.hidden = {renamed(name): reason for name, reason in self.hidden.items()}
