"""Apply the rename of a container to its folder, and that of a folder to its container."""

from __future__ import annotations

from collections.abc import Callable, Mapping

from pfspark.errors import RefusedError
from pfspark.sync.tree.folders import FolderTree
from pfspark.sync.tree.survey import FolderPath, Pair
from pfspark.sync.tree.sync_pass import SyncPass
from pfspark.sync.tree.target import TargetRefusedError, Tree


class Renames:
    """The renames of one pass. One that it cannot apply is not recorded, so a later pass finds it again."""

    def __init__(
        self,
        sync: SyncPass,
        tree: FolderTree,
        target: Tree,
        pairs: Mapping[str, Pair],
        refusal: Callable[[FolderPath], str | None],
    ) -> None:
        """The `pairs` are the recorded ones. `refusal` returns why no folder may have a path."""
        self._sync, self._tree, self._target, self._survey = sync, tree, target, target.survey
        self._pairs, self._refusal = dict(pairs), refusal
        self._recorded = {pair.id: (pair.record.name, tuple(pair.record.path)) for pair in pairs.values() if pair.record}
        self._changed: set[str] = set()
        self._applied: list[tuple[str, str]] = []

    def follow(self) -> Callable[[str], str]:
        """Apply renames until none is left that can be applied, because one may free the name for another.

        Return a function that gives the present name of a container.
        """
        problems: dict[str, str] = {}
        while True:
            differing = [pair for pair in self._pairs.values() if self._container_path(pair) != pair.path]
            differing.sort(key=lambda pair: len(pair.path))  # a parent takes its children along
            if not any(self._rename(pair, problems) for pair in differing):
                break
        noun = self._sync.traits.container_noun
        for pair in differing:
            if problem := problems.get(pair.id):
                self._sync.report(pair.path, f"the folder and its {noun} {pair.name!r} keep different names: {problem}")
        return lambda name: self._renamed(name, self._applied)

    def is_changed(self, pair: Pair) -> bool:
        """Return whether a recorded pair has names that must be recorded."""
        has_moved = self._recorded[pair.id] != (pair.name, pair.path)
        return pair.id in self._changed or (has_moved and self._container_path(pair) == pair.path)

    def _container_path(self, pair: Pair) -> FolderPath:
        return self._survey.path(pair.name or "")

    def _rename(self, pair: Pair, problems: dict[str, str]) -> bool:
        """Rename the side that still has the recorded name, or the container if both changed. Return whether that was done."""
        options, (name, path) = self._sync.options, self._recorded[pair.id]
        try:
            if options.receives and pair.path != path:
                self._rename_container(pair)
            elif options.sends and pair.name != name:
                self._move_folder(pair)
            else:
                return False
        except TargetRefusedError as error:
            problems[pair.id] = f"the rename failed: {error}"
            return False
        except RefusedError as error:
            problems[pair.id] = str(error).rstrip(".")
            return False
        # Each pair is renamed at most once, even if the result is not the intended name.
        self._recorded[pair.id] = pair.name or "", pair.path
        self._changed.add(pair.id)
        return True

    def _move_folder(self, pair: Pair) -> None:
        old, new = pair.path, self._container_path(pair)
        if reason := self._refusal(new):
            raise RefusedError(reason)
        # A parent that cannot hold entries has no pair, so its rename shows only in the names of its children.
        paired = {each.path for each in self._pairs.values()}
        while old[-1] == new[-1] and not (old[:-1] in paired or self._survey.shows(old[:-1]) or new[:-1] in self._tree.by_path):
            old, new = old[:-1], new[:-1]
        self._tree.move(old, new)
        for each in self._pairs.values():
            (name, recorded), path = self._recorded[each.id], self._tree.paths.get(each.folder_name, each.path)
            if path != each.path == recorded:  # a subfolder that came along must not look renamed by a user
                self._recorded[each.id] = name, path
                self._changed.add(each.id)
            each.path = path

    def _rename_container(self, pair: Pair) -> None:
        old = pair.name or ""
        rename = [(old, self._target.rename(old, pair.path))]
        self._applied += rename
        self._survey.rename(lambda name: self._renamed(name, rename))
        for each in self._pairs.values():
            each.name = self._renamed(each.name or "", rename)

    def _renamed(self, name: str, renames: list[tuple[str, str]]) -> str:
        for old, new in renames:
            name = renamed(name, old, new, self._survey.delimiter)
        return name


def renamed(name: str, old: str, new: str, delimiter: str) -> str:
    """Return the name of a container after it or one of its ancestors was renamed."""
    return new + name.removeprefix(old) if name == old or name.startswith(old + delimiter) else name
