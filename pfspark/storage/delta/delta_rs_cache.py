"""Cache of delta-rs table handles, so that reopening a local table reads only the new log entries.

A directory can be replaced or its log truncated at any time. Each entry is therefore validated against the fingerprint of the
last commit file that it read. delta-rs lists the whole log to refresh a table, so it is asked to only after a commit.

A handle becomes slower with each commit that it follows, and a refresh does not undo that. It is therefore replaced after each
checkpoint.
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple

from pfspark.storage.delta.delta_log import hinted_checkpoint, latest_version
from pfspark.storage.delta.fallback import DeltaRsUnsupportedError, attempt

if TYPE_CHECKING:
    from deltalake import DeltaTable

MAX_CACHED_TABLES = 64
"""Maximum number of cached tables, enough for four lakes."""

Fingerprint = tuple[int, ...]


class _Entry(NamedTuple):
    """A handle, with the fingerprint of its last commit file and the table's last checkpoint when it was loaded."""

    table: DeltaTable
    commit_id: Fingerprint | None
    checkpoint: int


_cache: dict[Path, _Entry] = {}


@contextmanager
def open_table(table_dir: Path, version: int | None = None) -> Iterator[DeltaTable]:
    """Open a table at a version, by default the latest, reading only the log entries that are not cached.

    A cached handle is lent to one caller at a time. A concurrent caller reads the log from scratch.
    """
    from deltalake import DeltaTable  # imported lazily because the import is slow

    entry, cached, checkpoint = _cache.pop(table_dir, None), None, hinted_checkpoint(table_dir)
    if entry and entry.commit_id and entry.commit_id == fingerprint(table_dir, known := entry.table.version()):
        if version is not None and version <= known:
            cached, checkpoint = entry.table, entry.checkpoint
        elif entry.checkpoint == checkpoint:
            cached = entry.table if latest_version(table_dir) == known else _refresh(table_dir, entry.table)
    table = DeltaTable(table_dir, version=version) if cached is None or version not in (None, cached.version()) else cached
    newest = cached or table
    initial_version = newest.version()
    commit_id = fingerprint(table_dir, initial_version)  # taken now, because the log may be replaced while the table is in use
    try:
        yield table  # an unexpected error evicts the table
    except DeltaRsUnsupportedError:
        _store(table_dir, _Entry(newest, commit_id, checkpoint))
        raise
    if newest.version() != initial_version:
        commit_id = fingerprint(table_dir, newest.version())
    _store(table_dir, _Entry(newest, commit_id, checkpoint))


def _refresh(table_dir: Path, table: DeltaTable) -> DeltaTable | None:
    """Update a cached table to its latest version, or return None if it must be reloaded."""
    with attempt("refresh the cached log of", table_dir):
        table.update_incremental()
        return table
    return None


def _store(table_dir: Path, entry: _Entry) -> None:
    _cache[table_dir] = entry
    while len(_cache) > MAX_CACHED_TABLES:
        with suppress(KeyError, StopIteration, RuntimeError):  # another thread may be evicting too
            del _cache[next(iter(_cache))]


def fingerprint(table_dir: Path, version: int) -> Fingerprint | None:
    """Return the file identity of a commit, or None if it is missing. It changes if the log is replaced or truncated."""
    with suppress(OSError):
        stat = os.stat(table_dir / "_delta_log" / f"{version:020}.json")
        return stat.st_dev, stat.st_ino, stat.st_mtime_ns, stat.st_size
    return None


@contextmanager
def open_plain(table_dir: Path, version: int | None = None) -> Iterator[DeltaTable]:
    """Open a table whose Parquet files can be read directly.

    Raises:
        DeltaRsUnsupportedError: If the table needs reader version 2 or later, which allows column mapping and deletion vectors.
    """
    with open_table(table_dir, version) as table:
        if table.protocol().min_reader_version > 1:
            raise DeltaRsUnsupportedError(table_dir)
        yield table
