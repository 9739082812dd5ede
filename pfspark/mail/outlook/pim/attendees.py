"""Convert the organizer and the attendees of a meeting or an assigned task (MS-OXCICAL 2.1.3.1.1.20)."""

from __future__ import annotations

from icalendar import Component

from pfspark.mail.outlook.addresses import People, Person
from pfspark.mail.outlook.items import Item
from pfspark.mail.outlook.pim.classes import Kind, kind_of
from pfspark.mail.outlook.pim.keys import appointment, common
from pfspark.mail.outlook.pim.people import add_person
from pfspark.mail.outlook.pim.values import optional
from pfspark.mail.outlook.properties import Properties

_FLAGS, _TRACK_STATUS, _RESPONSE_REQUESTED = 0x5FFD, 0x5FFF, 0x0063
_ORGANIZER, _REMOVED = 0x2, 0x20
_ROLES = {1: {"ROLE": "REQ-PARTICIPANT"}, 2: {"ROLE": "OPT-PARTICIPANT"}, 3: {"ROLE": "NON-PARTICIPANT", "CUTYPE": "RESOURCE"}}
_STATUSES = {2: "TENTATIVE", 3: "ACCEPTED", 4: "DECLINED"}
_UNSENDABLE, _NAMES = appointment(0x825D), {1: appointment(0x823B), 2: appointment(0x823C), 3: common(0x8538)}


def add_invited(component: Component, item: Item, properties: Properties) -> None:
    """Add the recipients as attendees. Also add the organizer, unless the item involves nobody else."""
    people = People(item, properties)
    organizer, recipients = people.author(), people.recipients()
    rsvp = "TRUE" if properties.boolean(_RESPONSE_REQUESTED) else ""
    with optional(properties, "attendees"):
        for (kind, person), get in zip(recipients, item.recipients(), strict=False):  # `People` stops at a damaged row
            row = properties.child(get).lenient()
            if row.integer(_FLAGS) & _ORGANIZER or not kind:
                organizer = people.as_originator(person) if any(person) else organizer
            elif not row.integer(_FLAGS) & _REMOVED:
                status = _STATUSES.get(row.integer(_TRACK_STATUS), "")
                add_person(component, "ATTENDEE", person, **_ROLES.get(kind, {}), PARTSTAT=status, RSVP=rsvp)
    if any(properties.binary(_UNSENDABLE)[:4]):  # the attendees that a request was not sent to are not among its recipients
        names = {organizer.name, *(person.name for _, person in recipients)}
        for kind, key in _NAMES.items():
            for name in map(str.strip, properties.text(key).split(";")):
                if name not in names:
                    add_person(component, "ATTENDEE", Person(name), **_ROLES[kind])
    if "ATTENDEE" in component or kind_of(properties) in (Kind.MEETING, Kind.TASK_REQUEST):
        add_person(component, "ORGANIZER", organizer)


def add_response(component: Component, item: Item, properties: Properties, status: str) -> None:
    """Add the author of a response as the attendee, and its first recipient as the organizer."""
    people = People(item, properties)
    add_person(component, "ATTENDEE", people.author(), PARTSTAT=status)
    add_person(component, "ORGANIZER", next((person for kind, person in people.recipients() if kind == 1), Person()))
