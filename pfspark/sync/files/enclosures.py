"""Whom the directories of a tree keep out: what a sync tells the other sites, and what it need not deny to a new entry."""

from __future__ import annotations

import json
import logging
import stat
from functools import lru_cache

from pfspark.config.file_modes import GROUP, OTHERS
from pfspark.documents.privacy import Privacy
from pfspark.sync.files.access import UNRESTRICTED, Access, Restriction
from pfspark.sync.files.disk import Disk
from pfspark.sync.files.listing import Listing
from pfspark.sync.files.paths import ROOT, upward

logger = logging.getLogger(__name__)

_CACHED_ACCESSES = 1000
"""A tree has few distinct accesses, however many directories it has."""


class Enclosures:
    """The directories of one pass. Each is read when it is first needed, because a scan may be older than a change of mode."""

    def __init__(self, disk: Disk) -> None:
        self._disk = disk
        self._accesses: dict[str, Access | None] = {}

    def privacy(self, directory: str) -> Privacy:
        """Return whom a directory keeps out. One that cannot be read counts as private."""
        own, *above = (access.umask(stat.S_IFDIR) if access else GROUP | OTHERS for access in self._upward(directory))
        return Privacy(own, max(above, default=0))

    def restriction(self, directory: str, source: Privacy) -> Restriction:
        """Return what a new entry of a directory must not grant, to be as private as at its source."""
        if not source.effective:
            return UNRESTRICTED
        closed = [access.mode for access in self._upward(directory) if access and not access.mode & stat.S_IXOTH]
        shut_out = max((OTHERS if mode & stat.S_IXGRP else GROUP | OTHERS for mode in closed), default=0)
        harmful = source.effective & ~shut_out
        return Restriction(source.umask | harmful, harmful)

    def _upward(self, directory: str) -> list[Access | None]:
        """Return the access of a directory and then of its ancestors, including the root."""
        names = [*upward(directory), ROOT]
        for name in names:
            if name not in self._accesses:
                try:
                    self._accesses[name] = self._disk.access(name)
                except OSError as error:
                    logger.info("Cannot read the access of %r: %r", name, error)
                    self._accesses[name] = None
        return [self._accesses[name] for name in names]

    def forget(self) -> None:
        """Read the directories again, after the pass has changed the access of one."""
        self._accesses.clear()


def private_directories(listing: Listing) -> dict[str, int]:
    """Return the umask of each directory below the root that keeps out more users than those above it do."""
    umasks = {name: umask for name, access in listing.accesses.items() if (umask := _umask_of(access))}
    return {
        name: umask
        for name, umask in umasks.items()
        if name != ROOT and all(umasks.get(each, 0) < umask for each in (ROOT, *upward(name)[1:]))
    }


@lru_cache(_CACHED_ACCESSES)
def _umask_of(access: str) -> int:
    return Access.from_json(json.loads(access)).umask(stat.S_IFDIR)
