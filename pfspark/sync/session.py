"""The state that the steps of one sync share."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

from pfspark.lake.context import LakeContext
from pfspark.model.constants import MappingKind
from pfspark.spark.evaluator import Evaluator
from pfspark.sync.imap.names import Names, Path
from pfspark.sync.mapping import MappingTable

if TYPE_CHECKING:
    from pfspark.sync.imap.connection import Connection

COUNTS = ("pulled", "pushed", "known", "deleted", "expunged", "unkept")


@dataclass(frozen=True)
class Options:
    """What a sync may do. See `Lake.sync_imap`."""

    pulls: bool
    pushes: bool
    delete: bool
    max_delete: int | None
    dry_run: bool


@dataclass
class Pair:
    """A mailbox and its folder.

    Attributes:
        id: The ID of its mapping. A mailbox gets a new one whenever its UIDs become invalid.
        path: The folder's path below the root.
        mailbox: The mailbox's name, or None until it is created.
        first_new_uid: The lowest UID that the mailbox did not have when it was mapped.
        folder_name: The name of the folder in edit IDs.
        folders: The open folders at the path, starting with the one to post to. Sites can create one each.
    """

    id: str
    path: Path
    mailbox: str | None = None
    uid_validity: int = 0
    first_new_uid: int = 0
    folder_name: str = ""
    folders: list[str] = field(default_factory=list)


@dataclass
class Session:
    """One sync of a mailbox tree with a folder tree.

    Attributes:
        root: The ID of the top folder, and `root_path` its path.
        root_key: Identifies the two roots in the mapping.
        renew: Keeps other syncs out for one more batch.
        counts: The `COUNTS` by folder path.
        unpushed: The identities of the mail that could not be appended.
    """

    context: LakeContext
    evaluator: Evaluator
    org: str
    store: str
    root: str
    root_path: str
    root_key: str
    options: Options
    server: Connection
    names: Names
    mapping: MappingTable
    renew: Callable[[], None]
    left_out: Callable[[str, str], object]
    counts: defaultdict[str, Counter[str]] = field(default_factory=lambda: defaultdict(Counter))
    unpushed: set[str] = field(default_factory=set)

    def label(self, path: Path) -> str:
        """Return the full path of a folder."""
        return "/".join([self.root_path, *path])

    def count(self, path: Path, name: str, amount: int = 1) -> None:
        """Add to one of the `COUNTS` of a folder."""
        self.counts[self.label(path)][name] += amount

    def report(self, path: Path, reason: str, amount: int = 1) -> None:
        """List and count something that is not synchronized."""
        self.count(path, "unkept", amount)
        self.left_out(self.label(path), reason)

    def open(self, pair: Pair, *, is_readonly: bool = True) -> None:
        """Select a pair's mailbox."""
        assert pair.mailbox is not None
        self.server.open(pair.mailbox, pair.uid_validity, is_readonly=is_readonly)

    def mailbox_row(self, pair: Pair) -> dict[str, Any]:
        """Return the row of the mapping that describes a pair."""
        return {
            "id": pair.id, "mailbox": pair.mailbox, "uid_validity": pair.uid_validity, "root": self.root_key,
            "folder": pair.folder_name, "path": list(pair.path), "first_new_uid": pair.first_new_uid,
        }  # fmt: skip

    def map_messages(self, pairs: Mapping[str, Pair], rows: Iterable[Mapping[str, Any]]) -> None:
        """Write rows that describe messages."""
        located = ({**row, "mailbox": pairs[row["id"]].mailbox, "uid_validity": pairs[row["id"]].uid_validity} for row in rows)
        self.mapping.write(MappingKind.MESSAGE, located)
