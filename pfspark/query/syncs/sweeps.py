"""What a sync's health remembers about its sweeps, which remove superseded rows from the lake. See `sync.replicate.sweep`."""

from __future__ import annotations

from collections.abc import Iterator
from datetime import datetime, timedelta

from pydantic import BaseModel


class Removal(BaseModel, frozen=True):
    """Batches that have left a table's folder, and whose bodies maintenance has yet to remove from the lake's files.

    Attributes:
        since: The earliest time at which their values can have been superseded.
        at: The time from which maintenance may delete the bodies, apart from their retention.
        round: The lake's round when they had left. A body stays until the peers have read the round that has posted it.
        is_unread: Whether some peer had yet to read that round when this was last checked.
    """

    since: datetime
    at: datetime
    round: int
    is_unread: bool = False


class Postponement(BaseModel, frozen=True):
    """The `sites` whose earlier release keeps the keys of deleted rows from being erased, and `since` when these may wait."""

    sites: list[str]
    since: datetime


class SweptTable(BaseModel, frozen=True):
    """What the sweeps have found in one table's folder.

    Attributes:
        at: The time of the last sweep that has succeeded.
        listing: A digest of the change sets that it has left, and `deleted` one of the batches that were gone by then.
        awaited: The change sets that it could not rewrite, or has left to their keeper. Each has the earliest time at which its
            values can have been superseded.
        folder: The ID of the folder, unless that is gone. If it is a temporary one, the next sweep replaces it.
        superseded: The other folders that the table has had, by ID. Each has the same time as an awaited change set.
        postponement: Why the keys of its deleted rows are not erased yet.
        is_abandoned: Whether the folder has rows, although no site replicates the table.
        failure: Why a later sweep has failed.
    """

    at: datetime
    listing: str = ""
    deleted: str = ""
    awaited: dict[str, datetime] = {}
    removals: list[Removal] = []
    folder: str | None = None
    superseded: dict[str, datetime] = {}
    postponement: Postponement | None = None
    is_abandoned: bool = False
    failure: str | None = None

    def starts(self) -> Iterator[datetime]:
        """Yield each time from which the limit counts for some values that may still be in the lake."""
        yield from (*self.awaited.values(), *self.superseded.values(), *(each.since for each in self.removals))
        if self.postponement:
            yield self.postponement.since


class Overdue(BaseModel, frozen=True):
    """The reason why a table's deleted values stay longer than allowed, and `since` when that is known."""

    since: datetime
    problem: str


class Sweeps(BaseModel, frozen=True):
    """The sweeps of a schema.

    Attributes:
        due_at: The time of the next one, and `at` that of the last one or of the first call.
        limit_s: The limit of the erasure in seconds during the last one, if there was one.
        round: The round up to which the sweeps have looked for batches in folders that no call has seen.
        by_table: The tables that need watching, by their names in lower case.
        overdue: The tables whose erasure is overdue, or cannot be in time.
        knows_erased_keys: Whether the release that has last run the sync can read them. An earlier one drops this field.
    """

    due_at: datetime
    at: datetime | None = None
    limit_s: int | None = None
    round: int = 0
    by_table: dict[str, SweptTable] = {}
    overdue: dict[str, Overdue] = {}
    knows_erased_keys: bool = False

    def is_waiting(self, now: datetime) -> bool:
        """Return whether there is nothing to sweep or check before the next sweep, unless the limit has changed."""
        is_watched = bool(self.overdue) or any(each.is_unread for table in self.by_table.values() for each in table.removals)
        limit = timedelta(seconds=self.limit_s) if self.limit_s else timedelta.max
        is_late = any(now - each > limit for table in self.by_table.values() for each in table.starts())
        is_early = self.at is not None and self.at <= now < self.due_at
        return is_early and self.knows_erased_keys and not (is_watched or is_late)
