"""Tests of scheduled tasks: due times, cancellation and nightly maintenance."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from typing import TYPE_CHECKING, Any

import pytest
from chispa import assert_df_equality

from pfspark.model.constants import TaskKind
from pfspark.rules import agenda
from pfspark.rules.dataframe_ops import outside_folders
from tests.support.frames import frame_of

if TYPE_CHECKING:
    from pyspark.sql import DataFrame, SparkSession

NOW = datetime(2026, 1, 5, 12, tzinfo=UTC)
KEY = "org string, store string, folder string"
TASK_COLUMNS = ("org", "store", "folder", "why", "peer", "attempt", "since", "due")
TASKS = f"{KEY}, why string, peer string, attempt bigint, since timestamp, due timestamp"


def make_tasks(spark: SparkSession, *rows: tuple[Any, ...]) -> DataFrame:
    """Build tasks of store A in folder A:1 from (kind, peer, due, attempt)."""
    full = [("o", "A", "A:1", kind, peer, attempt, None, due) for kind, peer, due, attempt in rows]
    return frame_of(spark, full, TASKS)


@pytest.mark.parametrize(("later", "is_due"), [(-1, True), (0, True), (1, False)])
def test_due_time_is_exact_to_the_microsecond(spark: SparkSession, later: int, is_due: bool) -> None:
    rows = make_tasks(spark, ("send", "", NOW + timedelta(microseconds=later), 0))
    clock = frame_of(spark, [("o", NOW, False)], "org string, now timestamp, flush boolean")
    other_clock = frame_of(spark, [("another", NOW, True)], clock.schema)
    assert_df_equality(agenda.due(rows, clock=clock), rows if is_due else rows.limit(0), ignore_nullable=True)
    assert agenda.due(rows, clock=other_clock).count() == 0


def test_update_returns_only_changed_tasks(spark: SparkSession) -> None:
    """A recomputed task that is not scheduled again is cancelled; other tasks remain."""
    later = NOW + timedelta(hours=1)
    existing = make_tasks(
        spark, ("send", "", NOW, 0), ("backfill", "", NOW, 0), ("inquire", "B", NOW, 1), ("inquire", "C", NOW, 1)
    )
    scheduled = make_tasks(spark, ("backfill", "", later, 0), ("inquire", "B", NOW, 1), ("status", "", later, 0))
    recomputed = frame_of(spark, [("o", "A", "A:1", why) for why in ("send", "backfill")], f"{KEY}, why string")
    clock = frame_of(spark, [("o", NOW)], "org string, now timestamp")
    changed = agenda.update(existing, scheduled=scheduled.select(*existing.columns), recomputed=recomputed, clock=clock)
    assert {row["at"] for row in changed.collect()} == {NOW.replace(tzinfo=None)}
    expected = make_tasks(spark, ("send", "", None, 0), ("backfill", "", later, 0), ("status", "", later, 0))
    assert_df_equality(changed.drop("at"), expected, ignore_row_order=True, ignore_nullable=True)


@pytest.mark.parametrize(
    ("clock", "night"),
    [
        ("00:00", "2026-01-05T02:00"), ("01:59:59", "2026-01-05T02:00"), ("02:00", "2026-01-06T02:00"),
        ("12:00", "2026-01-06T02:00"),
    ],
)  # fmt: skip
def test_next_maintenance_is_strictly_after_now(spark: SparkSession, clock: str, night: str) -> None:
    """At two o'clock the current round runs today's maintenance, so the next is tomorrow's."""
    now = datetime.fromisoformat(f"2026-01-05T{clock}+00:00")
    clock = frame_of(spark, [("o", now, 7200)], "org string, now timestamp, maintenance_s bigint")
    keys = frame_of(spark, [("o", "A", "A:1")] * 2, KEY)
    expected = [("o", "A", "A:1", datetime.fromisoformat(f"{night}+00:00"))]
    assert_df_equality(
        agenda.next_maintenance(keys, clock=clock), frame_of(spark, expected, f"{KEY}, due timestamp"), ignore_nullable=True
    )


def test_erased_replica_has_no_tasks(spark: SparkSession) -> None:
    replicas = frame_of(
        spark,
        [("o", "A", "A:1", "erased"), ("o", "B", "A:1", "active"), ("o", "C", "A:1", "delete now")],
        f"{KEY}, standing string",
    )
    none = frame_of(spark, [], KEY)
    dirty = frame_of(spark, [("o", "A", "A:1")], KEY)
    keys = agenda.recomputed_keys(dirty, status_due=none, replicas=replicas)
    assert {(row["store"], row["why"]) for row in keys.collect()} == {("A", str(why)) for why in TaskKind}
    assert not agenda.recomputed_keys(none, status_due=none, replicas=replicas).count()
    tasks = make_tasks(spark, ("send", "", NOW, 0)).drop("store").crossJoin(replicas.select("store")).select(*TASK_COLUMNS)
    assert {row["store"] for row in outside_folders(tasks, agenda.erased(replicas)).collect()} == {"B", "C"}
    assert [row["store"] for row in agenda.to_erase(replicas).collect()] == ["C"]


def test_tasks_wait_while_the_store_is_down(spark: SparkSession) -> None:
    """A disconnected store keeps running its tasks."""
    rows = [("o", store, "A:1", "send", "", 0, None, NOW) for store in ("A", "B", "C")]
    conditions = frame_of(
        spark,
        [("o", "A", False, True), ("o", "B", True, False), ("another", "C", False, True)],
        "org string, store string, cut boolean, down boolean",
    )
    runnable = agenda.runnable(frame_of(spark, rows, TASKS), conditions=conditions)
    assert {row["store"] for row in runnable.collect()} == {"B", "C"}


def test_tasks_are_due_by_the_clock_of_their_organization(spark: SparkSession) -> None:
    """A task without a due time is never due."""
    early = datetime(1969, 12, 31, tzinfo=UTC)
    tasks = [(org, name, due) for org in "opq" for name, due in (("null", None), ("early", early), ("now", NOW))]
    clock = frame_of(spark, [("o", NOW, None), ("p", early, None)], "org string, now timestamp, flush boolean")
    found = agenda.due(frame_of(spark, tasks, "org string, why string, due timestamp"), clock=clock).collect()
    assert sorted((row["org"], row["why"]) for row in found) == [("o", "early"), ("o", "now"), ("p", "early")]


def test_maintenance_is_scheduled_before_1970(spark: SparkSession) -> None:
    now = datetime(1969, 12, 31, 11, 59, 7, 5, tzinfo=UTC)
    clock = frame_of(spark, [("o", now, 7200), ("p", now, 46_800)], "org string, now timestamp, maintenance_s bigint")
    found = agenda.next_maintenance(frame_of(spark, [(org, "A", "F") for org in "op"], KEY), clock=clock).toArrow().to_pylist()
    assert {row["org"]: row["due"] for row in found} == {
        "o": datetime(1970, 1, 1, 2, tzinfo=UTC),
        "p": datetime(1969, 12, 31, 13, tzinfo=UTC),
    }
