"""File locks in a lake's directory, which allow one round writer at a time and serialize user appends."""

from __future__ import annotations

import errno
import fcntl
import hashlib
import logging
import os
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager, suppress
from pathlib import Path
from typing import BinaryIO, cast

from pfspark.errors import LakeError, NoLakeError
from pfspark.storage.sidecars.sidecar_files import APPEND_LOCK, MAINTENANCE_LOCK, SYNC_LOCKS, WRITER_LOCK

logger = logging.getLogger(__name__)

UNKNOWN_VERSION = -1
LONG_WAIT_S = 30.0
MAINTENANCE_PAUSE_S = 10.0
"""How long `maintain` leaves the locks to a writer that has waited: enough for a pass of a sync and the start of its round."""

LOCK_HELD_ERRNOS = (errno.EWOULDBLOCK, errno.EAGAIN, errno.EACCES)
"""Error codes for a lock that another process holds. Any other code means that locks are unsupported."""


def open_lock_file(path: Path, mode: int = 0o664) -> BinaryIO:
    """Open a lock file, creating it with that `mode` if necessary. Raise `LakeError` if that fails."""
    try:
        return cast(BinaryIO, open(os.open(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, mode), "r+b"))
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
def append_lock(lake_dir: Path, name: str = APPEND_LOCK) -> Iterator[None]:
    """Wait for the lock that serializes writes, by default to the `USER_TABLES`, and hold it for the duration of the block."""
    # Whoever can read the file can lock it, and the directory of a catalog's schema may admit all users.
    with open_lock_file(lake_dir / name, 0o660) as file:
        if not try_lock(file, lake_dir):
            ask_maintenance_to_pause(lake_dir)
            with reporting_long_wait(f"another process that is writing to {lake_dir}"):
                lock(file, lake_dir, fcntl.LOCK_EX)
        try:
            yield
        finally:
            unlock(file)


def try_lock(file: BinaryIO, lake_dir: Path) -> bool:
    """Lock a file exclusively unless it is locked, and return whether that succeeded."""
    try:
        lock(file, lake_dir, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        return False
    return True


@contextmanager
def reporting_long_wait(subject: str) -> Iterator[None]:
    """Log a warning once the block has taken `LONG_WAIT_S`, and another when it ends."""
    started = time.monotonic()
    timer = threading.Timer(LONG_WAIT_S, logger.warning, ["Still waiting for %s after %d s.", subject, LONG_WAIT_S])
    timer.start()
    try:
        yield
    finally:
        timer.cancel()
    if (seconds := time.monotonic() - started) > LONG_WAIT_S:
        logger.warning("Waited %d s for %s.", seconds, subject)


@contextmanager
def announcing_maintenance(lake_dir: Path) -> Iterator[Callable[[], None]]:
    """Show other processes that `maintain` is running.

    Yield a function to call between steps. It pauses if a process has called `ask_maintenance_to_pause` since the last call.
    """
    with open_lock_file(lake_dir / MAINTENANCE_LOCK) as file:
        lock(file, lake_dir, fcntl.LOCK_SH)
        last_request = os.fstat(file.fileno()).st_mtime_ns

        def give_way() -> None:
            nonlocal last_request
            if os.fstat(file.fileno()).st_mtime_ns != last_request:
                time.sleep(MAINTENANCE_PAUSE_S)
                last_request = os.fstat(file.fileno()).st_mtime_ns

        try:
            yield give_way
        finally:
            unlock(file)


def is_maintenance_announced(lake_dir: Path) -> bool:
    """Return whether a process is inside `announcing_maintenance`."""
    if not os.access(lake_dir / MAINTENANCE_LOCK, os.W_OK):
        return False
    with _lock_if_free(lake_dir, MAINTENANCE_LOCK) as is_free:
        return not is_free


def ask_maintenance_to_pause(lake_dir: Path) -> None:
    """Make a running `maintain` pause after its current step. A save needs the locks several times, and they have no queue."""
    with suppress(FileNotFoundError, PermissionError):
        os.utime(lake_dir / MAINTENANCE_LOCK)


def writer_lock_if_free(lake_dir: Path) -> AbstractContextManager[bool]:
    """Hold the round writer's lock for the duration of the block, unless it is taken. Yield whether it is held."""
    return _lock_if_free(lake_dir, WRITER_LOCK)


def sync_lock_if_free(lake_dir: Path, account: str) -> AbstractContextManager[bool]:
    """Hold the lock for syncs of `account` for the duration of the block, unless it is taken. Yield whether it is held."""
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
        is_held = try_lock(file, lake_dir)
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
