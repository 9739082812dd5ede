"""Write a person as an attendee, an organizer or a list member."""

from __future__ import annotations

from urllib.parse import quote

from icalendar import Component

from pfspark.mail.outlook.addresses import Person
from pfspark.mail.outlook.pim.components import add_encoded


def add_person(component: Component, name: str, person: Person, **parameters: str) -> None:
    """Add a property for a person. Without an SMTP address, its value is the placeholder that Outlook writes."""
    if address := person.address():
        add_encoded(component, name, f"mailto:{quote(address, safe='@+=!$*')}", {"CN": person.name, **parameters})
    elif any(person):
        add_encoded(component, name, "invalid:nomail", {"CN": person.name, "X-OUTLOOK-ADDRESS": person.native, **parameters})
