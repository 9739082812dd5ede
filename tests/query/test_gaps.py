"""The gaps in the backfill array, with the source of the last request and the time of the next."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from typing import Any

import pytest
from pyspark.sql import SparkSession

from pfspark.query.state.gaps import gaps
from pfspark.spark.data.conversion import input_schema
from pfspark.spark.data.relation import Relation

pytestmark = pytest.mark.integration

MONDAY = datetime(2026, 1, 5, tzinfo=UTC)
KEY = {"org": "A", "store": "PFS3", "folder": "PFS1:1", "origin": "PFS1"}


def at(hours: int) -> datetime:
    return MONDAY + timedelta(hours=hours)


def missing(low: int, high: int, attempt: int = 0, asked: int | None = None, **other: Any) -> dict[str, Any]:
    when = None if asked is None else at(asked)
    return KEY | {"cn_min": low, "cn_max": high, "heard": at(0), "attempt": attempt, "asked": when} | other


def step(low: int, high: int, of: str | None, hours: int, attempt: int = 1, **other: Any) -> dict[str, Any]:
    fields = {"cn_min": low, "cn_max": high, "step": "asked" if of else "heard", "of": of, "attempt": attempt}
    return KEY | fields | {"at": at(hours), "due": at(hours + 6), "round": hours} | other


def gap_rows(spark: SparkSession, array: list[Any], steps: list[Any], timed: list[Any]) -> list[tuple[Any, ...]]:
    frames = {
        name: Relation.of(rows, input_schema(name)).frame(spark)
        for name, rows in (("backfill_array", array), ("backfill", steps))
    }
    due = Relation.of(timed, input_schema("backfill_array")).frame(spark).withColumnRenamed("heard", "due")
    rows = gaps(frames["backfill_array"], backfill_events=frames["backfill"], with_due=due).toArrow().to_pylist()
    rows.sort(key=lambda row: (row["store"], row["origin"], row["cn_min"]))
    values = [(row["cn_min"], row["cn_max"], row["attempt"], row["of"], row["due"]) for row in rows]
    return [(*each[:-1], each[-1] and (each[-1] - MONDAY) // timedelta(hours=1)) for each in values]


def test_each_range_has_source_of_last_request(spark: SparkSession) -> None:
    array = [
        missing(1, 9, 1, 2),  # one entry, requested from two sources
        missing(20, 22, 2, 8),  # the rest of a longer range, requested twice
        missing(30, 32),  # not requested yet: one number has a nearby source, one has none
        missing(1, 4, 1, 2, origin="PFS2"),  # as if a restore had undone the request
        missing(5, 6, store="PFS4"),  # no peer offers it
    ]
    steps = [
        step(1, 5, "PFS1", 2), step(6, 9, "PFS2", 2), step(1, 9, None, 0), step(20, 29, "PFS1", 2),
        step(20, 25, "PFS2", 8, 2), step(26, 29, "PFS1", 8, 2), step(2, 3, "PFS1", 2, origin="PFS2"),
        step(30, 30, "PFS1", 2, org="B"),
    ]  # fmt: skip
    timed = [
        missing(low, high, *asked, heard=at(due), **other)
        for low, high, asked, due, other in (
            (1, 9, (1, 2), 8, {}),
            (20, 22, (2, 8), 14, {}),
            (29, 30, (), 12, {}),
            (31, 31, (), 13, {}),
            (1, 4, (1, 2), 12, {"origin": "PFS2"}),
        )
    ]
    assert gap_rows(spark, array, steps, timed) == [
        (1, 5, 1, "PFS1", 8),
        (6, 9, 1, "PFS2", 8),
        (20, 22, 2, "PFS2", 14),
        (30, 30, 0, None, 12),
        (31, 31, 0, None, 13),
        (32, 32, 0, None, None),
        (1, 1, 1, None, 12),
        (2, 3, 1, "PFS1", 12),
        (4, 4, 1, None, 12),
        (5, 6, 0, None, None),
    ]


@pytest.mark.exhaustive
def test_long_history_scales_linearly(spark: SparkSession) -> None:
    """A cross join of two thousand ranges and requests would have four million rows."""
    array = [missing(10 * n, 10 * n + 4, 1, 2) for n in range(1, 2001)]
    steps = [step(10 * n, 10 * n + 4, f"PFS{n % 2 + 1}", 2) for n in range(1, 2001)]
    rows = gap_rows(spark, array, steps, [])
    assert [(row[0], row[3]) for row in rows] == [(10 * n, f"PFS{n % 2 + 1}") for n in range(1, 2001)]
