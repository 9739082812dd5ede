"""Convert a distribution list to a group in vCard 4.0, the first version that has groups (MS-OXOCNTC 2.2.2)."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import zip_longest

from icalendar import Component

from pfspark.mail.outlook.addresses import Person
from pfspark.mail.outlook.items import STRING8, UNICODE, Tag, Value
from pfspark.mail.outlook.pim.components import add_encoded
from pfspark.mail.outlook.pim.contacts import new_card
from pfspark.mail.outlook.pim.keys import address
from pfspark.mail.outlook.pim.people import add_person, with_address
from pfspark.mail.outlook.pim.values import DamagedError, Reader, optional
from pfspark.mail.outlook.properties import Properties

_NAME, _ONE_OFF_MEMBERS, _MEMBERS, _STREAM = map(address, (0x8053, 0x8054, 0x8055, 0x8064))
# The providers of entry IDs (MS-OXCDATA 2.2.5).
_ONE_OFF = bytes.fromhex("812b1fa4bea310199d6e00dd010f5402")
_WRAPPED = bytes.fromhex("c091add3519dcf11a4a900aa0047faa4")
_DIRECTORY = bytes.fromhex("dca740c8c042101ab4b908002b2fe182")
_IS_UNICODE = 0x8000


def distribution_list(properties: Properties) -> Component:
    """Convert a distribution list."""
    card = new_card(properties, "4.0", properties.text(_NAME, Tag.DISPLAY_NAME) or properties.subject())
    add_encoded(card, "KIND", "group")
    unresolved = 0
    with optional(properties, "members"):
        for number, (entry, one_off) in enumerate(_entries(properties), 1):
            with optional(properties, f"member {number}"):
                person = _member(properties, one_off) or _member(properties, entry) or Person()
                add_person(card, "MEMBER", person)
                unresolved += not (person.smtp or person.native)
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


def _member(properties: Properties, entry: bytes) -> Person | None:
    """Return the person in an entry ID, unless it only refers to another item."""
    if entry[4:20] == _WRAPPED:
        entry = entry[21:]
    reader = Reader(entry[20:])
    if entry[4:20] == _DIRECTORY:
        reader.take(8)
        return Person(native=reader.terminated(1).decode("latin-1"))
    if entry[4:20] != _ONE_OFF:
        return None
    string, width = (UNICODE, 2) if reader.unpack("2xH")[0] & _IS_UNICODE else (STRING8, 1)
    name, kind, mailbox = (properties.decode(Value(string, reader.terminated(width))) for _ in range(3))
    return with_address(name, "" if kind.upper() == "MAPIPDL" else mailbox)
