"""The folders that a round reads. The cases of a test are organizations of one query."""

from __future__ import annotations

import random
from datetime import UTC, datetime, timedelta
from typing import TYPE_CHECKING, Any

import pytest

from pfspark.replication.advance import clock_rows, find_scope
from pfspark.replication.state import SCHEMAS, ReplicationState, organizations
from pfspark.rules import ancestors, scope
from pfspark.spark.data.relation import Relation
from tests.support.frames import values

if TYPE_CHECKING:
    from pyspark.sql import SparkSession

pytestmark = pytest.mark.integration

NOW = datetime(2026, 1, 5, 12, tzinfo=UTC)
LATER = NOW + timedelta(microseconds=1)
FOLDERS = {"A:1": "", "A:2": "A:1", "A:3": "A:2", "A:4": ""}
"""The parent of each folder."""

ENTRY = {"org": "o", "store": "A", "folder": "A:1", "why": "send", "peer": ""}
DELIVERY = {"org": "o", "message_id": "m", "recipient": "A", "folder": "A:2", "type": "0x4", "flags": [], "due": NOW}
HIERARCHY_DELIVERY = {**DELIVERY, "type": "0x2", "folder": "1-1"}
EDIT = {"org": "o", "edit_id": "e", "store": "A", "folder": "A:3", "action": "post", "at": NOW}
FOLDER_EDIT = {**EDIT, "folder": "A:2", "action": "set_folder"}


def change(cn: int, folder: str, **properties: str) -> dict[str, Any]:
    """Return a hierarchy change that originated at store A."""
    columns = {
        "org": "o",
        "folder": "1-1",
        "origin": "A",
        "cn": cn,
        "object": folder,
        "action": "set_folder",
        "edit_id": f"e{cn}",
    }
    return {**columns, "properties": [{"name": name, "value": value} for name, value in properties.items()]}


def hierarchy_delivery(cn: int) -> dict[str, Any]:
    """Return a hierarchy delivery that carries the given change number."""
    return {**HIERARCHY_DELIVERY, "carries": [{"origin": "A", "cn_min": cn, "cn_max": cn}]}


CHANGES = [
    change(2, "A:2", name="B", parent="A:1"), change(3, "A:3", name="C", parent="A:4"), change(4, "A:4", parent=""),
    change(5, "B:1", parent="A:2"), change(6, "A:2"), change(7, "A:2", parent="A:1", deleted="true"),
]  # fmt: skip
POSTED = {"org": "o", "folder": "A:4", "object": "A:9", "edit_id": "posted", "action": "post"}
CASES: dict[str, tuple[dict[str, list[dict[str, Any]]], str]] = {
    "nothing": ({}, ""),
    "task": ({"agenda": [{**ENTRY, "due": NOW}]}, "A:1"),
    "later task": ({"agenda": [{**ENTRY, "due": LATER}]}, ""),
    "not running": ({"agenda": [{**ENTRY, "due": NOW}]}, ""),
    "message": ({"in_flight": [DELIVERY]}, "A:2"),
    "later message": ({"in_flight": [{**DELIVERY, "due": LATER}]}, ""),
    "known folder": ({"in_flight": [hierarchy_delivery(2)]}, "1-1 A:1 A:2"),
    "folder unknown to the recipient": ({"in_flight": [{**hierarchy_delivery(2), "recipient": "B"}]}, "1-1 A:1 A:2 A:3"),
    "folder without a parent": ({"in_flight": [hierarchy_delivery(6)]}, "1-1 A:1 A:2 A:3"),
    "deleted folder": ({"in_flight": [hierarchy_delivery(7)]}, "1-1 A:1 A:2 A:3"),
    "new folder": ({"in_flight": [hierarchy_delivery(5)]}, "1-1 A:1 A:2"),
    "moved folder": ({"in_flight": [hierarchy_delivery(3)]}, "1-1 A:1 A:2 A:3 A:4"),
    "unknown change": ({"in_flight": [hierarchy_delivery(9)]}, "1-1"),
    "no change": ({"in_flight": [{**HIERARCHY_DELIVERY, "carries": []}]}, "1-1"),
    "content and hierarchy": ({"in_flight": [DELIVERY, {**hierarchy_delivery(4), "message_id": "n"}]}, "1-1 A:1 A:2 A:4"),
    "acknowledgement": ({"in_flight": [{**DELIVERY, "type": "0x10", "flags": ["delete_pending"]}]}, "1-1 A:1 A:2"),
    "edit": ({"edits": [EDIT]}, "A:3"),
    "edit without a time": ({"edits": [{**EDIT, "at": None}]}, "A:3"),
    "later edit": ({"edits": [{**EDIT, "at": LATER}]}, ""),
    "folder edit": ({"edits": [FOLDER_EDIT]}, "1-1 A:1 A:2"),
    "deletion": ({"edits": [{**FOLDER_EDIT, "action": "delete_folder"}]}, "1-1 A:1 A:2 A:3"),
    "move": ({"edits": [{**FOLDER_EDIT, "folder": "A:4", "properties": {"parent": "A:1"}}]}, "1-1 A:1 A:4"),
    "creation": ({"edits": [{**FOLDER_EDIT, "folder": None, "properties": {"parent": "A:2"}}]}, "1-1 A:1 A:2"),
    "move by reference": ({"edits": [{**FOLDER_EDIT, "folder": "@e4", "properties": {"parent": "@e2"}}]}, "1-1 A:1 A:2 A:4"),
    "folder and item by reference": ({"edits": [{**EDIT, "folder": "@e4", "item": "@posted"}]}, "1-1 A:4"),
    "item of another folder": ({"edits": [{**EDIT, "item": "@posted"}]}, "A:3 A:4"),
}
"""Pending work, and the existing folders that have work."""


@pytest.fixture(scope="module")
def scopes(spark: SparkSession) -> dict[str, Relation]:
    folders = [{"store": "A", "folder": folder, "parent": parent, "dead": False} for folder, parent in FOLDERS.items()]
    state = ReplicationState(spark)
    for org, (pending, _) in CASES.items():
        for name, rows in {"hierarchy": folders, "changes": [*CHANGES, POSTED], **pending}.items():
            state.append(name, [row | {"org": org} for row in rows])
    clock = clock_rows({org: {"now": NOW} for org in CASES if org != "not running"})
    return state.evaluator.run_all(find_scope(), {name: state.relation(name) for name in SCHEMAS} | {"clock": clock})


@pytest.mark.parametrize("case", CASES)
def test_scope_has_the_folders_with_work(spark, scopes, case):
    work, read = ([each for org, each in values(spark, scopes[name], "org", "folder") if org == case] for name in ("work", "all"))
    assert [folder for folder in work if folder in ("1-1", *FOLDERS)] == CASES[case][1].split()
    assert set(read) == (set() if case == "not running" else {"1-1", *work})


def reachable(start: set[str], edges: set[tuple[str, str]]) -> set[str]:
    while more := {end for begin, end in edges if begin in start} - start:
        start = start | more
    return start


def test_relatives_equal_a_graph_search(spark):
    """Stores may disagree about parents, so the graphs have several parents per folder, and cycles."""
    rng, chain = random.Random(1), {(str(n + 1), str(n)) for n in range(ancestors.MAX_DEPTH)}
    graphs = {"down": (chain, {"0": True}), "up": (chain, {str(ancestors.MAX_DEPTH): False})}
    for n in range(100):
        pairs = {tuple(rng.choices("abcdefgh", k=2)) for _ in range(n % 16)}
        graphs[f"random {n}"] = pairs, {folder: rng.random() < 0.5 for folder in rng.sample("abcdefgh", n % 3)}
    edges, mentions, expected = [], [], []
    for org, (pairs, named) in graphs.items():
        edges += [{"org": org, "folder": folder, "parent": parent} for folder, parent in pairs]
        mentions += [{"org": org, "folder": folder, "may_move": moving} for folder, moving in named.items()]
        below = reachable({folder for folder in named if named[folder]}, {pair[::-1] for pair in pairs})
        expected += [(org, folder) for folder in reachable(below | named.keys(), pairs)]
    result = scope.with_relatives(Relation.of(mentions, scope.MENTIONS).node, edges=Relation.of(edges, scope.EDGES).node)
    assert values(spark, result, "org", "folder") == sorted(expected, key=str)


def test_edges_are_the_parents_that_any_store_sees(spark):
    seen = ["oAba", "oBba", "oBbc", "pAba", (*"oAa", ""), (*"oAd", None)]
    rows = [dict(zip(("org", "store", "folder", "parent"), row, strict=True)) for row in seen]
    edges = scope.parent_edges(Relation.of(rows, SCHEMAS["hierarchy"]).node, orgs=organizations(["o"]).node)
    assert values(spark, edges, "org", "folder", "parent") == [("o", "b", "a"), ("o", "b", "c")]


def test_changes_outside_the_scope_are_detected(spark):
    def folder_in(*orgs):
        return Relation.of([{"org": org, "folder": "A:1"} for org in orgs], scope.FOLDERS).node

    missed = scope.orgs_outside_scope(
        folder_in("read", "new", "unread", "static"),
        scope=folder_in("read", "static"),
        hierarchy_orgs=organizations(["read", "new", "unread"]).node,
        folders=folder_in("read", "unread", "static"),
    )
    assert values(spark, missed, "org") == [("static",), ("unread",)]
