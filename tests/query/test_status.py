"""The overdue work of an organization."""

from __future__ import annotations

from datetime import UTC, datetime
from typing import Any

import pytest
from pyspark.sql import SparkSession

from pfspark.model.constants import NAME, PARENT, ROOT
from pfspark.query import json_records
from pfspark.query.state import status
from pfspark.replication.state import ReplicationState

pytestmark = pytest.mark.integration


def test_lost_changes_are_not_overdue(spark: SparkSession) -> None:
    """One change has been lost since January 1, and another has been missing since January 20."""
    replica = {"org": "main", "store": "PFS2", "folder": "PFS1:1"}
    tables: dict[str, list[dict[str, Any]]] = {
        "stores": [{"org": "main", "store": store, "site": "X"} for store in ("PFS1", "PFS2")],
        "replicas": [{**replica, "store": store, "life": 1, "standing": "active"} for store in ("PFS1", "PFS2")],
        "replica_lists": [{**replica, "peer": peer, "listing": "listed"} for peer in ("PFS1", "PFS2")],
        "folder_properties": [{**replica, "property": name, "value": value} for name, value in ((NAME, "Sales"), (PARENT, ROOT))],
        "backfill_array": [
            {**replica, "origin": "PFS1", "cn_min": cn, "cn_max": cn, "attempt": 1, "heard": datetime(2026, 1, day, tzinfo=UTC)}
            for cn, day in ((3, 1), (5, 20))
        ],
        "state": [
            {**replica, "entry": "reported", "about": "PFS1", "origin": "PFS1", "cn_min": 5, "cn_max": 5, "relayed": False}
        ],
    }
    state = ReplicationState(spark, tables)
    [record] = json_records.state(state, {"main": datetime(2026, 1, 21, tzinfo=UTC)}, json_records.RecordFilter("PFS2"))
    assert (record["missing"], record["lost"]) == ("PFS1:5", "PFS1:3")
    for day, late in ((15, []), (21, [("main", "PFS2 is missing 1 change in /Sales, the oldest since 2026-01-20T00:00:00Z")])):
        assert list(status.overdue_gaps(state, {"main": datetime(2026, 1, day, tzinfo=UTC)})) == late
