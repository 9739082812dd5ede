"""Tests of cascading deletions and the depth limit within one round."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import TYPE_CHECKING, Any

import pytest

from pfspark.model.constants import Action
from pfspark.model.intermediate_schemas import INTERMEDIATE_SCHEMAS
from pfspark.rules import placement
from pfspark.spark.data.conversion import arrow, input_schema, local_frame, struct
from pfspark.spark.data.relation import Relation
from pfspark.spark.graph.dag import source
from tests.rules.test_folder_edits import Edit, create, delete, resolved, update, view_rows
from tests.support.frames import collected, frame_of

if TYPE_CHECKING:
    from pyspark.sql import DataFrame, SparkSession

Row = dict[str, Any]


def run_placement(resolved_edits: DataFrame, folders: DataFrame, deep_stores: DataFrame | None = None) -> dict[str, list[Row]]:
    """Run the placement graph on resolved edits as a round does. `deep_stores` overrides the computed estimate."""
    edits, trees = source("edits"), source("hierarchy")
    deleting = placement.deletions(edits)
    deep = placement.deep_stores(placement.placements(edits), folders=trees) if deep_stores is None else source("reaching")
    branches = placement.branches(edits, deletions=deleting, folders=trees, deep_stores=deep)
    applied = placement.apply_edits(edits, deletions=deleting, folders=trees, deep_stores=deep, branches=branches)
    outputs = {
        "deleted": placement.deleted_folders(applied, branches=branches),
        "deep": placement.too_deep(applied),
        "reaching": deep,
    }
    frames = {"edits": resolved_edits, "hierarchy": folders} | ({} if deep_stores is None else {"reaching": deep_stores})
    spark = resolved_edits.sparkSession
    inputs = {
        name: Relation(lambda _, frame=frame: frame, frame.toArrow(), schema=frame.schema) for name, frame in frames.items()
    }
    return {name: rows.to_pylist() for name, rows in collected(spark, outputs, inputs).items()}


def test_placements_and_deletions_select_their_edits(spark: SparkSession) -> None:
    edits = resolved(spark, {"o": [create("@before"), update("A", description="x"), update("A", parent="@1"), delete("A")]})
    placed, deleted = ({row["position"] for row in pick(edits).collect()} for pick in (placement.placements, placement.deletions))
    assert (placed, deleted) == ({1, 3}, {4})


CASCADES: dict[
    str, tuple[list[Edit], set[tuple[str, int]]]
] = {  # edits, and each deleted folder with the position of its deletion
    "whole subtree": ([delete("A")], {("A", 1), ("A1", 1), ("A2", 1)}),
    "not ancestors": ([delete("A2")], {("A2", 1)}),
    "not siblings": ([delete("B")], {("B", 1)}),
    "each once": ([delete("A1"), delete("A")], {("A1", 1), ("A2", 1), ("A", 2)}),
    "not again": ([delete("A"), delete("A1")], {("A", 1), ("A1", 1), ("A2", 1)}),
    "folder moved in": ([update("B", parent="A2"), delete("A1")], {("A1", 2), ("A2", 2), ("B", 2)}),
    "folder moved out": ([update("A2", parent="B"), delete("A")], {("A", 2), ("A1", 2)}),
    "folders created earlier": ([create("A2"), create("@1"), delete("A2")], {("A2", 3), ("@1", 3), ("@2", 3)}),
    "folder created later": ([delete("A"), create("A")], {("A", 1), ("A1", 1), ("A2", 1)}),
    "already deleted": ([delete("DEAD")], set()),
    "nothing is deleted": ([update("A", parent="B")], set()),
}


@pytest.mark.rule("R12", "R140")
def test_deletion_cascades_to_the_subtree_at_its_position(spark: SparkSession) -> None:
    edits = resolved(spark, {org: case for org, (case, _) in CASCADES.items()})
    folders = Relation.of(view_rows("hierarchy", [*CASCADES]), input_schema("hierarchy")).frame(spark)
    found: dict[str, set[tuple[str, int]]] = {org: set() for org in CASCADES}
    for row in run_placement(edits, folders)["deleted"]:
        assert (row["folder"], row["deleted_position"]) not in found[row["org"]], "duplicate row"
        found[row["org"]].add((row["folder"], row["deleted_position"]))
    assert found == {org: expected for org, (_, expected) in CASCADES.items()}


Moves = list[tuple[str, str, str]]
"""Edits in order: action, target, parent."""
DEEP = [("T", ""), *((f"T{level}", f"T{level - 1}" if level > 2 else "T") for level in range(2, 31))]
"""A tree of thirty levels."""
MOVES: dict[str, tuple[Moves, list[int]]] = {  # edits in order, and the positions of those that are too deep
    "at the limit": ([("create_folder", "@a", "T30"), ("create_folder", "@b", "@a")], []),
    "one deeper": ([("create_folder", "@a", "T30"), ("create_folder", "@b", "@a"), ("create_folder", "@c", "@b")], [3]),
    "child of a refused folder": (
        [*(("create_folder", f"@{name}", above) for name, above in (("a", "T30"), ("b", "@a"), ("c", "@b"), ("d", "@c")))],
        [3],
    ),
    "moved subtree counts": ([("create_folder", "@a", ""), ("create_folder", "@b", "@a"), ("set_folder", "T", "@b"),
                                 ("create_folder", "@c", "T30"), ("set_folder", "@a", "")], [4]),
    "moved up first": ([("set_folder", "T2", ""), ("create_folder", "@a", ""), ("create_folder", "@b", "@a"),
                            ("set_folder", "T2", "@b"), ("create_folder", "@c", "T30"), ("create_folder", "@d", "@c")], [6]),
    "deleted folders do not count": ([("delete_folder", "T20", ""), ("create_folder", "@a", ""), ("create_folder", "@b", "@a"),
                                       ("create_folder", "@c", "@b"), ("set_folder", "T", "@c")], []),
    "below itself": ([("set_folder", "T", "T30")], [1]),
}  # fmt: skip


def make_edits(spark: SparkSession, cases: Mapping[str, Moves]) -> DataFrame:
    """Build the resolved edits of each case at P1, in its own organization."""
    schema = struct(INTERMEDIATE_SCHEMAS["resolved_folders"].ddl)
    rows = [
        {"org": org, "store": "P1", "position": nth, "action": action, "target": target, "parent": parent}
        | {"properties": [("parent", parent)] if action != Action.DELETE_FOLDER else []}
        for org, moves in cases.items()
        for nth, (action, target, parent) in enumerate(moves, 1)
    ]
    return local_frame(spark, arrow(schema, rows), schema)


def deep_trees(spark: SparkSession, orgs: Iterable[str]) -> DataFrame:
    return frame_of(spark, [(org, "P1", *each, False) for org in orgs for each in DEEP], input_schema("hierarchy"))


def levels(first: int, last: int, since: int) -> set[tuple[str, int]]:
    """Return the levels `first` to `last` of the deep tree, as deleted by the edit at `since`."""
    return {(f"T{level}", since) for level in range(first, last + 1)}


BRANCHES: dict[str, tuple[Moves, set[tuple[str, int]]]] = {  # edits, and each deleted folder with the position of its deletion
    "subtree": ([("delete_folder", "T5", "")], levels(5, 30, 1)),
    "descendant deleted first": (
        [("delete_folder", "T20", ""), ("delete_folder", "T5", "")],
        levels(20, 30, 1) | levels(5, 19, 2),
    ),
    "moved subtree survives": ([("set_folder", "T10", ""), ("delete_folder", "T5", "")], levels(5, 9, 2)),
    "moved subtree deleted later": (
        [("set_folder", "T10", ""), ("create_folder", "@a", "T20"), ("delete_folder", "T5", ""), ("delete_folder", "T15", "")],
        levels(5, 9, 3) | levels(15, 30, 4) | {("@a", 4)},
    ),
    "invalid move has no effect": (
        [("set_folder", "T10", "X"), ("delete_folder", "T5", ""), ("set_folder", "T20", "")],
        levels(5, 30, 2),
    ),
}


@pytest.mark.rule("R12", "R140")
def test_untracked_folders_follow_their_branch_root(spark: SparkSession) -> None:
    edits = make_edits(spark, {org: moves for org, (moves, _) in BRANCHES.items()})
    rows = run_placement(edits, deep_trees(spark, BRANCHES))
    assert not rows["reaching"]
    deleted = {
        org: {(row["folder"], row["deleted_position"]) for row in rows["deleted"] if row["org"] == org} for org in BRANCHES
    }
    assert deleted == {org: expected for org, (_, expected) in BRANCHES.items()}


@pytest.mark.rule("R140")
def test_edits_beyond_the_depth_limit_are_refused(spark: SparkSession) -> None:
    """Each edit is checked against the tree that the preceding edits leave."""
    edits = make_edits(spark, {org: moves for org, (moves, _) in MOVES.items()})
    folders = deep_trees(spark, MOVES)
    assert {row["org"] for row in run_placement(edits, folders)["reaching"]} == {*MOVES} - {"at the limit"}
    all_stores = frame_of(spark, [(org, "P1") for org in MOVES], "org string, store string")
    deep: dict[str, list[int]] = {org: [] for org in MOVES}
    for row in run_placement(edits, folders, all_stores)["deep"]:
        deep[row["org"]].append(row["position"])
    assert deep == {org: refused for org, (_, refused) in MOVES.items()}
    shallow = folders.where("folder in ('T', 'T2', 'T3')")
    assert not run_placement(edits.where("target = '@a'"), shallow)["reaching"]
