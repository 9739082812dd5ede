"""Keep a folder's change sets few and small after a pass, so that a lake's size follows that of the table.

Many small change sets of one writer are merged, and the batches with superseded versions are pruned once they outweigh the table.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence
from enum import Enum, auto

from pfspark.rules import row_versions
from pfspark.rules.change_sets import START
from pfspark.sync.store import Store
from pfspark.sync.table.change_sets import batches, pruning, rewriting
from pfspark.sync.table.change_sets.batches import open_batches
from pfspark.sync.table.change_sets.listing import Listing, list_change_sets, open_folder
from pfspark.sync.table.change_sets.manifests import Manifest
from pfspark.sync.table.life.observation import Observation
from pfspark.sync.table.request import Request
from pfspark.sync.table.rows.key_filter import ALL_KEYS, key_filter
from pfspark.sync.table.rows.sizing import for_join, is_bulk, materialized
from pfspark.sync.table.state.parts import FolderPosition
from pfspark.sync.table.state.pass_state import State
from pfspark.sync.table.state.records import Records

MAX_CHANGE_SETS = 32
"""The number of one writer's change sets above which the small ones are merged."""
CHECKS_PER_TURNOVER = 8
"""The search for superseded versions reads all keys, so it waits for `rows / CHECKS_PER_TURNOVER` new versions."""


class Due(Enum):
    """The compaction that is to follow a pass."""

    NOTHING = auto()
    SMALL_SETS = auto()
    """A writer may have too many change sets."""
    SUPERSEDED = auto()
    """The batches have more superseded versions than the table has rows."""


def schedule(observed: Observation, state: State, sent: int) -> tuple[Due, State]:
    """Decide which compaction should follow a pass that sends `sent` versions, and return it with the state to store.

    If superseded versions are to be pruned, that state's count of the versions since the last such check (`unchecked`) is reset.
    """
    listing = observed.listing
    # Only the keeper of a change set prunes it, so a store that keeps no versions need not search for superseded ones.
    keeps_versions = sent or any(each.versions and each.keeper == listing.folder.store for each in listing.complete)
    is_check_due = observed.options.sends and keeps_versions and state.tally.unchecked * CHECKS_PER_TURNOVER >= state.tally.rows
    if is_check_due and is_mostly_superseded(listing, state, sent):
        return Due.SUPERSEDED, state.with_versions_checked()
    own_sets = sum(each.writer == state.folder.writer for each in listing.complete)
    return Due.SMALL_SETS if sent and own_sets >= MAX_CHANGE_SETS else Due.NOTHING, state


def is_mostly_superseded(listing: Listing, state: State, sent: int = 0) -> bool:
    """Return whether the applied change sets hold more superseded versions than the table has rows, so that pruning pays.

    All versions are superseded, except for one per key (even a deleted one) and one per conflict. `sent` is the number of
    versions that this pass sends, which the listing lacks.
    """
    versions = sent + sum(each.versions for each in listing.complete if not each.follows(state.folder.cursors))
    return versions - state.tally.keys - (state.tally.conflicts or 0) > state.tally.rows


def compact(request: Request, records: Records, state: State, due: Due) -> bool:
    """Merge or shrink this store's change sets as far as that is `due`, and return whether any were replaced.

    `state` is the one that a pass has just committed. Nothing is done if another process or a reseed has come between.
    """
    if due is Due.NOTHING:
        return False
    store, listing = request.store, _list(request.store, state.folder)
    current = records.read_again(state)
    if current is None or listing.generation != state.folder.generation:
        return False
    numerous = [each for each in _by_writer(listing, state.folder, store.name) if len(each) > MAX_CHANGE_SETS]
    for manifests in numerous:
        _merge(store, listing, _small_ones(manifests), current, state)
    has_pruned = due is Due.SUPERSEDED and _prune(store, _list(store, state.folder) if numerous else listing, state)
    return bool(numerous) or has_pruned


def _list(store: Store, position: FolderPosition) -> Listing:
    """List the folder's change sets again from the current lake, so that those which this pass has sent are included."""
    lookup = store.current()
    return list_change_sets(lookup, position.position_in(open_folder(lookup, store.org, store.name, store.root, store.root_path)))


def _prune(store: Store, listing: Listing, state: State) -> bool:
    """Prune this store's change sets if the folder `is_mostly_superseded`. Return whether any were rewritten."""
    if not is_mostly_superseded(listing, state):
        return False
    found = pruning.survey(listing, [each for each in listing.complete if not each.follows(state.folder.cursors)], {})
    # A span is one change set, or several overlapping ones of a writer, which can only be rewritten together.
    pruning.prune(store, found, spans := [each for each in found.spans if each.is_kept_by(store.name)])
    return bool(spans)


def _by_writer(listing: Listing, position: FolderPosition, store: str) -> list[list[Manifest]]:
    """Return the change sets that can be compacted: a list for each of this store's writers, in the order of their numbers.

    Only those up to the writer's cursor are included, and only if the store has them without a gap from the first.
    """
    recorded, linked = defaultdict[str, list[Manifest]](list), set()
    for each in sorted(listing.sets, key=lambda each: each.manifest.number):
        manifest = each.manifest
        if manifest.store == store and manifest.number <= (cursor := position.cursors.get(manifest.writer, START)):
            recorded[manifest.writer].append(manifest)
            # `is_linked` means that the store has all of this writer's change sets, from the first up to this one.
            if each.is_linked and manifest.number == cursor:
                linked.add(manifest.writer)
    return [recorded[writer] for writer in sorted(linked)]


def _small_ones(manifests: Sequence[Manifest]) -> Sequence[Manifest]:
    """Return which of a writer's change sets to merge, given oldest first.

    To avoid rewriting large ones again and again, the oldest is skipped as long as it has more versions than all later ones
    together. At most half are skipped, so that the merge still lowers their number.
    """
    first = 0
    while first < len(manifests) // 2 and manifests[first].versions > sum(each.versions for each in manifests[first + 1 :]):
        first += 1
    return manifests[first:]


def _merge(store: Store, listing: Listing, manifests: Sequence[Manifest], records: Records, state: State) -> None:
    """Replace consecutive change sets of one writer with a single one that lacks their superseded versions, in one commit.

    Rows are read from the complete ones. The incomplete ones within their range have no other rows, and are replaced too.
    """
    evaluator, complete = listing.lookup.evaluator, [each for each in manifests if each in listing.complete]
    # Leave an incomplete change set that starts earlier, because it has other rows. It may be a rewrite that is still arriving.
    replaced = [each for each in manifests if each.previous >= min(one.previous for one in complete)]
    schema = listing.schema(complete)
    reader = open_batches(listing, complete, schema, keys_from=complete)  # the result must not have a key in both forms
    versions = materialized(evaluator, reader.versions().node, reader.count)
    is_filtered = is_bulk(state.tally.keys) and not versions.is_empty  # a filter costs a query, which few records do not repay
    keys = key_filter(evaluator, schema, state.table.key, versions) if is_filtered else ALL_KEYS
    # Read the latest record of each of these keys. Keys without a stored record have only their first version, which
    # supersedes none.
    relevant = records.current(state, keys.of_records(records.stored_in(state)), versions)
    survivors = evaluator.run(row_versions.survivors(versions.node, records=relevant.node))
    manifest = rewriting.rewritten_manifest(listing, replaced, survivors.estimated_rows, state.folder.cursors)
    kept = reader.with_values().join(for_join(evaluator.spark, survivors), [*row_versions.IDENTITY], "left_semi")
    rewriting.post_instead(store, listing, [batches.posts(kept, manifest)], replaced)
