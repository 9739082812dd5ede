"""The event model, event IDs and the folder path syntax of Exchange logs."""

from __future__ import annotations

import re
from dataclasses import asdict, dataclass
from datetime import datetime
from enum import StrEnum
from typing import Any

from pfspark.model.constants import HIERARCHY, MessageType

REMOVED = 3005
"""The event ID for a removed replica (Q188651)."""
NEW_INCARNATION = 3006
"""The event ID for a new incarnation, after a restore or after a replica lost track of its own change numbers.

Exchange has no such event.
"""
REPLICA_EVENTS = {REMOVED: "was removed", NEW_INCARNATION: "begins a new life"}
"""The wording of the replica events, which involve no message."""
OUTGOING = {
    MessageType.BACKFILL_REQUEST: 3016,
    MessageType.STATUS: 3017,
    MessageType.STATUS_REQUEST: 3017,
    MessageType.HIERARCHY: 3018,
    MessageType.HIERARCHY_RESPONSE: 3019,
    MessageType.CONTENT: 3020,
    MessageType.CONTENT_RESPONSE: 3021,
}
INCOMING = {
    MessageType.CONTENT: 3025,
    MessageType.BACKFILL_REQUEST: 3026,
    MessageType.STATUS: 3027,
    MessageType.STATUS_REQUEST: 3027,
    MessageType.HIERARCHY: 3028,
    MessageType.HIERARCHY_RESPONSE: 3029,
    MessageType.CONTENT_RESPONSE: 3031,
}
"""Event IDs by message type.

They differ between Exchange versions: 3016, 3020, 3026, 3029 and 3031 are from 2003 to 2010 (KB 10042), and 3025 is from
2000 (KB 821930; later 3030).
"""
HIERARCHY_EVENT_IDS = {3016: 3014, 3026: 3024}
"""The separate event IDs of backfill requests for the hierarchy, by the ID for content (KB 10042)."""
LAST_OUTGOING = 3021
ROUTINE_IDS = {*INCOMING.values(), *OUTGOING.values(), *HIERARCHY_EVENT_IDS.values(), REMOVED, 3030}
"""The IDs of the events that have a fixed description. Exchange 2003 and later log incoming content as 3030."""
INCOMING_ERROR = 3089
"""The event ID for a failure to process an incoming message (Q177673)."""

ROOT_NAME = "IPM_SUBTREE"
EMPTY_SET = "{0}"
MDB = "MICROSOFT PUBLIC MDB"
ISSUED = "An outgoing replication message was issued."
PROCESSED = "An incoming replication message was processed."


class Level(StrEnum):
    """The level at which Exchange logged a replication error or warning."""

    ERROR = "error"
    WARNING = "warning"
    INFORMATION = "information"
    UNKNOWN = "unknown"


@dataclass(frozen=True, slots=True)
class FolderEntry:
    """A folder in a hierarchy message: its ID, its parent's ID, the offset of its properties, and its path."""

    id: str
    parent: str
    offset: int
    path: str = ""


@dataclass(frozen=True, slots=True)
class ItemEntry:
    """An item in a content message: its ID, and the change number, name and creation time of the version sent."""

    id: str
    cn: str
    name: str = ""
    at: datetime | None = None


@dataclass(frozen=True, slots=True)
class DeletionEntry:
    """A deleted folder or item and the change number of the deletion."""

    id: str
    cn: str


@dataclass(frozen=True, slots=True)
class Event:
    """One event in a store's log. Absent text fields are empty, and absent numbers and times are None.

    IDs and change numbers have the form `PFS1:211`, CNSets the form `PFS1:1-11:17`. Folders are paths; the hierarchy is `1-1`.
    """

    event: int
    type: str = ""
    at: datetime | None = None
    store: str = ""
    """The store that logged the event."""
    message_id: str = ""
    folder: str = ""
    id: str = ""
    """The folder's ID."""
    database: str = ""
    cn_min: str = ""
    cn_max: str = ""
    cnset: str = ""
    cnset_fai: str = ""
    """The change numbers of forms and views, which pfspark does not have."""
    rfis: int | None = None
    """The declared number of folders. A log may list fewer."""
    folders: tuple[FolderEntry, ...] = ()
    message_ids: int | None = None
    """The declared number of items."""
    items: tuple[ItemEntry, ...] = ()
    deleted: tuple[DeletionEntry, ...] = ()
    server: str = ""
    """The sender or, for an outgoing backfill request, the requested source."""
    level: str = ""
    """A `Level` for an error or warning. This field and the following ones are empty for all other events."""
    category: str = ""
    error_code: str = ""
    """The code as logged, such as `0x80040115` or `1129`."""
    description: str = ""
    """The whole description, without blank lines and indentation."""

    @property
    def incoming(self) -> bool:
        """Whether the recipient of the message logged this event."""
        if self.level:
            return self.event == INCOMING_ERROR or bool(re.search(r"(?i)incoming\s+replication", self.description))
        return self.event > LAST_OUTGOING

    @property
    def columns(self) -> dict[str, Any]:
        """The event as a row of plain values, with times as text and with folders, items and deletions as nested rows."""
        return {name: _plain(value) for name, value in asdict(self).items()}


def event_id_for(type: str, *, incoming: bool, hierarchy: bool) -> int:
    """Return the event ID for a message type, which must be one of R65-R71.

    >>> event_id_for("0x8", incoming=False, hierarchy=False), event_id_for("0x8", incoming=False, hierarchy=True)
    (3016, 3014)
    """
    default = (INCOMING if incoming else OUTGOING)[MessageType(type)]
    return HIERARCHY_EVENT_IDS.get(default, default) if hierarchy else default


def one_line(text: str) -> str:
    """Replace each run of control characters with a space, so that the text stays on one line."""
    return re.sub(r"[\x00-\x1f\x7f]+", " ", text)


_SWAP = str.maketrans("/\\", "\\/")


def to_log_path(path: str) -> str:
    """Convert a folder path to log syntax."""
    return ROOT_NAME if path == HIERARCHY else (ROOT_NAME if path.startswith("/") else "") + path.translate(_SWAP)


def from_log_path(log_path: str) -> str:
    """Convert a path in log syntax to a folder path."""
    if log_path == ROOT_NAME:
        return HIERARCHY
    return log_path.removeprefix(ROOT_NAME if log_path.startswith(f"{ROOT_NAME}\\") else "").translate(_SWAP)


def _plain(value: Any) -> Any:
    if isinstance(value, dict):
        return {key: _plain(each) for key, each in value.items()}
    if isinstance(value, list | tuple):
        return [_plain(each) for each in value]
    return value.replace(tzinfo=None).isoformat() + "Z" if isinstance(value, datetime) else value
