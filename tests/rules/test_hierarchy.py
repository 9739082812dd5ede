"""Tests of merging hierarchy changes in any order."""

from __future__ import annotations

from collections.abc import Mapping
from datetime import UTC, datetime, timedelta
from itertools import pairwise, permutations
from typing import TYPE_CHECKING

import pytest
from pyspark.sql.types import StringType, StructField, StructType

from pfspark.model.constants import STORE_GENERATED, WHOLE_OBJECT
from pfspark.rules import hierarchy
from pfspark.spark.data.conversion import input_schema, schema_of
from pfspark.spark.data.relation import Relation
from pfspark.spark.execution.evaluator import Evaluator
from pfspark.spark.graph.dag import source
from tests.support.frames import by_org, collected, frame_of

if TYPE_CHECKING:
    from pyspark.sql import Row, SparkSession

ENTRY = "replica:PFS2"
CHANGES = {1: {ENTRY: (1, "removed")}, 2: {ENTRY: (2, "gone")}, 5: {ENTRY: (5, "listed")}, 6: {ENTRY: (1, "removed")}}
"""The list entries of each change, with the number of the change that set them.

Change 2 is PFS2's automatic announcement. Change 6 was made without knowing of changes 2 and 5.
"""


def stamp(number: int) -> dict[str, object]:
    return {"at": datetime(2026, 1, 5, tzinfo=UTC) + timedelta(hours=number), "origin": "PFS1", "cn": number}


def change(number: int, store: str, org: str = "o") -> dict[str, object]:
    properties = {"name": (1, "Sales"), **CHANGES[number]}
    return {
        "org": org, "store": store, "object": "PFS1:1", "origin": "PFS1", "cn": number, "action": "set_folder",
        "made_at": stamp(number)["at"], "edit_id": None if number == 2 else str(number),
        "properties": [{"name": name, "value": value, "stamp": stamp(by)} for name, (by, value) in properties.items()],
    }  # fmt: skip


ORDERS = {f"PFS{index}": order for index, order in enumerate(permutations(CHANGES), 3)}
"""Every order of the changes, each received by a different store."""


@pytest.fixture(scope="module")
def trees(spark: SparkSession) -> Mapping[str, list[Row]]:
    """Return the final trees in an organization that merges by object and in one that merges by property."""
    schema = StructType([*schema_of("changes"), StructField("store", StringType())])
    by_object = frame_of(spark, [("object",)], "org string")
    tree = frame_of(spark, [], input_schema("folder_properties"))
    for step in range(len(CHANGES)):
        rows = [change(order[step], store, merge) for merge in ("object", "property") for store, order in ORDERS.items()]
        changes = frame_of(spark, [tuple(row.get(name) for name in schema.names) for row in rows], schema)
        merged = hierarchy.merge(tree, changes, by_object=by_object)
        tree = frame_of(spark, merged.collect(), merged.schema)
    return by_org(tree)


@pytest.mark.parametrize(("merge", "entry"), [("object", "gone"), ("property", "listed")])
@pytest.mark.rule("R27")
def test_merge_is_independent_of_arrival_order(trees: Mapping[str, list[Row]], merge: str, entry: str) -> None:
    """By object, the last object wins but an announcement survives. By property, the latest value wins."""
    entries = [row for row in trees[merge] if row["property"] == ENTRY]
    assert {row["store"]: row["value"] for row in entries} == dict.fromkeys(ORDERS, entry)
    views = {
        store: {(row["property"], row["value"], row["stamp"]) for row in trees[merge] if row["store"] == store}
        for store in ORDERS
    }
    assert len(set(map(frozenset, views.values()))) == 1


@pytest.mark.rule("R26")
def test_automatic_change_wins_only_without_a_user_change(spark: SparkSession) -> None:
    """After an earlier user change arrives, only the announcement remains of the automatic change."""
    schema = StructType([*schema_of("changes"), StructField("store", StringType())])
    by_object = frame_of(spark, [("o",)], "org string")
    tree, snapshots = frame_of(spark, [], input_schema("folder_properties")), []
    for number in (2, 1):
        changes = frame_of(spark, [tuple(change(number, "PFS3").get(name) for name in schema.names)], schema)
        merged = hierarchy.merge(tree, changes, by_object=by_object)
        tree = frame_of(spark, merged.collect(), merged.schema)
        snapshots.append({row["property"]: (row["value"], row["stamp"]["cn"]) for row in tree.collect()})
    gone = {ENTRY: ("gone", 2)}
    assert snapshots == [
        {"name": ("Sales", 1), **gone, WHOLE_OBJECT: (STORE_GENERATED, 2)},
        {"name": ("Sales", 1), **gone, WHOLE_OBJECT: (None, 1)},
    ]


@pytest.mark.rule("R27")
def test_folder_named_gone_is_not_an_announcement(spark: SparkSession) -> None:
    """A later whole object overrides the name like any other property."""
    schema = StructType([*schema_of("changes"), StructField("store", StringType())])
    named = [{"name": "name", "value": "gone", "stamp": stamp(1)}]
    rows = [{**change(1, "PFS3"), "properties": named}, change(5, "PFS3")]
    changes = frame_of(spark, [tuple(row.get(name) for name in schema.names) for row in rows], schema)
    tree = frame_of(spark, [], input_schema("folder_properties"))
    merged = hierarchy.merge(tree, changes, by_object=frame_of(spark, [("o",)], "org string")).collect()
    assert {row["property"]: row["value"] for row in merged} == {"name": "Sales", ENTRY: "listed", WHOLE_OBJECT: None}


@pytest.mark.rule("R140")
def test_deletion_propagates_through_twice_the_depth_limit(spark: SparkSession) -> None:
    chain = [(str(level), "parent", str(level - 1) if level > 1 else "") for level in range(1, 65)]
    rows = [*chain, ("1", "deleted", "true"), ("beside", "parent", "")]
    tree = frame_of(spark, [("o", "P1", *row, (stamp(1)["at"], "P1", 1)) for row in rows], input_schema("folder_properties"))
    inputs = {"folder_properties": Relation(lambda _: tree, tree.toArrow(), schema=tree.schema)}
    found = collected(spark, {"hierarchy": hierarchy.folders(source("folder_properties"))}, inputs)["hierarchy"].to_pylist()
    assert {row["folder"] for row in found if row["dead"]} == {str(level) for level in range(1, 65)}
    assert [row["folder"] for row in found if not row["dead"]] == ["beside"]


@pytest.mark.rule("R140")
def test_changed_returns_updated_new_and_newly_dead_folders(spark: SparkSession) -> None:
    """Unchanged folders are left out, including one without a parent and one in another store's view."""
    schema = input_schema("hierarchy")
    unchanged = [("o", "P1", "stays", "", False), ("o", "P1", "nowhere", None, False), ("o", "P2", "told", "", False)]
    touched = ("o", "P1", "told", "", False)
    before = frame_of(spark, [*unchanged, touched, ("o", "P1", "dies", "told", False)], schema)
    after = [touched, ("o", "P1", "dies", "told", True), ("o", "P1", "new", "", False)]
    current = frame_of(spark, [*unchanged, *after], schema)
    updated = frame_of(spark, [("o", "P1", "told")] * 2 + [("o", "P1", "new")], "org string, store string, folder string")
    found = hierarchy.changed_folders(current, before=before, updated=updated).collect()
    assert sorted(map(tuple, found)) == sorted(after)


@pytest.mark.parametrize("whole", [["o"], []], ids=["object", "property"])
@pytest.mark.rule("R27")
def test_later_label_wins_a_timestamp_tie(spark: SparkSession, whole: list[str]) -> None:
    """Labels sort by store and then by incarnation number, not as strings."""
    ascending = ["PFS1", "PFS1~2", "PFS1~10", "PFS1-a", "PFS10", "PFS2"]
    schema = StructType([*schema_of("changes"), StructField("store", StringType())])
    rows = []
    for store, (earlier, later) in enumerate(pairwise(ascending)):
        for origin in (earlier, later):
            its_stamp = {**stamp(1), "origin": origin}
            overrides = {
                "properties": [{"name": "name", "value": origin, "stamp": its_stamp}],
                "origin": origin,
                "edit_id": origin,
            }
            rows.append({**change(1, str(store)), **overrides})
    changes = frame_of(spark, [tuple(row.get(name) for name in schema.names) for row in rows], schema)
    by_object = frame_of(spark, [(org,) for org in whole], "org string")
    merged = hierarchy.merge(frame_of(spark, [], input_schema("folder_properties")), changes, by_object=by_object).collect()
    names = {row["store"]: row["value"] for row in merged if row["property"] == "name"}
    assert names == {str(store): later for store, later in enumerate(ascending[1:])}


@pytest.mark.parametrize(("whole", "name"), [(False, "renamed"), (True, "original")])
def test_merged_views_follow_the_merge_policy(spark, whole, name):
    """A renames a folder, and B moves it later."""

    def row(store, property, value, minute):
        stamp = {"at": datetime(2026, 1, 5, 0, minute, tzinfo=UTC), "origin": store, "cn": 1}
        return {"org": "o", "store": store, "folder": "F", "property": property, "value": value, "stamp": stamp}

    rows = [
        row("A", "name", "renamed", 1),
        row("A", "parent", "", 0),
        row("B", "name", "original", 0),
        row("B", "parent", "P", 2),
    ]
    rows += [row("A", "*", None, 1), row("B", "*", None, 2)] if whole else []
    merged = (
        Evaluator(spark).collect(hierarchy.merged_views(Relation.of(rows, input_schema("folder_properties")).node)).to_pylist()
    )
    assert {each["property"]: each["value"] for each in merged if each["value"]} == {"name": name, "parent": "P"}
