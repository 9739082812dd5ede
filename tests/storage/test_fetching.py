"""A fetch returns the rows that Spark would, and opens only the files that may hold them."""

from datetime import UTC, datetime, timedelta

import pyarrow as pa
import pyarrow.compute as pc
import pytest

from pfspark.spark.data import limits
from pfspark.spark.data.matches import Contains, GreaterThan, IsNull
from pfspark.spark.data.relation import Unfetched
from pfspark.storage.backends.local.reader import DeltaRsReader
from pfspark.storage.delta import delta_rs, fetching

pytestmark = [pytest.mark.integration, pytest.mark.data_loss]

START = datetime(2026, 1, 5, tzinfo=UTC)
NUMBERS = pa.schema([("n", pa.int64())])
LONG = "x" * 40


@pytest.fixture(scope="module")
def table(spark, tmp_path_factory):
    """Three files of ten rows. Spark truncates their statistics: times to milliseconds, and text to 32 characters."""
    path = tmp_path_factory.mktemp("fetching") / "table"
    time = f"if(id = 25, null, timestamp_micros({int(START.timestamp()) * 10**6} + id)) as at"
    spark.range(0, 30, 1, 3).selectExpr("id as n", time, f"concat('{LONG}', id) as text").write.format("delta").save(str(path))
    return path


@pytest.mark.parametrize(
    ("row_filter", "expected"),
    [
        (pc.field("at") >= START + timedelta(microseconds=28), [28, 29]),
        (pc.field("at").is_null() | (pc.field("at") <= START), [0, 25]),
        (pc.field("text").isin([f"{LONG}7", f"{LONG}19"]), [7, 19]),
        (pc.field("n") > 29, []),
    ],
)
def test_truncated_statistics_hide_no_row(table, row_filter, expected):
    assert sorted(fetching.fetch(table, None, row_filter, NUMBERS)["n"].to_pylist()) == expected
    assert sorted(delta_rs.read(table, NUMBERS, None, row_filter)["n"].to_pylist()) == expected


def test_only_files_within_the_bounds_count_toward_the_limits(table, monkeypatch):
    monkeypatch.setattr(fetching, "MAX_SEARCHED_ROWS", 10)
    assert fetching.fetch(table, None, pc.field("n") == 12, NUMBERS).num_rows == 1
    assert fetching.fetch(table, None, pc.field("text") == f"{LONG}12", NUMBERS) is Unfetched.NEEDS_SPARK
    monkeypatch.setenv(limits.CACHE_VARIABLE, "5")
    assert fetching.fetch(table, None, pc.field("n") >= 0, NUMBERS) is Unfetched.TOO_LARGE


def test_pages_exceed_the_cache_but_leave_out_row_groups_that_are_too_large(table, monkeypatch):
    def pages():
        return sorted(page["n"].to_pylist() for page in fetching.fetch_pages(table, None, pc.field("n") < 12, NUMBERS))

    monkeypatch.setenv(limits.CACHE_VARIABLE, "5")
    assert pages() == [[*range(10)], [10, 11]]
    monkeypatch.setattr(fetching, "MAX_DECODED_BYTES", 1)
    assert pages() == []


def test_pages_end_at_the_limit_of_the_search(table, monkeypatch):
    monkeypatch.setattr(fetching, "MAX_SEARCHED_ROWS", 25)
    assert [page.num_rows for page in fetching.fetch_pages(table, None, pc.field("n") >= 0, NUMBERS)] == [10, 10]


def test_lookups_in_a_table_beyond_the_memory_of_the_driver_are_fetched(gap_lake, monkeypatch):
    lookup = gap_lake._context.current()
    stored = lookup.snapshot.arrow("content", columns=["hash", "body"]).to_pylist()
    monkeypatch.setattr(DeltaRsReader, "is_within", lambda *_: False)
    large = lookup.snapshot.relation("content", cache=True)
    assert stored and large.rows is None and not lookup.snapshot.is_readable_on_driver("content")
    for digest, expected in ((stored[0]["hash"], [{"body": stored[0]["body"]}]), ("absent", [])):
        assert lookup.history("content", "body", hash=digest).rows.to_pylist() == expected
        assert lookup.where(large, "body", hash=digest).try_fetch().rows.to_pylist() == expected


@pytest.mark.parametrize("reader", ["whole files", "row groups", "Spark"])
def test_every_reader_looks_up_the_same_rows(gap_lake, spark, monkeypatch, reader):
    snapshot = gap_lake._context.tables.snapshot()
    stored = snapshot.relation("receipts", cache=True).rows.to_pylist()
    first = min(row["round"] for row in stored if row["edit_id"] is None)
    expected = [row["message_id"] for row in stored if row["edit_id"] is None and row["round"] > first]
    if reader == "row groups":
        monkeypatch.setattr(delta_rs, "IN_MEMORY_ROWS", 0)
    elif reader == "Spark":
        monkeypatch.setattr(delta_rs, "IS_INSTALLED", False)
    where = {"org": ["main", "other"], "store": Contains("FS"), "edit_id": IsNull(), "round": GreaterThan(first)}
    found = snapshot.relation("receipts", ["message_id"], where=where)
    assert (found.rows is None) == (reader == "Spark")
    assert sorted(each for (each,) in found.frame(spark).collect()) == sorted(expected) != []
