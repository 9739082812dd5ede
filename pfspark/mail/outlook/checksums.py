"""Verify the checksums of a PST file (MS-PST). libpff returns blocks with a wrong checksum as if they were intact."""

from __future__ import annotations

import os
import struct
import zlib
from typing import NamedTuple

_PAGE, _ALIGNMENT, _BLOCK_INDEX = 512, 64, 0x80


class _Layout(NamedTuple):
    """The `struct` formats of one file version."""

    roots: str  # offsets of the node index and the block index
    page: str  # entries, their count, level, page type
    branch: str  # offset of a child page
    leaf: str  # offset and size of a block
    trailer: str  # checksum of a page or block


_ANSI = _Layout("<188xI4xI", "<492s4xB2xBB", "<8xI", "<4xIH2x", "<8xI")
_UNICODE = _Layout("<224xQ8xQ", "<480s8xB2xB4xB", "<16xQ", "<8xQH6x", "<4xI8x")
_LAYOUTS = {14: _ANSI, 15: _ANSI, 21: _UNICODE, 23: _UNICODE}


def crc(data: bytes) -> int:
    """Return Outlook's CRC-32, which omits the usual inversions."""
    return zlib.crc32(data, 0xFFFFFFFF) ^ 0xFFFFFFFF


def has_wrong_checksum(path: str) -> bool:
    """Return whether an index page or data block is altered or missing. Versions with 4 KiB pages are not checked."""
    with open(path, "rb") as file:
        header, end = file.read(_PAGE).ljust(_PAGE, b"\0"), file.seek(0, os.SEEK_END)
        if not (layout := _LAYOUTS.get(header[10])):
            return False
        trailer = struct.Struct(layout.trailer)

        def verified(offset: int, size: int) -> bytes | None:
            stored = -(-(size + trailer.size) // _ALIGNMENT) * _ALIGNMENT
            data = os.pread(file.fileno(), stored, min(offset, end))
            return data if len(data) == stored and trailer.unpack(data[-trailer.size :]) == (crc(data[:size]),) else None

        pending, visited = list(struct.unpack_from(layout.roots, header)), set[int]()
        while pending:
            offset = pending.pop()
            if offset in visited or not (page := verified(offset, _PAGE - trailer.size)):
                return True
            visited.add(offset)
            entries, count, level, kind = struct.unpack_from(layout.page, page)
            rows = list(struct.iter_unpack(layout.branch if level else layout.leaf, entries))[:count]
            if level:
                pending += [child for (child,) in rows]
            elif kind == _BLOCK_INDEX and not all(verified(*row) for row in rows):
                return True
    return False
