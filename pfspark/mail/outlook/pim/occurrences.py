"""Read the times and the modified occurrences of a recurring appointment (MS-OXOCAL 2.2.1.44.2 to 2.2.1.44.5)."""

from __future__ import annotations

from datetime import datetime, timedelta
from functools import lru_cache
from typing import NamedTuple

from pfspark.mail.outlook.items import INTEGER, STRING8, UNICODE, ConversionError, Key, Tag, Value
from pfspark.mail.outlook.pim.classes import Kind, kind_of
from pfspark.mail.outlook.pim.keys import REMINDER_SET, appointment, common, meeting
from pfspark.mail.outlook.pim.recurrence import DAY_MINUTES, Pattern, local_time, read_pattern
from pfspark.mail.outlook.pim.values import DamagedError, Reader
from pfspark.mail.outlook.properties import Properties

LOCATION, BUSY_STATUS, ALL_DAY = appointment(0x8208), appointment(0x8205), appointment(0x8215)
STATE, REMINDER_MINUTES, GLOBAL_ID = appointment(0x8217), common(0x8501), meeting(0x03)
_RECURRENCE, _HAS_ATTACHMENTS, _COLOR = appointment(0x8216), 0x0E1B, appointment(0x8214)
_ATTACHMENT_FLAGS, _IS_OCCURRENCE, _OCCURRENCE_START = 0x7FFD, 2, 0x7FFB
# In the order of their override flags.
OVERRIDES: tuple[Key, ...] = (
    Tag.SUBJECT, STATE, REMINDER_MINUTES, REMINDER_SET, LOCATION, BUSY_STATUS, _HAS_ATTACHMENTS, ALL_DAY, _COLOR,
)  # fmt: skip
_TEXTS: tuple[Key, ...] = (Tag.SUBJECT, LOCATION)
_OWN_CONTENT = 0x240  # the flags for attachments and for a body
_VERSION, _HIGHLIGHT_VERSION = 0x3006, 0x3009
_MAX_MINUTES = 100 * 366 * DAY_MINUTES


class Occurrence(NamedTuple):
    """A modified occurrence, with local times and the properties that differ from those of the series."""

    start: datetime
    end: datetime
    original_start: datetime
    overrides: dict[Key, Value]
    has_own_content: bool


class Series(NamedTuple):
    """A pattern, the start and end of an occurrence relative to its local midnight, and the modified occurrences."""

    pattern: Pattern
    start: timedelta
    end: timedelta
    modified: tuple[Occurrence, ...]


def read_series(properties: Properties) -> Series | None:
    """Return the recurrence of an appointment, unless it is a single one or stands for one occurrence of a series."""
    data = properties.binary(_RECURRENCE)
    return _parse(data) if data and not any(properties.binary(GLOBAL_ID)[16:20]) else None


def is_occurrence(attachment: Properties) -> bool:
    """Return whether an attachment holds a modified occurrence."""
    return bool(attachment.integer(_ATTACHMENT_FLAGS) & _IS_OCCURRENCE)


def stored_in(attachment: Properties, series: Series) -> Occurrence | None:
    """Return the modified occurrence that starts at the local time on an attachment, if there is exactly one."""
    start = attachment.time(_OCCURRENCE_START)
    local = start and start.replace(tzinfo=None)
    found = [occurrence for occurrence in series.modified if occurrence.start == local]
    return found[0] if len(found) == 1 else None


def is_consumed(attachment: Properties) -> bool:
    """Return whether an attachment is a modified occurrence that the iCalendar entity of its parent represents completely."""
    parent = attachment.parent
    try:
        # Earlier releases imported meeting messages and attached items with all their attachments, so these keep them.
        if parent is None or parent.parent or kind_of(parent) is not Kind.APPOINTMENT or not is_occurrence(attachment):
            return False
        series = read_series(parent)
        occurrence = stored_in(attachment, series) if series else None
    except ConversionError:
        return False  # the attachment is kept, and `entities` reports the damage
    return occurrence is not None and not occurrence.has_own_content


@lru_cache(maxsize=1)  # each attachment asks for its series
def _parse(data: bytes) -> Series:
    reader = Reader(data)
    pattern = read_pattern(reader)
    version, writer, start, end, count = reader.unpack("4IH")
    if version != _VERSION or start >= DAY_MINUTES or not start <= end < _MAX_MINUTES:
        raise DamagedError
    modified = tuple(_occurrence(reader) for _ in range(count))
    if modified and not reader.is_exhausted():  # clients before Outlook 2003 write no Unicode text
        reader.block()
        for occurrence in modified:
            _read_unicode(reader, occurrence, writer)
    return Series(pattern, timedelta(minutes=start), timedelta(minutes=end), modified)


def _occurrence(reader: Reader) -> Occurrence:
    start, end, original = map(local_time, reader.unpack("3I"))
    if end < start:
        raise DamagedError
    flags, overrides = reader.number(2), {}
    for bit, key in enumerate(OVERRIDES):
        if flags >> bit & 1:
            is_text = key in _TEXTS
            overrides[key] = Value(STRING8, reader.take(*reader.unpack("2xH"))) if is_text else Value(INTEGER, reader.take(4))
    return Occurrence(start, end, original, overrides, bool(flags & _OWN_CONTENT))


def _read_unicode(reader: Reader, occurrence: Occurrence, writer: int) -> None:
    if writer >= _HIGHLIGHT_VERSION:
        reader.block()
    reader.block()
    if keys := [key for key in _TEXTS if key in occurrence.overrides]:
        reader.take(12)  # the three times again
        for key in keys:
            occurrence.overrides[key] = Value(UNICODE, reader.take(2 * reader.number(2)))
        reader.block()
