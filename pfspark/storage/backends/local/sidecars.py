"""The locks and small files in the directory of a lake."""

from __future__ import annotations

import json
import os
from collections.abc import Callable, Mapping
from contextlib import AbstractContextManager, suppress
from datetime import datetime, timedelta
from pathlib import Path
from typing import Any
from uuid import uuid4

from pfspark.storage.backends.spark.sidecars import Sidecars
from pfspark.storage.sidecars import locks, presence
from pfspark.storage.sidecars.presence import Presence
from pfspark.storage.sidecars.sidecar_files import CERTIFICATE
from pfspark.storage.sidecars.writer_lock import WriterLock


class LocalSidecars(Sidecars):
    """Offers the locks of `pfspark.storage.sidecars`, and keeps the certificate of the last audit."""

    has_locks = True

    def __init__(self, path: Path) -> None:
        self._path = path

    def writer_lock(self, holder: str, *, runs_rounds: bool, max_wait: timedelta) -> WriterLock:
        """Take the lock that admits one writer of rounds. Raise `OtherWriterError` if another writer keeps it."""
        return WriterLock(self._path, holder, runs_rounds=runs_rounds, max_wait=max_wait)

    def append_lock(self) -> AbstractContextManager[None]:
        """Keep other processes from writing the user tables for the duration of the block."""
        return locks.append_lock(self._path)

    def sync_lock(self, account: str) -> AbstractContextManager[bool]:
        """Return the lock that admits one sync of an account, and yields whether it is held."""
        return locks.sync_lock_if_free(self._path, account)

    def announcing_maintenance(self) -> AbstractContextManager[Callable[[], None]]:
        """Lock the maintenance file, and yield a function that pauses if a writer has waited since its last call."""
        return locks.announcing_maintenance(self._path)

    def maintenance_needs_lock(self) -> bool:
        """Return whether a process is inside `announcing_maintenance`."""
        return locks.is_maintenance_announced(self._path)

    def announcing_sync(self, sync: str) -> AbstractContextManager[Callable[[], None]]:
        """Lock the presence file of a sync, and yield a function that updates its time."""
        return presence.announced(self._path, sync)

    def sync_presence(self, sync: str) -> Presence:
        """Return whether the presence file of a sync is locked, and its time."""
        return presence.probe(self._path, sync)

    def forget_sync(self, sync: str) -> None:
        """Remove the presence file of a sync that is not running."""
        presence.remove(self._path, sync)

    def save_certificate(self, certificate: Mapping[str, Any], at: datetime) -> None:
        """Atomically replace the result of the last audit, unless the directory is read-only."""
        temporary = self._path / f"{CERTIFICATE}.{uuid4().hex}.tmp"
        try:
            temporary.write_text(json.dumps({"at": at.isoformat(), **certificate}), "utf-8")
            os.replace(temporary, self._path / CERTIFICATE)
        except OSError:  # An audit must also work with read-only access.
            with suppress(OSError):
                temporary.unlink()

    def certificate(self) -> dict[str, Any] | None:
        """Return the result of the last audit with its time in `at`, or None if it is missing or malformed."""
        with suppress(OSError, ValueError, KeyError, AttributeError, TypeError):
            stored = json.loads((self._path / CERTIFICATE).read_text("utf-8"))
            checks = {str(id): None if rows is None else int(rows) for id, rows in stored["checks"].items()}
            datetime.fromisoformat(stored["at"])
            return {**stored, "round": int(stored["round"]), "checks": checks}
        return None
