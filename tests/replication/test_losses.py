"""The changes that a restore loses, and their resubmission."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from typing import Any

import pytest
from pyspark.sql import DataFrame, SparkSession

from pfspark.errors import RefusedError
from pfspark.maintenance.restore import RestorePlan
from pfspark.model.constants import HIERARCHY
from pfspark.replication import losses
from pfspark.replication.recovery import store_keys
from pfspark.replication.state import ReplicationState, times
from pfspark.rules import restore
from pfspark.spark.data.conversion import input_schema
from pfspark.spark.data.relation import Relation
from pfspark.spark.execution.evaluator import Evaluator

pytestmark = [pytest.mark.integration, pytest.mark.data_loss]

NOW = datetime(2026, 1, 5, tzinfo=UTC)
Rows = list[dict[str, Any]]


def table(name: str, rows: Rows) -> Relation:
    return Relation.of([{"org": "o", **row} for row in rows], input_schema(name))


def make_state(spark: SparkSession, **rows: Rows) -> ReplicationState:
    """Return the state of an organization `o` with two stores."""
    tables = {"stores": [{"store": store, "site": "X", "retired": False} for store in ("P1", "P2")], **rows}
    return ReplicationState(spark, {name: table(name, table_rows) for name, table_rows in tables.items()})


def new_ids(changes: Relation, *ingested: str) -> DataFrame:
    return losses.new_ids(changes.node, receipts=table("receipts", [{"edit_id": each} for each in ingested]).node)


def resubmitted(spark: SparkSession, lost: Relation, edits: Relation, *ingested: str) -> Rows:
    target = {"restored": store_keys({"o": ["P1"]}).node, "clocks": times({"o": NOW}).node}
    rows = losses.resubmitted(edits.node, changes=lost.node, ids=new_ids(lost, *ingested), **target)
    return [*Evaluator(spark).records(rows, ["place"])]


def replica(store: str, status: str = "active", folder: str = "P1:1") -> dict[str, Any]:
    return {"store": store, "folder": folder, "life": 1, "standing": status, "at": NOW}


def applied(store: str, last: int) -> dict[str, Any]:
    columns = {"entry": "applied", "about": store, "origin": "P1", "cn_min": 1, "cn_max": last, "relayed": False}
    return {"store": store, "folder": "P1:1", **columns}


@pytest.mark.parametrize(
    ("status", "lost"), [("active", "P1:5"), ("delete pending", "P1:5"), ("delete now", "P1:3-5"), ("erased", "P1:3-5")]
)
def test_changes_held_only_by_removed_replicas_are_lost(spark: SparkSession, status: str, lost: str) -> None:
    """P1 has five changes and its backup has two. P2 has four, but stops serving them once it awaits erasure."""
    current = make_state(spark, replicas=[replica("P1"), replica("P2", status)], state=[applied("P1", 5), applied("P2", 4)])
    backup = make_state(spark, replicas=[replica("P1")], state=[applied("P1", 2)])
    assert [record["numbers"] for record in RestorePlan(current, backup, "o", "P1").losses()] == [lost]


@pytest.mark.parametrize(("status", "lost"), [("active", ["P1:3-4"]), ("erased", ["P1:3-5"])])
def test_delivery_to_an_erased_replica_does_not_prevent_loss(spark: SparkSession, status: str, lost: list[str]) -> None:
    carried = [{"origin": "P1", "cn_min": 5, "cn_max": 5}]
    in_flight = [{"recipient": "P2", "store": "P1", "folder": "P1:1", "message_id": "m", "carries": carried}]
    current = make_state(spark, replicas=[replica("P1"), replica("P2", status)], state=[applied("P1", 5)], in_flight=in_flight)
    backup = make_state(spark, replicas=[replica("P1")], state=[applied("P1", 2)])
    assert [record["numbers"] for record in RestorePlan(current, backup, "o", "P1").losses()] == lost


def test_resubmission_gets_the_first_unused_id(spark: SparkSession) -> None:
    """The ID is stable until it is ingested, so an interrupted restore can be retried. An edit lost twice gets one ID."""
    changes = table("changes", [{"edit_id": each} for each in ("x", "y", "again:y", "z")])
    rows = Evaluator(spark).collect(new_ids(changes, "x", "again:x", "again:again:x", "again:y")).to_pylist()
    ids = {row["edit_id"]: row["new_id"] for row in rows}
    assert ids == {"x": "again:again:again:x", "y": "again:again:y", "again:y": "again:again:y", "z": "again:z"}


def test_edits_of_other_stores_are_resubmitted_at_the_restored_store(spark: SparkSession) -> None:
    """P2 posted and modified the item before its replica was erased. The post was lost twice, but is resubmitted once."""
    change = {"folder": "P1:1", "object": "P2:1", "origin": "P2", "made_at": NOW}
    lost = table("changes", [
        {**change, "cn": 1, "edit_id": "x", "action": "post"}, {**change, "cn": 2, "edit_id": "m", "action": "modify"},
        {**change, "object": "P1~2:1", "origin": "P1~2", "cn": 1, "edit_id": "again:x", "action": "post"},
    ])  # fmt: skip
    edit = {"org": "o", "store": "P2", "at": NOW, "folder": "P1:1"}
    edits = table("edits", [
        {**edit, "edit_id": "x", "place": 1, "action": "post"},
        {**edit, "edit_id": "m", "place": 2, "action": "modify", "item": "P2:1"},
        {**edit, "edit_id": "again:x", "store": "P1", "place": 3, "action": "post"},
    ])  # fmt: skip
    rows = resubmitted(spark, lost, edits, "again:x")
    assert [(row["store"], row["edit_id"], row["item"]) for row in rows] == [
        ("P1", "again:again:x", None), ("P1", "again:m", "@again:again:x"),
    ]  # fmt: skip


def test_only_the_ingested_edit_is_resubmitted_among_duplicates(spark: SparkSession) -> None:
    """The rejected duplicates differ in body, store or time. An edit without `at` or `place` sorts by its change's time."""
    change = {"folder": "P1:1", "origin": "P1", "action": "post"}
    lost = table("changes", [
        {**change, "cn": 1, "object": "P1:1", "edit_id": "x", "hash": "one", "made_at": NOW},
        {**change, "cn": 2, "object": "P1:2", "edit_id": "y", "hash": "two", "made_at": NOW - timedelta(hours=1)},
    ])  # fmt: skip
    edit = {"org": "o", "store": "P1", "folder": "P1:1", "action": "post"}
    edits = table("edits", [
        {**edit, "edit_id": "x", "at": NOW - timedelta(hours=2), "place": 1, "hash": "other"},
        {**edit, "edit_id": "x", "at": NOW - timedelta(hours=2), "place": 1, "hash": "one", "store": "P2"},
        {**edit, "edit_id": "x", "at": None, "hash": "other"},
        {**edit, "edit_id": "x", "at": NOW, "place": 1, "hash": "one"},
        {**edit, "edit_id": "y", "at": None, "hash": "two"},
    ])  # fmt: skip
    rows = resubmitted(spark, lost, edits)
    assert [(row["edit_id"], row["hash"]) for row in rows] == [("again:y", "two"), ("again:x", "one")]


def test_resubmission_is_refused_without_a_replica_at_the_restore_point(spark: SparkSession) -> None:
    """It succeeds if the folder's creation is resubmitted too, because that recreates the replica."""
    current = {
        "replicas": [replica("P1"), replica("P1", folder=HIERARCHY)],
        "state": [applied("P1", 3), {**applied("P1", 7), "folder": HIERARCHY}],
        "folder_properties": [{"store": "P1", "folder": "P1:1", "property": "name", "value": "Box"}],
    }

    def resubmit(status: str, *changes: dict[str, Any]) -> None:
        plan = RestorePlan(
            make_state(spark, **current, changes=[*changes]), make_state(spark, replicas=[replica("P1", status)]), "o", "P1"
        )
        plan.resubmissions(table("edits", []), table("receipts", []), NOW)

    renamed = {"folder": HIERARCHY, "object": "P1:1", "origin": "P1", "cn": 7, "edit_id": "e"}
    for changes in ([], [renamed]):
        with pytest.raises(RefusedError, match="Cannot resubmit P1:1-3: P1 had no replica of /Box at the restore point"):
            resubmit("delete now", *changes)
    resubmit("delete now", {**renamed, "cn": 1})
    resubmit("active")


def test_restore_drops_new_contacts_that_never_replied(spark: SparkSession) -> None:
    """As in the history tables, a contact whose times are all null has no row."""

    def restored(current: Rows, backup: Rows) -> Any:
        rows = restore.contacts(table("peer_contacts", current).node, backup=table("peer_contacts", backup).node)
        return Evaluator(spark).collect(rows).to_pylist()

    peer = {"org": "o", "store": "P1", "peer": "P2", "sent": None}
    requested = {**peer, "heard": None, "asked": NOW, "silent": None}
    assert restored([requested], []) == []
    heard = {**requested, "heard": NOW}
    assert restored([heard], []) == [{**heard, "asked": None}]
    assert restored([requested], [requested]) == [requested]


def test_resubmission_is_refused_for_objects_unknown_at_the_restore_point(spark: SparkSession) -> None:
    """The next round would reject such an edit permanently. Known and recreated (`@`) objects are accepted."""
    key = {"org": "o", "store": "P1", "folder": "P2:1"}
    held = {**key, "about": "P1", "entry": "applied", "origin": "P2", "cn_min": 1, "cn_max": 3}
    replicas = [replica("P1", folder="P2:1")]
    backup = make_state(spark, replicas=replicas, folder_properties=[{**key, "property": "name", "value": "F"}], state=[held])
    change = {"folder": "P2:1", "origin": "P2", "object": "P2:3", "action": "post"}
    changes = [{**change, "cn": 3}, {**change, "cn": 4, "object": "P2:4"}, {**change, "cn": 5, "edit_id": "e"}]
    plan = RestorePlan(make_state(spark, replicas=replicas, state=[{**held, "cn_max": 5}], changes=changes), backup, "o", "P1")

    def resubmit(action: str, folder: str | None, item: str | None = None, **properties: str) -> None:
        edit = {"edit_id": "e", "action": action, "folder": folder, "item": item, "properties": sorted(properties.items())}
        assert plan.resubmissions(table("edits", [edit]), table("receipts", []), NOW).count == 1

    for known in (
        ("modify", "P2:1", "P2:3"), ("delete", "P2:1", "@again:x"), ("post", "@again:y"), ("set_folder", "P2:1"),
        ("delete_folder", "@again:y"), ("create_folder", None),
    ):  # fmt: skip
        resubmit(*known)
    resubmit("create_folder", None, parent="P2:1", name="N")
    resubmit("create_folder", None, parent="", name="N")
    for unknown in (("modify", "P2:1", "P2:4"), ("delete", "P2:1", "P2:9"), ("set_folder", "P2:7")):
        with pytest.raises(RefusedError, match=r"Cannot resubmit edit .*: P2:[479] was unknown to P1 at the restore point"):
            resubmit(*unknown)
    with pytest.raises(RefusedError, match="P2:7 was unknown to P1 at the restore point"):
        resubmit("create_folder", None, parent="P2:7")
