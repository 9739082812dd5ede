"""The edit ID of imported and synchronized mail: `mail:FOLDER:IDENTITY:OCCURRENCE`.

Every import, sync and site derives the same ID for a message, so the message is posted once. Lakes store these IDs, and the
format must not change.

`FOLDER` is a name that all sites share, and may contain any character. `IDENTITY` (`mail.identity`) and `OCCURRENCE`, which
numbers the copies with one identity from 1, contain no colon. All functions take original IDs (`model.edit_ids.original_id`).
"""

from __future__ import annotations

from typing import NamedTuple

from pyspark.sql import Column
from pyspark.sql import functions as F

_KIND = "mail"
PREFIX = f"{_KIND}:"


class MailId(NamedTuple):
    """The fields of an ID. `occurrence` is text, because users may choose IDs of this form too."""

    folder: str
    identity: str
    occurrence: str


def build(folder: str, identity: str, occurrence: int) -> str:
    """Return the ID of a message."""
    return f"{folder_prefix(folder)}{identity}:{occurrence}"


def folder_prefix(folder: str) -> str:
    """Return the start of the IDs of a folder's mail."""
    return f"{PREFIX}{folder}:"


def parse(edit_id: str) -> MailId | None:
    """Return the fields of an ID, or None if it has another form."""
    fields = edit_id.removeprefix(PREFIX).rsplit(":", 2)
    return MailId(*fields) if edit_id.startswith(PREFIX) and len(fields) == len(MailId._fields) else None


def build_column(folder: str, identity: str, occurrence: str) -> Column:
    """Return the IDs of messages, given the names of three columns. See `build`."""
    return F.concat_ws(":", F.lit(_KIND), folder, identity, occurrence)


def folder_and_identity(edit_id: str) -> tuple[Column, Column]:
    """Return these fields of a column of IDs, whatever their occurrence. Both are empty for an ID of another form."""
    pattern = _pattern("[^:]+")
    return F.regexp_extract(edit_id, pattern, 1), F.regexp_extract(edit_id, pattern, 2)


def identity_and_occurrence(edit_id: str) -> tuple[Column, Column]:
    """Return these fields of a column of IDs. Both are null unless the occurrence is a number of at most nine digits.

    A sync calculates with occurrences, so it treats any other ID as that of an ordinary post.
    """
    pattern = _pattern("[0-9]{1,9}")
    return F.nullif(F.regexp_extract(edit_id, pattern, 2), F.lit("")), F.regexp_extract(edit_id, pattern, 3).try_cast("bigint")


def _pattern(occurrence: str) -> str:
    return rf"(?s)\A{PREFIX}(.*):([^:]+):({occurrence})\z"
