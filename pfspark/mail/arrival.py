"""Find the time at which a message arrived, from its headers or its mbox envelope."""

from __future__ import annotations

import re
from collections.abc import Mapping
from datetime import UTC, datetime

from pfspark.mail.dates import YEARS, parse_date
from pfspark.mail.mime import read_headers

_FROM_LINE = re.compile(rb"(?:\xef\xbb\xbf)?\s{0,2000}>?From (?![ \t]*:)\S*([^\r\n]{0,1000})")
_SENDER_WORDS = 8
_SEMICOLONS = 3
_FILLERS = (datetime(2001, 9, 17, tzinfo=UTC), datetime(1996, 1, 3, 1, 5, 34, tzinfo=UTC))
"""The constant time of `git format-patch`, and an example from mbox documentation that scripts copy."""
# A zero timestamp gives a time in 1970, and so does a clock that was never set.
_SECONDS = range(*(int(datetime(year, 1, 1, tzinfo=UTC).timestamp()) for year in (YEARS.start + 1, YEARS.stop)))


def export_time(raw: bytes, envelope: bytes | None) -> datetime | None:
    """Return the arrival time to export for an item that has no such property. The last resort is its `Date` header."""
    parsed, headers = read_headers(raw)
    return stated_arrival(headers, envelope or raw) or _plausible(parsed.sent_at)


def stated_arrival(headers: Mapping[bytes, bytes], start: bytes) -> datetime | None:
    """Return the arrival time, given the first value of each header and bytes that may start with a `From ` line.

    The header is preferred: it has a time zone, and programs that copy mail often put the time of the copy in the envelope.
    """
    return _received_time(headers.get(b"received", b"")) or _envelope_time(start)


def from_seconds(seconds: int) -> datetime | None:
    """Return the arrival time for a Unix timestamp, or None if no mail can have arrived then."""
    return datetime.fromtimestamp(seconds, UTC) if _SECONDS.start <= seconds < _SECONDS.stop else None


def _plausible(time: datetime | None) -> datetime | None:
    return time if time and time.year > YEARS.start else None


def _received_time(value: bytes) -> datetime | None:
    at = len(value)
    for _ in range(_SEMICOLONS):  # a comment after the date can contain some
        if (at := value.rfind(b";", 0, at)) < 0:
            break
        if time := parse_date(value[at + 1 :]):
            return _plausible(time)
    return None


def _envelope_time(start: bytes) -> datetime | None:
    line = _FROM_LINE.match(start)
    rest = line[1].partition(b" remote from ")[0] if line else b""
    for _ in range(_SENDER_WORDS):  # the sender can contain spaces
        if not rest:
            break
        if time := parse_date(rest):
            starts_year = (time.month, time.day, time.hour, time.minute, time.second) == (1, 1, 0, 0, 0)
            return None if starts_year or time in _FILLERS else _plausible(time)
        rest = rest.lstrip().partition(b" ")[2]
    return None
