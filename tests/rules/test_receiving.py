"""Tests of message acceptance and duplicate detection."""

from __future__ import annotations

from typing import TYPE_CHECKING

import pytest

from pfspark import cntext
from pfspark.rules import receiving
from tests.support.frames import frame_of

if TYPE_CHECKING:
    from pyspark.sql import DataFrame, SparkSession

HELD = {"PFS3": "PFS1:1-11:17,PFS2:1-20", "PFS4": ""}
RANGES = "org string, store string, folder string, origin string, cn_min bigint, cn_max bigint"


def ranges(spark: SparkSession, sets: dict[str, str], folder: str = "/F", message: str = "") -> DataFrame:
    rows = [
        ("o", store, folder, origin, low, high, message)
        for store, text in sets.items()
        for origin, spans in cntext.parse(text).items()
        for low, high in spans
    ]
    return frame_of(spark, rows, f"{RANGES}, message_id string")


@pytest.mark.rule("R34", "R36", "R73", "R74")
@pytest.mark.data_loss
def test_duplicates_are_discarded_per_store_and_folder(spark: SparkSession) -> None:
    """Two messages carry the same numbers in two folders, to a store that holds some of them and one that holds none."""
    held = ranges(spark, HELD).drop("message_id")
    cnset = "PFS1:10-13:17,PFS2:20-21"
    deliveries = [(store, folder, message) for store in HELD for folder in ("/F", "/G") for message in ("from PFS1", "from PFS2")]
    carried = [ranges(spark, {store: cnset}, folder, message) for store, folder, message in deliveries]
    frame = carried[0]
    for each in carried[1:]:
        frame = frame.unionByName(each)
    found: dict[tuple[str, str], cntext.CnSet] = {}
    for row in receiving.new_ranges(frame, applied=held).collect():
        key = row["store"], row["folder"]
        found[key] = cntext.union(found.get(key, {}), {row["origin"]: ((row["cn_min"], row["cn_max"]),)})
    assert {key: cntext.show(numbers) for key, numbers in found.items()} == {
        ("PFS3", "/F"): "PFS1:12-13,PFS2:21",
        ("PFS3", "/G"): cnset,
        ("PFS4", "/F"): cnset,
        ("PFS4", "/G"): cnset,
    }


@pytest.mark.rule("R1")
def test_only_live_replicas_accept_content(spark: SparkSession) -> None:
    """Without a live replica, the reason depends on what the store knows about the folder."""
    expected = {
        "active": None, "delete pending": None, "delete now": "no_replica_here", "erased": "no_replica_here",
        "none": "no_replica_here", "none, folder deleted": "folder_deleted", "none, folder unknown": "unknown_folder",
    }  # fmt: skip
    messages = frame_of(spark, [("o", name, "/F") for name in expected], "org string, recipient string, folder string")
    statuses = [("o", name, "/F", name) for name in expected if not name.startswith("none")]
    folders = [("o", name, "/F", name.endswith("deleted")) for name in expected if not name.endswith("unknown")]
    validated = receiving.validate(
        messages,
        replicas=frame_of(spark, statuses, "org string, store string, folder string, standing string"),
        folders=frame_of(spark, folders, "org string, store string, folder string, dead boolean"),
    )
    assert {row["recipient"]: row["reason"] for row in validated.collect()} == expected
