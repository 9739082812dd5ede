"""IDs of resubmitted edits: `ID~N` after a refusal or a loss, and `again:ID` when a restore ingests the edit again."""

from __future__ import annotations

import re
from typing import NamedTuple

from pfspark.errors import UsageError
from pfspark.model.constants import REINGESTED_PREFIX

REINGESTED_PATTERN, RETRY_PATTERN = f"^({REINGESTED_PREFIX})+", "~[0-9]+$"


class Submissions(NamedTuple):
    """The submission history of an edit.

    Attributes:
        attempts: The number of submissions.
        is_effective: Whether any submission was neither refused nor lost.
    """

    attempts: int
    is_effective: bool


NOT_SUBMITTED = Submissions(0, False)
SYNC_DELETION_PREFIX = "sync-delete:"
"""Starts the ID of an edit with which a sync deletes an item."""
APPROVED_TAG = ":approved"
"""Follows the random part of that ID if an administrator has approved the deletion, so that no other site holds it again."""


def check_unreserved(edit_id: str) -> None:
    """Raise UsageError if an ID has the prefix or suffix that is reserved for resubmitted edits."""
    if reserved := re.search(f"{REINGESTED_PATTERN}|{RETRY_PATTERN}", edit_id):
        raise UsageError(
            f"Invalid edit_id {edit_id!r}. Use an ID without {reserved[0]!r}, which is reserved for resubmitted edits."
        )


def strip_reingested(edit_id: str) -> str:
    """Strip the `again:` prefix that a restore adds when it submits a lost edit again."""
    return re.sub(REINGESTED_PATTERN, "", edit_id)


def original_id(edit_id: str) -> str:
    """Strip the prefix and suffix that mark a resubmitted edit."""
    return re.sub(RETRY_PATTERN, "", strip_reingested(edit_id))


def next_id(original: str, attempts: int) -> str:
    """Return the ID for an edit that was already submitted `attempts` times."""
    return f"{original}~{attempts + 1}" if attempts else original
