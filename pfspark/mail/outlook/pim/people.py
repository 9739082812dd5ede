"""Read names and addresses from recipients, senders and entry IDs (MS-OXCDATA 2.2.5)."""

from __future__ import annotations

import re
from typing import NamedTuple
from urllib.parse import quote

from icalendar import Component

from pfspark.mail.outlook.items import Tag
from pfspark.mail.outlook.pim.components import add_encoded
from pfspark.mail.outlook.pim.values import Reader, decode
from pfspark.mail.outlook.properties import Properties

_ONE_OFF = bytes.fromhex("812b1fa4bea310199d6e00dd010f5402")
_WRAPPED = bytes.fromhex("c091add3519dcf11a4a900aa0047faa4")
_DIRECTORY = bytes.fromhex("dca740c8c042101ab4b908002b2fe182")
_UNICODE = 0x8000
_SMTP_ADDRESS = re.compile(r"[^\s<>@/][^\s<>@]*@[^\s<>@+][^\s<>@]*")


class Person(NamedTuple):
    """A name and an address of any type. Either can be empty."""

    name: str
    address: str

    def add_to(self, component: Component, name: str, **parameters: str) -> None:
        """Add the person as a property. Without an SMTP address, the value is the placeholder that Outlook writes."""
        if is_smtp(self.address):
            add_encoded(component, name, f"mailto:{quote(self.address, safe='@+=!$*')}", {"CN": self.name, **parameters})
        elif any(self):
            add_encoded(component, name, "invalid:nomail", {"CN": self.name, "X-OUTLOOK-ADDRESS": self.address, **parameters})


def is_smtp(address: str) -> bool:
    """Return whether an address is an Internet address rather than an Exchange name or a fax number."""
    return bool(_SMTP_ADDRESS.fullmatch(address))


def author(properties: Properties) -> Person:
    """Return the person in whose name an item was sent."""
    text = properties.text
    person = Person(text(Tag.AUTHOR_NAME), text(Tag.AUTHOR_SMTP_ADDRESS, Tag.AUTHOR_ADDRESS))
    return person if any(person) else Person(text(Tag.SENDER_NAME), text(Tag.SENDER_SMTP_ADDRESS, Tag.SENDER_ADDRESS))


def recipient(row: Properties) -> Person:
    """Return the person in a row of the recipient table."""
    return Person(row.text(Tag.DISPLAY_NAME), row.text(Tag.SMTP_ADDRESS, Tag.ADDRESS))


def from_entry_id(properties: Properties, data: bytes) -> Person | None:
    """Return the person in an entry ID, unless it only refers to another item."""
    if data[4:20] == _WRAPPED:
        data = data[21:]
    reader = Reader(data[20:])
    if data[4:20] == _DIRECTORY:
        reader.take(8)
        return Person("", decode(properties, reader.terminated(1), wide=False))
    if data[4:20] != _ONE_OFF:
        return None
    wide = bool(reader.unpack("2xH")[0] & _UNICODE)
    name, kind, address = (decode(properties, reader.terminated(2 if wide else 1), wide=wide) for _ in range(3))
    return Person(name, "" if kind.upper() == "MAPIPDL" else address)
