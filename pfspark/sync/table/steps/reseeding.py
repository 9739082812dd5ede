"""Move a pass into the folder's latest generation: start one for a reseed, or leave one that another site has replaced."""

from __future__ import annotations

from dataclasses import replace

from pfspark.errors import UsageError
from pfspark.rules import row_checks, row_decisions
from pfspark.sync.table import generations, refusals
from pfspark.sync.table.generations import Generation
from pfspark.sync.table.steps.observation import Observation


def enter_generation(observed: Observation) -> Observation:
    """Return the observation as the pass treats it. The records of an earlier generation no longer count.

    Raises:
        UsageError: If the table to reseed from does not exist.
        RefusedError: If the table to replace was dropped, or is not the one that this store has sent.
    """
    options, state = observed.request.options, observed.state
    if options.reseed:
        return _start_generation(observed)
    if options.reset or (state and state.generation == observed.listing.generation):
        return observed
    if state:
        refusals.require_table(observed.request, observed.table)
    elif _was_rebuilt_without_records(observed):
        raise refusals.other_table_error(observed.request, refusals.RECREATED)
    forgotten = replace(observed, progress=replace(observed.progress, state=None), former_state=state)
    return replace(forgotten, table=None, outdated_table=observed.table) if _is_outdated(observed) else forgotten


def _was_rebuilt_without_records(observed: Observation) -> bool:
    """Return whether a store that has lost its records has sent the rows of another table, and never synchronized this one."""
    request, table, listing = observed.request, observed.table, observed.listing
    if table is None or table.is_unwritten or observed.incarnation == 1:
        return False
    has_sent_rows = any(each.manifest.versions and each.manifest.store == request.store.name for each in listing.sets)
    is_source = any(each.manifest.source == observed.source for each in listing.all_sets)
    has_received = any((each.marker or "").startswith(request.marker_prefix) for each in table.history.commits)
    return has_sent_rows and not (is_source or has_received or is_unedited_copy(observed))


def _is_outdated(observed: Observation) -> bool:
    """Return whether the table has the rows of an earlier generation. Sending them would bring back what a reseed has removed."""
    request, table, listing = observed.request, observed.table, observed.listing
    if table is None or (table.is_unwritten and observed.state is None):
        return False
    if is_unedited_copy(observed) and observed.state is None and listing.complete:
        return True
    if listing.generation is None:
        return False
    markers = [each.marker for each in table.history.commits if (each.marker or "").startswith(request.marker_prefix)]
    sent_in = [each.manifest.generation for each in listing.all_sets if each.manifest.source == observed.source]
    if listing.generation in sent_in or any(request.is_own_marker(each, listing.generation) for each in markers):
        return False
    # A store that has lost its records cannot tell a new table from one that it had only paired.
    return bool(observed.state or markers or sent_in or observed.incarnation > 1)


def is_unedited_copy(observed: Observation) -> bool:
    """Return whether the table has only the rows of a superseded folder, whose writers send them to this one."""
    copied, table = observed.request.unedited_copy, observed.written_table
    return bool(copied and table and table.commit == copied)


def _start_generation(observed: Observation) -> Observation:
    request, listing, state = observed.request, observed.listing, observed.state
    if observed.table is None:
        raise UsageError(f"Table {request.name.shown} does not exist. Create it with the rows that --reseed is to send.")
    known_keys = [*([state.key] if state else []), *(each.manifest.key for each in reversed(listing.sets))]
    return replace(
        observed,
        request=replace(request, key=next(iter(known_keys), None) if request.key is None else request.key),
        progress=replace(observed.progress, state=None),
        listing=listing.at_least(next_generation(observed)),
        former_state=state,
    )


def next_generation(observed: Observation) -> Generation:
    """Return a generation that replaces the folder's with what the table has."""
    own = observed.state.generation if observed.state else None
    return generations.next_generation(observed.request.store.name, observed.listing.generation, own, _applied_versions(observed))


def _applied_versions(observed: Observation) -> dict[str, int]:
    """Return the number up to which the table has had the versions of each writer."""
    applied, evaluator = dict(observed.cursors), observed.lookup.evaluator
    if any(observed.tally.waiting.values()):
        records = row_decisions.current_records(observed.records.of_state(observed.state).node)
        for row in evaluator.collect(row_checks.first_unwritten(records)).to_pylist():
            applied[row["origin"]] = min(applied.get(row["origin"], 0), row["cn"] - 1)
    for each in sorted((each.manifest for each in observed.listing.all_sets), key=lambda each: each.number):
        if each.store == observed.request.store.name:  # these came from this table, or from the one that it has replaced
            applied[each.writer] = each.number
    return applied
