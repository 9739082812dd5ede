"""Pending folder deletions: which store learns of which deletion when, and which predicted steps they preempt."""

from __future__ import annotations

from collections.abc import Iterable
from datetime import UTC, datetime, timedelta
from itertools import product
from typing import Any

import pytest
from pyspark.sql import SparkSession

from pfspark.config.schedules import RoundGrid
from pfspark.model.intermediate_schemas import INTERMEDIATE_SCHEMAS
from pfspark.query.explain import pending_deletions, why_queries
from pfspark.replication.state import ReplicationState
from pfspark.spark.data.conversion import rows_of
from pfspark.spark.data.relation import Relation
from pfspark.spark.execution.evaluator import Evaluator
from tests.support.mutation import replace_rule

pytestmark = pytest.mark.exhaustive

NOW = datetime(2026, 1, 5, tzinfo=UTC)
HOUR = timedelta(hours=1)
PARENTS = {"F": "", "F/G": "F", "F/G/H": "F/G", "E": ""}
"""The parent of each folder."""


def delivery(recipient: str, hours: int, *cns: int, **more: Any) -> dict[str, Any]:
    carries = [{"origin": "A", "cn_min": cn, "cn_max": cn} for cn in cns]
    common = {"org": "main", "message_id": f"{cns}", "recipient": recipient, "due": NOW + hours * HOUR}
    return {**common, "type": "0x2", "store": "A", "folder": "1-1", "carries": carries, "lost": None, **more}


def change(cn: int, action: str, target: str, **more: Any) -> dict[str, Any]:
    return {"org": "main", "folder": "1-1", "origin": "A", "cn": cn, "object": target, "action": action, "properties": []} | more


def state_tables(
    *deliveries: dict[str, Any],
    sent: int = 5,
    send_in: int | None = None,
    edits: Iterable[dict[str, Any]] = (),
    down: Iterable[str] = (),
) -> dict[str, Any]:
    """Build a state with the folders F, F/G, F/G/H and E.

    A:4 deletes F, A:5 deletes G, and another organization's A:3 deletes E. A has sent the first `sent` numbers and sends the
    rest in `send_in` hours.
    """
    folders = [
        {"org": "main", "store": "A", "folder": folder, "parent": parent, "dead": False} for folder, parent in PARENTS.items()
    ]
    changes = [
        change(3, "set_folder", "E"), change(4, "delete_folder", "F"), change(5, "delete_folder", "F/G"),
        change(4, "delete", "F", folder="F"), change(3, "delete_folder", "E", org="other"),
    ]  # fmt: skip
    tree = {"org": "main", "store": "A", "folder": "1-1"}
    state = [
        {**tree, "about": "A", "origin": "A", "entry": entry, "cn_min": 1, "cn_max": last, "since": NOW, "via": None}
        for entry, last in (("applied", 5), ("sent", sent))
        if last
    ] + [
        {**tree, "store": "B", "about": "A", "origin": "A", "entry": "sent", "cn_min": 1, "cn_max": 5}
    ]  # B's record of A's sent range
    rows = {
        "in_flight": deliveries,
        "hierarchy": folders,
        "changes": changes,
        "state": state,
        "replicas": [{**tree, "life": 1, "standing": "active"}],
        "agenda": [{**tree, "why": why, "due": NOW + (send_in or 0) * HOUR} for why in ("send", "status") if send_in is not None],
        "edits": edits,
        "conditions": [{"org": "main", "store": store, "down": True, "cut": False} for store in down],
    }
    return {name: rows_of(name, some) for name, some in rows.items()}


def edit(store: str, action: str, folder: str, minutes: int) -> dict[str, Any]:
    fields = {"action": action, "folder": folder, "at": NOW + minutes * HOUR / 60}
    return {"org": "main", "store": store, "edit_id": f"{minutes}", "properties": {}, **fields}


def first_notices(
    spark: SparkSession, tables: dict[str, Any], stores: str = "BCDE", folders: Iterable[str] = PARENTS, by: str = "messages"
) -> dict[tuple[str, str, str], datetime]:
    """Return when each store may first learn of each folder's deletion, and assert that the table `by` shows it.

    Rounds run every 15 minutes.
    """
    replicas = [{"org": "main", "store": store, "folder": folder} for store, folder in product(stores, folders)]
    grid = Relation.of([{"org": "main", "now": NOW, **RoundGrid(NOW, HOUR / 4).columns()}], why_queries.GRID)
    state = ReplicationState(spark, tables)
    notices = pending_deletions.deletion_notices(Relation.of(replicas, INTERMEDIATE_SCHEMAS["keys"].ddl).node, state, grid.node)
    rows = state.evaluator.collect(notices).to_pylist()
    assert {row["notice_table"] for row in rows} <= {by}
    return {(row["org"], row["store"], row["folder"]): row["due"] for row in rows}


def test_message_delivers_deletion_of_folder_and_descendants(spark: SparkSession) -> None:
    """The recipient's earliest delivery applies. Other changes, lost messages and content messages are ignored."""
    found = first_notices(spark, state_tables(
        delivery("B", 3, 3, 4), delivery("B", 2, 5), delivery("C", 5, 3), delivery("C", 7, 4, lost="cut off"),
        delivery("C", 8, 4, type="0x4", folder="F"), delivery("D", 4, 5, type="0x80000002"), delivery("E", 9, 3, 4),
    ))  # fmt: skip
    assert found == {
        ("main", "B", "F"): NOW + 3 * HOUR, ("main", "B", "F/G"): NOW + 2 * HOUR, ("main", "B", "F/G/H"): NOW + 2 * HOUR,
        ("main", "D", "F/G"): NOW + 4 * HOUR, ("main", "D", "F/G/H"): NOW + 4 * HOUR,
        ("main", "E", "F"): NOW + 9 * HOUR, ("main", "E", "F/G"): NOW + 9 * HOUR, ("main", "E", "F/G/H"): NOW + 9 * HOUR,
    }  # fmt: skip
    assert first_notices(spark, state_tables()) == {} == first_notices(spark, state_tables(delivery("B", 3, 3)))


def test_only_requested_replicas_get_notices(spark: SparkSession) -> None:
    """The deletion of an ancestor applies to a folder, and that of a descendant does not."""
    tables = state_tables(delivery("B", 3, 4), delivery("C", 2, 5))
    assert first_notices(spark, tables, "B", ["F/G"]) == {("main", "B", "F/G"): NOW + 3 * HOUR}
    assert (
        first_notices(spark, tables, "C", ["F"])
        == first_notices(spark, tables, "D")
        == first_notices(spark, tables, "BC", ["E"])
        == {}
    )


def test_unsent_deletion_is_noticed_after_its_send_cycle(spark: SparkSession) -> None:
    """The origin's notice is at that cycle, and other stores' just after it. Sent deletions are found in messages."""
    after, late = timedelta(microseconds=1), NOW + 2 * HOUR
    notices = first_notices(spark, state_tables(sent=4, send_in=2), "AB", by="changes")
    assert notices == {("main", store, folder): late + (store != "A") * after for store in "AB" for folder in ("F/G", "F/G/H")}
    soon = NOW + HOUR / 4  # overdue, so it is sent in the next round
    at_a = {("main", "A", "F"): soon}
    assert first_notices(spark, state_tables(sent=3, send_in=0), "AB", ["F", "E"], "changes") == at_a | {
        ("main", "B", "F"): soon + after
    }
    assert first_notices(spark, state_tables(delivery("B", 1, 5), sent=5, send_in=2), "B", ["F/G"]) == {
        ("main", "B", "F/G"): NOW + HOUR
    }
    assert (
        first_notices(spark, state_tables(sent=5, send_in=2))
        == {}
        == first_notices(spark, state_tables(sent=4, send_in=2, down="A"))
    )


def test_pending_deletion_is_noticed_after_its_ingestion(spark: SparkSession) -> None:
    """It is ingested in the round after its submission. Other edits, and edits at a store that is down, are ignored."""
    edits = [edit("A", "set_folder", "E", 20), edit("A", "delete_folder", "F/G", 20), edit("D", "delete_folder", "F", -20)]
    notices = first_notices(spark, state_tables(edits=edits), "AD", ["E", "F", "F/G"], "edits")
    after = timedelta(microseconds=1)
    from_d = {("main", "A", folder): NOW + HOUR / 4 + after for folder in ("F", "F/G")}
    assert notices == from_d | {("main", "D", folder): NOW + HOUR / 4 for folder in ("F", "F/G")}
    alone = first_notices(spark, state_tables(edits=edits, down="D"), "AD", ["E", "F", "F/G"], "edits")
    assert alone == {("main", "A", "F/G"): NOW + HOUR / 2, ("main", "D", "F/G"): NOW + HOUR / 2 + after}


def test_hierarchy_is_traversed_only_for_outstanding_deletions(spark: SparkSession, monkeypatch: pytest.MonkeyPatch) -> None:
    replace_rule(monkeypatch, "scope.parent_edges", lambda *args, **kwargs: pytest.fail("The hierarchy was read."))
    assert first_notices(spark, state_tables(delivery("B", 3, 3))) == {}


@pytest.mark.parametrize(
    ("hours", "action", "peer", "preempted"),
    [
        (3, "ask", "A", True),
        (2, "ask", "A", False),
        (4, "arrive", "A", True),
        (4, "send", "A", False),
        (4, "send", "B", True),
        (None, "ask", "A", False),
    ],
)
def test_earlier_notice_preempts_next_step(
    spark: SparkSession, hours: int | None, action: str, peer: str, preempted: bool
) -> None:
    """The notice must be at the acting store: the one that lacks the change, or the origin that will send it."""
    notice = {"org": "main", "store": "B", "folder": "F", "due": NOW + 3 * HOUR, "notice_table": "edits"}
    store = "C" if action == "send" else "B"
    row = {"org": "main", "store": store, "folder": "F", "next_action": action, "next_store": peer}
    at, late = None if hours is None else NOW + hours * HOUR, NOW + 9 * HOUR
    rows = Relation.of([{**row, "next_at": at}, {**row, "folder": "E", "next_at": late}], INTERMEDIATE_SCHEMAS["explained"].ddl)
    found = pending_deletions.preempt(rows.node, notices=Relation.of([notice], pending_deletions.NOTICES).node)
    other, deleted = (
        (each["next_at"], each["notified_store"], each["notice_table"]) for each in Evaluator(spark).records(found, ["folder"])
    )
    assert deleted == ((None, "B", "edits") if preempted else (at, None, None))
    assert other == (late, None, None)
