"""Convert a distribution list to a group in vCard 4.0, the first version that has groups (MS-OXOCNTC 2.2.2)."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import zip_longest

from icalendar import Component

from pfspark.mail.outlook.addresses import Person, read_entry_id
from pfspark.mail.outlook.items import Tag
from pfspark.mail.outlook.pim.components import add_encoded
from pfspark.mail.outlook.pim.contacts import new_card
from pfspark.mail.outlook.pim.keys import address
from pfspark.mail.outlook.pim.people import add_person
from pfspark.mail.outlook.pim.values import DamagedError, Reader, optional
from pfspark.mail.outlook.properties import Properties

_NAME, _ONE_OFF_MEMBERS, _MEMBERS, _STREAM = map(address, (0x8053, 0x8054, 0x8055, 0x8064))


def distribution_list(properties: Properties) -> Component:
    """Convert a distribution list."""
    card = new_card(properties, "4.0", properties.text(_NAME, Tag.DISPLAY_NAME) or properties.subject())
    add_encoded(card, "KIND", "group")
    unresolved = 0
    with optional(properties, "members"):
        for entry, one_off in _entries(properties):
            (name, mailbox), (other_name, other_mailbox) = (read_entry_id(properties, each) for each in (one_off, entry))
            person = Person.of(name or other_name, mailbox, other_mailbox)
            add_person(card, "MEMBER", person)
            unresolved += not (person.address() or person.native)
    if unresolved:
        properties.problems.append(f"no address for {unresolved} of the members, such as nested lists or links to contacts")
    return card


def _entries(properties: Properties) -> Iterator[tuple[bytes, bytes]]:
    """Yield each member's entry ID and the copy of its name and address."""
    if stream := properties.binary(_STREAM):  # replaces the other two properties in a large list
        reader = Reader(stream)
        for _ in range(*reader.unpack("12xI12x")):
            yield reader.block(), reader.block()
            reader.block()
        if not reader.is_exhausted():
            raise DamagedError
    else:
        yield from zip_longest(properties.binaries(_MEMBERS), properties.binaries(_ONE_OFF_MEMBERS), fillvalue=b"")
