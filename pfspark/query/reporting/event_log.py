"""Build Exchange log events from a lake's messages, receipts, changes and replicas.

The sender logs each message, and so does every recipient that accepts it. Lost and rejected deliveries appear only in the
sender's log. A replica logs its removal when it is erased, and logs a new incarnation unless that follows an erasure.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

from pfspark import cntext
from pfspark.eventlog.event import DeletionEntry, Event, FolderEntry, ItemEntry, one_line
from pfspark.eventlog.writing import write
from pfspark.model.constants import HIERARCHY, Action, MessageType
from pfspark.query.json_records import format_number, set_of

if TYPE_CHECKING:
    from pfspark.query.folders.folder_names import FolderNames

Row = Mapping[str, Any]

FIRST_REPLID = 2
"""The first REPLID for origins. REPLID 1 is reserved so that no folder ID is written as `1-1`, the hierarchy (R5)."""
CONTENT_TYPES = (MessageType.CONTENT, MessageType.CONTENT_RESPONSE)
CNSET_TYPES = (MessageType.HIERARCHY_RESPONSE, MessageType.CONTENT_RESPONSE, MessageType.BACKFILL_REQUEST)
"""The message types whose events show a CNSet. Events for 0x2 and 0x4 show the lowest and highest change number."""


@dataclass(frozen=True)
class EventLog:
    """The ordered events of one organization and its REPLIDs by origin."""

    org: str
    replids: Mapping[str, int]
    events: Iterable[Event]

    def lines(self) -> Iterator[tuple[dict[str, Any], str]]:
        """Yield each event as a JSON record and as Exchange log text."""
        for event in self.events:
            record = event.columns
            yield {"org": self.org, "at": record.pop("at"), "kind": "event", **record}, write(event, self.replids, self.org)


def replids(replicas: Iterable[Row], changes: Iterable[Row] = ()) -> dict[str, int]:
    """Assign each origin a REPLID, in order of first appearance. They start at 2, because 1 belongs to the hierarchy.

    An origin first appears with a replica's incarnation or with one of its change numbers. Ties within a round are ordered by
    label, so the table as of an earlier round is a prefix of any later one. All stores share one table, unlike real servers.

    Args:
        replicas: Rows with `store`, `life` and `round`.
        changes: Rows that mention change numbers, such as the ranges in messages, with `origin` and `round`.
    """
    appearances = [(row["round"], cntext.label(row["store"], row["life"])) for row in replicas]
    appearances += [(row["round"], row["origin"]) for row in changes]
    appearances.sort(key=lambda each: (each[0], cntext.label_key(each[1])))
    labels = dict.fromkeys(label for _, label in appearances)
    return {label: number for number, label in enumerate(labels, FIRST_REPLID)}


def event(row: Row, changes: Sequence[Row], names: FolderNames) -> Event:
    """Convert a row from `source.read_events` to an event, given the changes that its message carries.

    A version that is superseded within the message is not listed; concurrent item versions all are. Events for incoming
    content list no items.
    """
    at, store = row["at"], row["store"]
    if row["message_id"] is None:
        return Event(row["event"], at=at, store=store, id=row["folder"], folder=names.path(store, row["folder"]))
    fields = _message_fields(row, store, names)
    if row["carries"] and (row["outgoing"] or row["type"] not in CONTENT_TYPES):
        fields |= _listed_fields(row, changes, store, names)
    if row["outgoing"] and row["type"] not in (MessageType.HIERARCHY_RESPONSE, MessageType.STATUS, MessageType.STATUS_REQUEST):
        fields["database"] = store
    return Event(row["event"], at=at, store=store, server=row["server"] or "", **fields)


def _message_fields(row: Row, viewer: str, names: FolderNames) -> dict[str, Any]:
    """Return the event fields that describe the message itself, with the folder path as `viewer` knows it."""
    numbers = set_of([*row["carries"], *row["asks"]])
    fields: dict[str, Any] = {
        "type": row["type"],
        "message_id": row["message_id"],
        "folder": names.path(viewer, row["folder"]),
        "id": row["folder"],
    }
    if row["type"] in CNSET_TYPES:
        fields["cnset"] = cntext.show(numbers)
    elif numbers:
        labels = sorted(numbers, key=cntext.label_key)
        fields["cn_min"] = f"{labels[0]}:{numbers[labels[0]][0][0]}"
        fields["cn_max"] = f"{labels[-1]}:{numbers[labels[-1]][-1][1]}"
    return fields


def _listed_fields(message: Row, changes: Sequence[Row], viewer: str, names: FolderNames) -> dict[str, Any]:
    """Return the folders, items and deletions that an event lists, and their counts."""
    if message["folder"] == HIERARCHY:
        last: dict[str, Row] = {}
        for row in sorted(changes, key=_precedence):
            last[row["object"]] = row
        rows = sorted(last.values(), key=_cn_key)
        folders = tuple(_folder_entries([row for row in rows if row["action"] != Action.DELETE_FOLDER], viewer, names))
        return {"rfis": len(folders), "folders": folders, "deleted": _deletion_entries(rows)}
    superseded: dict[tuple[str, str], int] = defaultdict(int)
    for row in changes:
        for predecessor in row["predecessors"]:
            key = row["object"], predecessor["origin"]
            superseded[key] = max(superseded[key], predecessor["cn"])
    rows = sorted((row for row in changes if row["cn"] > superseded[row["object"], row["origin"]]), key=_cn_key)
    items = tuple(
        ItemEntry(row["object"], format_number(row), one_line(row["name"] or ""), row["made_at"])
        for row in rows
        if row["action"] != Action.DELETE
    )
    return {"message_ids": len(items), "items": items, "deleted": _deletion_entries(rows)}


def _folder_entries(rows: Iterable[Row], viewer: str, names: FolderNames) -> Iterator[FolderEntry]:
    """Yield the folder entries. The properties of each folder start where those of the previous one end."""
    offset = 0
    for row in rows:
        yield FolderEntry(row["object"], row["parent"] or HIERARCHY, offset, names.path(viewer, row["object"]))
        offset += row["size"]


def _deletion_entries(rows: Iterable[Row]) -> tuple[DeletionEntry, ...]:
    return tuple(
        DeletionEntry(row["object"], format_number(row)) for row in rows if row["action"] in (Action.DELETE, Action.DELETE_FOLDER)
    )


def _precedence(row: Row) -> tuple[Any, ...]:
    """Return a sort key by which a deletion wins, and otherwise the latest change."""
    return row["action"] == Action.DELETE_FOLDER, row["made_at"], _cn_key(row)


def _cn_key(row: Row) -> tuple[Any, ...]:
    return cntext.label_key(row["origin"]), row["cn"]
