"""The MAPI object model that PST and MSG files share."""

from __future__ import annotations

import struct
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager
from enum import IntEnum
from itertools import accumulate, pairwise
from typing import NamedTuple, Protocol
from uuid import UUID

from pfspark.mail.mime import MIB

# Maximum content size of one item. Base64 expands it to just under the import limit of 64 MiB per message.
CONTENT_BYTES = 47 * MIB
_MAX_ELEMENTS = 100_000

INTEGER, STRING8, UNICODE, TIME, BINARY = 0x3, 0x1E, 0x1F, 0x40, 0x102
SHORT, FLOAT, DOUBLE, CURRENCY, FLOATING_TIME, ERROR, BOOLEAN, LONG, GUID = 0x2, 0x4, 0x5, 0x6, 0x7, 0xA, 0xB, 0x14, 0x48
MULTIPLE = 0x1000  # added to the type of a multi-valued property
EMBEDDED = 5  # the attachment method of an attached item
FIXED_SIZES = {
    SHORT: 2, INTEGER: 4, FLOAT: 4, DOUBLE: 8, CURRENCY: 8, FLOATING_TIME: 8, ERROR: 4, BOOLEAN: 1, LONG: 8, TIME: 8, GUID: 16,
}  # fmt: skip


class ConversionError(Exception):
    """An item or part cannot be converted. The message gives the cause."""


def check_size(size: int, limit: int = CONTENT_BYTES) -> None:
    """Raise ConversionError if content exceeds the space that is left for it."""
    if size > limit:
        raise ConversionError(f"too large for the limit of {CONTENT_BYTES // MIB} MiB per item; save it from Outlook")


class Tag(IntEnum):
    """MAPI property identifiers."""

    IMPORTANCE = 0x0017
    MESSAGE_CLASS = 0x001A
    SENSITIVITY = 0x0036
    SUBJECT = 0x0037
    SUBMIT_TIME = 0x0039
    AUTHOR_NAME = 0x0042
    REPLY_ENTRIES = 0x004F
    REPLY_NAMES = 0x0050
    AUTHOR_ADDRESS = 0x0065
    CONVERSATION_TOPIC = 0x0070
    CONVERSATION_INDEX = 0x0071
    TRANSPORT_HEADERS = 0x007D
    RECIPIENT_TYPE = 0x0C15
    SENDER_NAME = 0x0C1A
    SENDER_ADDRESS = 0x0C1F
    DISPLAY_BCC = 0x0E02
    DISPLAY_CC = 0x0E03
    DISPLAY_TO = 0x0E04
    DELIVERY_TIME = 0x0E06
    MESSAGE_FLAGS = 0x0E07
    MESSAGE_STATUS = 0x0E17
    BODY = 0x1000
    REPORT_TEXT = 0x1001
    RTF = 0x1009
    HTML = 0x1013
    MESSAGE_ID = 0x1035
    REFERENCES = 0x1039
    IN_REPLY_TO = 0x1042
    ICON = 0x1080
    LAST_VERB = 0x1081
    FLAG_STATUS = 0x1090
    DISPLAY_NAME = 0x3001
    ADDRESS = 0x3003
    CREATION_TIME = 0x3007
    TOP_FOLDER = 0x35E0
    CONTENT_COUNT = 0x3602
    ATTACHMENT_DATA = 0x3701
    SHORT_FILENAME = 0x3704
    ATTACHMENT_METHOD = 0x3705
    FILENAME = 0x3707
    MIME_TYPE = 0x370E
    CONTENT_ID = 0x3712
    CONTENT_LOCATION = 0x3713
    SMTP_ADDRESS = 0x39FE
    INTERNET_CODE_PAGE = 0x3FDE
    LOCALE = 0x3FF1
    MESSAGE_CODE_PAGE = 0x3FFD
    SENDER_SMTP_ADDRESS = 0x5D01
    AUTHOR_SMTP_ADDRESS = 0x5D02


class Named(NamedTuple):
    """A named property: a property set, and a number or string within it."""

    set: UUID
    name: int | str


Key = int | Named


class Value(NamedTuple):
    """A property's type and undecoded bytes. Multiple values have the layout of a PST file (MS-PST 2.3.3.4)."""

    type: int
    data: bytes

    @classmethod
    def multiple(cls, kind: int, elements: Sequence[bytes]) -> Value:
        """Combine values of one type."""
        if kind in FIXED_SIZES or not elements:
            return cls(kind | MULTIPLE, b"".join(elements))
        offsets = accumulate(map(len, elements[:-1]), initial=4 + 4 * len(elements))
        return cls(kind | MULTIPLE, struct.pack(f"<I{len(elements)}I", len(elements), *offsets) + b"".join(elements))

    def elements(self) -> list[Value]:
        """Split a multi-valued property, or raise ConversionError. A single value is its own only element."""
        if not self.type & MULTIPLE:
            return [self]
        kind, end = self.type ^ MULTIPLE, len(self.data)
        size = FIXED_SIZES.get(kind)
        count = end // size if size else int.from_bytes(self.data[:4], "little")
        if count > _MAX_ELEMENTS:
            raise ConversionError(f"a property has more than {_MAX_ELEMENTS} values")
        if size:
            offsets = list(range(0, end, size))
        else:
            offsets = [int.from_bytes(self.data[at : at + 4], "little") for at in range(4, 4 + 4 * count, 4)]
        if end % size if size else count and [4 + 4 * count, *offsets, end] != sorted([4 + 4 * count, *offsets, end]):
            raise ConversionError("a property with several values is damaged")
        return [Value(kind, self.data[start:stop]) for start, stop in pairwise([*offsets, end])]


Lookup = Callable[[Key], Value | None]


class Item(Protocol):
    """A message or an attachment. Every method raises ConversionError for damaged or oversized data."""

    def get(self, key: Key) -> Value | None:
        """Return a property, if it is set."""

    def keys(self) -> list[Key]:
        """List the properties that are set, in the order of their identifiers in this file."""

    def recipients(self) -> Iterator[Lookup]:
        """Yield a property lookup for each recipient. Each is valid only until the next one is requested."""

    def attachment_count(self) -> int:
        """Return the number of attachments."""

    def attachment(self, index: int) -> AbstractContextManager[Item]:
        """Open an attachment of this message."""

    def content(self, limit: int) -> bytes:
        """Return the file in this attachment, which may have up to `limit` bytes."""

    def embedded(self) -> AbstractContextManager[Item]:
        """Open the message in this attachment."""
