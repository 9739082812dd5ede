"""Who can read tables whose catalog or storage decides that by its own grants."""

from __future__ import annotations

import os
import stat
from collections.abc import Collection
from pathlib import Path

from pfspark.config import file_modes
from pfspark.model.schemas import STORED_TABLES
from pfspark.storage import locations
from pfspark.storage.backends.spark.location import Location
from pfspark.storage.delta.delta_log import LOG
from pfspark.storage.rounds.ledger import LEDGER

SHARED_WITH_SPARK = 0o2770
"""The mode with which an administrator opens a directory to a Spark server that runs as another user."""


class Access:
    """The access to tables at a URL. Grants say nothing about this machine's users."""

    def __init__(self, location: Location) -> None:
        self._location, self.where = location, location.where

    def permitted_bits(self, copy: Path) -> int:
        """Return the mode bits that a local copy of these tables may have."""
        return file_modes.OWNER | (file_modes.GROUP if stat.S_IMODE(copy.stat().st_mode) == SHARED_WITH_SPARK else 0)

    def protect(self, new_tables: Collection[str]) -> None:
        """Keep other users out of tables that are still empty, if the location as a whole does not."""

    def restrict_to(self, source: Access) -> bool:
        """Give the existing directories no more access than other tables have. Return False if the storage decides that."""
        return False


class SchemaAccess(Access):
    """The access to the tables of a catalog, which may store them on this machine."""

    def protect(self, new_tables: Collection[str]) -> None:
        """Restrict the tables of a new lake if a local schema admits other users. Later tables get the access of the ledger."""
        if not new_tables or (root := locations.schema_directory(self._location.spark, self.where)) is None:
            return
        directories = {each.name: each for each in table_directories(root)}
        ledger = None if LEDGER in new_tables else directories.get(LEDGER)
        permitted = ledger.stat().st_mode if ledger else file_modes.private_bits(root)
        if root.stat().st_mode & file_modes.ALL_ENTER & ~permitted:
            for name in directories.keys() & new_tables:
                file_modes.restrict_or_warn(directories[name], permitted)

    def restrict_to(self, source: Access) -> bool:
        """Restrict the directories of the lake's tables if they are local. That of the schema may also hold other tables."""
        root = locations.schema_directory(self._location.spark, self.where)
        tables = table_directories(root) if root else []
        restricted = [file_modes.restrict(each, source.permitted_bits(each)) for each in tables]
        return bool(restricted) and all(restricted)


def table_directories(root: Path) -> list[Path]:
    """Return the subdirectories that hold tables of a lake."""
    # Unlike `presence.is_dir`, this accepts a directory that only a Spark server can enter.
    return [root / name for name in STORED_TABLES if os.path.isdir(root / name / LOG)]
