"""Tests of gap detection, backfill timeouts and backfill responses (R85-R96)."""

from __future__ import annotations

from collections.abc import Mapping
from datetime import UTC, datetime, timedelta
from types import MappingProxyType
from typing import TYPE_CHECKING, Any

import pytest

from pfspark.model.constants import HIERARCHY
from pfspark.model.intermediate_schemas import INTERMEDIATE_SCHEMAS
from pfspark.rules import backfill
from tests.support.frames import by_org, frame_of

if TYPE_CHECKING:
    from pyspark.sql import DataFrame, Row, SparkSession

NOW = datetime(2026, 1, 5, 12, tzinfo=UTC)
EARLIER = NOW - timedelta(hours=1)
RETRY = 60
"""The seconds until a request that is sent now is retried."""
KEY = "org string, store string, folder string"
RANGES = f"{KEY}, origin string, cn_min bigint, cn_max bigint"
MEASURES = (
    "applied",
    "arriving",
    "source_count",
    "empty_count",
    "same_site_count",
    "delete_pending_count",
    "in_array",
    "heard",
    "attempt",
    "asked",
)


def micros(at: datetime) -> int:
    return int(at.timestamp()) * 1_000_000


def coverage(spark: SparkSession, *ranges: dict[str, Any]) -> DataFrame:
    """Build a coverage with one number of PFS2 at PFS1 per dict of measures: 2, 4, and so on. `org` defaults to `o`."""
    rows = [
        {"org": "o", "store": "PFS1", "folder": "F", "origin": "PFS2", "cn_min": 2 * cn, "cn_max": 2 * cn}
        | dict.fromkeys(MEASURES, 0)
        | measures
        for cn, measures in enumerate(ranges, 1)
    ]
    return frame_of(spark, rows, INTERMEDIATE_SCHEMAS["coverage"].ddl)


ACTIVE, NOT_SUSPENDED = MappingProxyType({"o": "active"}), MappingProxyType({"o": False})


def replicas(spark: SparkSession, statuses: Mapping[str, str] = ACTIVE) -> DataFrame:
    """Build the replica of PFS1 with the given status in each organization."""
    return frame_of(spark, [(org, "PFS1", "F", status) for org, status in statuses.items()], f"{KEY}, standing string")


def clock(spark: SparkSession, suspended: Mapping[str, bool] = NOT_SUSPENDED) -> DataFrame:
    """Build a clock with timeouts of 10, 20 and 30 s (local), 100, 200 and 300 s (remote) and 5 s (delete pending)."""
    ddl = "org string, now timestamp, suspended boolean, backfill_local_s array<bigint>, backfill_remote_s array<bigint>"
    rows = [(org, NOW, is_suspended, [10, 20, 30], [100, 200, 300], 5) for org, is_suspended in suspended.items()]
    return frame_of(spark, rows, f"{ddl}, delete_pending_timeout_s bigint")


@pytest.mark.rule("R88", "R89", "R90")
def test_reported_ranges_that_are_not_held_become_gaps(spark: SparkSession) -> None:
    """A new gap gets the current time. An existing one keeps its time, and stays when no peer reports it."""
    ranges = [
        {"source_count": 1},
        {"source_count": 1, "applied": 1},
        {"source_count": 1, "arriving": 1},
        {"source_count": 2, "in_array": 1, "heard": micros(EARLIER), "attempt": 1, "asked": micros(EARLIER)},
        {"in_array": 1, "heard": micros(EARLIER)},
        {"source_count": 0, "empty_count": 1},
        {},
        {"source_count": 1, "empty_count": 1},  # empty at one peer, but another has content
    ]
    gaps = backfill.record_gaps(
        backfill.missing(coverage(spark, *ranges)), replicas=replicas(spark), clock=clock(spark)
    ).collect()
    found = {row["cn_min"] // 2: (row["heard"], row["attempt"], row["asked"]) for row in gaps}
    now, earlier = NOW.replace(tzinfo=None), EARLIER.replace(tzinfo=None)
    assert found == {1: (now, 0, None), 4: (earlier, 1, earlier), 5: (earlier, 0, None), 8: (now, 0, None)}


EXPECTED_COUNTS = {"active": 1, "delete pending": 1, "delete now": 0, "erased": 0}
"""By replica status, the number of gaps for one reported number, and of empty ranges for one empty number."""


@pytest.fixture(scope="module")
def gaps_and_empty(spark: SparkSession) -> tuple[Mapping[str, list[Row]], ...]:
    """Return the gaps and the empty ranges, with one organization per replica status."""
    ranges = coverage(
        spark,
        *(
            {"org": standing, **measures}
            for standing in EXPECTED_COUNTS
            for measures in ({"source_count": 1}, {"empty_count": 1})
        ),
    )
    statuses, now = (
        replicas(spark, {standing: standing for standing in EXPECTED_COUNTS}),
        clock(spark, dict.fromkeys(EXPECTED_COUNTS, False)),
    )
    gaps = backfill.record_gaps(backfill.missing(ranges), replicas=statuses, clock=now)
    return by_org(gaps), by_org(backfill.empty_ranges(ranges, replicas=statuses))


@pytest.mark.parametrize(("standing", "count"), EXPECTED_COUNTS.items())
def test_only_live_replicas_track_gaps(gaps_and_empty: tuple[Mapping[str, list[Row]], ...], standing: str, count: int) -> None:
    """The other replicas record no empty ranges either."""
    assert [len(rows[standing]) for rows in gaps_and_empty] == [count, count]


def test_range_becomes_empty_only_if_no_peer_has_content(spark: SparkSession) -> None:
    ranges = [
        {"empty_count": 1},
        {"empty_count": 1, "source_count": 1},
        {"empty_count": 1, "applied": 1},
        {"empty_count": 1, "arriving": 1},
        {"source_count": 1},
    ]
    empty = backfill.empty_ranges(coverage(spark, *ranges), replicas=replicas(spark))
    assert [row["cn_min"] // 2 for row in empty.collect()] == [1]


WAITS: list[tuple[dict[str, int], int]] = [  # measures, expected wait in seconds
    ({"same_site_count": 1}, 10),
    ({"same_site_count": 0}, 100),
    ({"same_site_count": 1, "delete_pending_count": 1}, 5),
    ({"same_site_count": 0, "delete_pending_count": 1}, 5),
    ({"same_site_count": 1, "attempt": 1}, 20),
    ({"same_site_count": 1, "attempt": 2}, 30),
    ({"same_site_count": 1, "attempt": 7}, 30),
    ({"same_site_count": 0, "attempt": 1}, 200),
    ({"same_site_count": 0, "attempt": 2, "delete_pending_count": 1}, 300),
]


@pytest.fixture(scope="module")
def waiting(spark: SparkSession) -> Mapping[str, list[Row]]:
    """Return the gap of each `WAITS` case with its due time, in its own organization."""
    old = {"source_count": 1, "in_array": 1, "heard": micros(EARLIER)}
    ranges: list[dict[str, Any]] = [
        {"org": str(measures), **old, "asked" if measures.get("attempt") else "heard": micros(NOW), **measures}
        for measures, _ in WAITS
    ]
    orgs = [measures["org"] for measures in ranges]
    statuses, now = replicas(spark, dict.fromkeys(orgs, "active")), clock(spark, dict.fromkeys(orgs, False))
    gaps = backfill.record_gaps(backfill.missing(coverage(spark, *ranges)), replicas=statuses, clock=now)
    return by_org(backfill.with_due_time(gaps, clock=now))


@pytest.mark.rule("R91", "R92", "R93")
@pytest.mark.parametrize(("measures", "seconds"), WAITS, ids=str)
def test_timeout_depends_on_site_and_attempt(waiting: Mapping[str, list[Row]], measures: dict[str, int], seconds: int) -> None:
    """The first request to a delete-pending replica uses the short timeout."""
    [row] = waiting[str(measures)]
    assert row["due"] == (NOW + timedelta(seconds=seconds)).replace(tzinfo=None)


DUE_CASES: dict[str, tuple[bool, int, int, bool]] = {
    # suspended, number of delete-pending holders, age of the gap in seconds; whether it is requested
    "due": (False, 0, 10, True),
    "not due yet": (False, 0, 9, False),
    "suspended": (True, 0, 10, False),
    "suspended, delete-pending source": (True, 1, 10, True),
}


@pytest.fixture(scope="module")
def requested(spark: SparkSession) -> Mapping[str, list[Row]]:
    """Return the gaps that are requested in each case."""
    ranges = [
        {
            "org": case,
            "source_count": 1,
            "same_site_count": 1,
            "delete_pending_count": leaving,
            "in_array": 1,
            "heard": micros(NOW) - seconds * 1_000_000,
        }
        for case, (_, leaving, seconds, _) in DUE_CASES.items()
    ]
    now = clock(spark, {case: suspended for case, (suspended, *_) in DUE_CASES.items()})
    active = replicas(spark, dict.fromkeys(DUE_CASES, "active"))
    gaps = backfill.record_gaps(backfill.missing(coverage(spark, *ranges)), replicas=active, clock=now)
    return by_org(backfill.due_now(backfill.with_due_time(gaps, clock=now)))


@pytest.mark.rule("R94")
@pytest.mark.parametrize("case", DUE_CASES)
def test_gap_is_requested_when_due(requested: Mapping[str, list[Row]], case: str) -> None:
    """While content is suspended, only a delete-pending replica is asked."""
    *_, expected = DUE_CASES[case]
    assert bool(requested[case]) == expected


NEXT: dict[str, tuple[str, bool, list[int], int]] = {
    # folder, suspended, seconds until each gap is due; seconds until the next request
    "later": ("F", False, [20, 10], 10),
    "requested": ("F", False, [0], RETRY),
    "requested, another due later": ("F", False, [-5, 10], 10),
    "suspended": ("F", True, [-5], -5),
    "suspended, and due later": ("F", True, [10], 10),
    "suspended, hierarchy": (HIERARCHY, True, [-5], RETRY),
}


@pytest.fixture(scope="module")
def next_due(spark: SparkSession) -> Mapping[str, list[Row]]:
    """Return the next request time of each case. All due gaps are requested now, unless content is suspended."""

    def at(seconds: int) -> datetime:
        return NOW + timedelta(seconds=seconds)

    timed = [
        (case, "S", folder, at(due), NOW, suspended) for case, (folder, suspended, ranges, _) in NEXT.items() for due in ranges
    ]
    asks = [
        (case, "S", folder, at(RETRY))
        for case, (folder, suspended, ranges, _) in NEXT.items()
        if min(ranges) <= 0 and (not suspended or folder == HIERARCHY)
    ]
    ddl = f"{KEY}, due timestamp"
    frame = frame_of(spark, timed, f"{ddl}, now timestamp, suspended boolean")
    return by_org(backfill.next_due(frame, requested=frame_of(spark, asks, ddl)))


@pytest.mark.rule("R94")
@pytest.mark.parametrize("case", NEXT)
def test_requested_gap_is_next_due_at_its_retry_time(next_due: Mapping[str, list[Row]], case: str) -> None:
    """Suspended content stays due. The hierarchy is never suspended."""
    [row] = next_due[case]
    assert row["due"] == (NOW + timedelta(seconds=NEXT[case][-1])).replace(tzinfo=None)


@pytest.mark.rule("R67", "R68", "R96", "R129")
def test_response_has_all_requested_content_that_is_held(spark: SparkSession) -> None:
    """Each requester gets its own response, without the empty ranges."""
    range_type = "struct<origin:string,cn_min:bigint,cn_max:bigint>"
    rows = [("o", "PFS1", "F", "PFS2", [("A", 1, 10)]), ("o", "PFS1", "F", "PFS3", [("A", 8, 20), ("B", 1, 1)]),
             ("o", "PFS1", "F", "PFS4", [("B", 1, 9)])]  # fmt: skip
    requests = frame_of(spark, rows, f"org string, recipient string, folder string, store string, asks array<{range_type}>")
    applied = frame_of(spark, [("o", "PFS1", "F", "A", 1, 4), ("o", "PFS1", "F", "A", 7, 30)], RANGES)
    empty = frame_of(spark, [("o", "PFS1", "F", "A", 8, 8)], RANGES)
    answers = backfill.respond(requests, applied=applied, empty=empty)
    found = sorted((row["requester"], row["origin"], row["cn_min"], row["cn_max"]) for row in answers.collect())
    assert found == [("PFS2", "A", 1, 4), ("PFS2", "A", 7, 7), ("PFS2", "A", 9, 10), ("PFS3", "A", 9, 20)]
    no_replies = frame_of(spark, [], f"{KEY}, peer string")
    assert [row["peer"] for row in backfill.unserved(requests, responses=answers, status_replies=no_replies).collect()] == [
        "PFS4"
    ]


def test_timeouts_count_from_times_before_1970(spark: SparkSession) -> None:
    gap = {"source_count": 1, "same_site_count": 1, "in_array": 1, "heard": -59_999_995}
    gaps = backfill.missing(coverage(spark, gap, gap | {"attempt": 1, "asked": -1}))
    timed = backfill.with_due_time(backfill.record_gaps(gaps, replicas=replicas(spark), clock=clock(spark)), clock=clock(spark))
    assert {row["attempt"]: row["due"] for row in timed.toArrow().to_pylist()} == {
        0: datetime(1969, 12, 31, 23, 59, 10, 5, tzinfo=UTC),
        1: datetime(1970, 1, 1, 0, 0, 19, 999_999, tzinfo=UTC),
    }
