"""Derive what `pfspark syncs list` shows about a table from the result of a pass.

The *facts* are for display: the row and conflict counts, the key, the time of the last pass that had work, and since when the
table is behind the other sites. The state keeps running counts.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from datetime import datetime
from typing import NamedTuple

from pfspark.query.syncs.sync_health import TableFacts, TableSum
from pfspark.rules.row_decisions import Wait
from pfspark.storage.rounds.cursors import from_micros
from pfspark.sync.records import digest
from pfspark.sync.table.change_sets import stubs
from pfspark.sync.table.change_sets.listing import Listing
from pfspark.sync.table.change_sets.manifests import Manifest
from pfspark.sync.table.planning.plan import Plan
from pfspark.sync.table.state.pass_state import State


def facts_after(plan: Plan, state: State, earlier: TableFacts, posted: Sequence[Manifest] = ()) -> TableFacts:
    """Return the facts to show after a pass that has left `state`, and has `posted` these change sets of stubs.

    They equal the `earlier` ones if the pass has found nothing new, so that an idle pass has nothing to commit.
    """
    observed, tally = plan.observed, state.tally
    has_worked = state is not observed.state or earlier.passed_at is None  # an idle pass keeps the very state that it has read
    keeps_name = not has_worked and earlier.key is not None  # jobs may spell it differently
    # A table that only sends never learns that a conflict has ended, so the other sites must report it. Its `round` is None,
    # because no pass has received for it.
    only_sends = not plan.may_write and earlier.round is None
    lag = _lag(plan, state, earlier, has_worked=has_worked)
    stub_sets, stub_count = _stubs(observed.listing, posted, earlier)
    conflicts = None if tally.conflicts and only_sends else tally.conflicts
    return TableFacts(
        pair=earlier.pair,
        name=earlier.name if keeps_name else observed.request.name.shown,
        key=[each.name for each in state.table.table_schema if each.name.lower() in state.table.key],
        local_columns=state.table.detail.local_columns if state.table.detail else earlier.local_columns,
        passed_at=from_micros(state.pass_step) if has_worked else earlier.passed_at,
        rows=tally.rows if tally.table_rows is None else tally.table_rows,
        conflicts=(conflicts or 0) + stub_count if stub_count else conflicts,
        stubs=stub_count,
        stub_sets=stub_sets,
        sum=_sum(plan, state),
        folder=lag.folder,
        arrived=lag.arrived,
        round=lag.round,
        behind_since=lag.behind_since,
        can_be_awaited=True,
        checksum=earlier.checksum,
        verified_at=earlier.verified_at,
        unequal_basis=earlier.unequal_basis,
        differences=earlier.differences,
    )


def _stubs(listing: Listing, posted: Sequence[Manifest], earlier: TableFacts) -> tuple[str, int]:
    """Return a digest of the change sets that have stubs, and the number of these. They are counted only if it has changed."""
    ids = sorted(each.id for each in (*stubs.complete_sets(listing), *posted))
    stub_sets = digest(ids) if ids else ""
    is_counted = stub_sets == earlier.stub_sets
    return stub_sets, earlier.stubs if is_counted else stubs.count(listing) + sum(each.versions for each in posted)


class _Lag(NamedTuple):
    """The `TableFacts` that say how far the table has come in its folder.

    Attributes:
        folder: The ID of that folder.
        arrived: A digest of the change sets of other stores that the pass has seen.
        round: The round up to which the table has the lake's changes, or None if the sync does not write it.
        behind_since: The time of the oldest change that it lacks all the same, or None if it lacks none.
    """

    folder: str
    arrived: str
    round: int | None
    behind_since: datetime | None


def _lag(plan: Plan, state: State, earlier: TableFacts, *, has_worked: bool) -> _Lag:
    """Return how far the table is behind. The `earlier` values stay, unless the pass may write and has had work or arrivals."""
    listing, snapshot = plan.observed.listing, plan.observed.lookup.snapshot
    of_others = (each for each in (*listing.all_sets, *listing.stub_sets) if each.manifest.store != listing.folder.store)
    arrived = digest([(each.manifest.id, each.is_complete) for each in of_others])
    if not (plan.may_write and (has_worked or arrived != earlier.arrived)):
        return _Lag(listing.folder.id if has_worked else earlier.folder, earlier.arrived, earlier.round, earlier.behind_since)
    # The table is behind by the received changes that cannot be applied yet, and by the keys that wait to be written.
    behind = _commit_times(plan.arrivals.waiting)
    if state.summary.row_notices and state.tally.waiting.get(Wait.WRITE):  # no record says which change set a key is from
        behind += [earlier.behind_since] if earlier.behind_since else _commit_times(plan.arrivals.ready)
    assert snapshot is not None
    return _Lag(listing.folder.id, arrived, snapshot.row.round, min(behind, default=None))


def _sum(plan: Plan, state: State) -> TableSum | None:
    """Return the table's checksum and the position that it belongs to, by which other sites check that their tables are equal.

    The position (`applied`) is empty, which prevents a comparison, while tables may rightly differ: this one lacks the successors
    of pruned rows, or a waiting row has yet to be composed of versions with different columns.
    """
    if (checksum := state.tally.checksum) is None:
        return None
    is_comparable = not (state.folder.superseding or (state.tally.has_waiting_keys and plan.has_mixed_columns))
    applied = state.folder.applied if is_comparable and state.folder.cursors else ""
    return TableSum(applied=applied, rows=checksum.rows, hashes=f"{checksum.hashes % 2**64:016x}", writer=state.folder.writer)


def _commit_times(manifests: Iterable[Manifest]) -> list[datetime]:
    """Return the time of the source table's commit for each set of changes that these manifests describe."""
    return [from_micros(each.commit.micros) for each in manifests]
