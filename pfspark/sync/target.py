"""The interface between a sync and the side that it synchronizes with the lake."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from fnmatch import fnmatchcase
from typing import Any, ClassVar, Generic, NamedTuple, TypeVar

from pyspark.sql import DataFrame

from pfspark.errors import PfsparkError
from pfspark.model.paths import unescape_name
from pfspark.spark.relation import Relation

FolderPath = tuple[str, ...]
"""The stored names of a folder and its ancestors below the root of a sync."""
Row = dict[str, Any]
S = TypeVar("S")
"""The `sync.SyncPass`, which refers to its target."""


class TargetRefusedError(Exception):
    """The target refused an operation on a container. The message is its reason."""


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
        row: Its row in the mapping.
        is_vanished: Whether its container is gone, and that is to travel.
        notices: What this pass left out, with the amounts.
        needs_retry: Whether another pass could achieve more, even if neither side changes.
        affects_others: Whether what it left out can hold back the deletions of other pairs.
    """

    id: str
    path: FolderPath
    name: str | None = None
    token: int = 0
    first_new: int = 0
    folder_name: str = ""
    folders: list[str] = field(default_factory=list)
    subfolders: list[str] = field(default_factory=list)
    row: Row | None = None
    is_vanished: bool = False
    notices: list[tuple[str, int]] = field(default_factory=list)
    needs_retry: bool = False
    affects_others: bool = False


class Survey:
    """The containers of a target that are not excluded, by name.

    Attributes:
        names: All of them, including mere parents that cannot hold entries. Change them with the methods.
        containers: Those that could be read.
        unreadable: The reason for each that could not. They and their folders are left as they are.
    """

    def __init__(self, path: Callable[[str], FolderPath]) -> None:
        """`path` is `Target.path`."""
        self._path = path
        self.names: set[str] = set()
        self.containers: dict[str, Container] = {}
        self.unreadable: dict[str, str] = {}
        self._by_path: dict[FolderPath, str] = {}
        self._descendants = Counter[FolderPath]()

    def add(self, name: str) -> None:
        """Add a name."""
        if name not in self.names:
            self.names.add(name)
            self._by_path[path := self._path(name)] = name
            self._descendants.update(path[:depth] for depth in range(len(path)))

    def remove(self, name: str) -> None:
        """Remove a name."""
        self.names.remove(name)
        self._by_path.pop(path := self._path(name), None)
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


class Target(ABC, Generic[S]):
    """An IMAP account or a directory. A pass calls the methods in the order of their definition.

    Attributes:
        endpoint: Its name in the mapping.
        lock_name: The name under which other syncs are kept out.
        delimiter: Separates the levels of a container's name.
    """

    container_noun: ClassVar[str]
    entry_noun: ClassVar[str]
    content_column: ClassVar[str]
    """The column of the mapping by which entries are compared."""
    counts_moves: ClassVar[bool]
    """Whether a deletion counts toward the limit although the content remains elsewhere."""
    deletes_containers: ClassVar[bool]
    """Whether `delete` includes `delete_folders`."""
    removes_first: ClassVar[bool]
    """Whether removals precede writes, because they can free a name."""
    temporary_errors: ClassVar[tuple[type[PfsparkError], ...]]
    """The failures of a pass that a watching sync waits out."""

    endpoint: str
    lock_name: str
    delimiter: str

    @abstractmethod
    def open(self, sync: S) -> str:
        """Start a pass, and return the name of the root in the mapping."""

    @abstractmethod
    def survey(self, recorded: Collection[str]) -> Survey:
        """List the containers, without reading their entries. One of the `recorded` names is left out only if it is gone."""

    @abstractmethod
    def path(self, name: str) -> FolderPath:
        """Return the path of the folder for a container."""

    @abstractmethod
    def is_excluded(self, path: FolderPath) -> bool:
        """Return whether a folder or one of its ancestors is excluded."""

    def may_hide(self, path: FolderPath) -> bool:
        """Return whether something that could not be read may be the container of a path, or its parent."""
        return False

    def invalid(self, changed: Mapping[str, Row]) -> Iterable[str]:
        """Return those of the changed containers, given with their rows of the mapping, whose records no longer apply."""
        return ()

    @abstractmethod
    def rename(self, name: str, path: FolderPath) -> str:
        """Give a container and its children the name for a path, and return that. Raise TargetRefusedError if that fails."""

    @abstractmethod
    def compare(self, unread: Collection[str]) -> DataFrame:
        """Return the `decisions.decide` of the pass's active pairs. The `unread` containers have entries but no pair."""

    def prepare(self, actions: Relation, totals: Mapping[str, Counter[str]]) -> None:
        """Learn the decisions, and their number by step and pair, before any is carried out."""

    def submit(self, actions: Relation) -> None:
        """Carry out the posts and modifications, unless `compare` had to do so while it read the entries."""

    def items_to_delete(self, row: Row) -> Sequence[Row]:
        """Return the `decisions.ITEMS` whose deletion deletes an entry and nothing else, or none to postpone that."""
        return [*row["items"]]

    @abstractmethod
    def create(self, path: FolderPath) -> tuple[str, Container]:
        """Create the container for a path. Raise TargetRefusedError if that fails."""

    @abstractmethod
    def write(self, actions: Relation) -> None:
        """Write the entries of the pairs that have a container. Call `SyncPass.intend` before and `SyncPass.record` after."""

    @abstractmethod
    def remove(self, pair: Pair, rows: Sequence[Row]) -> Iterator[Row]:
        """Remove entries, yield those that are gone, and report the others."""

    @abstractmethod
    def remove_container(self, name: str) -> None:
        """Remove a container if it is empty. Raise TargetRefusedError otherwise."""

    @abstractmethod
    def conclude(self, pair: Pair) -> Container | None:
        """Return an active pair's container after this pass's changes, or None if it is not known to have had no others."""

    def finish(self) -> None:
        """End a pass."""

    @abstractmethod
    def wait(self, seconds: float) -> bool:
        """Wait at most this long, and return whether a pass should look for changes."""

    @abstractmethod
    def close(self) -> None:
        """Release the connection or the subscription to events."""


def matches(patterns: Sequence[str], path: FolderPath, *other_forms: str) -> bool:
    """Return whether a glob matches the last name of a path, the whole path, or one of its other forms."""
    forms = (unescape_name(path[-1]), "/".join(map(unescape_name, path)), *other_forms)
    return any(fnmatchcase(form, pattern.strip("/")) for pattern in patterns for form in forms)
