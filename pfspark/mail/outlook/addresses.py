"""Find the SMTP addresses of the people that an item names."""

from __future__ import annotations

import re
from collections.abc import Iterator
from functools import cached_property
from typing import NamedTuple

from pfspark.mail.outlook.items import STRING8, UNICODE, ConversionError, Item, Tag, Value
from pfspark.mail.outlook.parts import words
from pfspark.mail.outlook.pim.values import optional
from pfspark.mail.outlook.properties import Properties

_ATOM = r'[^\s<>@,;:"()\\]+'
# A fax address, such as `Ida@+15550100`, only resembles an SMTP address.
_SMTP_ADDRESS = re.compile(rf'(?!/o=)(?:{_ATOM}|"[^"\\\x00-\x1f]+")@(?!\+){_ATOM}', re.I)
_DECORATED = re.compile(r"'(.*)'|<(.*)>|smtp:(.*)", re.I)
# The providers of entry IDs that contain an address (MS-OXCDATA 2.2.5).
_ONE_OFF, _ADDRESS_BOOK = bytes.fromhex("812b1fa4bea310199d6e00dd010f5402"), bytes.fromhex("dca740c8c042101ab4b908002b2fe182")
_WRAPPED = bytes.fromhex("c091add3519dcf11a4a900aa0047faa4")  # MS-OXOCNTC 2.2.2.2.4.1.1
_MAX_REPLY_RECIPIENTS = 1000


class _Role(NamedTuple):
    """The properties that describe one person."""

    name: int
    smtp: int
    address: int
    entry_id: int
    search_key: int | None


_AUTHOR = _Role(Tag.AUTHOR_NAME, Tag.AUTHOR_SMTP_ADDRESS, Tag.AUTHOR_ADDRESS, 0x0041, 0x003B)
_SENDER = _Role(Tag.SENDER_NAME, Tag.SENDER_SMTP_ADDRESS, Tag.SENDER_ADDRESS, 0x0C19, 0x0C1D)
_RECIPIENT = _Role(Tag.DISPLAY_NAME, Tag.SMTP_ADDRESS, Tag.ADDRESS, 0x0FFF, 0x300B)
_CREATOR = _Role(0x3FF8, 0x5D0A, 0x4023, 0x3FF9, None)
_RECEIVER = _Role(0x0040, 0x5D07, 0x0076, 0x003F, 0x0051)
_REPRESENTED_RECEIVER = _Role(0x0044, 0x5D08, 0x0078, 0x0043, 0x0052)
_READ_RECEIPT = _Role(0x402B, 0x5D05, 0x402A, 0x0046, 0x0053)
# The last modifier is not used: Outlook replaces that person but leaves the previous one's SMTP address.


class Person(NamedTuple):
    """A display name, an SMTP address and an address of another type, such as Exchange. Each can be empty."""

    name: str = ""
    smtp: str = ""
    native: str = ""

    @classmethod
    def of(cls, name: str, *addresses: str) -> Person:
        """Choose the first address of each kind."""
        smtp = next(filter(None, map(_smtp, addresses)), "")
        return cls(name, smtp, next((address for address in addresses if address and not _smtp(address)), ""))

    def address(self) -> str:
        """Return the SMTP address, if there is one."""
        # The name of an Exchange user comes from the directory, so an address in it can be trusted.
        return self.smtp or (_smtp(self.name) if self.native[:3].lower() in ("", "/o=") else "")

    def mailbox(self) -> str:
        """Format a mailbox. An Exchange address or a bare name is escaped and given a reserved domain, to be valid syntax."""
        address = self.address()
        if not address and (other := self.native or self.name):
            address = re.sub(rb"[^\w/=-]", lambda match: b"+%02X" % match[0][0], other.encode()).decode() + "@outlook.invalid"
        return f"{words(self.name, quoted=True)} <{address}>" if self.name and self.name != address else address


class People:
    """The people in one message. An SMTP address that it has for a person in one role is used for the other roles too."""

    def __init__(self, item: Item, properties: Properties) -> None:
        self._properties = properties
        self._recipients: list[tuple[int, Person]] = []
        with optional(properties, "recipients"):
            for get in item.recipients():
                recipient = properties.child(get).lenient()
                # The high bits are delivery flags.
                self._recipients.append((recipient.integer(Tag.RECIPIENT_TYPE, 1) & 0xF, _person(recipient, _RECIPIENT)))

    def author(self) -> Person:
        """Return the person in whose name the message was sent, who is the sender unless the item names another."""
        return author if any(author := self._originator(_AUTHOR)) else self.sender()

    def sender(self) -> Person:
        """Return the person who sent the message."""
        return self._originator(_SENDER)

    def recipients(self) -> list[tuple[int, Person]]:
        """Return each recipient with its type: 0 for the originator, 1 for To, 2 for Cc and 3 for Bcc."""
        return [(kind, self._resolve(person)) for kind, person in self._recipients]

    def reply_recipients(self) -> list[Person]:
        """Return the people to whom replies go instead of the author."""
        names = [name.strip() for name in self._properties.text(Tag.REPLY_NAMES).split(";") if name.strip()]
        entries = []
        with optional(self._properties, "reply addresses"):
            entries = [
                read_entry_id(self._properties, entry) for entry in _entry_list(self._properties.binary(Tag.REPLY_ENTRIES))
            ]
        if not entries:
            return [Person(name) for name in names]
        if len(names) != len(entries):  # a name can contain the separator
            names = [""] * len(entries)
        people = [Person.of(own or listed, address) for listed, (own, address) in zip(names, entries, strict=True)]
        if not all(map(any, people)):
            self._properties.problems.append("a reply address omitted: it refers to an entry of an address book")
        return [self._resolve(person) for person in people]

    def as_originator(self, person: Person) -> Person:
        """Complete the address of a person who is known to have written the message, such as the organizer of a meeting."""
        if person.smtp or not person.name:
            return person
        # Among those who wrote the message, the name identifies a person unless the addresses contradict it.
        for other in (self._resolve(_person(self._properties, role)) for role in (_AUTHOR, _SENDER, _CREATOR)):
            if other.smtp and other.name == person.name and not (other.native and person.native):
                return person._replace(smtp=other.smtp)
        return person

    def _originator(self, role: _Role) -> Person:
        return self.as_originator(self._resolve(_person(self._properties, role)))

    def _resolve(self, person: Person) -> Person:
        return person if person.smtp or not person.native else person._replace(smtp=self._known.get(person.native.lower(), ""))

    @cached_property
    def _known(self) -> dict[str, str]:
        roles = _AUTHOR, _SENDER, _RECEIVER, _REPRESENTED_RECEIVER, _READ_RECEIPT, _CREATOR
        people = [*(person for _, person in self._recipients), *(_person(self._properties, role) for role in roles)]
        return {person.native.lower(): person.smtp for person in reversed(people) if person.smtp}


def _smtp(address: str) -> str:
    address = address.strip()
    if decorated := _DECORATED.fullmatch(address):
        address = "".join(decorated.groups(""))
    return address if _SMTP_ADDRESS.fullmatch(address) else ""


def _person(properties: Properties, role: _Role) -> Person:
    name, address = read_entry_id(properties, properties.binary(role.entry_id))
    key = properties.binary(role.search_key) if role.search_key else b""
    # A search key is the address type and the address, in upper case.
    keyed = re.fullmatch(rb"(?:SMTP|EX):([ -~]+)\0*", key, re.I)
    addresses = properties.text(role.smtp), properties.text(role.address), address, keyed[1].decode().lower() if keyed else ""
    return Person.of(properties.text(role.name) or name, *addresses)


def read_entry_id(properties: Properties, entry_id: bytes) -> tuple[str, str]:
    """Return the name and address in an entry ID, as far as it has them. An address that is cut off counts as absent."""
    if entry_id[4:20] == _WRAPPED:
        entry_id = entry_id[21:]
    if entry_id[4:20] == _ADDRESS_BOOK:
        address, terminator, _ = entry_id[28:].partition(b"\0")
        return "", address.decode("latin-1") if terminator else ""
    if entry_id[4:20] != _ONE_OFF or len(entry_id) < 24:
        return "", ""
    is_unicode = entry_id[23] & 0x80
    value = Value(UNICODE, entry_id[24 : len(entry_id) // 2 * 2]) if is_unicode else Value(STRING8, entry_id[24:])
    name, *rest = properties.decode(value).split("\0")  # followed by the address type and the address
    is_complete = len(rest) > 2 or (len(rest) == 2 and value.data.endswith(b"\0\0" if is_unicode else b"\0"))
    return name, rest[1] if is_complete and rest[0].upper() != "MAPIPDL" else ""  # a personal list has only a placeholder


def _entry_list(data: bytes) -> Iterator[bytes]:
    """Split a FlatEntryList (MS-OXCDATA 2.3.3)."""
    count, position = int.from_bytes(data[:4], "little"), 8
    if count > _MAX_REPLY_RECIPIENTS:
        raise ConversionError(f"the list has more than {_MAX_REPLY_RECIPIENTS} entries")
    for _ in range(count):
        size = int.from_bytes(data[position : position + 4], "little")
        if position + 4 + size > len(data):
            raise ConversionError("the list is damaged")
        yield data[position + 4 : position + 4 + size]
        position += 4 + size + -size % 4
