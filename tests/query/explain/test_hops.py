"""Hop records: the wait before each hop, and the latency of each store."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from typing import Any

import pytest

from pfspark.model.constants import Hop, MessageType
from pfspark.query.explain import hops
from pfspark.query.folders.folder_names import FolderNames
from pfspark.replication.state import ReplicationState

pytestmark = [pytest.mark.exhaustive, pytest.mark.usefixtures("spark")]  # Spark parses the column types
START = datetime(2026, 1, 5, tzinfo=UTC)


def hop(
    minute: int, store: str, what: Hop, cn: int = 1, peer: str | None = None, kind: MessageType | None = None
) -> dict[str, Any]:
    return {
        "org": "main", "folder": "PFS1:1", "origin": "PFS1", "cn_min": cn, "cn_max": cn, "store": store, "what": what,
        "at": START + timedelta(minutes=minute), "peer": peer, "type": kind, "message_id": None, "until": None, "attempt": None,
        "reason": "lost_on_the_way" if what == Hop.LOST else None, "since": None, "due": None, "round": None,
    }  # fmt: skip


def hop_records(*rows: dict[str, Any]) -> list[dict[str, Any]]:
    names = FolderNames(ReplicationState(lambda: pytest.fail("Formatting must not need Spark.")), "main")
    return list(hops.to_records(rows, {"main": names}, {("main", START): 7}, {}, {("main", "PFS1"): timedelta(minutes=15)}))


BACKFILL_HOPS = (
    hop(0, "PFS1", Hop.NUMBERED),
    hop(5, "PFS2", Hop.LOST, peer="PFS1", kind=MessageType.CONTENT),
    hop(30, "PFS2", Hop.HEARD, peer="PFS1"),
    hop(60, "PFS2", Hop.ASKED, peer="PFS1"),
    hop(65, "PFS1", Hop.ARRIVED, peer="PFS2", kind=MessageType.BACKFILL_REQUEST),
    hop(65, "PFS1", Hop.ANSWERED, peer="PFS2"),
    hop(70, "PFS2", Hop.ARRIVED, peer="PFS1", kind=MessageType.CONTENT_RESPONSE),
    hop(70, "PFS2", Hop.APPLIED),
)


def test_hop_reports_wait_since_previous_hop_at_store() -> None:
    records = hop_records(
        *reversed(BACKFILL_HOPS), hop(20, "PFS1", Hop.NUMBERED, cn=5), hop(25, "PFS2", Hop.ARRIVED, cn=5, peer="PFS1")
    )
    first, fifth = ([record for record in records if record["item"] == f"PFS1:{cn}"] for cn in (1, 5))
    assert [record["what"] for record in first] == [row["what"] for row in BACKFILL_HOPS]
    assert [record["waited"] and record["waited"] // 60 for record in first] == [None, 5, 25, 30, 65, 0, 10, 0]
    assert [record["waited"] for record in fifth] == [None, 300]  # since its assignment, regardless of other numbers
    assert [record["round"] for record in records][:2] == [7, None]
    assert [record["says"] for record in first][3:6] == [
        "requests backfill from PFS1",
        "receives the backfill request from PFS2",
        "sends a backfill response to PFS2",
    ]


def test_restore_is_ordered_by_round() -> None:
    """A restore may have the same time as the round before or after it."""
    applied = hop(0, "PFS2", Hop.APPLIED)
    for round, order in ((9, ["applied", "forgotten"]), (6, ["forgotten", "applied"])):
        records = hop_records(applied, hop(0, "PFS2", Hop.FORGOTTEN) | {"round": round})
        assert [record["what"] for record in records] == order
        assert {record["what"]: record["round"] for record in records} == {"applied": 7, "forgotten": round}


def test_latency_and_longest_wait_per_store() -> None:
    [(store, took, longest)] = hops.latencies(hop_records(*BACKFILL_HOPS))
    assert (store, took // 60, longest["what"], longest["waited"] // 60) == ("PFS2", 70, "asked", 30)
    assert list(hops.latencies(hop_records(*BACKFILL_HOPS[1:]))) == []  # the assignment time is unknown


@pytest.mark.parametrize(
    ("waited", "minute", "by"),
    [
        (None, 0, "cycle"), (None, 15, None), ((1, 15), 15, "cycle"), ((1, 15), 29, "cycle"),
        ((1, 15), 30, "late"), ((1, 45), 45, "schedule"), ((1, 45), 60, "late"),
    ],
)  # fmt: skip
def test_sent_hop_reports_its_trigger(waited: tuple[int, int] | None, minute: int, by: str | None) -> None:
    """The trigger is the first cycle after ingestion, an opening schedule window, or a delay."""
    since, due = (START + timedelta(minutes=each) for each in waited) if waited else (None, None)
    message = hop(minute, "PFS1", Hop.SENT, peer="PFS2", kind=MessageType.CONTENT) | {"since": since, "due": due}
    [_, sent] = hop_records(hop(0, "PFS1", Hop.NUMBERED), message)
    assert sent["by"] == by
    assert {"schedule": "when the schedule window opens", "late": "later than scheduled"}.get(by or "", "PFS2") in sent["says"]
    [_, response] = hop_records(hop(0, "PFS1", Hop.NUMBERED), {**message, "what": Hop.ANSWERED})
    assert response["by"] is None
