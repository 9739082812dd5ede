"""The sweep of one table's folder: prune its batches, delete its earlier generations, and clean the records."""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping, Sequence
from contextlib import nullcontext
from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import NamedTuple

from pfspark.query.syncs.sweeps import Postponement, SweptTable
from pfspark.query.syncs.sync_health import Health
from pfspark.spark.data.conversion import struct
from pfspark.spark.data.relation import Relation
from pfspark.spark.scratch.scopes import scoped
from pfspark.sync.control.exclusion import Renew, locked_if_local
from pfspark.sync.records import digest
from pfspark.sync.replicate import erasure, key_erasure
from pfspark.sync.store import Store
from pfspark.sync.table.applying import compaction
from pfspark.sync.table.change_sets import pruning, rewriting
from pfspark.sync.table.change_sets.listing import Listing
from pfspark.sync.table.change_sets.manifests import Manifest
from pfspark.sync.table.remedies import Commands, UnresolvedError
from pfspark.sync.table.rows.sizing import NO_KEYS, listed
from pfspark.sync.table.state import stored_states
from pfspark.sync.table.state.records import Records

_QUOTES = re.compile(r"a row that starts with |cannot be evaluated \((?![A-Z_.]+\))")
"""The phrases with which earlier releases have quoted values in a notice."""


class Copy(NamedTuple):
    """The records of a table at this site, and its SQL name if another process may be synchronizing it."""

    records: Records
    table: str | None


@dataclass(frozen=True)
class FolderSweep:
    """The inputs of one folder's sweep.

    Attributes:
        copies: The tables that this store has synchronized with the folder. Usually there is one.
        limit: The time within which superseded values must be erased, or None if they may stay.
        last: The result of the last sweep.
        others: Returns the syncs of the other sites.
    """

    store: Store
    listing: Listing
    copies: Sequence[Copy]
    limit: timedelta | None
    last: SweptTable
    now: datetime
    renew: Renew
    others: Callable[[], Mapping[str, Sequence[Health] | None]]

    def since(self, manifest: Manifest) -> datetime:
        """Return the earliest time at which the values that a change set still has can have been superseded."""
        return self.last.awaited.get(_name(manifest), self.last.at)

    def is_late(self, manifest: Manifest) -> bool:
        """Return whether the keeper of a change set is overdue in pruning it, so that any site may do so."""
        return self.now - self.since(manifest) >= erasure.patience(self.limit)


class _Outcome(NamedTuple):
    """The change sets that a step has `removed`, and those that it has left `awaited`."""

    removed: Sequence[Manifest] = ()
    awaited: Sequence[Manifest] = ()


class _Keys(NamedTuple):
    """The keys to erase: the `pruning.plain_marks`, and those `of_records` by pair. With `older_sites`, all must stay."""

    marks: Mapping[str, int] = {}
    of_records: Mapping[str, Relation] = {}
    older_sites: Sequence[str] = ()


def _name(manifest: Manifest) -> str:
    """Return the key of a change set in `SweptTable.awaited`. It starts with the writer, and survives older releases' merges."""
    return f"{manifest.writer}/{manifest.id if manifest.rewritten_by else manifest.previous}"


@scoped
def sweep_folder(sweep: FolderSweep) -> tuple[SweptTable | None, bool]:
    """Sweep a folder. Return its status for the next sweep, and whether any edit was submitted.

    Without an erasure limit, the folder is pruned only if most of it is superseded. Otherwise the status is None.
    """
    listing, last = sweep.listing, sweep.last
    if not (sweep.limit or _is_mostly_superseded(sweep)):
        _clean_records(sweep, (), {})
        return None, False
    steps = [(each.records.pair, state.step) for each in sweep.copies for state in each.records.states[:1]]
    content = digest([(each.manifest.id, each.is_complete) for each in listing.all_sets], sorted(steps))
    keys, outcomes = _Keys(), []
    if content != last.listing or last.awaited or last.postponement:
        usable = _usable_sets(listing)
        keys = _keys_to_erase(sweep, usable) if sweep.limit else keys
        outcomes = [_prune(sweep, usable, keys.marks), _delete_generations(sweep)]
    removed, awaited = [each for one in outcomes for each in one.removed], [each for one in outcomes for each in one.awaited]
    _clean_records(sweep, [*removed, *awaited], keys.of_records)
    # `settled` has the changes of deleted batches, so another digest shows that batches have left since the last sweep.
    deleted = digest(listing.settled) if listing.settled else ""
    postponement = Postponement(sites=[*keys.older_sites], since=erasure.earliest(last)) if keys.older_sites else None
    if sweep.limit and (removed or deleted != last.deleted or keys.of_records or (last.postponement and not postponement)):
        last = erasure.with_removal(sweep.store, last, erasure.earliest(last), sweep.now)
    waits = {_name(each): sweep.since(each) for each in awaited}
    swept = SweptTable(at=sweep.now, listing=content, deleted=deleted, awaited=waits, removals=last.removals)
    return swept.model_copy(update={"postponement": postponement}), bool(removed)


def _keys_to_erase(sweep: FolderSweep, usable: Sequence[Manifest]) -> _Keys:
    """Find the keys of deleted rows in the `usable` change sets and in the records, unless an older site still needs them."""
    marks = pruning.plain_marks(sweep.listing, usable)
    found = {each.records.pair: key_erasure.erasable_keys(sweep.listing, each.records) for each in sweep.copies}
    of_records = {pair: keys for pair, keys in found.items() if not keys.is_empty}
    if (marks or of_records) and (older := key_erasure.older_sites(sweep.listing.folder, sweep.others())):
        return _Keys(older_sites=older)
    return _Keys(marks, of_records)


def _is_mostly_superseded(sweep: FolderSweep) -> bool:
    """Return whether the last state of some table here shows that the folder's superseded versions outweigh its rows."""
    states = (state for each in sweep.copies for state in each.records.states[:1])
    return any(
        each.folder.generation == sweep.listing.generation and compaction.is_mostly_superseded(sweep.listing, each)
        for each in states
    )


def _usable_sets(listing: Listing) -> list[Manifest]:
    """Return the change sets that a sweep may rewrite.

    A change set after a gap is left alone and supersedes nothing, because no table applies it. That ends when its site has lost
    the missing changes for good.
    """
    lost = listing.stores_with_lost_changes() if any(each.is_complete and not each.is_linked for each in listing.sets) else set()
    return [each.manifest for each in listing.sets if each.is_linked or (each.is_complete and each.manifest.store in lost)]


def _prune(sweep: FolderSweep, usable: Sequence[Manifest], marks: Mapping[str, int]) -> _Outcome:
    """Prune the `usable` change sets with superseded values or `marks`, if this store is their keeper or their keeper is late."""
    listing = sweep.listing
    found = pruning.survey(listing, usable, marks)
    spans = [each for each in found.spans if each.is_kept_by(sweep.store.name) or sweep.is_late(each.last)]
    if spans:
        sweep.renew()
        pruning.prune(sweep.store, found, spans)
    removed = [each for span in spans for each in (*span.sets, *span.remnants)]
    unusable = [each.manifest for each in listing.sets if each.manifest not in (*usable, *removed)]
    return _Outcome(removed, [*(each.last for each in found.spans if each not in spans), *unusable])


def _delete_generations(sweep: FolderSweep) -> _Outcome:
    """Delete the change sets that a reseed has made obsolete, once the rows of the reseed have arrived.

    A change set that the reseeding table had not seen stays until `is_late`, because its writer needs it to find out which of its
    edits the reseed discards.
    """
    listing, generation = sweep.listing, sweep.listing.generation
    if generation is None:
        return _Outcome()
    earlier = [each.manifest for each in listing.all_sets if not listing.includes(each.manifest)]
    obsolete = [each for each in earlier if listing.is_seeded and (not each.follows(generation.seen) or sweep.is_late(each))]
    if obsolete:
        sweep.renew()
        rewriting.delete_sets(sweep.store, listing, obsolete)
    return _Outcome(obsolete, [each for each in earlier if each not in obsolete])


def _clean_records(sweep: FolderSweep, leaving: Sequence[Manifest], erasable: Mapping[str, Relation]) -> None:
    """Erase each pair's `erasable` keys, and store the records for which a base stands in, if that has left or is `leaving`.

    The records would otherwise keep its batches in the lake until the table's next pass, which an excluded table never gets. This
    also deletes outdated states, in whose notices an earlier release may have quoted rows. Raise UnresolvedError if a sync of the
    table is running or was interrupted.
    """
    staying = [each for each in sweep.listing.complete if each not in leaving]
    for records, table in sweep.copies:
        has_leftovers = bool(records.states) and (records.oldest_step or 0) < records.unsettled_states[-1].first_step
        has_quotes = bool(sweep.limit) and _has_outdated_quotes(records)
        has_lost_base = not all(each.needs_only(staying) for each in records.unsettled_states)
        if not (has_lost_base or has_leftovers or has_quotes or records.pair in erasable):
            continue
        with locked_if_local(records.tables, table) if table else nullcontext(True) as is_free:
            if not is_free or records.states[0].is_intended or records.is_outdated():
                raise UnresolvedError("A sync of it is running, or was interrupted.", _complete_pass)
            sweep.renew()
            records.store_implied(is_forced=has_quotes, erasing=erasable.get(records.pair, NO_KEYS))


def _has_outdated_quotes(records: Records) -> bool:
    """Return whether an earlier state of a table quotes row values in a notice, and the present state does not."""
    if not records.states or _QUOTES.search(stored_states.to_json(records.states[0])):
        return False
    states = records.stored.where(lambda column: (column("pair") == records.pair) & (column("state") > ""))
    return any(_QUOTES.search(row["state"]) for row in listed(records.evaluator, states.select(struct("state string")), "state"))


def _complete_pass(commands: Commands) -> str:
    return f"To complete that, {commands.repeat()}"
