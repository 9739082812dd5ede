"""Pair containers with folders: match them with the mapping, follow renames on either side, and create the missing folders."""

from __future__ import annotations

import logging
import uuid
from collections import Counter

from pfspark.model.constants import MappingKind
from pfspark.sync.records import PairRecord, Tombstone
from pfspark.sync.tree.folders import FolderTree
from pfspark.sync.tree.former_paths import former_pairs
from pfspark.sync.tree.renames import Renames
from pfspark.sync.tree.spellings import Spellings
from pfspark.sync.tree.summaries import Summaries
from pfspark.sync.tree.survey import FolderPath, Pair
from pfspark.sync.tree.sync_pass import SyncPass
from pfspark.sync.tree.target import Tree

logger = logging.getLogger(__name__)


def is_first_pass(sync: SyncPass) -> bool:
    """Return whether no records apply to the target, which may therefore be an old copy."""
    return sync.options.reset or not sync.recorded_pairs


class Pairing:
    """The pairs of a pass.

    Attributes:
        survey: The containers.
        pairs: The pairs by ID. Missing containers are created later, by `containers`.
        vanished: The records of the containers that are gone without a consequence, by path. They stay until another container
            takes their place, so that a container that returns still has its records.
    """

    def __init__(self, sync: SyncPass, tree: FolderTree, target: Tree, summaries: Summaries) -> None:
        """Pair the containers and folders, and update the mapping."""
        self._sync, self._tree, self._target, self.survey = sync, tree, target, target.survey
        records, path = sync.recorded_pairs, self.survey.path
        tree.spell(Spellings({*map(path, self.survey.names)}, {path(each.name) for each in records}))
        self.pairs: dict[str, Pair] = {}
        self.vanished: dict[FolderPath, PairRecord] = {}
        self._left_alone = {*self.survey.unreadable}
        """The containers that are not paired although they are recorded, or may be."""
        self._excluded: set[str] = set()
        self._replaced: list[str] = []
        """The IDs of the pairs whose records have become invalid."""
        self._left_folders: set[FolderPath | None] = set()
        self._deleted_folders: set[FolderPath] = set()
        for name, reason in sorted(self.survey.unreadable.items()):
            sync.report(self.survey.path(name), f"the {sync.traits.container_noun} {name!r} cannot be read: {reason}")

        matched, gone = self._match([] if sync.options.reset else records)
        changed = {
            name: record
            for name, record in matched.items()
            if summaries.has_target_changed(record.folder_name, name, self.survey.containers[name])
        }
        for name in self._target.invalid(changed):
            self._replaced.append(matched.pop(name).id)
        self._replaced += [record.id for record in records if sync.options.reset]
        former = former_pairs(sync, tree, self.survey) if is_first_pass(sync) else {}
        self._keep(matched | former)
        renames = Renames(sync, tree, target, self.pairs, self._refusal_to_create)
        if not sync.options.dry_run:
            self._left_alone = set(map(renames.follow(), self._left_alone))
        if sync.options.sends:
            tree.mark_private(target.private_containers())
        self._pair_new_containers()
        self._keep_vanished(gone)
        self._pair_new_folders()
        to_save = [pair for pair in self.pairs.values() if pair.name and (pair.record is None or renames.is_changed(pair))]
        replaced = (Tombstone(MappingKind.MAILBOX, each) for each in self._replaced)
        sync.mapping.write([*former.values(), *replaced, *map(sync.update_record, to_save)])
        self.pairs = {pair.id: pair for pair in self.pairs.values() if self._find_folders(pair)}

    def _match(self, records: list[PairRecord]) -> tuple[dict[str, PairRecord], list[PairRecord]]:
        """Return the record of each container, and the records whose container is gone.

        A record is matched by name, or else by a unique token, which a rename keeps, or else by the path of its folder, to
        which an interrupted pass may have renamed the container.
        """
        target, containers = self._target, self.survey.containers
        uses = Counter(each.token for each in containers.values())
        by_token = {each.token: name for name, each in containers.items() if each.token and uses[each.token] == 1}
        by_path = {self.survey.path(name): name for name in containers}
        matched: dict[str, PairRecord] = {}

        def match(name: str | None, record: PairRecord) -> bool:
            is_free = name is not None and name in containers and name not in matched
            return is_free and containers[name or ""].token == record.token and matched.setdefault(name or "", record) is record

        displaced = []
        for record in records:
            if record.name in self.survey.unreadable or target.is_excluded(self.survey.path(record.name)):
                self._left_folders.add(self._tree.paths.get(record.folder_name))
            elif not match(record.name, record):
                displaced.append(record)
        gone = []
        for record in displaced:
            path = self._tree.paths.get(record.folder_name)
            names = (by_token.get(record.token), None if path is None else by_path.get(path))
            if not (path != () and any(match(name, record) for name in names if name and self.survey.path(name))):
                gone.append(record)
        return matched, gone

    def _keep(self, matched: dict[str, PairRecord]) -> None:
        sync, target, tree = self._sync, self._target, self._tree
        paired: set[FolderPath] = set()
        # Two folders can have been given one path. The container that already has that name keeps it.
        for name in sorted(matched, key=lambda name: tree.paths.get(matched[name].folder_name) != self.survey.path(name)):
            record, own_path = matched[name], self.survey.path(name)
            path = tree.paths.get(record.folder_name)
            if path is None and own_path not in tree.by_path and tree.was_deleted(record.folder_name):
                self._deleted_folders.add(own_path)
                self._left_alone.add(name)
                if sync.options.sends:
                    remedy = f"Delete the {sync.traits.container_noun} {name!r}, exclude it, or create the folder again"
                    sync.report(own_path, f"the folder was deleted or moved out of {sync.root_path}. {remedy}")
            elif path is None or path in paired:
                self._replaced.append(record.id)
            elif target.is_excluded(path):
                self._left_alone.add(name)
                self._excluded.add(name)
            else:
                paired.add(path)
                self.pairs[record.id] = Pair(
                    record.id, path, name, record.token, record.first_new, record.folder_name, record=record,
                    is_cleared=bool(record.is_cleared),
                )  # fmt: skip

    def _refusal_to_create(self, path: FolderPath) -> str | None:
        """Return why no folder is created at a path. It would bring back a deleted parent, with all entries of its container."""
        parents = (path[:depth] for depth in range(len(path)) if path[:depth] in self._deleted_folders)
        return next((f"its parent {self._sync.label(parent)} was deleted or moved" for parent in parents), None)

    def _pair_new_containers(self) -> None:
        sync, tree, noun = self._sync, self._tree, self._sync.traits.container_noun
        by_path = {pair.path: pair for pair in self.pairs.values()}
        taken = {pair.name for pair in self.pairs.values()} | self._left_alone
        new: dict[FolderPath, Pair] = {}
        for name, container in sorted(self.survey.containers.items()):
            path = self.survey.path(name)
            if name in taken or not (sync.options.sends or path in tree.by_path):
                continue
            if other := by_path.get(path) or new.get(path):
                sync.report(path, f"the {noun} {name!r} is skipped, because the folder belongs to {other.name!r}")
            elif reason := self._refusal_to_create(path):
                sync.report(path, f"the {noun} {name!r} is skipped, because {reason}")
            else:
                new[path] = Pair(uuid.uuid4().hex, path, name, container.token, container.first_new)
        for path, reason in ({} if sync.options.dry_run else tree.create(new, self._target.privacy)).items():
            sync.report(path, f"the folder cannot be created: {reason.rstrip('.')}")
            del new[path]
        if sync.options.sends and not is_first_pass(sync):  # an old copy still has the containers that were removed since
            tree.mark((path for path in new if not self._target.is_excluded(path, sync.patterns.dropped)), is_removed=False)
        for pair in new.values():
            self._add(pair)

    def _add(self, pair: Pair) -> None:
        folders = self._tree.open_folders(pair.path) or self._tree.by_path.get(pair.path)
        pair.folder_name = self._tree.names[folders[0]] if folders else self._sync.label(pair.path)
        pair.is_cleared = bool(self._tree.privacy(pair.path).umask)
        self.pairs[pair.id] = pair

    def _keep_vanished(self, gone: list[PairRecord]) -> None:
        """Let the absence of a container travel only if another one shows that the tree is intact."""
        tree, options, noun = self._tree, self._sync.options, self._sync.traits.container_noun
        travels = options.delete_folders and options.sends and any(pair.record for pair in self.pairs.values())
        paired = {pair.path for pair in self.pairs.values()}
        for record in gone:
            path = tree.paths.get(record.folder_name)
            if path is None or path in paired or record.name in self.survey.containers or (not travels and tree.is_removed(path)):
                self._replaced.append(record.id)
                continue
            paired.add(path)
            if self._target.is_excluded(path) or self.survey.may_hide(path):
                self._left_folders.add(path)
                continue
            if self._target.is_excluded(self.survey.path(record.name), self._sync.patterns.dropped):
                self._replaced.append(record.id)  # it vanished while it was excluded, so it is filled again
                continue
            if travels and path:
                self.pairs[record.id] = Pair(record.id, path, folder_name=record.folder_name, record=record, is_vanished=True)
                continue
            self.vanished[path] = record
            if options.receives:
                option = "--delete" if self._sync.traits.deletes_containers else "--delete --delete-folders"
                logger.warning(
                    "The %s %r has vanished, so it is refilled. With %s, deleting one of several removes it at all sites.",
                    noun, record.name, option,
                )  # fmt: skip

    def _pair_new_folders(self) -> None:
        sync, tree, target = self._sync, self._tree, self._target
        known = {pair.path for pair in self.pairs.values()} | self._left_folders | set(map(self.survey.path, self._left_alone))
        taken = {self.survey.path(pair.name): pair for pair in self.pairs.values() if pair.name}
        for path in sorted(tree.by_path.keys() - known) if sync.options.receives else ():
            if target.is_excluded(path) or not tree.open_folders(path):
                continue
            if other := taken.get(path):
                owner = sync.label(other.path)
                sync.report(path, f"the folder is skipped, because its {sync.traits.container_noun} belongs to {owner}")
            else:
                self._add(Pair(uuid.uuid4().hex, path))

    def _find_folders(self, pair: Pair) -> bool:
        """Set the folders of a pair, and return whether it can be synchronized."""
        sync = self._sync
        pair.folders, pair.subfolders = self._tree.open_folders(pair.path), self._tree.subfolders(pair.path)
        pair.is_removed = self._tree.is_removed(pair.path)
        if pair.folders or pair.path not in self._tree.by_path:  # a dry run has not created the folder
            sync.count(pair.path, "known", 0)
            return True
        if sync.options.sends and pair.name and (entries := self.survey.containers[pair.name].entries):
            remedy = "Add one with `pfspark replica add`, or exclude the folder"
            sync.report(pair.path, f"{sync.store.name} has no replica of the folder. {remedy}", entries)
        return False

    def unread(self) -> set[str]:
        """Return the containers that may have entries and are neither paired nor excluded."""
        with_entries = {name for name, container in self.survey.containers.items() if container.entries}
        return {*self.survey.unreadable} | with_entries - {pair.name for pair in self.pairs.values()} - self._excluded
