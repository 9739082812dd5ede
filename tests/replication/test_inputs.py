"""Directory entries and edits, which any program may append to a lake."""

from datetime import UTC, datetime, timedelta
from itertools import permutations

import pytest

from pfspark.lake import Lake
from pfspark.model.keys import STORE_KEY
from pfspark.replication.directory import latest_per_key
from pfspark.spark.data.conversion import rows_of
from tests.support.frames import values

NOW = datetime(2026, 1, 5, tzinfo=UTC)
OUT_OF_RANGE = 9 * 10**18
"""Microseconds since 1970."""


def test_latest_valid_directory_entry_wins_in_any_order():
    variants = [{"site": "X"}, {"site": "Y"}, {"at": NOW - timedelta(days=1)}, {"at": OUT_OF_RANGE}, {"org": None}]
    rows = rows_of("stores", [{"org": "o", "store": "A", "site": "Z", "at": NOW} | each for each in variants])
    for order in permutations(range(rows.num_rows)):
        [current] = latest_per_key(rows.take(list(order)), STORE_KEY).to_pylist()
        assert (current["site"], current["retired"]) == ("Y", False)


@pytest.mark.integration
def test_edits_without_a_key_are_ignored_and_invalid_times_become_null(spark, tmp_path):
    with Lake.create(tmp_path / "lake", spark) as lake:
        for variant in ({}, {"org": None}, {"edit_id": None}, {"edit_id": "far", "at": OUT_OF_RANGE}):
            lake._context.tables.writer.append("edits", rows_of("edits", [{"org": "o", "edit_id": "valid", "at": NOW} | variant]))
            pending = values(spark, lake._context.state().node("edits"), "edit_id", "at")
    assert pending == [("far", None), ("valid", NOW)]
