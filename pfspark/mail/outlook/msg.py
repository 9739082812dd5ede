"""Read MSG files (MS-OXMSG).

Streams are read on demand through olefile. `oxmsg.Message` loads all of them without a size limit, and cannot open embedded
messages.
"""

from __future__ import annotations

import re
import struct
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext
from typing import Any

import olefile

from pfspark.mail.files import RawMessage, extracted_message
from pfspark.mail.outlook.conversion import convert
from pfspark.mail.outlook.items import (
    BINARY,
    CONTENT_BYTES,
    FIXED_SIZES,
    GUID,
    INTEGER,
    MULTIPLE,
    STRING8,
    UNICODE,
    ConversionError,
    Key,
    Lookup,
    Value,
    check_size,
)
from pfspark.mail.outlook.names import NameMap

_PROPERTIES = "__properties_version1.0"
_NAMES = "__nameid_version1.0"
_STREAM = re.compile(r"__substg1\.0_([0-9a-f]{4})([0-9a-f]{4})")
_OBJECT_TYPE = 0xD
_FILE, _OBJECT = "__substg1.0_37010102", "__substg1.0_3701000d"
_TOP_HEADER, _EMBEDDED_HEADER, _CHILD_HEADER = 32, 24, 8
_PROPERTY = struct.Struct("<HH4x8s")
_DAMAGED = "the MSG file is damaged; save it from Outlook again"


def read(path: str) -> RawMessage:
    """Convert an MSG file."""
    try:
        with open(path, "rb") as file:
            _check_header(file.read(512), file.seek(0, 2))
            with _parsing():
                container = olefile.OleFileIO(file)
            if not container.exists(_PROPERTIES):
                raise ConversionError("the file contains no Outlook message; it is damaged or another Office format")
            return convert(_Storage(_Streams(container, container.root, []), _TOP_HEADER), 0)
    except ConversionError as error:
        return extracted_message(0, None, str(error))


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


class _Streams:
    """A directory of the compound file."""

    def __init__(self, container: Any, entry: Any, path: list[str]) -> None:
        self._container, self._path = container, path
        self.entries = {child.name.lower(): child for child in entry.kids}

    def starting_with(self, prefix: str) -> list[str]:
        return sorted(name for name in self.entries if name.startswith(prefix))

    def child(self, name: str) -> _Streams:
        return _Streams(self._container, self._entry(name), [*self._path, name])

    def read(self, name: str, limit: int = CONTENT_BYTES) -> bytes:
        size = self._entry(name).size
        check_size(size, limit)
        check_size(self._container.root.size)  # olefile loads all small streams at once
        with _parsing():
            data: bytes = self._container.openstream([*self._path, name]).read() if size else b""
        if len(data) != size:
            raise ConversionError(_DAMAGED)
        return data

    def name_table(self, tag: int) -> bytes:
        """Return a part of the name map, which is in the top directory. Writers leave out the parts that are empty."""
        if _NAMES not in self.entries:
            return b""
        streams, name = self.child(_NAMES), _stream_name(tag, BINARY)
        return streams.read(name) if name in streams.entries else b""

    def _entry(self, name: str) -> Any:
        if name not in self.entries:
            raise ConversionError(_DAMAGED)
        return self.entries[name]


def _stream_name(tag: int, kind: int) -> str:
    return f"__substg1.0_{tag:04x}{kind:04x}"


class _Storage:
    """A message, recipient or attachment. Implements `Item`."""

    def __init__(self, streams: _Streams, header_size: int, names: NameMap | None = None) -> None:
        self._streams, self._names = streams, names or NameMap(streams.name_table)
        self._attachments = streams.starting_with("__attach_version1.0_#")
        table = streams.read(_PROPERTIES)
        self._declared_attachments = int.from_bytes(table[:header_size][20:24], "little")
        offsets = range(header_size, len(table) - _PROPERTY.size + 1, _PROPERTY.size)
        self._table = {tag: Value(kind, data) for kind, tag, data in (_PROPERTY.unpack_from(table, at) for at in offsets)}
        found = filter(None, map(_STREAM.fullmatch, sorted(streams.entries)))
        self._stream_types = {int(name[1], 16): int(name[2], 16) for name in found}

    def get(self, key: Key) -> Value | None:
        tag = self._names.identifier(key)
        if tag is None:
            return None
        for kind in UNICODE, STRING8, BINARY:
            if (name := _stream_name(tag, kind)) in self._streams.entries:
                return Value(kind, self._streams.read(name))
        value = self._table.get(tag)
        if value and value.type in FIXED_SIZES and value.type != GUID:
            return value if value.type == INTEGER else Value(value.type, value.data[: FIXED_SIZES[value.type]])
        if (kind := self._stream_types.get(tag, _OBJECT_TYPE)) != _OBJECT_TYPE:
            return self._value(tag, kind)
        # The table declares the size of each stream, including a terminator of up to two bytes.
        is_stream = value and (value.type & MULTIPLE or value.type in (UNICODE, STRING8, BINARY, GUID))
        if value and is_stream and int.from_bytes(value.data[:4], "little") > 2:
            raise ConversionError(_DAMAGED)
        return None

    def keys(self) -> list[Key]:
        return [self._names.key(tag) for tag in sorted({*self._table, *self._stream_types})]

    def recipients(self) -> Iterator[Lookup]:
        damage = None
        for name in self._streams.starting_with("__recip_version1.0_#"):
            try:
                yield self._child(name, _CHILD_HEADER).get
            except ConversionError as error:
                damage = error
        if damage:  # raised last, so that the other recipients are kept
            raise damage

    def attachment_count(self) -> int:
        return max(len(self._attachments), self._declared_attachments)

    def attachment(self, index: int) -> nullcontext[_Storage]:
        if index >= len(self._attachments):
            raise ConversionError(_DAMAGED)
        return nullcontext(self._child(self._attachments[index], _CHILD_HEADER))

    def content(self, limit: int) -> bytes:
        if _FILE not in self._streams.entries and _OBJECT in self._streams.entries:
            raise ConversionError("it is an OLE object; save it from Outlook")
        return self._streams.read(_FILE, limit)

    def embedded(self) -> nullcontext[_Storage]:
        return nullcontext(self._child(_OBJECT, _EMBEDDED_HEADER))

    def _child(self, name: str, header_size: int) -> _Storage:
        return _Storage(self._streams.child(name), header_size, self._names)

    def _value(self, tag: int, kind: int) -> Value:
        """Read a value from its stream. For several strings or binaries, that holds the lengths of one stream each."""
        name, element_type = _stream_name(tag, kind), kind ^ MULTIPLE
        data = self._streams.read(name)
        if element_type not in (UNICODE, STRING8, BINARY):
            return Value(kind, data)
        terminator = {UNICODE: b"\0\0", STRING8: b"\0"}.get(element_type, b"")
        elements, space = [], CONTENT_BYTES
        for index in range(len(data) // (4 if terminator else 8)):
            elements.append(self._streams.read(f"{name}-{index:08x}", space).removesuffix(terminator))
            space -= len(elements[-1])
        return Value.multiple(element_type, elements)
