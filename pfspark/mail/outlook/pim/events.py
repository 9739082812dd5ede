"""Convert appointments and meeting messages to VEVENT components (MS-OXOCAL, MS-OXCICAL)."""

from __future__ import annotations

from dataclasses import replace
from datetime import date, datetime, time, timedelta

from icalendar import Component, Event

from pfspark.mail.outlook.items import CONTENT_BYTES, UNICODE, ConversionError, Item, Key, Tag, Value
from pfspark.mail.outlook.pim import attendees
from pfspark.mail.outlook.pim.calendars import Calendar
from pfspark.mail.outlook.pim.classes import message_class
from pfspark.mail.outlook.pim.components import add_reminder, add_text, derived_uid, describe
from pfspark.mail.outlook.pim.keys import REMINDER_SET, appointment, common, meeting
from pfspark.mail.outlook.pim.occurrences import (
    ALL_DAY,
    BUSY_STATUS,
    GLOBAL_ID,
    LOCATION,
    OVERRIDES,
    REMINDER_MINUTES,
    STATE,
    Occurrence,
    Series,
    is_consumed,
    is_occurrence,
    read_series,
    stored_in,
)
from pfspark.mail.outlook.pim.time_zones import Zone, display_zones, series_zone
from pfspark.mail.outlook.pim.values import DamagedError, attachment_indexes, body_text, first_time, nearest_day, optional
from pfspark.mail.outlook.properties import Properties

_START: tuple[Key, ...] = (appointment(0x820D), common(0x8516), 0x0060)
_END: tuple[Key, ...] = (appointment(0x820E), common(0x8517), 0x0061)
_SEQUENCE, _INTENDED_STATUS, _REPLACED_TIME = appointment(0x8201), appointment(0x8224), appointment(0x8228)
_IS_COUNTER, _PROPOSED_START, _PROPOSED_END = appointment(0x8257), appointment(0x8250), appointment(0x8251)
_ATTENDEE_STAMP, _WHERE, _SERIES_TIME, _OWNER_STAMP, _CLEAN_ID = map(meeting, (0x01, 0x02, 0x0E, 0x1A, 0x23))
_RECURRING = appointment(0x8223)
_METHODS = {"request": "REQUEST", "canceled": "CANCEL", "resp": "REPLY"}
_RESPONSES = {"pos": "ACCEPTED", "tent": "TENTATIVE", "neg": "DECLINED"}
_BUSY_STATUSES = {0: "FREE", 1: "TENTATIVE", 2: "BUSY", 3: "OOF", 4: "WORKINGELSEWHERE"}
_CANCELED, _DEFAULT_REMINDER = 0x4, 0x5AE980E1
_FOREIGN_UID = b"vCal-Uid\x01\0\0\0"
# The pattern records every change to these properties, and its text is in the code page of the series.
_OF_SERIES = {*OVERRIDES, Tag.MESSAGE_CODE_PAGE, Tag.INTERNET_CODE_PAGE, Tag.LOCALE}
_DETAILS = "details of a modified occurrence"
_SERIES_BYTES = CONTENT_BYTES // 4  # each modified occurrence repeats the text and the attendees of its series


def events(item: Item, properties: Properties) -> Calendar:
    """Convert an appointment, or a meeting request, cancellation or response."""
    return _Events(item, properties).convert()


class _Events:
    def __init__(self, item: Item, properties: Properties) -> None:
        self._item, self._properties = item, properties
        verb, _, rest = message_class(properties).removeprefix("ipm.schedule.meeting.").partition(".")
        self._response = _RESPONSES.get(rest.partition(".")[0], "NEEDS-ACTION") if verb == "resp" else ""
        self._calendar = Calendar(
            "COUNTER" if self._response and properties.boolean(_IS_COUNTER) else _METHODS.get(verb, "PUBLISH")
        )
        self._uid, self._body = _uid(properties), body_text(properties)

    def convert(self) -> Calendar:
        series = None
        if self._calendar.method != "COUNTER":
            with optional(self._properties, "recurrence"):
                series = read_series(self._properties)
                if not series and self._properties.boolean(_RECURRING) and not self._response and not self._occurrence_date():
                    raise ConversionError("its pattern is missing")
        event = self._event(self._properties, self._item)
        self._calendar.components.append(event)
        if series:
            self._add_series(event, series)
        else:
            self._add_times(event)
        return self._calendar

    def _event(self, properties: Properties, item: Item) -> Component:
        """Return an event with everything except its times."""
        event, method = Event(), self._calendar.method
        describe(event, properties, self._uid, _ATTENDEE_STAMP if self._response else _OWNER_STAMP)
        add_text(event, "LOCATION", properties.text(LOCATION, _WHERE))
        event.add("SEQUENCE", properties.integer(_SEQUENCE) & 0x7FFFFFFF)
        if method == "CANCEL" or properties.integer(STATE) & _CANCELED:
            add_text(event, "STATUS", "CANCELLED")
        busy, intended = (_BUSY_STATUSES.get(properties.integer(key, -1), "") for key in (BUSY_STATUS, _INTENDED_STATUS))
        if shown := (intended or busy) if method == "REQUEST" else busy:
            add_text(event, "TRANSP", "TRANSPARENT" if shown in ("FREE", "WORKINGELSEWHERE") else "OPAQUE")
        add_text(event, "X-MICROSOFT-CDO-BUSYSTATUS", busy)
        add_text(event, "X-MICROSOFT-CDO-INTENDEDSTATUS", intended)
        if self._response:
            attendees.add_response(event, self._item, properties, self._response)
        else:
            attendees.add_invited(event, item, properties)
        if properties.boolean(REMINDER_SET) and method in ("PUBLISH", "REQUEST"):
            minutes = properties.integer(REMINDER_MINUTES, _DEFAULT_REMINDER)
            minutes = 15 if minutes == _DEFAULT_REMINDER else minutes
            add_reminder(event, f"-PT{minutes}M" if minutes < 2**31 else f"PT{2**32 - minutes}M")
        return event

    def _add_times(self, event: Component) -> None:
        properties = self._properties
        is_counter = self._calendar.method == "COUNTER"
        start = first_time(properties, *([_PROPOSED_START] if is_counter else _START))
        end = first_time(properties, *([_PROPOSED_END] if is_counter else _END))
        if not start:
            raise ConversionError("it has no start time")
        if end and end < start:
            properties.problems.append("end time omitted: it is before the start")
        zone, end_zone = display_zones(properties)
        if properties.boolean(ALL_DAY):
            first = _day(start, zone)
            self._calendar.add_local(event, "DTSTART", first)
            self._calendar.add_local(event, "DTEND", max(_day(end or start, zone), first + timedelta(days=1)))
        else:
            self._calendar.add_moment(event, "DTSTART", start, zone)
            if end and end > start:
                self._calendar.add_moment(event, "DTEND", end, end_zone)
        self._add_recurrence_id(event, zone)

    def _occurrence_date(self) -> date | None:
        """Return the original date of an item that stands for one occurrence of a series."""
        stored = self._properties.binary(GLOBAL_ID)[16:20].ljust(4, b"\0")
        try:
            return date(int.from_bytes(stored[:2], "big"), stored[2], stored[3]) if any(stored) else None
        except ValueError as error:
            raise DamagedError from error

    def _add_recurrence_id(self, event: Component, zone: Zone | None) -> None:
        if not (day := self._occurrence_date()):
            return
        replaced, packed = self._properties.time(_REPLACED_TIME), self._properties.integer(_SERIES_TIME, -1)
        hour, minute, second = packed >> 12, packed >> 6 & 63, packed & 63
        if self._properties.boolean(ALL_DAY) and (not replaced or packed == 0 or replaced.time() == self._start_time()):
            self._calendar.add_local(event, "RECURRENCE-ID", day)
        elif replaced:
            self._calendar.add_moment(event, "RECURRENCE-ID", replaced, zone)
        elif 0 <= hour < 24 and max(minute, second) < 60:
            original = datetime.combine(day, time(hour, minute, second))
            self._calendar.add_local(event, "RECURRENCE-ID", original, series_zone(self._properties) or zone)
        else:  # without any RECURRENCE-ID, the message would apply to the whole series
            self._properties.problems.append("the original time of the occurrence is missing")
            self._calendar.add_local(event, "RECURRENCE-ID", day)

    def _start_time(self) -> time | None:
        start = first_time(self._properties, *_START)
        return start.time() if start else None

    def _add_series(self, event: Component, series: Series) -> None:
        pattern, all_day, zone = series.pattern, self._properties.boolean(ALL_DAY), series_zone(self._properties)
        if not zone and not all_day:
            self._properties.problems.append("the recurrence has no time zone, so its times are local to the reader")

        def start_on(day: date) -> date:
            return day if all_day else datetime.combine(day, time()) + series.start

        midnight = datetime.combine(pattern.start, time())
        self._add_span(event, midnight + series.start, midnight + series.end, zone, all_day=all_day)
        rule = pattern.rule()
        if pattern.count:
            rule["COUNT"] = pattern.count
        elif pattern.end:
            last = datetime.combine(pattern.end, time(23, 59, 59))
            rule["UNTIL"] = pattern.end if all_day else zone.to_utc(last) if zone else last
        event.add("RRULE", rule)
        for day in sorted(pattern.deleted - {occurrence.original_start.date() for occurrence in series.modified}):
            self._calendar.add_local(event, "EXDATE", start_on(day), zone)
        attachments, size = self._find_attachments(series, zone), 0
        for occurrence in series.modified:
            changed = self._stored(occurrence, attachments.get(occurrence.original_start)) or self._modified(occurrence, None)
            if (size := size + len(changed.to_ical())) > _SERIES_BYTES:
                raise ConversionError("its modified occurrences are too large; save it from Outlook")
            all_day_value = occurrence.overrides.get(ALL_DAY)
            is_all_day = any(all_day_value.data) if all_day_value else all_day
            self._add_span(changed, occurrence.start, occurrence.end, zone, all_day=is_all_day)
            self._calendar.add_local(changed, "RECURRENCE-ID", start_on(occurrence.original_start.date()), zone)
            self._calendar.components.append(changed)

    def _add_span(self, event: Component, start: datetime, end: datetime, zone: Zone | None, *, all_day: bool) -> None:
        if all_day:
            self._calendar.add_local(event, "DTSTART", start.date())
            self._calendar.add_local(event, "DTEND", max(nearest_day(end), start.date() + timedelta(days=1)))
        else:
            self._calendar.add_local(event, "DTSTART", start, zone)
            if end > start:
                self._calendar.add_local(event, "DTEND", end, zone)

    def _find_attachments(self, series: Series, zone: Zone | None) -> dict[datetime, int]:
        """Return the attachment of each modified occurrence, by its original start."""
        found = {}
        by_moment = {zone.to_utc(occurrence.original_start): occurrence for occurrence in series.modified} if zone else {}
        with optional(self._properties, _DETAILS):
            for index in attachment_indexes(self._item) if series.modified else ():
                with optional(self._properties, _DETAILS), self._item.attachment(index) as attachment:
                    row = self._properties.child(attachment.get)
                    occurrence = stored_in(row, series) if is_occurrence(row) else None
                    if is_occurrence(row) and not occurrence:  # its start is in the zone of the client that saved it
                        with attachment.embedded() as inner:
                            replaced = row.child(inner.get).time(_REPLACED_TIME)
                        occurrence = by_moment.get(replaced) if replaced else None
                    if occurrence:
                        found[occurrence.original_start] = index
        return found

    def _stored(self, occurrence: Occurrence, index: int | None) -> Component | None:
        """Return the event of a modified occurrence with the details in its attachment, if that can be read."""
        if index is not None:
            with optional(self._properties, _DETAILS), self._item.attachment(index) as attachment, attachment.embedded() as inner:
                if inner.attachment_count() and is_consumed(self._properties.child(attachment.get)):
                    problem = f"attachments of the occurrence on {occurrence.start.date()} omitted: save them from Outlook"
                    self._properties.problems.append(problem)
                return self._modified(occurrence, inner)
        return None

    def _modified(self, occurrence: Occurrence, inner: Item | None) -> Component:
        """Return the event of a modified occurrence, which inherits from the series whatever it does not store."""
        body = (body_text(self._properties.child(inner.get)) if inner else "") or self._body
        own: dict[Key, Value | None] = {Tag.BODY: Value(UNICODE, body.encode("utf-16-le")), Tag.HTML: None, Tag.RTF: None}
        own |= occurrence.overrides
        if LOCATION in own:
            own[_WHERE] = None

        def get(key: Key) -> Value | None:
            if key in own:
                return own[key]
            return (inner.get(key) if inner and key not in _OF_SERIES else None) or self._properties.get(key)

        has_attendees = inner is not None and next(inner.recipients(), None) is not None
        return self._event(replace(self._properties, get=get), inner if inner and has_attendees else self._item)


def _day(moment: datetime, zone: Zone | None) -> date:
    local = zone.to_local(moment) if zone else None
    return local.date() if local and local.time() == time() else nearest_day(moment)


def _uid(properties: Properties) -> str:
    stored = properties.binary(GLOBAL_ID) or properties.binary(_CLEAN_ID)
    if stored[40:].startswith(_FOREIGN_UID) and (text := stored[40 + len(_FOREIGN_UID) :].rstrip(b"\0").strip()):
        return text.decode(errors="backslashreplace")
    # All occurrences share the identifier of the series, which has no date.
    return (stored[:16] + bytes(4) + stored[20:]).hex().upper() if stored else derived_uid(properties, *_START, LOCATION)
