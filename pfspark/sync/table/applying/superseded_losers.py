"""Find the unsettled losers that a pass supersedes, so that it posts their stubs in the same commit as its edits."""

from __future__ import annotations

from contextlib import suppress

from pyspark.sql import DataFrame
from pyspark.sql.types import StructType

from pfspark.errors import LakeError
from pfspark.rules import row_decisions, row_stubs, row_versions
from pfspark.spark.data.conversion import struct
from pfspark.spark.data.relation import Relation
from pfspark.sync.records import digest
from pfspark.sync.table.change_sets import stubs
from pfspark.sync.table.change_sets.batches import open_batches
from pfspark.sync.table.change_sets.listing import Listing
from pfspark.sync.table.change_sets.stubs import StubSet
from pfspark.sync.table.comparing.decisions import Decisions
from pfspark.sync.table.comparing.replacement import seen_by_source
from pfspark.sync.table.life.observation import Observation
from pfspark.sync.table.life.reseeding import follows_drop, is_founded_here
from pfspark.sync.table.planning.situation import NUMBERS_PER_COMMIT
from pfspark.sync.table.rows.row_identity import RowIdentity
from pfspark.sync.table.state.pass_state import State


def stubs_to_post(observed: Observation, decisions: Decisions) -> StubSet | None:
    """Return the stubs of the losers that the pass supersedes, by its edits or by leaving a generation, or None without any."""
    former, listing = observed.former_state, observed.listing
    if former and former.folder.generation != listing.generation:
        return _of_former_generation(observed, former)
    if not decisions.totals.superseding_edits:
        return None
    losers = row_stubs.superseded_by_edits(decisions.rows.node)
    return stubs.new_set(listing, _as_stubs(listing, losers, decisions.subject.identity))


def _of_former_generation(observed: Observation, former: State) -> StubSet | None:
    """Return the stubs of the losers in the `former` records, which a reseed leaves behind.

    The reseeding site posts those that it knows. Each other site adds those of its own that the reseeding table had not seen.
    """
    listing, store = observed.listing, observed.request.store.name
    set_id = digest(observed.request.pair, former.pass_step)  # an earlier attempt may have posted them
    is_posted = any(each.manifest.id == set_id for each in listing.stub_sets)
    if former.tally.conflicts == 0 or follows_drop(former, listing.generation) or is_posted:
        return None
    records = row_decisions.current_records(observed.records.stored_in(former).node)
    losers = row_stubs.unsettled(records, later=_unapplied_versions(listing, former).node)
    if not is_founded_here(observed):
        seen = seen_by_source(former, listing.generation, store)
        losers = row_stubs.unknown_to_reseed(losers, seen=seen.node, store=store)
    return stubs.new_set(listing, _as_stubs(listing, losers, RowIdentity(former.table.table_schema, former.table.key)), set_id)


def _unapplied_versions(listing: Listing, former: State) -> Relation:
    """Return the versions of a former generation that a table's records lack. They may have settled some of its conflicts."""
    complete = (each.manifest for each in listing.all_sets if each.is_complete)
    alike = (each for each in complete if (each.generation, each.key) == (former.folder.generation, former.table.key))
    with suppress(LakeError):  # a reseed is the remedy for missing batches, and so must not need them
        return open_batches(listing, [each for each in alike if each.follows(former.folder.cursors)], StructType()).versions()
    return Relation.empty(struct(row_versions.VERSIONS))


def _as_stubs(listing: Listing, losers: DataFrame, identity: RowIdentity) -> Relation:
    """Return the materialized stubs of some `row_stubs.LOSERS`, whose keys have this `identity`."""
    commits = (
        {"origin": each.writer, "previous": each.previous, "number": each.number, "version": each.commit.version}
        for each, *_ in listing.all_sets
    )
    described = row_stubs.as_stubs(
        losers, commits=Relation.of(commits, row_stubs.COMMITS).node, numbers_per_commit=NUMBERS_PER_COMMIT,
        name=identity.name, key_columns=StructType([*identity.key_fields.values()]).json(),
    )  # fmt: skip
    return listing.lookup.evaluator.run(described)
