"""Replication schedules and round times."""

from __future__ import annotations

import re
from collections.abc import Iterable
from dataclasses import dataclass
from datetime import UTC, datetime, time, timedelta
from typing import Any

from pfspark import cntext
from pfspark.model.constants import MAX_TIME
from pfspark.model.units import UNITS, invalid_value

Schedule = tuple[tuple[int, int], ...]
"""The windows in which content may be sent, as half-open ranges of minutes since Sunday 00:00 UTC.

The ranges are sorted and disjoint, and adjacent ranges are merged.
"""

WEEK = 7 * 24 * 60
THURSDAY = 4 * 24 * 60
"""1970-01-01 was a Thursday; schedules count from Sunday 00:00."""
SLOT = 15  # minutes per schedule slot
ALWAYS: Schedule = ((0, WEEK),)
NEVER: Schedule = ()
DAYS = ("sunday", "monday", "tuesday", "wednesday", "thursday", "friday", "saturday")

_EVERY = re.compile(r"every\s+(?:(\d{1,5})\s*)?(m|min|minutes?|h|hours?|d|days?)", re.ASCII)
_EVERY_UNIT = {"day": 1440, "hour": 60, "minute": 1}  # in minutes
_WEEK_TIME = r"\s*([a-z]+|[0-6])\s*\.\s*(\d{1,2}):(\d{2})\s*(am|pm)?\s*"
_WINDOW = re.compile(f"{_WEEK_TIME}-{_WEEK_TIME}", re.ASCII)
_SCHEDULE_HINT = (
    "Always, Never, every 2 hours, or Day.Hour:Minute-Day.Hour:Minute such as Sun.11:30 PM-Mon.1:30 AM "
    "or 6.22:00-6.22:15 (UTC; days are names, or 0 for Sunday to 6 for Saturday). Separate multiple windows with commas"
)


def parse_schedule(text: object) -> Schedule:
    """Parse a replication schedule.

    `every n minutes` opens a 15-minute slot at every n-th minute of the week. In the weekly form, minutes round down to a quarter
    of an hour, a window shorter than 15 minutes is rejected, and a window may wrap past Saturday midnight.

    >>> parse_schedule("Sat.11:30 PM-Sun.1:30 AM")
    ((0, 90), (10050, 10080))
    """
    if isinstance(text, list | tuple) and text and all(isinstance(each, str) for each in text):
        text = ",".join(text)
    if not isinstance(text, str):
        raise invalid_value(text, _SCHEDULE_HINT)
    normalized = text.strip().lower()
    if normalized in ("always", "never"):
        return ALWAYS if normalized == "always" else NEVER
    if every := _EVERY.fullmatch(normalized):
        step = int(every[1] or 1) * UNITS[every[2][0]] // 60
        if not 0 < step <= WEEK:
            raise invalid_value(text, "an interval from 1 minute to 7 days")
        return merge_slots((start, min(start + SLOT, WEEK)) for start in range(0, WEEK, step))
    return merge_slots(slot for window in normalized.split(",") for slot in _parse_window(text, window))


def format_slots(schedule: Schedule) -> str:
    """Return the stored form of a schedule: `opens-closes` in minutes of the week, or an empty string for never.

    >>> format_slots(parse_schedule("Mon.8:00-Mon.10:00, 0.0:00-0.0:15"))
    '0-15,1920-2040'
    """
    return ",".join(f"{start}-{end}" for start, end in schedule)


def parse_slots(text: str) -> Schedule:
    """Parse the stored form of a schedule, as returned by `format_slots`."""
    return tuple((int(start), int(end)) for start, end in (slot.split("-") for slot in text.split(",") if slot))


def format_schedule(schedule: Schedule) -> str:
    """Format a schedule in the user-facing syntax that `parse_schedule` accepts.

    >>> format_schedule(((0, 90), (10050, 10080))), format_schedule(parse_schedule("every 120 minutes"))
    ('Sat.23:30-Sun.1:30', 'every 2 hours')
    """
    if schedule in (ALWAYS, NEVER):
        return "Always" if schedule else "Never"
    step = schedule[1][0] if len(schedule) > 1 else WEEK
    if schedule == parse_schedule(f"every {step} minutes"):
        unit, name = next((unit, name) for name, unit in _EVERY_UNIT.items() if step % unit == 0)
        return f"every {step // unit} {name}{'s' * (step > unit)}"
    windows = list(schedule)
    if (windows[0][0], windows[-1][1]) == (0, WEEK):  # one window that wraps past Saturday midnight
        windows = [*windows[1:-1], (windows[-1][0], windows[0][1])]
    return ",".join(f"{_format_week_time(start)}-{_format_week_time(end)}" for start, end in windows)


def _format_week_time(minute: int) -> str:
    hours, minutes = divmod(minute, 60)
    return f"{DAYS[hours // 24 % 7][:3].title()}.{hours % 24}:{minutes:02}"


def _parse_window(text: str, window: str) -> Iterable[tuple[int, int]]:
    match = _WINDOW.fullmatch(window)
    if match is None:
        raise invalid_value(text, _SCHEDULE_HINT)
    start, end = _parse_week_time(text, *match.groups()[:4]), _parse_week_time(text, *match.groups()[4:])
    if start == end:
        raise invalid_value(text, "windows of at least 15 minutes (minutes round down to 00, 15, 30 or 45)")
    return [(start, end)] if start < end else [(start, WEEK), (0, end)]


def _parse_week_time(text: str, day: str, hour: str, minute: str, meridiem: str | None) -> int:
    """Return the minute of the week, rounded down to a slot. `text` is the whole schedule, for the error message."""
    matching_days = [number for number, name in enumerate(DAYS) if day in (str(number), name[:3], name)]
    hours = range(1, 13) if meridiem else range(24)
    if not matching_days or int(hour) not in hours or int(minute) > 59:
        raise invalid_value(text, _SCHEDULE_HINT)
    hour_of_day = int(hour) % 12 + 12 * (meridiem == "pm") if meridiem else int(hour)
    return matching_days[0] * 1440 + hour_of_day * 60 + int(minute) // SLOT * SLOT


def is_maintenance_due(maintenance_at: time, since: datetime, now: datetime) -> bool:
    """Return whether nightly maintenance is due in a round at `now`, given the previous round at `since`."""
    tonight = datetime.combine(now.date(), maintenance_at, now.tzinfo)
    return since < (tonight if tonight <= now else tonight - timedelta(days=1))


def merge_slots(slots: Iterable[tuple[int, int]]) -> Schedule:
    """Sort and merge ranges into a schedule, dropping empty and reversed ones."""
    inclusive = cntext.canonical((start, end - 1) for start, end in slots if start < end)
    return tuple((first, last + 1) for first, last in inclusive)


OUT_OF_RANGE = datetime.max.replace(tzinfo=UTC)
"""The sentinel for a round time after the latest supported timestamp."""


@dataclass(frozen=True)
class RoundGrid:
    """An organization's possible round times: `anchor` plus multiples of `every`.

    The anchor is the organization's start time or the time of any of its rounds.
    """

    anchor: datetime
    every: timedelta

    def next_round(self, at: datetime, after: datetime | None) -> datetime:
        """Return the first round time that is at or after `at` and later than the previous round, `after`.

        Without a previous round, the result is not before the anchor.

        >>> from pfspark.model.units import parse_time
        >>> quarters = RoundGrid(parse_time("2026-01-05T00:00Z"), timedelta(minutes=15))
        >>> quarters.next_round(parse_time("2026-01-05T00:20Z"), None).minute
        30
        """
        index = max(-((self.anchor - at) // self.every), 0 if after is None else (after - self.anchor) // self.every + 1)
        return self.anchor + index * self.every if index <= (MAX_TIME - self.anchor) // self.every else OUT_OF_RANGE

    def columns(self) -> dict[str, Any]:
        """Return the grid as DataFrame column values, with the interval in seconds."""
        return {"anchor": self.anchor, "every_s": int(self.every.total_seconds())}
