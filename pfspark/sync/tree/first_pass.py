"""Hold back the first pass of a tree or a pair until the store has caught up. See `query.state.readiness`."""

from __future__ import annotations

from collections.abc import Collection

from pfspark.model.constants import HIERARCHY
from pfspark.query.state.readiness import Lag, lags
from pfspark.sync.tree.folders import FolderTree
from pfspark.sync.tree.pairing import Pairing, is_first_pass
from pfspark.sync.tree.summaries import Summaries
from pfspark.sync.tree.survey import FolderPath
from pfspark.sync.tree.sync_pass import SyncPass
from pfspark.sync.tree.target import Tree


def hold_tree(sync: SyncPass, folders: FolderTree, target: Tree) -> bool:
    """Report and return whether the whole pass must wait. An empty target has nothing that could come back."""
    survey = target.survey
    entries = sum(each.entries for each in survey.containers.values())
    if not (sync.options.wait and is_first_pass(sync) and (entries or any(map(survey.path, survey.names)))):
        return False
    included = [each for path in folders.by_path if not target.is_excluded(path) for each in folders.open_folders(path)]
    if behind := _lags(sync, [HIERARCHY, *included]):
        subject = "the hierarchy" if HIERARCHY in behind else "the folder or a subfolder"
        _report(sync, (), behind.get(HIERARCHY) or min(behind.values()), subject, max(entries, 1))
    return bool(behind)


def hold_pairs(sync: SyncPass, pairing: Pairing, summaries: Summaries) -> None:
    """Report the pairs that join a synchronized tree too early, as when a replica is added, and take them out of the pass."""
    if is_first_pass(sync) or not sync.options.wait:
        return
    recorded, containers = {each.id for each in sync.recorded_pairs}, pairing.survey.containers
    unfinished = [
        (pair, entries)
        for pair in pairing.pairs.values()
        if not (pair.id in recorded and pair.folder_name in summaries)
        if pair.name and (entries := containers[pair.name].entries)
    ]
    behind = _lags(sync, [each for pair, _ in unfinished for each in pair.folders])
    causes = {pair.id: behind[each] for pair, _ in unfinished for each in pair.folders if each in behind}
    started = sync.lookup.values(sync.records(causes), "pair") if causes else set()
    for pair, entries in unfinished:
        if pair.id in causes and pair.id not in started:
            _report(sync, pair.path, causes[pair.id], "the folder", entries)
            del pairing.pairs[pair.id]


def _lags(sync: SyncPass, folders: Collection[str]) -> dict[str, Lag]:
    return lags(sync.lookup, sync.store.org, sync.store.name, folders, sync.store.runner.settled_stores)


def _report(sync: SyncPass, path: FolderPath, lag: Lag, subject: str, entries: int) -> None:
    """Explain why a first pass waits, and how to go on."""
    cause, noun = lag.describe(sync.store.name, subject), sync.traits.entry_noun
    remedy = "Keep the rounds running at all sites" if sync.options.watch else "Run rounds at all sites, and repeat this sync"
    notice = f"the first pass waits, because {cause}. {remedy}. --no-wait starts at once, but can bring deleted {noun}s back"
    sync.report(path, notice, entries)
