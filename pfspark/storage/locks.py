"""File locks in a lake's directory, which allow one round writer at a time and serialize user appends."""

from __future__ import annotations

import errno
import fcntl
import hashlib
import os
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager
from pathlib import Path
from typing import BinaryIO, cast

from pfspark.errors import LakeError, NoLakeError
from pfspark.storage.sidecar_files import APPEND_LOCK, SYNC_LOCKS, WRITER_LOCK

UNKNOWN_VERSION = -1

LOCK_HELD_ERRNOS = (errno.EWOULDBLOCK, errno.EAGAIN, errno.EACCES)
"""Error codes for a lock that another process holds. Any other code means that locks are unsupported."""


def open_lock_file(path: Path) -> BinaryIO:
    """Open a lock file, creating it if necessary. Raise `LakeError` if that fails."""
    try:
        return cast(BinaryIO, open(os.open(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o664), "r+b"))
    except OSError as error:
        if error.errno == errno.ENOENT:
            raise NoLakeError(
                f"{path.parent} is not a lake: the directory does not exist. Create a lake with `pfspark init`."
            ) from error
        raise LakeError(
            f"Directory {path.parent} cannot be written: {error.strerror}. This operation requires write access; queries do not."
        ) from error


def lock(file: BinaryIO, lake_dir: Path, operation: int) -> None:
    """Lock a file with `flock`. Raise `BlockingIOError` if a non-blocking request finds it already locked."""
    try:
        fcntl.flock(file, operation)
    except OSError as error:
        if error.errno in LOCK_HELD_ERRNOS:
            raise BlockingIOError from error
        file.close()
        raise LakeError(
            f"Cannot lock files in {lake_dir}: {error.strerror}. Without locks, concurrent writers could corrupt the lake. Use a "
            "file system that supports locks, or a catalog."
        ) from error


def unlock(file: BinaryIO) -> None:
    """Release a lock explicitly, because closing does not release it while a forked process has the file open."""
    fcntl.flock(file, fcntl.LOCK_UN)


@contextmanager
def append_lock(lake_dir: Path) -> Iterator[None]:
    """Wait for the lock that serializes writes to the user tables, and hold it for the duration of the block."""
    with open_lock_file(lake_dir / APPEND_LOCK) as file:
        lock(file, lake_dir, fcntl.LOCK_EX)
        try:
            yield
        finally:
            unlock(file)


def writer_lock_if_free(lake_dir: Path) -> AbstractContextManager[bool]:
    """Hold the round writer's lock for the duration of the block, unless it is taken. Yield whether it is held."""
    return _lock_if_free(lake_dir, WRITER_LOCK)


def sync_lock_if_free(lake_dir: Path, account: str) -> AbstractContextManager[bool]:
    """Do the same with the lock for syncs of an IMAP account."""
    try:
        (lake_dir / SYNC_LOCKS).mkdir(exist_ok=True)
    except OSError as error:
        raise LakeError(
            f"Directory {lake_dir} cannot be written: {error.strerror}. Only a dry run needs no write access."
        ) from error
    return _lock_if_free(lake_dir, f"{SYNC_LOCKS}/{hashlib.sha256(account.encode()).hexdigest()[:32]}.lock")


@contextmanager
def _lock_if_free(lake_dir: Path, name: str) -> Iterator[bool]:
    with open_lock_file(lake_dir / name) as file:
        try:
            lock(file, lake_dir, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            is_held = False
        else:
            is_held = True
        try:
            yield is_held
        finally:
            unlock(file)


def recorded_ledger_version(lake_dir: Path) -> int:
    """Return the ledger version that the last writer recorded in the lock file, or `UNKNOWN_VERSION`."""
    try:
        return parse_ledger_version(lake_dir.joinpath(WRITER_LOCK).read_bytes())
    except OSError:
        return UNKNOWN_VERSION


def parse_ledger_version(content: bytes) -> int:
    """Parse the ledger version from the content of the writer's lock file."""
    _, _, version = content[:200].partition(b"\n")
    return int(version) if version.strip().isdigit() else UNKNOWN_VERSION
