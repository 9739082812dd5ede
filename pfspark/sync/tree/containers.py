"""Create and remove the containers of folders, and mark the folders of containers that have vanished."""

from __future__ import annotations

from collections.abc import Collection, Mapping

from pfspark.model.constants import MappingKind
from pfspark.spark.data.relation import Relation
from pfspark.sync.records import PairRecord, Tombstone
from pfspark.sync.tree.decisions import SyncAction
from pfspark.sync.tree.folders import FolderTree
from pfspark.sync.tree.pairing import Pairing
from pfspark.sync.tree.survey import FolderPath, Pair
from pfspark.sync.tree.sync_pass import SyncPass
from pfspark.sync.tree.target import TargetRefusedError, Tree


class Containers:
    """The changes that a pass makes to the set of containers. A marked folder has one only while it has live items.

    Attributes:
        removed: The pairs whose container this pass has removed.
    """

    def __init__(self, sync: SyncPass, tree: FolderTree, target: Tree, pairing: Pairing) -> None:
        self._sync, self._tree, self._target, self._pairing = sync, tree, target, pairing
        self.removed: set[str] = set()

    def mark_vanished(self, actions: Relation, skipped: Collection[str]) -> None:
        """Mark the folders of the vanished containers whose deletions have all traveled, and end their pairing."""
        sync, pairing = self._sync, self._pairing
        pairs = [pair for pair in sync.active.values() if pair.is_vanished and not (pair.id in skipped or pair.needs_retry)]
        for rows in sync.pages(actions, SyncAction.WRITE, pairs=[pair.id for pair in pairs]):
            sync.forget(rows)  # their UIDs mean nothing in a new container
        # A parent that cannot hold entries has no pair that could vanish.
        parents = {path for pair in pairs for path in _ancestors(pair.path) if not pairing.survey.shows(path)}
        paired = {pair.path for pair in pairing.pairs.values() if pair.record}
        self._tree.mark({pair.path for pair in pairs} | (parents - paired), is_removed=True)
        self.unpair(pairs)

    def unpair(self, pairs: Collection[Pair]) -> None:
        """End the pairing of containers that are gone. A push creates them again, unless their folders are marked."""
        self._sync.mapping.write(Tombstone(MappingKind.MAILBOX, pair.id) for pair in pairs)
        for pair in pairs:
            pair.name, pair.record, pair.is_vanished = None, None, False

    def create(self, to_write: Mapping[str, int]) -> None:
        """Create the missing containers, parents first. `to_write` has the number of entries that each pair is to get."""
        sync, pairing, noun = self._sync, self._pairing, self._sync.traits.container_noun
        missing = {pair.path: pair for pair in pairing.pairs.values() if pair.name is None and not pair.is_vanished}
        vanishing = {parent for pair in pairing.pairs.values() if pair.is_vanished for parent in _ancestors(pair.path)}

        def is_due(pair: Pair) -> bool:
            is_unneeded = pairing.survey.shows(pair.path) or self._tree.is_removed(pair.path) or pair.path in vanishing
            return pair.id in to_write or (pair.id in sync.active and not is_unneeded)

        wanted = {path for path, pair in missing.items() if is_due(pair)}
        wanted |= {parent for path in wanted for parent in _ancestors(path) if not pairing.survey.shows(parent)}
        rows: list[PairRecord | Tombstone] = []
        try:
            for pair in (missing[path] for path in sorted(wanted & missing.keys())):
                try:
                    pair.name, container = self._target.create(pair.path)
                except TargetRefusedError as error:
                    sync.leave_out(pair, f"the {noun} cannot be created: {error}", to_write.get(pair.id, 1))
                    continue
                pair.token, pair.first_new = container.token, container.first_new
                pairing.survey.add(pair.name)
                rows.append(sync.update_record(pair))
                if old := pairing.vanished.pop(pair.path, None):
                    rows.append(old.removal())
        finally:
            sync.mapping.write(rows)

    def remove(self, to_write: Collection[str]) -> None:
        """Remove the empty containers of marked folders, children first."""
        sync, pairing, options = self._sync, self._pairing, self._sync.options
        if not (options.delete_folders and options.receives) or options.dry_run:
            return
        needed = {path for each in to_write for path in (*_ancestors(sync.active[each].path), sync.active[each].path)}
        removed = []
        for pair in sorted(pairing.pairs.values(), key=lambda pair: pair.path, reverse=True):
            if not (pair.name and pair.path and self._tree.is_removed(pair.path)) or pair.path in needed or pair.notices:
                continue
            counts = sync.counts[sync.label(pair.path)]
            if counts["known"] or counts["pulled"] or pairing.survey.has_children(pairing.survey.path(pair.name)):
                continue
            try:
                self._target.remove(pair.name)
            except TargetRefusedError as error:
                sync.report(pair.path, f"the {sync.traits.container_noun} {pair.name!r} cannot be removed: {error}")
                continue
            pairing.survey.remove(pair.name)
            removed.append(pair)
        self.unpair(removed)
        self.removed.update(pair.id for pair in removed)


def _ancestors(path: FolderPath) -> list[FolderPath]:
    return [path[:depth] for depth in range(1, len(path))]
