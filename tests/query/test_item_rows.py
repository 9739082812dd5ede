"""`Lake.items` with `bodies` and `since`, and the view `current_items`."""

from __future__ import annotations

import hashlib
import shutil
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import NamedTuple

import pytest
from pyspark.sql import DataFrame, SparkSession

from pfspark.errors import LakeError, UsageError
from pfspark.lake import Lake
from pfspark.spark.data.conversion import rows_of
from pfspark.storage.failures import SPARK_ERRORS
from tests.support.lakes import DAY, vacuum_local_history
from tests.support.selection import only

pytestmark = pytest.mark.integration


class History(NamedTuple):
    lake: Lake
    rounds: dict[str, int]


def last_round(lake: Lake) -> int:
    return lake.rounds().selectExpr("max(round)").first()[0]


def contents(items: DataFrame) -> list[tuple[str, bytes | None]]:
    return sorted((row["name"], row["body"]) for row in items.collect())


def test_bodies_are_those_of_the_visible_versions(lake: Lake) -> None:
    items = lake.items("PFS1", "/Sales", bodies=True)
    assert contents(items) == [("first", b"first"), ("mine", b"mine, better")]
    assert items.columns == [*lake.items().columns, "body", "blocks"]


def test_result_is_pinned_and_since_continues_from_it(lake: Lake) -> None:
    last = last_round(lake)
    before = lake.sql("SELECT name, body FROM current_items WHERE store = 'PFS1'")
    lake.delete("PFS1", "/Sales", "first", at=f"{DAY}01:06:00Z")
    lake.round(f"{DAY}01:06:00Z", disconnected=["PFS1"])
    [row] = lake.items("PFS1", "/Sales", since=last, bodies=True).collect()
    assert (row["item"], row["version"], row["deleted"], row["body"]) == ("PFS1:1", "PFS1:4", True, None)
    assert contents(before) == [("first", b"first"), ("mine", b"mine, better")]


@pytest.mark.data_loss
def test_damaged_rows_are_skipped_and_a_body_without_an_intact_row_fails(lake: Lake, run: Callable[..., str]) -> None:
    tables = lake._context.tables
    first, yours, mine = (hashlib.sha256(body).hexdigest() for body in (b"first", b"yours", b"mine, better"))
    tables.writer.delete("content", f"hash IN ('{yours}', '{mine}')")
    rows = [(first, b"damaged"), (first, None), (first, b"first"), (mine, b"damaged")]
    tables.writer.append("content", rows_of("content", [{"hash": digest, "body": body} for digest, body in rows]))
    assert contents(lake.items("PFS1", "/Sales", bodies=True).where("name = 'first'")) == [("first", b"first")]
    with pytest.raises(SPARK_ERRORS, match=r"Cannot read /Sales at PFS1\. The body of PFS1:2 does not match its hash"):
        lake.items("PFS1", bodies=True).collect()
    message = "pfspark: Cannot read /Sales at PFS2. The body of PFS2:1 is missing from the `content` table. Run `pfspark audit`"
    run("sql", "SELECT body FROM current_items WHERE store = 'PFS2'", "--lake", tables.where, code=1, stderr=message)


@pytest.mark.parametrize(("since", "as_of"), [(-1, None), (1000, None), (4, 3)])
def test_since_must_not_be_later_than_the_queried_round(gap_lake: Lake, since: int, as_of: int | None) -> None:
    with pytest.raises(UsageError, match=f"Invalid round since={since}. Use a round from 0 to"):
        gap_lake.items(as_of=as_of, since=since)


@pytest.fixture(scope="module")
def history(idle_lake_template: Path, spark: SparkSession, tmp_path_factory: pytest.TempPathFactory) -> Iterator[History]:
    """A lake in which the items at PFS2 change in every possible way, with the last round of each stage."""
    rounds = {}
    with Lake.open(shutil.copytree(idle_lake_template, tmp_path_factory.mktemp("history") / "lake"), spark, ahead=True) as lake:

        def stage(name: str, until: str) -> None:
            lake.run(until)
            rounds[name] = last_round(lake)

        rounds["start"], at = last_round(lake), "2026-01-10T00:00:00Z"
        for path in ("/Aging", "/Moved", "/Dropped", "/Replaced"):
            lake.folder_create("PFS2", path, ["PFS2"], at=at)
            lake.post("PFS2", path, path, name=path[1:], at=at)
        stage("created", "2026-01-10T00:30:00Z")
        lake.post("PFS1", "/Sales", b"late", name="late", at="2026-01-10T01:00:00Z")
        lake.modify("PFS2", "/Sales", "first", b"loser", at="2026-01-10T01:00:00Z")
        lake.modify("PFS1", "/Sales", "first", b"winner", at="2026-01-10T01:01:00Z")
        for minute in ("01", "15", "20"):
            lake.round(f"2026-01-10T01:{minute}:00Z", disconnected=["PFS2"])
        rounds["missed"] = last_round(lake)
        stage("backfilled", "2026-01-10T03:00:00Z")
        at = "2026-01-13T01:30:00Z"  # shortly before the nightly expiry and erasure
        lake.folder_set("PFS2", "/Aging", age_limit="1d", at=at)
        lake.folder_rename("PFS2", "/Moved", "Renamed", at=at)
        lake.folder_delete("PFS2", "/Dropped", at=at)
        lake.folder_delete("PFS2", "/Replaced", at=at)
        lake.replica_remove("PFS2", "/Sales", "PFS2", at=at)
        lake.round(at)
        lake.folder_create("PFS2", "/Replaced", ["PFS2"], at="2026-01-13T01:31:00Z")
        lake.post("PFS2", "/Replaced", b"new", name="new", at="2026-01-13T01:31:00Z")
        stage("removed", "2026-01-13T02:05:00Z")
        losses = lake.losses("PFS2", rounds["start"])
        lake.restore("PFS2", rounds["start"], now="2026-01-13T02:10:00Z", accepted_losses=losses)
        rounds["restored"] = last_round(lake)
        yield History(lake, rounds)


@pytest.mark.data_loss
@pytest.mark.parametrize(
    ("folder", "since", "as_of", "expected"),
    [
        pytest.param("/Moved", "start", "created", [("Moved", b"/Moved")], marks=pytest.mark.exhaustive),
        pytest.param("/Sales", "start", "created", [], marks=pytest.mark.exhaustive),
        ("/Sales", "created", "missed", [("first", b"loser")]),
        ("/Sales", "missed", "backfilled", [("first", b"winner"), ("late", b"late")]),
        ("/Sales", "backfilled", "backfilled", []),
        ("/Sales", "backfilled", "removed", [("first", None), ("late", None)]),
        ("/Aging", "backfilled", "removed", [("Aging", None)]),
        ("/Renamed", "backfilled", "removed", []),
        ("/Dropped", "backfilled", "removed", [("Dropped", None)]),
        ("/Replaced", "backfilled", "removed", [("Replaced", None), ("new", b"new")]),
        ("/Sales", "backfilled", "restored", [("first", b"first"), ("late", None)]),
    ],
)
def test_since_returns_what_changed_at_the_store(history: History, folder: str, since: str, as_of: str, expected: list) -> None:
    lake, rounds = history
    items = lake.items("PFS2", folder, rounds[as_of], since=rounds[since], bodies=True).collect()
    assert sorted((row["name"], row["body"]) for row in items) == expected
    assert all(row["deleted"] == (row["body"] is None) and row["path"] == folder for row in items)


@pytest.mark.exhaustive
@pytest.mark.data_loss
@pytest.mark.parametrize(
    "stages",
    [
        pytest.param(("created", "removed", "restored"), id="three merges"),
        pytest.param(
            ("start", "created", "missed", "backfilled", "removed", "restored"), id="six merges", marks=pytest.mark.exhaustive
        ),
    ],
)
def test_merge_keeps_a_table_current(history: History, spark: SparkSession, tmp_path: Path, stages: tuple[str, ...]) -> None:
    """The merges insert, update and delete rows."""
    lake, rounds = history
    lake.items(bodies=True).limit(0).write.format("delta").save(str(tmp_path / "copy"))
    previous, columns = 0, ("store", "folder", "item", "version", "body")
    for last in (rounds[stage] for stage in stages):
        lake.items(as_of=last, since=previous, bodies=True).createOrReplaceTempView("changed_items")
        spark.sql(f"""
            MERGE INTO delta.`{tmp_path / "copy"}` t USING changed_items s
            ON (t.org, t.store, t.folder, t.item) = (s.org, s.store, s.folder, s.item)
            WHEN MATCHED AND s.deleted THEN DELETE
            WHEN MATCHED THEN UPDATE SET *
            WHEN NOT MATCHED AND NOT s.deleted THEN INSERT *
        """)
        copy, previous = spark.read.format("delta").load(str(tmp_path / "copy")), last
        expected = lake.sql("SELECT * FROM current_items WHERE NOT deleted", as_of=last)
        assert sorted(copy.select(*columns).collect()) == sorted(expected.select(*columns).collect()) != []
    spark.catalog.dropTempView("changed_items")


def test_folder_that_is_unknown_at_both_rounds_is_an_error(history: History) -> None:
    with pytest.raises(UsageError, match="Unknown folder"):
        history.lake.items("PFS2", "/Dropped", history.rounds["removed"], since=history.rounds["start"])


@pytest.mark.data_loss
@pytest.mark.parametrize("table", only("changes", among=["changes", "state", "folder_properties"]))
def test_since_beyond_the_retained_history_says_how_to_start_over(lake: Lake, spark: SparkSession, table: str) -> None:
    lake.folder_create("PFS1", "/Other", ["PFS1"], at=f"{DAY}01:06:00Z")
    lake.round(f"{DAY}01:06:00Z")
    vacuum_local_history(lake, table)
    with Lake.open(lake._context.where, spark) as reopened, pytest.raises(LakeError, match=r"round 4.*since=0"):
        reopened.items("PFS1", "/Sales", since=4).collect()
