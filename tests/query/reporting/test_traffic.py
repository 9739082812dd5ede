"""Aggregates of traffic and missing changes."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from typing import TYPE_CHECKING, Any

import pytest

from pfspark.model.schemas import TABLES
from pfspark.query.reporting import traffic
from pfspark.spark.data.conversion import arrow, local_frame, rows_of, struct

pytestmark = pytest.mark.exhaustive

if TYPE_CHECKING:
    from pyspark.sql import DataFrame, SparkSession

START = datetime(2026, 1, 5, tzinfo=UTC)
KEY = "org string, store string, folder string"
RANGE = f"{KEY}, origin string, cn_min bigint, cn_max bigint, at timestamp"


def test_gap_is_open_until_filled_or_replica_is_deleted(spark: SparkSession) -> None:
    """P1 detects four missing changes, receives one and is removed. It detects more in another folder and on return."""

    def frame(columns: str, *rows: tuple[Any, ...]) -> DataFrame:
        schema = struct(columns)
        named = [{**dict(zip(schema.names, row, strict=True)), "at": START + timedelta(minutes=row[-1])} for row in rows]
        return local_frame(spark, arrow(schema, named), schema)

    replica, other = ("o", "P1", "F"), ("o", "P1", "G")
    steps = frame(
        RANGE.replace("at ", "step string, at "),
        (*replica, "P2", 1, 4, "heard", 10), (*other, "P2", 1, 3, "heard", 15), (*replica, "P2", 7, 7, "asked", 16),
        (*replica, "P2", 2, 3, "heard", 50),
    )  # fmt: skip
    state = frame(
        RANGE.replace("origin ", "entry string, about string, origin "), (*replica, "applied", "P1", "P2", 1, 1, 20),
        (*replica, "sent", "P1", "P2", 1, 4, 21), (*replica, "applied", "P1~2", "P2", 2, 3, 60),
    )  # fmt: skip
    replicas = frame(
        f"{KEY}, standing string, at timestamp",
        (*replica, "delete pending", 25),
        (*replica, "delete now", 30),
        (*replica, "erased", 40),
        (*replica, "active", 45),
    )
    found = traffic.missing_over_time(steps, state, replicas).collect()
    by_minute = {(row["at"].astimezone(UTC) - START).seconds // 60: row["open"] for row in found}
    assert by_minute == {10: 4, 15: 7, 20: 6, 30: 3, 50: 5, 60: 3}


def test_duplicated_delivery_counts_once(spark: SparkSession) -> None:
    def to(store: str) -> dict[str, Any]:
        return {"store": store, "due": START, "lost": None}

    sent = {"org": "o", "type": "0x4", "store": "P1", "folder": "F", "at": START, "bytes": 7}
    rows = [
        {**sent, "message_id": "m", "flags": [], "recipients": [to("P2"), to("P3")]},
        {**sent, "message_id": "m/copy", "flags": ["copy"], "recipients": [to("P2")]},
    ]
    schema = struct(TABLES["messages"].ddl)
    found = traffic.deliveries(local_frame(spark, rows_of("messages", rows), schema)).toArrow().to_pylist()
    assert {(row["message_id"], row["peer"], row["bytes"]) for row in found} == {("m", "P2", 7), ("m", "P3", 7)}
