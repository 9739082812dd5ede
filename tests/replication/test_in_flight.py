"""In-flight messages, as rebuilt from the history tables."""

from __future__ import annotations

from datetime import UTC, datetime
from typing import TYPE_CHECKING, Any

import pytest

from pfspark.model.state_schemas import VIEWS
from pfspark.replication import state_rebuild
from pfspark.rules import transitions
from pfspark.spark.data.conversion import local_frame, rows_of, schema_of

if TYPE_CHECKING:
    from pyspark.sql import SparkSession

pytestmark = pytest.mark.integration

AT = datetime(2026, 1, 5, tzinfo=UTC)


def message(name: str, *recipients: str) -> dict[str, Any]:
    status = [{"about": "A", "entry": "reported", "origin": "A", "cn_min": 1, "cn_max": 9}]
    to = [{"store": store, "due": AT, "lost": None} for store in recipients]
    return {
        "org": "o",
        "message_id": name,
        "store": "A",
        "sender": "A",
        "folder": "1-1",
        "status": status,
        "recipients": to,
        "at": AT,
    }


def test_in_flight_has_one_row_per_recipient_and_one_status_per_message(spark: SparkSession) -> None:
    """A `mail` row has neither the recipient list nor the status, which would multiply its size by the number of stores."""
    messages = [message("both", "B", "C"), message("one", "B", "C"), message("none", "B")]
    received = [("one", "B"), ("none", "B"), ("both", "A")]
    receipts = [{"org": "o", "message_id": name, "store": store} for name, store in received]
    tables = {"messages": messages, "receipts": receipts}
    frames = {name: local_frame(spark, rows_of(name, rows), schema_of(name)) for name, rows in tables.items()}
    in_flight = state_rebuild.in_flight(frames["messages"], receipts=frames["receipts"])
    assert sorted(in_flight.columns) == sorted(column.name for column in VIEWS["in_flight"].columns)
    rows = {(row["message_id"], row["recipient"], row["due"]) for row in in_flight.toArrow().to_pylist()}
    assert rows == {("both", "B", AT), ("both", "C", AT), ("one", "C", AT)}
    statuses = transitions.statuses_in_flight(frames["messages"], in_flight=in_flight).toArrow().to_pylist()
    assert sorted(row["message_id"] for row in statuses) == ["both", "one"]
    assert statuses[0]["status"] == messages[0]["status"]
