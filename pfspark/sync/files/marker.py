"""The file that identifies a synchronized tree and its last pass, so that an empty or restored one deletes nothing."""

from __future__ import annotations

import json
import logging
import os
import uuid

from pfspark.errors import RefusedError
from pfspark.model.constants import MappingKind
from pfspark.sync.files import disk
from pfspark.sync.files.disk import ROOT, Disk
from pfspark.sync.mapping import current
from pfspark.sync.sync_pass import SyncPass

logger = logging.getLogger(__name__)

NAME = b".pfspark"


class Marker:
    """The marker of a tree. It is never older than its record in the lake, because it is written first.

    Attributes:
        tree: The ID of the tree. A copy has the same one, and takes over from the original.
    """

    def __init__(self, sync: SyncPass, tree: Disk) -> None:
        """Raise RefusedError if the marker is gone or older than the lake's record, unless the sync resets the pairing."""
        self._sync, self._disk, self._path = sync, tree, tree.root.decode(errors="backslashreplace")
        found, self._number = self._read()
        rows = [row for row in sync.mapping.rows(MappingKind.MARKER) if row["folder"] == sync.root_name]
        by_id = next((row for row in rows if row["identity"] == found), None)
        row = by_id or next((row for row in rows if row["mailbox"] == self._path), None)
        if row and not sync.options.reset and (row is not by_id or self._number < row["occurrence"]):
            problem = "is missing" if found is None else "is older than the last sync" if by_id else "is that of another tree"
            raise RefusedError(
                f"The marker {self._path}/.pfspark {problem}, so nothing was synchronized. If the directory is not mounted, "
                "mount it. If it was restored or replaced, run the sync once with --reset, which deletes nothing."
            )
        self.tree: str = row["identity"] if row else found or uuid.uuid4().hex
        self._number = max(self._number, row["occurrence"] if row else 0)
        if row is None or (row["mailbox"] != self._path and not sync.options.reset):
            self.advance()

    def _read(self) -> tuple[str | None, int]:
        try:
            with open(os.path.join(self._disk.root, NAME), "rb") as file:
                marker = json.loads(file.read(1000))
            return str(marker["tree"]), int(marker["pass"])
        except (OSError, ValueError, KeyError, TypeError, OverflowError) as error:
            logger.info("No valid marker in %s: %r", self._path, error)
            return None, 0

    def advance(self) -> None:
        """Make the copies of the tree that exist so far count as older."""
        sync = self._sync
        if sync.options.dry_run:
            return
        self._number += 1
        try:
            with self._disk.opened(ROOT) as root:
                body = json.dumps({"tree": self.tree, "pass": self._number}).encode()
                disk.write(root, NAME, body, None, disk.current_stamp(root, NAME))
        except OSError as error:
            raise RefusedError(
                f"Cannot write the marker {self._path}/.pfspark: {error.strerror}. Check the permissions and the free space."
            ) from error
        columns = {"folder": sync.root_name, "mailbox": self._path, "identity": self.tree, "occurrence": self._number}
        sync.mapping.write([current(MappingKind.MARKER, f"{self.tree} {sync.root_name}", **columns)])
