"""The replicas that a store is about to get, according to replica lists and pending edits."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from typing import Any

import pytest

from pfspark.query.state.drain import planned_replicas
from pfspark.replication.state import ReplicationState
from pfspark.spark.data.conversion import rows_of

pytestmark = pytest.mark.exhaustive

ORG, NOW = {"org": "o"}, datetime(2026, 1, 5, tzinfo=UTC)


def state_tables(**more: list[dict[str, Any]]) -> dict[str, Any]:
    """Build a state with stores A, B and the retired C. A's replica list of A:1 includes B."""
    rows: dict[str, list[dict[str, Any]]] = {
        "stores": [{"store": "A"}, {"store": "B"}, {"store": "C", "retired": True}],
        "hierarchy": [{"store": store, "folder": "A:1", "parent": "", "dead": False} for store in "ABC"],
        "replica_lists": [{"store": "A", "folder": "A:1", "peer": "B", "listing": "listed"}],
        "replicas": [{"store": "A", "folder": "A:1", "standing": "active"}],
        "edits": [],
    } | more
    return {name: rows_of(name, [ORG | row for row in some]) for name, some in rows.items()}


@pytest.fixture
def planned_for(spark):
    def planned(rows, org):
        state, found = ReplicationState(spark, rows), {}
        for row in state.evaluator.collect(planned_replicas(state)).to_pylist():
            if row["org"] == org:
                found.setdefault(row["store"], {})[row["folder"]] = row["viewer"]
        return found

    return planned


def listed(store: str, peer: str, listing: str = "listed") -> dict[str, Any]:
    return {"store": store, "folder": "A:1", "peer": peer, "listing": listing}


def test_listed_store_has_planned_replica(planned_for) -> None:
    assert planned_for(state_tables(), "o") == {"B": {"A:1": "A"}}
    assert planned_for(state_tables(), "p") == {}


def test_existing_replica_is_not_planned(planned_for) -> None:
    existing = [{"store": "B", "folder": "A:1", "standing": "delete_pending"}]
    assert planned_for(state_tables(replicas=existing), "o") == {}
    assert planned_for(state_tables(replicas=[{**existing[0], "standing": "erased"}]), "o") == {"B": {"A:1": "A"}}


def test_store_that_knows_of_its_removal_has_no_planned_replica(planned_for) -> None:
    """A does not know of the removal yet. B's entries for other stores do not affect B."""
    assert planned_for(state_tables(replica_lists=[listed("A", "B"), listed("B", "B", "removed")]), "o") == {}
    assert planned_for(state_tables(replica_lists=[listed("A", "B"), listed("B", "A", "removed")]), "o") == {"B": {"A:1": "A"}}


def test_lists_of_deleted_folders_retired_stores_and_hierarchy_are_ignored(planned_for) -> None:
    dead = [{"store": "A", "folder": "A:1", "parent": "", "dead": True}]
    assert planned_for(state_tables(hierarchy=dead), "o") == {}
    assert planned_for(state_tables(replica_lists=[listed("C", "B")]), "o") == {}
    assert planned_for(state_tables(replica_lists=[{**listed("A", "B"), "folder": "1-1"}]), "o") == {}


def test_pending_edit_plans_replica(planned_for) -> None:
    """This covers existing and new folders. A removal, or a store that already has the replica, plans nothing."""
    edit = {
        "store": "A",
        "edit_id": "e",
        "at": NOW,
        "action": "set_folder",
        "folder": "A:1",
        "properties": [("replica:B", "listed")],
    }
    assert planned_for(state_tables(replica_lists=[], edits=[edit]), "o") == {"B": {"A:1": "A"}}
    assert planned_for(state_tables(replica_lists=[], edits=[{**edit, "folder": None, "action": "create_folder"}]), "o") == {
        "B": {"@e": "A"}
    }
    assert (
        planned_for(
            state_tables(replica_lists=[], edits=[{**edit, "properties": [("replica:B", "removed"), ("replica:A", "listed")]}]),
            "o",
        )
        == {}
    )


def test_last_pending_edit_wins(planned_for) -> None:
    """Edits also override the list. Deleted folders and edits at retired stores plan nothing."""
    created = {"store": "A", "edit_id": "e", "at": NOW, "action": "create_folder", "properties": [("replica:B", "listed")]}
    later = {"store": "A", "edit_id": "f", "at": NOW + timedelta(minutes=1), "action": "set_folder", "folder": "@e"}
    removed = {**later, "properties": [("replica:B", "removed")]}
    assert planned_for(state_tables(replica_lists=[], edits=[removed, created]), "o") == {}
    assert planned_for(state_tables(replica_lists=[], edits=[created, {**removed, "at": NOW - timedelta(minutes=1)}]), "o") == {
        "B": {"@e": "A"}
    }
    assert planned_for(state_tables(replica_lists=[], edits=[created, {**later, "action": "delete_folder"}]), "o") == {}
    assert planned_for(state_tables(edits=[{**removed, "folder": "A:1"}]), "o") == {}
    assert planned_for(state_tables(edits=[{**later, "folder": "A:1", "action": "delete_folder"}]), "o") == {}
    assert planned_for(state_tables(replica_lists=[], edits=[{**created, "store": "C"}]), "o") == {}
    unplaced, placed = {**removed, "at": NOW, "place": None, "edit_id": "a"}, {**created, "place": 5}
    assert planned_for(state_tables(replica_lists=[], edits=[placed, {**unplaced, "folder": "@e"}]), "o") == {"B": {"@e": "A"}}


def test_pending_edit_readds_removed_replica(planned_for) -> None:
    """The edit is newer than the store's own list entry."""
    gone = [listed("A", "B", "gone"), listed("B", "B", "gone")]
    readd: dict[str, Any] = {"store": "A", "edit_id": "e", "at": NOW, "action": "set_folder", "folder": "A:1"}
    readd["properties"] = [("replica:B", "listed")]
    assert planned_for(state_tables(replica_lists=gone), "o") == {}
    assert planned_for(state_tables(replica_lists=gone, edits=[readd]), "o") == {"B": {"A:1": "A"}}
