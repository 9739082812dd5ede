"""Tests of item versions, conflict resolution and lineage."""

from __future__ import annotations

from collections.abc import Mapping
from datetime import UTC, datetime, timedelta
from typing import TYPE_CHECKING

import pytest

from pfspark.rules import items
from tests.support.frames import by_org, frame_of

if TYPE_CHECKING:
    from pyspark.sql import DataFrame, Row, SparkSession

NOW = datetime(2026, 1, 5, 12, tzinfo=UTC)
RANGES = "org string, store string, folder string, origin string, cn_min bigint, cn_max bigint"
CHANGES = (
    "org string, folder string, origin string, cn bigint, object string, action string, name string, "
    "predecessors array<struct<origin:string,cn:bigint>>, made_at timestamp, hash string"
)
Version = tuple[str, int, str, list[tuple[str, int]], int]
"""Origin, change number, action, predecessors, and minutes after `NOW`."""


def changes(spark: SparkSession, versions: Mapping[str, list[Version]]) -> DataFrame:
    """Build the changes of item A:1 in folder F, by organization."""
    rows = [
        (org, "F", origin, cn, "A:1", action, f"{origin}{cn}", predecessors, NOW + timedelta(minutes=later), f"{origin}{cn}")
        for org, of_org in versions.items()
        for origin, cn, action, predecessors, later in of_org
    ]
    return frame_of(spark, rows, CHANGES)


def held(spark: SparkSession, origins: Mapping[str, Mapping[str, int]]) -> DataFrame:
    """Build the applied ranges of store S by organization, from the last number of each origin."""
    rows = [(org, "S", "F", origin, 1, last) for org, of_org in origins.items() for origin, last in of_org.items()]
    return frame_of(spark, rows, RANGES)


FIRST: Version = ("A", 1, "post", [], 0)
WINNERS: dict[str, tuple[list[Version], tuple[str, list[str], bool]]] = {
    # versions; expected winner, losers, and whether the item is deleted
    "a post": ([FIRST], ("A:1", [], False)),
    "derived version dominates": ([FIRST, ("B", 1, "modify", [("A", 1)], 1)], ("B:1", [], False)),
    "later time wins": (
        [FIRST, ("B", 1, "modify", [("A", 1)], 1), ("C", 1, "modify", [("A", 1)], 2)], ("C:1", ["B:1"], False),
    ),
    "later time beats larger label": (
        [FIRST, ("B", 1, "modify", [("A", 1)], 2), ("C", 1, "modify", [("A", 1)], 1)], ("B:1", ["C:1"], False),
    ),
    "larger label wins a tie": (
        [FIRST, ("B", 1, "modify", [("A", 1)], 1), ("C", 1, "modify", [("A", 1)], 1)], ("C:1", ["B:1"], False),
    ),
    "modification beats later deletion": (
        [FIRST, ("B", 1, "modify", [("A", 1)], 1), ("C", 1, "delete", [("A", 1)], 9)], ("B:1", ["C:1"], False),
    ),
    "a deletion alone": ([FIRST, ("B", 1, "delete", [("A", 1)], 1)], ("B:1", [], True)),
    "conflict resolved": (
        [FIRST, ("B", 1, "modify", [("A", 1)], 1), ("C", 1, "modify", [("A", 1)], 1),
         ("C", 2, "modify", [("A", 1), ("B", 1), ("C", 1)], 2)],
        ("C:2", [], False),
    ),
}  # fmt: skip
BACKWARDS = ", backwards"
CHAIN: list[Version] = [FIRST, ("B", 1, "modify", [("A", 1)], 1), ("B", 2, "modify", [("A", 1), ("B", 1)], 2)]
HELD = {"the first": {"A": 1}, "the second too": {"A": 1, "B": 1}, "none of them": {"C": 5}}
"""The numbers that the store holds in each organization that has the versions of `CHAIN`."""


@pytest.fixture(scope="module")
def readable(spark: SparkSession) -> Mapping[str, list[Row]]:
    """Return the item that readers see in each case."""
    cases = {
        f"{case}{suffix}": versions[::-1] if suffix else versions
        for case, (versions, _) in WINNERS.items()
        for suffix in ("", BACKWARDS)
    }
    origins = {case: {"A": 9, "B": 9, "C": 9} for case in cases} | HELD
    held_versions = items.held_versions(changes(spark, cases | dict.fromkeys(HELD, CHAIN)), applied=held(spark, origins))
    return by_org(items.winning_versions(items.versions(held_versions)))


@pytest.mark.parametrize("case", WINNERS)
def test_winner_is_independent_of_order(readable: Mapping[str, list[Row]], case: str) -> None:
    _, expected = WINNERS[case]
    for suffix in ("", BACKWARDS):
        [found] = readable[f"{case}{suffix}"]
        assert (found["version"], found["losers"], found["deleted"]) == expected
        assert found["conflict"] == bool(expected[1])


def test_store_sees_only_the_versions_it_holds(readable: Mapping[str, list[Row]]) -> None:
    """A version that the store lacks dominates nothing there."""
    assert {case: [row["version"] for row in readable[case]] for case in HELD} == {
        "the first": ["A:1"], "the second too": ["B:1"], "none of them": [],
    }  # fmt: skip


def test_lineage_has_the_highest_number_of_each_origin(spark: SparkSession) -> None:
    """It covers the held versions and their predecessors, but not empty versions."""
    concurrent: list[Version] = [FIRST, ("B", 1, "modify", [("A", 1), ("Z", 4)], 1), ("C", 3, "modify", [("A", 1)], 1)]
    deleted: list[Version] = [FIRST, ("B", 1, "delete", [("A", 1)], 1)]
    cases = {"all": concurrent, "C is empty": concurrent, "deleted": deleted}
    with_content = items.versions_with_content(
        changes(spark, cases),
        applied=held(spark, {case: {"A": 1, "B": 1, "C": 3} for case in cases}),
        empty=frame_of(spark, [("C is empty", "S", "F", "C", 3, 3)], RANGES),
    )
    lineage = items.lineage(items.versions(with_content))
    found = {row["org"]: ([tuple(each) for each in row["predecessors"]], row["deleted"]) for row in lineage.collect()}
    assert found == {
        "all": ([("A", 1), ("B", 1), ("C", 3), ("Z", 4)], False),
        "C is empty": ([("A", 1), ("B", 1), ("Z", 4)], False),
        "deleted": ([("A", 1), ("B", 1)], True),
    }


def test_readers_use_active_replicas_of_content(spark: SparkSession) -> None:
    rows = [("F", "active"), ("F", "delete pending"), ("F", "delete now"), ("F", "erased"), ("1-1", "active")]
    replicas = frame_of(spark, rows, "folder string, standing string")
    assert [tuple(row) for row in items.open_to_readers(replicas).collect()] == [("F", "active")]
