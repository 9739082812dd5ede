"""The state that a mailbox keeps beside a message, and the item properties that store it."""

from __future__ import annotations

import json
from collections.abc import Mapping
from contextlib import suppress
from datetime import UTC, datetime
from typing import NamedTuple

FLAGS = ("answered", "draft", "flagged", "seen")
PROPERTIES = ("received", "flags", "keywords")
TIME_FORMAT = "%Y-%m-%dT%H:%M:%SZ"


class Delivery(NamedTuple):
    """When a message arrived and how it is marked.

    Attributes:
        received_at: The arrival time, with a time zone.
        flags: Some of `FLAGS`.
        keywords: Keywords, labels or Outlook categories.
    """

    received_at: datetime | None = None
    flags: frozenset[str] = frozenset()
    keywords: tuple[str, ...] = ()

    def encoded(self) -> tuple[str | None, str | None, str | None]:
        """Return the values of `PROPERTIES`. Keywords are a JSON array, because they can contain any separator."""
        return (
            self.received_at.astimezone(UTC).strftime(TIME_FORMAT) if self.received_at else None,
            " ".join(sorted(self.flags)) or None,
            json.dumps(self.keywords, ensure_ascii=False) if self.keywords else None,
        )

    @classmethod
    def of(cls, properties: Mapping[str, str | None]) -> Delivery:
        """Read an item's properties. Users can set any text under these names; a value in another format does not count."""
        received, flags, keywords = (properties.get(name) or "" for name in PROPERTIES)
        received_at, names = None, None
        with suppress(ValueError):
            received_at = datetime.strptime(received, TIME_FORMAT).replace(tzinfo=UTC)
        with suppress(ValueError, RecursionError):
            names = json.loads(keywords)
        listed = tuple(name for name in names if isinstance(name, str)) if isinstance(names, list) else ()
        return cls(received_at, frozenset(flags.split()).intersection(FLAGS), listed)
