"""The rules that explain why a store has or lacks a change."""

from __future__ import annotations

import random
from datetime import UTC, datetime, timedelta
from typing import TYPE_CHECKING, Any

import pytest
from pyspark.sql import functions as F

from pfspark.config.schedules import RoundGrid
from pfspark.model.constants import Cause
from pfspark.model.intermediate_schemas import INTERMEDIATE_SCHEMAS
from pfspark.query.explain import causes, evidence
from pfspark.rules import items
from pfspark.spark.data.conversion import arrow, local_frame, struct
from tests.support.frames import frame_of

pytestmark = pytest.mark.exhaustive

if TYPE_CHECKING:
    from pyspark.sql import DataFrame, SparkSession

START = datetime(2026, 1, 5, tzinfo=UTC)
REPLICA = {"org": "o", "store": "P1", "folder": "F"}


def frame(spark: SparkSession, name: str, rows: list[dict[str, Any]], columns: str = "") -> DataFrame:
    """Build a DataFrame with the schema of an intermediate result, or with `columns`."""
    schema = struct(columns or INTERMEDIATE_SCHEMAS[name].ddl)
    return local_frame(spark, arrow(schema, rows), schema)


def minutes(count: int) -> datetime:
    return START + timedelta(minutes=count)


def test_version_is_superseded_by_derived_version(spark: SparkSession) -> None:
    """P1 posts and modifies twice. P2, which has only the first version, also modifies and wins.

    P1's last version loses the conflict and supersedes the second. The winner supersedes the first.
    """
    predecessors = {1: [], 2: [{"origin": "P1", "cn": 1}], 3: [{"origin": "P1", "cn": 2}]}
    own = {"object": "P1:1", "name": "n", "action": "modify", "dominated": False}
    winner = {"origin": "P2", "cn": 1, "made_at": minutes(9), "predecessors": [{"origin": "P1", "cn": 1}]}
    before = [
        {"origin": "P1", "cn": cn, "made_at": minutes(cn), "dominated": cn < 3, "predecessors": predecessors[cn]}
        for cn in (1, 2, 3)
    ]
    rows = [{**REPLICA, **own, **each} for each in (*before, winner)]
    versions = frame(spark, "versions", rows)
    log = [
        {**REPLICA, "entry": "applied", "origin": origin, "cn_min": cn, "cn_max": cn, "at": minutes(at)}
        for origin, cn, at in (("P1", 1, 15), ("P1", 2, 15), ("P1", 3, 30), ("P2", 1, 45))
    ]
    held = frame(spark, "", log, "org string, store string, folder string, entry string, origin string, cn_min bigint, "
                 "cn_max bigint, at timestamp")  # fmt: skip
    found = evidence.hidden_versions(versions, winners=items.winning_versions(versions), state_log=held).collect()
    assert {row["cn_min"]: (row["cause"], row["version"], row["at"].astimezone(UTC)) for row in found} == {
        1: (Cause.SUPERSEDED, "P2:1", minutes(45)),
        2: (Cause.SUPERSEDED, "P1:3", minutes(30)),
        3: (Cause.LOSER, "P2:1", minutes(45)),
    }


def test_assignment_time_survives_restore(spark: SparkSession) -> None:
    """The time comes from the change, but only for numbers that the origin no longer has."""
    requested = [{**REPLICA, "origin": "P1", "cn_min": 2, "cn_max": 4}]
    log = [{**REPLICA, "entry": "applied", "origin": "P1", "cn_min": 1, "cn_max": 2, "at": minutes(1)}]
    changes = [{"org": "o", "folder": "F", "origin": "P1", "cn": cn, "at": minutes(cn)} for cn in (2, 3)]
    key = "org string, folder string, origin string"
    found = evidence.assignment_times(
        frame(spark, "", requested, f"store string, {key}, cn_min bigint, cn_max bigint"),
        state_log=frame(spark, "", log, f"store string, entry string, {key}, cn_min bigint, cn_max bigint, at timestamp"),
        changes=frame(spark, "", changes, f"{key}, cn bigint, at timestamp"),
    ).collect()
    assert {(row["cn_min"], row["cn_max"]): row["at"].astimezone(UTC) for row in found} == {
        (1, 2): minutes(1), (3, 3): minutes(3)
    }  # fmt: skip


def test_next_round_column_matches_grid(spark: SparkSession) -> None:
    """`next_round_at` equals `RoundGrid.next_round` to the microsecond, before the anchor and long after it."""
    microsecond, rng = timedelta(microseconds=1), random.Random(7)
    rows = []
    for every in (60, 900, 3600 * 24 * 7):
        grid = RoundGrid(START, timedelta(seconds=every))
        for nth in (-3, -1, 0, 1, 2, 1000):
            for offset in (-microsecond, timedelta(0), microsecond, grid.every * rng.random()):
                at, now = (
                    START + nth * grid.every + offset,
                    START + rng.randrange(-2, 9) * grid.every + rng.choice([0, 1]) * offset,
                )
                rows.append((at, now, START, every, grid.next_round(at, now)))
    found = frame_of(spark, rows, "at timestamp, now timestamp, anchor timestamp, every_s bigint, expected timestamp")
    assert found.where(causes.next_round_at(F.col("at")) != F.col("expected")).collect() == []
    assert found.withColumn("at", F.lit(None).cast("timestamp")).where(causes.next_round_at(F.col("at")).isNotNull()).count() == 0
