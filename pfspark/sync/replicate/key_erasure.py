"""Decide which keys a sweep erases, and whether it may: a site with an earlier release could not read the result."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from pyspark.sql.types import StructType

from pfspark.query.syncs.sync_health import Health
from pfspark.rules import erased_keys, row_decisions
from pfspark.spark.data.relation import Relation
from pfspark.sync.table.change_sets.batches import open_batches
from pfspark.sync.table.change_sets.generations import order_of
from pfspark.sync.table.change_sets.listing import Folder, Listing
from pfspark.sync.table.comparing.replacement import seen_by_source
from pfspark.sync.table.rows.sizing import NO_KEYS
from pfspark.sync.table.state.records import Records


def older_sites(folder: Folder, others: Mapping[str, Sequence[Health] | None]) -> list[str]:
    """Return the sites that replicate a folder with a release that does not know erased keys, given the syncs of the `others`.

    A site that cannot be read does not count, because it may be gone for good. If it returns, it asks for its upgrade.
    """
    paths = folder.path.lower(), folder.path.rpartition("/")[0].lower()

    def is_older(sync: Health) -> bool:
        is_of_folder = not sync.parent and bool(sync.call or sync.table) and sync.folder.lower() in paths
        return is_of_folder and not (sync.sweeps and sync.sweeps.knows_erased_keys)

    return sorted(site for site, syncs in others.items() if site in folder.replicas and any(map(is_older, syncs or ())))


def erasable_keys(listing: Listing, records: Records) -> Relation:
    """Return the keys of deleted rows that a table's records still have, materialized.

    A table that is excluded, blocked or only sent may never apply a deletion, so the folder's later change sets count too.
    """
    state, evaluator, generation = records.states[0] if records.states else None, records.evaluator, listing.generation
    if state is None or not (state.table.key and state.tally.keys):
        return NO_KEYS
    position = state.folder
    is_later = order_of(generation) > order_of(position.generation)
    if generation is not None and is_later and not generation.extends(position.generation, position.cursors):
        store, current = listing.folder.store, row_decisions.current_records(records.of_state(state).node)
        seen = seen_by_source(state, generation, store)
        return evaluator.run(erased_keys.erasable_before_reseed(current, seen=seen.node, store=store))
    later = [each for each in listing.complete if each.follows(position.cursors)]
    unapplied = open_batches(listing, later, StructType(), keys_from=()).versions()
    # A record that a base implies has a row, so it matters only if the table is behind.
    stored = records.stored_in(state).fetched() if unapplied.is_empty else records.of_state(state)
    current = row_decisions.current_records(stored.node)
    return evaluator.run(erased_keys.erasable(current, unapplied=unapplied.node))
