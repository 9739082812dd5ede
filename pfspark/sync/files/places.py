"""The access of the files and directories that a tree has, or had until a sync removed them."""

from __future__ import annotations

import json
import os
from typing import NamedTuple

from pfspark.model.constants import MappingKind
from pfspark.query.lookup import Match
from pfspark.sync.files.access import Access
from pfspark.sync.files.disk import Disk, temporary_directory, temporary_file
from pfspark.sync.files.listing import Listing
from pfspark.sync.files.paths import ROOT, upward
from pfspark.sync.records import AccessRecord, digest
from pfspark.sync.survey import Survey
from pfspark.sync.sync_pass import SyncPass


class Place(NamedTuple):
    """A file, or a directory if `name` is None, that the tree has or had."""

    directory: str
    name: str | None = None


class Places:
    """Reads the access of each place once, so that it is still known after the pass has removed the place.

    Attributes:
        leaving: The files whose items are deleted, and the directories whose folders are marked as removed.
    """

    def __init__(self, sync: SyncPass, disk: Disk, listing: Listing, survey: Survey) -> None:
        self._sync, self._disk, self._listing, self._survey = sync, disk, listing, survey
        self._accesses: dict[Place, Access | OSError] = {}
        self._feasible: set[tuple[bool, str]] = set()
        self.leaving: set[Place] = set()

    def record_of(self, file: Place, content: str) -> AccessRecord:
        """Return the record for a file that has this hash. Raise OSError if its access cannot be read."""
        root, stored = self._sync.root_key, json.dumps([self.access(each).to_json() for each in with_ancestors(file)])
        uid = int(digest(root, file)[:15], 16)
        return AccessRecord(id=content, uid=uid, root=root, directory=file.directory, name=file.name or "", access=stored)

    def recall(self, **matches: Match) -> list[tuple[str, Place]]:
        """Load the recorded access of some removed files, and return their hashes and places."""
        sync, places = self._sync, []
        rows = sync.lookup.table(sync.mapping.stored, kind=MappingKind.ACCESS, root=sync.root_key, **matches)
        for record in AccessRecord.all_of(rows.sort_by("at")):
            places.append((record.id, place := Place(record.directory, record.name)))
            for each, access in zip(with_ancestors(place), json.loads(record.access), strict=True):
                if not self.exists(each):
                    self._accesses[each] = Access.from_json(access)
        return places

    def try_out(self, place: Place) -> None:
        """Raise OSError unless the sync can give the access of a place to a new file or directory."""
        access = self.access(place)
        if (kind := (place.name is None, repr(access))) in self._feasible:
            return
        with self._disk.entered(place.directory if self.exists(place) else ROOT) as parent:
            trial = temporary_directory(parent, 0o700) if place.name is None else temporary_file(parent, b"", access.initial_mode)
            with trial as new:
                access.apply(new)
        self._feasible.add(kind)

    def exists(self, place: Place) -> bool:
        """Return whether the tree has a place now."""
        return (
            place.directory in self._survey.names if place.name is None else place.name in self._listing.stamps[place.directory]
        )

    def is_known(self, place: Place) -> bool:
        """Return whether a place exists or was recalled."""
        return self.exists(place) or place in self._accesses

    def is_gone(self, place: Place) -> bool:
        """Return whether a place was removed or is `leaving`."""
        return place in self.leaving or not self.exists(place)

    def openness(self, place: Place) -> tuple[int, int]:
        """Return the rights of everybody and those of the group."""
        access = self.read(place)
        return (0, 0) if isinstance(access, OSError) else (access.mode & 0o007, access.mode & 0o070)

    def read(self, place: Place) -> Access | OSError:
        """Return the access of a place, or the reason why it cannot be read."""
        if place not in self._accesses:
            try:
                self._accesses[place] = self._disk.access(*place)
            except OSError as error:
                path = os.path.join(place.directory, place.name or "")
                self._accesses[place] = OSError(error.errno, f"the access of {path!r} cannot be read: {error.strerror}")
        return self._accesses[place]

    def access(self, place: Place) -> Access:
        """Return the access of a place, or raise OSError."""
        if isinstance(access := self.read(place), OSError):
            raise access
        return access


def with_ancestors(file: Place) -> list[Place]:
    """Return a file and then its ancestors, without the root."""
    return [file, *map(Place, upward(file.directory))]
