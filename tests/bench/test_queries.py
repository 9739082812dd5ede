"""Query times compared with rounds on the same lake. No timing is asserted.

pytest --bench -s tests/bench/test_queries.py
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import TYPE_CHECKING

import pytest

from pfspark.lake import Lake
from pfspark.lake.diagnostics import why_records
from pfspark.lake.whatif import whatif_records
from pfspark.sim import initial_state
from pfspark.sim.lake_writer import open_lake_writer
from tests.bench.test_bench import HELD, scenario
from tests.support.lakes import in_scope

if TYPE_CHECKING:
    from pyspark.sql import SparkSession

START = datetime(2026, 1, 5, tzinfo=UTC)
QUARTER, WEEK = timedelta(minutes=15), timedelta(days=7)
FOLDERS = 3_334
"""About 10,000 replicas, at three per folder."""


def timed[T](work: Callable[[], T]) -> tuple[float, T]:
    began = time.perf_counter()
    result = work()
    return time.perf_counter() - began, result


def create_lake(spark: SparkSession, path: Path, folders: int, holds: str = HELD) -> Lake:
    """Create a lake with the benchmark's initial state: PFS1, PFS2 and PFS3 have a replica of every folder."""
    story = scenario(folders, holds=holds)
    with open_lake_writer(spark, str(path), [story]) as record:
        record.begin(initial_state.build(story))
    return Lake.open(path, spark)


def busy_round(lake: Lake, nth: int) -> float:
    """Return the seconds of a round with twenty changes in ten folders, while PFS3 is disconnected."""
    now = START + nth * QUARTER
    for index in range(20):
        lake.post("PFS1", f"/F{index % 10}", b"new", name=f"item {nth}.{index}", at=now)
    seconds, result = timed(lambda: lake.round(now, disconnected=["PFS3"]))
    assert result.counts["changes"] == 20
    return seconds


@pytest.fixture(scope="module")
def large(spark: SparkSession, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Lake]:
    with create_lake(spark, tmp_path_factory.mktemp("large") / "lake", FOLDERS) as lake:
        busy_round(lake, 0)  # warm-up
        yield lake


def report(label: str, seconds: float, baseline: float, baseline_label: str) -> None:
    print(f"\n{label}: {seconds:.2f} s, {seconds / baseline:.1f} times the {baseline:.2f} s of {baseline_label}")


def test_why_and_report(large: Lake) -> None:
    """Compare `why` for one change, `why` for all replicas, and the HTML report with a busy round."""
    baseline = busy_round(large, 1)
    for label, query in {
        "why for one replica": lambda: list(in_scope(large, why_records, "PFS1:11", folder="/F0", store="PFS3")),
        f"why for {3 * FOLDERS:,} replicas": lambda: list(in_scope(large, why_records)),
        f"report of {3 * FOLDERS:,} replicas": lambda: large.report().html,
    }.items():
        query()
        seconds, result = timed(query)
        assert result
        report(label, seconds, baseline, "a round of twenty changes on that lake")


def test_whatif_of_a_week(spark: SparkSession, tmp_path: Path) -> None:
    """Compare a week's `whatif` with an outage, which simulates two variants together, with running that week once."""
    outage = {"steps": [{"at": "15m", "cut": ["PFS2"]}, {"at": "12h", "heal": ["PFS2"]}]}
    with create_lake(spark, tmp_path / "lake", 10) as lake:
        busy_round(lake, 0)
        whatif_seconds, records = timed(lambda: list(in_scope(lake, whatif_records, outage, until=WEEK)))
        assert [record["world"] for record in records] == ["as_is", "what_if"]
        week, rounds = timed(lambda: lake.run(WEEK))
        report("whatif of a week, two variants", whatif_seconds, week, f"running that week on the lake, {rounds} rounds")
