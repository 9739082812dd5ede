"""Resolving the item and folder names in what-if steps."""

from __future__ import annotations

from collections.abc import Sequence
from datetime import UTC, datetime, timedelta
from typing import Any

import pyarrow as pa
import pytest
from pyspark.sql import SparkSession

from pfspark.lake.reading import whatif_baseline
from pfspark.replication.state import ReplicationState
from pfspark.spark.data.conversion import rows_of

pytestmark = pytest.mark.exhaustive

START = datetime(2026, 1, 5, tzinfo=UTC)


def state_tables(*changes: tuple[int, str, str]) -> dict[str, pa.Table]:
    """Build a state in which store A holds these `(number, action, item)` changes of folder A:1. Change N is made at minute N."""
    origin = {"org": "o", "folder": "A:1", "origin": "A"}
    rows = [
        {**origin, "cn": cn, "at": START + timedelta(minutes=cn), "made_at": START + timedelta(minutes=cn), "action": action,
         "object": item, "name": "weekly", "predecessors": [] if action == "post" else [{"origin": "A", "cn": cn - 1}]}
        for cn, action, item in changes
    ]  # fmt: skip
    replica = {"org": "o", "store": "A", "folder": "A:1"}
    held = {**replica, "about": "A", "entry": "applied", "origin": "A", "cn_min": 1, "cn_max": 99}
    tables: dict[str, list[dict[str, Any]]] = {
        "changes": rows, "stores": [{"org": "o", "store": "A"}], "state": [held],
        "replicas": [{**replica, "standing": "active", "life": 1}],
    }  # fmt: skip
    return {name: rows_of(name, records) for name, records in tables.items()}


@pytest.mark.parametrize(
    "changes, expected",
    [
        ([(1, "post", "A:1"), (2, "modify", "A:1")], "A:1"),
        ([(1, "post", "A:1"), (2, "delete", "A:1"), (3, "post", "A:3")], "A:3"),
        ([(1, "post", "A:1"), (3, "post", "A:3"), (4, "delete", "A:3")], "A:1"),  # regardless of which item changed last
        ([(1, "post", "A:1"), (3, "post", "A:3")], None),  # ambiguous
        ([(1, "post", "A:1"), (2, "delete", "A:1")], "A:1"),  # so that the simulation shows the refusal
        ([], None),
    ],
)
def test_item_name_resolves_to_visible_item(
    changes: Sequence[tuple[int, str, str]], expected: str | None, spark: SparkSession
) -> None:
    assert (
        whatif_baseline._item(ReplicationState(spark, state_tables(*changes)), "o", [["A"], ["A"]], "A:1", "weekly") == expected
    )


def test_large_hierarchy_is_reduced_to_the_folders_that_steps_need(spark: SparkSession, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(whatif_baseline, "SUGGESTED_PATHS", 1)
    folders = {"A:1": ("", "First"), "A:2": ("", "Sales"), "A:3": ("A:2", "North"), "A:4": ("A:2", "South")}
    lists = [{"org": "o", "store": "A", "folder": folder} for folder in folders]
    tree = [
        {**row, "property": name, "value": value}
        for row in lists
        for name, value in zip(("parent", "name"), folders[row["folder"]], strict=True)
    ]
    found = whatif_baseline._folders(
        ReplicationState(spark, {"folder_properties": tree, "replica_lists": lists}), ["/Renamed/North"]
    )
    assert found == {"/First": ("id", "A:1"), "/Sales": ("id", "A:2"), "/Sales/North": ("id", "A:3")}
