"""Show that a watching sync is alive in a local lake, without a commit: it locks a file, and updates that file's time."""

from __future__ import annotations

import fcntl
import os
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from datetime import UTC, datetime
from pathlib import Path
from typing import NamedTuple

from pfspark.errors import LakeError
from pfspark.storage.sidecars.locks import lock, open_lock_file, unlock
from pfspark.storage.sidecars.sidecar_files import SYNC_LOCKS


class Presence(NamedTuple):
    """Whether a process may still exist, and its last sign of life if that is known."""

    exists: bool
    seen_at: datetime | None


def _path(lake_dir: Path, sync: str) -> Path:
    return lake_dir / SYNC_LOCKS / f"{sync}.alive"


@contextmanager
def announced(lake_dir: Path, sync: str) -> Iterator[Callable[[], None]]:
    """Lock a sync's presence file for the duration of the block, and yield a heartbeat function that updates the file's time.

    The lock that keeps other syncs out is not used for this, because a `probe` of that lock could make a starting sync fail.
    """
    with open_lock_file(_path(lake_dir, sync)) as file:
        lock(file, lake_dir, fcntl.LOCK_EX)
        try:
            yield lambda: os.utime(file.fileno())
        finally:
            unlock(file)


def probe(lake_dir: Path, sync: str) -> Presence:
    """Return the presence of a sync. This needs only read access."""
    try:
        with _path(lake_dir, sync).open("rb") as file:
            seen_at = datetime.fromtimestamp(os.fstat(file.fileno()).st_mtime, UTC)
            try:
                lock(file, lake_dir, fcntl.LOCK_SH | fcntl.LOCK_NB)
            except BlockingIOError:
                return Presence(True, seen_at)
            unlock(file)
            return Presence(False, seen_at)
    except FileNotFoundError:  # as in a backup
        return Presence(False, None)
    except OSError as error:
        raise LakeError(f"Cannot read {error.filename}: {error.strerror}. Check its permissions.") from error


def remove(lake_dir: Path, sync: str) -> None:
    """Remove the file of a sync that is not running."""
    _path(lake_dir, sync).unlink(missing_ok=True)
