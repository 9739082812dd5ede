"""Recovery from a power failure: set aside the incomplete files of commits that no command has acknowledged.

A commit is acknowledged if it was synced or the ledger pins it. Damage to such a commit is left to `damage` and to the repair.
"""

from __future__ import annotations

import json
import logging
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path

from pfspark.config import presence
from pfspark.errors import LakeError
from pfspark.model.schemas import OPTIONAL_TABLES
from pfspark.storage.delta.delta_log import LAST_CHECKPOINT, LOG, Log, commit_name, is_complete_parquet, size_of
from pfspark.storage.recovery import log_files
from pfspark.storage.recovery.durability import checksum_of
from pfspark.storage.rounds.ledger import USER_TABLES
from pfspark.storage.sidecars.locks import UNKNOWN_VERSION, append_lock, writer_lock_if_free
from pfspark.storage.sidecars.sidecar_files import DAMAGED

logger = logging.getLogger(__name__)

CHECKSUM_HEADER, CHECKSUM_SIZE, CHECKSUM_CHUNK = 8, 4, 512
"""The layout of a Hadoop checksum file, in bytes."""


def discard(lake: Path, names: Iterable[str], pinned: Callable[[str], int] = lambda name: UNKNOWN_VERSION) -> None:
    """Set aside what a power failure left incomplete in these tables. An intact table needs no lock or write access.

    Args:
        lake: The lake's directory.
        names: The tables.
        pinned: Returns a version of a table that is known to be acknowledged. It is called only for a damaged table.
    """
    for name in names:
        try:
            log = Log.tail(lake / name)
            is_torn = _torn_versions(log, pinned) or any(_torn_derived_files(log))
        except (LakeError, OSError) as error:  # the read that follows reports it
            logger.info("Cannot check table `%s` in %s for incomplete commits: %r", name, lake, error)
            continue
        if is_torn:
            try:
                # A running round writer has passed here too, so what looks incomplete then is its commit in progress.
                with append_lock(lake), writer_lock_if_free(lake) as is_alone:
                    if is_alone or name in USER_TABLES or name in OPTIONAL_TABLES:
                        _discard(lake / name, pinned)
            except (LakeError, OSError) as error:
                logger.warning("Table `%s` in %s has an incomplete commit, which cannot be set aside: %s", name, lake, error)


def _discard(table: Path, pinned: Callable[[str], int]) -> None:
    """Set aside one table's incomplete, unacknowledged commits, and then its incomplete checkpoints and checksums."""
    log = Log(table)
    if torn := _torn_versions(log, pinned):
        log_files.truncate(table, torn.start - 1)
        logger.warning(
            "The last write to table `%s` in %s was incomplete, as after a power failure. No command had acknowledged it. Its "
            "log files were moved to %s.", table.name, table.parent, DAMAGED,
        )  # fmt: skip
    if derived := [*_torn_derived_files(Log(table))]:
        log_files.set_aside(table, derived)
        logger.info("Set aside incomplete checkpoints or checksums: %s", derived)


def _torn_versions(log: Log, pinned: Callable[[str], int]) -> range:
    """Return the trailing versions that are incomplete and were never acknowledged."""
    last = version = max(log.names.values(), default=UNKNOWN_VERSION)
    while version > log.synced and _is_torn(log, version) and version > pinned(log.table.name):
        version -= 1
    return range(version + 1, last + 1)


def _is_torn(log: Log, version: int) -> bool:
    commit = log.commit(version)
    return commit is None or not all(
        size_of(log.table / name) == size and is_complete_parquet(log.table / name) for name, size in commit.added.items()
    )


def _torn_derived_files(log: Log) -> Iterator[Path]:
    """Yield the incomplete checkpoints and checksums of the last version. The table can be read without them."""
    checkpoint, hint = log.checkpoint_before(log.latest), log.table / LOG / LAST_CHECKPOINT
    parts = log.checkpoints.get(checkpoint, [])
    is_complete = all(map(is_complete_parquet, parts))
    if not is_complete and all(presence.exists(log.table / commit_name(each)) for each in (max(checkpoint - 1, 0), checkpoint)):
        yield from (hint, *parts)
    elif is_complete and presence.exists(hint) and (_json_object(hint) or {}).get("version") not in log.checkpoints:
        yield hint
    files = [*parts, hint]
    if log.latest > log.synced and (commit := log.commit(log.latest)):
        last = log.paths(range(log.latest, log.latest + 1))
        yield from (path for path in last if path.name == f"{log.latest:020}.crc" and _json_object(path) is None)
        files += [*last, *(log.table / name for name in commit.added)]
    yield from (checksum_of(path) for path in files if _has_torn_checksum(path))


def _json_object(path: Path) -> dict[str, object] | None:
    try:
        content = json.loads(path.read_bytes())
    except (FileNotFoundError, ValueError):
        return None
    return content if isinstance(content, dict) else None


def _has_torn_checksum(path: Path) -> bool:
    size, actual = size_of(path), size_of(checksum_of(path))
    return actual is not None and (size is None or actual != CHECKSUM_HEADER + CHECKSUM_SIZE * -(-size // CHECKSUM_CHUNK))
