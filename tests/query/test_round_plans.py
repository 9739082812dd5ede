"""`pfspark round --explain` prints the Spark plans of the next round and commits nothing."""

from __future__ import annotations

import json
from collections.abc import Callable
from pathlib import Path

import pytest
from pyspark.sql import SparkSession

from pfspark.lake import Lake
from pfspark.lake.rounds import round_records
from pfspark.model.output_schemas import JsonRecord
from tests.support.lakes import DAY, LakeCopier, in_scope

pytestmark = pytest.mark.integration


def commits(lake: Path) -> set[Path]:
    found = set(lake.glob("*/_delta_log/*.json"))
    assert found
    return found


def assert_joins_and_windows(records: list[JsonRecord]) -> None:
    assert [record["step"] for record in records] == ["gap detection", "source ranking"]
    for record in records:
        assert record["plan"].startswith("== Physical Plan ==")
        assert "Join" in record["plan"] and "Window" in record["plan"]
    assert "row_number()" in records[1]["plan"]


def test_explains_a_round_that_requests_a_backfill(gap_lake_path: Path, spark: SparkSession) -> None:
    before = commits(gap_lake_path)
    with Lake.open(gap_lake_path, spark) as lake:
        records = lake.explain_round("2026-01-08")
        assert_joins_and_windows(records)
        assert [(record["has_input"], record["rows"]) for record in records] == [(True, 1), (True, 1)]
        assert records[1]["inputs"]["missing"] == 1
        assert commits(gap_lake_path) == before
        assert "0x8" in {record["type"] for record in in_scope(lake, round_records, lake.round("2026-01-08"))}


@pytest.mark.exhaustive
def test_explains_a_round_without_gaps_as_json(copy_new_lake: LakeCopier, run: Callable[..., str]) -> None:
    lake, now = copy_new_lake("lake"), f"{DAY}00:00:00Z"
    before = commits(lake)
    output = run("round", "--explain", "--json", "--now", now, "--lake", str(lake))
    records = [json.loads(line) for line in output.splitlines()]
    assert_joins_and_windows(records)
    assert [(record["turns"], record["has_input"], record["rows"]) for record in records] == [({"main": now}, False, 0)] * 2
    assert commits(lake) == before


@pytest.mark.exhaustive
def test_explains_an_idle_round(idle_lake_path: Path, run: Callable[..., str]) -> None:
    output = run("round", "--explain", "--now", f"{DAY}00:00:00Z", "--lake", str(idle_lake_path), stderr="The round is idle")
    _, *plans = output.split("\n== Physical Plan ==\n")
    assert len(plans) == 2 and all("Join" in plan and "Window" in plan for plan in plans)
    assert "backfill.record_gaps has no input in this round" in output
    assert "source_ranking.rank has no input in this round" in output
