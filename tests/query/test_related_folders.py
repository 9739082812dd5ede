"""A selection of related folders validates edits and resolves paths like the whole hierarchy."""

from __future__ import annotations

import random
from collections.abc import Callable
from datetime import UTC, datetime
from typing import Any

import pyarrow as pa
import pytest
from pyspark.sql import SparkSession

from pfspark.errors import RefusedError
from pfspark.lake.editing.edits import validate_edit
from pfspark.model.constants import HIERARCHY_ACTIONS, Action
from pfspark.query.folders import folder_refs
from pfspark.query.folders.folder_names import FolderNames
from pfspark.query.folders.related_folders import RelatedFolders
from pfspark.query.folders.store_view import StoreView
from pfspark.query.lookup import Lookup
from pfspark.replication.state import ReplicationState
from pfspark.spark.data import limits
from pfspark.spark.data.conversion import rows_of
from pfspark.spark.data.relation import Relation
from tests.support.selection import only

STORE = {"org": "main", "store": "P1"}
NAMES = ("a", "b", "c", "a/b")
CREATE_EDIT = {**STORE, "edit_id": "first", "action": "create_folder", "folder": None, "properties": [("name", "a")]}
ACTIONS = ("post", *map(str, HIERARCHY_ACTIONS))


def without_spark(tables: dict[str, pa.Table]) -> Lookup:
    return Lookup(ReplicationState(lambda: pytest.fail("A lookup in cached tables started Spark."), tables))


def whole_view(lookup: Lookup) -> StoreView:
    return StoreView(RelatedFolders(lookup, "main", "P1").whole(), "P1")


def random_state(rng: random.Random) -> dict[str, pa.Table]:
    """Generate nested folders with few distinct names, some in cycles or under unknown parents, and pending edits."""
    ids = [f"P1:{number}" for number in range(1, rng.randint(1, 8))]
    rows: dict[str, list[dict[str, Any]]] = {
        name: [] for name in ("folder_properties", "hierarchy", "replica_lists", "replicas", "edits")
    }
    for folder in ids:
        at = {**STORE, "folder": folder}
        properties = {"name": rng.choice(NAMES), "parent": rng.choice(["", "", *ids, "P9:9"]), "note": "n"}
        left_out = rng.choice(["name", "parent", *["nothing"] * 8])
        rows["folder_properties"] += [
            {**at, "property": name, "value": value} for name, value in properties.items() if name != left_out
        ]
        rows["hierarchy"].append({**at, "parent": properties["parent"], "dead": rng.random() < 0.1})
        rows["replica_lists"] += [{**at, "peer": peer, "listing": rng.choice(["listed", "removed"])} for peer in ("P1", "P2")]
        rows["replicas"].append({**at, "life": 1, "standing": rng.choice(["active", "erased"])})
    for number in range(rng.randint(0, 4)):
        rows["edits"].append({**random_edit(rng, [*ids, *(f"@e{each}" for each in range(4))]), "edit_id": f"e{number}"})
    elsewhere = {name: [{**row, "store": "P2", "dead": True, "value": "a"} for row in some] for name, some in rows.items()}
    return {name: rows_of(name, [*elsewhere[name], *some]) for name, some in rows.items()}


def random_edit(rng: random.Random, folders: list[str]) -> dict[str, Any]:
    action = rng.choice(ACTIONS)
    candidates = {
        "name": rng.choice(NAMES),
        "parent": rng.choice(["", *folders]),
        "replica:P1": "removed",
        "replica:P2": "listed",
    }
    properties = {
        name: value for name, value in candidates.items() if rng.random() < 0.4 or (action == "create_folder" and name == "name")
    }
    at = None if rng.random() < 0.1 else datetime(2026, 1, 5, rng.randint(0, 2), tzinfo=UTC)
    return {
        **STORE, "edit_id": "new", "at": at, "place": rng.choice([None, 1, 2]), "action": action,
        "folder": None if action == Action.CREATE_FOLDER else rng.choice(folders), "properties": [*properties.items()],
    }  # fmt: skip


def refusal(validate: Callable[[], object]) -> str:
    try:
        validate()
    except RefusedError as error:
        return str(error)
    return ""


@pytest.mark.integration
@pytest.mark.parametrize("seed", only(0, among=range(2)))
def test_selection_agrees_with_whole_hierarchy(seed: int) -> None:
    rng = random.Random(seed)
    refused, found = 0, 0
    for _ in range(100):
        lookup = without_spark(random_state(rng))
        edit = random_edit(rng, [*lookup.table("hierarchy")["folder"].unique().to_pylist(), "@e0", "@e1"])
        before = refusal(lambda: whole_view(lookup).validate(edit, "/F"))  # noqa: B023
        assert refusal(lambda: validate_edit(lookup, edit, "/F", lambda: "")) == before  # noqa: B023
        paths = folder_refs.all_paths(lookup, "main", "P1")
        for path in {*paths, "/a", "/b/a", "/a/b/c", "/c/c", "/d", "/"}:
            assert [*folder_refs.folders_at_path(lookup, "main", "P1", path)] == paths.get(path, [])
        refused, found = refused + bool(before), found + sum(map(len, paths.values()))
    assert refused > 30 and found > 200


@pytest.mark.integration
@pytest.mark.parametrize("seed", only(0, among=range(2)))
def test_descendants_agree_with_ancestors(seed: int) -> None:
    """This holds after creations, moves, renames and deletions, even with cycles. So does the lookup by name."""
    rng = random.Random(seed)
    moved = 0
    for _ in range(100):
        view = whole_view(without_spark(random_state(rng)))
        for nth in range(5):
            view.apply_edit({**random_edit(rng, [*view.folders]), "edit_id": f"more {nth // 2}"} if view.folders else CREATE_EDIT)
        chains = {each: view.ancestors(each) for each in view.folders}
        for each, folder in view.folders.items():
            assert view.descendants(each) == {one: chain.index(each) for one, chain in chains.items() if each in chain}
            same_name = {one for one, other in view.folders.items() if (other.parent, other.name) == (folder.parent, folder.name)}
            assert view.named(folder.parent, folder.name).keys() == same_name
        moved += any(len(chain) > 2 for chain in chains.values())
    assert moved > 30


def test_selection_is_small_in_large_hierarchy() -> None:
    many = range(1, 10_001)
    tree = [
        {**STORE, "folder": f"P1:{number}", "property": name, "value": value}
        for number in many for name, value in (("name", f"of {number}"), ("parent", f"P1:{number // 10}" if number > 9 else ""))
    ]  # fmt: skip
    tables = {
        name: rows_of(name, [{**STORE, "folder": f"P1:{number}", "dead": False} for number in many])
        for name in ("hierarchy", "replica_lists", "replicas")
    }
    tables |= {"folder_properties": rows_of("folder_properties", tree), "edits": rows_of("edits", ())}
    lookup = without_spark(tables)
    related = RelatedFolders(lookup, "main", "P1")
    assert folder_refs.resolve_folder(lookup, "main", "P1", "/of 1/of 12/of 123/of 1234") == "P1:1234"
    edits = [
        ({"action": "post", "folder": "P1:1234", "properties": []}, 4),
        ({"action": "create_folder", "folder": None, "properties": [("name", "of 1235"), ("parent", "P1:123")]}, 4),
        ({"action": "set_folder", "folder": "P1:1234", "properties": [("name", "of 1235")]}, 5),
        ({"action": "set_folder", "folder": "P1:123", "properties": [("parent", "P1:5")]}, 14),  # with its descendants
    ]  # fmt: skip
    selections = [related.of_path("/of 1/of 12/of 123/of 1234"), *(related.of_edit(edit) for edit, _ in edits)]
    assert [each["hierarchy"].num_rows for each in selections] == [4, *(count for _, count in edits)]


@pytest.mark.exhaustive
def test_uncached_lookups_agree_with_cached_ones(spark: SparkSession, monkeypatch: pytest.MonkeyPatch) -> None:
    folders = {"P1:1": ("a", ""), "P1:2": ("b", "P1:1"), "P1:3": ("b", "P1:1")}
    keys = [{**STORE, "folder": folder} for folder in folders]
    child = {**CREATE_EDIT, "at": datetime(2026, 1, 5, tzinfo=UTC), "properties": [("name", "c"), ("parent", "@earlier")]}
    rows = {
        "folder_properties": [
            {**key, "property": name, "value": value}
            for key in keys
            for name, value in zip(("name", "parent"), folders[key["folder"]], strict=True)
        ],
        "hierarchy": [{**key, "dead": False} for key in keys],
        "replica_lists": [{**key, "peer": "P1", "listing": "listed"} for key in keys],
        "edits": [child],
        "changes": [{"org": "main", "edit_id": "earlier", "object": "P1:1", "at": child["at"]}],
    }
    for cached in (100, 0):
        monkeypatch.setenv(limits.CACHE_VARIABLE, str(cached))
        state = ReplicationState(spark, rows)
        assert (state.relation("folder_properties").rows is not None) == bool(cached)
        assert folder_refs.resolve_folder(state, "main", "P1", "/a/c") == "@first"
        assert FolderNames(state, "main").json_fields("P1", "P1:2") == {"folder": "/a/b", "id": "P1:2"}


@pytest.mark.exhaustive
def test_lookup_streams_more_rows_than_one_collect(spark: SparkSession) -> None:
    rows = Relation.lazy(spark.range(limits.MAX_ROWS + 1).selectExpr("string(id) as folder"))
    assert Lookup(ReplicationState(spark)).values(rows, "folder") == set(map(str, range(limits.MAX_ROWS + 1)))
