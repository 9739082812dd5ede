"""The rows of the table `imap_mapping`, with one class for each kind.

The table's columns are named for IMAP, and the kinds share them. Each field below names the column that stores it. `root` is
always the `SyncPass.root_key`, and `folder_name` the name of a folder in edit IDs.
"""

from __future__ import annotations

import hashlib
import json
from dataclasses import dataclass, field, fields
from functools import cache
from typing import Any, ClassVar, NamedTuple, Self

import pyarrow as pa

from pfspark.model.constants import MappingKind

_ENCODER = json.JSONEncoder(default=str, check_circular=False)


def _stored_as(column: str) -> Any:
    return field(metadata={"column": column})


def digest(*values: object) -> str:
    """Return a short hash of values, for use as an ID or to detect a change."""
    return hashlib.sha256(_ENCODER.encode(values).encode()).hexdigest()[:32]


class Tombstone(NamedTuple):
    """The removal of a record."""

    kind: str
    id: str
    uid: int = 0

    def row(self) -> dict[str, Any]:
        """Return the row to store."""
        return {"kind": str(self.kind), "id": self.id, "uid": self.uid, "deleted": True}


@dataclass(frozen=True, kw_only=True)
class Record:
    """A row. It replaces any earlier row that has the same kind, `id` and `uid`."""

    KIND: ClassVar[MappingKind]
    id: str
    uid: int = 0

    @classmethod
    @cache
    def _columns(cls) -> dict[str, str]:
        return {each.name: each.metadata.get("column", each.name) for each in fields(cls)}

    @classmethod
    def all_of(cls, rows: pa.Table) -> list[Self]:
        """Convert stored rows."""
        return [cls(**row) for row in pa.table({name: rows[column] for name, column in cls._columns().items()}).to_pylist()]

    def row(self) -> dict[str, Any]:
        """Return the row to store."""
        values = {column: getattr(self, name) for name, column in self._columns().items()}
        return {**values, "kind": str(self.KIND), "deleted": False}

    def removal(self) -> Tombstone:
        """Return the tombstone of this record."""
        return Tombstone(self.KIND, self.id, self.uid)


@dataclass(frozen=True, kw_only=True)
class PairRecord(Record):
    """A container and its folder, as they were when both last had the same name. See `Pair` for the fields."""

    KIND = MappingKind.MAILBOX
    root: str
    name: str = _stored_as("mailbox")
    token: int = _stored_as("uid_validity")
    folder_name: str = _stored_as("folder")
    path: list[str]
    first_new: int = _stored_as("first_new_uid")
    is_cleared: bool | None = _stored_as("is_held")


@dataclass(frozen=True, kw_only=True)
class EntryRecord(Record):
    """An entry that both sides had, in the pair `id`. See `decisions.Decision` for the fields."""

    KIND = MappingKind.MESSAGE
    container: str | None = _stored_as("mailbox")
    token: int = _stored_as("uid_validity")
    identity: str
    occurrence: int
    hash: str | None
    stamp: str | None
    edit_id: str | None
    is_kept: bool = _stored_as("is_held")


class IntentionRecord(EntryRecord):
    """An entry that a pass was about to write or remove."""

    KIND = MappingKind.INTENTION


@dataclass(frozen=True, kw_only=True)
class SummaryRecord(Record):
    """The `summaries.Summary` of a folder, as JSON."""

    KIND = MappingKind.SUMMARY
    root: str
    folder_name: str = _stored_as("folder")
    summary: str = _stored_as("stamp")


@dataclass(frozen=True, kw_only=True)
class VanishedRecord(Record):
    """The entries of the pair `id`, up to a UID, that vanished together with all others."""

    KIND = MappingKind.VANISHED
    highest_uid: int = _stored_as("first_new_uid")


@dataclass(frozen=True, kw_only=True)
class PatternRecord(Record):
    """A pattern whose matches a pass has not looked at."""

    KIND = MappingKind.PATTERN
    root: str
    pattern: str = _stored_as("mailbox")


@dataclass(frozen=True, kw_only=True)
class MarkerRecord(Record):
    """The marker of a directory tree: the tree's ID, and the number of the last pass that changed it."""

    KIND = MappingKind.MARKER
    folder_name: str = _stored_as("folder")
    directory: str = _stored_as("mailbox")
    tree: str = _stored_as("identity")
    number: int = _stored_as("occurrence")


@dataclass(frozen=True, kw_only=True)
class MountRecord(Record):
    """A directory at which a volume was mounted."""

    KIND = MappingKind.MOUNT
    root: str
    directory: str = _stored_as("mailbox")


@dataclass(frozen=True, kw_only=True)
class AccessRecord(Record):
    """Who could use a file while it had the hash `id`, as a JSON array. Earlier releases added the file's ancestors to it."""

    KIND = MappingKind.ACCESS
    root: str
    directory: str = _stored_as("mailbox")
    name: str = _stored_as("identity")
    access: str = _stored_as("stamp")


@dataclass(frozen=True, kw_only=True)
class DirectoryAccessRecord(Record):
    """Who could use a directory when a pass last saw it, as JSON. Like the folder, it outlasts the directory."""

    KIND = MappingKind.DIRECTORY_ACCESS
    root: str
    directory: str = _stored_as("mailbox")
    access: str = _stored_as("stamp")


@dataclass(frozen=True, kw_only=True)
class BodyRecord(Record):
    """The identity of a mail body, so that no later pass must read it for that."""

    KIND = MappingKind.BODY
    hash: str
    identity: str
    is_mail: bool


@dataclass(frozen=True, kw_only=True)
class LeaseRecord(Record):
    """A running sync, as `HOST:PROCESS`, and the seconds since its last sign of life."""

    KIND = MappingKind.LEASE
    holder: str = _stored_as("stamp")
    silent_s: int = _stored_as("occurrence")
