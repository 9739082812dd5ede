"""Tests of the next due work and of the edit ID window."""

from datetime import UTC, datetime, timedelta

from pfspark.replication.state import SCHEMAS, ReplicationState, Work, times
from pfspark.rules import scheduling
from pfspark.spark.data.conversion import schema_of
from pfspark.spark.data.relation import Relation
from tests.support.frames import values

NOW = datetime(2026, 1, 5, tzinfo=UTC)
LATER = NOW + timedelta(microseconds=1)
DUE, WAITS = Work(NOW, busy=True), Work(None, busy=True)
CASES = {
    "task": ("agenda", {"why": "send"}, DUE),
    "expiry": ("agenda", {"why": "expire"}, Work(NOW, busy=False)),
    "down task": ("agenda", {"why": "send"}, WAITS),
    "down message": ("in_flight", {"type": "0x4"}, DUE),
    "suspended send": ("agenda", {"why": "send"}, WAITS),
    "suspended backfill": ("agenda", {"why": "backfill"}, WAITS),
    "suspended hierarchy": ("agenda", {"why": "send", "folder": "1-1"}, DUE),
    "suspended content": ("in_flight", {"type": "0x4"}, DUE),
    "suspended request": ("in_flight", {"type": "0x8"}, WAITS),
    "suspended cut request": ("in_flight", {"type": "0x8"}, DUE),
}
"""The words `down`, `cut` and `suspended` in an organization's name set its conditions."""


def test_work_waits_while_a_store_is_down_or_content_is_suspended(spark):
    state = ReplicationState(spark)
    for org, (name, row, _) in CASES.items():
        shared = {"org": org, "store": "A", "recipient": "A", "folder": "A:1"}
        state.append(name, [shared | row | {"due": due} for due in (LATER, NOW)])
        if "down" in org or "cut" in org:
            state.append("conditions", [shared | {"down": "down" in org, "cut": "cut" in org}])
    work = state.next_work([org for org in CASES if "suspended" in org])
    assert {org: Work(each.due, each.busy) for org, each in work.items()} == {org: case[2] for org, case in CASES.items()}


def test_edit_without_a_time_is_due_at_once(spark):
    edits = Relation.of([{"org": "p"}, *({"org": org, "at": LATER} for org in "opq")], SCHEMAS["edits"])
    due = scheduling.next_edit(edits.node, clocks=times({"o": NOW, "p": NOW}).node)
    assert values(spark, due, "org", "due") == [("o", LATER), ("p", NOW)]


def test_edit_ids_are_remembered_only_within_the_window(spark):
    rows = [{"org": "o", "edit_id": name, "at": at} for name, at in (("old", NOW), ("new", LATER), ("new", LATER))]
    memory = Relation.of([{"org": "o", "since": NOW}], "org string, since timestamp")
    remembered = scheduling.remembered_edit_ids(Relation.of(rows, schema_of("receipts")).node, memory=memory.node)
    assert values(spark, remembered, "edit_id") == [("new",)]


def test_timeouts_are_not_prompt_work(spark):
    state = ReplicationState(spark)
    tasks = {"backfill": 0, "inquire": 1, "erase": 2, "send": 3}
    key = {"org": "o", "store": "A", "folder": "A:1"}
    state.append("agenda", [key | {"why": why, "due": NOW + timedelta(hours=hours)} for why, hours in tasks.items()])
    erase, send = NOW + timedelta(hours=2), NOW + timedelta(hours=3)
    assert state.next_work([]) == {"o": Work(NOW, busy=True, prompt=send, erase=erase, send=send)}
