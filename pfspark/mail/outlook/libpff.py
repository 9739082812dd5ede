"""Bindings to the public C API of libpff, which the `pypff` extension module exports.

The Python classes of `pypff` cannot open embedded messages, and hide the recipients and attachments of unknown message classes.
"""

from __future__ import annotations

import os
import weakref
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager
from ctypes import PyDLL, byref, c_int, c_int64, c_size_t, c_ssize_t, c_uint8, c_uint32, c_uint64, c_void_p, create_string_buffer
from functools import partial

import pypff

from pfspark.mail.outlook.items import ConversionError, Key, Lookup, Value, check_size
from pfspark.mail.outlook.names import NameMap

DAMAGED = "the PST file is damaged; repair a copy with Outlook's scanpst.exe"
_READ_ONLY = 1
_ANY_VALUE_TYPE, _IGNORE_NAMED_PROPERTIES = 1, 2

_library = PyDLL(pypff.__file__)  # PyDLL holds the GIL during calls; libpff is not thread-safe
_library.libpff_attachment_data_read_buffer.restype = c_ssize_t
_library.libpff_attachment_data_seek_offset.restype = c_int64


def _call(function: str, *arguments: object) -> int:
    error = c_void_p()
    result: int = getattr(_library, f"libpff_{function}")(*arguments, byref(error))
    if error:
        _library.libpff_error_free(byref(error))
    if result < 0:
        raise ConversionError(DAMAGED)
    return result


@contextmanager
def _pointer(kind: str) -> Iterator[c_void_p]:
    """Provide an output pointer, and free the object that it receives."""
    pointer = c_void_p()
    try:
        yield pointer
    finally:
        if pointer:
            _call(f"{kind}_free", byref(pointer))


def _number(function: str, pointer: c_void_p) -> int:
    number = c_uint32()
    _call(function, pointer, byref(number))
    return number.value


def _value(item: c_void_p, row: int, tag: int) -> Value | None:
    with _pointer("record_set") as record, _pointer("record_entry") as entry:
        _call("item_get_record_set_by_index", item, row, byref(record))
        flags = c_uint8(_ANY_VALUE_TYPE | _IGNORE_NAMED_PROPERTIES)
        if not _call("record_set_get_entry_by_type", record, c_uint32(tag), c_uint32(0), byref(entry), flags):
            return None
        size = c_size_t()
        _call("record_entry_get_data_size", entry, byref(size))
        check_size(size.value)
        buffer = create_string_buffer(size.value)
        if size:
            _call("record_entry_get_data", entry, buffer, size)
        return Value(_number("record_entry_get_value_type", entry), buffer.raw)


def _name_table(file: c_void_p, tag: int) -> bytes:
    with _pointer("item") as item:
        value = _value(item, 0, tag) if _call("file_get_name_to_id_map", file, byref(item)) else None
    return value.data if value else b""


class Handle:
    """A libpff object."""

    def __init__(self, pointer: c_void_p, names: NameMap) -> None:
        self._pointer, self._names = pointer, names

    def number(self, function: str) -> int:
        """Call a function that outputs a 32-bit count or identifier."""
        return _number(function, self._pointer)

    @contextmanager
    def open(self, function: str, *arguments: int) -> Iterator[Node]:
        """Call a function that outputs an item, which is valid inside the `with` block."""
        with _pointer("item") as pointer:
            if not _call(function, self._pointer, *arguments, byref(pointer)):
                raise ConversionError(DAMAGED)
            yield Node(pointer, self._names)


class File(Handle):
    """An open PST file. It is closed when the last reference to it is dropped."""

    def __init__(self, path: str) -> None:
        pointer = c_void_p()
        super().__init__(pointer, NameMap(partial(_name_table, pointer)))
        _call("file_initialize", byref(self._pointer))
        # At exit, a suspended generator can still hold items, which must not outlive the file.
        weakref.finalize(self, _call, "file_free", byref(self._pointer)).atexit = False
        _call("file_open", self._pointer, os.fsencode(path), _READ_ONLY)

    def is_damaged(self) -> bool:
        """Return whether libpff has tolerated damage in this file so far."""
        return bool(_call("file_is_corrupted", self._pointer))


class Node(Handle):
    """A store, folder, message or attachment. Implements `Item`."""

    def get(self, key: Key, row: int = 0) -> Value | None:
        """Return a property from record set `row`, if it is set."""
        tag = self._names.identifier(key)
        return None if tag is None else _value(self._pointer, row, tag)

    def keys(self) -> list[Key]:
        """List the properties that are set, in the order of their identifiers in this file."""
        tags = set()
        with _pointer("record_set") as record:
            _call("item_get_record_set_by_index", self._pointer, 0, byref(record))
            for index in range(_number("record_set_get_number_of_entries", record)):
                with _pointer("record_entry") as entry:
                    _call("record_set_get_entry_by_index", record, index, byref(entry))
                    tags.add(_number("record_entry_get_entry_type", entry))
        return [self._names.key(tag) for tag in sorted(tags)]

    def recipients(self) -> Iterator[Lookup]:
        """Yield a property lookup for each recipient. Each is valid only until the next one is requested."""
        with _pointer("item") as pointer:
            if _call("message_get_recipients", self._pointer, byref(pointer)):
                table = Node(pointer, self._names)
                for row in range(table.number("item_get_number_of_record_sets")):
                    yield partial(table.get, row=row)

    def attachment_count(self) -> int:
        """Return the number of attachments."""
        return self.number("message_get_number_of_attachments")

    def attachment(self, index: int) -> AbstractContextManager[Node]:
        """Open an attachment of this message."""
        return self.open("message_get_attachment", index)

    def content(self, limit: int) -> bytes:
        """Return the file in this attachment, which may have up to `limit` bytes."""
        size = c_uint64()
        _call("attachment_get_data_size", self._pointer, byref(size))
        check_size(size.value, limit)
        buffer = create_string_buffer(size.value)
        if size:
            _call("attachment_data_seek_offset", self._pointer, c_int64(0), c_int(os.SEEK_SET))
            if _call("attachment_data_read_buffer", self._pointer, buffer, c_size_t(size.value)) != size.value:
                raise ConversionError(DAMAGED)
        return buffer.raw

    def embedded(self) -> AbstractContextManager[Node]:
        """Open the message in this attachment.

        Its ID is unique only within the attachment, but libpff returns any item of the file that has the same one. Only the
        right message becomes a child of the attachment.
        """
        if not self.number("item_get_number_of_sub_items"):
            with self.open("attachment_get_item"):
                if not self.number("item_get_number_of_sub_items"):
                    raise ConversionError("the attached item has the ID of another item in the file; save it from Outlook")
        return self.open("item_get_sub_item", 0)
