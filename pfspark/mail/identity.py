"""Separate a message from the state that mail clients write into its headers and from the changes made in transport."""

from __future__ import annotations

import hashlib
import re
from codecs import BOM_UTF8

from pfspark.mail.mbox import header_length, message_bytes

OUTLOOK_PREFIX = "outlook-"
"""Starts the identity and the fingerprint of an Outlook item. Any other identity is the hash of the `canonical` form."""
CLIENT_HEADER = re.compile(
    rb"\n(?=[xscl])(?:(?:x-mozilla-(?:status2?|keys)|x-gmail-labels|x-gm-(?:labels|thrid|msgid)|x-keywords|x-label|x-uidl?"
    rb"|x-imap(?:base)?|x-evolution(?:-source)?|x-account-key|x-tuid|x-offlineimap[\w-]*|content-length|lines):.*(?:\n[ \t].*)*"
    # Ticket systems use these two names for content, so only flag letters count as client state.
    rb"|(?:x-)?status:[ \t]*+(?-i:(?!DONE|SENT)[ROUNADFTS$]{0,6})[ \t\r]*+(?=\n))",
    re.I,
)
MOZILLA_STATUS = re.compile(rb"\nx-mozilla-status(2?):[ \t]*([0-9a-f]{1,8})\s*", re.I)
MOZILLA_DELETED = {b"": 0x8, b"2": 0x200000}


def canonical(raw: bytes, envelope: bytes | None) -> tuple[bytes, bool]:
    """Return the bytes that identify a message in any file format, and whether its headers flag it as deleted."""
    message = message_bytes(raw, envelope).removeprefix(BOM_UTF8)
    message = message.replace(b"\r", b"" if b"\n" in message else b"\n")  # mbsync also removes a CR within a line
    if not message.endswith(b"\n"):
        message += b"\n"  # an mbox export has to add it
    message = message.replace(b"\0", b"\x80")  # as Dovecot returns it, because IMAP cannot carry NUL
    length = header_length(message)
    head = b"\n" + message[:length]
    if not (headers := CLIENT_HEADER.findall(head)):
        return message, False
    return CLIENT_HEADER.sub(b"", head)[1:] + message[length:], any(map(_marks_deleted, headers))


def identify(raw: bytes, envelope: bytes | None = None) -> str:
    """Return the identity of a message."""
    return hashlib.sha256(canonical(raw, envelope)[0]).hexdigest()


def _marks_deleted(header: bytes) -> bool:
    if mozilla := MOZILLA_STATUS.fullmatch(header):
        return bool(int(mozilla[2], 16) & MOZILLA_DELETED[mozilla[1]])
    return header.lower().startswith(b"\nx-status:") and b"D" in header
