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
from pfspark.sync.decisions import Step
from pfspark.sync.deletions import Deletions
from pfspark.sync.exclusion import Renew, exclusive
from pfspark.sync.folders import FolderTree
from pfspark.sync.mapping import MappingTable
from pfspark.sync.options import Counts, Options, Reports
from pfspark.sync.pairing import Pairing
from pfspark.sync.session import Session
from pfspark.sync.summaries import Deferred, Summaries
from pfspark.sync.target import Target
from pfspark.sync.watch import watch


def synchronize(
    context: LakeContext, open_target: Callable[[], Target[Session]], org: str | None, store: str, folder: str, options: Options,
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
        def run_pass(renew: Renew, reports: Reports, deferred: Deferred) -> Session:
            lookup = context.current()
            mapping = MappingTable(context.tables, lookup, scope, dry_run=options.dry_run)
            session = Session(context, lookup, org, store, root, folder, root_name, options, reports, target, mapping, renew)
            _run(session, deferred)
            return session

        lock = exclusive(context.tables, scope | {"endpoint": target.lock_name})
        with nullcontext(lambda: None) if options.dry_run else lock as renew:
            if options.watch:
                watch(context, target, partial(run_pass, renew), reports, renew, runs_rounds=options.rounds)
            counts = run_pass(renew, reports, {}).result()
    reports.on_pass(counts)
    return counts


def _run(session: Session, deferred: Deferred) -> None:
    target, tree = session.target, FolderTree(session)
    session.root_key = json.dumps([session.root_name, target.open(session)], ensure_ascii=False)
    summaries = Summaries(session, tree, deferred)
    pairing = Pairing(session, tree, summaries)
    session.skipped = {pair.id: pair for pair in summaries.skipped(pairing.pairs.values(), pairing.survey.containers)}
    session.active = {pair.id: pair for pair in pairing.pairs.values() if pair.id not in session.skipped}
    containers = Containers(session, tree, pairing)
    if session.active:
        _apply(session, containers, pairing.unread())
    else:
        containers.remove(())
    if not session.options.dry_run:
        concluded = {pair.id: None if pair.name is None else target.conclude(pair) for pair in session.active.values()}
        concluded |= dict.fromkeys(containers.removed)
        advanced = [
            pair.row | {"first_new_uid": pair.first_new}
            for pair in session.active.values()
            if pair.name and pair.row and pair.row["first_new_uid"] != pair.first_new
        ]
        session.mapping.write([*advanced, *summaries.updates(pairing.pairs.values(), concluded)])
        target.finish()


def _apply(session: Session, containers: Containers, unread: Collection[str]) -> None:
    """Decide about the entries of the active pairs, and carry that out."""
    target, options = session.target, session.options
    decided = target.compare(unread)
    results = session.evaluator.run_all({"actions": decisions.actions(decided), "totals": decisions.totals(decided)})
    actions, totals = results["actions"], _totals(session, results["totals"])
    target.prepare(actions, totals)
    for rows in session.pages(actions, Step.RECORD, Step.KEEP, pairs=totals[Step.RECORD] + totals[Step.KEEP]):
        session.record(rows)
    for rows in session.pages(actions, Step.FORGET, pairs=totals[Step.FORGET]):
        session.forget(rows)
    if options.pulls and (totals[Step.POST] or totals[Step.MODIFY]):
        target.submit(actions)
    deletions = Deletions(session, actions, totals)
    deletions.delete_items()  # after the posts, so that a moved entry has reached its new place
    containers.mark_vanished(actions, deletions.skipped)
    if not options.pushes:
        return
    to_write = {pair for pair in totals[Step.WRITE] if not session.active[pair].is_vanished}

    def remove() -> None:
        deletions.remove_entries()
        containers.remove(to_write)

    def write() -> None:
        if options.dry_run:
            for pair in to_write:
                session.count(session.active[pair].path, "pushed", totals[Step.WRITE][pair])
            return
        containers.create({pair: totals[Step.WRITE][pair] for pair in to_write})
        if totals[Step.WRITE]:
            target.write(session.lookup.where(actions, action=Step.WRITE))

    for step in (remove, write) if target.removes_first else (write, remove):
        step()


def _totals(session: Session, rows: Relation) -> Mapping[str, Counter[str]]:
    """Return the number of entries by step and pair. Count the known ones, and report the deletions that are in doubt."""
    totals = defaultdict[str, Counter[str]](Counter)
    for row in session.evaluator.records(rows, ["pair", "action", "is_present", "doubt"]):
        pair = session.active[row["pair"]]
        totals[row["action"]][pair.id] += row["entries"]
        if row["is_present"] and row["action"] not in (Step.POST, Step.MODIFY, Step.WRITE):
            session.count(pair.path, "known", row["entries"])
        if row["doubt"] and session.options.delete and session.options.pulls:
            session.leave_out(pair, f"{counted(row['entries'], 'deletion')} skipped, because {row['doubt']}", row["entries"])
    return totals
