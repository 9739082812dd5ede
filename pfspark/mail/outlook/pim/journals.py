"""Convert sticky notes and journal entries to VJOURNAL components (MS-OXONOTE, MS-OXOJRNL)."""

from __future__ import annotations

from icalendar import Journal

from pfspark.mail.outlook.pim.calendars import Calendar
from pfspark.mail.outlook.pim.components import add_text, derived_uid, describe
from pfspark.mail.outlook.pim.keys import common, log, note
from pfspark.mail.outlook.pim.values import first_time
from pfspark.mail.outlook.properties import Properties

_TYPE, _START, _MINUTES, _END, _TYPE_NAME = map(log, (0x8700, 0x8706, 0x8707, 0x8708, 0x8712))
_COLOR, _COLORS = note(0x8B00), {0: "blue", 1: "green", 2: "pink", 3: "yellow", 4: "white"}


def journal(properties: Properties) -> Calendar:
    """Convert a sticky note, which has a color, or a journal entry, which has a type and times."""
    calendar, entry = Calendar(), Journal()
    describe(entry, properties, derived_uid(properties, _START))
    add_text(entry, "COLOR", _COLORS.get(properties.integer(_COLOR, -1), ""))
    add_text(entry, "X-OUTLOOK-ENTRY-TYPE", properties.text(_TYPE_NAME, _TYPE))
    if start := first_time(properties, _START, common(0x8516)):
        entry.add("DTSTART", start)
    if end := properties.time(_END):  # a VJOURNAL has no DTEND or DURATION
        add_text(entry, "X-OUTLOOK-END", f"{end:%Y%m%dT%H%M%S}Z")
    add_text(entry, "X-OUTLOOK-MINUTES", str(properties.integer(_MINUTES) or ""))
    calendar.components.append(entry)
    return calendar
