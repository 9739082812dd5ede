"""Changes to the files of a local table that Delta has no command for. Only the removal of old files tolerates other writers."""

from __future__ import annotations

import json
import logging
import os
import re
import time
from collections.abc import Iterable
from datetime import UTC, datetime, timedelta
from itertools import islice, takewhile
from pathlib import Path
from urllib.parse import quote

from pfspark.config import presence
from pfspark.storage.delta.delta_log import LAST_CHECKPOINT, LOG, SYNCED, Log, commit_name, is_complete_parquet, list_names
from pfspark.storage.delta.fallback import attempt
from pfspark.storage.recovery import durability
from pfspark.storage.sidecars.sidecar_files import DAMAGED

logger = logging.getLogger(__name__)

REPAIR_OPERATION = "FSCK"
"""Delta's name for a commit that removes unreadable files."""
STAGING_AGE = timedelta(days=1)
"""The age from which a temporary file is assumed to belong to a killed writer."""
_STAGING = re.compile(r".*#\d+|\..*\.tmp(\.crc)?")
"""The names under which delta-rs and Spark write a file before they publish it. No VACUUM removes them."""
_INTERVAL = re.compile(r"(\d+)\s*(second|minute|hour|day|week)s?", re.IGNORECASE)


def set_aside(table: Path, paths: Iterable[Path]) -> None:
    """Move files of a table, with their checksums, to a new directory under `DAMAGED` in the lake."""
    directory = table.parent / DAMAGED / f"{datetime.now(UTC):%Y%m%dT%H%M%S.%f}-{table.name}"
    for path in (each for file in paths for each in (file, durability.checksum_of(file))):
        if presence.exists(path):
            directory.mkdir(parents=True, exist_ok=True)
            path.rename(directory / path.name)
    durability.flush([directory, directory.parent, table.parent, table / LOG, table])


def truncate(table: Path, version: int) -> None:
    """Set aside the log files after a version, newest first. Their data files stay until a VACUUM."""
    log = Log(table)
    later = log.paths(range(version + 1, max(log.names.values(), default=0) + 1))
    hints = [table / LOG / LAST_CHECKPOINT] if max(log.checkpoints, default=-1) > version else []
    set_aside(table, [*hints, *reversed(later)])
    if log.synced > version:
        durability.record_synced(table, version)
        durability.flush([table / SYNCED])


def write_repair_commit(table: Path, version: int, removed: Iterable[str] = ()) -> None:
    """Write a commit that only removes the given data files, in place of a damaged commit or after the last one."""
    now, path = time.time_ns() // 10**6, table / commit_name(version)
    actions = [
        {"commitInfo": {"timestamp": now, "operation": REPAIR_OPERATION, "operationParameters": {}}},
        *({"remove": {"path": quote(name), "deletionTimestamp": now, "dataChange": True}} for name in removed),
    ]
    staged = path.with_name(f".{path.name}.tmp")
    staged.write_text("".join(f"{json.dumps(action)}\n" for action in actions), "utf-8")
    durability.flush([staged])
    # Spark's summaries of this and later versions describe the old commit.
    summaries = (each for each in Log(table).paths(range(version, 2**63)) if re.fullmatch(r"\d+\.crc", each.name))
    set_aside(table, [*summaries, path])
    staged.rename(path)
    durability.flush([path.parent])


def parse_interval(text: str) -> timedelta | None:
    """Parse the value of a retention property, such as `interval 30 days`. Return None if it has no known unit."""
    spans = [timedelta(**{f"{unit.lower()}s": int(count)}) for count, unit in _INTERVAL.findall(text)]
    return sum(spans, timedelta()) if spans else None


def remove_expired(table: Path, retention: str, pinned: int) -> None:
    """Delete the log files that neither the `pinned` version nor time travel within the `retention` interval needs.

    Delta's own cleanup ignores pinned versions, and may rely on a checkpoint that is not on disk yet.

    Other processes may read and write meanwhile. The checkpoint that replaces the files must itself be older than the retention,
    so nobody is still replaying the commits before it, and nobody is still writing it.
    """
    if (span := parse_interval(retention)) is None:
        logger.info("Keeping the whole log of %s, because its retention %r has no known unit", table, retention)
        return
    cutoff = time.time() - span.total_seconds()
    oldest_first = sorted(list_names(table / LOG), key=lambda name: name.removeprefix("."))

    def is_expired(name: str) -> bool:
        return not name.endswith((".json", ".parquet")) or _is_older(table / LOG / name, cutoff)

    log = Log(table, takewhile(is_expired, oldest_first))
    checkpoint = log.checkpoint_before(min(pinned, log.latest))
    if (parts := log.checkpoints.get(checkpoint)) and all(map(is_complete_parquet, parts)):
        durability.flush([*parts, *map(durability.checksum_of, parts), table / LOG])
        for path in log.paths(range(checkpoint)):
            path.unlink(missing_ok=True)


def expired_data_files(table: Path, retention: str) -> set[str]:
    """Return the names of the data files that still exist, although a commit has removed them before the `retention` interval."""
    if (span := parse_interval(retention)) is None:
        return set()
    log, cutoff_ms = Log(table), (time.time() - span.total_seconds()) * 1000
    commits = filter(None, map(log.commit, sorted(log.commits)))
    expired = takewhile(lambda each: each.info.get("timestamp", 0) < cutoff_ms, commits)
    if not (remaining := {name for each in expired for name in each.removed if presence.exists(table / name)}):
        return set()
    return {Path(each).name for each in remaining - log.data_files(log.latest).keys()}  # a repair can restore a file


def oldest_removal(table: Path) -> float | None:
    """Return the Unix time of the first removal of a data file that a commit or a checkpoint still records, or None."""
    import pyarrow.parquet as pq

    log = Log(table)
    commits = filter(None, map(log.commit, sorted(log.commits)))
    times = [each.info.get("timestamp", 0) for each in islice((each for each in commits if each.removed), 1)]
    for part in log.checkpoints.get(min(log.checkpoints, default=0), ()):  # delta-rs keeps the statistics of removed files there
        with attempt("read the checkpoint", part), pq.ParquetFile(part, pre_buffer=False) as file:
            removed = file.read(["remove.deletionTimestamp"], use_threads=False)
            times += (each["deletionTimestamp"] or 0 for column in removed.columns for each in column.drop_null().to_pylist())
    return min(times) / 1000 if times else None


def remove_staging_files(table: Path) -> None:
    """Delete the temporary files that killed writers left."""
    cutoff = time.time() - STAGING_AGE.total_seconds()
    for directory in (table, table / LOG):
        unusual = (name for name in os.listdir(directory) if "#" in name or ".tmp" in name)  # much faster than the pattern
        for name in filter(_STAGING.fullmatch, unusual):
            if _is_older(directory / name, cutoff):
                (directory / name).unlink(missing_ok=True)


def _is_older(path: Path, cutoff: float) -> bool:
    try:
        return path.stat().st_mtime < cutoff
    except FileNotFoundError:  # another process has published or removed it
        return False
