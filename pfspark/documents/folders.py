"""Match the directories of a tree with the folders below the destination of an import."""

from __future__ import annotations

import os
from collections import Counter, defaultdict
from collections.abc import Mapping, Sequence
from typing import NamedTuple

from pfspark.documents import names
from pfspark.documents.walking import Tree
from pfspark.model.paths import escape_name, unescape_name

Subfolders = Mapping[str, Sequence[tuple[str, str]]]
"""The ID and stored name of the subfolders of each folder."""


class FolderMatch(NamedTuple):
    """The result of `match_folders`.

    Attributes:
        existing: The folder of each directory that has one, by the directory's index.
        new: For each other directory, an existing ancestor and the unescaped names from there. The ancestor is the root unless
            a folder on the way cannot be found by its directory's name.
        complete: The folders whose files were all listed, or whose directory is gone. Only their items can be missing.
    """

    existing: dict[int, str]
    new: dict[int, tuple[str, tuple[str, ...]]]
    complete: set[str]


def match_folders(tree: Tree, root: str, subfolders: Subfolders) -> FolderMatch:
    """Match a walked tree with the folders, recognizing the names that an export gives them."""
    entries: defaultdict[int | None, dict[bytes, int | None]] = defaultdict(dict)
    for index, (parent, path) in enumerate(tree.directories):
        entries[parent][os.path.basename(path)] = index
    skipped = {each.path for each in tree.skipped}
    for directory, path, _ in tree.skipped:  # a link or an unreadable entry may stand for a directory
        entries[directory].setdefault(os.path.basename(path), None)

    match = FolderMatch({0: root}, {}, set())
    complete, gone = {0}, []
    routes: dict[int, tuple[str, tuple[str, ...]]] = {0: (root, ())}
    for index, (parent, path) in enumerate(tree.directories):
        if parent in complete and path not in skipped:
            complete.add(index)
        if parent is not None and index not in routes:
            anchor, relative = routes[parent]
            routes[index] = anchor, (*relative, names.decoded(os.path.basename(path)))
        if (folder := match.existing.get(index)) is None:
            match.new[index] = routes[index]
            continue
        chosen, absent = _match_names(sorted(entries[index]), subfolders.get(folder, ()))
        stored = dict(subfolders.get(folder, ()))
        uses = Counter(stored.values())
        for name, each in chosen.items():
            if (child := entries[index][name]) is not None:
                match.existing[child] = each
                if stored[each] != escape_name(names.decoded(name)) or uses[stored[each]] > 1:
                    routes[child] = each, ()
        if index in complete:
            match.complete.add(folder)
            gone += absent
    while gone:
        if (folder := gone.pop()) not in match.complete:  # concurrent moves can create a cycle
            match.complete.add(folder)
            gone += (each for each, _ in subfolders.get(folder, ()))
    return match


def _match_names(directories: Sequence[bytes], folders: Sequence[tuple[str, str]]) -> tuple[dict[bytes, str], list[str]]:
    """Return the folder of each directory name that has one, and the folders that no name refers to.

    The precedence is that of `query.items.documents` for files.
    """
    index: defaultdict[tuple[int, bytes], list[str]] = defaultdict(list)
    stored: defaultdict[str, list[str]] = defaultdict(list)  # `escape_name` may have shortened a directory's name
    for folder, name in sorted(folders):
        stored[name].append(folder)
        for key in enumerate(names.entry_keys(unescape_name(name), folder, is_directory=True)):
            index[key].append(folder)
    candidates = []
    for directory in directories:
        plain, suffixed, normalized = (index[key] for key in enumerate(names.file_keys(directory)))
        plain = stored[escape_name(names.decoded(directory))] or plain
        candidates.append(
            (1, directory, plain) if plain else (0, directory, suffixed) if suffixed else (2, directory, normalized)
        )
    owners: dict[str, bytes] = {}
    for _, directory, matching in sorted(candidates):
        if free := [folder for folder in matching if folder not in owners]:
            owners[free[0]] = directory
    named = {folder for _, _, matching in candidates for folder in matching}
    return {directory: folder for folder, directory in owners.items()}, [each for each, _ in folders if each not in named]
