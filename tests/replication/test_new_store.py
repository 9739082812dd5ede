"""The status requests and backfill of a store that joins an organization."""

from __future__ import annotations

from pathlib import Path

import pytest
from pyspark.sql import SparkSession

from pfspark.lake import Lake

pytestmark = pytest.mark.exhaustive

DAY = "2026-01-05T"


@pytest.mark.rule("R86", "R131", "R139")
def test_new_store_backfills_hierarchy_then_content(spark: SparkSession, tmp_path: Path) -> None:
    """PFS3 starts just as PFS1 adds a replica there, and the hierarchy message about that replica is lost."""
    lake = Lake.create(tmp_path / "lake", spark)
    hourly = ["1h", "1h", "1h"]
    options = {"backfill_timeouts": {"local": hourly, "remote": hourly}}
    lake.organization(profile="exchange_2007", options=options, start=f"{DAY}00:00:00Z")
    lake.store("PFS1", "Redmond")
    lake.store("PFS2", "Redmond")
    lake.folder_create("PFS1", "/Sales", ["PFS1", "PFS2"], at=f"{DAY}00:00:00Z")
    lake.post("PFS1", "/Sales", b"one", at=f"{DAY}00:00:00Z")
    lake.run(until=f"{DAY}00:15:00Z")
    lake.post("PFS2", "/Sales", b"two", at=f"{DAY}00:30:00Z")
    lake.run(until=f"{DAY}00:30:00Z")
    lake.store("PFS3", "Redmond")
    lake.replica_add("PFS1", "/Sales", "PFS3", at=f"{DAY}00:45:00Z")
    lake.round(f"{DAY}00:45:00Z", disconnected=["PFS1"])
    lake.run(until=f"{DAY}05:00:00Z")
    lake.close()

    messages = [
        (record["type"], record["folder"], record["from"], record["to"])
        for record in lake.lines("messages")
        if record["at"] >= f"{DAY}00:45" and "PFS3" in (record["from"], *record["to"]) and record["type"] not in ("0x2", "0x4")
    ]
    others = ["PFS1", "PFS2"]
    assert messages == [
        ("0x20", "1-1", "PFS3", others),
        *(("0x10", "1-1", other, ["PFS3"]) for other in others),
        ("0x8", "1-1", "PFS3", ["PFS1"]),
        ("0x80000002", "1-1", "PFS1", ["PFS3"]),
        ("0x20", "/Sales", "PFS3", others),
        *(("0x10", "/Sales", other, ["PFS3"]) for other in others),
        ("0x8", "/Sales", "PFS3", ["PFS1"]),
        ("0x80000004", "/Sales", "PFS1", ["PFS3"]),
    ]
    requests = lake.table("messages").where("type = '0x20' and store = 'PFS3'").select("responders").collect()
    assert [sorted(row["responders"]) for row in requests] == [others] * 2
    applied = {record["folder"]: record["applied"] for record in lake.lines("state") if record["store"] == "PFS3"}
    assert applied == {"1-1": "PFS1:1-2", "/Sales": "PFS1:1,PFS2:1"}
