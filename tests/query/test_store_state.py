"""Queries for the state of each store."""

from __future__ import annotations

import random
from typing import Any

import pytest
from pyspark.sql import SparkSession

from pfspark.cntext import label
from pfspark.query.folders.folder_names import FolderNames
from pfspark.query.folders.paths import folder_paths
from pfspark.query.state import store_state
from pfspark.replication.state import ReplicationState
from tests.query.test_item_lookup import change, replica, span

pytestmark = pytest.mark.exhaustive

ORG = "main"


def summaries(state: ReplicationState) -> dict[str, Any]:
    return {row["org"]: row for row in state.evaluator.collect(store_state.summary(state)).to_pylist()}


@pytest.mark.parametrize(
    ("parents", "paths"),
    [
        ({"A": "", "B": "A", "C": "B"}, ["/A", "/A/B", "/A/B/C"]),
        ({"A": "B", "B": "A", "C": "B"}, ["/A", "/B", "/C"]),  # moved into each other at two stores
        ({"A": "A"}, ["/A"]),
        ({"B": "A", "C": "B"}, ["/B", "/C"]),  # A has not been received yet
    ],
)
def test_folder_that_cannot_reach_root_is_shown_at_top_level(
    spark: SparkSession, parents: dict[str, str], paths: list[str]
) -> None:
    tree = [
        {"org": ORG, "store": "PFS1", "folder": folder, "property": name, "value": value}
        for folder, parent in parents.items() for name, value in (("name", folder), ("parent", parent))
    ]  # fmt: skip
    state = ReplicationState(spark, {"folder_properties": tree})
    assert [row["path"] for row in state.evaluator.records(folder_paths(state), ["folder"])] == paths
    assert [FolderNames(state, ORG).path("PFS1", folder) for folder in parents] == paths


@pytest.mark.parametrize("retired", [False, True])
def test_retired_store_has_no_hierarchy_replica(spark: SparkSession, retired: bool) -> None:
    """It receives no more folders and does not block convergence, but keeps its content replicas."""
    tree = [
        {"org": ORG, "store": store, "folder": folder, "property": "name", "value": folder}
        for store, folder in (("PFS1", "A"), ("PFS1", "B"), ("PFS2", "A"))
    ]
    replicas = [
        {"org": ORG, "store": store, "folder": folder, "life": 1, "standing": "active"}
        for store, folder in (("PFS1", "1-1"), ("PFS2", "1-1"), ("PFS2", "A"))
    ]
    stores = [{"org": ORG, "store": "PFS1", "retired": False}, {"org": ORG, "store": "PFS2", "retired": retired}]
    tables = {"folder_properties": tree, "replicas": replicas, "stores": stores}
    state = ReplicationState(spark, tables)
    assert summaries(state)[ORG]["converged"] == retired
    present = {(row["store"], row["folder"]) for row in state.evaluator.collect(store_state.replicas(state)).to_pylist()}
    assert present == {("PFS1", "1-1"), ("PFS2", "A"), *([] if retired else [("PFS2", "1-1")])}


def test_replicas_are_compared_as_sets(spark: SparkSession) -> None:
    """Neither the way a set is split into ranges nor the rows about other replicas matter."""
    rng = random.Random(5)
    replicas, ranges, expected = [], [], {}
    for org in map(str, range(100)):
        usual = rng.choice([[(1, 3)], [(1, 1), (2, 3)], [(1, 2)]])
        expected[org] = True
        for folder in ("1-1", "PFS1:1", "PFS1:2"):
            highest = set()
            for store in rng.sample(["PFS1", "PFS2", "PFS3"], rng.randint(2, 3)):
                life, spans = rng.choice([1, 2]), usual if rng.random() < 0.8 else [(1, 3)]
                replicas.append(replica(org, store, life, folder=folder))
                ranges += [span(org, store, label(store, life), "applied", "PFS1", *bounds, folder) for bounds in spans]
                ranges.append(span(org, store, "PFS9", "applied", "PFS1", 1, rng.randint(1, 9), folder))
                highest.add(spans[-1][1])
            expected[org] &= len(highest) == 1
    found = summaries(ReplicationState(spark, {"replicas": replicas, "state": ranges}))
    for name in ("equal", "converged"):
        assert {org: row[name] for org, row in found.items()} == expected
    assert 10 < sum(expected.values()) < 90


@pytest.mark.parametrize(("expired", "converged"), [(1, True), (2, False)])
def test_equal_replicas_converge_only_with_equal_winners(spark: SparkSession, expired: int, converged: bool) -> None:
    stores = "PFS1", "PFS2"
    applied = [span(ORG, store, store, "applied", "PFS1", 1, 2) for store in stores]
    rows = {
        "changes": [
            change(ORG, "PFS1", 1, "PFS1:1", "post", None),
            change(ORG, "PFS1", 2, "PFS1:1", "modify", None, [("PFS1", 1)]),
        ],
        "replicas": [replica(ORG, store) for store in stores],
        "state": [*applied, span(ORG, "PFS2", "PFS2", "empty", "PFS1", expired, expired)],
    }
    summary = summaries(ReplicationState(spark, rows))[ORG]
    assert (summary["equal"], summary["converged"]) == (True, converged)


def test_pending_edit_references_resolve_to_existing_ids(spark: SparkSession) -> None:
    created = {**change(ORG, "PFS1", 1, "PFS1:1", "create_folder", None), "edit_id": "a"}
    edit = {"org": ORG, "edit_id": "c", "folder": "@a", "item": "@b", "properties": {"parent": "@a", "name": "@a"}}
    state = ReplicationState(spark, {"changes": [created], "edits": [edit]})
    [row] = state.evaluator.collect(store_state.pending_edits(state)).to_pylist()
    assert (row["folder"], row["item"], dict(row["properties"])) == ("PFS1:1", "@b", {"parent": "PFS1:1", "name": "@a"})
