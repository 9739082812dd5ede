"""Messages as IMAP transfers them."""

from __future__ import annotations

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
_BARE_LF = re.compile(rb"(?<!\r)\n")


class Fetched(NamedTuple):
    """A message from the server. If `raw` is None, `problem` gives the cause."""

    uid: int
    raw: bytes | None
    delivery: Delivery = Delivery()
    stamp: str | None = None
    problem: str | None = None


class Outgoing(NamedTuple):
    """A message to append."""

    content: bytes
    flags: list[str]
    received_at: datetime


def stamp_of(size: int | None, received_at: datetime | None) -> str:
    """Return a value that tells a message from another one under the same UID, without reading its body."""
    return f"{size}@{received_at and int(received_at.timestamp())}"


def delivery_of(received_at: datetime | None, flags: Iterable[bytes | int]) -> Delivery:
    """Convert INTERNALDATE and FLAGS. The client library returns a keyword that consists of digits as a number."""
    atoms = [flag if isinstance(flag, bytes) else b"%d" % flag for flag in flags]
    system = frozenset(_SYSTEM_FLAGS[atom.lower()] for atom in atoms if atom.lower() in _SYSTEM_FLAGS)
    return Delivery(received_at, system, tuple(from_atom(atom) for atom in atoms if not atom.startswith(b"\\")))


def outgoing(message: writing.Message, posted_at: datetime) -> Outgoing:
    """Prepare an item for APPEND. Without another time it arrives when it was posted, so that all servers agree."""
    delivery = message.full_delivery()
    content = message_bytes(message.raw, message.envelope).removeprefix(BOM_UTF8)
    content = _BARE_LF.sub(b"\r\n", content) if b"\n" in content else content.replace(b"\r", b"\r\n")
    keywords = [to_atom(keyword).decode() for keyword in delivery.keywords if keyword]
    return Outgoing(
        content, [f"\\{flag.title()}" for flag in sorted(delivery.flags)] + keywords, delivery.received_at or posted_at
    )
