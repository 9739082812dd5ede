"""Sync and recognize the commits of a user's table whose directory this process can read. Any other table needs neither.

An object store makes each commit durable and sets the times of its files. In a local directory, a power failure can empty a
commit, and any program can give a file the time of another one.
"""

from __future__ import annotations

import hashlib
import logging
import os
from collections.abc import Iterable, Sequence
from pathlib import Path

from pfspark.storage import locations
from pfspark.storage.delta.delta_log import LOG, commit_name, read_commit
from pfspark.storage.recovery import durability

logger = logging.getLogger(__name__)

_STAMPED_BYTES = 4096
"""The start of a commit file has its time, its transaction ID or the random name of a data file."""


def commit_stamp(location: str, version: int) -> str:
    """Return a hash that identifies the file of a commit, or an empty string if this process cannot read that file."""
    if (directory := _directory(location)) is None:
        return ""
    try:
        with (directory / commit_name(version)).open("rb") as file:
            return hashlib.sha256(file.read(_STAMPED_BYTES)).hexdigest()[:16]
    except OSError as error:
        logger.info("Cannot read version %d of %s without Spark: %r", version, location, error)
        return ""


def visible_log(location: str) -> Path | None:
    """Return the directory of a table's log, or None if this process cannot list it."""
    directory = _directory(location)
    return directory / LOG if directory and os.access(directory / LOG, os.R_OK | os.X_OK) else None


def sync_commits(location: str, versions: Sequence[int]) -> None:
    """Sync some commits to disk, with the files that they have added. Neither Spark nor Delta does.

    Raises:
        LakeError: If the disk reports an error.
    """
    if (directory := _directory(location)) is None:
        return
    try:
        files = [file for version in versions for file in _files_of_commit(directory, version)]
    except OSError as error:
        logger.info("Cannot sync the last commits of %s to disk: %r", location, error)
        return
    parents = sorted({parent for file in files for parent in file.parents if parent.is_relative_to(directory)}, reverse=True)
    new_entries = directory.parents[:2] if 0 in versions else ()  # the table may be the first of its schema
    durability.flush([*(each for file in files for each in (file, durability.checksum_of(file))), *parents, *new_entries])


def _files_of_commit(directory: Path, version: int) -> Iterable[Path]:
    """Yield the files that a commit may have written, with the commit's own file last."""
    if (commit := read_commit(directory, version)) is None:
        return
    yield from (directory / name for name in (*commit.added, *commit.change_files))
    if commit.has_row_level_files:
        yield from (*directory.glob("deletion_vector_*"), *directory.glob("??/deletion_vector_*"))
    log = directory / LOG
    yield from (log / f"{version:020}.checkpoint.parquet", log / "_last_checkpoint", log / f"{version:020}.crc")
    yield directory / commit_name(version)


def _directory(location: str) -> Path | None:
    return locations.as_directory(location) if location.startswith("file:") else None
