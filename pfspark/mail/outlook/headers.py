"""Build message headers from the stored transport headers and from MAPI properties."""

from __future__ import annotations

import re
from email.utils import format_datetime

from pfspark.mail.outlook.items import ConversionError, Item, Tag
from pfspark.mail.outlook.parts import header, words
from pfspark.mail.outlook.properties import Properties

_FIELD = re.compile(r"^([!-9;-~]+):.*(?:\n[ \t].*)*", re.M)
_SMTP_ADDRESS = re.compile(r'[^\s<>@,;:"()\\]+@[^\s<>@,;:"()\\]+')
# These describe the original encoding of the body, which Outlook does not keep.
_REPLACED = {"content-disposition", "content-length", "content-md5", "content-transfer-encoding", "content-type", "mime-version"}
_RECIPIENT_TYPES = {2: "Cc", 3: "Bcc"}


def build(item: Item, properties: Properties) -> bytes:
    """Return the transport headers, followed by synthesized headers for the fields that they lack."""
    # Exchange 2003 puts a title line before the headers, and the headers of the MIME parts after an empty line.
    block = re.sub(r"\r\n?", "\n", properties.text(Tag.TRANSPORT_HEADERS)).replace("\0", "").lstrip().partition("\n\n")[0]
    kept = [field for field in _FIELD.finditer(block) if field[1].lower() not in _REPLACED]
    present = {field[1].lower() for field in kept}
    added = (header(name, value) for name, value in _synthesize(item, properties).items() if name.lower() not in present)
    return "".join(f"{field[0]}\n" for field in kept).encode() + b"".join(added)


def _synthesize(item: Item, properties: Properties) -> dict[str, str]:
    text = properties.text
    author = _mailbox(text(Tag.AUTHOR_NAME), text(Tag.AUTHOR_SMTP_ADDRESS, Tag.AUTHOR_ADDRESS))
    sender = _mailbox(text(Tag.SENDER_NAME), text(Tag.SENDER_SMTP_ADDRESS, Tag.SENDER_ADDRESS))
    date = properties.time(Tag.SUBMIT_TIME) or properties.time(Tag.DELIVERY_TIME) or properties.time(Tag.CREATION_TIME)
    return {
        "From": author or sender,
        "Sender": sender if author and author != sender else "",
        **_recipients(item, properties),
        "Subject": words(properties.subject()),
        "Date": format_datetime(date) if date else "",
        "Message-ID": text(Tag.MESSAGE_ID),
        "In-Reply-To": text(Tag.IN_REPLY_TO),
        "References": text(Tag.REFERENCES),
        "Importance": {0: "low", 2: "high"}.get(properties.integer(Tag.IMPORTANCE, 1), ""),
        "X-Outlook-Message-Class": words(text(Tag.MESSAGE_CLASS)),
        "MIME-Version": "1.0",
    }


def _recipients(item: Item, properties: Properties) -> dict[str, str]:
    fields: dict[str, list[str]] = {"To": [], "Cc": [], "Bcc": []}
    try:
        for recipient in map(properties.child, item.recipients()):
            # The high bits are delivery flags. Type 0 is the originator.
            if kind := recipient.integer(Tag.RECIPIENT_TYPE, 1) & 0xF:
                mailbox = _mailbox(recipient.text(Tag.DISPLAY_NAME), recipient.text(Tag.SMTP_ADDRESS, Tag.ADDRESS))
                fields[_RECIPIENT_TYPES.get(kind, "To")].append(mailbox)
    except ConversionError as error:
        properties.problems.append(f"recipients omitted: {error}")
    for field, tag in ("To", Tag.DISPLAY_TO), ("Cc", Tag.DISPLAY_CC), ("Bcc", Tag.DISPLAY_BCC):
        fields[field] = fields[field] or [_mailbox(name.strip(), "") for name in properties.text(tag).split(";")]
    return {field: ", ".join(filter(None, mailboxes)) for field, mailboxes in fields.items()}


def _mailbox(name: str, address: str) -> str:
    """Format a mailbox. An Exchange address or a bare name is escaped and given a reserved domain, to be valid syntax."""
    address = address or name
    if address and not _SMTP_ADDRESS.fullmatch(address):
        address = re.sub(rb"[^\w/=-]", lambda match: b"+%02X" % match[0][0], address.encode()).decode() + "@outlook.invalid"
    return f"{words(name, quoted=True)} <{address}>" if name and name != address else address
