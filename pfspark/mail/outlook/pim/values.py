"""Read binary structures, dates and body text."""

from __future__ import annotations

import struct
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from datetime import date, datetime, time, timedelta
from typing import Any

from pfspark.mail.html_text import html_text
from pfspark.mail.mime import PARTS
from pfspark.mail.outlook import rtf
from pfspark.mail.outlook.items import ConversionError, Item, Key, Tag
from pfspark.mail.outlook.properties import Properties


class DamagedError(ConversionError):
    """A structure is truncated or has an impossible value."""

    def __init__(self) -> None:
        super().__init__("the stored data is damaged")


@contextmanager
def optional(properties: Properties, part: str) -> Iterator[None]:
    """Report a part that cannot be converted, and continue after it."""
    try:
        yield
    except ConversionError as error:
        properties.problems.append(f"{part} omitted: {error}")


class Reader:
    """A cursor over little-endian data. Reading past the end raises DamagedError."""

    def __init__(self, data: bytes) -> None:
        self._data, self._at = data, 0

    def is_exhausted(self) -> bool:
        """Return whether only padding is left."""
        return not any(self._data[self._at :])

    def take(self, size: int) -> bytes:
        """Read a number of bytes."""
        self._at += size
        if self._at > len(self._data):
            raise DamagedError
        return self._data[self._at - size : self._at]

    def unpack(self, layout: str) -> tuple[Any, ...]:
        """Read the fields of a `struct` format."""
        return struct.unpack(f"<{layout}", self.take(struct.calcsize(f"<{layout}")))

    def number(self, size: int = 4) -> int:
        """Read an unsigned integer."""
        return int.from_bytes(self.take(size), "little")

    def block(self) -> bytes:
        """Read bytes that follow their 32-bit size."""
        return self.take(self.number())


def attachment_indexes(item: Item) -> range:
    """Return the attachments to search. The conversion of attachments reports any beyond its limit."""
    return range(min(item.attachment_count(), PARTS))


def first_time(properties: Properties, *keys: Key) -> datetime | None:
    """Return the first of these time properties that is set."""
    return next(filter(None, map(properties.time, keys)), None)


def nearest_day(moment: datetime) -> date:
    """Return the date of a local midnight that is stored in UTC, for zones from UTC-10:30 to UTC+13."""
    if moment.time() == time(11, 59):  # Exchange stores birthdays at this time, which has the same date in most zones
        return moment.date()
    return (moment + timedelta(hours=13)).date()


def body_text(properties: Properties) -> str:
    """Return the body as plain text. Damage is reported by the conversion of the body itself."""
    quiet = replace(properties, problems=[])
    with optional(quiet, "body"):
        if text := quiet.body():
            return text
        if html := quiet.html():
            return html_text(html)
        if compressed := quiet.binary(Tag.RTF):
            document = rtf.decompress(compressed)
            text = rtf.extract(document, quiet.problems)
            return html_text(text) if rtf.original_format(document) == "html" else text
    return ""
