"""The item versions that a store shows."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from typing import TYPE_CHECKING, Any

import pytest

from pfspark.query import json_records
from pfspark.replication.state import ReplicationState

pytestmark = pytest.mark.integration

if TYPE_CHECKING:
    from pyspark.sql import SparkSession

NOW = datetime(2026, 1, 5, 12, tzinfo=UTC)
ORIGINS = ("PFS1", "PFS1~2", "PFS1~10", "PFS2")
Row = dict[str, Any]


def change(
    org: str, origin: str, cn: int, item: str, action: str, name: str | None, predecessors: Any = (), minutes: int | None = 0
) -> Row:
    """Build a change made `minutes` after `NOW`, or at an unknown time if that is None."""
    before = [{"origin": origin, "cn": number} for origin, number in predecessors]
    return {
        "org": org,
        "folder": "F",
        "origin": origin,
        "cn": cn,
        "object": item,
        "action": action,
        "name": name,
        "predecessors": before,
        "made_at": None if minutes is None else NOW + timedelta(minutes=minutes),
        "hash": f"{origin}:{cn}",
    }


def replica(org: str, store: str, life: int = 1, standing: str = "active", folder: str = "F") -> Row:
    return {"org": org, "store": store, "folder": folder, "life": life, "standing": standing, "at": NOW}


def span(org: str, store: str, about: str, entry: str, origin: str, low: int, high: int, folder: str = "F") -> Row:
    return {
        "org": org, "store": store, "folder": folder, "entry": entry, "about": about, "origin": origin, "cn_min": low,
        "cn_max": high, "relayed": False,
    }  # fmt: skip


def items_of(spark: SparkSession, changes: list[Row], method: int = 0, **more: list[Row]) -> list[Row]:
    """Return the item records of PFS2, which holds all changes."""
    held = [span("o", "PFS2", "PFS2", "applied", origin, 1, 99) for origin in ORIGINS]
    state = ReplicationState(spark, {"changes": changes, "replicas": [replica("o", "PFS2")], "state": held, **more})
    return list(json_records.items(state, {"o": NOW}, {"o": method}))


def test_three_way_conflict(spark: SparkSession) -> None:
    """The later change wins, then the larger label. A deletion loses regardless of its time."""

    def resolve(*versions: tuple[str, int, str, Any, int]) -> tuple[str, list[str], bool]:
        changes = [
            change("o", origin, cn, "PFS1:1", action, f"{origin}:{cn}", predecessors, at)
            for origin, cn, action, predecessors, at in versions
        ]
        [item] = items_of(spark, changes)
        assert item["name"] == item["version"] and item["conflict"] == bool(item["losers"])
        return item["version"], item["losers"], item["deleted"]

    first = ("PFS1", 1, "post", (), 0)
    predecessors = [("PFS1", 1)]
    tied = [
        ("PFS2", 1, "modify", predecessors, 1),
        ("PFS1~2", 4, "modify", predecessors, 1),
        ("PFS1~10", 3, "modify", predecessors, 1),
    ]
    assert resolve(first, *tied) == ("PFS2:1", ["PFS1~2:4", "PFS1~10:3"], False)
    assert resolve(first, *tied[1:]) == ("PFS1~10:3", ["PFS1~2:4"], False)
    later = ("PFS1~2", 5, "modify", predecessors, 2)
    assert resolve(first, *tied[::2], later) == ("PFS1~2:5", ["PFS1~10:3", "PFS2:1"], False)
    deletion = ("PFS2", 7, "delete", predecessors, 9)
    assert resolve(first, later, deletion) == ("PFS1~2:5", ["PFS2:7"], False)
    assert resolve(first, deletion) == ("PFS2:7", [], True)
    merged = ("PFS1", 2, "modify", [("PFS1", 1), ("PFS1~2", 5), ("PFS2", 7)], 0)
    assert resolve(first, later, deletion, merged) == ("PFS1:2", [], False)


def test_items_are_ordered_by_origin_and_number(spark: SparkSession) -> None:
    changes = [change("o", origin, cn, f"{origin}:{cn}", "post", None) for origin in reversed(ORIGINS) for cn in (10, 9, 1)]
    assert [record["item"] for record in items_of(spark, changes)] == [
        f"{origin}:{cn}" for origin in ORIGINS for cn in (1, 9, 10)
    ]


@pytest.mark.parametrize(("default", "own", "conflict"), [(0, None, True), (1, None, False), (0, "1", False), (1, "0", True)])
def test_last_writer_wins_hides_conflicts(spark: SparkSession, default: int, own: str | None, conflict: bool) -> None:
    folder = {"org": "o", "store": "PFS2", "folder": "F"}
    tree = [{**folder, "property": "conflict", "value": own}] if own else []
    changes = [change("o", origin, 1, "PFS1:1", "modify", None) for origin in ("PFS1", "PFS2")]
    [item] = items_of(spark, changes, default, hierarchy=[folder], folder_properties=tree)
    assert (item["conflict"], item["losers"]) == (conflict, ["PFS1:1"])
