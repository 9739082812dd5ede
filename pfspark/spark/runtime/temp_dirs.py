"""Temporary directories that belong to one process. Those of a killed process are removed at the next start."""

from __future__ import annotations

import atexit
import contextlib
import fcntl
import os
import shutil
import tempfile
from pathlib import Path

PREFIX, LOCK_FILE = "pfspark-", "owned"
"""The prefix of the directory names, and the file in each directory that its process keeps locked until it exits."""


_DIRECTORIES: list[tuple[Path, int]] = []
"""The temporary directories of this process, each with the file descriptor of its lock."""


def create_temp_dir(parent: str | None = None) -> Path:
    """Create a private directory that is removed at exit or, if the process is killed, by a later `sweep`."""
    directory = Path(tempfile.mkdtemp(prefix=PREFIX, dir=parent))
    # Lock the file before giving it its final name, so that `sweep` never sees it unlocked. The lock is held until exit.
    lock = os.open(directory / "new", os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
    fcntl.flock(lock, fcntl.LOCK_EX)
    os.rename(directory / "new", directory / LOCK_FILE)
    atexit.register(shutil.rmtree, directory, ignore_errors=True)
    _DIRECTORIES.append((directory, lock))
    return directory


def all_exist() -> bool:
    """Return whether all temporary directories of this process still exist. A `/tmp` cleaner may have removed them."""
    with contextlib.suppress(OSError):
        return all(os.path.samestat(os.stat(directory / LOCK_FILE), os.fstat(lock)) for directory, lock in _DIRECTORIES)
    return False


def contains(path: str) -> bool:
    """Return whether a path or `file:` URI is inside a temporary directory of this process."""
    target = Path(path.removeprefix("file:"))
    return any(directory.resolve() in target.resolve().parents for directory, _ in _DIRECTORIES)


def sweep(parent: str | None = None) -> None:
    """Remove the current user's temporary directories that are no longer locked, because their processes were killed."""
    for directory in Path(parent or tempfile.gettempdir()).glob(f"{PREFIX}*"):
        # Skip directories that belong to another user, have just been removed, or are still locked.
        with contextlib.suppress(OSError), open(directory / LOCK_FILE, "r+b") as lock:
            if os.fstat(lock.fileno()).st_uid == os.getuid():
                fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
                shutil.rmtree(directory, ignore_errors=True)
