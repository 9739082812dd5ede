"""Tests of referrals. Each case is an organization, and all cases run in one job."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

import pytest

from pfspark.model.constants import HIERARCHY
from pfspark.rules.referral import MAX_COST, refer
from pfspark.spark.data.conversion import arrow, input_schema, local_frame, struct

if TYPE_CHECKING:
    from pyspark.sql import DataFrame, SparkSession

FOLDER = "PFS1:1"
LISTED, REMOVED, GONE = "listed", "removed", "gone"


@dataclass(frozen=True)
class Case:
    """An organization: the site of each store, each store's replica list, link costs and replica statuses."""

    sites: dict[str, str]
    lists: dict[str, dict[str, str]]
    costs: dict[tuple[str, str], int] = field(default_factory=dict)
    standing: dict[str, str] = field(default_factory=dict)
    retired: tuple[str, ...] = ()


def listed(*peers: str, **others: str) -> dict[str, str]:
    return {**dict.fromkeys(peers, LISTED), **others}


THREE = {"A": "Rome", "B": "Oslo", "C": "Lima"}

CASES = {
    "by cost": Case(THREE, {"A": listed("B", "C")}, {("Rome", "Oslo"): 5, ("Rome", "Lima"): 9}),
    "by cost, the other way": Case(THREE, {"A": listed("B", "C")}, {("Rome", "Oslo"): 9, ("Rome", "Lima"): 5}),
    "reverse link is ignored": Case(THREE, {"A": listed("B", "C")}, {("Oslo", "Rome"): 9, ("Rome", "Lima"): 5}),
    "by name": Case({**THREE, "D": "Lima"}, {"A": listed("D", "C", "B")}, {("Rome", "Oslo"): 5, ("Rome", "Lima"): 5}),
    "same site": Case({**THREE, "D": "Rome"}, {"A": listed("B", "D")}, {("Rome", "Oslo"): 0}),
    "without a link": Case(THREE, {"A": listed("B", "C")}, {("Rome", "Oslo"): 2}),
    "local": Case({**THREE, "0": "Rome"}, {"A": listed("0", "A", "B")}, standing={"A": "active"}),
    "local delete pending": Case(THREE, {"A": listed("B", A=REMOVED)}, standing={"A": "delete pending"}),
    "local listed again": Case(THREE, {"A": listed("A", "B")}, standing={"A": "active"}),
    "local delete now": Case(THREE, {"A": listed("B", A=GONE)}, standing={"A": "delete now"}),
    "local erased": Case(THREE, {"A": listed("B")}, standing={"A": "erased"}),
    "nearest is delete pending": Case(THREE, {"A": listed("C", B=REMOVED)}, {("Rome", "Oslo"): 1, ("Rome", "Lima"): 99}),
    "nearest is gone": Case(THREE, {"A": listed("C", B=GONE)}, {("Rome", "Oslo"): 1, ("Rome", "Lima"): 99}),
    "nearest is listed": Case(THREE, {"A": listed("B", "C")}, {("Rome", "Oslo"): 1, ("Rome", "Lima"): 99}),
    "all removed": Case(THREE, {"A": listed(A=REMOVED, B=REMOVED, C=GONE)}, standing={"A": "delete pending"}),
    "too expensive": Case(THREE, {"A": listed("B", "C")}, {("Rome", "Oslo"): MAX_COST + 1, ("Rome", "Lima"): -1}),
    "just affordable": Case(THREE, {"A": listed("B", "C")}, {("Rome", "Oslo"): MAX_COST, ("Rome", "Lima"): 0}),
    "retired": Case(THREE, {"A": listed("B", "C")}, retired=("B",)),
    "not in the directory": Case(THREE, {"A": listed("B", "Z")}),
    "two views": Case(
        {"A": "Rome", "B": "Rome", "C": "Oslo", "D": "Lima"},
        {"A": listed("C", "D"), "B": listed("D", C=REMOVED)},
        {("Rome", "Oslo"): 1, ("Rome", "Lima"): 9},
    ),
    "known to one store": Case(THREE, {"A": listed("B", "C"), "C": {}}),
    "remote status": Case(THREE, {"A": listed("B")}, standing={"B": "delete pending"}),
}
"""Each store in a case's `lists` has a reader."""


@pytest.fixture(scope="module")
def referrals(spark: SparkSession) -> dict[tuple[str, str], list[tuple[str, int, bool]]]:
    """Return the ordered referrals (peer, cost, cheapest) by case and store."""

    def frame(rows: list[dict[str, Any]], name: str) -> DataFrame:
        schema = struct(name) if " " in name else input_schema(name)
        return local_frame(spark, arrow(schema, rows), schema)

    cases = CASES.items()
    rows = refer(
        frame(
            [{"org": org, "store": store, "folder": FOLDER} for org, case in cases for store in case.lists] * 2,
            "org string, store string, folder string",
        ),
        lists=frame(
            [
                {"org": org, "store": store, "folder": folder, "peer": peer, "listing": listing}
                for org, case in cases
                for store, entries in case.lists.items()
                for peer, listing in entries.items()
                for folder in (FOLDER,)
            ]
            + [
                {"org": org, "store": store, "folder": HIERARCHY, "peer": peer, "listing": LISTED}
                for org, case in cases
                for store in case.lists
                for peer in case.sites
            ],
            "replica_lists",
        ),
        replicas=frame(
            [
                {"org": org, "store": store, "folder": FOLDER, "life": 1, "standing": standing}
                for org, case in cases
                for store, standing in case.standing.items()
            ],
            "replicas",
        ),
        stores=frame(
            [
                {"org": org, "store": store, "site": site, "retired": store in case.retired}
                for org, case in cases
                for store, site in case.sites.items()
            ],
            "stores",
        ),
        links=frame(
            [
                {"org": org, "from_site": one, "to_site": other, "cost": cost}
                for org, case in cases
                for (one, other), cost in case.costs.items()
            ],
            "links",
        ),
    )
    by_reader: dict[tuple[str, str], list[tuple[str, int, bool]]] = {}
    for row in sorted(rows.collect(), key=lambda row: row["rank"]):
        by_reader.setdefault((row["org"], row["store"]), []).append((row["peer"], row["cost"], row["cheapest"]))
        assert (row["folder"], row["rank"]) == (FOLDER, len(by_reader[row["org"], row["store"]]))
    return by_reader


Referrals = dict[tuple[str, str], list[tuple[str, int, bool]]]


@pytest.mark.rule("R10")
@pytest.mark.parametrize(
    ("case", "expected"),
    [
        ("by cost", [("B", 5, True), ("C", 9, False)]),
        ("by cost, the other way", [("C", 5, True), ("B", 9, False)]),
        ("reverse link is ignored", [("B", 1, True), ("C", 5, False)]),
        ("by name", [("B", 5, True), ("C", 5, True), ("D", 5, True)]),
        ("same site", [("B", 0, True), ("D", 0, True)]),
        ("without a link", [("C", 1, True), ("B", 2, False)]),
        ("local", [("A", 0, True), ("0", 0, False), ("B", 1, False)]),
        ("local listed again", [("A", 0, True), ("B", 1, False)]),
        ("local erased", [("B", 1, True)]),
        ("retired", [("C", 1, True)]),
        ("not in the directory", [("B", 1, True)]),
        ("remote status", [("B", 1, True)]),  # A does not know B's status
    ],
)
def test_referrals_are_ordered_by_cost(referrals: Referrals, case: str, expected: list[Any]) -> None:
    assert referrals[case, "A"] == expected


@pytest.mark.rule("R146")
@pytest.mark.parametrize(
    ("case", "expected"),
    [
        ("nearest is listed", [("B", 1, True), ("C", 99, False)]),
        ("nearest is delete pending", [("C", 99, True)]),
        ("nearest is gone", [("C", 99, True)]),
        ("local delete pending", [("B", 1, True)]),
        ("local delete now", [("B", 1, True)]),
    ],
)
def test_removed_replica_is_never_referred_to(referrals: Referrals, case: str, expected: list[Any]) -> None:
    assert referrals[case, "A"] == expected


@pytest.mark.rule("R10")
@pytest.mark.rule("R146")
def test_each_store_refers_by_its_own_replica_list(referrals: Referrals) -> None:
    assert referrals["two views", "A"] == [("C", 1, True), ("D", 9, False)]
    assert referrals["two views", "B"] == [("D", 9, True)]
    assert [peer for peer, _, _ in referrals["known to one store", "A"]] == ["B", "C"]
    assert ("known to one store", "C") not in referrals


def test_reader_without_an_available_replica_has_no_row(referrals: Referrals) -> None:
    assert ("all removed", "A") not in referrals
    assert ("too expensive", "A") not in referrals
    assert referrals["just affordable", "A"] == [("C", 0, True), ("B", MAX_COST, False)]


def test_only_stores_with_readers_get_referrals(referrals: Referrals) -> None:
    assert {key for key in referrals if key[0] == "by cost"} == {("by cost", "A")}
