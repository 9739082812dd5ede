"""Tests of status requests, replies and unsolicited status (R130-R139)."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from typing import TYPE_CHECKING, Any

import pytest

from pfspark.model.constants import MessageType, TaskKind
from pfspark.rules import agenda, receiving, status
from tests.support.frames import by_org, frame_of

if TYPE_CHECKING:
    from pyspark.sql import Row, SparkSession

NOW = datetime(2026, 1, 5, 12, tzinfo=UTC)
KEY = "org string, store string, folder string"
TIMER_CLOCK = (
    "org string, now timestamp, status_after_s bigint, status_clock_s array<bigint>, start timestamp, interval_s bigint, "
    "flush boolean"
)
REPORTS = f"{KEY}, entry string, about string, origin string, cn_min bigint, cn_max bigint"
RANGES = f"{KEY}, origin string, cn_min bigint, cn_max bigint"
STATUS = "array<struct<about:string,entry:string,origin:string,cn_min:bigint,cn_max:bigint>>"
REQUESTS = f"{KEY}, peer string, status {STATUS}, is_delete_pending boolean"


@dataclass(frozen=True)
class Request:
    """A status request from PEER to ME, which advertises A:1-10."""

    recorded: int
    """The last number that ME has recorded for PEER."""
    shows: int = 10
    """The last number in the request's status."""
    is_delete_pending: bool = False
    when: str = "has_more"
    standing: str = "active"


def reply_flags(spark: SparkSession, requests: Iterable[Request]) -> dict[Request, list[str] | None]:
    """Return the flags of the reply to each request, or None if there is no reply."""
    orgs = {str(nth): request for nth, request in enumerate(requests)}
    statuses = {org: [("PEER", "reported", "A", 1, asks.shows)] for org, asks in orgs.items()}
    rows = [(org, "ME", "F", "PEER", statuses[org], asks.is_delete_pending) for org, asks in orgs.items()]
    reports = [(org, "ME", "F", "reported", "PEER", "A", 1, asks.recorded) for org, asks in orgs.items()]
    held = frame_of(spark, [(org, "ME", "F", "A", 1, 10) for org in orgs], RANGES)
    replicas = [(org, "ME", "F", asks.standing) for org, asks in orgs.items()]
    replies = by_org(
        status.replies(
            frame_of(spark, rows, REQUESTS),
            advertised=held,
            applied=held,
            reports=frame_of(spark, reports, REPORTS),
            replicas=frame_of(spark, replicas, f"{KEY}, standing string"),
            clock=frame_of(spark, [(org, asks.when) for org, asks in orgs.items()], "org string, answer_when string"),
        )
    )
    return {asks: [*replies[org][0]["flags"]] if replies[org] else None for org, asks in orgs.items()}


@pytest.mark.rule("R135", "R138")
def test_request_is_answered_if_the_requester_lacks_changes(spark: SparkSession) -> None:
    """Other requests are answered only with `answer_when = always`."""
    expected = {Request(recorded=9): [], Request(recorded=10): None, Request(recorded=10, when="always"): []}
    assert reply_flags(spark, expected) == expected


def test_delete_pending_requester_is_always_answered(spark: SparkSession) -> None:
    """Only an active replica that holds all of the requester's changes acknowledges."""
    expected = {
        Request(recorded=10, is_delete_pending=True): ["delete_pending", "acknowledge"],
        Request(recorded=10, is_delete_pending=True, shows=11): ["delete_pending"],
        Request(recorded=10, is_delete_pending=True, standing="delete pending"): [],
    }
    assert reply_flags(spark, expected) == expected


@pytest.mark.rule("R120")
def test_only_named_responders_answer(spark: SparkSession) -> None:
    """An empty list names everyone. Only the status of the requester's current incarnation is kept."""
    rows = [
        ("o", "m", "ME", "F", "PEER", "PEER~2", "0x20", names, flags)
        for names, flags in ((["ME", "X"], []), (["X"], []), ([], ["delete_pending"]))
    ]
    rows.append(("o", "m", "ME", "F", "PEER", "PEER", "0x10", ["ME"], []))
    ddl = "org string, message_id string, recipient string, folder string, store string, sender string, type string"
    messages = frame_of(spark, rows, f"{ddl}, responders array<string>, flags array<string>")
    entries = [(label, "reported", "A", 1, 9) for label in ("PEER", "PEER~2", "ME", "OTHER")]
    statuses = frame_of(spark, [("o", "m", entries)], f"org string, message_id string, status {STATUS}")
    found = status.requests_to_answer(
        receiving.of_types(messages, types=(MessageType.STATUS_REQUEST,)), statuses=statuses
    ).collect()
    assert sorted((row["peer"], [each["about"] for each in row["status"]], row["is_delete_pending"]) for row in found) == [
        ("PEER", ["PEER~2"], False), ("PEER", ["PEER~2"], True),
    ]  # fmt: skip


@pytest.mark.rule("R131", "R132")
def test_new_store_uses_the_list_change_rule(spark: SparkSession) -> None:
    """A restored store uses the restore rule."""
    rows = [("o", "NEW", "1-1", None), ("o", "OLD", "1-1", NOW), ("o", "OLD", "F", NOW)]
    tasks = frame_of(spark, rows, f"{KEY}, since timestamp")
    transitions = frame_of(spark, [("o", "MOVED", "F", "active"), ("o", "LEFT", "F", "erased")], f"{KEY}, standing string")
    clock = frame_of(spark, [("o", "all", "three")], "org string, responders_list_change string, responders_restore string")
    found = status.new_requests(transitions, tasks=tasks, clock=clock).collect()
    assert sorted((row["store"], row["folder"], row["responder_rule"]) for row in found) == [
        ("MOVED", "F", "all"), ("NEW", "1-1", "all"), ("OLD", "1-1", "three"), ("OLD", "F", "three"),
    ]  # fmt: skip


@pytest.mark.parametrize(
    ("by_list", "by_restore", "rule"),
    [
        ("three", "three_and_oldest", "three_and_oldest"),
        ("three_and_oldest", "three", "three_and_oldest"),
        ("all", "three", "all"),
    ],
)
def test_rule_with_more_responders_wins(spark: SparkSession, by_list: str, by_restore: str, rule: str) -> None:
    """The store is restored in the same round in which it is listed again."""
    tasks = frame_of(spark, [("o", "ME", "F", NOW)], f"{KEY}, since timestamp")
    transitions = frame_of(spark, [("o", "ME", "F", "active")], f"{KEY}, standing string")
    clock = frame_of(spark, [("o", by_list, by_restore)], "org string, responders_list_change string, responders_restore string")
    assert [row["responder_rule"] for row in status.new_requests(transitions, tasks=tasks, clock=clock).collect()] == [rule]


@pytest.mark.rule("R136", "R137")
@pytest.mark.parametrize(
    ("clock", "due"),
    [([], "2026-01-06T12:00"), ([0], "2026-01-07T00:00"), ([43_200], "2026-01-06T12:00"), ([3_600, 64_800], "2026-01-06T18:00")],
)
def test_unsolicited_status_is_due_a_day_after_the_last_change(spark: SparkSession, clock: list[int], due: str) -> None:
    """If the policy has fixed times of day, it waits for the next one."""
    policy = frame_of(spark, [("o", NOW, 86_400, clock, NOW, 900, None)], TIMER_CLOCK)
    changed = frame_of(spark, [("o", "ME", "F")] * 2, KEY)
    [row] = status.restart_timer(changed, clock=policy).collect()
    assert row["due"] == datetime.fromisoformat(due)


def test_flushes_within_one_cycle_set_the_same_timer(spark: SparkSession) -> None:
    minutes = {"early": 1, "late": 14, "on the cycle": 15, "next": 16}
    rows = [(org, NOW + timedelta(minutes=each), 3_600, [], NOW, 900, True) for org, each in minutes.items()]
    rows.append(("daily cycle", NOW + timedelta(minutes=1), 3_600, [], NOW, 86_400, True))
    changed = frame_of(spark, [(org, "ME", "F") for org, *_ in rows], KEY)
    found = status.restart_timer(changed, clock=frame_of(spark, rows, TIMER_CLOCK)).toArrow().to_pylist()
    timers = {
        row["org"]: [(row[name] - NOW.astimezone(UTC)) // timedelta(minutes=1) for name in ("since", "due")] for row in found
    }
    assert timers == {"early": [15, 75], "late": [15, 75], "on the cycle": [15, 75], "next": [30, 90], "daily cycle": [1, 61]}


def test_change_restarts_the_status_timer(spark: SparkSession) -> None:
    entries = [("o", "ME", folder, why) for folder, why in (("F", "status"), ("G", "status"), ("H", "send"))]
    due = agenda.of_kind(frame_of(spark, entries, f"{KEY}, why string"), kind=TaskKind.STATUS)
    changed = frame_of(spark, [("o", "ME", "G"), ("o", "YOU", "F")], KEY)
    assert [row["folder"] for row in status.unsolicited_due(due, changed=changed).collect()] == ["F"]


Wait = int | str | None
REPEATED: dict[str, tuple[int | None, int, bool, bool, Wait]] = {
    # attempt, seconds until due, whether a peer lags; whether a status is sent, and the next wait
    "the first wait": (None, 0, True, False, 60),
    "sent, and the wait doubles": (0, 0, True, True, 120),
    "the wait doubles again": (1, 0, True, True, 240),
    "maximum wait": (9, 0, True, True, 3_600),
    "not due yet": (1, 30, True, False, None),
    "no peer lags": (1, 0, False, False, "off"),
}
CHANGED, STATUS_PENDING = "something changes", "status is pending"
"""Conditions that stop repeats although a peer lags."""


@pytest.fixture(scope="module")
def repeated(spark: SparkSession) -> Mapping[str, list[Row]]:
    """Return the result of each case, alone and under each of those conditions."""
    rows: dict[str, list[tuple[Any, ...]]] = defaultdict(list)
    for case, (attempt, seconds, lacks, *_) in REPEATED.items():
        for condition in ("", CHANGED, STATUS_PENDING):
            key = f"{case}{condition}", "ME", "F"
            rows["keys"].append(key)
            rows["behind"] += [key] if lacks or condition else []
            rows["repeat_tasks"] += [] if attempt is None else [(*key, attempt, NOW + timedelta(seconds=seconds))]
            rows["status_tasks"] += [(*key, 0, NOW + timedelta(seconds=1))] if condition == STATUS_PENDING else []
            rows["changed"] += [key] if condition == CHANGED else []
            rows["policies"].append((key[0], NOW, [60, 3_600]))
    columns = dict.fromkeys(("repeat_tasks", "status_tasks"), f"{KEY}, attempt bigint, due timestamp")
    columns["policies"] = "org string, now timestamp, status_again_s array<bigint>"
    return by_org(status.repeat(**{name: frame_of(spark, data, columns.get(name, KEY)) for name, data in rows.items()}))


@pytest.mark.parametrize("case", REPEATED)
def test_repeated_status_backs_off_exponentially(repeated: Mapping[str, list[Row]], case: str) -> None:
    _, seconds, _, send_now, wait = REPEATED[case]
    [row] = repeated[case]
    assert row["send_now"] == send_now
    at = NOW + timedelta(seconds=seconds)
    after = None if wait == "off" else at if wait is None else NOW + timedelta(seconds=int(wait))
    assert row["due"] == (after and after.replace(tzinfo=None))
    assert all(row["due"] is None for condition in (CHANGED, STATUS_PENDING) for row in repeated[f"{case}{condition}"])


def test_unsolicited_status_is_scheduled_before_1970(spark: SparkSession) -> None:
    now = datetime(1969, 12, 31, 11, 59, 7, 5, tzinfo=UTC)
    times = {"any time": [], "next day": [21_600], "same day": [4200, 86_000]}
    clock = frame_of(spark, [(org, now, 300, seconds, NOW, 900, False) for org, seconds in times.items()], TIMER_CLOCK)
    found = status.restart_timer(frame_of(spark, [(org, "ME", "F") for org in times], KEY), clock=clock)
    assert {row["org"]: row["due"] for row in found.toArrow().to_pylist()} == {
        "any time": datetime(1969, 12, 31, 12, 4, 7, 5, tzinfo=UTC),
        "next day": datetime(1970, 1, 1, 6, tzinfo=UTC),
        "same day": datetime(1969, 12, 31, 23, 53, 20, tzinfo=UTC),
    }
