"""Read MSG files (MS-OXMSG).

Streams are read on demand through olefile. `oxmsg.Message` loads all of them without a size limit, and cannot open embedded
messages.
"""

from __future__ import annotations

import struct
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext
from typing import Any

import olefile

from pfspark.mail.outlook.conversion import convert
from pfspark.mail.outlook.items import (
    BINARY,
    CONTENT_BYTES,
    INTEGER,
    STRING8,
    TIME,
    UNICODE,
    ConversionError,
    Converted,
    Lookup,
    Tag,
    Value,
    check_size,
)

_PROPERTIES = "__properties_version1.0"
_FILE, _OBJECT = "__substg1.0_37010102", "__substg1.0_3701000d"
_TOP_HEADER, _EMBEDDED_HEADER, _CHILD_HEADER = 32, 24, 8
_PROPERTY = struct.Struct("<HH4x8s")
_DAMAGED = "the MSG file is damaged; save it from Outlook again"


def read(path: str) -> Converted:
    """Convert an MSG file."""
    try:
        with open(path, "rb") as file:
            _check_header(file.read(512), file.seek(0, 2))
            with _parsing():
                container = olefile.OleFileIO(file)
            if not container.exists(_PROPERTIES):
                raise ConversionError("the file contains no Outlook message; it is damaged or another Office format")
            return convert(_Storage(container, container.root, [], _TOP_HEADER), 0)
    except ConversionError as error:
        return Converted(0, None, str(error))


def _check_header(header: bytes, file_size: int) -> None:
    """Reject sector sizes and counts that olefile would trust when it allocates memory."""
    shift, mini_shift, *counts = struct.unpack_from("<30xHH10xI16xI4xI", header.ljust(512, b"\0"))
    if shift not in (9, 12) or mini_shift != 6 or sum(counts) << shift > file_size:
        raise ConversionError(_DAMAGED)


@contextmanager
def _parsing() -> Iterator[None]:
    try:
        yield
    except (OSError, ValueError, IndexError, OverflowError, RecursionError, struct.error) as error:
        raise ConversionError(_DAMAGED) from error


class _Storage:
    """A message, recipient or attachment. Implements `Item`."""

    def __init__(self, container: Any, entry: Any, path: list[str], header_size: int) -> None:
        self._container, self._path = container, path
        self._entries = {child.name.lower(): child for child in entry.kids}
        self._attachments = self._names("__attach_version1.0_#")
        table = self._stream(_PROPERTIES)
        self._declared_attachments = int.from_bytes(table[:header_size][20:24], "little")
        offsets = range(header_size, len(table) - _PROPERTY.size + 1, _PROPERTY.size)
        self._table = {tag: Value(kind, data) for kind, tag, data in (_PROPERTY.unpack_from(table, at) for at in offsets)}

    def get(self, tag: Tag) -> Value | None:
        for kind in UNICODE, STRING8, BINARY:
            if (name := f"__substg1.0_{tag:04x}{kind:04x}") in self._entries:
                return Value(kind, self._stream(name))
        value = self._table.get(tag)
        # The table declares the size of each stream, including a terminator of up to two bytes.
        if value and value.type in (UNICODE, STRING8, BINARY) and int.from_bytes(value.data[:4], "little") > 2:
            raise ConversionError(_DAMAGED)
        return value if value and value.type in (INTEGER, TIME) else None

    def recipients(self) -> Iterator[Lookup]:
        for name in self._names("__recip_version1.0_#"):
            yield self._child(name, _CHILD_HEADER).get

    def attachment_count(self) -> int:
        return max(len(self._attachments), self._declared_attachments)

    def attachment(self, index: int) -> nullcontext[_Storage]:
        if index >= len(self._attachments):
            raise ConversionError(_DAMAGED)
        return nullcontext(self._child(self._attachments[index], _CHILD_HEADER))

    def content(self, limit: int) -> bytes:
        if _FILE not in self._entries and _OBJECT in self._entries:
            raise ConversionError("it is an OLE object; save it from Outlook")
        return self._stream(_FILE, limit)

    def embedded(self) -> nullcontext[_Storage]:
        return nullcontext(self._child(_OBJECT, _EMBEDDED_HEADER))

    def _names(self, prefix: str) -> list[str]:
        return sorted(name for name in self._entries if name.startswith(prefix))

    def _entry(self, name: str) -> Any:
        if name not in self._entries:
            raise ConversionError(_DAMAGED)
        return self._entries[name]

    def _child(self, name: str, header_size: int) -> _Storage:
        return _Storage(self._container, self._entry(name), [*self._path, name], header_size)

    def _stream(self, name: str, limit: int = CONTENT_BYTES) -> bytes:
        size = self._entry(name).size
        check_size(size, limit)
        check_size(self._container.root.size)  # olefile loads all small streams at once
        with _parsing():
            data: bytes = self._container.openstream([*self._path, name]).read() if size else b""
        if len(data) != size:
            raise ConversionError(_DAMAGED)
        return data
