"""Replicate the drop of a table, once an administrator has approved it. No table is ever dropped for a user."""

from __future__ import annotations

import uuid

from pfspark.rules.change_sets import START
from pfspark.sync.table.change_sets import batches, rewriting
from pfspark.sync.table.change_sets.generations import Generation
from pfspark.sync.table.change_sets.manifests import Manifest, format_for
from pfspark.sync.table.life.observation import Observation
from pfspark.sync.table.life.reseeding import next_generation


def announce_drop(observed: Observation) -> Generation:
    """Tell the other sites that the table was dropped here, and return the generation that says so.

    The announcement is a reseed without rows that is flagged as a drop. The replicated data that the dropped table had applied is
    deleted from the folder with it.
    """
    state = observed.state
    assert state is not None and state.table.commit is not None
    generation = next_generation(observed).model_copy(update={"is_dropped": True})
    # The founder's first change set, which is empty.
    manifest = Manifest(
        format=format_for(state.table.key, generation, state.table.listed),
        id=uuid.uuid4().hex,
        writer=generation.founder,
        previous=START,
        number=0,
        versions=0,
        key=state.table.key,
        columns=state.table.columns,
        source=observed.request.source_of(state.table.table_id),
        commit=state.table.commit,
        generation=generation,
        listed=state.table.listed,
    )
    listing = observed.listing.at_least(generation)
    obsolete, no_versions = rewriting.obsolete_sets(listing, generation.founder), observed.lookup.evaluator.spark.range(0)
    rewriting.post_instead(observed.request.store, listing, [batches.posts(no_versions, manifest)], obsolete)
    return generation


def retire(observed: Observation, drop: Generation) -> None:
    """End the replication of the table at this site after a `drop` at any site. The table itself is left as it is.

    Its records are replaced with one state that only identifies the table. A later pass therefore does not mistake it for a new
    table, and send its rows again.
    """
    last, table = observed.state, observed.table
    assert last is not None
    retired = last.retired(drop, incarnation=observed.incarnation, after_step=observed.records.states[0].step)
    if table:
        retired = retired.at_latest_commit(table)
    observed.records.append(retired)
    observed.records.remove_obsolete(retired)
