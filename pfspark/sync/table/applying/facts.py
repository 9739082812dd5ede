"""Derive what `pfspark syncs list` shows about a table from the result of a pass.

The *facts* are for display: the row and conflict counts, the key, the time of the last pass that had work, and since when the
table is behind the other sites. The state keeps running counts.
"""

from __future__ import annotations

from collections.abc import Iterable
from datetime import datetime

from pfspark.query.syncs.sync_health import TableFacts, TableSum
from pfspark.rules.row_decisions import Wait
from pfspark.storage.rounds.cursors import from_micros
from pfspark.sync.records import digest
from pfspark.sync.table.change_sets.manifests import Manifest
from pfspark.sync.table.planning.plan import Plan
from pfspark.sync.table.state.pass_state import State


def facts_after(plan: Plan, state: State, earlier: TableFacts) -> TableFacts:
    """Return the facts to show after a pass that has left `state`.

    They equal the `earlier` ones if the pass has found nothing new, so that an idle pass has nothing to commit.
    """
    observed, tally = plan.observed, state.tally
    rows = tally.rows if tally.table_rows is None else tally.table_rows
    # A table that only sends never learns that a conflict has ended, so the other sites must report it.
    conflicts = None if tally.conflicts and not plan.may_write and earlier.round is None else tally.conflicts
    counts = {"rows": rows, "conflicts": conflicts, "sum": _sum(plan, state)}
    facts = earlier.model_copy(update=counts | {"is_dropped": False, "can_be_awaited": True})
    # A pass that finds nothing to do returns the very state object that it has observed.
    if has_worked := state is not observed.state or facts.passed_at is None:
        facts = facts.model_copy(update={"passed_at": from_micros(state.step)})
    if has_worked or facts.key is None:  # jobs may spell the name differently, which must not make an idle pass commit
        key = [each.name for each in state.table_schema if each.name.lower() in state.key]
        facts = facts.model_copy(update={"name": observed.request.name.shown, "key": key})
    if not plan.may_write:
        return facts.model_copy(update={"folder": observed.listing.folder.id}) if has_worked else facts
    listing, snapshot = observed.listing, observed.lookup.snapshot
    assert snapshot is not None
    # `arrived` changes whenever changes from another site arrive, or become complete.
    arrived = digest(
        [(each.manifest.id, each.is_complete) for each in listing.all_sets if each.manifest.store != listing.folder.store]
    )
    if facts.arrived == arrived and not has_worked:
        return facts
    # The table is behind by the received changes that cannot be applied yet, and by the keys that wait to be written.
    behind = _commit_times(plan.arrivals.waiting)
    if state.notices and tally.waiting.get(Wait.WRITE):  # the records do not say which change set each of these keys is from
        behind += [earlier.behind_since] if earlier.behind_since else _commit_times(plan.arrivals.ready)
    position = {"arrived": arrived, "folder": listing.folder.id, "round": snapshot.row.round}
    return facts.model_copy(update=position | {"behind_since": min(behind, default=None)})


def _sum(plan: Plan, state: State) -> TableSum | None:
    """Return what the other sites compare their tables with.

    Two tables may differ for a while if one lacks the successors of pruned rows, or has yet to compose a row of several versions.
    """
    if (checksum := state.tally.checksum) is None:
        return None
    is_comparable = not (state.superseding or (state.tally.has_waiting_keys and plan.has_mixed_columns))
    applied = state.applied if is_comparable and state.cursors else ""
    return TableSum(applied=applied, rows=checksum.rows, hashes=f"{checksum.hashes % 2**64:016x}", writer=state.writer)


def _commit_times(manifests: Iterable[Manifest]) -> list[datetime]:
    """Return the time of the source table's commit for each set of changes that these manifests describe."""
    return [from_micros(each.commit.micros) for each in manifests]
