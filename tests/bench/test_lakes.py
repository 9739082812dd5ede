"""Costs of a local lake: process startup, many rounds, a long ledger, and rounds compared with bare appends.

No timing is asserted.

pytest --bench -s tests/bench/test_lakes.py

The simulated round is averaged over ten hours, without setup. With many folders, the extra time goes into opening Delta tables
and scanning the agenda and folder names.
"""

from __future__ import annotations

import shutil
import statistics
import sys
from dataclasses import replace
from datetime import datetime
from pathlib import Path
from typing import TYPE_CHECKING

from pfspark.lake import Lake
from pfspark.replication.state import ReplicationState
from pfspark.sim import initial_state
from pfspark.sim.player import play_on
from pfspark.sim.run_state import ScenarioRun
from pfspark.spark.data.conversion import rows_of
from pfspark.spark.scratch.spill import FILE_MATERIALIZER
from pfspark.storage.tables import Tables
from tests.bench.test_bench import report, scenario
from tests.bench.test_commands import MAIN, time_process
from tests.bench.test_queries import QUARTER, START, create_lake, timed
from tests.support.arrow_tables import new_rows

if TYPE_CHECKING:
    from pyspark.sql import SparkSession

REPEATS = 3
"""The number of measurements of which the median is reported."""
ROUNDS = 300
"""The number of rounds in a long-running lake."""


def post(tables: Tables, now: datetime, count: int = 20, nth: int = 0) -> None:
    """Append posts in one commit, rotating through three stores and ten folders."""
    common = {"org": "bench", "action": "post", "size": 3, "at": now, "written": now}
    rows = (
        {
            **common,
            "store": f"PFS{index % 3 + 1}",
            "folder": f"PFS1:{index % 10 + 1}",
            "edit_id": f"{now} {index}",
            "place": index,
        }
        for index in range(nth, nth + count)
    )
    tables.writer.append("edits", rows_of("edits", rows))


def time_command(lake: Path, *args: str) -> float:
    """Return the seconds that a command takes in a new process."""
    return time_process([sys.executable, "-c", MAIN, *args], lake.parent, PFSPARK_LAKE=str(lake), PFSPARK_ENGINE="off")


def report_ratio(label: str, seconds: float, baseline: float, baseline_label: str) -> None:
    print(f"\n{label}: {seconds:.2f} s, {seconds / baseline:.2f} times the {baseline:.2f} s {baseline_label}", flush=True)


def test_round_command_on_a_large_lake(spark: SparkSession, tmp_path: Path) -> None:
    """`pfspark round` with twenty changes, from the start of its process."""
    seconds = {}
    for folders in (1_000, 100_000):
        path = tmp_path / f"of {folders}"
        with create_lake(spark, path, folders, "PFS1:1") as lake:
            post(lake._context.tables, START)
            assert lake.round(START).counts["changes"] == 20  # the first committed round reviews every replica
        post(lake._context.tables, START + QUARTER)
        seconds[folders] = time_command(path, "round", "--now", (START + QUARTER).isoformat())
        counts = lake._context.tables.snapshot().row.counts
        assert counts["changes"] == 20 and counts.get("agenda", 0) < folders
    report_ratio("`pfspark round` with 100,000 folders", seconds[100_000], seconds[1_000], "with 1,000")


def test_many_rounds(spark: SparkSession, tmp_path: Path) -> None:
    """Run many rounds of one post in one process, then time a new process on that lake."""
    path, young = tmp_path / "lake", tmp_path / "young"
    seconds = []

    def run_rounds(lake: Lake, rounds: int) -> None:
        for nth in range(len(seconds), len(seconds) + rounds):
            post(lake._context.tables, START + nth * QUARTER, 1, nth)
            spent, result = timed(lambda: lake.round(START + nth * QUARTER))  # noqa: B023
            assert result.counts["changes"] == 1
            seconds.append(spent)

    with create_lake(spark, path, 10) as lake:
        run_rounds(lake, 10)
    shutil.copytree(path, young)
    with Lake.open(path, spark) as lake:
        run_rounds(lake, ROUNDS - 10)
    first, last = (statistics.median(seconds[end - 5 : end]) for end in (10, ROUNDS))
    report_ratio(f"round {ROUNDS:,} of one post each", last, first, "of round 10")
    fresh = {}
    for where, now in ((young, START + 10 * QUARTER), (path, START + ROUNDS * QUARTER)):
        post(Tables.open(spark, where), now)
        fresh[where] = time_command(where, "round", "--now", now.isoformat())
    report_ratio(f"`pfspark round` with twenty changes after round {ROUNDS:,}", fresh[path], fresh[young], "after round 10")


def test_simulation_among_many_folders(spark: SparkSession) -> None:
    """Ten hours from midnight with a post in every round. Building the initial state is not timed."""

    def per_round(folders: int) -> float:
        story = scenario(folders, steps=10, holds="PFS1:1")
        steps = tuple(replace(story.steps[nth % 10], number=nth + 1, at=START + nth * QUARTER) for nth in range(40))
        story = replace(story, steps=steps, end=START + 40 * QUARTER)
        records = play_on(
            ReplicationState(spark, initial_state.build(story), FILE_MATERIALIZER), {story.name: ScenarioRun(story)}
        )
        seconds, printed = timed(lambda: list(records))
        assert printed[-1]["converged"]
        return seconds / printed[-1]["rounds"]

    per_round(10)  # prepares the plans
    report_ratio("a simulated round with 30,000 folders", per_round(30_000), per_round(10), "with 10")


def test_small_busy_round_on_a_lake(spark: SparkSession, tmp_path: Path) -> None:
    """Send and receive twenty changes in ten folders, compared with appending the same rows to other tables."""
    baseline = Tables.create(spark, tmp_path / "beside")
    seconds: dict[str, list[float]] = {"sending": [], "receiving": []}
    bare: dict[str, list[float]] = {"sending": [], "receiving": []}
    with create_lake(spark, tmp_path / "lake", 10) as lake:
        now = START
        for nth in range(REPEATS + 4):
            post(lake._context.tables, now)
            for direction, table in (("sending", "changes"), ("receiving", "receipts")):
                spent, result = timed(lambda: lake.round(now))  # noqa: B023
                assert result.counts[table] >= 20
                appended, _ = timed(lambda: [baseline.writer.append(name, new_rows(result)[name], nth) for name in result.counts])  # noqa: B023
                seconds[direction].append(spent)
                bare[direction].append(appended)
                now += QUARTER
    for direction in seconds:
        warm, appends = (statistics.median(each[direction][2:]) for each in (seconds, bare))
        report(f"small busy round on a lake, {direction}", warm, appends)
