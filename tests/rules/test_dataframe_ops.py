"""Tests of the generic DataFrame operations."""

from __future__ import annotations

from datetime import UTC, datetime
from typing import TYPE_CHECKING

from pfspark.rules.dataframe_ops import (
    append,
    in_folders,
    in_ranges,
    keys_of,
    materialized,
    sent_later,
    sent_now,
    union_all,
    upsert,
    with_round_time,
)
from tests.support.frames import frame_of

if TYPE_CHECKING:
    from pyspark.sql import DataFrame, SparkSession

NOW = datetime(2026, 1, 5, 12, tzinfo=UTC)
KEY = ("org", "store", "folder")


def rows(spark: SparkSession, *lines: str) -> DataFrame:
    """Build rows of organization `o` from strings of the form `store folder value`."""
    return frame_of(spark, [("o", *each.split()) for each in lines], "org string, store string, folder string, value string")


def as_text(frame: DataFrame) -> list[str]:
    return sorted(" ".join(str(row[name]) for name in frame.columns if name != "org") for row in frame.collect())


def test_upsert_replaces_all_rows_of_a_key(spark: SparkSession) -> None:
    view = rows(spark, "A F 1", "A F 2", "A G 3", "B F 4")
    changed = rows(spark, "A F 5", "C F 6")
    assert as_text(upsert(view, changed, key=KEY)) == ["A F 5", "A G 3", "B F 4", "C F 6"]
    assert as_text(upsert(view, changed, key=("org", "store"))) == ["A F 5", "B F 4", "C F 6"]
    assert as_text(upsert(view, changed.limit(0), key=KEY)) == as_text(view)
    assert as_text(append(view, changed)) == sorted([*as_text(view), *as_text(changed)])


def test_folder_keys_include_store_and_organization(spark: SparkSession) -> None:
    keys = rows(spark, "A F -", "A F -", "B G -")
    data = rows(spark, "A F 1", "A G 2", "B F 3", "B G 4", "B G 5")
    assert as_text(in_folders(data, keys)) == as_text(materialized(in_folders(data, keys))) == ["A F 1", "B G 4", "B G 5"]
    other_org = keys.selectExpr("'another' as org", "store", "folder")
    assert as_text(in_folders(data, other_org)) == []
    assert as_text(keys_of(data, keys)) == ["A F", "A G", "B F", "B G"]


def test_in_ranges_matches_folder_and_origin(spark: SparkSession) -> None:
    """Bounds are inclusive, any store's range matches, and a change in two ranges is returned once."""
    numbers = [("o", "F", origin, cn) for origin in "AB" for cn in range(1, 8)] + [("o", "G", "A", 3), ("p", "F", "A", 3)]
    changes = frame_of(spark, numbers, "org string, folder string, origin string, cn bigint")
    bounds = [("o", "S", "F", "A", 2, 4), ("o", "T", "F", "A", 4, 5), ("o", "S", "F", "B", 7, 9)]
    ranges = frame_of(spark, bounds, "org string, store string, folder string, origin string, cn_min bigint, cn_max bigint")
    found = sorted((row["org"], row["folder"], row["origin"], row["cn"]) for row in in_ranges(changes, ranges).collect())
    assert found == [("o", "F", "A", cn) for cn in (2, 3, 4, 5)] + [("o", "F", "B", 7)]


def test_union_fills_missing_columns_with_null(spark: SparkSession) -> None:
    assert as_text(union_all(rows(spark, "A F 1"), rows(spark, "B F 2").drop("value"))) == ["A F 1", "B F None"]


def test_round_time_comes_from_the_organization(spark: SparkSession) -> None:
    clock = frame_of(spark, [("o", NOW)], "org string, now timestamp")
    other_org = rows(spark, "B F active").selectExpr("'another' as org", "store", "folder", "value")
    steps = rows(spark, "A F active").unionByName(other_org)
    assert [(row["store"], row["at"]) for row in with_round_time(steps, clock=clock).collect()] == [
        ("A", NOW.replace(tzinfo=None))
    ]


def test_goes_flag_splits_rows_into_now_and_later(spark: SparkSession) -> None:
    cycle = rows(spark, "A F true", "A G false").selectExpr("org", "store", "folder", "cast(value as boolean) as send_now")
    assert as_text(sent_now(cycle)) == ["A F True"]
    assert as_text(sent_later(cycle)) == ["A G False"]


def test_row_with_null_flag_is_sent_neither_now_nor_later(spark: SparkSession) -> None:
    cycle = frame_of(spark, [("o", None)], "org string, send_now boolean")
    assert union_all(sent_now(cycle), sent_later(cycle)).collect() == []
