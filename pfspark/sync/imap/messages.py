"""Messages as IMAP transfers them."""

from __future__ import annotations

import hashlib
import re
from codecs import BOM_UTF8
from collections.abc import Iterable
from datetime import datetime
from typing import NamedTuple

from pfspark.mail import writing
from pfspark.mail.delivery import FLAGS, Delivery
from pfspark.mail.maildir_names import from_atom, to_atom
from pfspark.mail.mbox import message_bytes

_SYSTEM_FLAGS = {f"\\{flag}".encode(): flag for flag in FLAGS}
_HEADER_END = re.compile(rb"\n\r?\n")
_MESSAGE_ID = re.compile(rb"^message-id:\s*(\S+)", re.I | re.M)
BY_MESSAGE_ID = "id:"
"""Starts a stamp that survives a server's changes to the message."""


class Fetched(NamedTuple):
    """A message from the server. If `raw` is None, `problem` gives the cause, and `stamp` is its `size_stamp` or None."""

    uid: int
    raw: bytes | None
    delivery: Delivery = Delivery()
    stamp: str | None = None
    problem: str | None = None
    is_unreadable: bool = False
    """Whether the server failed to return it. Otherwise the `problem` lasts."""


class Outgoing(NamedTuple):
    """A message to append."""

    content: bytes
    flags: list[str]
    received_at: datetime


def size_stamp(size: int | None, received_at: datetime | None) -> str:
    """Return a value that tells a message from another one under the same UID, without reading it."""
    return f"{size}@{received_at and int(received_at.timestamp())}"


def stamp_of(size: int | None, received_at: datetime | None, content: bytes) -> str:
    r"""Return a stamp by Message-ID if the message or its header has one, because some servers report changing sizes.

    >>> stamp_of(9, None, b"Message-Id:\r\n <1@example.org>\r\n"), stamp_of(9, None, b"\r\n\r\nMessage-ID: <1@example.org>")
    ('id:c0723f335f036784@None', '9@None')
    """
    end = _HEADER_END.search(content)
    if not (found := _MESSAGE_ID.search(content, 0, end.start() if end else len(content))):
        return size_stamp(size, received_at)
    return f"{BY_MESSAGE_ID}{hashlib.sha256(found[1]).hexdigest()[:16]}@{arrival_of(size_stamp(size, received_at))}"


def arrival_of(stamp: str) -> str:
    """Return the part of a stamp that a move keeps and that needs no access to the message."""
    return stamp.rpartition("@")[2]


def delivery_of(received_at: datetime | None, flags: Iterable[bytes | int]) -> Delivery:
    """Convert INTERNALDATE and FLAGS. The client library returns a keyword that consists of digits as a number."""
    atoms = [flag if isinstance(flag, bytes) else b"%d" % flag for flag in flags]
    system = frozenset(_SYSTEM_FLAGS[atom.lower()] for atom in atoms if atom.lower() in _SYSTEM_FLAGS)
    return Delivery(received_at, system, tuple(from_atom(atom) for atom in atoms if not atom.startswith(b"\\")))


def outgoing(message: writing.Message, posted_at: datetime) -> Outgoing:
    """Prepare an item for APPEND. Without another time it arrives when it was posted, so that all servers agree."""
    delivery = message.full_delivery()
    content = message_bytes(message.raw, message.envelope).removeprefix(BOM_UTF8)
    # IMAPClient refuses NUL, and turns a bare CR into a line break. Unlike that, these changes keep the mail's identity.
    content = content.replace(b"\r", b"" if b"\n" in content else b"\n")
    content = content.replace(b"\n", b"\r\n").replace(b"\0", b"\x80")
    keywords = [to_atom(keyword).decode() for keyword in delivery.keywords if keyword]
    return Outgoing(
        content, [f"\\{flag.title()}" for flag in sorted(delivery.flags)] + keywords, delivery.received_at or posted_at
    )
