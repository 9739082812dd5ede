"""One pass of a sync. Every step can be interrupted: what it writes is recorded first, or is matched by content afterwards."""

from __future__ import annotations

import json
from collections import Counter, defaultdict
from collections.abc import Callable, Collection, Mapping
from contextlib import closing, nullcontext
from functools import partial

from pfspark.errors import UsageError
from pfspark.lake.context import LakeContext
from pfspark.lake.edits import start_batch
from pfspark.lake.importing.mail_history import stable_names
from pfspark.lake.recent_checks import reusing_checks
from pfspark.lake.submission.bulk import writable_org
from pfspark.model.units import counted
from pfspark.spark.relation import Relation
from pfspark.sync import decisions
from pfspark.sync.containers import Containers
from pfspark.sync.decisions import SyncAction
from pfspark.sync.deletions import Deletions
from pfspark.sync.exclusion import Renew, exclusive
from pfspark.sync.folders import FolderTree
from pfspark.sync.mapping import MappingTable
from pfspark.sync.options import Counts, Options, Reports
from pfspark.sync.pairing import Pairing
from pfspark.sync.summaries import Deferred, Summaries
from pfspark.sync.sync_pass import SyncPass
from pfspark.sync.target import Target
from pfspark.sync.watch import watch


def synchronize(
    context: LakeContext, open_target: Callable[[], Target[SyncPass]], org: str | None, store: str, folder: str, options: Options,
    reports: Reports,
) -> Counts:  # fmt: skip
    """See `Lake.sync_imap`."""
    with context.pinned():
        org = writable_org(context, org, store)
        root = context.resolve_folder(org, store, folder)
        if start_batch(context, org, store, [root]).view.path(root) is None:
            raise UsageError(f"Folder {folder} is deleted at {store}. Choose another folder.")
    root_name = stable_names(context, org, [root])[root]
    with closing(open_target()) as target:
        scope = {"org": org, "store": store, "endpoint": target.endpoint}

        @reusing_checks()  # a watching sync must see the change that started the pass
        def run_pass(renew: Renew, reports: Reports, deferred: Deferred) -> SyncPass:
            lookup = context.current()
            mapping = MappingTable(context.tables, lookup, scope, dry_run=options.dry_run)
            sync = SyncPass(context, lookup, org, store, root, folder, root_name, options, reports, target, mapping, renew)
            _run(sync, deferred)
            return sync

        lock = exclusive(context.tables, scope | {"endpoint": target.lock_name})
        with nullcontext(lambda: None) if options.dry_run else lock as renew:
            if options.watch:
                watch(context, target, partial(run_pass, renew), reports, renew, runs_rounds=options.rounds)
            counts = run_pass(renew, reports, {}).result()
    reports.on_pass(counts)
    return counts


def _run(sync: SyncPass, deferred: Deferred) -> None:
    target, tree = sync.target, FolderTree(sync)
    sync.root_key = json.dumps([sync.root_name, target.open(sync)], ensure_ascii=False)
    summaries = Summaries(sync, tree, deferred)
    pairing = Pairing(sync, tree, summaries)
    sync.skipped = {pair.id: pair for pair in summaries.skipped(pairing.pairs.values(), pairing.survey.containers)}
    sync.active = {pair.id: pair for pair in pairing.pairs.values() if pair.id not in sync.skipped}
    containers = Containers(sync, tree, pairing)
    if sync.active:
        _apply(sync, containers, pairing.unread())
    else:
        containers.remove(())
    if not sync.options.dry_run:
        concluded = {pair.id: None if pair.name is None else target.conclude(pair) for pair in sync.active.values()}
        concluded |= dict.fromkeys(containers.removed)
        advanced = [
            pair.row | {"first_new_uid": pair.first_new}
            for pair in sync.active.values()
            if pair.name and pair.row and pair.row["first_new_uid"] != pair.first_new
        ]
        sync.mapping.write([*advanced, *summaries.updates(pairing.pairs.values(), concluded)])
        target.finish()


def _apply(sync: SyncPass, containers: Containers, unread: Collection[str]) -> None:
    """Decide about the entries of the active pairs, and carry that out."""
    target, options = sync.target, sync.options
    decided = target.compare(unread)
    results = sync.evaluator.run_all({"actions": decisions.actions(decided), "totals": decisions.totals(decided)})
    actions, totals = results["actions"], _totals(sync, results["totals"])
    target.prepare(actions, totals)
    for rows in sync.pages(
        actions, SyncAction.RECORD, SyncAction.KEEP, pairs=totals[SyncAction.RECORD] + totals[SyncAction.KEEP]
    ):
        sync.record(rows)
    for rows in sync.pages(actions, SyncAction.FORGET, pairs=totals[SyncAction.FORGET]):
        sync.forget(rows)
    if options.pulls and (totals[SyncAction.POST] or totals[SyncAction.MODIFY]):
        target.submit(actions)
    deletions = Deletions(sync, actions, totals)
    deletions.delete_items()  # after the posts, so that a moved entry has reached its new place
    containers.mark_vanished(actions, deletions.skipped)
    if not options.pushes:
        return
    to_write = {pair for pair in totals[SyncAction.WRITE] if not sync.active[pair].is_vanished}

    def remove() -> None:
        deletions.remove_entries()
        containers.remove(to_write)

    def write() -> None:
        if options.dry_run:
            for pair in to_write:
                sync.count(sync.active[pair].path, "pushed", totals[SyncAction.WRITE][pair])
            return
        containers.create({pair: totals[SyncAction.WRITE][pair] for pair in to_write})
        if totals[SyncAction.WRITE]:
            target.write(sync.lookup.where(actions, action=SyncAction.WRITE))

    for step in (remove, write) if target.removes_first else (write, remove):
        step()


def _totals(sync: SyncPass, rows: Relation) -> Mapping[str, Counter[str]]:
    """Return the number of entries by step and pair. Count the known ones, and report the deletions that are in doubt."""
    totals = defaultdict[str, Counter[str]](Counter)
    for row in sync.evaluator.records(rows, ["pair", "action", "is_present", "doubt"]):
        pair = sync.active[row["pair"]]
        totals[row["action"]][pair.id] += row["entries"]
        if row["is_present"] and row["action"] not in (SyncAction.POST, SyncAction.MODIFY, SyncAction.WRITE):
            sync.count(pair.path, "known", row["entries"])
        if row["doubt"] and sync.options.delete and sync.options.pulls:
            sync.leave_out(pair, f"{counted(row['entries'], 'deletion')} skipped, because {row['doubt']}", row["entries"])
    return totals
