"""Who can read the tables in a local directory."""

from __future__ import annotations

from pathlib import Path

from pfspark.config import file_modes
from pfspark.errors import RefusedError
from pfspark.storage.backends.local.location import DirectoryLocation
from pfspark.storage.backends.spark.access import Access, table_directories
from pfspark.storage.delta.delta_log import LOG


class LocalAccess(Access):
    """The access that the modes, groups and ACLs of the directories give."""

    _location: DirectoryLocation

    def permitted_bits(self, copy: Path) -> int:
        """Return the mode bits with which a copy admits nobody whom the lake's directories keep out."""
        root = self._location.path
        return file_modes.permitted_bits(copy, [root, *table_directories(root)])

    def restrict_to(self, source: Access) -> bool:
        """Give the existing directories no more access than other tables have, and return True.

        Raises:
            RefusedError: If the directory admits more users, and its mode cannot be changed.
        """
        root = self._location.path
        permitted = source.permitted_bits(root)
        if not file_modes.restrict(root, permitted):
            raise RefusedError(
                f"{root} admits users that {source.where} may not, and its mode cannot be changed. "
                + file_modes.remedy(root, permitted)
            )
        # Users who may enter the backup must not gain write access through the umask.
        for table in table_directories(root):
            for directory in (table, table / LOG):
                file_modes.restrict(directory, permitted | 0o055)
        return True
