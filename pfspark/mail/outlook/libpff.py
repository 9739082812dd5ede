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

from pfspark.mail.outlook.items import ConversionError, Lookup, Tag, Value, check_size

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


class Handle:
    """A libpff object."""

    def __init__(self, pointer: c_void_p) -> None:
        self._pointer = pointer

    def number(self, function: str) -> int:
        """Call a function that outputs a 32-bit count or identifier."""
        number = c_uint32()
        _call(function, self._pointer, byref(number))
        return number.value

    @contextmanager
    def open(self, function: str, *arguments: int) -> Iterator[Node]:
        """Call a function that outputs an item, which is valid inside the `with` block."""
        with _pointer("item") as pointer:
            if not _call(function, self._pointer, *arguments, byref(pointer)):
                raise ConversionError(DAMAGED)
            yield Node(pointer)


class File(Handle):
    """An open PST file. It is closed when the last reference to it is dropped."""

    def __init__(self, path: str) -> None:
        super().__init__(c_void_p())
        _call("file_initialize", byref(self._pointer))
        # At exit, a suspended generator can still hold items, which must not outlive the file.
        weakref.finalize(self, _call, "file_free", byref(self._pointer)).atexit = False
        _call("file_open", self._pointer, os.fsencode(path), _READ_ONLY)

    def is_damaged(self) -> bool:
        """Return whether libpff has tolerated damage in this file so far."""
        return bool(_call("file_is_corrupted", self._pointer))


class Node(Handle):
    """A store, folder, message or attachment. Implements `Item`."""

    def get(self, tag: Tag, row: int = 0) -> Value | None:
        """Return a property from record set `row`, if it is set."""
        with _pointer("record_set") as record, _pointer("record_entry") as entry:
            _call("item_get_record_set_by_index", self._pointer, row, byref(record))
            flags = c_uint8(_ANY_VALUE_TYPE | _IGNORE_NAMED_PROPERTIES)
            if not _call("record_set_get_entry_by_type", record, c_uint32(tag), c_uint32(0), byref(entry), flags):
                return None
            size = c_size_t()
            _call("record_entry_get_data_size", entry, byref(size))
            check_size(size.value)
            buffer = create_string_buffer(size.value)
            if size:
                _call("record_entry_get_data", entry, buffer, size)
            return Value(Handle(entry).number("record_entry_get_value_type"), buffer.raw)

    def recipients(self) -> Iterator[Lookup]:
        """Yield a property lookup for each recipient. Each is valid only until the next one is requested."""
        with _pointer("item") as pointer:
            if _call("message_get_recipients", self._pointer, byref(pointer)):
                table = Node(pointer)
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
        """Open the message in this attachment."""
        return self.open("attachment_get_item")
