"""Convert a contact to vCard 3.0 (MS-OXOCNTC, MS-OXVCARD)."""

from __future__ import annotations

import base64

from icalendar import Component

from pfspark.mail.outlook.addresses import Person
from pfspark.mail.outlook.items import CONTENT_BYTES, ConversionError, Item, Key, Tag
from pfspark.mail.outlook.pim.components import PRODUCT, add_body, add_encoded, add_labels, add_text, add_uri, derived_uid
from pfspark.mail.outlook.pim.keys import LAST_MODIFIED, address
from pfspark.mail.outlook.pim.values import attachment_indexes, first_time, nearest_day, optional
from pfspark.mail.outlook.properties import Properties

_SURNAME, _GIVEN, _MIDDLE, _PREFIX, _SUFFIX = _NAME = (0x3A11, 0x3A06, 0x3A44, 0x3A45, 0x3A05)
_COMPANY, _DEPARTMENT, _CHILDREN, _GENDER, _CERTIFICATES, _IS_PHOTO = 0x3A16, 0x3A18, 0x3A58, 0x3A4D, 0x3A70, 0x7FFF
_FILE_AS, _MAILING_ADDRESS = address(0x8005), address(0x8022)
_TEXTS: dict[Key, str] = {
    0x3A4F: "NICKNAME", 0x3A17: "TITLE", 0x3A46: "ROLE", _FILE_AS: "SORT-STRING", address(0x8062): "X-MS-IMADDRESS",
    0x3A48: "X-MS-SPOUSE", 0x3A4E: "X-MS-MANAGER", 0x3A30: "X-MS-ASSISTANT", 0x3A43: "X-MS-INTERESTS",
    **{address(0x804F + n): "X-MS-TEXT" for n in range(4)},
    address(0x802C): "X-PHONETIC-FIRST-NAME", address(0x802D): "X-PHONETIC-LAST-NAME", address(0x802E): "X-PHONETIC-ORG",
    0x3A19: "X-OUTLOOK-OFFICE", 0x3A0A: "X-OUTLOOK-INITIALS", 0x3A00: "X-OUTLOOK-ACCOUNT", 0x3A4A: "X-OUTLOOK-CUSTOMER-ID",
    0x3A07: "X-OUTLOOK-GOVERNMENT-ID", 0x3A10: "X-OUTLOOK-ORGANIZATIONAL-ID", 0x3A0C: "X-OUTLOOK-LANGUAGE",
    0x3A0D: "X-OUTLOOK-LOCATION", 0x3A47: "X-OUTLOOK-REFERRED-BY", 0x3A49: "X-OUTLOOK-COMPUTER", 0x3A4C: "X-OUTLOOK-FTP-SITE",
}  # fmt: skip
_PHONES = {
    0x3A1A: "PREF", 0x3A08: "WORK VOICE", 0x3A1B: "WORK VOICE", 0x3A09: "HOME VOICE", 0x3A2F: "HOME VOICE",
    0x3A1C: "CELL VOICE", 0x3A1E: "CAR VOICE", 0x3A1F: "VOICE", 0x3A21: "PAGER", 0x3A2D: "ISDN", 0x3A24: "WORK FAX",
    0x3A25: "HOME FAX", 0x3A23: "FAX", 0x3A57: "WORK X-COMPANY", 0x3A2E: "X-ASSISTANT", 0x3A02: "X-CALLBACK",
    0x3A1D: "X-RADIO", 0x3A4B: "X-TTYTDD", 0x3A2C: "X-TELEX",
}  # fmt: skip
# By the number that selects the mailing address: the type, the label, and the box, street, city, region, code and country.
_ADDRESSES: dict[int, tuple[str, Key, tuple[Key, ...]]] = {
    2: ("WORK", address(0x801B), tuple(map(address, (0x804A, 0x8045, 0x8046, 0x8047, 0x8048, 0x8049)))),
    1: ("HOME", address(0x801A), (0x3A5E, 0x3A5D, 0x3A59, 0x3A5C, 0x3A5B, 0x3A5A)),
    3: ("POSTAL", address(0x801C), (0x3A64, 0x3A63, 0x3A5F, 0x3A62, 0x3A61, 0x3A60)),
}
_MAILING_COPY = (0x3A2B, 0x3A29, 0x3A27, 0x3A28, 0x3A2A, 0x3A26)
# The stored address, and the displayed one, which is the SMTP address of an Exchange user.
_EMAILS = [(address(base + 3), address(base + 4)) for base in (0x8080, 0x8090, 0x80A0)]
_URLS: dict[Key, str] = {0x3A51: "WORK", 0x3A50: "HOME", address(0x802B): ""}
_DATES: dict[str, tuple[Key, Key]] = {"BDAY": (address(0x80DE), 0x3A42), "X-MS-ANNIVERSARY": (address(0x80DF), 0x3A41)}
_IMAGE_TYPES = {b"\xff\xd8": "JPEG", b"\x89P": "PNG", b"GI": "GIF", b"BM": "BMP"}
_PHOTO_BYTES = CONTENT_BYTES // 16


class _Card(Component):
    name = "VCARD"


def new_card(properties: Properties, version: str, name: str) -> Component:
    """Return a vCard with the properties that contacts and distribution lists share."""
    card = _Card()
    add_encoded(card, "VERSION", version)
    add_text(card, "PRODID", PRODUCT)
    add_text(card, "UID", derived_uid(properties, Tag.DISPLAY_NAME, *_NAME, _COMPANY, _EMAILS[0][0]))
    add_text(card, "FN", name.strip() or "Unnamed")
    add_body(card, "NOTE", properties)
    add_labels(card, properties, "X-CLASS" if version == "4.0" else "CLASS")  # RFC 6350 removed CLASS
    if changed := properties.time(LAST_MODIFIED):
        add_encoded(card, "REV", f"{changed.year:04}{changed:%m%dT%H%M%S}Z")
    return card


def contact(item: Item, properties: Properties) -> Component:
    """Convert a contact."""
    text = properties.text
    full_name = " ".join(filter(None, map(text, (_PREFIX, _GIVEN, _MIDDLE, _SURNAME, _SUFFIX))))
    name = text(Tag.DISPLAY_NAME) or full_name or properties.subject() or text(_FILE_AS, _COMPANY, _EMAILS[0][0])
    card = new_card(properties, "3.0", name)
    add_text(card, "N", *map(text, _NAME))
    if "N" not in card:  # required, even for a company
        add_encoded(card, "N", ";;;;")
    add_text(card, "ORG", text(_COMPANY), *filter(None, [text(_DEPARTMENT)]))
    for key, field in _TEXTS.items():
        add_text(card, field, text(key))
    for child in properties.texts(_CHILDREN):
        add_text(card, "X-MS-CHILD", child)
    add_text(card, "X-GENDER", {1: "Female", 2: "Male"}.get(properties.integer(_GENDER) & 0xFFFF, ""))
    for key, types in _PHONES.items():
        add_text(card, "TEL", text(key), TYPE=types.split())
    _add_emails(card, properties)
    _add_addresses(card, properties)
    urls: dict[str, str] = {}
    for key, kind in _URLS.items():
        urls.setdefault(text(key), kind)
    for url, kind in urls.items():
        add_uri(card, "URL", url, TYPE=kind)
    add_uri(card, "FBURL", text(address(0x80D8)))
    for field, keys in _DATES.items():
        if moment := first_time(properties, *keys):
            add_encoded(card, field, nearest_day(moment).isoformat())
    if properties.binaries(_CERTIFICATES):
        properties.problems.append("the contact's certificates were not converted")
    with optional(properties, "photo in the vCard"):
        _add_photo(card, item, properties)
    return card


def _add_emails(card: Component, properties: Properties) -> None:
    for keys in _EMAILS:
        person = Person.of("", *map(properties.text, keys))
        if person.smtp:
            add_text(card, "EMAIL", person.smtp, TYPE=["INTERNET"] if "EMAIL" in card else ["INTERNET", "PREF"])
        else:
            add_text(card, "X-OUTLOOK-ADDRESS", person.native)


def _add_addresses(card: Component, properties: Properties) -> None:
    written = []
    for number, (kind, label, keys) in _ADDRESSES.items():
        types = [kind, "PREF"] if properties.integer(_MAILING_ADDRESS) == number else [kind]
        box, *rest = fields = list(map(properties.text, keys))
        add_text(card, "ADR", box, "", *rest, TYPE=types)
        add_text(card, "LABEL", properties.text(label), TYPE=types)
        written.append(fields[2:])
    # Outlook copies the mailing address to these properties, but other clients may store an address only there.
    box, *rest = map(properties.text, _MAILING_COPY)
    if "ADR" not in card or (any(rest[1:]) and rest[1:] not in written):
        add_text(card, "ADR", box, "", *rest, TYPE="POSTAL")


def _add_photo(card: Component, item: Item, properties: Properties) -> None:
    for index in attachment_indexes(item):
        with item.attachment(index) as attachment:
            if properties.child(attachment.get).boolean(_IS_PHOTO):
                image = attachment.content(CONTENT_BYTES)
                if len(image) > _PHOTO_BYTES:
                    raise ConversionError("it is too large, and is kept only as an attachment")
                parameters = {"ENCODING": "b", "TYPE": _IMAGE_TYPES.get(image[:2], "")}
                add_encoded(card, "PHOTO", base64.b64encode(image).decode(), parameters)
                return
