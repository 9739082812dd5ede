"""Build message headers from the stored transport headers and from MAPI properties."""

from __future__ import annotations

import base64
import re
from email.utils import format_datetime

from pfspark.mail.mime import header_text
from pfspark.mail.outlook.addresses import People, Person
from pfspark.mail.outlook.items import Item, Tag
from pfspark.mail.outlook.parts import header, words
from pfspark.mail.outlook.pim.classes import Kind, kind_of
from pfspark.mail.outlook.properties import Properties

_FIELD = re.compile(r"^([!-9;-~]+):(.*(?:\n[ \t].*)*)", re.M)
# These describe the original encoding of the body, which Outlook does not keep.
_REPLACED = {"content-disposition", "content-length", "content-md5", "content-transfer-encoding", "content-type", "mime-version"}
_MAILBOX = re.compile(r'(?:"[^"]*+"|[^,])++')
_RECIPIENT_TYPES = {2: "Cc", 3: "Bcc"}
_SENSITIVITY = {1: "Personal", 2: "Private", 3: "Company-Confidential"}
_TRUNCATED_SUBJECT = 250  # Exchange cuts a subject to 255 characters, including an ellipsis
_INDEX_BYTES = 600  # per line, which may have 998 characters


def build(item: Item, properties: Properties) -> bytes:
    """Return the transport headers, followed by synthesized headers for the fields that they lack."""
    people = _address_fields(item, properties)
    kept = [
        (name, _with_addresses(value, people.get(name.title(), [])))
        for name, value in _stored(properties)
        if name.lower() not in _REPLACED
    ]
    subjects = [value for name, value in kept if name.lower() == "subject"]
    if subjects and _is_edited(subjects[0], properties):
        originals = [("X-Original-Subject", value) for value in subjects]
        kept = originals + [(name, value) for name, value in kept if name.lower() != "subject"]
    present = {name.lower() for name, _ in kept}
    added = (header(name, value) for name, value in _synthesize(people, properties).items() if name.lower() not in present)
    return "".join(f"{name}:{value}\n" for name, value in kept).encode() + b"".join(added)


def content_type(properties: Properties) -> str:
    """Return the Content-Type with which the message arrived, if it was stored."""
    return next((value.strip() for name, value in _stored(properties) if name.lower() == "content-type"), "")


def subject(properties: Properties) -> str:
    """Return the subject that Outlook shows. That of a contact defaults to its name."""
    is_contact = kind_of(properties) in (Kind.CONTACT, Kind.DISTRIBUTION_LIST)
    return properties.subject() or (properties.text(Tag.DISPLAY_NAME) if is_contact else "")


def _stored(properties: Properties) -> list[tuple[str, str]]:
    # Exchange 2003 puts a title line before the headers, and the headers of the MIME parts after an empty line.
    block = re.sub(r"\r\n?", "\n", properties.text(Tag.TRANSPORT_HEADERS)).replace("\0", "").lstrip().partition("\n\n")[0]
    return _FIELD.findall(block)


def _is_edited(stored: str, properties: Properties) -> bool:
    """Return whether the subject property differs from the header by more than Outlook loses when it stores a subject."""
    if properties.get(Tag.SUBJECT) is None:
        return False
    text = properties.subject()
    shown, original = "".join(text.split()), "".join((header_text(stored.encode()) or "").split())
    if len(text) >= _TRUNCATED_SUBJECT:
        shown = shown.removesuffix("...")
        original = original[: len(shown)]
    # An 8-bit string has a question mark for each character that its code page lacks.
    return len(shown) != len(original) or any(
        new != old and (new not in "?\ufffd" or old.isascii()) for new, old in zip(shown, original, strict=True)
    )


def _with_addresses(stored: str, people: list[Person]) -> str:
    """Complete the mailboxes of a stored header that have only a name or an Exchange address."""
    known: dict[str, set[Person]] = {}
    for person in people:
        for label in person.name, person.native:
            known.setdefault(label.lower(), set()).add(person)

    def complete(mailbox: re.Match[str]) -> str:
        name, _, address = mailbox[0].partition("<")
        label = address.strip(" \t\n>") or header_text(name.strip(' \t\n"').encode()) or ""
        person, *others = known.get(label.lower()) or [Person()]
        if "@" in mailbox[0] or not label or not person.smtp or others:
            return mailbox[0]
        return header("", person.mailbox()).decode().removeprefix(":").rstrip()

    return _MAILBOX.sub(complete, stored) if people else stored


def _synthesize(people: dict[str, list[Person]], properties: Properties) -> dict[str, str]:
    text = properties.text
    date = properties.time(Tag.SUBMIT_TIME) or properties.time(Tag.DELIVERY_TIME) or properties.time(Tag.CREATION_TIME)
    index = properties.binary(Tag.CONVERSATION_INDEX)
    return {
        **{name: ", ".join(filter(None, map(Person.mailbox, listed))) for name, listed in people.items()},
        "Subject": words(subject(properties)),
        "Date": format_datetime(date) if date else "",
        "Message-ID": text(Tag.MESSAGE_ID),
        "In-Reply-To": text(Tag.IN_REPLY_TO),
        "References": text(Tag.REFERENCES),
        "Thread-Topic": words(text(Tag.CONVERSATION_TOPIC)),
        "Thread-Index": " ".join(
            base64.b64encode(index[at : at + _INDEX_BYTES]).decode() for at in range(0, len(index), _INDEX_BYTES)
        ),
        "Importance": {0: "low", 2: "high"}.get(properties.integer(Tag.IMPORTANCE, 1), ""),
        "Sensitivity": _SENSITIVITY.get(properties.integer(Tag.SENSITIVITY), ""),
        "X-Outlook-Message-Class": words(text(Tag.MESSAGE_CLASS)),
        "MIME-Version": "1.0",
    }


def _address_fields(item: Item, properties: Properties) -> dict[str, list[Person]]:
    people = People(item, properties)
    author, sender = people.author(), people.sender()
    fields: dict[str, list[Person]] = {
        "From": [author],
        "Sender": [sender] if author.mailbox() != sender.mailbox() else [],
        "Reply-To": people.reply_recipients(),
        **{field: [] for field in ("To", "Cc", "Bcc")},
    }
    for kind, person in people.recipients():
        if kind:
            fields[_RECIPIENT_TYPES.get(kind, "To")].append(person)
    for field, tag in ("To", Tag.DISPLAY_TO), ("Cc", Tag.DISPLAY_CC), ("Bcc", Tag.DISPLAY_BCC):
        fields[field] = fields[field] or [Person(name.strip()) for name in properties.text(tag).split(";")]
    return fields
