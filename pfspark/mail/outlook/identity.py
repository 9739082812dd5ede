"""Identify an Outlook item by its stored properties, so that a corrected conversion does not make it look new.

Edit IDs contain the result: any change here makes imported items look new. The properties are therefore given by number, and not
decoded. Those that change when an item is read, flagged, moved or saved to a file are left out.
"""

from __future__ import annotations

import hashlib
import re
from collections.abc import Iterable, Iterator
from contextlib import suppress
from uuid import UUID

from pfspark.mail.identity import OUTLOOK_PREFIX
from pfspark.mail.outlook.items import INTEGER, STRING8, UNICODE, ConversionError, Item, Key, Lookup, Named

_CLASS, _SUBJECT, _RTF, _METHOD = 0x001A, 0x0037, 0x1009, 0x3705
_HEADERS = (0x0017, 0x0042, 0x0065, 0x007D, 0x0C1A, 0x0C1F, 0x0E02, 0x0E03, 0x0E04, 0x1035, 0x1039, 0x1042)
_BODIES = (0x1000, 0x1001, 0x1013)
_TIMES = (0x0039, 0x0E06, 0x3007)  # submitted, delivered, created; only the first that is set counts
_RECIPIENT = (0x3001, 0x3003)
_ATTACHMENT = (0x3704, 0x3707, 0x3708, 0x370D)
_CONTACT = range(0x3A00, 0x3B00)
_CUSTOM_FIELDS = UUID("00020329-0000-0000-c000-000000000046")
_CATEGORIES = Named(_CUSTOM_FIELDS, "Keywords")
_ITEM_FIELDS = {UUID(f"000620{number:02x}-0000-0000-c000-000000000046") for number in (0x02, 0x03, 0x04, 0x0A, 0x0E)}
"""The property sets of appointments, tasks, contacts, journal entries and notes. Flagging a mail sets those of tasks."""
_MAIL = re.compile(rb"(ipm\.note|ipm\.post|report)(\.|$)", re.I)
_EMBEDDED = (5).to_bytes(4, "little")
_MAX_DEPTH, _MAX_ATTACHMENTS, _MAX_BYTES = 25, 1000, 64 * 2**20


def identify(item: Item) -> str:
    """Return the identity of an item. A damaged property counts as absent; the conversion reports it."""
    digest = hashlib.sha256()
    for value in _Contents().of_message(item, 0):
        digest.update(len(value).to_bytes(8))
        digest.update(value)
    return OUTLOOK_PREFIX + digest.hexdigest()


class _Contents:
    """Reads an item within limits that it shares with its embedded messages."""

    def __init__(self) -> None:
        self._attachments_left, self._bytes_left = _MAX_ATTACHMENTS, _MAX_BYTES

    def of_message(self, item: Item, depth: int) -> Iterator[bytes]:
        kind, subject = _values(item.get, (_CLASS, _SUBJECT))
        yield kind
        yield (
            subject.decode("utf-8", "surrogateescape")[2:].encode("utf-8", "surrogateescape") if subject[:1] == b"\1" else subject
        )
        yield from _values(item.get, _HEADERS)
        yield next(filter(None, _values(item.get, _TIMES)), b"")
        bodies = list(_values(item.get, _BODIES))
        self._bytes_left -= sum(map(len, bodies))
        yield from bodies if any(bodies) else _values(item.get, (_RTF,))
        with suppress(ConversionError):
            yield from _fields(item, kind)
        with suppress(ConversionError):
            for recipient in item.recipients():
                yield from _values(recipient, _RECIPIENT)
        with suppress(ConversionError):
            for index in range(item.attachment_count()):
                if min(self._attachments_left, self._bytes_left) <= 0:
                    return
                self._attachments_left -= 1
                with suppress(ConversionError), item.attachment(index) as attachment:
                    yield from self._of_attachment(attachment, depth)

    def _of_attachment(self, attachment: Item, depth: int) -> Iterator[bytes]:
        yield from _values(attachment.get, _ATTACHMENT)
        if next(_values(attachment.get, (_METHOD,))) != _EMBEDDED:
            content = attachment.content(self._bytes_left)
            self._bytes_left -= len(content)
            yield content
        elif depth < _MAX_DEPTH:
            with attachment.embedded() as inner:
                yield from self.of_message(inner, depth + 1)


def _fields(item: Item, kind: bytes) -> Iterator[bytes]:
    """Yield the names and values of the fields of a contact, an appointment or another form."""
    if kind.lower() in (b"ipm.note", b"ipm.post"):
        return
    sets = {_CUSTOM_FIELDS} if _MAIL.match(kind) else {_CUSTOM_FIELDS, *_ITEM_FIELDS}
    keys = {
        f"{key.set}:{key.name}" if isinstance(key, Named) else f"{key:x}": key
        for key in item.keys()  # noqa: SIM118 (not a dictionary)
        if (key.set in sets and key != _CATEGORIES if isinstance(key, Named) else key in _CONTACT)
    }
    for name, key in sorted(keys.items()):
        yield name.encode("utf-8", "surrogatepass")
        yield from _values(item.get, (key,))


def _values(get: Lookup, keys: Iterable[Key]) -> Iterator[bytes]:
    """Yield each value in a form that MSG and PST files share."""
    for key in keys:
        try:
            kind, data = get(key) or (0, b"")
        except ConversionError:
            kind, data = 0, b""
        if kind == UNICODE:
            data = data[: len(data) & ~1].decode("utf-16-le", "surrogatepass").encode("utf-8", "surrogatepass")
        yield data.rstrip(b"\0") if kind in (UNICODE, STRING8) else data[:4] if kind == INTEGER else data
