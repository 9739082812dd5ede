"""Item lookup and edits without a change number, with and without the driver's cache."""

from __future__ import annotations

from datetime import UTC, datetime

import pytest
from pyspark.sql import SparkSession

from pfspark.query.explain import subjects
from pfspark.replication.state import SCHEMAS, ReplicationState
from pfspark.spark.data import limits
from pfspark.spark.data.relation import Relation

pytestmark = pytest.mark.exhaustive

NOW = datetime(2026, 1, 5, tzinfo=UTC)
FOLDER = {"org": "main", "folder": "A:1", "at": NOW}


@pytest.fixture(params=[limits.MAX_ROWS, 0])
def state(request: pytest.FixtureRequest, spark: SparkSession, monkeypatch: pytest.MonkeyPatch) -> ReplicationState:
    monkeypatch.setenv(limits.CACHE_VARIABLE, str(request.param))
    versions = [(1, "A:1", "offer"), (2, "A:1", None), (3, "A:3", "A:7")]
    changes = [
        {**FOLDER, "origin": "A", "cn": cn, "object": item, "name": name, "edit_id": f"e{cn}"} for cn, item, name in versions
    ]
    return ReplicationState(spark, {"changes": [*changes, {**changes[0], "folder": "1-1", "edit_id": "mkdir"}]})


def test_item_is_found_by_name_edit_and_number(state: ReplicationState) -> None:
    items = {"A": "offer", "B": "@e2", "C": "A:7", "D": "@mkdir"}
    questions = subjects.relation(("main", store, "A:1", item) for store, item in items.items())
    found = state.evaluator.records(subjects.item_ranges(questions.node, changes=state.node("changes")), ["store", "cn_min"])
    assert [(row["store"], row["cn_min"], row["cn_max"]) for row in found] == [("A", 1, 2), ("B", 1, 2), ("C", 3, 3), ("C", 7, 7)]


def test_refused_edit_is_reported_once_in_its_resolved_folder(state: ReplicationState) -> None:
    edit = {**FOLDER, "folder": "@mkdir", "store": "B", "edit_id": "e9", "name": "stray"}
    edits = Relation.of([edit, edit, {**edit, "edit_id": "accepted"}], SCHEMAS["edits"])
    refusals = Relation.of([{**edit, "reason": "no_replica_here"}], "org string, edit_id string, reason string, at timestamp")
    questions = subjects.relation([("main", "A", "A:1", "stray"), ("main", "A", "A:2", "stray")]).node
    refused = subjects.refused_edits(edits.node, refusals=refusals.node, questions=questions)
    matching = subjects.matching_edits(subjects.resolve_folder_refs(refused, changes=state.node("changes")), questions=questions)
    [row] = state.evaluator.collect(subjects.distinct_edits(matching)).to_pylist()
    assert (row["store"], row["folder"], row["edit_store"], row["reason"]) == ("A", "A:1", "B", "no_replica_here")
