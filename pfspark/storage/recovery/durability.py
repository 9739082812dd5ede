"""Sync the commits of local tables to disk, whichever engine has made them.

Spark publishes a commit before its bytes are on disk, so a power failure can leave it incomplete. A table is therefore synced
before and after each commit, which leaves at most the last one at risk, and all tables are synced before the ledger row that pins
them. `torn_commits` removes an incomplete last commit.
"""

from __future__ import annotations

import errno
import fcntl
import logging
import os
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path

from pfspark.config import presence
from pfspark.config.process import is_switched_on
from pfspark.errors import LakeError
from pfspark.storage.delta.delta_log import LAST_CHECKPOINT, LOG, SYNCED, Log, commit_name, synced_version

logger = logging.getLogger(__name__)

VARIABLE = "PFSPARK_FSYNC"
_UNSUPPORTED = {errno.EINVAL, errno.ENOSYS, errno.ENOTSUP, errno.EOPNOTSUPP}


def is_enabled() -> bool:
    """Return whether commits are synced.

    Raises:
        UsageError: If the environment variable is neither `on` nor `off`.
    """
    return is_switched_on(VARIABLE)


def sync_table(table: Path) -> None:
    """Sync the commits since the last call, with their data files, checkpoints and checksums, and record the version.

    Raises:
        LakeError: If the disk reports an error.
    """
    if not is_enabled():
        return
    log = Log.tail(table)
    if max(log.synced, 0) not in log.commits:
        log = Log(table)
    if not log.commits:
        return
    new = [commit for version in log.commits if version > log.synced and (commit := log.commit(version))]
    files = [table / name for commit in new for name in commit.added]
    if any(commit.has_row_level_files for commit in new):
        files += [*table.glob("deletion_vector_*"), *table.glob("_change_data/*")]
    # A checkpoint can be written long after its commit.
    has_new_checkpoint = any(version >= log.synced for version in log.checkpoints)
    checkpoints = [*log.checkpoints.get(log.synced, ()), table / LOG / LAST_CHECKPOINT] if has_new_checkpoint else []
    checked = [each for path in (*files, *checkpoints) for each in (path, checksum_of(path))]
    is_new = [table.parent] if log.synced < 0 else []
    flush(
        [
            *checked,
            *log.paths(range(log.synced + 1, log.latest + 1)),
            *{path.parent for path in files},
            table / LOG,
            table,
            *is_new,
        ]
    )
    if log.latest > log.synced:
        record_synced(table, log.latest)


def sync_if_behind(table: Path) -> None:
    """Sync a table if it has a commit that was not synced, as after a killed process or an external writer."""
    if not is_enabled():
        return
    version = synced_version(table)
    if version < 0 or not presence.exists(table / commit_name(version)) or presence.exists(table / commit_name(version + 1)):
        sync_table(table)


def record_synced(table: Path, version: int) -> None:
    """Record a version that is on disk. The record itself is not synced, because a stale record only causes more checks."""
    try:
        descriptor = os.open(table / SYNCED, os.O_WRONLY | os.O_CREAT | os.O_CLOEXEC, 0o666)
        try:
            os.write(descriptor, b"%020d %020d\n" % (version, version))
        finally:
            os.close(descriptor)
    except OSError as error:
        logger.info("Could not record the synced version of %s: %r", table, error)


def make_directory(path: Path, mode: int = 0o777) -> None:
    """Create a directory with its missing parents, and sync their entries. The `mode` does not apply to the parents."""
    missing = [each for each in (path, *path.parents) if not presence.exists(each)]
    path.mkdir(mode, parents=True, exist_ok=True)
    flush(each.parent for each in missing)


def checksum_of(path: Path) -> Path:
    """Return the file in which Hadoop keeps the checksums of a file that Spark wrote."""
    return path.with_name(f".{path.name}.crc")


def flush(paths: Iterable[Path]) -> None:
    """Sync files and directories, ignoring those that do not exist.

    Raises:
        LakeError: If the disk reports an error.
    """
    for path in dict.fromkeys(paths) if is_enabled() else ():
        try:
            _flush(path)
        except OSError as error:
            if error.errno not in (*_UNSUPPORTED, errno.ENOENT, errno.EACCES):
                raise LakeError(
                    f"{path} was written, but could not be synced to disk: {error.strerror}. It may not survive a power failure. "
                    "Check the disk, and run `pfspark audit`."
                ) from error
            if error.errno != errno.ENOENT:
                logger.info("Could not sync %s: %r", path, error)


def _flush(path: Path) -> None:
    descriptor = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
    try:
        flush_descriptor(descriptor)
    finally:
        os.close(descriptor)


def flush_descriptor(descriptor: int) -> None:
    """Sync an open file or directory. On macOS, also empty the drive's cache, in which `fsync` leaves the data of all files."""
    if full_sync := getattr(fcntl, "F_FULLFSYNC", None):
        with suppress(OSError):  # file systems without this call still have fsync
            fcntl.fcntl(descriptor, full_sync)
            return
    os.fsync(descriptor)
