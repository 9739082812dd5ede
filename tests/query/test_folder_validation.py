"""`StoreView` accepts and refuses the same folder edits as the rules, and predicts the same hierarchy.

Each generated case is an organization with a hierarchy and a sequence of edits at one store. One round ingests them all.
"""

from __future__ import annotations

import random
from collections import Counter
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from itertools import pairwise
from operator import itemgetter
from typing import Any

import pytest
from pyspark.sql import SparkSession

from pfspark.config.files import organization
from pfspark.config.policy import load_profile
from pfspark.config.resources import conf_folder
from pfspark.errors import RefusedError
from pfspark.lake.configuration import planning
from pfspark.model.constants import DELETED, HIERARCHY, MAX_FOLDER_DEPTH, NAME, PARENT, ROOT, Action, Listing, Reason
from pfspark.query.folders.store_view import StoreView
from pfspark.replication import pipeline
from pfspark.replication.advance import preview
from pfspark.replication.directory import clock_columns
from pfspark.replication.state import ReplicationState
from pfspark.rules import hierarchy
from pfspark.spark.data.conversion import rows_of
from tests.support.arrow_tables import arrow_state

Row = dict[str, Any]

SEED = 20260105
SMALL_CASES, DEEP_CASES, EDITS_PER_CASE = 100, 16, 8
START = datetime(2026, 1, 5, tzinfo=UTC)
STORE, PEERS, NAMES = "P1", ("P1", "P2", "P3"), "abcd"
UNKNOWN = "P3:9"
TABLES = ("folder_properties", "hierarchy", "replica_lists")
OUTPUTS = (*TABLES, "receipts", "changes")


def small_tree(rng: random.Random) -> dict[str, str]:
    """Return parents by folder. Merging can leave cycles, and a parent can arrive after its subfolder."""
    folders = [f"P2:{number}" for number in range(1, rng.randint(2, 7))]
    return {
        folder: rng.choice([*folders, UNKNOWN] if rng.random() < 0.15 else [ROOT, *folders[:index]])
        for index, folder in enumerate(folders)
    }


def deep_tree(rng: random.Random) -> dict[str, str]:
    """Return a chain that ends just below, at or above the depth limit, and a chain of three folders."""
    long, short = [f"P2:{n}" for n in range(1, MAX_FOLDER_DEPTH + rng.randint(0, 2))], [f"P3:{n}" for n in range(1, 4)]
    return {folder: parent for chain in (long, short) for folder, parent in zip(chain, [ROOT, *chain], strict=False)}


def tree_rows(rng: random.Random, parents: dict[str, str], deletable: list[str]) -> list[Row]:
    """Return the `tree` rows of a hierarchy. Some replica lists have only removals, as after concurrent ones."""
    rows = []
    for folder, parent in parents.items():
        entries = {f"replica:{peer}": rng.choice([Listing.LISTED, Listing.REMOVED]) for peer in rng.sample(PEERS, 2)}
        deletion = {DELETED: "true"} if folder in deletable and rng.random() < 0.08 else {}
        for name, value in {NAME: rng.choice(NAMES), PARENT: parent, **entries, **deletion}.items():
            stamp = {"at": START, "origin": "P2", "cn": len(rows) + 1}
            rows.append({"folder": folder, "property": name, "value": str(value), "stamp": stamp})
    return rows


def random_edits(rng: random.Random, existing: list[str], extra_moves: int) -> list[Row]:
    """Return edits in time order. Later ones also refer to the folders that earlier ones create, or fail to create."""
    folders, edits = list(existing), []
    for index in range(EDITS_PER_CASE):
        one, other = (f"replica:{peer}" for peer in rng.sample(PEERS, 2))
        name, parent = rng.choice(NAMES), rng.choice([ROOT, UNKNOWN, *folders * 3])
        action, properties = rng.choice(
            [
                *[(Action.CREATE_FOLDER, {NAME: name, PARENT: parent, one: Listing.LISTED})] * 2,
                (Action.SET_FOLDER, {NAME: name}),
                *[(Action.SET_FOLDER, {PARENT: parent})] * (2 + extra_moves),
                (Action.SET_FOLDER, {NAME: name, PARENT: parent, "note": f"note {index}"}),
                (Action.SET_FOLDER, {one: Listing.LISTED}),
                *[(Action.SET_FOLDER, {one: Listing.REMOVED})] * 2,
                (Action.SET_FOLDER, {one: Listing.REMOVED, other: rng.choice([Listing.LISTED, Listing.REMOVED])}),
                (Action.DELETE_FOLDER, {}),
            ]
        )
        folder = None if action == Action.CREATE_FOLDER else rng.choice([UNKNOWN, *folders * 5])
        edits.append(
            {"edit_id": f"e{index}", "at": START + timedelta(seconds=index), "place": index, "action": str(action)}
            | {"folder": folder, "properties": [(key, str(value)) for key, value in properties.items()]}
        )
        if action == Action.CREATE_FOLDER:
            folders.append(f"@e{index}")
    return edits


@dataclass
class Case:
    """The edits of one organization, its tables before the round, and what the round decided."""

    edits: list[Row]
    before: dict[str, list[Row]]
    updates: dict[str, list[Row]]
    reasons: dict[str, str | None]
    """The reason for refusing each edit, or None."""
    created: dict[str, str]
    """The `@EDIT_ID` of each new folder, by ID."""

    def view(self, count: int) -> StoreView:
        """Return the view of the hierarchy while the first `count` edits are pending."""
        return view_of(self.before | {"edits": self.edits[:count]})

    def view_after_round(self) -> StoreView:
        """Return the view of the hierarchy that the rules computed."""
        tables = {}
        for name, updates in self.updates.items():
            key = itemgetter("folder", "property") if name == "folder_properties" else itemgetter("folder")
            replaced = set(map(key, updates))
            tables[name] = [*(row for row in self.before[name] if key(row) not in replaced), *updates]
        return view_of(tables)


def view_of(tables: dict[str, list[Row]]) -> StoreView:
    return StoreView({name: rows_of(name, rows) for name, rows in tables.items()}, STORE)


@pytest.fixture(scope="module")
def cases(spark: SparkSession) -> dict[str, Case]:
    rng = random.Random(SEED)
    rows: dict[str, list[Row]] = {name: [] for name in ("stores", "replicas", "folder_properties", "edits")}
    orgs = [f"case{number}" for number in range(SMALL_CASES + DEEP_CASES)]
    for number, org in enumerate(orgs):
        parents = small_tree(rng) if number < SMALL_CASES else deep_tree(rng)
        editable, key = [*parents][-6:], {"org": org, "store": STORE}  # in a deep tree, three folders of each chain
        rows["stores"].append({**key, "site": "Redmond", "retired": False})
        rows["replicas"].append({**key, "folder": HIERARCHY, "life": 1, "standing": "active", "at": START})
        rows["folder_properties"] += ({**key, **row} for row in tree_rows(rng, parents, editable if number < SMALL_CASES else []))
        rows["edits"] += ({**key, **row} for row in random_edits(rng, editable, 0 if number < SMALL_CASES else 12))
    state = ReplicationState(spark, rows)
    state.replace("hierarchy", state.evaluator.run(hierarchy.folders(state.node("folder_properties"))))
    state.replace(
        "replica_lists", state.evaluator.run(hierarchy.lists(state.node("folder_properties"), folders=state.node("hierarchy")))
    )
    before = {name: arrow_state(state)[name].to_pylist() for name in TABLES}
    clock = clock_columns({"start": START, "suspended": False}, load_profile("modern", conf_folder()), START + timedelta(hours=1))
    results = preview(state, dict.fromkeys(orgs, clock), {name: getattr(pipeline.graph(), name) for name in OUTPUTS})
    outputs = {name: state.evaluator.collect(result).to_pylist() for name, result in results.items()}

    def of(org: str, table: list[Row]) -> list[Row]:
        return [row for row in table if row["org"] == org]

    return {
        org: Case(
            edits=of(org, rows["edits"]),
            before={name: of(org, table) for name, table in before.items()},
            updates={name: of(org, outputs[name]) for name in TABLES},
            reasons={row["edit_id"]: row["reason"] for row in of(org, outputs["receipts"])},
            created={
                row["object"]: f"@{row['edit_id']}"
                for row in of(org, outputs["changes"])
                if row["action"] == Action.CREATE_FOLDER
            },
        )
        for org in orgs
    }


def refusal(view: StoreView, edit: Row) -> str | None:
    try:
        view.validate(edit, "/F")
    except RefusedError as error:
        return str(error)
    return None


def path_conflict(after: StoreView, edit: Row) -> str | None:
    """Return part of the error message if an applied edit put its folder on a cycle or next to a folder of the same name."""
    target, properties = edit["folder"] or f"@{edit['edit_id']}", dict(edit["properties"])
    if target not in after.folders or not properties.keys() & {NAME, PARENT}:
        return None
    folder = after.folders[target]
    if PARENT in properties and target in after.ancestors(folder.parent):
        return "into itself"
    places = Counter((each.parent, each.name) for each in after.folders.values() if not each.dead)
    return "already exists" if places[folder.parent, folder.name] > 1 else None


@pytest.mark.exhaustive
def test_view_refuses_the_same_edits_as_the_rules(cases: dict[str, Case]) -> None:
    """In addition, it refuses new cycles and duplicate paths, which the rules must accept because merging also produces them."""
    seen: Counter[str | None] = Counter()
    disagreements = []
    for org, case in cases.items():
        views = [case.view(count) for count in range(EDITS_PER_CASE + 1)]
        for edit, (before, after) in zip(case.edits, pairwise(views), strict=True):
            reason, message = case.reasons[edit["edit_id"]], refusal(before, edit)
            conflict = None if reason else path_conflict(after, edit)
            seen[reason or conflict] += 1
            if not (conflict in (message or "") if conflict else bool(message) == bool(reason)):
                disagreements.append((org, edit["edit_id"], edit["folder"], edit["properties"], reason, message))
    assert disagreements == []
    reasons = (Reason.UNKNOWN_FOLDER, Reason.FOLDER_DELETED, Reason.NOT_LISTED, Reason.LAST_REPLICA, Reason.TOO_DEEP)
    assert seen.keys() == {None, "into itself", "already exists", *reasons} and min(seen.values()) >= 5, seen


def live_folders(view: StoreView, refs: dict[str, str]) -> dict[str, object]:
    return {
        refs.get(ref, ref): (folder.name, refs.get(folder.parent, folder.parent), folder.listed, folder.properties)
        for ref, folder in view.folders.items()
        if not folder.dead
    }


@pytest.mark.exhaustive
def test_view_predicts_the_hierarchy_after_the_round(cases: dict[str, Case]) -> None:
    predicted = {org: live_folders(case.view(EDITS_PER_CASE), {}) for org, case in cases.items()}
    assert predicted == {org: live_folders(case.view_after_round(), case.created) for org, case in cases.items()}
    assert sum(map(len, predicted.values())) > 3 * len(cases)


def pending(action: Action, folder: str, second: int, **properties: str) -> Row:
    at = START + timedelta(seconds=second)
    return {"edit_id": f"e{second}", "at": at, "action": str(action), "folder": folder, "properties": [*properties.items()]}


def top_level(entries: dict[str, str], *names: str) -> dict[str, list[Row]]:
    """Return the tables of top-level folders with these replica list entries, of which P1's is in effect."""
    properties = {name: {NAME: name, PARENT: ROOT, **entries} for name in names}
    return {
        "folder_properties": [
            {"folder": name, "property": key, "value": value} for name in names for key, value in properties[name].items()
        ],
        "hierarchy": [{"folder": name, "dead": False} for name in names],
        "replica_lists": [{"folder": name, "peer": "P1", "listing": "listed"} for name in names],
    }


def pruning_edits(view: StoreView, folders: dict[str, Row]) -> list[tuple[str, str, dict[str, str]]]:
    declared = organization.read({"stores": {"P1": {}, "P2": {}}, "folders": folders}, "declaration", {})
    existing = planning.OrganizationState("main", None, {}, {}, view, needed=dict, converged_view=lambda: view)
    rows = planning.plan(declared, existing, prune=True, at=START + timedelta(hours=1), place=0).rows["edits"]
    return [(row["action"], row["folder"], dict(row["properties"])) for row in rows]


def test_prune_does_not_recreate_a_folder_whose_pending_move_will_be_refused() -> None:
    edits = [pending(Action.SET_FOLDER, "Sales", 2, parent="Old"), pending(Action.DELETE_FOLDER, "Old", 1)]
    view = view_of(top_level({"replica:P1": "listed"}, "Sales", "Old") | {"edits": edits})
    assert pruning_edits(view, {"/Sales": {"replicas": ["P1"]}}) == []


def test_depth_of_a_moved_folder_ignores_deleted_subfolders() -> None:
    chain = [str(level) for level in range(1, MAX_FOLDER_DEPTH)]
    moves = [pending(Action.SET_FOLDER, child, int(child), parent=parent) for parent, child in pairwise(chain)]
    moves.append(pending(Action.SET_FOLDER, "Child", 50, parent="Sales"))
    tables, move = top_level({}, *chain, "Sales", "Child"), pending(Action.SET_FOLDER, "Sales", 99, parent=chain[-1])
    assert "33 levels deep" in (refusal(view_of(tables | {"edits": moves}), move) or "")
    assert refusal(view_of(tables | {"edits": [*moves, pending(Action.DELETE_FOLDER, "Child", 51)]}), move) is None


@pytest.mark.parametrize(("replicas", "removals"), [(["P1", "P2"], []), (["P2"], [{"replica:P1": "removed"}])])
def test_plan_lists_a_fallback_replica_before_adding_another(replicas: list[str], removals: list[dict[str, str]]) -> None:
    view = view_of(top_level({"replica:P1": "removed"}, "Sales"))
    edits = pruning_edits(view, {"/Sales": {"replicas": replicas}})
    assert [properties for _, _, properties in edits] == [{"replica:P1": "listed", "replica:P2": "listed"}, *removals]
