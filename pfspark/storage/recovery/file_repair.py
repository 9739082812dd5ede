"""Make a local lake with damaged files readable again, by setting aside the commits that depend on them.

The ledger and the tables that rounds write return to the last round that is intact in all of them. Each of the `USER_TABLES`
keeps its versions: it loses only the damaged commits and files. `maintenance.repair.damaged_files` decides whether that loses
data.
"""

from __future__ import annotations

import os
import shutil
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from functools import cache
from pathlib import Path
from tempfile import TemporaryDirectory

import pyarrow as pa
import pyarrow.parquet as pq

from pfspark.config import presence
from pfspark.spark.data.conversion import arrow_schema_of
from pfspark.storage.delta import delta_rs
from pfspark.storage.delta.delta_log import LOG, SYNCED, Log, commit_name, size_of
from pfspark.storage.delta.fallback import attempt
from pfspark.storage.delta.history import MAINTENANCE_OPERATIONS
from pfspark.storage.recovery import damage, log_files
from pfspark.storage.recovery.damage import Damage
from pfspark.storage.rounds.ledger import LEDGER, ROUND_TABLES, USER_TABLES, LedgerRow
from pfspark.storage.sidecars.locks import UNKNOWN_VERSION
from pfspark.storage.sidecars.sidecar_files import SCRATCH


@dataclass(frozen=True)
class FileRepair:
    """The steps that make a lake readable.

    Attributes:
        damaged: The damaged files, except the data files of `content`, which have a repair of their own.
        row: The last intact round, or None if there is none or one of the `USER_TABLES` cannot be repaired.
        last_versions: The versions at which the round tables and the ledger end afterwards. Empty if no round is damaged.
        lost_commits: The damaged commits of each user table that is affected.
        lost_files: The damaged data files of each of these tables.
    """

    damaged: tuple[Damage, ...]
    row: LedgerRow | None
    last_versions: Mapping[str, int]
    lost_commits: Mapping[str, list[int]]
    lost_files: Mapping[str, list[str]]


class _Inspector:
    """Checks versions of a lake's tables, reading each data file at most once."""

    def __init__(self, lake: Path) -> None:
        self.lake = lake
        self.log = cache(lambda name: Log(lake / name))
        self._is_readable = cache(is_readable)
        self.is_intact = cache(self._is_intact)

    def damaged_data_files(self, name: str, version: int) -> list[str]:
        files = ((self.lake / name / file, file, size) for file, size in self.log(name).data_files(version).items())
        return sorted(file for path, file, size in files if size_of(path) != size or not self._is_readable(path))

    def damaged(self, name: str, pinned: int) -> list[Damage]:
        log = self.log(name)
        data_files = self.damaged_data_files(name, log.latest) if name != "content" else []
        return [Damage(name, file) for file in (*damage.damaged_log_files(log, pinned), *data_files)]

    def _is_intact(self, name: str, version: int) -> bool:
        return not self.log(name).damaged_log_files(version) and not self.damaged_data_files(name, version)

    def rounds(self) -> Iterator[tuple[int, LedgerRow]]:
        """Yield each intact version of the ledger with its last row, newest first."""
        log = self.log(LEDGER)
        for version in sorted(log.commits, reverse=True):
            if self.is_intact(LEDGER, version) and (commit := log.commit(version)):
                files = commit.added if commit.info.get("operation") == "WRITE" else log.data_files(version)
                parts = [delta_rs.read_file(log.table / file, arrow_schema_of(LEDGER)) for file in files]
                for row in pa.concat_tables(parts).sort_by("round")[-1:].to_pylist() if parts else ():
                    yield version, LedgerRow.read(row)

    def intact_equivalent(self, name: str, version: int) -> int | None:
        """Return the first intact version that has the rows of a pinned one, whose own files may have been vacuumed."""
        while not self.is_intact(name, version):
            commit = self.log(name).commit(version := version + 1)
            if commit is None or commit.info.get("operation") not in MAINTENANCE_OPERATIONS:
                return None
        return version

    def last_intact_round(self) -> tuple[LedgerRow | None, dict[str, int]]:
        for ledger_version, row in self.rounds():
            # A table that this round does not pin was added by a later upgrade, and returns to its empty version.
            pins = {name: row.versions.get(name, 0) for name in ROUND_TABLES if name in row.versions or self.log(name).commits}
            versions = {name: version for name, pin in pins.items() if (version := self.intact_equivalent(name, pin)) is not None}
            if len(versions) == len(pins):
                return row, versions | {LEDGER: ledger_version}
        return None, {}


def is_readable(path: Path) -> bool:
    """Return whether all rows of a Parquet file can be decoded."""
    return all(rows is not None for rows in row_groups(path))


def row_groups(path: Path, schema: pa.Schema | None = None) -> Iterator[pa.Table | None]:
    """Yield the rows of each row group, with any `schema`, and None for each part of the file that cannot be read."""
    with attempt("open", path), pq.ParquetFile(path, coerce_int96_timestamp_unit="us", pre_buffer=False) as file:
        for index in range(file.num_row_groups):
            yield _row_group(file, index, path, schema)
        return
    yield None


def _row_group(file: pq.ParquetFile, index: int, path: Path, schema: pa.Schema | None) -> pa.Table | None:
    with attempt("read a row group of", path):
        stored = file.read_row_group(index, use_threads=False)
        rows = stored if schema is None else delta_rs.conform(stored, schema)
        rows.validate(full=True)
        return rows
    return None


def damaged_files(lake: Path, name: str) -> list[Damage]:
    """Read all files of a table that no round pins, and return those that are damaged."""
    return _Inspector(lake).damaged(name, UNKNOWN_VERSION)


def last_intact_version(lake: Path, name: str) -> int | None:
    """Return the last version of a table whose files can all be read, or None if there is none."""
    inspector = _Inspector(lake)
    return next((each for each in sorted(inspector.log(name).commits, reverse=True) if inspector.is_intact(name, each)), None)


def plan(lake: Path) -> FileRepair:
    """Read all files that the last round needs, except bodies, and return the repair of those that are damaged."""
    inspector = _Inspector(lake)
    row = next((row for _, row in inspector.rounds()), None)
    damaged = inspector.damaged(LEDGER, -1)
    if row is None:
        return FileRepair(tuple(damaged), None, {}, {}, {})
    damaged += (each for name in ROUND_TABLES if name in row.versions for each in inspector.damaged(name, row.versions[name]))
    damaged = damaged or [*filter(None, [damage.lost_ledger_commit(lake, row)])]
    row, last_versions = inspector.last_intact_round() if damaged else (row, {})
    commits, files = {}, {}
    for name in USER_TABLES if row else ():
        if row and (found := inspector.damaged(name, row.versions[name])):
            damaged += found
            log_names = {each.file for each in found if each.file.startswith(LOG)}
            last = damage.last_version(inspector.log(name), row.versions[name])
            commits[name] = [version for version in range(1, last + 1) if commit_name(version) in log_names]
            files[name] = [each.file for each in found if each.file not in log_names]
            # Nothing can replace the first commit, which defines the table, or a checkpoint.
            row = row if len(commits[name]) == len(log_names) else None
    return FileRepair(tuple(damaged), row, last_versions, commits, files)


def apply(lake: Path, repair: FileRepair) -> None:
    """Change the logs. The caller must hold both locks, and reset the ledger version in the writer's lock file.

    The ledger is shortened last, so that the lake stays damaged, and no round runs, if this is interrupted.
    """
    for name, versions in repair.lost_commits.items():
        table = lake / name
        # This commit comes first: it is no append, so the next round compares all edits with their receipts.
        log_files.write_repair_commit(table, max(Log(table).latest, *versions, 0) + 1, repair.lost_files[name])
        for version in versions:
            log_files.write_repair_commit(table, version)
        log_files.set_aside(table, (table / file for file in repair.lost_files[name]))
    for name in sorted(repair.last_versions, key=lambda name: name == LEDGER):
        log_files.truncate(lake / name, repair.last_versions[name])


@contextmanager
def rehearsal(lake: Path, repair: FileRepair) -> Iterator[Path]:
    """Yield a temporary lake of symbolic links that shows the result of a repair."""
    (lake / SCRATCH).mkdir(exist_ok=True)
    with TemporaryDirectory(dir=lake / SCRATCH) as directory:
        copy = Path(directory)
        for name in (LEDGER, *ROUND_TABLES, *USER_TABLES):
            if presence.is_dir(lake / name):
                shutil.copytree(lake / name, copy / name, copy_function=os.symlink, ignore=shutil.ignore_patterns(SYNCED))
        apply(copy, repair)
        yield copy


def unused_files(table: Path) -> list[Path]:
    """Return the readable data files that are not part of a table's latest version: older ones, and those of lost commits."""
    log = Log(table)
    used = log.data_files(log.latest)
    return [path for path in sorted(table.glob("[!._]*.parquet")) if path.name not in used and is_readable(path)]
