"""The differences between two states, as users see them."""

from __future__ import annotations

from datetime import UTC, datetime

import pytest
from pyspark.sql import SparkSession

from pfspark.model.constants import STORE_GENERATED, WHOLE_OBJECT
from pfspark.query.folders.paths import folder_paths
from pfspark.query.json_records import of_row
from pfspark.query.state import diff
from pfspark.replication.state import ReplicationState, times
from pfspark.spark.data.conversion import rows_of
from pfspark.spark.data.relation import Relation
from pfspark.spark.execution.evaluator import Evaluator

pytestmark = pytest.mark.exhaustive


def test_merge_bookkeeping_is_not_a_difference(spark: SparkSession) -> None:
    """The tree stores the bookkeeping of whole-object merges as properties, but no user set them."""
    properties = {WHOLE_OBJECT: STORE_GENERATED, f"{WHOLE_OBJECT}description": "before", "description": "after"}
    replica = {"org": "o", "store": "A", "folder": "A:1"}
    tree = rows_of("folder_properties", [{**replica, "property": name, "value": value} for name, value in properties.items()])
    before, after = ReplicationState(spark), ReplicationState(spark, {"folder_properties": tree})
    for changed, value in ((diff.changed(before, after), (None, "after")), (diff.changed(after, before), ("after", None))):
        assert [
            (row["what"], row["name"], row["before"], row["after"]) for row in after.evaluator.records(changed, ["name"])
        ] == [("tree", "description", *value)]


def test_folders_with_same_path_are_distinguished_by_id(spark: SparkSession) -> None:
    """A folder was deleted and replaced. A store with only one of them shows no ID, and the current path is preferred."""

    def state_of(*folders: tuple[str, str, str]) -> ReplicationState:
        tree = [
            {"org": "main", "store": store, "folder": folder, "property": key, "value": value}
            for store, folder, name in folders
            for key, value in (("name", name), ("parent", ""))
        ]
        return ReplicationState(spark, {"folder_properties": tree})

    def labels(keys, states):
        rows = Relation.of(({"org": org, "store": store, "folder": folder} for org, store, folder in keys), diff.DIFFERENCES)
        later, earlier = map(folder_paths, states)
        at = times({"main": datetime(2026, 1, 5, tzinfo=UTC)})
        described = diff.describe(rows.node, paths=later, earlier_paths=earlier, times=at.node)
        return {
            (row["org"], row["store"], row["folder_id"]): {
                key: value for key, value in of_row("diff", row).items() if key in ("folder", "id")
            }
            for row in Evaluator(spark).records(described, diff.SORT)
        }

    then = state_of(("A", "A:1", "F"), ("A", "A:2", "G"), ("B", "A:1", "F"))
    now = state_of(("A", "A:1", "F"), ("A", "A:2", "H"), ("A", "A:3", "F"), ("B", "A:3", "F"))
    replicas = [("main", "A", "A:1"), ("main", "A", "A:2"), ("main", "A", "A:3"), ("main", "B", "A:3")]
    assert labels(replicas, (now, then)) == {
        ("main", "A", "A:1"): {"folder": "/F", "id": "A:1"},
        ("main", "A", "A:2"): {"folder": "/H"},
        ("main", "A", "A:3"): {"folder": "/F", "id": "A:3"},
        ("main", "B", "A:3"): {"folder": "/F"},
    }
    assert labels([("main", "B", "A:1")], (now, then)) == {("main", "B", "A:1"): {"folder": "/F"}}
    assert labels(replicas[:2], (then, now))["main", "A", "A:2"] == {"folder": "/G"}
