"""Stores that join, restart or are restored (`rules.startup`, `rules.restore`)."""

from datetime import UTC, datetime, timedelta
from typing import Any

import pytest

from pfspark.replication import recovery
from pfspark.replication.state import ReplicationState
from tests.support.arrow_tables import arrow_state
from tests.support.frames import values

pytestmark = pytest.mark.integration

NOW = datetime(2026, 1, 5, 12, tzinfo=UTC)
EARLIER = NOW - timedelta(hours=1)
HIERARCHY_OF_A = {"org": "o", "store": "A", "folder": "1-1", "life": 1, "standing": "active", "at": EARLIER}


def test_new_and_returning_stores_request_status_unless_they_found_the_organization(spark):
    stores = [{"org": "o", "store": name, "retired": name == "retired"} for name in ("A", "back", "new", "retired")]
    stores += [{"org": org, "store": name, "retired": False} for org, name in (("p", "founder"), ("q", "waiting"))]
    state = ReplicationState(spark, {"stores": stores, "replicas": [HIERARCHY_OF_A, HIERARCHY_OF_A | {"store": "back"}]})
    admitted = recovery.admit(state, {"o": NOW, "p": NOW}, {"o": ["back"], "p": []})
    assert values(spark, admitted, "store", "folder", "life", "at") == [("founder", "1-1", 1, NOW), ("new", "1-1", 1, NOW)]
    tasks = values(spark, state.node("agenda"), "why", "store")
    assert tasks == [("ask", "back"), ("ask", "new"), ("news", "A"), ("news", "back")]
    lists = values(spark, state.take_unsaved()["replica_lists"], "store", "peer")
    assert [peer for store, peer in lists if store == "new"] == ["A", "back", "new"]


@pytest.mark.parametrize(("only_gaps", "expected"), [(False, ["1-1", "A:1", "A:2"]), (True, ["1-1", "A:2"])])
def test_restarted_store_requests_status(spark, only_gaps, expected):
    variants = [{}, {"folder": "A:1"}, {"folder": "A:2"}, {"folder": "A:3", "standing": "erased"}, {"store": "B"}]
    gaps = [{"org": "o", "store": "A", "folder": "A:2", "cn_min": n, "cn_max": n} for n in (1, 3)]
    state = ReplicationState(spark, {"replicas": [HIERARCHY_OF_A | each for each in variants], "backfill_array": gaps})
    recovery.restart(state, "o", ["A"], NOW, only_gaps=only_gaps)
    assert values(spark, state.node("agenda"), "folder", "why", "due") == [(folder, "ask", NOW) for folder in expected]


@pytest.mark.data_loss
def test_restore_starts_new_incarnations(spark) -> None:
    """Replicas created after the backup are erased, and nightly tasks that have run are not repeated."""
    now, day = datetime(2026, 1, 6, 12, tzinfo=UTC), timedelta(days=1)

    def replica(folder: str, incarnation: int, status: str = "active", at: datetime = now - 9 * day) -> dict[str, Any]:
        return {"org": "o", "store": "A", "folder": folder, "life": incarnation, "standing": status, "at": at}

    def due(folder: str, kind: str, at: datetime, **more: Any) -> dict[str, Any]:
        return {"org": "o", "store": "A", "folder": folder, "why": kind, "peer": "", "due": at, "attempt": 0, **more}

    def held(folder: str, about: str) -> dict[str, Any]:
        return {"entry": "applied", "origin": "B", "cn_min": 1, "cn_max": 1} | {
            "org": "o",
            "store": "A",
            "folder": folder,
            "about": about,
        }

    state = ReplicationState(spark, {
        "replicas": [replica("A:1", 4), replica("A:2", 1), replica("A:4", 1), replica("A:1", 7) | {"store": "B"}],
        "agenda": [due("A:1", "expire", now + day)],
    })  # fmt: skip
    backup = ReplicationState(spark, {
        "replicas": [replica("A:1", 2), replica("A:2", 1, "erased"), replica("A:3", 1)],
        "state": [held("A:1", "A~2"), held("A:1", "A"), held("A:3", "A"), held("A:5", "A")],
        "agenda": [due("A:1", "expire", now - 3 * day - day / 4), due("A:3", "erase", now + day), due("A:1", "inquire", now)],
    })  # fmt: skip
    recovery.restore_store(state, "o", "A", backup, now)
    rows = {name: sorted(table.to_pylist(), key=str) for name, table in arrow_state(state).items()}
    assert rows["replicas"] == [
        replica("A:1", 5, at=now), replica("A:2", 1, "erased", now),
        replica("A:3", 2, at=now), replica("A:4", 1, "erased", now), replica("A:1", 7) | {"store": "B"},
    ]  # fmt: skip
    assert [(row["folder"], row["about"]) for row in rows["state"]] == [
        ("A:1", "A"), ("A:1", "A~5"), ("A:3", "A~2"), ("A:5", "A")
    ]  # fmt: skip
    asks = [due(folder, "ask", now, since=now) for folder in ("A:1", "A:3")]
    nights = [due("A:1", "expire", now + day * 3 / 4, since=None), due("A:3", "erase", now + day, since=None)]
    assert rows["agenda"] == [asks[0], nights[0], asks[1], nights[1]]


def test_restore_resets_request_times_and_keeps_receive_times(spark):
    def contact(peer, heard, asked):
        return {"org": "o", "store": "A", "peer": peer, "heard": heard, "asked": asked, "silent": asked}

    backup = ReplicationState(spark, {"peer_contacts": [contact(peer, EARLIER, EARLIER) for peer in "BC"]})
    state = ReplicationState(
        spark, {"peer_contacts": [contact("B", NOW, NOW), contact("C", EARLIER, NOW), contact("D", None, NOW)]}
    )
    recovery.restore_store(state, "o", "A", backup, NOW)
    contacts = values(spark, state.node("peer_contacts"), "peer", "heard", "asked", "silent")
    assert contacts == [("B", NOW, EARLIER, None), ("C", EARLIER, EARLIER, EARLIER)]
    rows = recovery.restored_rows(state, "o", ["A"], NOW)
    assert values(spark, rows["peer_contacts"], "peer", "deleted") == [("B", False), ("C", False), ("D", True)]
    assert values(spark, rows["backfill"], "of", "step", "due") == [("B", "named", None), ("C", "named", EARLIER)]
