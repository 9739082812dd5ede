"""Crash recovery: after a process stops at a commit or is killed at any time, the next one reaches the same result."""

from __future__ import annotations

import contextlib
import random
import shutil
import signal
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from pyspark.sql import SparkSession

from pfspark.errors import RefusedError
from pfspark.lake import Lake
from pfspark.lake.configuration.organizations import export_declaration
from pfspark.storage.rounds.ledger import ROUND_TABLES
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
from tests.support.processes import kill
from tests.support.selection import only
from tests.support.shared_jvm import start_attached
from tests.support.shortcuts import without_shortcuts

pytestmark = [pytest.mark.integration, pytest.mark.usefixtures("as_shipped")]

# Interrupted rounds

BUSY, NEXT = f"{DAY}00:20:00Z", f"{DAY}00:25:00Z"
FIRST_POINT, LAST_POINT = ("before rounds", 1), ("after rounds", 2)
INNER_POINTS = [
    ("after rounds", 1),
    *((f"{when} {name}", 1) for name in ROUND_TABLES for when in ("before", "after")),
    ("before rounds", 2),
]
DISTINCT_POINTS = [point for point in INNER_POINTS if point[0].removeprefix("before ") not in ROUND_TABLES]
"""Tables commit concurrently, so stopping before one is stopping after some others."""
SOME_POINTS = [DISTINCT_POINTS[0], ("after changes", 1), DISTINCT_POINTS[-1]]
"""After the claim, with some tables written, and with all. Each costs a whole round."""


@pytest.fixture(scope="module")
def busy(busy_lake_path: Path, spark: SparkSession, tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A lake whose next round writes to every table and causes a conflict.

    The restore gives PFS2 a new incarnation of PFS1 to learn about.
    """

    def prepare(lake: Lake) -> None:
        lake.restore("PFS1", ledger_rows(lake)[-1][0], now=f"{DAY}00:16:00Z")
        lake.round(f"{DAY}00:17:00Z", disconnected=["PFS2"])
        lake.modify("PFS1", "/Sales", "PFS1:1", b"one's", at=BUSY)
        lake.modify("PFS2", "/Sales", "PFS1:1", b"the other's", at=BUSY)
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


@pytest.mark.data_loss
@pytest.mark.parametrize("inner", only(SOME_POINTS, among=[SOME_POINTS, INNER_POINTS]), ids=["some points", "all points"])
def test_writer_recovers_from_interruption_at_any_commit(
    inner: list[CommitPoint], busy: Path, reference: Lake, spark: SparkSession, tmp_path: Path
) -> None:
    """One lake is interrupted at one commit after another. Only the last commit changes what readers see."""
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
    assert all(tables.reader.count(name) > tables.snapshot().arrow(name).num_rows for name in ROUND_TABLES)
    tables.hook = lambda point: None
    assert_finishes_like(reference, disturbed)


# Killed processes

RUNNING = """
import sys
from pfspark.lake import Lake
from tests.support.lakes import run_at
from tests.support.shared_jvm import attach
where, until, point, nth, pauses = sys.argv[1:]

def report():
    print("reached", flush=True)
    if pauses == "True":
        sys.stdin.read()

Lake.open(where, attach(), hook=run_at((point, int(nth)), report)).run(until)
sys.stdin.read()
"""
MAX_DELAY = 0.1
"""The seconds for which a process may run on after a commit point. A few commits take that long."""


def kill_writer(spark: SparkSession, path: Path, point: CommitPoint, delay: float = 0) -> None:
    """Run rounds in another process, and send it SIGKILL `delay` seconds after it reaches `point`.

    The JVM survives, but it writes nothing to so small a lake.
    """
    child = start_attached(spark, RUNNING, str(path), NEXT, point[0], str(point[1]), str(not delay))
    try:
        assert child.stdout and child.stdout.readline() == "reached\n", point
        time.sleep(delay)
    finally:
        kill(child)
    assert child.returncode == -signal.SIGKILL


@pytest.mark.exhaustive
@pytest.mark.data_loss
def test_run_recovers_from_kills_at_random_times(
    busy: Path, reference: Lake, spark: SparkSession, tmp_path: Path, pytestconfig: pytest.Config
) -> None:
    """Each of `--kills` processes dies at a random time while it writes. All kills during the computation would be alike."""
    rng = random.Random(pytestconfig.getoption("--seed"))
    for nth in range(pytestconfig.getoption("--kills")):
        path = Path(shutil.copytree(busy, tmp_path / f"killed {nth}"))
        point, delay = rng.choice([FIRST_POINT, *INNER_POINTS]), rng.uniform(0, MAX_DELAY)
        kill_writer(spark, path, point, delay)
        lake = Lake.open(path, spark)
        print(f"killed {delay:.3f} s after {point}, at {ledger_rows(lake)[-1]}")
        assert failed_checks(lake) == set()
        assert_finishes_like(reference, lake)


@pytest.mark.exhaustive
def test_driver_killed_at_every_commit_point(busy: Path, reference: Lake, spark: SparkSession, tmp_path: Path) -> None:
    """Each process starts from the files that the previous one left."""
    path = Path(shutil.copytree(busy, tmp_path / "lake"))
    before = dict(stored_state(Lake.open(path, spark)))
    for point in (FIRST_POINT, *DISTINCT_POINTS, LAST_POINT):
        assert_same_state(before, stored_state(Lake.open(path, spark)))
        kill_writer(spark, path, point)
    assert_finishes_like(reference, Lake.open(path, spark))


# Interrupted commands

NOW, CONVERGED = f"{DAY}00:15:00Z", f"{DAY}01:10:00Z"
MBOX = b"From a@example.com Mon Jan  5 08:00:00 2026\nSubject: one\n\nhello\n\n"
Command = Callable[[Lake], None]


def post(lake: Lake) -> None:
    lake.post("PFS1", "/Sales", b"again", name="again", at=NOW, edit_id="mine")


def apply_config(lake: Lake) -> None:
    """Add a store with replicas of an existing folder and of a subfolder of a new folder."""
    declared = export_declaration(lake._context)
    replicas = {"/Sales": ["PFS1", "PFS2", "PFS3"], "/New": ["PFS1"], "/New/Deep": ["PFS3"]}
    folders = {**declared["folders"], **{path: {"replicas": stores} for path, stores in replicas.items()}}
    lake.apply(
        {**declared, "stores": {**declared["stores"], "PFS3": {"site": "Paris"}}, "folders": folders}, store="PFS1", at=NOW
    )


def recover_folder(lake: Lake) -> None:
    with contextlib.suppress(RefusedError):  # an earlier attempt already created the copy under that name
        lake.folder_recover("PFS1", "/Old", at=NOW)


def import_mail(lake: Lake) -> None:
    box = Path(lake._context.where).with_name("box")
    box.write_bytes(MBOX)
    lake.import_mail(box, "PFS1", "/Sales", at=NOW)


def maintain(lake: Lake) -> None:
    lake.maintain(NOW)


def commits_to(*names: str) -> list[CommitPoint]:
    return [(f"{when} {name}", 1) for name in names for when in ("before", "after")]


COMMANDS: dict[Command, list[CommitPoint]] = {
    post: commits_to("content", "edits"),
    apply_config: commits_to("stores", "edits"),
    recover_folder: commits_to("content", "edits"),
    import_mail: commits_to("content", "edits"),
    maintain: [
        *commits_to("rounds", "state", "agenda", "backfill"),
        *((f"{when} rounds", nth) for nth in (2, 3) for when in ("before", "after")),
    ],
}
"""The commit points of each command."""
HALFWAY: dict[Command, list[CommitPoint]] = {recover_folder: [("before edits", 1)], maintain: [("after agenda", 1)]}
"""One point for each of the commands that are slow, because they write with Spark."""


@pytest.fixture(scope="module")
def interrupted_lake(new_lake_path: Path, spark: SparkSession, tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A lake with a deleted folder that had an item, an interrupted round, and a pending post at PFS2."""

    def prepare(lake: Lake) -> None:
        soon = ["5m", "5m", "5m"]
        lake.organization(profile="modern", options={"backfill_timeouts": {"local": soon, "remote": soon}})
        lake.folder_create("PFS1", "/Old", ["PFS1", "PFS2"], at=f"{DAY}00:00:00Z")
        lake.post("PFS1", "/Old", b"old", name="old", at=f"{DAY}00:00:00Z")
        lake.round(f"{DAY}00:00:00Z")
        lake.folder_delete("PFS1", "/Old", at=f"{DAY}00:05:00Z")
        lake.run(f"{DAY}00:10:00Z")
        lake.post("PFS2", "/Sales", b"own", name="own", at=NOW)
        lake._context.tables.hook = crash_at(("after state", 1))
        with pytest.raises(SimulatedCrash):
            lake.round(NOW)

    with without_shortcuts():
        return copy_and_run(new_lake_path, tmp_path_factory.mktemp("interrupted") / "lake", spark, prepare)


@pytest.fixture(scope="module", params=["halfway", "at every commit"])
def retried(
    request: pytest.FixtureRequest, interrupted_lake: Path, spark: SparkSession, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[Lake]:
    """The lake after each command was interrupted at one commit after another and then completed, and rounds have run."""
    path = shutil.copytree(interrupted_lake, tmp_path_factory.mktemp("retried") / "lake")
    with without_shortcuts():
        for command, points in (COMMANDS | HALFWAY if request.param == "halfway" else COMMANDS).items():
            for point in points:
                with Lake.open(path, spark, hook=crash_at(point)) as lake, pytest.raises(SimulatedCrash):
                    command(lake)
            with Lake.open(path, spark) as lake:
                command(lake)
        lake = Lake.open(path, spark)
        lake.run(CONVERGED)
    with lake:
        yield lake


@pytest.mark.data_loss
def test_post_commits_its_body_before_its_edit(copy_new_lake: LakeCopier, spark: SparkSession) -> None:
    points: list[CommitPoint] = []
    post(Lake.open(copy_new_lake("lake"), spark, hook=counting_hook(points.append)))
    assert points == COMMANDS[post]


@pytest.mark.exhaustive
@pytest.mark.data_loss
def test_interrupted_post_can_be_retried(retried: Lake) -> None:
    """A retry with the same edit ID is ingested once."""
    # from the post that was interrupted after its last commit, and from the retry
    assert retried.table("edits").where("edit_id = 'mine'").count() == 2
    assert retried.table("changes").where("edit_id = 'mine'").count() == 1


@pytest.mark.exhaustive
@pytest.mark.data_loss
def test_interrupted_command_can_be_retried(retried: Lake) -> None:
    """Each command has its effect exactly once, at every store."""
    stores = ["PFS1", "PFS2", "PFS3"]
    replicas = {"/New": ["PFS1"], "/New/Deep": ["PFS3"], "/Old recovered": ["PFS1"], "/Sales": stores}
    folders = [(record["store"], record["path"], sorted(record["replicas"])) for record in retried.lines("folders")]
    assert sorted(folders) == [(store, path, listed) for store in stores for path, listed in replicas.items()]
    items = [(record["store"], record["folder"], record["name"], record["deleted"]) for record in retried.lines("items")]
    in_sales = [(store, "/Sales", name, False) for store in stores for name in ("again", "first", "one", "own")]
    assert sorted(each for each in items if each[1] in replicas) == [("PFS1", "/Old recovered", "old", False), *in_sales]


@pytest.mark.exhaustive
@pytest.mark.data_loss
def test_lake_converges_and_passes_the_audit_after_retried_commands(retried: Lake) -> None:
    assert retried.status()["converged"]
    assert failed_checks(retried) == set()
    assert_state_is_consistent(retried)
