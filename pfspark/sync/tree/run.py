"""One pass of a sync. Every step can be interrupted: what it writes is recorded first, or is matched by content afterwards."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Collection
from contextlib import closing
from dataclasses import replace

from pfspark.model.units import counted
from pfspark.spark.data.relation import Relation
from pfspark.sync.control.activity import Event
from pfspark.sync.control.clock import ClockWarnings
from pfspark.sync.control.exclusion import Renew
from pfspark.sync.control.holds import Holds
from pfspark.sync.control.options import Counts, Options, Reports
from pfspark.sync.control.supervision import supervise
from pfspark.sync.store import Store
from pfspark.sync.tree import decisions, first_pass
from pfspark.sync.tree.containers import Containers
from pfspark.sync.tree.decisions import SyncAction
from pfspark.sync.tree.deletions import Deletions
from pfspark.sync.tree.folders import FolderTree
from pfspark.sync.tree.mass_loss import unchecked_deletions
from pfspark.sync.tree.pairing import Pairing
from pfspark.sync.tree.summaries import Deferred, Summaries
from pfspark.sync.tree.survey import Container
from pfspark.sync.tree.sync_pass import SyncPass
from pfspark.sync.tree.target import Entries, Target, Totals


def synchronize(store: Store, name: str, target: Target, options: Options, reports: Reports) -> Counts:
    """Synchronize a target with a store's folders, once or while watching. Close the target, and return the counts."""
    clock_warnings = ClockWarnings()

    def run_pass(options: Options, reports: Reports, renew: Renew, holds: Holds, deferred: Deferred) -> SyncPass:
        with store.new_pass():
            sync = SyncPass(store, target.endpoint, target.traits, options, reports, renew, holds)
            clock_warnings.check(store, sync.lookup)
            try:
                _run(sync, target, deferred)
            finally:
                sync.log()
            return sync

    with closing(target):
        return supervise(store, name, target, run_pass, options, reports)


def _run(sync: SyncPass, target: Target, deferred: Deferred) -> None:
    folders = FolderTree(sync)
    tree = target.open(sync, folders)
    if first_pass.hold_tree(sync, folders, tree):
        return
    summaries = Summaries(sync, folders, deferred)
    pairing = Pairing(sync, folders, tree, summaries)
    first_pass.hold_pairs(sync, pairing, summaries)
    sync.skipped = {pair.id: pair for pair in summaries.skipped(pairing.pairs.values(), tree.survey.containers)}
    sync.active = {pair.id: pair for pair in pairing.pairs.values() if pair.id not in sync.skipped}
    containers, unread = Containers(sync, folders, tree, pairing), pairing.unread()
    entries = tree.fetch(unread) if sync.active else None
    unseen = {*map(tree.survey.path, unread), *(pair.path for pair in sync.active.values() if pair.is_unlisted)}
    if not any(tree.is_excluded(path, sync.patterns.dropped) for path in unseen):
        sync.patterns.forget_dropped()
    unlisted = (*map(tree.survey.path, tree.survey.unreadable), *(pair.path for pair in sync.active.values() if pair.is_unlisted))
    sync.holds.unreadable = [*map(sync.label, unlisted)]
    if entries:
        _apply(sync, entries, containers)
    else:
        containers.remove(())
        if not any(pair.affects_others for pair in sync.skipped.values()):
            sync.holds.replace()  # any pairs that held deletions are gone
    if not sync.options.dry_run:
        _conclude(sync, entries, containers.removed, summaries)


def _conclude(sync: SyncPass, entries: Entries | None, removed: Collection[str], summaries: Summaries) -> None:
    """Record how the pass leaves each changed pair, so that the next one can skip it."""
    containers: dict[str, Container | None] = dict.fromkeys((*sync.active, *removed))
    advanced = []
    for pair in sync.active.values():
        if entries and pair.name and pair.record:
            first_new, containers[pair.id] = entries.outcome(pair)
            if first_new != pair.record.first_new:
                advanced.append(replace(pair.record, first_new=first_new))
    sync.mapping.write([*advanced, *summaries.updates((sync.active | sync.skipped).values(), containers)])
    if entries:
        entries.finish()


def _apply(sync: SyncPass, entries: Entries, containers: Containers) -> None:
    """Carry out the decisions about the entries of the active pairs."""
    options, decided = sync.options, entries.decided
    results = sync.evaluator.run_all({"actions": decisions.actions(decided), "totals": decisions.totals(decided)})
    actions, totals = results["actions"], _totals(sync, results["totals"])
    entries.prepare(actions, totals)
    for rows in sync.pages(
        actions, SyncAction.RECORD, SyncAction.KEEP, pairs=totals[SyncAction.RECORD] + totals[SyncAction.KEEP]
    ):
        sync.log_interrupted(Event.WRITTEN, rows)
        sync.record(rows)
    for rows in sync.pages(actions, SyncAction.FORGET, pairs=totals[SyncAction.FORGET]):
        sync.log_interrupted(Event.REMOVED, rows)
        sync.forget(rows)
    if options.sends and (totals[SyncAction.POST] or totals[SyncAction.MODIFY]):
        entries.submit(actions)
    sync.log()
    deletions = Deletions(sync, entries, actions, totals)
    deletions.delete_items()  # after the posts, so that a moved entry has reached its new place
    containers.unpair(deletions.undo_rejected())
    containers.mark_vanished(actions, deletions.limit.held_pairs)
    if options.receives:
        _push(sync, entries, containers, deletions, actions, totals)
    unchecked_pairs = [*totals[SyncAction.WAIT]] if sync.holds.current else []
    for id in unchecked_pairs:
        sync.active[id].affects_others = True  # like a pair with held deletions, which it may be
    # Last, so that a verdict outlasts an interruption.
    sync.holds.replace(deletions.limit.held, unchecked_deletions(decided) if unchecked_pairs else None)


def _push(
    sync: SyncPass, entries: Entries, containers: Containers, deletions: Deletions, actions: Relation, totals: Totals
) -> None:
    to_write = {pair for pair in totals[SyncAction.WRITE] if not sync.active[pair].is_vanished}

    def remove() -> None:
        deletions.remove_entries()
        containers.remove(to_write)

    def write() -> None:
        if sync.options.dry_run:
            for pair in to_write:
                sync.count(sync.active[pair].path, "pushed", totals[SyncAction.WRITE][pair])
            return
        containers.create({pair: totals[SyncAction.WRITE][pair] for pair in to_write})
        if totals[SyncAction.WRITE]:
            entries.write(sync.lookup.where(actions, action=SyncAction.WRITE))

    for step in (remove, write) if sync.traits.removes_first else (write, remove):
        step()


def _totals(sync: SyncPass, rows: Relation) -> Totals:
    """Return the number of entries by action and pair. Count the known ones, and report the deletions that are in doubt."""
    totals = defaultdict[str, Counter[str]](Counter)
    for row in sync.evaluator.records(rows, ["pair", "action", "is_present", "doubt"]):
        pair = sync.active[row["pair"]]
        totals[row["action"]][pair.id] += row["entries"]
        if row["is_present"] and row["action"] not in (SyncAction.POST, SyncAction.MODIFY, SyncAction.WRITE):
            sync.count(pair.path, "known", row["entries"])
        if row["doubt"] and sync.options.delete and sync.options.sends:
            sync.leave_out(pair, f"{counted(row['entries'], 'deletion')} skipped, because {row['doubt']}", row["entries"])
    return totals
