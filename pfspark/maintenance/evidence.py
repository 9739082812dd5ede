"""What `maintain` has proved about the bodies of deleted batches. Other rounds of maintenance prove nothing.

A body leaves the lake in two steps: a purge takes it out of the current files of `content`, and a later VACUUM deletes the former
ones, which counts only once a listing lacks them. Each run records the steps that it has completed in the `cursors` column of its
round. The entries are system times, so they stay true when later rounds carry them on.

The keys of deleted rows take the same steps in the `KEY_TABLES`, and must leave the Delta logs of these tables too.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from datetime import UTC, datetime
from typing import NamedTuple

from pfspark.model.constants import MIN_TIME
from pfspark.model.units import MAX_AHEAD, counted, time_before
from pfspark.storage.delta import table_creation
from pfspark.storage.rounds import ledger_queries
from pfspark.storage.rounds.cursors import from_micros, to_micros
from pfspark.storage.tables import Tables

PURGED_BEFORE, PURGED_AT = "batches_purged_before", "batches_purged_at"
"""The batches that were deleted before the first time have been in no current file since the second."""
VACUUMED_BEFORE = "files_gone_before"
"""A listing has shown that the files which were replaced before this time are deleted."""
UNDELETED = "files_undeleted"
"""1 if the last run has listed a file that its VACUUM should have deleted, and otherwise 0."""
SKIPPED = "content_steps_skipped"
"""1 if the catalog has refused a statement of the last run, and otherwise 0."""


class Evidence(NamedTuple):
    """Up to when deleted batches have left a lake's files, and what keeps later ones there.

    Attributes:
        erased_before: No file has a batch that was deleted before this time, unless a peer had yet to pull it.
        set_aside: The directory in which a repair has left files with bodies or keys, if there is one.
        misdated: The latest time of a maintenance, if that is in the future.
        is_refused: Whether the catalog has refused a statement of the last run.
        has_undeleted_files: Whether the last run has listed a file that should be gone.
    """

    erased_before: datetime
    set_aside: str | None
    misdated: datetime | None
    is_refused: bool
    has_undeleted_files: bool


class Listed(NamedTuple):
    """What the listing of a table shows: the time before which replaced files are gone, and a phrase for any `undeleted` ones."""

    gone_before: datetime
    undeleted: str | None = None


def of_purge(deleted_before: datetime) -> dict[str, int]:
    """Return the entries for a purge that has just ended, and has covered the batches that were `deleted_before` a time."""
    return {PURGED_BEFORE: to_micros(deleted_before), PURGED_AT: to_micros(datetime.now(UTC))}


def list_table(tables: Tables, name: str, vacuum_began: datetime | None) -> Listed:
    """Find out what a VACUUM of a table has really deleted.

    Without `vacuum_began`, only the table's catalog may vacuum and list it. The history then shows how many files the catalog's
    last VACUUM has listed, and how many it has deleted.
    """
    if vacuum_began:
        files = tables.compactor.undeleted_files(name)
        undeleted = f"{counted(len(files), 'expired file')}, such as {files[0]}" if files else None
    elif logged := tables.compactor.last_vacuum(name):
        vacuum_began = datetime.now(UTC) - logged.age
        undeleted = counted(logged.undeleted, "expired file") if logged.undeleted else None
    else:
        return Listed(MIN_TIME)
    if undeleted:
        return Listed(MIN_TIME, undeleted)
    return Listed(time_before(vacuum_began, table_creation.file_retention(tables, name)))


def with_log(tables: Tables, name: str, listed: Listed) -> Listed:
    """Return the listing of a table whose log has keys. The files that this still describes do not count as gone."""
    if (age := tables.compactor.oldest_deletion(name)) is None:
        return listed
    return listed._replace(gone_before=min(listed.gone_before, time_before(datetime.now(UTC), age)))


def of_listings(listings: Collection[Listed]) -> dict[str, int]:
    """Return the entries for the listings of all tables that can have erased values."""
    gone_before = min(each.gone_before for each in listings)
    return {VACUUMED_BEFORE: to_micros(gone_before), UNDELETED: int(any(each.undeleted for each in listings))}


def read(tables: Tables, now: datetime) -> Evidence:
    """Return what the ledger and the lake's directory show."""
    rounds, set_aside = ledger_queries.maintenance_rounds(tables), tables.files.set_aside_values()
    past = (each for each in rounds if each.ended <= now + MAX_AHEAD)
    vacuumed_before = max((_time(each.cursors, VACUUMED_BEFORE) for each in past), default=MIN_TIME)
    erased_before = latest = MIN_TIME
    for each in rounds:
        # An earlier run has replaced files with the same bodies. Delta keeps them by its clock, even if that was ahead.
        if not set_aside and max(latest, _time(each.cursors, PURGED_AT)) <= vacuumed_before:
            erased_before = max(erased_before, _time(each.cursors, PURGED_BEFORE))
        latest = max(latest, each.ended)
    last, misdated = rounds[-1].cursors if rounds else {}, latest if latest > now + MAX_AHEAD else None
    return Evidence(erased_before, set_aside, misdated, bool(last.get(SKIPPED)), bool(last.get(UNDELETED)))


def _time(entries: Mapping[str, int], key: str) -> datetime:
    return from_micros(entries[key]) if key in entries else MIN_TIME
