"""Tell mail from documents that begin like it, such as letters, tables, YAML files and HTTP headers."""

from __future__ import annotations

import re
from codecs import BOM_UTF8
from itertools import islice, takewhile

from pfspark.mail.mbox import OPENING, SEPARATOR, looks_like_mbox

_FIELD = re.compile(rb"([!-9;-~]{1,200}):(.*)")
_COMMON_HEADER = re.compile(rb"^(from|to|date|subject|received|return-path|message-id|mime-version):", re.I | re.M)
_ADDRESS = re.compile(rb"[\w\"+-](?:@| at [\w-]+\.)[\w\[]|<[\w.-]+>|/O=", re.I)
_MAIL_DATE = re.compile(rb"\d\d?[ -][A-Z]{3}[ -]\d{2,4},? +\d\d?:\d\d|[A-Z]{3} +\d\d? \d\d:\d\d:\d\d", re.I)
_TRANSPORT_FIELDS = {
    b"received": re.compile(rb"\b(?:from|by|qmail)\b.*(?:\d:\d\d|\w\.\w|\bby\b)", re.I),
    **dict.fromkeys((b"message-id", b"in-reply-to", b"return-path", b"delivered-to"), re.compile(rb"<.*>|\w@\w")),
    **dict.fromkeys((b"x-mailer", b"x-mozilla-status", b"x-unsent", b"dkim-signature", b"newsgroups"), re.compile(rb"\S")),
}
"""The fields that only mail programs write, each with a pattern that its value contains."""
_ADDRESS_FIELDS = (b"from", b"to", b"cc", b"bcc", b"sender")
# vCard and iCalendar, HTTP, SIP, and saved web pages.
_FOREIGN_FIELDS = {b"begin", b"host", b"server", b"call-id", b"snapshot-content-location"}
_DOCUMENT_NAME = re.compile(r"\.(csv|tsv|ya?ml|json|toml|ini|cfg|conf|properties|md|markdown|rst|ics|vc[fs]|http|log)\Z")
# A placeholder, an address, a user name or a date. A capitalized word or a time of day begins a sentence instead.
_ENVELOPE = re.compile(rb"From (?:(?:-|MAILER-DAEMON|\S+@\S+)\s|[a-z0-9._!<>-]*\s*\Z|(?!\d\d?:).*\d:\d\d)")
_FROM_LINE = re.compile(rb"^(?:\xef\xbb\xbf)?(?=From )", re.M)
_EXAMINED_ENTRIES = 50


def has_common_header(head: bytes) -> bool:
    """Return whether a text starts with a field and has a common mail header. This suffices if its name suggests mail."""
    text = head.removeprefix(BOM_UTF8)
    return bool((_FIELD.match(text) or text.startswith(b">From ")) and _COMMON_HEADER.search(text))


def is_message(name: str, head: bytes) -> bool:
    """Return whether the first bytes of a file with this lower-case name are the headers of a mail.

    Letters and data files have `From`, `To`, `Date` and `Subject` lines too, so the values decide.
    """
    if not has_common_header(head):
        return False
    written = _header_fields(head)
    fields = {label.lower(): value for label, value in reversed(written)}
    for label, value in written:
        if (pattern := _TRANSPORT_FIELDS.get(label.lower())) and pattern.search(value):
            return b"begin" not in fields
    sender = fields.get(b"from", b"")
    if _DOCUMENT_NAME.search(name) or not _FOREIGN_FIELDS.isdisjoint(fields) or b"Saved by " in sender:
        return False
    if b"mime-version" in fields and not {b"from", b"to", b"subject"}.isdisjoint(fields):
        return True
    if sender and _MAIL_DATE.search(fields.get(b"date", b"")):
        return True
    if all(label.islower() for label, _ in written) and not fields.keys() <= {*_ADDRESS_FIELDS, b"subject", b"date"}:
        return False  # The keys of a configuration file.
    is_outlook_text = fields.keys() >= {b"from", b"sent", b"subject"}
    return is_outlook_text or any(_ADDRESS.search(fields.get(label, b"")) for label in _ADDRESS_FIELDS)


def is_mbox(name: str, head: bytes) -> bool:
    """Return whether a file starts with a `From ` line, and that line or a later one is the envelope of a mail."""
    starts = islice(_FROM_LINE.finditer(head), _EXAMINED_ENTRIES)
    return looks_like_mbox(head) and any(_is_entry(name, head[start.end() :]) for start in starts)


def _is_entry(name: str, entry: bytes) -> bool:
    opening = OPENING.match(entry)
    if opening is None:
        return False
    line, message = opening[0], entry[opening.end() :]
    if SEPARATOR.match(line):  # Only the usual form, with a sender and a date, is a separator without headers.
        return True
    if _ENVELOPE.match(line) and not _DOCUMENT_NAME.search(name) and SEPARATOR.match(entry):
        return True
    return is_message(name, message.lstrip(b"\r\n") if _ENVELOPE.match(line) else message)


def _header_fields(head: bytes) -> list[tuple[bytes, bytes]]:
    """Return the names and unfolded values of the fields before the first blank line, without malformed lines."""
    lines = takewhile(bool, re.split(rb"\r{0,2}\n|\r", head.removeprefix(BOM_UTF8)))
    unfolded = re.sub(rb"\n[ \t]", b" ", b"\n".join(lines)).split(b"\n")
    return [(field[1], field[2][:1000].strip()) for field in map(_FIELD.match, unfolded) if field]
