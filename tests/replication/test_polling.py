"""The pause between the checks of a run in real time."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest
from pyspark.sql import SparkSession

from pfspark.lake import Lake
from pfspark.replication import runner
from pfspark.replication.hosts.topology import Hosts
from pfspark.spark.data.conversion import rows_of

pytestmark = pytest.mark.integration

NOW = datetime(2026, 1, 5, tzinfo=UTC)


class _Clock(datetime):
    @classmethod
    def now(cls, tz: object = None) -> datetime:
        return NOW


@pytest.mark.parametrize(
    ("peer", "due_in", "expected"),
    [
        ("/lakes/paris", 600, 2),
        ("file:/lakes/paris", 600, 2),
        ("main.paris", 600, 30),
        ("main.paris", 7, 7),
        ("main.paris", -1, 0),  # became due during the check
        ("main.paris", -60, 30),  # was due at the check and did not run
    ],
)
def test_remote_peers_are_polled_less_often_without_missing_due_work(
    spark: SparkSession, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, peer: str, due_in: int, expected: int
) -> None:
    with Lake.create(tmp_path / "lake", spark) as lake:
        lake.organization()
        lake_runner = lake._context.runner
        stores, lakes = {"PFS1": "redmond", "PFS2": "paris"}, {"redmond": str(tmp_path / "lake"), "paris": peer}
        lake_runner.head().hosts = {"main": Hosts("redmond", lakes, stores, frozenset(), rejoined=False)}
        monkeypatch.setattr(runner, "datetime", _Clock)
        due = {"main": NOW + timedelta(seconds=due_in)}
        assert lake_runner._seconds_to_next_check(due, NOW - timedelta(seconds=5)) == expected


def test_idle_run_reads_the_directory_only_to_report_an_invalid_organization(spark: SparkSession, tmp_path: Path) -> None:
    def idle_run(minutes: int) -> tuple[bool, list[str]]:
        with Lake.open(tmp_path / "lake", spark) as cold:
            assert cold.run(NOW + timedelta(minutes=minutes)) == 0
            return cold._context.runner._head is not None, [*cold._context.config_errors]

    with Lake.create(tmp_path / "lake", spark) as lake:
        lake.organization(profile="modern", start=NOW)
        assert lake.round(NOW).round
        assert idle_run(1) == (False, [])
        lake.store("PFS1", "Redmond")
        lake._context.tables.writer.append("organizations", rows_of("organizations", [{"org": "invalid", "at": NOW}]))
        assert lake.round(NOW + timedelta(minutes=5)).round
        assert idle_run(6) == (True, ["invalid"])
