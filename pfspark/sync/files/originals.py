"""Find the local original of each file and directory that a pass creates, so that it gets the same access.

Modes are not replicated, and a move arrives as a new item and a deletion. The original of a new file is therefore inferred:

1. A file takes after one with the same content, preferably one that this pass removes.
2. A conflict copy takes after the file without its suffix. So does another file with a suffix, if its content is new.
3. A directory takes after the one from which most of its files come.
4. What returns to a place takes after what was there, unless that would give it more access.

An original may be gone by then, because a user removed it or the deletion arrived first. `AccessHistory` still has its access.

What is new to this site is also restricted to the privacy of its source. What it already had keeps its access.
"""

from __future__ import annotations

import hashlib
import logging
import os
import re
import stat
from collections import Counter, defaultdict
from collections.abc import Collection, Sequence
from itertools import takewhile

from pfspark.documents.names import CONFLICT_PATTERN, SUFFIX_PATTERN, item_name
from pfspark.documents.privacy import Privacy
from pfspark.model.constants import PARENT_UMASK, UMASK
from pfspark.spark.data.relation import Relation
from pfspark.sync.files.access import UNRESTRICTED, Access, Restriction
from pfspark.sync.files.access_history import AccessHistory
from pfspark.sync.files.disk import Disk, temporary_directory
from pfspark.sync.files.enclosures import Enclosures
from pfspark.sync.files.listing import Listing
from pfspark.sync.files.paths import ROOT, directory_name, folder_path, upward
from pfspark.sync.files.places import Place, Places, with_ancestors
from pfspark.sync.files.plan import Write
from pfspark.sync.tree.decisions import Decision, SyncAction
from pfspark.sync.tree.folders import FolderTree
from pfspark.sync.tree.survey import FolderPath, Pair, Survey
from pfspark.sync.tree.sync_pass import SyncPass

logger = logging.getLogger(__name__)

MAX_CANDIDATES = 50
"""How many of the files with one content are compared for each new file."""
_EMPTY_HASH = hashlib.sha256().hexdigest()
_SUFFIX = re.compile(rf" \([^()]+{SUFFIX_PATTERN}(?=[^()]*\Z)")


class Originals:
    """The originals of one pass."""

    def __init__(
        self, sync: SyncPass, disk: Disk, listing: Listing, survey: Survey, history: AccessHistory, folders: FolderTree
    ) -> None:
        self.history, self._folders, self._enclosures = history, folders, Enclosures(disk)
        self._sync, self._disk, self._listing, self._survey = sync, disk, listing, survey
        self._files: dict[tuple[str, str], Place] = {}
        """The original of each new file, by pair and name."""
        self._guessed: set[tuple[str, str]] = set()
        """The new files that may be unrelated to their originals."""
        self._former: dict[tuple[str, str], Place] = {}
        """The removed file whose name a new file has, apart from suffixes."""
        self._directories: dict[FolderPath, Place] = {}
        self._places = Places(history, disk, listing, survey)
        self._obstacles: dict[str, OSError] = {}
        """Why the existing directory of a pair cannot get the access of its original."""

    def of_file(self, row: Decision) -> Access | None:
        """Return the access for a new file that has an original. Raise OSError if the file must wait."""
        if error := self._obstacles.get(row["pair"]):
            raise error
        key, places = (row["pair"], row["identity"]), self._places
        original = self._files.get(key)
        recorded = original and places.versions.get((original, row["content"]))  # another file may have its name by now
        former = None if original in places.leaving else self._former.get(key)
        return _most_private(self._inherited(original), recorded, self._inherited(former))

    def of_directory(self, path: FolderPath) -> Access | None:
        """Return the access for a new directory that has an original. Raise OSError if that could not be read."""
        original, name = self._directories.get(path), self._places.directory_at(path)
        former = self._places.access(Place(name))._replace(is_for_copy=True) if name else None
        if original and original.directory != name and self._places.is_gone(original):
            return _most_private(self._inherited(original), former)
        return _most_private(former, self._inherited(original))

    def file_restriction(self, row: Write) -> Restriction:
        """Return what a file must not grant. Nothing is taken from one that is only edited or moved."""
        key = row["pair"], row["identity"]
        original = None if key in self._guessed or row["content"] == _EMPTY_HASH else self._files.get(key)
        if row["is_same_item"] if row["is_present"] else original and self._places.is_gone(original):
            return UNRESTRICTED
        source = Privacy.of({UMASK: row["umask"], PARENT_UMASK: row["parent_umask"]})
        return self._enclosures.restriction(self._sync.active[row["pair"]].name or ROOT, source)

    def directory_restriction(self, path: FolderPath, parent: str) -> Restriction:
        """Return what a new directory must not grant. One that is moved loses only what its source has lost with the move."""
        source, original = self._folders.privacy(path), self._directories.get(path)
        if original and self._places.is_gone(original):
            before = self._folders.privacy(folder_path(original.directory)).umask | source.parent_umask
            source = Privacy(source.umask if source.umask & ~before else 0)
        return self._enclosures.restriction(parent, source)

    def _inherited(self, original: Place | None) -> Access | None:
        if original is None:
            return None
        access = self._places.access(original)
        return access if self._places.is_gone(original) else access._replace(is_for_copy=True)

    def find(self, actions: Relation) -> None:
        """Find and read the originals of what the actions create."""
        sync, new = self._sync, []
        self._places.leaving = {Place(pair.name) for pair in sync.active.values() if pair.name and pair.is_removed}
        columns, kinds = ("pair", "identity", "content", "action", "is_present"), (SyncAction.WRITE, SyncAction.REMOVE)
        for row in sync.lookup.records(actions, *columns, action=kinds):
            if row["action"] == SyncAction.REMOVE:
                self._places.leaving.add(Place(sync.active[row["pair"]].name or "", row["identity"]))
            elif not row["is_present"]:
                new.append((sync.active[row["pair"]], row["identity"], row["content"]))
        candidates = self._candidates({content for _, _, content in new})
        for pair, name, content in new:
            place = self._best(candidates, pair, name, content)
            if place is None or (place not in self._places.leaving and re.search(CONFLICT_PATTERN, name)):
                place = self._without_suffix(pair, name) or place
            if place:
                self._files[pair.id, name] = place
        self._match_directories(Counter(pair.path[:depth] for pair, _, _ in new for depth in range(len(pair.path) + 1)))
        self._match_names([(pair, name) for pair, name, _ in new])
        self._match_edited_moves([each for each in new if (each[0].id, each[1]) not in self._files])
        for place in (*self._files.values(), *self._directories.values()):
            self._places.read(place)
        self._adjust_existing_directories()

    def _match_names(self, new: Sequence[tuple[Pair, str]]) -> None:
        """Find the files that had the names of the new ones, in their own directories and in the originals of those."""
        places = self._places
        own = {path: name for path in {pair.path for pair, _ in new} if (name := places.directory_at(path))}
        originals = (*self._files.values(), *self._directories.values())  # a later version may have had another access
        names = {each for _, name in new for each in _with_fewer_suffixes(name)} | {each.name for each in originals if each.name}
        places.recall(mailbox={*own.values(), *(each.directory for each in originals)}, identity=names)

        def namesake(directory: str, name: str) -> Place | None:
            return next(filter(places.is_known, (Place(directory, each) for each in _with_fewer_suffixes(name))), None)

        for pair, name in new:
            key = pair.id, name
            # A file may have been edited as well as moved with its directory.
            moved = (old := self._directories.get(pair.path)) and namesake(old.directory, name)
            if moved and (key not in self._files or (moved.name == name and places.exists(moved))):
                self._files[key] = moved
            if former := namesake(own[pair.path], name) if pair.path in own else None:
                if not places.exists(former):
                    self._former[key] = former
                else:
                    self._files.setdefault(key, former)

    def _match_edited_moves(self, new: Sequence[tuple[Pair, str, str]]) -> None:
        """Match a file with the only private one that is leaving and has its name, or that it alone succeeds in its directory."""
        places, records = self._places, []
        by_name, by_directory = defaultdict[str, list[Place]](list), defaultdict[str | None, list[Place]](list)
        for place in places.leaving - {*self._files.values()} if new and self._sync.options.delete else ():
            if place.name and isinstance(access := places.read(place), Access) and access.openness[0] == 0:
                by_name[place.name].append(place)
                by_directory[place.directory].append(place)
        amounts = Counter(pair.id for pair, _, _ in new)
        for pair, name, content in new:
            similar = by_name[name] or (by_directory[pair.name] if amounts[pair.id] == 1 else [])
            if len(similar) == 1 and (pair.id, name) not in self._former:
                self._files[pair.id, name] = old = similar[0]
                self._guessed.add((pair.id, name))
                records.append(self.history.file_record(old.directory, old.name or "", content, places.access(old)))
        self._sync.mapping.write(records)  # the pass may be killed between the removal and the write

    def _without_suffix(self, pair: Pair, name: str) -> Place | None:
        plain = _SUFFIX.sub("", name)
        return Place(pair.name, plain) if pair.name and plain in self._listing.stamps[pair.name] else None

    def _candidates(self, hashes: Collection[str]) -> dict[tuple[str, ...], list[Place]]:
        """Index the present and removed files with these contents by `(hash,)`, `(hash, name)` and `(hash, name, parent)`."""
        sync, lookup, index = self._sync, self._sync.lookup, defaultdict[tuple[str, ...], list[Place]](list)
        pairs, places = sync.active | sync.skipped, {*self._places.recall(id=hashes)}
        if ids := lookup.values(sync.mapping.stored, "id", hash=hashes) & pairs.keys():
            for row in lookup.records(sync.records(ids), "pair", "identity", "hash", hash=hashes):
                if self._places.exists(place := Place(pairs[row["pair"]].name or "", row["identity"])):
                    places.add((row["hash"], place))
                    self._places.versions.pop((place, row["hash"]), None)  # its present access counts
        for content, place in sorted(places, key=lambda each: (each[1] not in self._places.leaving, each)):
            key = content, place.name or "", os.path.basename(place.directory)
            for length in (1, 2, 3):
                index[key[:length]].append(place)
        return index

    def _best(self, candidates: dict[tuple[str, ...], list[Place]], pair: Pair, name: str, content: str) -> Place | None:
        """Prefer a file that is leaving, then the most similar path, then a present file, then the most private one."""
        if (content,) not in candidates:
            return None
        key = content, name, item_name(directory_name(pair.path[-1])) if pair.path else ROOT
        places = {each for length in (1, 2, 3) for each in candidates.get(key[:length], [])[:MAX_CANDIDATES]}
        if content == _EMPTY_HASH:  # that two files are empty does not make one a copy of the other
            places = {
                each for each in places if each in self._places.leaving or (each.name == name and not self._places.exists(each))
            }

        def rank(place: Place) -> tuple[object, ...]:
            levels = zip((place.name, *reversed(folder_path(place.directory))), (name, *reversed(pair.path)), strict=False)
            same_end = [*takewhile(lambda names: names[0] == names[1], levels)]
            return (
                place not in self._places.leaving,
                -len(same_end),
                not self._places.exists(place),
                self._places.openness(place),
                place,
            )

        return min(places, key=rank, default=None)

    def _match_directories(self, new_files: Counter[FolderPath]) -> None:
        """Line up the ancestors of each new file with those of its original, from the bottom.

        A directory that stays counts as copied only if at least half of the `new_files` below a path come from it.
        """
        sync, votes = self._sync, defaultdict[FolderPath, Counter[Place]](Counter)
        for (id, directory), amount in Counter((id, place.directory) for (id, _), place in self._files.items()).items():
            path = sync.active[id].path
            for depth, old in zip(range(len(path), 0, -1), upward(directory), strict=False):
                is_ancestor = (old_path := folder_path(old)) == path[: min(len(old_path), depth - 1)]
                if is_ancestor or (self._survey.shows(path[:depth]) and not self._awaits_files_of(path[:depth], Place(old))):
                    break
                if self._places.is_known(Place(old)):
                    votes[path[:depth]][Place(old)] += amount
        for path, amounts in votes.items():
            ranked = (
                (not self._places.is_gone(each), -amount, self._places.openness(each), each) for each, amount in amounts.items()
            )
            *_, best = min(ranked)
            if self._places.is_gone(best) or 2 * amounts[best] >= new_files[path]:
                self._directories[path] = best
        unclaimed = {each for each in self._places.leaving if each.name is None} - {*self._directories.values()}
        private = {each: folder_path(each.directory) for each in unclaimed if self._places.openness(each)[0] == 0}
        for path in sorted(pair.path for pair in sync.active.values() if not (pair.name or pair.is_removed or pair.is_vanished)):
            if path not in self._directories and (place := self._without_files(path, private)):
                self._directories[path] = place

    def _without_files(self, path: FolderPath, private: dict[Place, FolderPath]) -> Place | None:
        """Return the original of a directory whose files give no hint, because it is empty or they have not arrived.

        That is its namesake in the original of its parent, or else the only `private` directory that is leaving the same parent
        or has the same name. A wrong guess thus opens it to nobody outside the group of that directory.
        """
        if parent := self._directories.get(path[:-1]):
            name = self._places.directory_at((*folder_path(parent.directory), path[-1]))
            return Place(name) if name else None
        similar = [place for place, old in private.items() if old[:-1] == path[:-1] or old[-1:] == path[-1:]]
        return similar[0] if len(similar) == 1 else None

    def _awaits_files_of(self, path: FolderPath, old: Place) -> bool:
        """Return whether an earlier pass may have created a directory for the move of `old`, before any of its files arrived."""
        name, stamps = self._survey.name_of(path), self._listing.stamps
        if name is None or name == old.directory or stamps[name] or not self._places.is_gone(old):
            return False
        if self._survey.has_children(path) and any(files and each.startswith(f"{name}/") for each, files in stamps.items()):
            return False
        mode = 0o777 & ~self._enclosures.restriction(os.path.dirname(name), self._folders.privacy(path)).denied
        try:
            with self._disk.entered(os.path.dirname(name)) as parent, temporary_directory(parent, mode) as (new, _):
                # Any other access is an administrator's choice.
                return self._places.read(Place(name)) in (Access.of(new), self._places.read(old))
        except OSError as error:
            logger.info("Cannot learn the default access beside %r: %r", name, error)
            return False

    def _adjust_existing_directories(self) -> None:
        for path, place in self._directories.items():
            if (name := self._survey.name_of(path)) and self._places.read(Place(name)) != self._places.read(place):
                try:
                    self._places.try_out(place)  # a change that fails midway would look like that of an administrator
                    restriction = self.directory_restriction(path, os.path.dirname(name))
                    with self._disk.changing(name) as directory:
                        self._places.access(place).restricted(restriction, stat.S_IFDIR).apply(directory)
                    self._enclosures.forget()
                    self.history.note_directory(name)
                except OSError as error:
                    self._obstacles |= {id: error for id, pair in self._sync.active.items() if pair.path[: len(path)] == path}

    def release(self, rows: Sequence[Decision]) -> list[Decision]:
        """Record the access of files that are to be removed, and return those that may go.

        A moved file stays while its new place cannot get its access, because the site would otherwise have it nowhere.
        """
        sync, released, records = self._sync, [], []
        needed = {*self._files.values(), *self._directories.values()}
        for row in rows:
            pair = sync.active[row["pair"]]
            place = Place(pair.name or "", row["identity"])
            try:
                for each in needed.intersection(with_ancestors(place)) if place in needed else ():
                    self._places.try_out(each)
                records.append(
                    self.history.file_record(place.directory, row["identity"], row["content"], self._places.access(place))
                )
                released.append(row)
            except OSError as error:
                sync.leave_out(pair, f"{place.name!r} is not removed: {error.strerror}")
        sync.mapping.write(records)
        return released


def _with_fewer_suffixes(name: str) -> list[str]:
    """Return a name, and what remains of it as its suffixes are removed one by one."""
    plain = _SUFFIX.sub("", name)
    return [name] if plain == name else [name, *_with_fewer_suffixes(plain)]


def _most_private(*accesses: Access | None) -> Access | None:
    """Return the first of those that grant the least."""
    return min(filter(None, accesses), key=lambda each: each.openness, default=None)
