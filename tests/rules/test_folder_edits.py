"""Tests of the validation and numbering of folder edits, and of the resulting changes."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from datetime import UTC, datetime, timedelta
from typing import TYPE_CHECKING, Any

import pytest

from pfspark.model.constants import MAX_FOLDER_DEPTH, Action, Listing, Reason
from pfspark.model.intermediate_schemas import INTERMEDIATE_SCHEMAS
from pfspark.rules import folder_edits, placement
from pfspark.spark.data.conversion import arrow, input_schema, local_frame, struct
from pfspark.spark.data.relation import Relation
from pfspark.spark.graph.dag import source
from tests.support.frames import collected, frame_of

if TYPE_CHECKING:
    from pyspark.sql import DataFrame, SparkSession

NOW = datetime(2026, 1, 5, 12, tzinfo=UTC)
MICRO = timedelta(microseconds=1)
Edit = Mapping[str, Any]
"""The columns of one edit."""


def create(parent: str = "", **more: str) -> Edit:
    return {"action": "create_folder", "properties": {"name": "new", "parent": parent, **with_replica_prefix(more)}}


def update(folder: str, **more: str) -> Edit:
    return {"action": "set_folder", "folder": folder, "properties": with_replica_prefix(more)}


def delete(folder: str) -> Edit:
    return {"action": "delete_folder", "folder": folder, "properties": {}}


def announce(folder: str, listing: Listing = Listing.GONE) -> Edit:
    """Return the automatic edit by which P1 announces the removal of its own replica."""
    return {**update(folder, P1=listing), "caused_at": NOW - timedelta(hours=1)}


def with_replica_prefix(values: Mapping[str, str]) -> dict[str, str]:
    """Return folder properties. Names such as `P1` become replica list entries."""
    return {f"replica:{name}" if name[1:].isdigit() else name: value for name, value in values.items()}


def edits(spark: SparkSession, cases: Mapping[str, Sequence[Edit]]) -> DataFrame:
    """Build the edits of each case in its own organization, by default at P1, with IDs and positions 1, 2, ..."""
    schema = struct(INTERMEDIATE_SCHEMAS["positioned_edits"].ddl)
    rows = [
        {"org": org, "store": "P1", "edit_id": str(nth), "position": nth, "place": nth, "at": NOW, "now": NOW, **edit}
        | {"properties": [*edit["properties"].items()]}
        for org, case in cases.items()
        for nth, edit in enumerate(case, 1)
    ]
    return local_frame(spark, arrow(schema, rows), schema)


def resolved(spark: SparkSession, cases: Mapping[str, Sequence[Edit]]) -> DataFrame:
    return folder_edits.resolve(edits(spark, cases), ids=frame_of(spark, [], struct(INTERMEDIATE_SCHEMAS["object_ids"].ddl)))


TREE = {"A": "", "A1": "A", "A2": "A1", "B": "", "L": "", "M": "", "DEAD": ""}
"""The parent of each folder in P1's tree. `DEAD` is deleted."""
CHAIN = {f"T{level}": f"T{level - 1}" if level > 1 else "" for level in range(1, MAX_FOLDER_DEPTH + 1)}
"""A chain of folders of the maximum depth."""
LISTS = {"A": ("P1", "P2"), "A1": ("P1", "P2"), "A2": ("P1",), "B": ("P1",), "L": ("P2",), "M": (), "DEAD": ("P1",)}
"""The listed stores of each folder. P1 is delete pending on `L`. Merging emptied the list of `M`, so P1 is kept."""


def view_rows(name: str, orgs: Sequence[str]) -> list[dict[str, Any]]:
    """Return P1's rows of the named view in each organization. Those whose name starts with "deep" include `CHAIN`."""
    rows: list[dict[str, Any]] = []
    for org in orgs:
        key = {"org": org, "store": "P1"}
        if name == "hierarchy":
            trees = TREE | (CHAIN if org.startswith("deep") else {})
            rows += [{**key, "folder": each, "parent": above, "dead": each == "DEAD"} for each, above in trees.items()]
        elif name == "replica_lists":
            effective = LISTS | {"M": ("P1",)}
            rows += [{**key, "folder": each, "peer": peer, "listing": "listed"} for each in LISTS for peer in effective[each]]
            rows += [{**key, "folder": "L", "peer": "P1", "listing": "removed"}]
        else:
            entries = {(each, f"replica:{peer}"): "listed" for each, peers in LISTS.items() for peer in peers}
            entries |= {("M", "replica:P1"): "removed", ("L", "replica:P1"): "removed"}
            stamp = {"at": NOW - timedelta(days=1), "origin": "P1", "cn": 1}
            rows += [
                {**key, "folder": each, "property": prop, "value": value, "stamp": stamp}
                for (each, prop), value in entries.items()
            ]
    return rows


def run_validation(spark: SparkSession, cases: Mapping[str, Sequence[Edit]]) -> dict[str, list[dict[str, Any]]]:
    """Run the validation graph as a round does, and return the validated edits of each case in order."""
    rows = {
        name: arrow(input_schema(name), view_rows(name, [*cases])) for name in ("hierarchy", "replica_lists", "folder_properties")
    }
    inputs = {name: _relation(table, input_schema(name)) for name, table in rows.items()}
    submitted, schema = edits(spark, cases), struct(INTERMEDIATE_SCHEMAS["positioned_edits"].ddl)
    inputs["edits"] = _relation(submitted.toArrow(), schema)
    inputs["names"] = _relation(
        arrow(struct(INTERMEDIATE_SCHEMAS["object_ids"].ddl), []), struct(INTERMEDIATE_SCHEMAS["object_ids"].ddl)
    )
    targets = folder_edits.resolve(source("edits"), ids=source("names"))
    folders = source("hierarchy")
    deleting, deep = placement.deletions(targets), placement.deep_stores(placement.placements(targets), folders=folders)
    branches = placement.branches(targets, deletions=deleting, folders=folders, deep_stores=deep)
    applied = placement.apply_edits(targets, deletions=deleting, folders=folders, deep_stores=deep, branches=branches)
    validated = folder_edits.validate(
        targets, folders=folders, lists=source("replica_lists"), folder_properties=source("folder_properties"),
        deleted=placement.deleted_folders(applied, branches=branches), too_deep=placement.too_deep(applied),
    )  # fmt: skip
    found = collected(spark, {"validated": validated}, inputs)["validated"].to_pylist()
    assert sorted((row["org"], row["position"]) for row in found) == sorted(
        (org, nth) for org, case in cases.items() for nth, _ in enumerate(case, 1)
    )
    return {org: sorted((row for row in found if row["org"] == org), key=lambda row: row["position"]) for org in cases}


def _relation(rows: Any, schema: Any) -> Relation:
    return Relation(lambda session: local_frame(session, rows, schema), rows, schema=schema)


Verdict = Reason | bool
"""The refusal reason or, for an accepted edit, whether P1 is on the replica list afterwards."""
ON, OFF = True, False
NO_FOLDER, GONE_FOLDER = Reason.UNKNOWN_FOLDER, Reason.FOLDER_DELETED
CASES: dict[str, list[tuple[Edit, Verdict]]] = {
    # replica lists (R14, R148)
    "add a replica": [(update("A", P3="listed"), ON)],
    "remove own replica, then the last": [(update("A", P1="removed"), OFF), (update("A", P2="removed"), Reason.LAST_REPLICA)],
    "remove peer, then the last": [(update("A", P2="removed"), ON), (update("A", P1="removed"), Reason.LAST_REPLICA)],
    "remove the last replica": [(update("B", P1="removed"), Reason.LAST_REPLICA), (update("B", description="is there"), ON)],
    "remove all at once": [(update("A", P1="removed", P2="removed"), Reason.LAST_REPLICA)],
    "add before removing": [(update("B", P2="listed"), ON), (update("B", P1="removed"), OFF)],
    "add after removing": [(update("B", P1="removed"), Reason.LAST_REPLICA), (update("B", P2="listed"), ON)],
    "add and remove in one edit": [(update("B", P2="listed", P1="removed"), OFF)],
    "remove an unlisted store": [(update("A", P3="removed"), Reason.NOT_LISTED), (update("L", P1="removed"), Reason.NOT_LISTED)],
    "remove twice": [
        (update("A", P1="removed"), OFF),
        (update("A", P1="removed"), Reason.NOT_LISTED),
        (update("A", P1="listed"), ON),
    ],
    "refused edit adds no replica": [(create("X", P1="listed"), NO_FOLDER), (update("A", P3="removed"), Reason.NOT_LISTED)],
    "kept replica is the last": [(update("M", P1="removed"), Reason.LAST_REPLICA), (update("M", description="kept"), ON)],
    "kept until another is added": [(update("M", P2="listed"), OFF), (update("M", P1="removed"), Reason.NOT_LISTED)],
    "kept replica removed explicitly": [(update("M", P2="listed", P1="removed"), OFF)],
    # automatic removal announcements
    "delete pending": [(announce("L"), OFF), (announce("L", Listing.LEAVING), OFF)],
    "not delete pending": [(announce("A"), Reason.NOT_LEAVING), (announce("M"), Reason.NOT_LEAVING)],
    "listed again": [(update("L", P1="listed"), ON), (announce("L"), Reason.NOT_LEAVING)],
    "listed again and removed again": [
        (update("L", P1="listed"), ON),
        (update("L", P1="removed"), OFF),
        (announce("L"), Reason.NOT_LEAVING),
    ],
    "another store is added": [(update("L", P3="listed"), OFF), (announce("L"), OFF)],
    # unknown and deleted folders (R12, R141)
    "invalid parent": [
        (create(), OFF),
        (create("A2", P1="listed"), ON),
        (create("X"), NO_FOLDER),
        (create("DEAD"), GONE_FOLDER),
        (update("B", parent="X"), NO_FOLDER),
        (update("B", parent="DEAD"), GONE_FOLDER),
        (update("B", parent="A"), ON),
    ],
    "unknown folder": [(update("X", description="?"), NO_FOLDER), (delete("X"), NO_FOLDER)],
    "deleted folder": [(update("DEAD", description="?"), GONE_FOLDER), (delete("DEAD"), GONE_FOLDER)],
    "created earlier": [
        (create(), OFF),
        (create("@1"), OFF),
        (update("@1", P1="listed"), ON),
        (update("B", parent="@2"), ON),
        (delete("@1"), ON),
    ],
    "parent created later": [(create("@2"), NO_FOLDER), (create(), OFF)],
    "edited before its creation": [
        (update("@2", description="?"), NO_FOLDER),
        (create(), OFF),
        (update("@2", description="!"), OFF),
    ],
    "below a refused creation": [
        (create("X"), NO_FOLDER),
        (create("@1"), NO_FOLDER),
        (create("@2"), NO_FOLDER),
        (update("@1", description="?"), NO_FOLDER),
        (update("B", parent="@3"), NO_FOLDER),
        (create(), OFF),
    ],
    "deleted before": [
        (delete("A"), ON),
        (update("A", description="?"), GONE_FOLDER),
        (delete("A1"), GONE_FOLDER),
        (create("A2"), GONE_FOLDER),
        (update("B", parent="A"), GONE_FOLDER),
        (update("B", description="!"), ON),
        (delete("A"), GONE_FOLDER),
    ],
    "deleted after": [(update("A2", description="!"), ON), (delete("A"), ON)],
    "moved away in time": [
        (update("A1", parent=""), ON),
        (delete("A"), ON),
        (update("A1", description="!"), ON),
        (create("A2"), OFF),
    ],
    "moved away too late": [(delete("A"), ON), (update("A1", parent=""), GONE_FOLDER)],
    "moved in before deletion": [(update("B", parent="A2"), ON), (delete("A"), ON), (update("B", description="?"), GONE_FOLDER)],
    "created before deletion": [(create("A2", P1="listed"), ON), (delete("A"), ON), (update("@1", description="?"), GONE_FOLDER)],
    "same name": [(create(), OFF), (create(), OFF), (update("@1", description="one"), OFF), (delete("@2"), OFF)],
    # depth (R140)
    "deep": [
        (create(f"T{MAX_FOLDER_DEPTH - 1}"), OFF),
        (create(f"T{MAX_FOLDER_DEPTH}"), Reason.TOO_DEEP),
        (create("@2"), NO_FOLDER),
    ],
}


BY_STORE = [
    update("A", description="?"),
    {**update("A", description="?"), "store": "P2"},
    {**create(), "store": "P2"},
    create("@3"),
]
SAME_ID = [{**announce("L"), "edit_id": "gone/P1/L"}, {**update("B", P1="removed"), "edit_id": "gone/P1/L"}]


@pytest.fixture(scope="module")
def verdicts(spark: SparkSession) -> dict[str, list[dict[str, Any]]]:
    cases = {case: [edit for edit, _ in steps] for case, steps in CASES.items()}
    return run_validation(spark, {**cases, "by store": BY_STORE, "same id": SAME_ID})


@pytest.mark.rule("R11", "R12", "R14", "R15", "R140", "R148", "R149")
@pytest.mark.parametrize("case", CASES)
def test_each_edit_is_validated_after_the_preceding_ones(verdicts: dict[str, list[dict[str, Any]]], case: str) -> None:
    found = [row["reason"] or row["is_listed"] for row in verdicts[case]]
    assert found == [verdict if isinstance(verdict, bool) else str(verdict) for _, verdict in CASES[case]]
    refused_on = [row["is_listed"] for row in verdicts[case] if row["reason"]]
    assert None not in refused_on  # `on` is also set for refused edits


def test_each_store_validates_against_its_own_view(verdicts: dict[str, list[dict[str, Any]]]) -> None:
    """P2 knows no folders, and P1 does not know the one that P2 creates."""
    assert [row["reason"] for row in verdicts["by store"]] == [None, NO_FOLDER, None, NO_FOLDER]


def test_edits_with_the_same_id_are_validated_separately(verdicts: dict[str, list[dict[str, Any]]]) -> None:
    """A user edit can have the same ID as an automatic edit."""
    assert [row["reason"] for row in verdicts["same id"]] == [None, Reason.LAST_REPLICA]


def test_resolve_sets_target_and_parent(spark: SparkSession) -> None:
    """A new folder is referenced by its edit until it has an ID. The parent defaults to the root."""
    cases = {"o": [create("@before"), update("A", description="x"), update("A", parent="@1"), delete("A")],
            "p": [create("@before", P1="listed")]}  # fmt: skip
    names = frame_of(spark, [("o", "before", "P2:7"), ("o", "1x", "P2:8")], "org string, edit_id string, object string")
    found = folder_edits.resolve(edits(spark, cases), ids=names)
    assert "reason" not in found.columns
    assert {(row["org"], row["position"]): (row["target"], row["parent"]) for row in found.collect()} == {
        ("o", 1): ("@1", "P2:7"), ("o", 2): ("A", ""), ("o", 3): ("A", "@1"), ("o", 4): ("A", ""), ("p", 1): ("@1", "@before"),
    }  # fmt: skip


PLACED = f"{INTERMEDIATE_SCHEMAS['resolved_folders'].ddl}, reason string, is_listed boolean"


def validated(spark: SparkSession, *overrides: Edit) -> DataFrame:
    """Build edits in the output format of `validate`, by default at P1 and at the current time."""
    common = {"org": "o", "store": "P1", "at": NOW, "now": NOW, "parent": "", "is_listed": True, "folder": "A"}
    rows = [
        {**common, "edit_id": f"e{nth}", "position": nth, "place": nth, "action": "set_folder", **each}
        for nth, each in enumerate(overrides, 1)
    ]
    for row in rows:
        row["properties"] = [*row["properties"].items()] if "properties" in row else None
        row["target"] = row.get("target", f"@{row['edit_id']}" if row["action"] == Action.CREATE_FOLDER else row["folder"])
    schema = struct(PLACED)
    return local_frame(spark, arrow(schema, rows), schema)


def numbered(spark: SparkSession, *overrides: Edit, tree: DataFrame | None = None) -> DataFrame:
    """Number the accepted edits. P1, in its second incarnation, has assigned seven numbers, and P2 none."""
    last = [("o", "P1", "1-1", "P1~2", 7), ("o", "P1", "A", "P1", 90), ("o", "P2", "1-1", "P2", 0), ("p", "P1", "1-1", "P1", 3)]
    numbers = frame_of(spark, last, struct(INTERMEDIATE_SCHEMAS["last_numbers"].ddl))
    return folder_edits.number(validated(spark, *overrides), last_numbers=numbers)


@pytest.mark.rule("R31", "R40", "R41", "R141")
def test_numbers_are_consecutive_and_identify_new_folders(spark: SparkSession) -> None:
    """Refused edits consume no number. Folders with the same name are distinct, and references resolve to their IDs."""
    new = {"action": "create_folder", "properties": {"name": "new", "parent": ""}}
    found = numbered(
        spark,
        {"position": 6, "folder": "@e3", "edit_id": "last"}, {**new, "reason": "unknown_folder"}, new, new, {"parent": "@e4"},
        {"position": -3, "edit_id": "first"}, {**new, "store": "P2", "edit_id": "p2"},
        {"org": "p", "folder": "@e3", "edit_id": "p"}, {"position": 9, "folder": "@e2", "edit_id": "of another day"},
    )  # fmt: skip
    rows = {(row["org"], row["edit_id"]): (row["label"], row["cn"], row["object"], row["parent"]) for row in found.collect()}
    assert rows == {
        ("o", "first"): ("P1~2", 8, "A", ""), ("o", "e3"): ("P1~2", 9, "P1~2:9", ""), ("o", "e4"): ("P1~2", 10, "P1~2:10", ""),
        ("o", "e5"): ("P1~2", 11, "A", "P1~2:10"), ("o", "last"): ("P1~2", 12, "P1~2:9", ""),
        ("o", "of another day"): ("P1~2", 13, "@e2", ""), ("o", "p2"): ("P2", 1, "P2:1", ""), ("p", "p"): ("P1", 4, "@e3", ""),
    }  # fmt: skip


def tree(spark: SparkSession, at: datetime, **folders: Mapping[str, str]) -> DataFrame:
    """Build P1's tree from folder properties, all stamped by P9:1 at the given time."""
    stamp = {"at": at, "origin": "P9", "cn": 1}
    rows = [{"org": "o", "store": "P1", "folder": folder, "property": name, "value": value, "stamp": stamp}
            for folder, properties in folders.items() for name, value in properties.items()]  # fmt: skip
    return Relation.of(rows, input_schema("folder_properties")).frame(spark)


def with_properties(spark: SparkSession, held: DataFrame, *overrides: Edit) -> dict[str, dict[str, Any]]:
    """Return the edits with all their properties, by edit ID."""
    found = folder_edits.with_properties(numbered(spark, *overrides), folder_properties=held).collect()
    return {row["edit_id"]: row.asDict(recursive=True) for row in found}


def stamped_values(change: Mapping[str, Any]) -> dict[str, tuple[str, str, datetime]]:
    """Map each property to its value and the change number and time of its stamp."""
    return {
        one["name"]: (one["value"], f"{one['stamp']['origin']}:{one['stamp']['cn']}", one["stamp"]["at"].replace(tzinfo=UTC))
        for one in change["all_properties"]
    }


@pytest.mark.rule("R13", "R17", "R19", "R27")
def test_a_change_carries_all_properties_of_its_folder(spark: SparkSession) -> None:
    """It has the existing properties, those of earlier edits in the round and its own, each with its stamp."""
    before = NOW - timedelta(days=1)
    held = tree(spark, before, A={"name": "Sales", "size_limit": "5", "*": "", "*replica:P2": "gone"}, B={"name": "other"})
    found = with_properties(
        spark, held,
        {"properties": {"description": "one"}}, {"properties": {"size_limit": "9", "description": "two"}},
        {"action": "delete_folder"}, {"folder": "B", "properties": {"parent": "@e5"}, "parent": "@e5", "edit_id": "moved"},
        {"action": "create_folder", "properties": {"name": "new", "parent": ""}, "edit_id": "e5"},
    )  # fmt: skip
    old = "P9:1", before
    assert stamped_values(found["e1"]) == {
        "name": ("Sales", *old), "size_limit": ("5", *old), "description": ("one", "P1~2:8", NOW),
    }  # fmt: skip
    second = "P1~2:9", NOW + MICRO
    assert stamped_values(found["e2"]) == {"name": ("Sales", *old), "size_limit": ("9", *second), "description": ("two", *second)}
    assert stamped_values(found["e3"]) == {**stamped_values(found["e2"]), "deleted": ("true", "P1~2:10", NOW + 2 * MICRO)}
    assert stamped_values(found["moved"]) == {"name": ("other", *old), "parent": ("P1~2:12", "P1~2:11", NOW)}
    assert stamped_values(found["e5"]) == {"name": ("new", "P1~2:12", NOW), "parent": ("", "P1~2:12", NOW)}
    assert "properties" not in found["e1"] and found["e2"]["made_at"].replace(tzinfo=UTC) == NOW + MICRO


def test_new_stamp_is_later_than_existing_stamps(spark: SparkSession) -> None:
    """The last edit wins even if the clock moved back. An automatic edit is stamped after its decision."""
    ahead, decided = NOW + timedelta(days=1), NOW - timedelta(hours=2)
    held = tree(spark, ahead, A={"name": "Sales"})
    automatic = {"position": -5, "edit_id": "itself", "caused_at": decided, "properties": {"replica:P1": "gone"}}
    found = with_properties(
        spark, held, {"edit_id": "back"}, {"edit_id": "next"}, {**update("B", description="x"), "edit_id": "beside"}, automatic
    )
    times = {name: row["made_at"].replace(tzinfo=UTC) for name, row in found.items()}
    assert times == {"back": ahead + MICRO, "next": ahead + 2 * MICRO, "beside": NOW, "itself": decided + MICRO}
    assert stamped_values(found["itself"]) == {
        "name": ("Sales", "P9:1", ahead), "replica:P1": ("gone", "P1~2:8", decided + MICRO),
    }  # fmt: skip
    assert stamped_values(found["back"]) == stamped_values(found["itself"])


def test_accepted_edits_become_hierarchy_changes(spark: SparkSession) -> None:
    """An automatic edit's change has no edit ID. Outcomes include refused edits; membership does not."""
    refused = {"reason": "last_replica", "edit_id": "refused"}
    automatic = {"caused_at": NOW, "edit_id": "itself", "is_listed": False, "properties": {"replica:P1": "gone"}}
    overrides = [{"properties": {"description": "é"}}, refused, automatic]
    recorded = folder_edits.with_properties(numbered(spark, *overrides), folder_properties=tree(spark, NOW))
    verdicts = folder_edits.outcomes(recorded, validated(spark, *overrides).where("reason is not null"))
    rows = verdicts.select(*verdicts.columns).toArrow()
    outcomes = local_frame(spark, rows, verdicts.schema)
    assert {(row["edit_id"], row["reason"], row["object"], row["cn"], row["target"]) for row in rows.to_pylist()} == {
        ("e1", None, "A", 8, None), ("itself", None, "A", 9, None), ("refused", "last_replica", None, None, "A"),
    }  # fmt: skip
    membership = {(row["folder"], row["position"], row["is_listed"]) for row in folder_edits.membership(outcomes).collect()}
    assert membership == {("A", 1, True), ("A", 3, False)}
    changes = {row["cn"]: row for row in folder_edits.as_changes(outcomes).toArrow().to_pylist()}
    assert {cn: (row["folder"], row["origin"], row["object"], row["edit_id"], row["store"]) for cn, row in changes.items()} == {
        8: ("1-1", "P1~2", "A", "e1", "P1"), 9: ("1-1", "P1~2", "A", None, "P1"),
    }  # fmt: skip
    assert changes[8]["size"] == len('{"description":"é"}'.encode()) and changes[8]["predecessors"] == []
    assert (changes[8]["made_at"], changes[8]["at"]) == (NOW, NOW) and changes[8]["properties"][0]["value"] == "é"
    assert changes[8].keys() == {each.name for each in INTERMEDIATE_SCHEMAS["new_changes"].columns}
