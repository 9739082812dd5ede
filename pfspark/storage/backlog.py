"""Estimates of the work ahead, read from Delta logs and file sizes before Spark starts.

A large workload gets a `lasting` session, whose JVM optimizes. It does not need `small=False`: large steps have their own
settings in any session, and those are slower for the small steps of the same command (`tuning.BULK_ROWS`).
"""

from __future__ import annotations

import os
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path
from typing import NoReturn

from pfspark.config import presence
from pfspark.errors import LakeError
from pfspark.storage import locations
from pfspark.storage.delta import delta_rs

LARGE_BACKLOG = 400_000
"""Number of pending edits from which a fully optimizing JVM finishes a round sooner than a JVM tuned for startup.

Measured process times (optimizing, fast startup): 11.3 and 10.6 s for 100,000 edits, 15.8 and 15.8 s for 300,000, and 30 and 41 s
for a million.
"""
LARGE_BYTES = 400_000_000
"""The size of files or bodies that counts as much work: that of `LARGE_BACKLOG` mails of 1 KB."""


def is_large_amount(rows: int, size: int) -> bool:
    """Return whether this many rows or bytes justify a `lasting` session."""
    return rows >= LARGE_BACKLOG or size >= LARGE_BYTES


def input_bytes(sizes: Iterable[int]) -> int:
    """Return the total size of files, or `LARGE_BYTES` as soon as their size or number is large, so that a walk ends early."""
    total = 0
    for count, size in enumerate(sizes, 1):
        if is_large_amount(count, total := total + size):
            return LARGE_BYTES
    return total


def table_bytes(path: str) -> int | None:
    """Return the `input_bytes` of a user's Delta table, or None if measuring it needs Spark or it has yet to be filled."""
    measured = (
        delta_rs.measure(table_dir, None) if (table_dir := _measurable_folder(path)) and presence.is_dir(table_dir) else None
    )
    return measured and (LARGE_BYTES if is_large_amount(*measured) else measured[1])


def schema_bytes(path: str) -> int | None:
    """Return the `input_bytes` of a directory of Delta tables, or None if measuring it needs Spark or it has yet to be filled."""
    directory = _measurable_folder(path)
    tables = [each.parent for each in directory.glob("*/_delta_log")] if directory else []
    return sum(table_bytes(str(each)) or 0 for each in tables) if tables else None


def is_large_lake(where: str | os.PathLike[str]) -> bool:
    """Return whether a lake has many edits or changes or large bodies, or False if measuring it needs Spark."""
    if (lake_dir := _measurable_folder(where)) is None:
        return False
    tables = (lake_dir / name for name in ("content", "changes", "edits"))
    return any(is_large_amount(*delta_rs.measure(table, None) or (0, 0)) for table in tables)


def is_large(where: str | os.PathLike[str]) -> bool:
    """Return whether at least `LARGE_BACKLOG` edits arrived since the last round, or False if counting them needs Spark."""
    from pfspark.storage.tables import Tables

    if (lake_dir := _measurable_folder(where)) is None:
        return False
    with suppress(LakeError):
        current = delta_rs.measure(lake_dir / "edits", None)
        if current is None or current[0] < LARGE_BACKLOG:
            return False
        cursor = Tables(_no_session, f"file:{lake_dir}").snapshot().row.cursors["edits"]
        processed = delta_rs.measure(lake_dir / "edits", cursor)
        return processed is not None and current[0] - processed[0] >= LARGE_BACKLOG
    return False


def _measurable_folder(where: str | os.PathLike[str]) -> Path | None:
    lake_dir = locations.local_folder(where)
    return lake_dir if lake_dir is not None and delta_rs.can_access(lake_dir) else None


def _no_session() -> NoReturn:
    raise LakeError("Cannot check for pending edits without a Spark session.")
