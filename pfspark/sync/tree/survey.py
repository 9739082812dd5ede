"""The containers of a target, and their pairs with folders."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import cache
from typing import NamedTuple

from pfspark.sync.records import PairRecord

FolderPath = tuple[str, ...]
"""The stored names of a folder and its ancestors below the root of a sync."""


class Container(NamedTuple):
    """A mailbox or directory that can hold entries.

    Attributes:
        token: A number that changes when the UIDs of its entries become invalid, and survives a rename. 0 if there is none.
        signature: A value that changes whenever its entries do.
        entries: Their number.
        first_new: The `Pair.first_new` that it gets if it is paired now.
    """

    token: int
    signature: str
    entries: int
    first_new: int


@dataclass
class Pair:
    """A container and its folder.

    Attributes:
        id: The ID of its records. A container gets a new one whenever they become invalid.
        path: The folder's path below the root.
        name: The container's name, or None while there is none.
        token: The `Container.token`.
        first_new: Tells the entries that `is_new` from the others. The target defines how.
        folder_name: The name of the folder in edit IDs.
        folders: The open folders at the path, starting with the one to post to. Sites can create one each.
        subfolders: The names of their subfolders that are not marked as removed.
        record: Its record in the mapping.
        is_cleared: Whether the container's access was chosen while its folder was already marked as private.
        is_removed: Whether its folders were marked as removed when the pass began.
        is_vanished: Whether its container is gone, and that is to travel.
        is_unlisted: Whether its entries could not be listed.
        notices: What this pass left out, with the amounts.
        needs_retry: Whether another pass could achieve more, even if neither side changes.
        affects_others: Whether what it left out can hold back the deletions of other pairs.
        suspicion: Why its items are not deleted without an approval, however few they are.
    """

    id: str
    path: FolderPath
    name: str | None = None
    token: int = 0
    first_new: int = 0
    folder_name: str = ""
    folders: list[str] = field(default_factory=list)
    subfolders: list[str] = field(default_factory=list)
    record: PairRecord | None = None
    is_cleared: bool = False
    is_removed: bool = False
    is_vanished: bool = False
    is_unlisted: bool = False
    notices: list[tuple[str, int]] = field(default_factory=list)
    needs_retry: bool = False
    affects_others: bool = False
    suspicion: str = ""


class Survey:
    """The containers of a target that are not excluded, by name.

    Attributes:
        names: All of them, including mere parents that cannot hold entries. Change them with the methods.
        containers: Those that could be read.
        unreadable: The reason for each that could not. They and their folders are left as they are.
        skipped: The paths of links and of other things that are not read, although they may stand for a container.
        path: Returns the path of the folder for a name.
        delimiter: Separates the levels of a name.
    """

    def __init__(self, path: Callable[[str], FolderPath], delimiter: str) -> None:
        self.path, self.delimiter = cache(path), delimiter
        self.skipped: set[FolderPath] = set()
        self.names: set[str] = set()
        self.containers: dict[str, Container] = {}
        self.unreadable: dict[str, str] = {}
        self._by_path: dict[FolderPath, str] = {}
        self._descendants = Counter[FolderPath]()

    def add(self, name: str) -> None:
        """Add a name."""
        if name not in self.names:
            self.names.add(name)
            self._by_path[path := self.path(name)] = name
            self._descendants.update(path[:depth] for depth in range(len(path)))

    def remove(self, name: str) -> None:
        """Remove a name."""
        self.names.remove(name)
        self._by_path.pop(path := self.path(name), None)
        self._descendants.subtract(path[:depth] for depth in range(len(path)))

    def rename(self, renamed: Callable[[str], str]) -> None:
        """Follow a rename."""
        moved = [name for name in self.names if renamed(name) != name]
        for name in moved:
            self.remove(name)
        for name in moved:
            self.add(renamed(name))
        self.containers = {renamed(name): each for name, each in self.containers.items()}

    def name_of(self, path: FolderPath) -> str | None:
        """Return the name that has a path."""
        return self._by_path.get(path)

    def has_children(self, path: FolderPath) -> bool:
        """Return whether there are names below a path."""
        return self._descendants[path] > 0

    def shows(self, path: FolderPath) -> bool:
        """Return whether the target has a path, at least as a parent of others, or it is the root."""
        return not path or path in self._by_path or self.has_children(path)

    def may_hide(self, path: FolderPath) -> bool:
        """Return whether something that was skipped may be the container of a path, or one of its ancestors."""
        return any(path[:depth] in self.skipped for depth in range(1, len(path) + 1))
