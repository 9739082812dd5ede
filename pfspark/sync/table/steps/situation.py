"""Classify the situation of a pass, and find out which versions the table has sent before."""

from __future__ import annotations

import secrets
from collections.abc import Sequence
from dataclasses import dataclass

from pfspark.rules.change_sets import START
from pfspark.rules.row_decisions import Situation
from pfspark.sync.records import digest
from pfspark.sync.table import refusals
from pfspark.sync.table.history import LoggedCommit
from pfspark.sync.table.manifests import Manifest
from pfspark.sync.table.steps.observation import Observation

NUMBERS_PER_COMMIT = 1 << 16
"""A version's number is that of its commit, times this. A restored lake that sends a row again therefore repeats a version,
instead of making a newer one. The numbers in between are for passes that send rows which an earlier pass has held back."""


@dataclass(frozen=True)
class Writer:
    """The table as a sender of versions.

    Attributes:
        label: The `Manifest.writer` of its change sets.
        source: Their `Manifest.source`.
        change_sets: Its complete change sets in the folder.
        previous: The number up to which the folder has all its versions.
        floor: The highest number that it is known to have used.
        number: The number of the change set that this pass may send.
    """

    label: str
    source: str
    change_sets: Sequence[Manifest]
    previous: int
    floor: int
    number: int


@dataclass(frozen=True)
class Classification:
    """The situation of a pass. `unrecorded_write` is the sync's last commit to the table, if the records know nothing of it."""

    situation: Situation
    writer: Writer
    unrecorded_write: LoggedCommit | None


def classify(observed: Observation) -> Classification:
    """Return the situation. Raise RefusedError if the table is not the one that the records describe."""
    if state := observed.state:
        table = refusals.require_same_table(observed.request, observed.table, state)
        refusals.require_all_columns(table, state, observed.new_commits)
    writer, unrecorded_write = _writer(observed), _unrecorded_write(observed)
    if observed.request.options.reset:
        situation = Situation.RESET
    elif observed.request.options.pulls and writer.previous < writer.floor:
        situation = Situation.RESEND
    elif unrecorded_write or _are_records_outdated(observed, writer):
        situation = Situation.RECOVERY
    else:
        situation = Situation.ROUTINE if state else Situation.FIRST
    return Classification(situation, writer, unrecorded_write)


def _are_records_outdated(observed: Observation, writer: Writer) -> bool:
    """Return whether the records may lack something that the table has sent or received."""
    if (state := observed.state) is None:
        return bool(writer.change_sets)
    is_write_in_doubt = observed.progress.abandoned is not None and not observed.has_all_commits
    return is_write_in_doubt or state.incarnation != observed.incarnation or state.writer != writer.label


def _unrecorded_write(observed: Observation) -> LoggedCommit | None:
    commits = () if observed.request.options.reset else observed.user_commits
    return next((each for each in commits if (each.marker or "").startswith(observed.request.marker_prefix)), None)


def _writer(observed: Observation) -> Writer:
    request, table = observed.request, observed.table
    source = digest(request.pair, table and table.id)
    label = _earlier_label(observed, source) or f"{request.store.name}~{secrets.randbits(48)}"
    own = [each for each in observed.listing.sets if each.manifest.writer == label]
    floor = max((observed.cursors.get(label, START), *(each.manifest.number for each in own)))
    return Writer(
        label=label,
        source=source,
        change_sets=[each.manifest for each in own if each.is_complete],
        previous=max((each.manifest.number for each in own if each.is_linked), default=START),
        floor=floor,
        number=max(table.commit.version * NUMBERS_PER_COMMIT if table else 0, floor + 1),
    )


def _earlier_label(observed: Observation, source: str) -> str | None:
    """Return the label under which the table has sent versions, unless the folder has some that its history lacks."""
    if observed.table is None or observed.request.options.reset:
        return None
    listed = [each.manifest for each in observed.listing.sets]
    if observed.state:
        label: str | None = observed.state.writer
    else:
        label = next((each.writer for each in reversed(listed) if each.source == source), None)
    unrecorded = [each for each in listed if each.writer == label and each.follows(observed.cursors)]
    if not unrecorded:
        return label
    last = unrecorded[-1].commit
    return label if observed.table.with_history_from(last.version).history.may_have_had(last) else None
