"""The ledger on real Delta tables: committed and uncommitted rows, writer exclusion and time travel."""

from __future__ import annotations

import json
import os
import shutil
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from pyspark.errors import PySparkException
from pyspark.sql import SparkSession

from pfspark.errors import DamageError, LakeError, OtherWriterError
from pfspark.model.schemas import STATE_TABLES, TABLES
from pfspark.replication.round_times import last_round_times
from pfspark.spark.data import limits
from pfspark.spark.data.conversion import local_frame, rows_of, schema_of
from pfspark.spark.runtime.requirements import TIME_TRAVEL_SETTINGS
from pfspark.storage import snapshot
from pfspark.storage import tables as delta
from pfspark.storage.delta import delta_rs, table_creation
from pfspark.storage.delta.delta_log import Log
from pfspark.storage.failures import RewrittenError, is_blocked_by_catalog
from pfspark.storage.rounds import ledger_scans
from pfspark.storage.rounds.ledger import FORMAT, HISTORY_TABLES, AsOf, LedgerRow
from pfspark.storage.rounds.round_commit import LedgerWriter
from pfspark.storage.snapshot import Snapshot
from pfspark.storage.tables import Tables

pytestmark = pytest.mark.integration

MONDAY = datetime(2026, 1, 5, tzinfo=UTC)


def replica_row(store: str) -> pa.Table:
    """Return one row of `replicas`, the smallest history table."""
    row = {"org": "main", "store": store, "folder": "1-1", "life": 1, "standing": "active", "at": MONDAY}
    return rows_of("replicas", [row], ["round"])


def edit(name: str) -> pa.Table:
    row = {"org": "main", "edit_id": name, "store": "PFS1", "at": MONDAY, "place": 1, "action": "post"}
    return rows_of("edits", [row])


def stores(tables: Tables, as_of: AsOf = None) -> set[str]:
    return {row["store"] for row in tables.read("replicas", as_of).collect()}


def commit_round(writer: LedgerWriter, tables: Tables, store: str, now: datetime) -> LedgerRow:
    """Commit a round that writes one row."""
    assert writer.last
    number = writer.last.round + 1
    tables.writer.append("replicas", replica_row(store), number)
    versions = {**writer.last.versions, **tables.log.versions(name for name in TABLES if name != "rounds")}
    row = LedgerRow(
        round=number, kind="played", writer=writer.name, turns={"main": now}, began=now, ended=now,
        versions=versions, cursors={"edits": versions["edits"]},
    )  # fmt: skip
    return writer.record(row)


@pytest.fixture(scope="module")
def lake(spark: SparkSession, tmp_path_factory: pytest.TempPathFactory) -> Tables:
    """Rounds: 1 `created`, 2 `opened`, 3 `played` (PFS1), 4 `opened`, 5 `played` (PFS3).

    A killed writer wrote PFS2 in round 4.
    """
    tables = Tables.create(spark, tmp_path_factory.mktemp("lakes") / "lake", history=timedelta(days=2))
    with tables.writing() as writer:
        writer.open()
        commit_round(writer, tables, "PFS1", MONDAY)
        tables.writer.append("replicas", replica_row("PFS2"), 4)
    tables.writer.append("edits", edit("a"))
    with tables.writing() as writer:
        writer.open()
        commit_round(writer, tables, "PFS3", MONDAY + timedelta(hours=1))
    return tables


@pytest.mark.data_loss
@pytest.mark.parametrize("max_in_list", [0, snapshot.MAX_IN_LIST])
def test_uncommitted_rows_are_excluded_by_list_and_by_join(
    lake: Tables, monkeypatch: pytest.MonkeyPatch, max_in_list: int
) -> None:
    monkeypatch.setattr(snapshot, "MAX_IN_LIST", max_in_list)
    stored = lake.reader.read_raw("replicas")
    assert {row["store"] for row in stored.collect()} == {"PFS1", "PFS2", "PFS3"}
    valid = lake.snapshot()._exclude_uncommitted(stored)
    assert sorted(row["store"] for row in valid.collect()) == ["PFS1", "PFS3"] and valid.columns == stored.columns
    assert stores(lake) == {"PFS1", "PFS3"}


@pytest.mark.data_loss
def test_long_ledger_stays_off_the_driver(lake: Tables, spark: SparkSession, monkeypatch: pytest.MonkeyPatch) -> None:
    expected = list(lake.snapshot().rounds())
    monkeypatch.setattr(snapshot, "LEDGER_PAGE", 3)
    assert list(lake.snapshot().rounds()) == expected and len(expected) == 5
    assert lake.snapshot().uncommitted_rounds == {4}
    assert replace(lake.snapshot(), reads_latest=True).uncommitted_rounds == {2, 4}

    monkeypatch.setattr(ledger_scans, "MAX_OPENED", 1)
    monkeypatch.setattr(delta_rs, "IN_MEMORY_ROWS", 4)
    latest = replace(Tables(spark, lake.where).snapshot(), reads_latest=True)
    assert (latest.uncommitted_rounds, latest.arrow("replicas")) == (None, None)
    assert sorted(latest.read("replicas").toArrow()["store"].to_pylist()) == ["PFS1", "PFS3"]
    assert list(latest.rounds()) == expected
    assert last_round_times(latest) == {"main": MONDAY + timedelta(hours=1)}


@pytest.mark.data_loss
def test_expired_pinned_version_is_read_after_an_interrupted_round(
    spark: SparkSession, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Serverless compute always enforces the retention on time travel."""
    tables = Tables.create(spark, tmp_path / "lake")
    with tables.writing() as writer:
        writer.open()
        pinned = commit_round(writer, tables, "PFS1", MONDAY).versions["replicas"]
    long_ago = (datetime.now(UTC) - timedelta(days=40)).timestamp()
    for commit in tmp_path.glob("lake/[rs]*/_delta_log/*.json"):
        os.utime(commit, (long_ago, long_ago))
    tables.writer.append("replicas", replica_row("PFS2"), 4)
    for name in ("replicas", "stores"):  # Databricks makes such commits by itself
        spark.sql(f"ALTER TABLE {tables.name(name)} ALTER COLUMN store COMMENT 'a new comment'")
    spark.sql(f"ALTER TABLE {tables.name('stores')} CLUSTER BY (store)")
    monkeypatch.setattr(delta_rs, "SMALL_ROWS", 0)
    [(setting, value)] = TIME_TRAVEL_SETTINGS.items()
    spark.conf.unset(setting)
    try:
        with pytest.raises(PySparkException, match="Cannot time travel beyond"):
            tables.reader.read_raw("replicas", pinned)
        assert stores(tables) == {"PFS1"}
        with pytest.raises(PySparkException, match="Cannot time travel beyond"):
            tables.reader.read_raw("stores", 0)
        monkeypatch.setattr(Snapshot, "read_if_small", lambda *_: None)
        assert tables.read("stores", 3).count() == 0
    finally:
        spark.conf.set(setting, value)


@pytest.mark.data_loss
def test_pinned_version_that_log_cleanup_deleted_is_read_from_the_next(spark: SparkSession, tmp_path: Path) -> None:
    tables = Tables.create(spark, tmp_path / "lake")
    tables.settings.update("replicas", {"delta.checkpointInterval": "1"})
    with tables.writing() as writer:
        writer.open()
        pinned = commit_round(writer, tables, "PFS1", MONDAY).versions["replicas"]
    tables.writer.append("replicas", replica_row("PFS2"), 4)
    tables.writer.append("replicas", replica_row("superseded"), 2)
    for file in Log(tmp_path / "lake" / "replicas").paths(range(pinned + 1)):
        file.unlink()
    assert stores(Tables.open(spark, tmp_path / "lake")) == {"PFS1"}
    tables.settings.update("edits", {"delta.checkpointInterval": "1"})
    tables.writer.append("edits", edit("later"))
    for file in Log(tmp_path / "lake" / "edits").paths(range(tables.log.version("edits"))):
        file.unlink()
    with pytest.raises(LakeError, match=r"Round 3 of .* is older than the retained history of table `edits`"):
        tables.read("edits", 3)


def test_missing_state_table_is_damage_only_if_pinned(tmp_path: Path, spark: SparkSession) -> None:
    tables, name = Tables.create(spark, tmp_path / "lake"), STATE_TABLES[0]
    shutil.rmtree(tmp_path / "lake" / name)
    assert tables.log_checks.damaged_files(name) == ["_delta_log"]
    row = tables.snapshot().row
    with tables.writing() as writer:
        writer.record(replace(row, round=2, format=3, versions={key: 0 for key in row.versions if key not in STATE_TABLES}))
        opened = writer.open()
    assert tables.log_checks.damaged_files(name) == [] and opened.arrow(name).num_rows == 0


@pytest.mark.exhaustive
def test_rewrite_keeps_key_ranges_and_order(spark: SparkSession, tmp_path: Path) -> None:
    tables = Tables.create(spark, tmp_path / "lake")
    rows = tables.writer.to_dataframe("replicas", pa.concat_tables(map(replica_row, "DAFCBE")), 1)
    tables.writer.rewrite("replicas", rows.repartitionByRange(2, "store").sortWithinPartitions("store"), 1)
    files = delta_rs.paths(tmp_path / "lake" / "replicas")
    assert sorted("".join(pq.read_table(file)["store"].to_pylist()) for file in files) == ["ABC", "DEF"]


def test_catalog_refusal_is_recognized(spark: SparkSession) -> None:
    """A catalog-managed table needs a Unity Catalog server, so this checks the error that Delta would raise for it."""
    errors = spark._jvm.org.apache.spark.sql.delta.DeltaErrors
    assert is_blocked_by_catalog(Exception(errors.operationBlockedOnCatalogManagedTable("OPTIMIZE").getMessage()))
    assert not is_blocked_by_catalog(Exception("Permission denied"))


def test_new_lake_has_all_declared_tables(lake: Tables, spark: SparkSession) -> None:
    for name, table in TABLES.items():
        assert tuple(lake.read(name).columns) == table.names
    properties = {row["key"]: row["value"] for row in spark.sql(f"SHOW TBLPROPERTIES {lake.name('changes')}").collect()}
    assert properties["delta.logRetentionDuration"] == "interval 48 hours"
    assert properties["delta.deletedFileRetentionDuration"] == "interval 48 hours"
    assert properties["delta.checkpointInterval"] == "100"
    assert {"changes", "messages", "receipts", "state", "replicas", "backfill", "agenda"} == set(HISTORY_TABLES)


def test_ledger_has_one_row_per_round_number(lake: Tables) -> None:
    rows = [(row["round"], row["kind"]) for row in lake.read("rounds").orderBy("round").collect()]
    assert rows == [(1, "created"), (2, "opened"), (3, "played"), (4, "opened"), (5, "played")]


@pytest.mark.data_loss
def test_rows_are_invisible_before_their_ledger_row(lake: Tables, spark: SparkSession) -> None:
    again = Tables.open(spark, lake.where)
    lake.writer.append("replicas", replica_row("PFS9"), 6)
    assert stores(again) == {"PFS1", "PFS3"}


@pytest.mark.parametrize(
    ("as_of", "expected"),
    [
        (1, set()),
        (2, set()),
        (3, {"PFS1"}),
        (4, {"PFS1"}),
        (5, {"PFS1", "PFS3"}),
        (MONDAY, {"PFS1"}),
        (MONDAY + timedelta(minutes=59), {"PFS1"}),
        (MONDAY + timedelta(hours=2), {"PFS1", "PFS3"}),
    ],
)
def test_time_travel_by_round_or_timestamp(lake: Tables, as_of: AsOf, expected: set[str]) -> None:
    assert stores(lake, as_of) == expected


def test_time_travel_excludes_later_edits(lake: Tables) -> None:
    assert [row["edit_id"] for row in lake.read("edits", 5).collect()] == ["a"]
    assert lake.read("edits", 3).collect() == []


@pytest.mark.parametrize(
    ("as_of", "message"),
    [(0, "from 1 to 5"), (7, "from 1 to 5"), (MONDAY - timedelta(days=1), "no round at or before 2026-01-04T00:00:00Z")],
)
def test_time_travel_to_unknown_round_is_rejected(lake: Tables, as_of: AsOf, message: str) -> None:
    with pytest.raises(LakeError, match=message):
        lake.read("replicas", as_of)


FAR = datetime(2999, 1, 1, tzinfo=UTC)
"""A time far ahead of the system time, which is the time of rounds in which no organization runs."""


@pytest.fixture(scope="module")
def skewed_ledger(spark: SparkSession, tmp_path_factory: pytest.TempPathFactory) -> pa.Table:
    """A ledger with one organization far ahead of the system time and one behind it, with maintenance between rounds."""
    tables = Tables.create(spark, tmp_path_factory.mktemp("lakes") / "lake")
    schedule = [(3, "main", 0), (5, "main", 1), (7, "old", 0), (9, None, 0), (11, "main", 1), (13, "main", 2), (15, "old", 1)]
    for number, org, hours in schedule:
        with tables.writing() as writer:
            row, now = writer.open().row, datetime.now(UTC)
            round_times = {org: (FAR if org == "main" else MONDAY) + timedelta(hours=hours)} if org else {}
            kind = "restored" if number == 11 else "played" if org else "maintained"
            writer.record(replace(row, round=number, kind=kind, turns=round_times, began=now, ended=now))
    return tables.reader.read_raw("rounds").toArrow()


@pytest.mark.parametrize(
    ("org", "as_of", "round"),
    [
        ("main", FAR - timedelta(hours=1), 2),  # created and opened, but no round has run
        ("main", FAR, 4),  # excludes later `opened` rows despite their earlier system time
        ("main", FAR + timedelta(minutes=59), 4),
        ("main", FAR + timedelta(hours=1), 12),  # the restore has the same time as the previous round
        ("main", FAR + timedelta(hours=2), 15),
        ("old", MONDAY - timedelta(hours=1), None),
        ("old", MONDAY, 7),  # excludes later maintenance and rounds of other organizations
        ("old", MONDAY + timedelta(minutes=59), 7),
        ("old", MONDAY + timedelta(hours=1), 15),
        ("old", FAR, 15),
        (None, MONDAY, None),  # the first round was already past that time
        (None, FAR, 4),
        (None, FAR + timedelta(hours=1), 12),
        (None, FAR + timedelta(hours=2), 15),
    ],
)
def test_as_of_timestamp_uses_organization_clock(
    skewed_ledger: pa.Table, spark: SparkSession, org: str | None, as_of: datetime, round: int | None
) -> None:
    """The result ignores the system time and other organizations."""
    ledger = local_frame(spark, skewed_ledger, schema_of("rounds"))
    assert ledger_scans.round_at(ledger, as_of, org) == round


def test_ledger_rows_are_chained_by_digest(lake: Tables) -> None:
    rows = [LedgerRow.read(row) for row in lake.read("rounds").orderBy("round").toArrow().to_pylist()]
    before = ""
    for row in rows:
        assert row.sealed(before) == row
        assert row.sealed(before + "x").digest != row.digest
        before = row.digest


@pytest.mark.exhaustive
def test_ledger_commits_record_their_round(lake: Tables, spark: SparkSession) -> None:
    metadata = [row["userMetadata"] for row in spark.sql(f"DESCRIBE HISTORY {lake.name('rounds')}").collect()]
    assert metadata == ["5", "4", "3", "2", "1", None]


@pytest.mark.data_loss
@pytest.mark.integration
def test_edits_beyond_the_cache_are_read_once_whatever_was_compacted(lake: Tables, monkeypatch: pytest.MonkeyPatch) -> None:
    """Their files are scanned while they hold no older rows. Otherwise the change feed is."""
    monkeypatch.setenv(limits.CACHE_VARIABLE, "0")

    def read_after(version):
        rows = lake.reader.edits_between(version, lake.log.version("edits")).frame(lake.spark)
        assert rows.schema.simpleString() == schema_of("edits").simpleString()
        return sorted(row["edit_id"] for row in rows.select("edit_id").collect()), len(rows.inputFiles())

    empty = lake.log.version("edits")
    lake.writer.append("edits", edit("b"))
    first = lake.log.version("edits")
    lake.writer.append("edits", edit("c"))
    lake.writer.append("edits", edit("c"))
    assert read_after(first) == (["c", "c"], 2)
    delta_rs.compact(lake.location.delta_rs_path("edits"))
    compacted = lake.log.version("edits")
    lake.writer.append("edits", edit("d"))
    assert read_after(first) == (["c", "c", "d"], 0)
    assert read_after(empty)[0] == ["b", "c", "c", "d"]
    assert read_after(compacted) == (["d"], 1)


@pytest.mark.data_loss
def test_edits_between_rejects_range_with_restore(lake: Tables, spark: SparkSession) -> None:
    """The change feed reports restored rows as inserts, so the caller must read the table instead."""
    lake.writer.append("edits", edit("b"))
    first = lake.log.version("edits")
    lake.writer.append("edits", edit("c"))
    spark.sql(f"OPTIMIZE {lake.name('edits')}")
    lake.writer.append("edits", edit("d"))
    assert {row["edit_id"] for row in lake.reader.edits_between(first, lake.log.version("edits")).rows.to_pylist()} == {"c", "d"}
    spark.sql(f"RESTORE TABLE {lake.name('edits')} TO VERSION AS OF {first + 1}")
    with pytest.raises(RewrittenError, match=r"`edits` in .* was written by RESTORE"):
        lake.reader.edits_between(first, lake.log.version("edits"))
    last = lake.log.version("edits")
    lake.writer.append("edits", edit("e"))
    assert [row["edit_id"] for row in lake.reader.edits_between(last, lake.log.version("edits")).rows.to_pylist()] == ["e"]


@pytest.mark.data_loss
def test_rolled_back_ledger_blocks_new_rounds(spark: SparkSession, tmp_path: Path) -> None:
    """The error is not about another writer. After the ledger is restored, rounds continue with the next number."""
    tables = Tables.create(spark, tmp_path / "lake")
    for _ in range(3):
        with tables.writing() as writer:
            last = writer.open().row.round
    latest = tables.log.version("rounds")
    spark.sql(f"RESTORE TABLE {tables.name('rounds')} TO VERSION AS OF {latest - 2}")
    assert tables.snapshot().row.round == last - 2
    with tables.writing() as writer, pytest.raises(LakeError, match=f"ends with round {last - 2}, but round {last} was"):
        writer.open()
    spark.sql(f"RESTORE TABLE {tables.name('rounds')} TO VERSION AS OF {latest}")
    with tables.writing() as writer:
        assert writer.open().row.round == last + 1


@pytest.mark.data_loss
def test_second_writer_is_rejected_immediately(lake: Tables, spark: SparkSession) -> None:
    with lake.writing() as first:
        with (
            pytest.raises(OtherWriterError, match=first.name.rsplit(":", 1)[0]) as error,
            Tables.open(spark, lake.where).writing(),
        ):
            pass
        assert error.value.exit_code == 4
        lake.writer.append("edits", edit("meanwhile"))  # submitting edits is not blocked
    with Tables.open(spark, lake.where).writing() as second:
        assert second.last is None


def test_lock_is_released_while_forked_process_holds_its_file(lake: Tables, spark: SparkSession) -> None:
    with lake.writing() as first:
        assert first._lock is not None
        forked = os.dup(first._lock._file.fileno())  # like the descriptor that a child inherits
    with Tables.open(spark, lake.where).writing():
        os.close(forked)


@pytest.mark.data_loss
def test_table_without_log_is_reported_as_damaged(lake: Tables, spark: SparkSession, tmp_path: Path) -> None:
    path = shutil.copytree(lake.where, tmp_path / "lake")
    shutil.rmtree(path / "links" / "_delta_log")
    with pytest.raises(DamageError, match=r"`links` in .* cannot be read: its file _delta_log is missing or corrupt"):
        Tables.open(spark, path).log.versions(["links"])


@pytest.mark.data_loss
def test_overtaken_writer_in_catalog_cannot_commit(spark: SparkSession) -> None:
    """A catalog has no lock file, so the round number fences a writer that stalled while another opened the ledger."""
    spark.sql("DROP SCHEMA IF EXISTS spark_catalog.a_lake CASCADE")
    tables = Tables.create(spark, "spark_catalog.a_lake")
    slow = LedgerWriter(tables, tables.snapshot)
    slow.open()
    tables.writer.append("replicas", replica_row("PFS1"), 3)
    with tables.writing() as other:
        other.open()
        assert slow.last
        with pytest.raises(OtherWriterError, match="has claimed round 3"):
            slow.record(replace(slow.last, round=3, kind="played", writer=slow.name, began=MONDAY, ended=MONDAY))
        commit_round(other, tables, "PFS2", MONDAY)
    assert tables.snapshot().summary.abandoned == {3}
    assert stores(Tables.open(spark, "spark_catalog.a_lake")) == {"PFS2"}
    assert [row["kind"] for row in tables.read("rounds").orderBy("round").collect()] == ["created", "opened", "opened", "played"]


def test_location_without_lake_is_rejected(spark: SparkSession, tmp_path: Path) -> None:
    for path in (tmp_path, tmp_path / "absent", "spark_catalog.no_such_schema"):
        with pytest.raises(LakeError, match="is not a lake"):
            Tables.open(spark, path)
    Tables.require_lake("spark_catalog.no_such_schema")  # only Spark can check a schema
    for path, code in ((tmp_path, 1), (tmp_path / "absent", 2)):
        with pytest.raises(LakeError, match="is not a lake") as refusal:
            Tables.require_lake(path)
        assert refusal.value.exit_code == code


@pytest.mark.data_loss
def test_create_rejects_occupied_location(lake: Tables, spark: SparkSession, tmp_path: Path) -> None:
    with pytest.raises(LakeError, match="A lake already exists"):
        Tables.create(spark, lake.where)
    (tmp_path / "thesis.doc").write_text("mine")
    with pytest.raises(LakeError, match=r"not empty .it contains 'thesis.doc'"):
        Tables.create(spark, tmp_path)
    assert [file.name for file in tmp_path.iterdir()] == ["thesis.doc"]


def test_lake_of_newer_pfspark_is_rejected(lake: Tables, spark: SparkSession, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(delta, "FORMAT", 0)
    with pytest.raises(LakeError, match=rf"newer pfspark .format {FORMAT}; this version supports 0"):
        Tables.open(spark, lake.where)


def test_interrupted_creation_is_reported_and_can_be_repeated(spark: SparkSession, tmp_path: Path) -> None:
    path = tmp_path / "lake"
    unfinished = Tables(spark, path)
    for name in ("rounds", "changes"):
        table_creation.create(unfinished, name, timedelta(days=30))
    with pytest.raises(LakeError, match="did not finish"):
        Tables.open(spark, path)
    assert Tables.create(spark, path).snapshot().row.round == 1


def test_special_characters_in_location_are_quoted(spark: SparkSession, tmp_path: Path) -> None:
    unfinished = Tables(spark, tmp_path / "it's `odd`; DROP")
    table_creation.create(unfinished, "agenda", timedelta(days=30))
    assert unfinished.reader.read_raw("agenda").count() == 0
    log = tmp_path / "it's `odd`; DROP" / "agenda" / "_delta_log" / "00000000000000000000.json"
    assert json.loads(log.read_text().splitlines()[0])
