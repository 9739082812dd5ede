"""Format events as text, with Exchange's field order and wording."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from datetime import datetime

from pfspark import cntext
from pfspark.eventlog.event import EMPTY_SET, ISSUED, MDB, PROCESSED, REPLICA_EVENTS, Event, Level, one_line, to_log_path
from pfspark.model.constants import HIERARCHY, MessageType


def write(event: Event, replids: Mapping[str, int], org: str = "") -> str:
    """Format an event as Event Viewer copies it: the known header fields, then the description.

    `replids` maps each origin to its REPLID. A missing origin raises KeyError.
    """
    routine = "Incoming Messages" if event.incoming else "DS Updates" if event.event in REPLICA_EVENTS else "Outgoing Messages"
    category = event.category if event.level else f"Replication {routine}"
    head = [
        f"Event Type: {(event.level or Level.INFORMATION).capitalize()}",
        "Event Source: MSExchangeIS Public Store",
        *([f"Event Category: {category}"] if category else []),
        f"Event ID: {event.event}",
        *([f"Date: {_date(event.at)}", f"Time: {_time(event.at)}"] if event.at else []),
        *([f"Computer: {event.store}"] if event.store else []),
        "Description:",
    ]
    return "\n".join([*head, *_description(event, _Formatter(replids, org))])


@dataclass(frozen=True)
class _Formatter:
    """A formatter for hexadecimal IDs, CNSets and server names."""

    replids: Mapping[str, int]
    org: str

    def id(self, ref: str) -> str:
        if ref == HIERARCHY:
            return HIERARCHY
        label, _, number = ref.rpartition(":")
        return f"{self.replids[label]:X}-{int(number):X}"

    def cnset(self, text: str) -> str:
        pairs = [
            f"{self.replids[label]:X}-{low:X},{self.replids[label]:X}-{high:X}"
            for label, ranges in cntext.parse(text).items()
            for low, high in ranges
        ]
        return " ".join(pairs) or EMPTY_SET

    def server(self, store: str) -> str:
        return f"Server: /O={one_line(self.org)}/CN=CONFIGURATION/CN=SERVERS/CN={store}/CN={MDB}"


def _description(event: Event, formatter: _Formatter) -> Iterator[str]:
    if event.level:
        yield from [event.description] if event.description else []
        return
    if event.event in REPLICA_EVENTS:
        yield f"A replica of public folder ({formatter.id(event.id)}) {REPLICA_EVENTS[event.event]}."
        return
    has_short_opening = event.type in (MessageType.BACKFILL_REQUEST, MessageType.STATUS, MessageType.STATUS_REQUEST)
    if has_short_opening and not event.incoming:
        yield f"Outgoing message type {event.type}"
    else:
        yield PROCESSED if event.incoming else ISSUED
        yield f"Type: {event.type}"
    if event.message_id:
        yield f"Message ID: {event.message_id}"
    yield from _PARTS[MessageType(event.type)](event, formatter)
    if event.server and event.incoming:
        yield formatter.server(event.server)


def _status(event: Event, formatter: _Formatter) -> Iterator[str]:
    yield _folder("Folder(s)" if event.incoming else "Folders", event, formatter)


def _request(event: Event, formatter: _Formatter) -> Iterator[str]:
    yield _folder("Folder", event, formatter)
    if event.database:
        yield f'Database "{event.database}".'
    yield f"CNSET: {formatter.cnset(event.cnset)}"
    yield f"CNSET(FAI): {formatter.cnset(event.cnset_fai)}"
    if event.server and not event.incoming:
        yield f"Server: {event.server}"


def _hierarchy(event: Event, formatter: _Formatter) -> Iterator[str]:
    if event.database:
        yield f'Database "{event.database}"'
    yield from _cn_bounds(event, formatter)
    yield f"RFIs: {event.rfis or 0}"
    for nth, sent in enumerate(event.folders, 1):
        yield f"{nth}) FID: {formatter.id(sent.id)}, PFID: {formatter.id(sent.parent)}, Offset: {sent.offset}"
        if sent.path:
            yield f"        {to_log_path(sent.path)}"
    if event.deleted or event.incoming:
        yield f"IDCN deleted: {_deletions(event, formatter)}"


def _hierarchy_response(event: Event, formatter: _Formatter) -> Iterator[str]:
    yield f"CNSET: {formatter.cnset(event.cnset)}, CNSET(FAI): {formatter.cnset(event.cnset_fai)}"
    yield f"RFIs: {event.rfis or 0}"
    for nth, sent in enumerate(event.folders, 1):
        yield f"{nth}: {formatter.id(sent.id)},{formatter.id(sent.parent)},{sent.offset}"
        if sent.path:
            yield to_log_path(sent.path)
    yield f"IDCN Deleted: {_deletions(event, formatter)}"


def _content(event: Event, formatter: _Formatter) -> Iterator[str]:
    yield _folder("Folder", event, formatter)
    if event.database:
        yield f'Database "{event.database}"'
    if event.type == MessageType.CONTENT:
        yield from _cn_bounds(event, formatter)
    else:
        yield f"CNSET: {formatter.cnset(event.cnset)}"
        yield f"CNSET (FAI): {formatter.cnset(event.cnset_fai)}"
    if event.message_ids is not None:
        yield f"Message IDs: {event.message_ids}"
    for nth, item in enumerate(event.items, 1):
        yield f"{nth}: {formatter.id(item.id)}, {formatter.id(item.cn)}"
        if item.at:
            yield f"--- : {item.name} : {_date(item.at)} {_time(item.at)}"
    if event.deleted:
        yield f"IDCN deleted: {_deletions(event, formatter)}"


_PARTS = {
    MessageType.HIERARCHY: _hierarchy,
    MessageType.HIERARCHY_RESPONSE: _hierarchy_response,
    MessageType.CONTENT: _content,
    MessageType.CONTENT_RESPONSE: _content,
    MessageType.BACKFILL_REQUEST: _request,
    MessageType.STATUS: _status,
    MessageType.STATUS_REQUEST: _status,
}
"""The function that formats the fields after the message ID, by message type."""


def _folder(name: str, event: Event, formatter: _Formatter) -> str:
    return (
        f"{name}: ({formatter.id(event.id)}) {to_log_path(event.folder)}" if event.id else f"{name}: {to_log_path(event.folder)}"
    )


def _cn_bounds(event: Event, formatter: _Formatter) -> Iterator[str]:
    bounds = [f"CN {bound}: {formatter.id(cn)}" for bound, cn in (("min", event.cn_min), ("max", event.cn_max)) if cn]
    yield from bounds if event.incoming else (", ".join(bounds),) if bounds else ()


def _deletions(event: Event, formatter: _Formatter) -> str:
    return " ".join(f"{formatter.id(each.id)},{formatter.id(each.cn)}" for each in event.deleted) or EMPTY_SET


def _date(at: datetime) -> str:
    return f"{at.month}/{at.day}/{at.year}"


def _time(at: datetime) -> str:
    """Format a 12-hour time as the old Event Viewer did, with fractional seconds only if they are not zero."""
    fraction = f".{at.microsecond:06}" if at.microsecond else ""
    return f"{at.hour % 12 or 12}:{at.minute:02}:{at.second:02}{fraction} {'PM' if at.hour >= 12 else 'AM'}"
