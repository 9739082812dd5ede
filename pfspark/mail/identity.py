"""Separate a message from the state that mail clients write into its headers."""

from __future__ import annotations

import re
from codecs import BOM_UTF8

from pfspark.mail.mbox import header_length, message_bytes

# Edit IDs contain the hash of the canonical form: changing this list makes imported mail look new.
CLIENT_HEADER = re.compile(
    rb"\n(?=[xscl])(?:(?:x-mozilla-(?:status2?|keys)|x-gmail-labels|x-gm-(?:labels|thrid|msgid)|x-keywords|x-label|x-uidl?"
    rb"|x-imap(?:base)?|x-evolution(?:-source)?|x-account-key|content-length|lines):.*(?:\n[ \t].*)*"
    # Ticket systems use these two names for content, so only flag letters count as client state.
    rb"|(?:x-)?status:[ \t]*+(?-i:(?!DONE|SENT)[ROUNADFTS$]{0,6})[ \t\r]*+(?=\n))",
    re.I,
)
MOZILLA_STATUS = re.compile(rb"\nx-mozilla-status(2?):[ \t]*([0-9a-f]{1,8})\s*", re.I)
MOZILLA_DELETED = {b"": 0x8, b"2": 0x200000}


def canonical(raw: bytes, envelope: bytes | None) -> tuple[bytes, bool]:
    """Return the bytes that identify a message in any file format, and whether its headers flag it as deleted."""
    message = message_bytes(raw, envelope).removeprefix(BOM_UTF8)
    if not message.endswith(b"\n"):
        message += b"\n"  # an mbox export has to add it
    length = header_length(message)
    head = b"\n" + message[:length]
    if not (headers := CLIENT_HEADER.findall(head)):
        return message, False
    return CLIENT_HEADER.sub(b"", head)[1:] + message[length:], any(map(_marks_deleted, headers))


def _marks_deleted(header: bytes) -> bool:
    if mozilla := MOZILLA_STATUS.fullmatch(header):
        return bool(int(mozilla[2], 16) & MOZILLA_DELETED[mozilla[1]])
    return header.lower().startswith(b"\nx-status:") and b"D" in header
