"""Convert the organizer and the attendees of a meeting or an assigned task (MS-OXCICAL 2.1.3.1.1.20)."""

from __future__ import annotations

from icalendar import Component

from pfspark.mail.outlook.items import Item, Tag
from pfspark.mail.outlook.pim.keys import appointment
from pfspark.mail.outlook.pim.people import Person, author, recipient
from pfspark.mail.outlook.pim.values import optional
from pfspark.mail.outlook.properties import Properties

_FLAGS, _TRACK_STATUS, _RESPONSE_REQUESTED = 0x5FFD, 0x5FFF, 0x0063
_ORGANIZER, _REMOVED = 0x2, 0x20
_ROLES = {1: {"ROLE": "REQ-PARTICIPANT"}, 2: {"ROLE": "OPT-PARTICIPANT"}, 3: {"ROLE": "NON-PARTICIPANT", "CUTYPE": "RESOURCE"}}
_STATUSES = {2: "TENTATIVE", 3: "ACCEPTED", 4: "DECLINED"}
_UNSENDABLE, _NAMES = appointment(0x825D), {1: appointment(0x823B), 2: appointment(0x823C)}


def add_invited(component: Component, item: Item, properties: Properties) -> None:
    """Add the recipients as attendees. If there are any, also add the organizer."""
    organizer, names = None, set()
    rsvp = "TRUE" if properties.boolean(_RESPONSE_REQUESTED) else ""
    with optional(properties, "attendees"):
        for row in map(properties.child, item.recipients()):
            person, flags, kind = recipient(row), row.integer(_FLAGS), row.integer(Tag.RECIPIENT_TYPE, 1) & 0xF
            names.add(person.name)
            if flags & _ORGANIZER or not kind:
                organizer = person
            elif not flags & _REMOVED:
                status = _STATUSES.get(row.integer(_TRACK_STATUS), "")
                person.add_to(component, "ATTENDEE", **_ROLES.get(kind, {}), PARTSTAT=status, RSVP=rsvp)
    if any(properties.binary(_UNSENDABLE)[:4]):  # a request lists only by name the attendees that it was not sent to
        names.add(author(properties).name)
        for kind, key in _NAMES.items():
            for name in map(str.strip, properties.text(key).split(";")):
                if name not in names:
                    Person(name, name if "@" in name else "").add_to(component, "ATTENDEE", **_ROLES[kind])
    if "ATTENDEE" in component:
        (organizer or author(properties)).add_to(component, "ORGANIZER")


def add_response(component: Component, item: Item, properties: Properties, status: str) -> None:
    """Add the author of a response as the attendee, and its first recipient as the organizer."""
    author(properties).add_to(component, "ATTENDEE", PARTSTAT=status)
    with optional(properties, "organizer"):
        for row in map(properties.child, item.recipients()):
            if row.integer(Tag.RECIPIENT_TYPE, 1) & 0xF == 1:
                recipient(row).add_to(component, "ORGANIZER")
                break
