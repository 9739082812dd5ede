"""Assemble an iCalendar object with the time zones that its components use."""

from __future__ import annotations

from collections.abc import Iterator
from datetime import UTC, date, datetime, timedelta

from icalendar import Calendar as VCalendar
from icalendar import Component, Timezone, TimezoneDaylight, TimezoneStandard, vDDDTypes

from pfspark.mail.outlook.pim.components import PRODUCT, add_encoded, add_text
from pfspark.mail.outlook.pim.recurrence import WEEKDAYS
from pfspark.mail.outlook.pim.time_zones import LAST_WEEK, Change, Zone


class Calendar:
    """An iCalendar object under construction."""

    def __init__(self, method: str = "PUBLISH") -> None:
        self.method = method
        self.components: list[Component] = []
        self._zones: dict[str, Zone] = {}

    def add_local(self, component: Component, name: str, value: date, zone: Zone | None = None) -> None:
        """Add a date, or a local time, which is floating without a zone."""
        parameters = {} if isinstance(value, datetime) else {"VALUE": "DATE"}
        if zone and not parameters:
            parameters["TZID"] = self._zones.setdefault(zone.name, zone).name
        add_encoded(component, name, vDDDTypes(value).to_ical().decode(), parameters)

    def add_moment(self, component: Component, name: str, moment: datetime, zone: Zone | None) -> None:
        """Add a UTC time, as a local time if that is unambiguous."""
        if zone and (local := zone.to_local(moment)):
            self.add_local(component, name, local, zone)
        else:
            component.add(name, moment)

    def root(self) -> Component:
        """Return the VCALENDAR component."""
        root = VCalendar()
        for name, value in ("VERSION", "2.0"), ("PRODID", PRODUCT), ("METHOD", self.method):
            add_text(root, name, value)
        for zone in self._zones.values():
            definition = Timezone()
            add_text(definition, "TZID", zone.name)
            for observance in _observances(zone):
                definition.add_component(observance)
            root.add_component(definition)
        root.subcomponents.extend(self.components)
        return root


def _observances(zone: Zone) -> Iterator[Component]:
    previous = None
    for rule, following in zip(zone.rules, (*zone.rules[1:], None), strict=True):
        if previous != rule.offset and (previous is not None or not rule.changes):
            before = rule.offset if previous is None else previous
            yield _observance(TimezoneStandard(), datetime(rule.year, 1, 1), before, rule.offset)
        previous = rule.offset
        for change in rule.changes:
            yield _yearly(change, rule.year, following.year - 1 if following else None)


def _yearly(change: Change, first_year: int, last_year: int | None) -> Component:
    transition = change.transition
    component = TimezoneDaylight() if change.is_daylight else TimezoneStandard()
    rule: dict[str, object] = {"FREQ": "YEARLY", "BYMONTH": transition.month}
    if transition.weekday is None:
        rule["BYMONTHDAY"] = transition.number
    else:
        rule["BYDAY"] = f"{-1 if transition.number == LAST_WEEK else transition.number}{WEEKDAYS[transition.weekday]}"
    if last_year:  # a day late, because some readers compare it with the local time
        rule["UNTIL"] = (transition.onset(last_year) + timedelta(days=1)).replace(tzinfo=UTC)
    if last_year != first_year:
        component.add("RRULE", rule)
    return _observance(component, transition.onset(first_year), change.before, change.after)


def _observance(component: Component, onset: datetime, before: timedelta, after: timedelta) -> Component:
    component.add("DTSTART", onset)
    component.add("TZOFFSETFROM", before)
    component.add("TZOFFSETTO", after)
    return component
