"""Replicate the drop of a table, once an administrator has approved it. No table is ever dropped for a user."""

from __future__ import annotations

import uuid

from pfspark.rules.change_sets import START
from pfspark.rules.row_decisions import Wait
from pfspark.spark.data.relation import Relation
from pfspark.sync.holds import HELD, Holds
from pfspark.sync.requests import Command
from pfspark.sync.table import compaction
from pfspark.sync.table.manifests import Manifest
from pfspark.sync.table.steps.observation import Observation
from pfspark.sync.table.steps.reseeding import next_generation


def review_drop(observed: Observation, holds: Holds) -> Command | None:
    """Return the verdict on the drop of a table that has records. Without one, hold it."""
    assert observed.state is not None
    evaluator, path = observed.lookup.evaluator, observed.request.store.root_path
    row = {"deletion": f"table {observed.state.step}", "direction": str(Wait.PULL), "path": path, "name": "the whole table"}
    held = Relation.of([row], HELD)
    if holds.request and (verdict := evaluator.collect(holds.review(held.node))["verdict"][0].as_py()):
        return Command(verdict)
    holds.replace(held)
    return None


def announce_drop(observed: Observation) -> None:
    """Start a generation that has no table, and delete the batches that the dropped table had applied."""
    state = observed.state
    assert state is not None and state.commit is not None
    generation = next_generation(observed).model_copy(update={"is_dropped": True})
    manifest = Manifest(
        format=2,
        id=uuid.uuid4().hex,
        writer=generation.founder,
        previous=START,
        number=0,
        versions=0,
        key=state.key,
        columns=state.columns,
        source=observed.source,
        commit=state.commit,
        generation=generation,
    )
    listing = observed.listing.at_least(generation)
    obsolete, no_versions = compaction.obsolete_sets(listing, generation.founder), observed.lookup.evaluator.spark.range(0)
    compaction.post_instead(observed.request.store, listing, no_versions, manifest, obsolete)
