"""The interfaces between a sync and the side that it synchronizes with the lake.

Each object is the result of the step before it. A `Target` lasts as long as the sync. Each pass opens it to get its `Tree` of
containers, and pairs those with folders. If a pair has changed, the pass then reads the tree's `Entries`.

Methods whose names are verbs act. The others answer a question, and change neither side nor the mapping.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections import Counter
from collections.abc import Collection, Iterable, Mapping, Sequence

from pyspark.sql import DataFrame

from pfspark.documents.privacy import Privacy
from pfspark.spark.data.relation import Relation
from pfspark.sync.control.watch import Watched
from pfspark.sync.records import PairRecord
from pfspark.sync.tree.decisions import Decision, ItemRef
from pfspark.sync.tree.folders import FolderTree
from pfspark.sync.tree.survey import Container, FolderPath, Pair, Survey
from pfspark.sync.tree.sync_pass import SyncPass, Traits

Totals = Mapping[str, Counter[str]]
"""The number of entries by action and pair."""


class TargetRefusedError(Exception):
    """The target refused an operation on a container. The message is its reason."""


class Target(Watched, ABC):
    """An IMAP account or a directory.

    Attributes:
        endpoint: Its name in the mapping.
        lock_name: The name under which other syncs are kept out.
        temporary_errors: The failures of a pass that a watching sync waits out.
    """

    traits: Traits
    endpoint: str

    @abstractmethod
    def open(self, sync: SyncPass, folders: FolderTree) -> Tree:
        """Start a pass: call `SyncPass.select_root`, clean up after an interrupted pass, and list the containers."""

    @abstractmethod
    def close(self) -> None:
        """Release the connection or the subscription to events."""


class Tree(ABC):
    """The containers of a target during one pass. A change that fails raises TargetRefusedError.

    Attributes:
        survey: The containers. A recorded one that is not excluded is missing only if it is gone.
    """

    survey: Survey

    @abstractmethod
    def is_excluded(self, path: FolderPath, patterns: Sequence[str] | None = None) -> bool:
        """Return whether a folder or one of its ancestors matches one of the patterns, by default those of the pass."""

    def invalid(self, changed: Mapping[str, PairRecord]) -> Iterable[str]:
        """Return the names of those changed containers whose records no longer apply."""
        return ()

    def privacy(self, path: FolderPath) -> Privacy:
        """Return whom the container of a path keeps out, so that the other sites create it likewise."""
        return Privacy()

    def private_containers(self) -> Mapping[FolderPath, int]:
        """Return the `Privacy.umask` of each container that keeps out more users than those above it do."""
        return {}

    @abstractmethod
    def create(self, path: FolderPath) -> tuple[str, Container]:
        """Create the container for a path, and return it with its name."""

    @abstractmethod
    def rename(self, name: str, path: FolderPath) -> str:
        """Give a container and its children the name for a path, and return that."""

    @abstractmethod
    def remove(self, name: str) -> None:
        """Remove a container if it is empty."""

    @abstractmethod
    def fetch(self, unread: Collection[str]) -> Entries:
        """Read the new and changed entries of the active pairs, and drop the records that no longer apply.

        Mail is posted while it is fetched, so that it is transferred only once. The `unread` containers have entries but no pair.
        """


class Entries(ABC):
    """The entries of the active pairs.

    Attributes:
        decided: The result of `decisions.decide`.
        arrivals: The content of the new entries that `Tree.fetch` has already dealt with.
    """

    decided: DataFrame
    arrivals: DataFrame

    def prepare(self, actions: Relation, totals: Totals) -> None:  # noqa: B027
        """Get ready to carry out the decisions."""

    def submit(self, actions: Relation) -> None:  # noqa: B027
        """Carry out the posts and modifications."""

    def confirm(self, deletions: Relation) -> Relation:
        """Report the deletions of items whose entries may still exist, and return the others."""
        return deletions

    def readmit(self, decisions: Sequence[Decision]) -> None:  # noqa: B027
        """Let the next pass take entries for new ones, once their records are gone."""

    def separate(self, decision: Decision) -> Sequence[ItemRef]:
        """Resolve any conflict among an entry's items, and return the items that stand for that entry alone."""
        return decision["items"] or ()

    def kept_copy(self, decision: Decision, item: ItemRef) -> str | None:
        """Return the value of `sources.KEEPS` for the deletion of one of an entry's items, if another copy stays."""
        return None

    @abstractmethod
    def write(self, actions: Relation) -> None:
        """Write the entries of the pairs that have a container. Call `SyncPass.intend` before and `SyncPass.record` after."""

    @abstractmethod
    def remove(self, decisions: Sequence[Decision]) -> Iterable[Decision]:
        """Remove entries, return those that are gone, and report the others."""

    @abstractmethod
    def outcome(self, pair: Pair) -> tuple[int, Container | None]:
        """Return a pair's next `first_new`, and its container after this pass, or None if others may have changed that."""

    def finish(self) -> None:  # noqa: B027
        """End a pass that is not a dry run."""
