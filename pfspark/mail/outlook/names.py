"""The table in which a file assigns property identifiers to named properties. MSG and PST files use the same layout."""

from __future__ import annotations

import struct
from collections.abc import Callable, Iterator
from functools import cached_property
from uuid import UUID

from pfspark.mail.outlook.items import ConversionError, Key, Named

MAPI = UUID("00020328-0000-0000-c000-000000000046")
PUBLIC_STRINGS = UUID("00020329-0000-0000-c000-000000000046")
FIRST_NAMED = 0x8000
GUIDS, ENTRIES, STRINGS = 2, 3, 4

_ENTRY = struct.Struct("<IHH")
_NAME_BYTES = 1024  # a name has at most 255 characters


class NameMap:
    """Translates between keys and one file's identifiers. `read` returns the table's parts, and is called on first use."""

    def __init__(self, read: Callable[[int], bytes]) -> None:
        self._read = read

    def identifier(self, key: Key) -> int | None:
        """Return the identifier of a property, or None for a name that the file does not use."""
        return self._identifiers.get(key) if isinstance(key, Named) else key

    def key(self, identifier: int) -> Key:
        """Return the name of a property, or its identifier if it has none."""
        return self._names.get(identifier, identifier) if identifier >= FIRST_NAMED else identifier

    @cached_property
    def _identifiers(self) -> dict[Named, int]:
        try:
            return dict(_parse(self._read(GUIDS), self._read(ENTRIES), self._read(STRINGS)))
        except ConversionError as error:
            raise ConversionError(f"the names of properties cannot be read: {error}") from error

    @cached_property
    def _names(self) -> dict[int, Named]:
        return {identifier: name for name, identifier in self._identifiers.items()}


def _parse(guids: bytes, entries: bytes, strings: bytes) -> Iterator[tuple[Named, int]]:
    """Yield the valid entries. A property whose entry is invalid can still be read by its identifier."""
    sets = [UUID(int=0), MAPI, PUBLIC_STRINGS]
    sets += [UUID(bytes_le=guids[at : at + 16]) for at in range(0, min(len(guids), 16 * FIRST_NAMED) - 15, 16)]
    for at in range(0, min(len(entries) // _ENTRY.size, FIRST_NAMED) * _ENTRY.size, _ENTRY.size):
        name, kind, index = _ENTRY.unpack_from(entries, at)
        set_index, is_string = divmod(kind, 2)
        if is_string:
            size = int.from_bytes(strings[name : name + 4], "little")
            if size > _NAME_BYTES or name + 4 + size > len(strings):
                continue
            name = strings[name + 4 : name + 4 + size].decode("utf-16-le", "replace").rstrip("\0")
        if set_index < len(sets) and index < FIRST_NAMED:
            yield Named(sets[set_index], name), FIRST_NAMED + index
