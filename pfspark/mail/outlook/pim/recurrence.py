"""Read the recurrence pattern of an appointment or task (MS-OXOCAL 2.2.1.44.1)."""

from __future__ import annotations

import calendar
from dataclasses import dataclass, replace
from datetime import date, datetime, timedelta

from pfspark.mail.outlook.items import ConversionError
from pfspark.mail.outlook.pim.values import DamagedError, Reader

WEEKDAYS = ("SU", "MO", "TU", "WE", "TH", "FR", "SA")
DAY_MINUTES = 1440
_VERSION, _YEARLY = 0x3004, 0x200D
_DAY, _WEEK, _MONTH, _MONTH_NTH, _MONTH_END = range(5)
_HIJRI_PATTERNS = (0xA, 0xB, 0xC)
# The Japanese, Taiwanese, Korean and Thai calendars differ from the Gregorian only in how they number the years.
_GREGORIAN = (0, 1, 2, 3, 4, 5, 7, 9, 10, 11, 12)
_UNTIL, _COUNT, _ENDLESS = 0x2021, 0x2022, (0x2023, 0xFFFFFFFF)
_EPOCH, _NO_DATE = datetime(1601, 1, 1), datetime(4500, 1, 1)
_LAST = -1


@dataclass(frozen=True)
class Pattern:
    """The local dates of a series.

    Attributes:
        frequency: The FREQ of the rule.
        interval: The number of days, weeks, months or years between repetitions.
        weekdays: The days of a weekly pattern, or those that `number` counts in a monthly one. Sunday is 0.
        number: The day of the month or the position among `weekdays`; -1 is the last.
        week_start: The first day of the week.
        start: The date of the first occurrence.
        end: The last date, unless the series is endless.
        count: The number of occurrences, including deleted ones, if that ends the series.
        deleted: The original dates of deleted and modified occurrences.
    """

    frequency: str
    interval: int
    weekdays: tuple[int, ...]
    number: int
    week_start: int
    start: date
    end: date | None
    count: int | None
    deleted: frozenset[date]

    def includes(self, day: date) -> bool:
        """Return whether the pattern selects a date, regardless of its bounds and deletions."""
        if self.frequency == "DAILY":
            return (day - self.start).days % self.interval == 0
        if self.frequency == "WEEKLY":
            weeks = (day.toordinal() - self.week_start) // 7 - (self.start.toordinal() - self.week_start) // 7
            return day.isoweekday() % 7 in self.weekdays and weeks % self.interval == 0
        months = 12 * (day.year - self.start.year) + day.month - self.start.month
        days = [day.replace(day=n + 1) for n in range(calendar.monthrange(day.year, day.month)[1])]
        days = [each for each in days if not self.weekdays or each.isoweekday() % 7 in self.weekdays]
        selected = days[-1] if self.number == _LAST else days[: self.number][-1]
        return day == selected and months % (self.interval * (12 if self.frequency == "YEARLY" else 1)) == 0

    def rule(self) -> dict[str, object]:
        """Return the parts of an RRULE, without its end."""
        rule: dict[str, object] = {"FREQ": self.frequency}
        names = [WEEKDAYS[weekday] for weekday in self.weekdays]
        if self.interval > 1:
            rule["INTERVAL"] = self.interval
        if self.frequency == "YEARLY":
            rule["BYMONTH"] = self.start.month
        if self.frequency == "DAILY":
            return rule
        if self.frequency == "WEEKLY":
            return rule | {"BYDAY": names, "WKST": WEEKDAYS[self.week_start]}
        if len(names) == 1:
            return rule | {"BYDAY": f"{self.number}{names[0]}"}
        if names:
            return rule | {"BYDAY": names, "BYSETPOS": self.number}
        if self.number > 28 and (self.frequency == "MONTHLY" or self.start.month == 2):
            # Outlook uses the last day of a month that is too short, where iCalendar would skip the month.
            return rule | {"BYMONTHDAY": list(range(28, self.number + 1)), "BYSETPOS": _LAST}
        return rule | {"BYMONTHDAY": self.number}


def local_time(minutes: int) -> datetime:
    """Convert a time in the format of recurrence structures."""
    if minutes >= (_NO_DATE - _EPOCH) // timedelta(minutes=1):
        raise DamagedError
    return _EPOCH + timedelta(minutes=minutes)


def read_pattern(reader: Reader) -> Pattern:
    """Read a pattern, or raise ConversionError if it is damaged or an RRULE cannot express it."""
    version, frequency, kind, calendar_type, period, sliding = reader.unpack("H2x3H4x2I")
    if version != _VERSION or (kind > _MONTH_END and kind not in _HIJRI_PATTERNS):
        raise DamagedError
    if kind in _HIJRI_PATTERNS or (kind >= _MONTH and calendar_type not in _GREGORIAN):
        raise ConversionError("it uses a non-Gregorian calendar")
    if sliding:
        raise ConversionError("each occurrence depends on the completion of the previous one")
    weekdays = _weekdays(reader.number()) if kind in (_WEEK, _MONTH_NTH) else ()
    number = _number(kind, reader.number()) if kind >= _MONTH else 0
    end_type, count, week_start = reader.unpack("3I")
    deleted = frozenset(local_time(reader.number()).date() for _ in range(reader.number()))
    reader.take(4 * reader.number())  # the new dates of modified occurrences, which their own records repeat
    start, end = local_time(reader.number()).date(), reader.number()
    name, unit = {_DAY: ("DAILY", DAY_MINUTES), _WEEK: ("WEEKLY", 1)}.get(
        kind, ("YEARLY", 12) if frequency == _YEARLY else ("MONTHLY", 1)
    )
    if not 0 < period <= 9999 * unit or period % unit or week_start > 6 or end_type not in (_UNTIL, _COUNT, *_ENDLESS):
        raise DamagedError
    last = None if end_type in _ENDLESS or _EPOCH + timedelta(minutes=end) >= _NO_DATE else local_time(end).date()
    pattern = Pattern(
        name, period // unit, weekdays, number, week_start, start, last, count if end_type == _COUNT else None, deleted
    )
    # DTSTART is always an occurrence in iCalendar, but some clients store the date from which the pattern applies.
    candidates = (start + timedelta(days) for days in range(62 if pattern.interval == 1 else 1))
    first = next(filter(pattern.includes, candidates), None)
    if not first or (last and last < first) or not 0 < (1 if pattern.count is None else count) < 2**31:
        raise DamagedError
    return replace(pattern, start=first)


def _weekdays(mask: int) -> tuple[int, ...]:
    if not 0 < mask < 2**7:
        raise DamagedError
    return tuple(weekday for weekday in range(7) if mask >> weekday & 1)


def _number(kind: int, stored: int) -> int:
    last = 5 if kind == _MONTH_NTH else 31
    if kind == _MONTH_END or stored == last:
        return _LAST
    if not 0 < stored < last:
        raise DamagedError
    return stored
