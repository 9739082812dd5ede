"""Reversible conversions between folder names and file names."""

from __future__ import annotations

import base64
import re
from urllib.parse import unquote

ALIAS_FILE = ".pfspark-names.json"
"""Maps the shortened or numbered folder names of an exported tree to the original names."""

_UNSAFE = re.compile(
    r"""[\x00-\x1f\x7f/\\:*?"<>|] | %(?=[0-9a-f]{2}) | ^[-.~\ ] | [.\ ]\Z
    # Names and suffixes that have a meaning in a mail store.
    | ^(?=(?:cur|new|tmp|mbox)\Z). | \.(?=(?:eml|mbox|imapmbox|sbd|mozmsgs)\Z)""",
    re.I | re.X,
)
# A dot separates the levels of Maildir++.
_UNSAFE_IN_MAILDIR = re.compile(r"[\x00-\x1f\x7f/\\.]|%(?=[0-9a-f]{2})|^~", re.I)


def to_file_name(name: str) -> str:
    """Return a safe directory name for a folder."""
    return _UNSAFE.sub(_percent_encode, name)


def from_file_name(file_name: str) -> str:
    """Reverse `to_file_name`. A name that it cannot have produced, such as `a%20b`, stays unchanged."""
    name = unquote(file_name)
    return name if to_file_name(name) == file_name else file_name


def to_maildir_name(name: str, *, top_level: bool) -> str:
    """Return one level of a Maildir++ directory name."""
    escaped = _UNSAFE_IN_MAILDIR.sub(_percent_encode, name)
    if top_level and name.lower() == "inbox":  # IMAP servers show the root under this name and would hide the subfolder.
        escaped = re.sub("^.", _percent_encode, escaped)
    return encode_imap(escaped)


def from_maildir_name(level: str) -> str:
    """Reverse `to_maildir_name`, and the escapes of Dovecot's listescape plugin."""
    decoded = decode_imap(level)
    name = unquote(decoded)
    if to_maildir_name(name, top_level=True) == level:
        return name
    return re.sub(r"\\(2e|2f|5c|7e)", lambda match: chr(int(match[1], 16)), decoded)


def encode_imap(name: str) -> str:
    """Encode a name in IMAP's modified UTF-7 (RFC 3501, section 5.1.3)."""

    def encode(match: re.Match[str]) -> str:
        return "&" + base64.b64encode(match[0].encode("utf-16-be"), b"+,").decode().rstrip("=") + "-"

    return re.sub(r"[^ -~]+", encode, name.replace("&", "&-"))


def decode_imap(name: str) -> str:
    """Decode modified UTF-7. A name that is not valid in it, such as `R&D-2009`, stays unchanged."""

    def decode(match: re.Match[str]) -> str:
        return base64.b64decode(match[1] + "==", b"+,").decode("utf-16-be") or "&"

    try:
        decoded = re.sub(r"&([A-Za-z0-9+,]*)-", decode, name)
    except ValueError:
        return name
    # Courier also encodes dots and slashes, which the RFC forbids.
    return decoded if encode_imap(decoded) == name.replace("&AC4-", ".").replace("&AC8-", "/") else name


def _percent_encode(match: re.Match[str]) -> str:
    return f"%{ord(match[0]):02X}"
