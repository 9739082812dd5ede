"""Crash recovery: after a process stops at a commit or is killed at any time, the next one reaches the same result.

The integration set interrupts a round after each of its commits and a command halfway. `--exhaustive` covers every commit
point, and kills a process at each point of a round and at `--kills` random times.
"""

from __future__ import annotations

import contextlib
import random
import shutil
import signal
import subprocess
import time
from collections.abc import Callable, Iterator
from datetime import datetime, timedelta
from pathlib import Path

import pytest
from pyspark.sql import SparkSession

from pfspark.errors import RefusedError
from pfspark.lake import Lake
from pfspark.storage.ledger import ROUND_TABLES
from tests.support.lakes import (
    DAY,
    CommitPoint,
    LakeCopier,
    SimulatedCrash,
    assert_same_state,
    assert_state_is_consistent,
    copy_and_run,
    counting_hook,
    crash_at,
    failed_checks,
    history_rows,
    ledger_rows,
    stored_state,
)
from tests.support.processes import kill, start_python
from tests.support.selection import only

BUSY, NEXT = f"{DAY}00:20:00Z", f"{DAY}00:25:00Z"
FIRST_POINT, LAST_POINT = ("before rounds", 1), ("after rounds", 2)
INNER_POINTS = [
    ("after rounds", 1),
    *((f"{when} {name}", 1) for name in ROUND_TABLES for when in ("before", "after")),
    ("before rounds", 2),
]


@pytest.fixture(scope="module")
def busy(busy_lake_path: Path, spark: SparkSession, tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A lake whose next round writes to every table. The restore gives PFS2 a new incarnation of PFS1 to learn about."""

    def prepare(lake: Lake) -> None:
        lake.restore("PFS1", ledger_rows(lake)[-1][0], now=f"{DAY}00:16:00Z")
        lake.round(f"{DAY}00:17:00Z", cut=["PFS2"])
        lake.post("PFS1", "/Sales", b"deferred", name="deferred", at=NEXT)

    return copy_and_run(busy_lake_path, tmp_path_factory.mktemp("busy") / "lake", spark, prepare)


@pytest.fixture(scope="module")
def reference(busy: Path, spark: SparkSession, tmp_path_factory: pytest.TempPathFactory) -> Lake:
    """The `busy` lake after an uninterrupted run."""
    points: list[CommitPoint] = []
    path = shutil.copytree(busy, tmp_path_factory.mktemp("reference") / "lake")
    with Lake.open(path, spark, hook=counting_hook(points.append)) as lake:
        lake.round(BUSY)
        assert set(points) == {FIRST_POINT, *INNER_POINTS, LAST_POINT}
        lake.run(until=NEXT)
    return lake


def assert_finishes_like(reference: Lake, lake: Lake) -> None:
    with lake:
        lake.run(until=NEXT)
    assert history_rows(lake) == history_rows(reference)
    assert_same_state(stored_state(reference), stored_state(lake))
    assert failed_checks(lake) == set()


@pytest.mark.integration
def test_writer_recovers_from_interruption_at_any_commit(
    busy: Path, reference: Lake, spark: SparkSession, tmp_path: Path, request: pytest.FixtureRequest
) -> None:
    """One lake is interrupted at one commit after another. Only the last commit changes what readers see."""
    # Tables commit concurrently, so stopping before one is stopping after some others.
    implied = [] if request.config.getoption("--exhaustive") else [f"before {name}" for name in ROUND_TABLES]
    inner = [point for point in INNER_POINTS if point[0] not in implied]
    disturbed = Lake.open(shutil.copytree(busy, tmp_path / "lake"), spark)
    tables = disturbed._context.tables
    last, before = tables.snapshot().row.round, dict(stored_state(disturbed))
    for point in (FIRST_POINT, *inner, LAST_POINT):
        tables.hook = crash_at(point)
        with pytest.raises(SimulatedCrash):
            disturbed.round(BUSY)
        row = tables.snapshot().row
        if point == LAST_POINT:
            assert (row.kind, row.round) == ("played", last + 2), point
        elif point == FIRST_POINT:
            assert row.round == last, point
        else:
            assert (row.kind, row.round) == ("opened", last + 1), point
            assert tables.read("changes").count() == 4, point
            assert_same_state(before, stored_state(disturbed))
        last = row.round
    committed_tables = [name for name in ROUND_TABLES if (f"after {name}", 1) in inner]
    assert all(tables.read_raw(name).count() > tables.read(name).count() for name in committed_tables)
    tables.hook = lambda point: None
    assert_finishes_like(reference, disturbed)


PAUSING = """
import sys
from pfspark.lake import Lake
from tests.support.lakes import run_at
where, now, point, nth = sys.argv[1:]

def pause():
    print("paused", flush=True)
    sys.stdin.read()

Lake.open(where, hook=run_at((point, int(nth)), pause)).round(now)
"""


@pytest.mark.exhaustive
def test_driver_killed_at_every_commit_point(busy: Path, reference: Lake, spark: SparkSession, tmp_path: Path) -> None:
    """Each driver and its JVM get SIGKILL, and the next one starts from the files that they left."""
    path = shutil.copytree(busy, tmp_path / "lake")
    before = dict(stored_state(Lake.open(path, spark)))
    for point, nth in (FIRST_POINT, *INNER_POINTS, LAST_POINT):
        assert_same_state(before, stored_state(Lake.open(path, spark)))
        child = start_python(PAUSING, str(path), BUSY, point, str(nth))
        try:
            assert child.stdout and child.stdout.readline() == "paused\n", point
        finally:
            kill(child)
        assert child.returncode == -signal.SIGKILL
    assert_finishes_like(reference, Lake.open(path, spark))


@pytest.mark.integration
def test_interrupted_post_can_be_retried(copy_busy_lake: LakeCopier, spark: SparkSession) -> None:
    """A retry with the same edit ID is ingested once."""
    lake = Lake.open(copy_busy_lake("lake"), spark)
    points: list[CommitPoint] = []

    def post() -> str:
        return lake.post("PFS1", "/Sales", b"again", name="again", at=f"{DAY}00:20:00Z", edit_id="mine")

    lake._context.tables.hook = counting_hook(points.append)
    post()
    assert points == [("before content", 1), ("after content", 1), ("before edits", 1), ("after edits", 1)]
    for point in points:
        lake._context.tables.hook = crash_at(point)
        with pytest.raises(SimulatedCrash):
            post()
    lake._context.tables.hook = lambda point: None
    # from the first post and the one interrupted after its last commit
    assert lake.table("edits").where("edit_id = 'mine'").count() == 2
    with lake:
        lake.run(until=f"{DAY}00:30:00Z")
    assert lake.table("changes").where("edit_id = 'mine'").count() == 1
    assert {record["store"] for record in lake.lines("items") if record["name"] == "again"} == {"PFS1", "PFS2"}
    assert failed_checks(lake) == set()


MBOX = b"From a@example.com Mon Jan  5 08:00:00 2026\nSubject: one\n\nhello\n\n"


def apply_config(lake: Lake, _: Path) -> None:
    """Add a store with replicas of an existing folder and of a subfolder of a new folder."""
    declared = lake.declared()
    folders = {"/Sales": {"replicas": ["PFS1", "PFS3"]}, "/New": {"replicas": ["PFS1"]}, "/New/Deep": {"replicas": ["PFS3"]}}
    lake.apply(
        {**declared, "stores": {**declared["stores"], "PFS3": {"site": "Paris"}}, "folders": {**declared["folders"], **folders}},
        store="PFS1",
        at=f"{DAY}00:40:00Z",
    )


def recover_folder(lake: Lake, _: Path) -> None:
    with contextlib.suppress(RefusedError):  # an earlier attempt already created the copy under that name
        lake.folder_recover("PFS1", "/Old", at=f"{DAY}00:40:00Z")


def import_mail(lake: Lake, box: Path) -> None:
    lake.import_mail(box, "PFS1", "/Sales", at=f"{DAY}00:40:00Z")


def maintain(lake: Lake, _: Path) -> None:
    lake.maintain(f"{DAY}00:40:00Z")


@pytest.fixture(scope="module")
def interrupted_lake(new_lake_path: Path, spark: SparkSession, tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A lake with a deleted folder that had items, an interrupted round, and a pending post at PFS2."""
    path = Path(shutil.copytree(new_lake_path, tmp_path_factory.mktemp("lived in") / "lake"))
    with Lake.open(path, spark) as lake:
        lake.folder_create("PFS1", "/Old", ["PFS1", "PFS2"], at=f"{DAY}00:00:00Z")
        lake.run(f"{DAY}00:10:00Z")
        lake.post("PFS2", "/Old", b"old", name="old", at=f"{DAY}00:11:00Z")
        lake.run(f"{DAY}00:20:00Z")
        lake.folder_delete("PFS1", "/Old", at=f"{DAY}00:21:00Z")
        lake.run(f"{DAY}00:30:00Z")
        lake.post("PFS2", "/Sales", b"own", name="own", at=f"{DAY}00:31:00Z")
        lake._context.tables.hook = crash_at(("after state", 1))
        with pytest.raises(SimulatedCrash):
            lake.round(f"{DAY}00:35:00Z")
    return path


@pytest.mark.integration
@pytest.mark.parametrize("command", only(import_mail, among=[apply_config, recover_folder, import_mail, maintain]))
def test_interrupted_command_can_be_retried(
    interrupted_lake: Path,
    spark: SparkSession,
    tmp_path: Path,
    pytestconfig: pytest.Config,
    command: Callable[[Lake, Path], None],
) -> None:
    """The retry has its effect once, and the result equals that of an uninterrupted command."""
    box, points = tmp_path / "box", list[CommitPoint]()
    box.write_bytes(MBOX)

    def final_state(path: Path) -> list[tuple[object, ...]]:
        with Lake.open(path, spark) as lake:
            command(lake, box)
            lake.run(f"{DAY}03:00:00Z")
            assert failed_checks(lake) == set() and lake.status()["converged"]
            assert_state_is_consistent(lake)
            items = [(record["store"], record["folder"], record["name"], record["deleted"]) for record in lake.lines("items")]
            return sorted([*items, *((record["store"], record["path"], *record["replicas"]) for record in lake.lines("folders"))])

    with Lake.open(shutil.copytree(interrupted_lake, tmp_path / "counted"), spark, hook=counting_hook(points.append)) as lake:
        command(lake, box)
    expected = final_state(Path(shutil.copytree(interrupted_lake, tmp_path / "whole")))
    assert len(points) >= 4
    for nth, point in enumerate(points if pytestconfig.getoption("--exhaustive") else [points[len(points) // 2]]):
        path = Path(shutil.copytree(interrupted_lake, tmp_path / f"ended {nth}"))
        with Lake.open(path, spark, hook=crash_at(point)) as lake, pytest.raises(SimulatedCrash):
            command(lake, box)
        assert final_state(path) == expected, point


RUNNING = """
import sys
from pfspark.lake import Lake
lake = Lake.open(sys.argv[1])
print("begun", flush=True)
lake.run(sys.argv[2])
print("ended", flush=True)
sys.stdin.read()
"""


@contextlib.contextmanager
def running_process(path: Path, until: str) -> Iterator[subprocess.Popen[str]]:
    """Yield a process that is running rounds and waits when done. Kill it and its JVM on exit from the block."""
    child = start_python(RUNNING, str(path), until)
    try:
        assert child.stdout and child.stdout.readline() == "begun\n"
        yield child
    finally:
        kill(child)


@pytest.mark.exhaustive
def test_run_recovers_from_kills_at_random_times(
    copy_busy_lake: LakeCopier, spark: SparkSession, request: pytest.FixtureRequest
) -> None:
    """In each of `--kills` stages of 15 minutes, the driver and its JVM get SIGKILL once.

    The kill times are spread over the duration of an undisturbed process.
    """
    kills, seed = request.config.getoption("--kills"), request.config.getoption("--seed")
    rng = random.Random(seed)
    stages = [stage(nth) for nth in range(kills)]
    with Lake.open(copy_busy_lake("killed"), spark) as lake:
        for nth, (begin, _) in enumerate(stages):
            lake.post("PFS1", "/Sales", b"posted %d" % nth, name=f"posted {nth}", at=begin)
            lake.modify("PFS1", "/Sales", "PFS1:1", b"one's %d" % nth, at=begin)
            lake.modify("PFS2", "/Sales", "PFS1:1", b"the other's %d" % nth, at=begin)
        killed = Path(lake.where)
    undisturbed = Path(shutil.copytree(killed, killed.with_name("whole")))
    with running_process(undisturbed, stages[0][1]) as child:
        began = time.monotonic()
        assert child.stdout and child.stdout.readline() == "ended\n"
        span = time.monotonic() - began
    delays = [span * (nth + rng.random()) / kills for nth in range(kills)]
    rng.shuffle(delays)
    for (_, end), delay in zip(stages, delays, strict=True):
        with running_process(killed, end):
            time.sleep(delay)
        lake = Lake.open(killed, spark)
        number, kind, _ = ledger_rows(lake)[-1]
        print(f"--kills {kills} --seed {seed}: killed {delay:.2f} s of {span:.2f} s after it began, at {kind} {number}")
        assert failed_checks(lake) == set()
        with lake:
            lake.run(end)
    lakes = [Lake.open(path, spark) for path in (killed, undisturbed)]
    with lakes[1]:
        lakes[1].run(stages[-1][1])
    assert history_rows(lakes[0]) == history_rows(lakes[1])
    assert failed_checks(lakes[0]) == set()


def stage(nth: int) -> tuple[str, str]:
    """Return the start and end time of a stage."""
    begin = datetime.fromisoformat(f"{DAY}00:20:00Z") + nth * timedelta(minutes=15)
    return begin.isoformat(), (begin + timedelta(minutes=10)).isoformat()
