"""Move a pass into the folder's latest generation: start one for a reseed, or leave one that another site has replaced."""

from __future__ import annotations

from dataclasses import replace

from pfspark.errors import UsageError
from pfspark.rules import row_checks, row_decisions
from pfspark.sync.table import generations, refusals
from pfspark.sync.table.steps.observation import Observation


def enter_generation(observed: Observation) -> Observation:
    """Return the observation as the pass treats it. The records of an earlier generation no longer count.

    Raises:
        UsageError: If the table to reseed from does not exist.
        RefusedError: If the table to replace was dropped.
    """
    options, state = observed.request.options, observed.state
    if options.reseed:
        return _start_generation(observed)
    if options.reset or (state and state.generation == observed.listing.generation):
        return observed
    if state:
        refusals.require_table(observed.request, observed.table)
    forgotten = replace(observed, progress=replace(observed.progress, state=None), former_state=state)
    return replace(forgotten, table=None, outdated_table=observed.table) if _is_outdated(observed) else forgotten


def _is_outdated(observed: Observation) -> bool:
    """Return whether the table has the rows of an earlier generation. Sending them would bring back what a reseed has removed."""
    request, table, listing = observed.request, observed.table, observed.listing
    if table is None or listing.generation is None:
        return False
    markers = [each.marker for each in table.history.commits if (each.marker or "").startswith(request.marker_prefix)]
    sent_in = [each.manifest.generation for each in listing.all_sets if each.manifest.source == observed.source]
    if listing.generation in sent_in or any(request.is_own_marker(each, listing.generation) for each in markers):
        return False
    # A store that has lost its records cannot tell a new table from one that it had only paired.
    return bool(observed.state or markers or sent_in or observed.incarnation > 1)


def _start_generation(observed: Observation) -> Observation:
    request, listing, state = observed.request, observed.listing, observed.state
    if observed.table is None:
        raise UsageError(f"Table {request.name.shown} does not exist. Create it with the rows that --reseed is to send.")
    generation = generations.next_generation(
        request.store.name, listing.generation, state.generation if state else None, _applied_versions(observed)
    )
    known_keys = [*([state.key] if state else []), *(each.manifest.key for each in reversed(listing.sets))]
    return replace(
        observed,
        request=replace(request, key=request.key or next(iter(known_keys), ())),
        progress=replace(observed.progress, state=None),
        listing=listing.at_least(generation),
        former_state=state,
    )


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
