"""Parse and format durations, times and sizes.

Invalid input raises a UsageError that gives the value and the expected format.

>>> show_duration(parse_duration("1h30m")), parse_size("300KB")
('1h30m', 307200)
"""

from __future__ import annotations

import difflib
import re
from collections.abc import Iterable
from contextlib import suppress
from datetime import UTC, date, datetime, time, timedelta

from pfspark.errors import UsageError
from pfspark.model.constants import BIGINT_LIMIT, MAX_TIME, MIN_TIME

UNITS = {"d": 86_400, "h": 3_600, "m": 60, "s": 1}
SIZES = {"": 1, "B": 1, "KB": 1024, "MB": 1024**2, "GB": 1024**3}
TICK = timedelta(microseconds=1)
"""The resolution of Spark timestamps."""
NOW = "now"
"""The keyword for the system time."""
CENTURY = timedelta(days=36_500)
"""The maximum wait and the maximum clock skew, which keeps computed times within the `datetime` range."""
MAX_AHEAD = timedelta(days=1)
"""How far a time may be ahead of the system time without confirmation. This exceeds any realistic clock skew."""
MAX_REPR_LENGTH = 300
"""The maximum length of a value quoted in an error message. It fits any name, which has at most 255 characters."""

_DURATION = re.compile(r"(?:(\d{1,6})d)?(?:(\d{1,6})h)?(?:(\d{1,8})m)?(?:(\d{1,9})s)?", re.ASCII)
_SIZE = re.compile(r"(\d{1,15})\s*([KMG]?B)?", re.ASCII)
_CLOCK = re.compile(r"([01]?\d|2[0-3]):([0-5]\d)", re.ASCII)


def parse_duration(text: object) -> timedelta:
    """Parse a duration such as `15m`, `6h`, `2d`, `1h30m` or `0m`.

    >>> parse_duration("1h30m")
    datetime.timedelta(seconds=5400)
    """
    match = _DURATION.fullmatch(text.strip()) if isinstance(text, str) else None
    if match is None or not any(match.groups()):
        raise invalid_value(text, "a duration such as 15m, 6h, 2d or 1h30m")
    return timedelta(seconds=sum(int(count or 0) * unit for count, unit in zip(match.groups(), UNITS.values(), strict=True)))


def parse_wait(value: object) -> timedelta:
    """Parse a non-negative delay or timeout of at most a century, given as a string or timedelta.

    >>> parse_wait("36500d") == CENTURY
    True
    """
    wait = value if isinstance(value, timedelta) else parse_duration(value)
    if not timedelta(0) <= wait <= CENTURY:
        raise invalid_value(
            str(value), f"a duration of at most {CENTURY.days}d" if wait > CENTURY else "a duration of 0m or more"
        )
    return wait


def time_before(moment: datetime, span: timedelta) -> datetime:
    """Subtract a duration from a time, stopping at the earliest valid time.

    >>> time_before(datetime(2026, 1, 5, tzinfo=UTC), timedelta.max) == MIN_TIME
    True
    """
    return moment - min(span, moment - MIN_TIME)


def show_duration(duration: timedelta) -> str:
    """Format a duration in its shortest form, truncated to whole seconds.

    >>> show_duration(timedelta(hours=48))
    '2d'
    """
    remaining = int(duration.total_seconds())
    text = ""
    for unit, seconds in UNITS.items():
        count, remaining = divmod(remaining, seconds)
        text += f"{count}{unit}" if count else ""
    return text or "0m"


def show_span(time: timedelta) -> str:
    """Format a duration for display, truncated to whole minutes and at least one minute.

    >>> show_span(timedelta(hours=2, seconds=12))
    '2h'
    """
    minute = timedelta(minutes=1)
    return show_duration(max(time // minute, 1) * minute)


def parse_time(value: object) -> datetime:
    """Convert a date, datetime or ISO 8601 string to a UTC datetime. A value without a time zone is taken as UTC.

    >>> parse_time("2026-01-05T01:15+01:00")
    datetime.datetime(2026, 1, 5, 0, 15, tzinfo=datetime.timezone.utc)
    """
    try:
        parsed = datetime.fromisoformat(value) if isinstance(value, str) else value
    except ValueError:
        parsed = None
    if isinstance(parsed, date) and not isinstance(parsed, datetime):
        parsed = datetime(parsed.year, parsed.month, parsed.day)
    if not isinstance(parsed, datetime):
        raise invalid_value(value, "a time such as 2026-01-05T00:00:00Z")
    if MIN_TIME.year <= parsed.year <= MAX_TIME.year:  # checked first, because the zone conversion could overflow
        at = parsed.replace(tzinfo=UTC) if parsed.tzinfo is None else parsed.astimezone(UTC)
        if MIN_TIME <= at <= MAX_TIME:
            return at
    raise invalid_value(str(value), f"a time such as 2026-01-05T00:00:00Z, from {MIN_TIME:%Y-%m-%d} to {MAX_TIME:%Y-%m-%d}")


def check_not_ahead(at: datetime, *, ahead: bool) -> datetime:
    """Return a time, or raise UsageError if it is more than a day ahead of the system time and `ahead` is not set.

    An organization's clock never moves backward, so after a round in the far future, new edits wait for the next cycle on that
    clock.
    """
    lead = at - datetime.now(UTC)
    if lead > MAX_AHEAD and not ahead:
        raise UsageError(f"Time {at:%Y-%m-%dT%H:%M:%SZ} is {lead.days}d ahead of the system time. Pass --ahead to allow it.")
    return at


def parse_size(text: object) -> int:
    """Parse a size into bytes. `300KB` is 307,200, and a number without a unit is in bytes.

    >>> parse_size("4MB")
    4194304
    """
    match = _SIZE.fullmatch(text.strip().upper()) if isinstance(text, str) else None
    size = int(match[1]) * SIZES[match[2] or ""] if match else text
    if not isinstance(size, int) or isinstance(size, bool) or not 0 <= size < BIGINT_LIMIT:
        raise invalid_value(text, "a size such as 512, 1KB, 300KB or 4MB")
    return size


def show_size(size: int) -> str:
    """Format a number of bytes in the largest unit that divides it.

    >>> show_size(307_200)
    '300KB'
    """
    unit = next(unit for unit in ("GB", "MB", "KB", "B") if size % SIZES[unit] == 0)
    return f"{size // SIZES[unit]}{unit}" if size else "0KB"


def parse_last_time(value: object) -> datetime:
    """Convert the end of a period like `parse_time`. A date includes that whole day."""
    with suppress(ValueError):
        value = date.fromisoformat(value) if isinstance(value, str) else value
    is_day = isinstance(value, date) and not isinstance(value, datetime)
    return parse_time(value) + timedelta(days=1, seconds=-1) if is_day else parse_time(value)


def counted(count: int, noun: str) -> str:
    """Format a count with a singular or plural noun.

    >>> counted(1, "round"), counted(1200, "round")
    ('1 round', '1,200 rounds')
    """
    return f"{count:,} {noun}" if count == 1 else f"{count:,} {noun}s"


def parse_clock(text: object) -> time:
    """Parse a UTC time of day such as `02:00`."""
    if isinstance(text, time) and not (text.second or text.microsecond):
        return text.replace(tzinfo=None)
    match = _CLOCK.fullmatch(text.strip()) if isinstance(text, str) else None
    if match is None:
        raise invalid_value(str(text) if isinstance(text, time) else text, "a time of day (UTC) such as 02:00")
    return time(int(match[1]), int(match[2]))


def did_you_mean(value: object, known: Iterable[object]) -> str:
    """Return " Did you mean 'x'?" for the closest known name, or "" if there is none.

    >>> did_you_mean("relay", ["relay_status", "interval"])
    " Did you mean 'relay_status'?"
    >>> did_you_mean("EU", ["eu", "us"])
    " Did you mean 'eu'?"
    """
    matcher = difflib.SequenceMatcher(b=str(value)[:MAX_REPR_LENGTH].lower())
    best, best_ratio = "", -1.0
    for each in map(str, known):
        matcher.set_seq1(each.lower())
        if matcher.real_quick_ratio() >= best_ratio and matcher.quick_ratio() >= best_ratio:  # cheap bounds skip most comparisons
            best_ratio, best = max((best_ratio, best), (matcher.ratio(), each))
    return f" Did you mean {best!r}?" if best else ""


def invalid_value(value: object, expected: str) -> UsageError:
    """Build the error for an invalid value. Dates and times are formatted as they appear in a file."""
    return UsageError(f"Invalid value {value if isinstance(value, date | time) else short_repr(value)}. Use {expected}.")


def short_repr(value: object, max_length: int = MAX_REPR_LENGTH) -> str:
    """Return the `repr` of a value, truncated so that it does not hide the rest of an error message.

    >>> short_repr("x" * 1000) == "'" + "x" * (MAX_REPR_LENGTH - 1) + "…"
    True
    """
    text = repr(value[: max_length + 1] if isinstance(value, str) else value)
    return text if len(text) <= max_length else f"{text[:max_length]}…"


def unknown_name(kind: str, value: object, known: Iterable[object], where: str = "", *, expected: str = "") -> UsageError:
    """Build the error for an unknown name, with the closest known name as a suggestion.

    >>> str(unknown_name("the store", "PFS", ["PFS1"], " in 'main'"))
    "Unknown store 'PFS' in 'main'. Did you mean 'PFS1'?"
    """
    valid = f" Valid values: {expected}." if expected else ""
    return UsageError(f"Unknown {kind.removeprefix('the ')} {short_repr(value)}{where}.{valid}{did_you_mean(value, known)}")
