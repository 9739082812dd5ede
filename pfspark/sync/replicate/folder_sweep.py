"""The sweep of one table's folder: prune its batches, delete its earlier generations, and free those that records need."""

from __future__ import annotations

import re
from collections.abc import Sequence
from contextlib import nullcontext
from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import NamedTuple

from pfspark.query.syncs.sweeps import SweptTable
from pfspark.spark.data.conversion import struct
from pfspark.spark.scratch.scopes import scoped
from pfspark.sync.control.exclusion import Renew, locked_if_local
from pfspark.sync.records import digest
from pfspark.sync.replicate import erasure
from pfspark.sync.store import Store
from pfspark.sync.table.applying import compaction
from pfspark.sync.table.change_sets import pruning, rewriting
from pfspark.sync.table.change_sets.listing import Listing
from pfspark.sync.table.change_sets.manifests import Manifest
from pfspark.sync.table.remedies import Commands, UnresolvedError
from pfspark.sync.table.rows.sizing import listed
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
        limit: That of the erasure, if there is one.
        last: The result of the last sweep.
    """

    store: Store
    listing: Listing
    copies: Sequence[Copy]
    limit: timedelta | None
    last: SweptTable
    now: datetime
    renew: Renew

    def since(self, manifest: Manifest) -> datetime:
        """Return the earliest time at which the values that a change set still has can have been superseded."""
        return self.last.awaited.get(_name(manifest), self.last.at)

    def is_late(self, manifest: Manifest) -> bool:
        """Return whether the keeper of a change set has had its time."""
        return self.now - self.since(manifest) >= erasure.patience(self.limit)


class _Outcome(NamedTuple):
    """The change sets that a step has `removed`, and those that it has left `awaited`."""

    removed: Sequence[Manifest] = ()
    awaited: Sequence[Manifest] = ()


def _name(manifest: Manifest) -> str:
    """Return the name of an awaited change set. It starts with the writer, and survives a merge by an earlier release."""
    return f"{manifest.writer}/{manifest.id if manifest.rewritten_by else manifest.previous}"


@scoped
def sweep_folder(sweep: FolderSweep) -> tuple[SweptTable | None, bool]:
    """Sweep a folder. Return what the next sweep must know, if anything, and whether any edit was submitted."""
    listing, last = sweep.listing, sweep.last
    if not (sweep.limit or _is_mostly_superseded(sweep)):
        _free_batches(sweep, ())
        return None, False
    content = digest([(each.manifest.id, each.is_complete) for each in listing.all_sets])
    outcomes = [_prune(sweep), _delete_generations(sweep)] if content != last.listing or last.awaited else []
    removed, awaited = [each for one in outcomes for each in one.removed], [each for one in outcomes for each in one.awaited]
    _free_batches(sweep, [*removed, *awaited])
    deleted = digest(listing.settled) if listing.settled else ""
    if sweep.limit and (removed or deleted != last.deleted):
        last = erasure.with_removal(sweep.store, last, min([last.at, *last.awaited.values()]), sweep.now)
    waits = {_name(each): sweep.since(each) for each in awaited}
    return SweptTable(at=sweep.now, listing=content, deleted=deleted, awaited=waits, removals=last.removals), bool(removed)


def _is_mostly_superseded(sweep: FolderSweep) -> bool:
    states = (state for each in sweep.copies for state in each.records.states[:1])
    return any(
        each.folder.generation == sweep.listing.generation and compaction.is_mostly_superseded(sweep.listing, each)
        for each in states
    )


def _prune(sweep: FolderSweep) -> _Outcome:
    """Rewrite the change sets with superseded values that this store keeps, and those whose keeper is late.

    A change set behind a gap supersedes nothing while that can still be filled, because no table applies it.
    """
    listing = sweep.listing
    lost = listing.stores_with_lost_changes() if any(each.is_complete and not each.is_linked for each in listing.sets) else set()
    usable = [each.manifest for each in listing.sets if each.is_linked or (each.is_complete and each.manifest.store in lost)]
    found = pruning.survey(listing, usable)
    spans = [each for each in found.spans if each.is_kept_by(sweep.store.name) or sweep.is_late(each.last)]
    if spans:
        sweep.renew()
        pruning.prune(sweep.store, found, spans)
    removed = [each for span in spans for each in (*span.sets, *span.remnants)]
    unusable = [each.manifest for each in listing.sets if each.manifest not in (*usable, *removed)]
    return _Outcome(removed, [*(each.last for each in found.spans if each not in spans), *unusable])


def _delete_generations(sweep: FolderSweep) -> _Outcome:
    """Delete the change sets that a reseed has made obsolete, once the rows of the reseed have arrived.

    One that the reseeding table had not seen tells its writer what the replacement discards, so it gets the keeper's time.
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


def _free_batches(sweep: FolderSweep, leaving: Sequence[Manifest]) -> None:
    """Store the records that are derived from a change set which the folder no longer has, or which is `leaving`.

    They would otherwise keep its batches in the lake until the table's next pass, which an excluded table never gets. Storing
    them also removes the earlier states, in whose notices an earlier release has quoted rows.
    """
    staying = [each for each in sweep.listing.complete if each not in leaving]
    for records, table in sweep.copies:
        has_leftovers = bool(records.states) and (records.oldest_step or 0) < records.unsettled_states[-1].first_step
        has_quotes = bool(sweep.limit) and _has_outdated_quotes(records)
        if all(each.needs_only(staying) for each in records.unsettled_states) and not (has_leftovers or has_quotes):
            continue
        with locked_if_local(records.tables, table) if table else nullcontext(True) as is_free:
            if not is_free or records.states[0].is_intended or records.is_outdated():
                raise UnresolvedError("A sync of it is running, or was interrupted.", _complete_pass)
            sweep.renew()
            records.store_implied(is_forced=has_quotes)


def _has_outdated_quotes(records: Records) -> bool:
    """Return whether some state of a table has one of the `_QUOTES`, but its present one has none."""
    if not records.states or _QUOTES.search(stored_states.to_json(records.states[0])):
        return False
    states = records.stored.where(lambda column: (column("pair") == records.pair) & (column("state") > ""))
    return any(_QUOTES.search(row["state"]) for row in listed(records.evaluator, states.select(struct("state string")), "state"))


def _complete_pass(commands: Commands) -> str:
    return f"To complete that, {commands.repeat()}"
