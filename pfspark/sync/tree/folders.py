"""The folders below the root of a sync, by path."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping
from functools import reduce

from pfspark.documents.privacy import Privacy
from pfspark.errors import RefusedError
from pfspark.model.constants import MAX_FOLDER_DEPTH, REMOVED
from pfspark.model.paths import unescape_name
from pfspark.query import pending
from pfspark.query.folders.related_folders import RelatedFolders
from pfspark.query.folders.store_view import StoreView
from pfspark.sync.tree.spellings import Spellings
from pfspark.sync.tree.survey import FolderPath
from pfspark.sync.tree.sync_pass import SyncPass


class FolderTree:
    """The store's view of the subtree, after its pending edits.

    Attributes:
        by_path: The undeleted folders. Sites that create a folder independently give a path several.
        names: The name of each folder in edit IDs and in the mapping.
        paths: The path for each of these names.
    """

    def __init__(self, sync: SyncPass) -> None:
        """Read the tree, and set the pass's `lookup` and `root_path`."""
        self._sync, self._spellings = sync, Spellings(set(), set())
        self._load()

    def _load(self) -> None:
        sync = self._sync
        sync.lookup = sync.store.current()
        root = self._resolved(sync.store.root)
        self._view = view = StoreView(
            RelatedFolders(sync.lookup, sync.store.org, sync.store.name).of_subtrees([root]), sync.store.name
        )
        if (root_path := view.path(root)) is None:
            raise RefusedError(f"Folder {sync.root_path} is deleted or unknown at {sync.store.name}. Choose another folder.")
        sync.root_path = root_path
        self._stored_paths = {}
        for folder, depth in sorted(view.descendants(root).items()):
            chain = [view.folders[each] for each in reversed(view.ancestors(folder)[:depth])]
            if not any(each.dead for each in chain):
                self._stored_paths[folder] = tuple(each.name for each in chain)
        self.names = sync.store.folder_names(self._stored_paths)
        self.spell(self._spellings)

    def spell(self, spellings: Spellings) -> None:
        """Index the folders by their paths as the target spells them."""
        self._spellings = spellings
        self.by_path = defaultdict[FolderPath, list[str]](list)
        for folder, path in self._stored_paths.items():
            self.by_path[spellings.of(path)].append(folder)
        self.paths = {self.names[folder]: path for path, group in self.by_path.items() for folder in group}
        self._subfolders = defaultdict[FolderPath, list[str]](list)
        for path in sorted(self.by_path):
            if path and not self.is_removed(path):
                self._subfolders[path[:-1]].append(path[-1])

    def _resolved(self, name: str) -> str:
        return pending.resolve(self._sync.lookup, self._sync.store.org, name) if name.startswith("@") else name

    def open_folders(self, path: FolderPath) -> list[str]:
        """Return the folders at a path of which the store has a replica, in an order on which all sites agree."""
        folders = (each for each in self.by_path.get(path, ()) if self._view.folders[each].is_open)
        return sorted(folders, key=self.names.__getitem__)

    def subfolders(self, path: FolderPath) -> list[str]:
        """Return the names of the subfolders at a path that are not marked as removed."""
        return self._subfolders[path]

    def is_removed(self, path: FolderPath) -> bool:
        """Return whether all folders at a path are marked as removed."""
        return bool(folders := self.by_path.get(path)) and all(self._view.folders[each].is_removed for each in folders or ())

    def mark(self, paths: Iterable[FolderPath], *, is_removed: bool) -> None:
        """Set or clear the mark of the folders at these paths. Deleting a folder instead would erase concurrent edits."""
        changed = [path for path in paths if self.is_removed(path) != is_removed]
        folders = [each for path in changed for each in self.by_path.get(path, ())]
        if self._submit({each: {REMOVED: str(is_removed).lower()} for each in folders}):
            for folder in folders:
                self._view.folders[folder].is_removed = is_removed

    def privacy(self, path: FolderPath) -> Privacy:
        """Return whom the directory of a path keeps out at any site."""
        return reduce(Privacy.combined, (self._view.folders[each].privacy for each in self.by_path.get(path, ())), Privacy())

    def mark_private(self, umasks: Mapping[FolderPath, int]) -> None:
        """Make the privacy of existing folders at least that of their directories. It never decreases, so the sites agree."""
        stricter = {path: umask for path, umask in umasks.items() if umask & ~self.privacy(path).umask}
        marks = {each: Privacy(umask) for path, umask in stricter.items() for each in self.open_folders(path)}
        if self._submit({each: mark.properties() for each, mark in marks.items()}):
            for each, mark in marks.items():
                self._view.folders[each].privacy = self._view.folders[each].privacy.combined(mark)

    def _submit(self, marks: Mapping[str, Mapping[str, str]]) -> bool:
        """Set properties of folders, and return whether that took an edit."""
        sync = self._sync
        if not marks or sync.options.dry_run:
            return False
        sync.store.mark_folders(self._resolved(sync.store.root), {self._resolved(each): marks[each] for each in marks})
        sync.has_edits = True
        return True

    def was_deleted(self, name: str) -> bool:
        """Return whether a folder that is not in the subtree was deleted or moved away. Otherwise a restore has lost it."""
        folder, sync = self._resolved(name), self._sync
        return folder in self._view.folders or sync.lookup.exists(
            "hierarchy", org=sync.store.org, store=sync.store.name, folder=folder
        )

    def create(
        self, paths: Iterable[FolderPath], privacy: Callable[[FolderPath], Privacy] = lambda path: Privacy()
    ) -> dict[FolderPath, str]:
        """Create folders and their ancestors, and return the reason for each that the store refuses."""
        sync, refused = self._sync, dict[FolderPath, str]()
        by_anchor = defaultdict[FolderPath, list[FolderPath]](list)
        for path in paths:
            anchor = next(path[:depth] for depth in range(len(path), -1, -1) if path[:depth] in self.by_path)
            if sync.label(path).count("/") > MAX_FOLDER_DEPTH:  # it would fail the batch of its anchor
                refused[path] = f"the hierarchy can have only {MAX_FOLDER_DEPTH} levels"
            elif anchor != path:
                by_anchor[anchor].append(path)
        for anchor, wanted in by_anchor.items():
            relative = {tuple(map(unescape_name, path[len(anchor) :])): privacy(path) for path in wanted}
            try:
                sync.store.create_folders(self._parent(anchor), relative)
            except RefusedError as error:
                refused |= dict.fromkeys(wanted, str(error))
        if by_anchor:
            sync.has_edits = True
            self._load()
        lost = (path for wanted in by_anchor.values() for path in wanted if path not in self.by_path)
        return dict.fromkeys(lost, "its name is too long") | refused

    def _parent(self, path: FolderPath) -> str:
        return (self.open_folders(path) or self.by_path[path])[0]

    def move(self, path: FolderPath, target: FolderPath) -> None:
        """Give all folders at a path another one. Raise RefusedError if the store refuses."""
        sync = self._sync
        for reason in self.create([target[:-1]]).values():
            raise RefusedError(reason)
        parent = None if target[:-1] == path[:-1] else self._parent(target[:-1])
        sync.store.move_folders(self.by_path[path], target[-1], parent, label=sync.label(path))
        sync.has_edits = True
        self._load()
