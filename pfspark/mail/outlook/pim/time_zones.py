"""Read the time zone rules that an appointment stores (MS-OXOCAL 2.2.1.39 and 2.2.1.41)."""

from __future__ import annotations

import calendar
import re
import zlib
from datetime import UTC, datetime, time, timedelta
from typing import NamedTuple

from pfspark.mail.outlook.items import UNICODE, Key, Value
from pfspark.mail.outlook.pim.keys import appointment
from pfspark.mail.outlook.pim.values import DamagedError, Reader, optional
from pfspark.mail.outlook.properties import Properties

FIRST_YEAR, LAST_WEEK = 1601, 5
_STRUCTURE, _DESCRIPTION = appointment(0x8233), appointment(0x8234)
_START, _END, _SERIES = appointment(0x825E), appointment(0x825F), appointment(0x8260)
_HAS_GUID, _HAS_NAME, _EFFECTIVE = 1, 2, 2
_MAX_RULES = 1024


class Transition(NamedTuple):
    """A yearly change of the clocks, on a weekday (0 is Sunday) of a week or, if `weekday` is None, on a day of the month."""

    month: int
    weekday: int | None
    number: int
    at: time

    def onset(self, year: int) -> datetime:
        """Return the local time just before the change."""
        first_weekday, length = calendar.monthrange(year, self.month)
        if self.weekday is None:
            day = min(self.number, length)
        else:
            days = range(1 + (self.weekday - 1 - first_weekday) % 7, length + 1, 7)
            day = days[min(self.number, len(days)) - 1]
        return datetime.combine(datetime(year, self.month, day), self.at)


class Change(NamedTuple):
    """A transition with the UTC offsets before and after it."""

    transition: Transition
    before: timedelta
    after: timedelta
    is_daylight: bool


class Rule(NamedTuple):
    """The offset on January 1 and the changes within each year, from `year` until the next rule."""

    year: int
    offset: timedelta
    changes: tuple[Change, ...]


class Zone(NamedTuple):
    """A time zone. Local times are naive."""

    name: str
    rules: tuple[Rule, ...]

    def to_utc(self, local: datetime) -> datetime:
        """Convert a local time. As in RFC 5545, a repeated or skipped time uses the offset before the change."""
        rule = self._rule(local.year)
        offset = rule.offset
        for change in rule.changes:
            if local >= change.transition.onset(local.year) + max(change.after - change.before, timedelta()):
                offset = change.after
        return (local - offset).replace(tzinfo=UTC)

    def to_local(self, moment: datetime) -> datetime | None:
        """Convert a UTC time. The second pass through a repeated hour has no local time that identifies it."""
        rules = self._rule(moment.year - 1), self._rule(moment.year), self._rule(moment.year + 1)
        offsets = {offset for rule in rules for offset in (rule.offset, *(change.after for change in rule.changes))}
        candidates = (moment.replace(tzinfo=None) + offset for offset in offsets)
        return max((local for local in candidates if self.to_utc(local) == moment), default=None)

    def _rule(self, year: int) -> Rule:
        return next((rule for rule in reversed(self.rules) if rule.year <= year), self.rules[0])


def series_zone(properties: Properties) -> Zone | None:
    """Return the zone of a recurrence pattern."""
    defined = _definition(properties, _SERIES)
    if data := properties.binary(_STRUCTURE):
        with optional(properties, "time zone"):
            rule = _rule(Reader(data), FIRST_YEAR, padding=2)
            # Older clients update only the structure, so it takes precedence over a definition that disagrees.
            if not defined or defined[1][1:] != rule[1:]:
                return _zone(properties.text(_DESCRIPTION), [rule])
    defined = defined or _definition(properties, _START)
    return defined[0] if defined else None


def display_zones(properties: Properties) -> tuple[Zone | None, Zone | None]:
    """Return the zones of the start and the end of a single appointment."""
    start, end = _definition(properties, _START), _definition(properties, _END)
    zone = start[0] if start else series_zone(properties)
    return zone, end[0] if end and (not zone or zone.name != end[0].name) else zone


def _definition(properties: Properties, key: Key) -> tuple[Zone, Rule] | None:
    """Return a zone and the rule that was in effect when the item was saved."""
    if data := properties.binary(key):
        with optional(properties, "time zone"):
            reader = Reader(data)
            version, size = reader.unpack("BxH")
            header = Reader(reader.take(size))
            flags = header.number(2)
            header.take(16 if flags & _HAS_GUID else 0)
            name = properties.decode(Value(UNICODE, header.take(2 * header.number(2)))) if flags & _HAS_NAME else ""
            count = header.number(2)
            if version != 2 or not 0 < count <= _MAX_RULES:
                raise DamagedError
            rules: list[Rule] = []
            effective = -1
            for index in range(count):
                flags, year = reader.unpack("4xHH14x")
                if rules and not rules[-1].year < year < 4500:
                    raise DamagedError
                rules.append(_rule(reader, year if rules else FIRST_YEAR, padding=0))
                effective = index if flags & _EFFECTIVE else effective
            return _zone(name, rules), rules[effective]
    return None


def _zone(name: str, rules: list[Rule]) -> Zone:
    # Readers disagree on how punctuation in a TZID is escaped, and expect no definition for the name UTC.
    name = " ".join(re.sub(r"[^\w.+()/-]", " ", name.replace(":", "")).split())[:200]
    if name.upper() in ("", "UTC"):
        name = f"Outlook {name or 'zone'} {zlib.crc32(repr(rules).encode()):08x}"
    return Zone(name, tuple(rules))


def _rule(reader: Reader, year: int, padding: int) -> Rule:
    bias, standard_bias, daylight_bias = reader.unpack("3i")
    to_standard, to_daylight = (_transition(*reader.unpack(f"{padding}x7H2x")) for _ in range(2))
    standard, daylight = timedelta(minutes=-bias - standard_bias), timedelta(minutes=-bias - daylight_bias)
    if abs(standard) >= timedelta(days=1):
        raise DamagedError
    if not to_standard or not to_daylight or standard == daylight:
        return Rule(year, standard, ())
    if abs(daylight) >= timedelta(days=1):
        raise DamagedError
    changes = [Change(to_daylight, standard, daylight, True), Change(to_standard, daylight, standard, False)]
    changes.sort(key=lambda change: change.transition.onset(year))
    return Rule(year, changes[0].before, tuple(changes))


def _transition(year: int, month: int, weekday: int, number: int, hour: int, minute: int, second: int) -> Transition | None:
    if not month:
        return None
    if month > 12 or weekday > 6 or not 1 <= number <= (31 if year else LAST_WEEK) or hour > 23 or max(minute, second) > 59:
        raise DamagedError
    return Transition(month, None if year else weekday, number, time(hour, minute, second))
