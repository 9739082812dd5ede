"""What `maintain` has proved about the bodies of deleted batches. Other rounds of maintenance prove nothing.

A body leaves the lake in two steps: a purge takes it out of the current files of `content`, and a later VACUUM deletes the former
ones. Each run records the steps that it has completed in the `cursors` column of its round. The entries are system times, so they
stay true when later rounds carry them on.
"""

from __future__ import annotations

from collections.abc import Mapping
from datetime import UTC, datetime, timedelta
from typing import NamedTuple

from pfspark.model.constants import MIN_TIME
from pfspark.model.units import MAX_AHEAD, time_before
from pfspark.storage.recovery import log_files
from pfspark.storage.rounds import ledger_queries
from pfspark.storage.rounds.cursors import from_micros, to_micros
from pfspark.storage.tables import Tables

PURGED_BEFORE, PURGED_AT = "batches_purged_before", "batches_purged_at"
"""The batches that were deleted before the first time have been in no current file since the second."""
VACUUMED_BEFORE = "content_vacuumed_before"
"""The files that were replaced before this time are deleted."""
SKIPPED = "content_steps_skipped"
"""1 if the catalog has refused a statement of the last run, and otherwise 0."""


class Evidence(NamedTuple):
    """Up to when deleted batches have left a lake's files, and what keeps later ones there.

    Attributes:
        erased_before: No file has a batch that was deleted before this time, unless a peer had yet to pull it.
        set_aside: The directory in which a repair has left files of `content`, if it has any.
        misdated: The latest time of a maintenance, if that is in the future.
        is_refused: Whether the catalog has refused a statement of the last run.
    """

    erased_before: datetime
    set_aside: str | None
    misdated: datetime | None
    is_refused: bool


def of_purge(deleted_before: datetime) -> dict[str, int]:
    """Return the entries for a purge that has just ended, and has covered the batches that were `deleted_before` a time."""
    return {PURGED_BEFORE: to_micros(deleted_before), PURGED_AT: to_micros(datetime.now(UTC))}


def of_vacuum(tables: Tables, began: datetime) -> dict[str, int]:
    """Return the entries for a VACUUM of `content` that `began` at a time or later."""
    interval = tables.log.properties("content").get("delta.deletedFileRetentionDuration", "1 week")
    retention = log_files.parse_interval(interval)
    return {VACUUMED_BEFORE: to_micros(time_before(began, timedelta.max if retention is None else retention))}


def of_catalog(tables: Tables) -> dict[str, int]:
    """Return the entries for a VACUUM that the history of `content` shows since the last round of maintenance, if any."""
    if not (rounds := ledger_queries.maintenance_rounds(tables)):
        return {}
    commits = sorted(tables.log.commits("content", rounds[-1].versions["content"]), key=lambda each: each["version"])
    operations = (each["operation"] for each in commits)
    has_ended = "VACUUM START" in operations and "VACUUM END" in operations  # the second search continues after the first
    return of_vacuum(tables, rounds[-1].began) if has_ended else {}


def read(tables: Tables, now: datetime) -> Evidence:
    """Return what the ledger and the lake's directory show."""
    rounds, set_aside = ledger_queries.maintenance_rounds(tables), tables.files.set_aside_bodies()
    past = (each for each in rounds if each.ended <= now + MAX_AHEAD)
    vacuumed_before = max((_time(each.cursors, VACUUMED_BEFORE) for each in past), default=MIN_TIME)
    erased_before = latest = MIN_TIME
    for each in rounds:
        # An earlier run has replaced files with the same bodies. Delta keeps them by its clock, even if that was ahead.
        if not set_aside and max(latest, _time(each.cursors, PURGED_AT)) <= vacuumed_before:
            erased_before = max(erased_before, _time(each.cursors, PURGED_BEFORE))
        latest = max(latest, each.ended)
    is_refused = bool(rounds and rounds[-1].cursors.get(SKIPPED))
    return Evidence(erased_before, set_aside, latest if latest > now + MAX_AHEAD else None, is_refused)


def _time(entries: Mapping[str, int], key: str) -> datetime:
    return from_micros(entries[key]) if key in entries else MIN_TIME
