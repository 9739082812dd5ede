"""Tests of selecting changes to send and of the send cycle."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import TYPE_CHECKING, Any

import pytest

from pfspark.model.constants import HIERARCHY, ReplicaStatus, TaskKind
from pfspark.rules import sending
from tests.support.frames import frame_of

if TYPE_CHECKING:
    from pyspark.sql import DataFrame, SparkSession

START = datetime.fromisoformat("2026-01-05T00:00:00+00:00")  # a Monday
NOW = START + timedelta(minutes=15)
NEVER, CLOSED, OPEN = "", "1920-1980", "1440-1500"  # never, Monday 08:00-09:00, Monday 00:00-01:00
SALES = "P1:1"
KEY = "org string, store string, folder string"
RANGES = f"{KEY}, origin string, cn_min bigint, cn_max bigint"
REPLICAS = f"{KEY}, standing string"
LISTS = f"{KEY}, peer string, listing string"
CHANGES = (
    "org string, folder string, object string, origin string, cn bigint, action string, size bigint, "
    "predecessors array<struct<origin:string, cn:bigint>>"
)
ACTIVE, PENDING, DELETE_NOW = ReplicaStatus.ACTIVE.value, ReplicaStatus.DELETE_PENDING.value, ReplicaStatus.DELETE_NOW.value
SEND, ASK = TaskKind.SEND.value, TaskKind.ASK.value


def ranges(spark: SparkSession, *rows: tuple[str, str, str, int, int]) -> DataFrame:
    """Build ranges of one organization from (store, folder, origin, first, last)."""
    return frame_of(spark, [("o", *each) for each in rows], RANGES)


def replicas(spark: SparkSession, **statuses: str) -> DataFrame:
    """Build replicas of the Sales folder from their status by store."""
    return frame_of(spark, [("o", store, SALES, standing) for store, standing in statuses.items()], REPLICAS)


def sets(frame: DataFrame) -> list[tuple[Any, ...]]:
    return sorted(tuple(row[name] for name in ("store", "folder", "origin", "cn_min", "cn_max")) for row in frame.collect())


@pytest.mark.rule("R46", "R80")
def test_pending_ranges_are_own_unsent_numbers(spark: SparkSession) -> None:
    """All incarnations count. Returned numbers and those of other stores do not."""
    held = ranges(
        spark,
        ("P1", SALES, "P1", 1, 9), ("P1", SALES, "P1~2", 1, 4), ("P1", SALES, "P10", 1, 3), ("P1", SALES, "P2", 1, 5),
        ("P1", HIERARCHY, "P1", 1, 2), ("P2", SALES, "P1", 1, 9), ("P2", SALES, "P2", 1, 5), ("P3", SALES, "P3", 1, 1),
    )  # fmt: skip
    hierarchy = frame_of(spark, [("o", "P1", HIERARCHY, ACTIVE)], REPLICAS)
    found = sending.pending(
        held,
        sent=ranges(spark, ("P1", SALES, "P1", 1, 2), ("P1", SALES, "P1", 6, 6), ("P2", SALES, "P1", 1, 9)),
        returned=ranges(spark, ("P1", SALES, "P1", 3, 3), ("P1", SALES, "P1~2", 2, 3)),
        replicas=replicas(spark, P1=ACTIVE, P2=PENDING, P3=DELETE_NOW).unionByName(hierarchy),
    )
    assert sets(found) == [
        ("P1", HIERARCHY, "P1", 1, 2),
        ("P1", SALES, "P1", 4, 5), ("P1", SALES, "P1", 7, 9), ("P1", SALES, "P1~2", 1, 1), ("P1", SALES, "P1~2", 4, 4),
        ("P2", SALES, "P2", 1, 5),
    ]  # fmt: skip


@dataclass(frozen=True)
class Case:
    """Changes that are pending at 00:15 in Sales and in the hierarchy, with a default interval of 15 minutes."""

    standing: str = ACTIVE
    since: datetime | None = None
    """The time at which the changes were ingested."""
    every: int | None = None
    """The store's own cycle interval, in seconds."""
    store: str | None = None
    """The store's schedule. `folder` is the folder's."""
    folder: str | None = None
    suspended: bool = False


def cycles(spark: SparkSession, *cases: Case) -> list[dict[str, tuple[timedelta | None, bool]]]:
    """Return, per case and folder, the due time relative to `START` and whether the changes are sent now."""
    by_org = {f"o{nth}": case for nth, case in enumerate(cases)}
    by_key = {(org, "P1", folder): case for org, case in by_org.items() for folder in (HIERARCHY, SALES)}
    timed = sending.send_times(
        frame_of(spark, [(*at, "P1", *cns) for at in by_key for cns in ((1, 1), (3, 4))], RANGES),
        agenda=frame_of(
            spark,
            [(*at, *entry) for at, case in by_key.items() for entry in ((SEND, case.since), (ASK, START)) if entry[1]],
            f"{KEY}, why string, since timestamp",
        ),
        replicas=frame_of(spark, [(*at, case.standing) for at, case in by_key.items()], REPLICAS),
        stores=frame_of(
            spark,
            [(org, "P1", case.every, case.store) for org, case in by_org.items()],
            "org string, store string, interval_s bigint, schedule string",
        ),
        limits=frame_of(
            spark, [(*at, case.folder) for at, case in by_key.items() if case.folder is not None], f"{KEY}, schedule string"
        ),
        clock=frame_of(
            spark,
            [(org, NOW, START, case.suspended, 900, False) for org, case in by_org.items()],
            "org string, now timestamp, start timestamp, suspended boolean, interval_s bigint, flush boolean",
        ),
    )
    rows = {(row["org"], row["folder"]): row for row in timed.collect()}
    assert len(rows) == timed.count() == len(by_key), "expected one row per folder"
    assert all(
        rows[org, folder]["since"] == (case.since or NOW).replace(tzinfo=None) for (org, _, folder), case in by_key.items()
    )
    start = START.replace(tzinfo=None)
    return [
        {
            folder: (rows[org, folder]["due"] and rows[org, folder]["due"] - start, rows[org, folder]["send_now"])
            for folder in (HIERARCHY, SALES)
        }
        for org in by_org
    ]


def minutes(count: float) -> timedelta:
    return timedelta(minutes=count)


@pytest.mark.rule("R4")
def test_hierarchy_ignores_the_schedule(spark: SparkSession) -> None:
    """Never and closed hours hold back only content. A malformed schedule is ignored."""
    expected = {NEVER: False, CLOSED: False, OPEN: True, None: True, "ten": True}
    found = cycles(spark, *(Case(store=schedule) for schedule in expected))
    assert [case[HIERARCHY][1] for case in found] == [True] * 5
    assert [case[SALES][1] for case in found] == [*expected.values()]


@pytest.mark.rule("R4", "R43")
def test_changes_are_sent_in_the_first_cycle_after_ingestion(spark: SparkSession) -> None:
    """The store's interval applies if valid, else the policy's. Without a task, the wait starts now."""
    instant = timedelta(microseconds=1)
    due = {
        Case(since=START): 0,
        Case(since=START + instant): 15,
        Case(since=NOW - instant): 15,
        Case(since=NOW): 15,
        Case(since=NOW + instant): 30,
        Case(): 15,
        Case(since=START + minutes(1), every=240): 4,
        Case(since=NOW, every=240): 16,
        Case(since=NOW, every=0): 15,
        Case(since=NOW, every=10**11 + 1): 15,
        Case(since=START - minutes(20)): -15,
    }
    assert cycles(spark, *due) == [dict.fromkeys((HIERARCHY, SALES), (minutes(at), at <= 15)) for at in due.values()]


@pytest.mark.rule("R43")
def test_content_is_sent_in_the_first_cycle_with_an_open_schedule(spark: SparkSession) -> None:
    """The folder's schedule overrides the store's, and Never sends nothing."""
    week = 7 * 24 * 60
    due = {
        Case(store=CLOSED): 8 * 60,
        Case(store=CLOSED, folder=OPEN): 15,
        Case(store=OPEN, folder=CLOSED): 8 * 60,
        Case(store=OPEN, folder=NEVER): None,
        Case(folder="1455-1456"): 15,
        Case(folder="1454-1455"): week + 15,  # the slot just closed, so the cycle after next week's is used
        Case(folder="1456-1457"): 30,  # no cycle falls in the slot, so the next one is used
        Case(folder="1456-1457,1500-1560"): 60,  # unless another slot contains a cycle
        Case(folder="1456-1457,1500-1501"): 60,
        Case(folder="1502-1503,1456-1457"): 30,
        Case(folder="0-1,1930-1940,1500-1510"): 60,
        Case(folder="1440-1441"): week,
        Case(folder="10065-10080"): 8625,  # Saturday 23:45, the last slot of the week
        Case(folder="0-15"): 8640,
    }
    expected = [(None, False) if at is None else (minutes(at), at <= 15) for at in due.values()]
    assert cycles(spark, *due) == [{HIERARCHY: (minutes(15), True), SALES: each} for each in expected]


@pytest.mark.rule("R43")
def test_delete_pending_replica_ignores_schedule_and_suspension(spark: SparkSession) -> None:
    """Suspension holds back the content of other replicas, but not the hierarchy."""
    expected = {
        Case(PENDING, folder=NEVER): True,
        Case(PENDING, folder=CLOSED): True,
        Case(PENDING, suspended=True): True,
        Case(ACTIVE, suspended=True): False,
    }
    assert cycles(spark, *expected) == [
        {HIERARCHY: (minutes(15), True), SALES: (minutes(15), content)} for content in expected.values()
    ]


@pytest.mark.rule("R46")
def test_revisions_are_modifications_and_deletions_of_the_given_items(spark: SparkSession) -> None:
    history = [(SALES, "x", "post", 1), (SALES, "x", "modify", 2), (SALES, "y", "delete", 3), (SALES, "z", "modify", 4),
            ("P1:2", "x", "modify", 5)]  # fmt: skip
    rows = [("o", *each) for each in history]
    changes = frame_of(spark, rows, "org string, folder string, object string, action string, cn bigint")
    revisions = sending.revisions(changes, items=changes.where("cn in (1, 3)"))
    assert sorted(row["cn"] for row in revisions.collect()) == [2, 3]
    assert sorted(row["cn"] for row in sending.with_predecessors(changes).collect()) == [2, 3, 4, 5]


@pytest.mark.rule("R46")
def test_version_is_superseded_if_the_sender_holds_a_derived_one(spark: SparkSession) -> None:
    """Deriving from a later version of the same origin counts too. A derived version that the sender lacks does not."""
    predecessors: dict[tuple[str, str, int], list[tuple[str, int]]] = {
        ("x", "P1", 1): [], ("x", "P1", 2): [("P1", 1)], ("x", "P2", 7): [("P1", 2)], ("x", "P2", 8): [("P1", 9)],
        ("y", "P1", 3): [], ("y", "P2", 9): [("P1", 3)],
        ("z", "P1", 4): [], ("z", "P1", 5): [("P2", 1)],
    }  # fmt: skip
    rows = [
        ("o", SALES, item, origin, cn, "modify" if parents else "post", 5, parents)
        for (item, origin, cn), parents in predecessors.items()
    ]
    changes = frame_of(spark, rows, CHANGES)
    found = sending.superseded(
        sending.with_predecessors(changes),
        ranges=ranges(spark, ("P1", SALES, "P1", 1, 5), ("P2", SALES, "P1", 2, 2)).selectExpr("*", "null requester"),
        changes=changes,
        contents=ranges(spark, ("P1", SALES, "P1", 1, 5), ("P1", SALES, "P2", 7, 7), ("P2", SALES, "P1", 1, 5)),
    )
    assert sorted((row["store"], row["origin"], row["cn"]) for row in found.collect()) == [("P1", "P1", 1), ("P1", "P1", 2)]


@pytest.mark.rule("R26", "R46")
def test_deleted_and_superseded_updates_have_no_body(spark: SparkSession) -> None:
    """Another sender still includes the body. Expired changes and those outside the ranges are not sent."""
    history = [(1, "post", 10), (2, "modify", 20), (3, "delete", 30), (4, "post", 40), (5, "post", 0), (6, "post", 60)]
    rows = [("o", SALES, f"i{cn}", "P1", cn, action, size, []) for cn, action, size in history]
    expired = ranges(spark, ("P1", SALES, "P1", 4, 4), ("P2", SALES, "P1", 2, 2))
    outgoing = ranges(spark, ("P1", SALES, "P1", 1, 5), ("P2", SALES, "P1", 1, 2)).selectExpr(
        "*", "CASE store WHEN 'P2' THEN 'P3' END requester"
    )
    found = sending.updates(
        outgoing,
        changes=frame_of(spark, rows, CHANGES),
        superseded=frame_of(spark, [("o", "P2", SALES, "P1", 1)], f"{KEY}, origin string, cn bigint"),
        empty=expired,
    )
    assert sorted((row["store"], row["requester"], row["cn"], row["bytes"]) for row in found.collect()) == [
        ("P1", None, 1, 10), ("P1", None, 2, 20), ("P1", None, 3, 0), ("P1", None, 5, 0), ("P2", "P3", 1, 0),
    ]  # fmt: skip


def test_only_own_numbers_count_as_returned(spark: SparkSession) -> None:
    """Every incarnation of the store counts."""
    gained = ranges(
        spark, ("P1", SALES, "P1", 1, 3), ("P1", SALES, "P1~2", 1, 1), ("P1", SALES, "P2", 1, 9), ("P2", SALES, "P1", 1, 3)
    )
    assert sets(sending.returned_ranges(gained)) == [("P1", SALES, "P1", 1, 3), ("P1", SALES, "P1~2", 1, 1)]


def test_unsent_ranges_are_hidden_unless_delete_pending(spark: SparkSession) -> None:
    """Ranges that are sent in this round are no longer hidden, but were not advertised before it."""
    pending = ranges(spark, *((store, SALES, store, 1, 2) for store in ("P1", "P2", "P3")))
    statuses = replicas(spark, P1=ACTIVE, P2=ACTIVE, P3=PENDING)
    deferred = ranges(spark, ("P1", SALES, "P1", 1, 2), ("P3", SALES, "P3", 1, 2)).select("org", "store", "folder")
    assert sets(sending.still_unadvertised(pending, deferred=deferred, replicas=statuses)) == [("P1", SALES, "P1", 1, 2)]
    assert sets(sending.unadvertised(pending, replicas=statuses)) == [("P1", SALES, "P1", 1, 2), ("P2", SALES, "P2", 1, 2)]


@pytest.mark.rule("R44", "R58")
def test_recipients_are_the_other_listed_replicas(spark: SparkSession) -> None:
    rows = [("o", "P1", SALES, peer, listing) for peer, listing in (("P1", "listed"), ("P2", "listed"), ("P3", "removed"))]
    rows += [("o", "P3", SALES, "P1", "listed"), ("o", "P3", SALES, "P3", "removed")]
    found = sending.recipients(frame_of(spark, rows, LISTS)).collect()
    assert sorted((row["store"], row["peer"]) for row in found) == [("P1", "P2"), ("P3", "P1")]


def test_cycles_and_schedules_apply_before_1970(spark: SparkSession) -> None:
    wednesday = datetime.fromisoformat("1969-12-31T11:59:07.000005+00:00")
    due = {
        Case(since=wednesday): "1969-12-31T12:00",
        Case(since=wednesday, every=86_400): "1970-01-01T00:00",
        Case(since=wednesday, folder="5040-5041"): "1969-12-31T12:00",
        Case(since=wednesday, folder="5100-5160"): "1969-12-31T13:00",
        Case(since=wednesday, folder=CLOSED): "1970-01-05T08:00",
    }
    expected = [(datetime.fromisoformat(f"{at}+00:00") - START, True) for at in due.values()]
    assert [case[SALES] for case in cycles(spark, *due)] == expected
