"""Let a statement of the sync yield to another process that commits the same version of a local table."""

from __future__ import annotations

import re
import sys
from collections.abc import Iterator
from contextlib import contextmanager

from pfspark.errors import LakeError
from pfspark.model.command_lines import run_sql
from pfspark.storage.delta import local_files
from pfspark.storage.delta.commit_watch import CommitWatch
from pfspark.storage.failures import SPARK_ERRORS
from pfspark.sync.table.delta.user_table import UserTable
from pfspark.sync.table.delta.write_errors import TableChangedError

_FILE_ACTION = re.compile(rb'(?m)^\{"(?:add|remove)":')
_AUTO_COMPACTION = re.compile(rb'"operation":"OPTIMIZE","operationParameters":.*"auto":"?true')
_DEFINITION = re.compile(rb'(?m)^\{"(?:metaData|protocol|domainMetadata)":')


@contextmanager
def yielding_to_others(table: UserTable, marker: str | None = None) -> Iterator[None]:
    """Watch a local table's log while the block commits, so that the sync does not replace another process's commit.

    The block's own commit is recognized by its `marker`. Without one, the block must run only ALTER statements. Nothing is
    watched unless this process runs on Linux and can see the log's directory.

    Raises:
        TableChangedError: If the two have collided. The other commit stands.
        LakeError: If that commit is or may be lost, or if the table's log cannot be watched.
    """
    if sys.platform != "linux" or (log := local_files.visible_log(table.detail.location)) is None:
        yield
        return
    watch = CommitWatch(log, lambda content: _is_of_write(content, marker) if marker else _only_defines(content))
    try:
        with watch.running():
            yield
    except SPARK_ERRORS:
        if not (watch.collisions or watch.unverified):  # Delta can fail when it reads its commit back
            raise
    if watch.lost:
        raise LakeError(
            f"Table {table.name.shown} has lost a commit that another process made at the same instant as pfspark, as version "
            f"{_first_version(watch.lost)}. Repeat the statement of that process. {_history_hint(table)}"
        )
    if watch.unverified:
        raise LakeError(
            f"Table {table.name.shown} may have lost a commit that another process made at the same instant as pfspark, as "
            f"version {_first_version(watch.unverified)}, because its log changed faster than pfspark could watch it. Repeat any "
            f"statement of that time that its history lacks, and raise fs.inotify.max_queued_events. {_history_hint(table)}"
        )
    if watch.collisions:
        raise TableChangedError


def _first_version(commit_files: set[str]) -> int:
    return int(min(commit_files).partition(".")[0])


def _history_hint(table: UserTable) -> str:
    return f"To see the time of that version, {run_sql(f'DESCRIBE HISTORY {table.name.sql}')}."


def _is_of_write(commit: bytes, marker: str) -> bool:
    """Return whether a commit file is from the write with this `marker`, or from Delta's auto compaction after a write."""
    return marker.encode() in commit or _AUTO_COMPACTION.search(commit) is not None


def _only_defines(commit: bytes) -> bool:
    """Return whether a commit file changes the table's definition and no data file, as an ALTER statement does."""
    return _DEFINITION.search(commit) is not None and _FILE_ACTION.search(commit) is None
