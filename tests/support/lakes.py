"""Helpers for tests on real lakes: setup, comparison of contents and fault injection."""

from __future__ import annotations

import shutil
import subprocess
from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pyarrow as pa
import pytest
from pyspark.sql import SparkSession

from pfspark import cntext
from pfspark.lake import Lake
from pfspark.model.schemas import TABLES
from pfspark.replication.loading import load_state
from pfspark.spark.scratch.scopes import scoped
from pfspark.storage.delta.delta_log import Log
from pfspark.storage.rounds.ledger import HISTORY_TABLES, ROUND_TABLES, USER_TABLES
from pfspark.storage.snapshot import Snapshot
from pfspark.storage.tables import Tables
from tests.support.arrow_tables import arrow_state
from tests.support.shortcuts import assert_no_shortcuts

LakeCopier = Callable[[str], Path]
"""A function that copies a lake to a directory with the given name."""

GOLDEN_LAKES = {
    int(file.stem.rpartition("_")[2]): file for file in (Path(__file__).parents[1] / "golden").glob("lake_of_format_*.zip")
}
"""One archived lake per storage format.

Each has two stores and a folder. PFS1 was disconnected while a mail was replicated, and has just detected that it lacks PFS2:1.
"""

DAY = "2026-01-05T"
RANGE_KEYS = {
    "state": ("org", "store", "folder", "entry", "about", "origin", "relayed"),
    "backfill_array": ("org", "store", "folder", "origin", "heard", "attempt", "asked"),
}
"""Key columns of the range tables. Rows with the same key form one set, however it is split into ranges."""


def two_stores(lake: Lake, item: str = "first") -> None:
    """Add PFS1 and PFS2 in one site, a folder replicated on both and one item, without running a round."""
    lake.organization(profile="modern", start=f"{DAY}00:00:00Z")
    lake.store("PFS1", "Redmond")
    lake.store("PFS2", "Redmond")
    lake.folder_create("PFS1", "/Sales", ["PFS1", "PFS2"], at=f"{DAY}00:00:00Z")
    lake.post("PFS1", "/Sales", b"first", name=item, at=f"{DAY}00:00:00Z")


def in_scope(lake: Lake, function: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
    """Call a function that takes a lake's context as a command does: within a scope, which keeps its scratch data."""
    return scoped(function)(lake._context, *args, **kwargs)


def copy_and_run(source: Path, destination: Path, spark: SparkSession, action: Callable[[Lake], object]) -> Path:
    """Copy a lake, apply `action` to the copy and return its path."""
    with Lake.open(shutil.copytree(source, destination), spark) as copy:
        action(copy)
    return destination


@contextmanager
def registered(spark: SparkSession, path: Path, schema: str) -> Iterator[str]:
    """Yield a catalog schema that has the tables of a local lake, because Spark is slow to create and fill them."""
    spark.sql(f"CREATE SCHEMA {schema}")
    try:
        for name in TABLES:
            spark.sql(f"CREATE TABLE {schema}.{name} USING delta LOCATION '{path}/{name}'")
        yield schema
    finally:
        spark.sql(f"DROP SCHEMA {schema} CASCADE")


def vacuum_history(spark: SparkSession, lake: Lake, table: str) -> None:
    """Compact a table with Spark, and immediately delete the files that only its older versions need."""
    name = lake._context.tables.name(table)
    spark.sql(f"ALTER TABLE {name} SET TBLPROPERTIES ('delta.deletedFileRetentionDuration' = '0 hours')")
    spark.conf.set("spark.databricks.delta.retentionDurationCheck.enabled", "false")
    try:
        spark.sql(f"OPTIMIZE {name}")
        spark.sql(f"VACUUM {name} RETAIN 0 HOURS")
    finally:
        spark.conf.unset("spark.databricks.delta.retentionDurationCheck.enabled")


def vacuum_local_history(lake: Lake, table: str) -> None:
    """Do the same as `vacuum_history` with delta-rs, which needs no Spark job."""
    from deltalake import DeltaTable

    opened = DeltaTable(Path(lake._context.where, table))
    opened.alter.set_table_properties({"delta.deletedFileRetentionDuration": "interval 0 hours"})
    opened.optimize.compact()
    opened.vacuum(retention_hours=0, dry_run=False)


def normalized_rows(name: str, table: pa.Table) -> set[str] | dict[str, Any]:
    """Return a state table's content in a form that ignores row order and how ranges are split."""
    if name not in RANGE_KEYS:
        ignored = {"round", "at"} if name in ("agenda", "in_flight") else {"round"}
        return {repr(sorted((key, value) for key, value in row.items() if key not in ignored)) for row in table.to_pylist()}
    return merge_ranges(table.to_pylist(), RANGE_KEYS[name])


def merge_ranges(ranges: Iterable[Mapping[str, Any]], key: Sequence[str]) -> dict[str, Any]:
    """Return the canonical set of change numbers for each key."""
    sets: dict[str, list[tuple[int, int]]] = defaultdict(list)
    for row in ranges:
        sets[repr([row[name] for name in key])].append((row["cn_min"], row["cn_max"]))
    return {name: cntext.canonical(spans) for name, spans in sorted(sets.items())}


def assert_same_state(left: Mapping[str, pa.Table], right: Mapping[str, pa.Table]) -> None:
    for name, table in right.items():
        names = [column for column in table.column_names if column in left[name].column_names]
        assert normalized_rows(name, table.select(names)) == normalized_rows(name, left[name].select(names)), name


def stored_state(lake: Lake, *, from_history: bool = False) -> Mapping[str, pa.Table]:
    """Return the replication state as a new process reads it, or as the history tables imply it."""
    return arrow_state(load_state(lake._context.tables.snapshot(), lake._context.runner.materializer, from_history=from_history))


def assert_state_is_consistent(lake: Lake) -> None:
    """Assert that the cached state equals the state tables and the state that is rebuilt from the history."""
    for from_history in (False, True):
        assert_same_state(arrow_state(lake._context.state()), stored_state(lake, from_history=from_history))


def history_rows(lake: Lake, as_of: str | None = None) -> dict[str, list[str]]:
    """Return all committed history rows without round numbers, with the advertised CNSets of messages normalized."""
    tables = {name: lake.table(name, as_of).drop("round").toArrow().to_pylist() for name in HISTORY_TABLES}
    for row in tables["messages"]:
        row["status"] = merge_ranges(row["status"], ("about", "entry", "origin"))
    return {name: sorted(repr(sorted(row.items())) for row in records) for name, records in tables.items()}


def committed_rows(tables: Tables) -> dict[str, Any]:
    """Return the rows of each user table, and those of all round tables together, because a round is atomic."""
    snapshot = tables.snapshot()
    rows = {name: _rows_of_files(snapshot, name) for name in (*USER_TABLES, *ROUND_TABLES)}
    return {name: rows[name] for name in USER_TABLES} | {"rounds": [rows[name] for name in ROUND_TABLES]}


_ROWS: dict[object, list[str]] = {}


def _rows_of_files(snapshot: Snapshot, name: str) -> list[str]:
    """Read a local table, unless another copy with the same log and data files has been read."""
    log = Log(snapshot.tables.location.path / name)
    files = sorted([*log.paths(range(log.latest + 1)), *(log.table / each for each in log.data_files(log.latest))])
    pins = (snapshot.row.round, snapshot.row.versions[name], snapshot.uncommitted_rounds) if name in ROUND_TABLES else None
    key = pins, hash(tuple((file.name, file.read_bytes()) for file in files))
    if key not in _ROWS:
        _ROWS[key] = sorted(map(repr, snapshot.arrow(name).to_pylist()))
    return _ROWS[key]


def ledger_rows(lake: Lake) -> list[tuple[int, str, str]]:
    """Return the number, kind and writer of each ledger row, in order."""
    records = lake.rounds().select("round", "kind", "writer").collect()
    return sorted((row["round"], row["kind"], row["writer"]) for row in records)


def failed_checks(lake: Lake) -> set[str]:
    """Run an audit, which reads every table in full, and return the IDs of the checks that failed."""
    return {record["id"] for record in lake.audit() if record.get("rows")}


class SimulatedCrash(BaseException):
    """Simulates the death of a process while letting the test inspect the result."""

    def __init__(self) -> None:
        assert_no_shortcuts()


CommitPoint = tuple[str, int]
"""A hook point, such as `after rounds`, and which occurrence of it is meant, counted from 1."""


def counting_hook(callback: Callable[[CommitPoint], object]) -> Callable[[str], None]:
    """Return a commit hook that passes each point and its occurrence count to `callback`."""
    times: Counter[str] = Counter()

    def hook(name: str) -> None:
        times[name] += 1
        callback((name, times[name]))

    return hook


def crash_at(point: CommitPoint) -> Callable[[str], None]:
    """Return a hook that crashes at `point` and then prevents other threads from starting commits."""
    crashed = []

    def crash(current: CommitPoint) -> None:
        if current == point or (crashed and current[0].startswith("before")):
            crashed.append(current)
            raise SimulatedCrash

    return counting_hook(crash)


def run_at(point: CommitPoint, action: Callable[[], object]) -> Callable[[str], None]:
    """Return a hook that calls `action` at `point` and then continues."""
    return counting_hook(lambda current: action() if current == point else None)


@contextmanager
def small_disk(path: Path, size: int) -> Iterator[Path]:
    """Mount a tmpfs of `size` bytes at `path`."""
    path.mkdir()
    with mounted(["-t", "tmpfs", "-o", f"size={size}", "tmpfs"], path):
        yield path


@contextmanager
def read_only(path: Path) -> Iterator[None]:
    """Make a directory read-only, even for root, for the duration of the block."""
    with mounted(["--bind", str(path)], path):
        subprocess.run(["mount", "-o", "remount,ro,bind", str(path)], check=True)
        yield


@contextmanager
def mounted(args: list[str], path: Path) -> Iterator[None]:
    if subprocess.run(["mount", *args, str(path)], capture_output=True).returncode:
        pytest.skip(f"cannot mount with {args[:2]}: this needs root and kernel support")
    try:
        yield
    finally:
        subprocess.run(["umount", "-l", str(path)], check=True)
