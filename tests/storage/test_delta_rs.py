"""delta-rs and Spark read and write the same tables in any combination."""

from __future__ import annotations

import errno
import json
import os
import shutil
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from itertools import pairwise
from pathlib import Path
from typing import Any

import deltalake
import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.dataset
import pyarrow.fs
import pytest
from pyspark.sql import DataFrame, SparkSession
from pyspark.sql.types import ArrayType, BinaryType, BooleanType, DataType, LongType, MapType, StructType, TimestampType

from pfspark.errors import LakeError, OtherWriterError
from pfspark.lake import Lake
from pfspark.lake.reading.snapshots import open_reader
from pfspark.model.schemas import IMAP_MAPPING, TABLES
from pfspark.spark.data import limits
from pfspark.spark.data.conversion import rows_of, schema_of
from pfspark.storage.backends.local import compactor as local_compactor
from pfspark.storage.backends.spark import compactor as spark_compactor
from pfspark.storage.backends.table_rows import conform
from pfspark.storage.delta import delta_rs, delta_rs_cache, hard_links, table_creation
from pfspark.storage.rounds import round_commit
from pfspark.storage.rounds.ledger import LEDGER
from pfspark.storage.sidecars.sidecar_files import WRITER_LOCK
from pfspark.storage.tables import Tables
from tests.support.lakes import DAY, LakeCopier
from tests.support.selection import only

QUARTER = timedelta(minutes=15)
DAWN = datetime.fromisoformat(f"{DAY}06:00:00Z")
AT = datetime(2026, 1, 5, 12, 0, 0, 123456, tzinfo=UTC)
SAMPLE_VALUES: dict[type[DataType], Any] = {BooleanType: True, LongType: 2**62, TimestampType: AT, BinaryType: b"\x00\xff"}


def sample(kind: DataType) -> Any:
    """Return a sample value of a type, with all nested fields filled."""
    if isinstance(kind, StructType):
        return {field.name: sample(field.dataType) for field in kind}
    if isinstance(kind, ArrayType):
        return [sample(kind.elementType)] * 2
    if isinstance(kind, MapType):
        return {"a": sample(kind.valueType), "ü": sample(kind.valueType)}
    return SAMPLE_VALUES.get(type(kind), "Grüße\n")


def rows(name: str) -> pa.Table:
    """Return three rows of a table: one full, one with only its key, and one with empty arrays and maps."""
    full = sample(schema_of(name))
    empty = {key: [] if isinstance(value, list) else {} if isinstance(value, dict) else value for key, value in full.items()}
    records = [full, {key: full[key] for key in TABLES[name].key}, empty]
    maps = [{key: list(cell.items()) if isinstance(cell, dict) else cell for key, cell in row.items()} for row in records]
    return rows_of(name, maps)


def rows_as_json(tables: Tables, name: str) -> list[str]:
    frame = tables.reader.read_raw(name).toArrow()
    return sorted(json.dumps(row, default=str, sort_keys=True) for row in frame.to_pylist())


@pytest.fixture(scope="module")
def tables(spark: SparkSession, tmp_path_factory: pytest.TempPathFactory) -> Tables:
    return Tables.create(spark, tmp_path_factory.mktemp("native") / "lake")


@pytest.mark.data_loss
@pytest.mark.integration
@pytest.mark.parametrize("name", only("changes", "content", "edits", among=sorted(TABLES.keys() - {LEDGER})))
def test_spark_and_delta_rs_read_each_others_writes(tables: Tables, name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """Also after compaction. Spark gets the rows by the path for large inputs; other tests cover small inputs."""
    monkeypatch.setattr(limits, "MAX_ROWS", 3)
    written = rows(name)
    delta_rs_appends = []
    original = delta_rs.append
    monkeypatch.setattr(delta_rs, "append", lambda *args, **kwargs: (delta_rs_appends.append(name), original(*args, **kwargs)))
    tables.writer.append(name, written)
    once = rows_as_json(tables, name)
    assert len(once) == 3 and delta_rs_appends == [name]
    monkeypatch.setattr(delta_rs, "IS_INSTALLED", False)
    tables.writer.append(name, written)
    monkeypatch.setattr(delta_rs, "IS_INSTALLED", True)
    assert rows_as_json(tables, name) == sorted(2 * once) and delta_rs_appends == [name]
    if name in ("edits", "state"):
        tables.compactor.optimize_and_vacuum(name)
        tables.writer.append(name, written)
        assert rows_as_json(tables, name) == sorted(3 * once)
        from deltalake import DeltaTable

        assert DeltaTable(Path(tables.where) / name).to_pyarrow_table(engine="datafusion").num_rows == 9


@pytest.mark.exhaustive
def test_dataset_uses_native_arrow_file_system(tables: Tables) -> None:
    """Arrow's threads outlive a read, and one that releases a Python file during shutdown aborts the process."""
    opened = delta_rs.dataset(Path(tables.where) / LEDGER, None, pc.field("round") > 0)
    assert isinstance(opened, pyarrow.dataset.FileSystemDataset) and opened.to_table().num_rows > 0
    assert isinstance(opened.filesystem, pyarrow.fs.LocalFileSystem)


@pytest.mark.integration
@pytest.mark.data_loss
def test_change_feed_includes_edits_of_both_writers(tables: Tables, monkeypatch: pytest.MonkeyPatch) -> None:
    before = tables.log.version("edits")
    one = {"org": "o", "edit_id": "one", "store": "A", "at": AT, "action": "post", "properties": [("a", "b")]}
    tables.writer.append("edits", rows_of("edits", [one]))
    monkeypatch.setattr(delta_rs, "IS_INSTALLED", False)
    tables.writer.append("edits", rows_of("edits", [{**one, "edit_id": "two"}]))
    fresh = tables.reader.edits_between(before, tables.log.version("edits")).frame(tables.spark).toArrow().to_pylist()
    assert {row["edit_id"]: row["properties"] for row in fresh} == {"one": [("a", "b")], "two": [("a", "b")]}


@pytest.mark.exhaustive
def test_append_records_round_in_commit_metadata(tables: Tables) -> None:
    tables.writer.append("state", rows_of("state", [{"org": "o", "store": "A", "folder": "A:1"}], ["round"]), 7)
    [last] = tables.spark.sql(f"DESCRIBE HISTORY {tables.name('state')} LIMIT 1").collect()
    assert last["userMetadata"] == "7"
    assert tables.reader.read_raw("state").where("round = 7").count() == 1


@pytest.mark.exhaustive
def test_externally_added_column_is_null_in_new_rows(spark: SparkSession, tmp_path: Path) -> None:
    tables = Tables.create(spark, tmp_path / "lake")
    for name in ("stores", "state"):
        note = deltalake.Field("note", deltalake.schema.PrimitiveType("string"))
        deltalake.DeltaTable(tmp_path / "lake" / name).alter.add_columns([note])
        tables.writer.append(name, rows(name))
        result = tables.driver.arrow(name)
        assert result is not None and result.equals(conform(name, rows(name), None))
        assert tables.reader.read_raw(name).toArrow()["note"].to_pylist() == [None] * 3


@pytest.mark.exhaustive
def test_round_is_claimed_in_ledger_with_column_mapping(spark: SparkSession, tmp_path: Path) -> None:
    tables = Tables.create(spark, tmp_path / "lake")
    spark.sql(f"ALTER TABLE {tables.name(LEDGER)} SET TBLPROPERTIES ('delta.columnMapping.mode' = 'name')")
    with tables.writing() as writer:
        assert writer.open().row.round == 2
    assert tables.snapshot().row.round == 2


@pytest.mark.exhaustive
@pytest.mark.parametrize(
    "alteration",
    ["CLUSTER BY (org)", "SET TBLPROPERTIES ('delta.enableRowTracking' = 'true', 'delta.enableInCommitTimestamps' = 'true')"],
)
def test_unsupported_writer_features_fall_back_to_spark(spark: SparkSession, tmp_path: Path, alteration: str) -> None:
    tables = Tables.create(spark, tmp_path / "lake")
    for name in ("edits", "state", LEDGER):
        spark.sql(f"ALTER TABLE {tables.name(name)} {alteration.replace('(org)', '(round)' if name == LEDGER else '(org)')}")
    for name in ("edits", "state"):
        tables.writer.append(name, rows(name))
        assert rows_as_json(tables, name) == sorted(
            json.dumps(row, default=str, sort_keys=True) for row in rows(name).to_pylist()
        )
    with tables.writing() as writer:
        assert [writer.open().row.round, tables.snapshot().row.round] == [2, 2]


@pytest.mark.exhaustive
def test_delta_rs_write_failure_raises_lake_error(tables: Tables, monkeypatch: pytest.MonkeyPatch) -> None:
    def full(*args: Any, **kwargs: Any) -> None:
        raise OSError("Generic LocalFileSystem error: No space left on device (os error 28)")

    monkeypatch.setattr(delta_rs, "append", full)
    with pytest.raises(LakeError, match=r"`state` in .* could not be written: No space left on device"):
        tables.writer.append("state", rows_of("state", [], ["round"]), 8)


@pytest.mark.exhaustive
@pytest.mark.data_loss
def test_small_table_is_inlined_and_matches_spark_read(gap_lake: Lake, monkeypatch: pytest.MonkeyPatch) -> None:
    """Both paths exclude uncommitted rows and rows of later rounds."""
    snapshot = open_reader(gap_lake._context, 5).snapshot
    frames: dict[str, list[DataFrame]] = {}
    for small in (2_000, -1):
        monkeypatch.setattr(delta_rs, "SMALL_ROWS", small)
        for name in TABLES:
            frames.setdefault(name, []).append(snapshot.read(name))
    for name, (few, many) in frames.items():
        assert few.schema.simpleString() == many.schema.simpleString(), name
        contents = [sorted(repr(row) for row in frame.toArrow().to_pylist()) for frame in (few, many)]
        assert contents[0] == contents[1], name
        if not snapshot.is_unwritten(name):
            plans = [frame._jdf.queryExecution().toString() for frame in (few, many)]
            assert "LocalRelation" in plans[0] and "parquet" in plans[1].lower(), name


@pytest.mark.exhaustive
@pytest.mark.data_loss
def test_next_writer_compacts_long_ledger(gap_lake_path: Path, spark: SparkSession, monkeypatch: pytest.MonkeyPatch) -> None:
    """The rows, the history and the digest chain are preserved, and no round number is reused."""

    def round_records() -> list[dict[str, Any]]:
        with Lake.open(gap_lake_path, spark) as lake:
            return list(lake.lines("rounds"))

    before, initial = round_records(), delta_rs.file_count(gap_lake_path / LEDGER)
    assert initial > 3
    monkeypatch.setattr(
        local_compactor, "MAX_LEDGER_FILES", initial + 2
    )  # the first writer adds two rows before its round: it migrates
    with Lake.open(gap_lake_path, spark) as lake:
        lake.round(open_reader(lake._context).at["main"] + timedelta(minutes=15))
    after = delta_rs.file_count(gap_lake_path / LEDGER)
    assert after > initial
    with Lake.open(gap_lake_path, spark) as lake:
        lake.round(open_reader(lake._context).at["main"] + timedelta(minutes=15))
        assert [line["id"] for line in lake.audit() if line.get("rows")] == []
    assert delta_rs.file_count(gap_lake_path / LEDGER) < after
    assert round_records()[: len(before)] == before
    assert Tables.open(spark, gap_lake_path).snapshot(before[-1]["round"]).row.round == before[-1]["round"]


@pytest.mark.data_loss
@pytest.mark.integration
def test_long_run_compacts_round_tables(copy_new_lake: LakeCopier, spark: SparkSession, monkeypatch: pytest.MonkeyPatch) -> None:
    """Of the user tables, only `content` is compacted. Current and past query results match those of an uncompacted lake."""
    files: list[int] = []

    def run_rounds(name: str, max_files: int) -> tuple[Path, list[str]]:
        monkeypatch.setattr(local_compactor, "MAX_LEDGER_FILES", max_files)
        path = copy_new_lake(name)
        with Lake.open(path, spark) as lake:
            for quarter in range(5):
                at = DAWN + quarter * QUARTER
                lake.post("PFS1", "/Sales", f"note {quarter}", at=at, edit_id=f"note {quarter}")
                lake.round(at)
                files.append(delta_rs.file_count(path / LEDGER))
            *checks, certificate = lake.audit()
            assert certificate["kind"] == "certificate" and {*certificate["checks"].values()} == {0}
            lines = [lake.lines("messages"), lake.lines("messages", as_of=3), lake.lines("edits"), checks]
            return path, [json.dumps(line, sort_keys=True) for each in lines for line in each]

    path, lines = run_rounds("compacted", 2)
    assert max(files) == 3 and sum(after < before for before, after in pairwise(files)) == 2
    uncompacted, others = run_rounds("uncompacted", 100)
    assert lines == others and max(files) > 5
    for name in ("receipts", "messages", "state", "content"):
        assert 1 <= delta_rs.file_count(path / name) < 4 < delta_rs.file_count(uncompacted / name)
    assert delta_rs.file_count(path / "edits") == delta_rs.file_count(uncompacted / "edits") > 5
    assert Tables.open(spark, path).snapshot().broken_links() == 0


@pytest.mark.integration
@pytest.mark.data_loss
def test_transaction_number_is_committed_once(tables: Tables, monkeypatch: pytest.MonkeyPatch) -> None:
    """Covers a number that delta-rs, Spark or a concurrent writer has already committed."""
    assert tables.location.path is not None
    path, row = tables.location.path / LEDGER, rows(LEDGER).slice(0, 1)

    def by_spark(number: int) -> None:
        options = {"txnAppId": "test", "txnVersion": str(number)}
        tables.writer.save(LEDGER, tables.writer.to_dataframe(LEDGER, row, None), "append", options)

    def by_delta_rs(number: int) -> bool:
        return delta_rs.append_once(path, conform(LEDGER, row, None), str(number), "test", number)

    before = tables.reader.count(LEDGER)
    assert by_delta_rs(1) and not by_delta_rs(1) and by_delta_rs(2)
    by_spark(2)
    assert tables.reader.count(LEDGER) == before + 2
    by_spark(3)
    assert not by_delta_rs(3) and tables.reader.count(LEDGER) == before + 3

    def write_concurrently(*args: Any, **kwargs: Any) -> None:
        monkeypatch.undo()
        assert by_delta_rs(4)
        deltalake.write_deltalake(*args, **kwargs)

    monkeypatch.setattr(deltalake, "write_deltalake", write_concurrently)
    assert not by_delta_rs(4) and tables.reader.count(LEDGER) == before + 4
    assert by_delta_rs(5)


@pytest.mark.integration
@pytest.mark.data_loss
def test_writer_stops_after_its_lock_file_is_deleted(
    gap_lake_path: Path, spark: SparkSession, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Two writers then hold a lock. The first detects it, and even without that check only one gets the round number."""
    tables = Tables.open(spark, gap_lake_path)
    with tables.writing() as one:
        one.open()
        (gap_lake_path / WRITER_LOCK).unlink()
        with tables.writing() as other:
            other.open()
            assert one.last is not None
            with pytest.raises(OtherWriterError, match=r"lock file in .* no longer exists"):
                one.record(replace(one.last, round=one.last.round + 1))
            monkeypatch.setattr(round_commit.LedgerWriter, "check_lock", lambda _: None)
            with pytest.raises(OtherWriterError, match=r"Another writer has claimed round \d+"):
                one.record(replace(one.last, round=one.last.round + 1))
        last = tables.snapshot().row
    assert (last.writer, last.kind) == (other.name, "opened")


def orphan_file(path: Path, name: str, age: timedelta) -> Path:
    """Create a data file of the given age that no commit references."""
    file = path / name
    file.parent.mkdir(exist_ok=True)
    file.write_bytes(next(path.glob("*.parquet")).read_bytes())
    written = (datetime.now(UTC) - age).timestamp()
    os.utime(file, (written, written))
    return file


@pytest.mark.integration
@pytest.mark.data_loss
def test_small_table_is_optimized_and_vacuumed_without_spark(spark: SparkSession, tmp_path: Path) -> None:
    """Rows, change feed, history and recent uncommitted files are kept. Old orphan files are deleted."""

    def no_session() -> SparkSession:
        raise AssertionError("Spark was started")

    path = tmp_path / "lake" / "edits"
    Tables.create(spark, tmp_path / "lake")
    tables = Tables.open(no_session, f"file:{tmp_path}/lake")
    for nth in range(3):
        tables.writer.append(
            "edits", rows_of("edits", [{"org": "o", "edit_id": str(nth), "store": "A", "action": "post", "at": AT}])
        )
    last = tables.log.version("edits")
    young, old = (orphan_file(path, f"part-{days}.parquet", timedelta(days=days)) for days in (1, 90))
    kept = [orphan_file(path, "_beside/part.parquet", timedelta(days=90)), *path.glob("_delta_log/*.json")]
    files = delta_rs.file_count(path)
    tables.compactor.optimize_and_vacuum("edits")
    assert (files, delta_rs.file_count(path)) == (3, 1)
    assert not old.exists() and young.exists() and all(file.exists() for file in kept)
    assert tables.log.last_equivalent_version("edits", last) == tables.log.version("edits") > last
    assert not tables.log.was_rewritten("edits", last)
    for version, rows in ((last - 1, 2), (last, 3), (None, 3)):
        result = tables.driver.arrow("edits", version)
        assert result is not None and sorted(result["edit_id"].to_pylist()) == [str(nth) for nth in range(rows)]
    tables.writer.append("edits", rows_of("edits", [{"org": "o", "edit_id": "3", "store": "A", "action": "post", "at": AT}]))
    assert tables.reader.edits_between(last, tables.log.version("edits")).rows["edit_id"].to_pylist() == ["3"]
    assert tables.reader.count("edits") == Tables.open(spark, tmp_path / "lake").reader.read_raw("edits").count() == 4


@pytest.mark.data_loss
@pytest.mark.integration
def test_table_with_deletion_vectors_falls_back_to_spark(
    spark: SparkSession, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Its file statistics include deleted rows, and the deletion vector files must survive a vacuum."""
    tables = Tables.create(spark, tmp_path / "lake")
    name, path = tables.name("state"), tmp_path / "lake" / "state"
    spark.sql(f"ALTER TABLE {name} SET TBLPROPERTIES ('delta.enableDeletionVectors' = 'true')")
    written = rows_of("state", [{"org": "o", "store": store, "folder": "A:1", "round": 1} for store in "ABC"])
    tables.writer.save("state", tables.writer.to_dataframe("state", written, None), "append", {})
    tables.writer.delete("state", "store = 'B'")
    assert [*path.glob("deletion_vector*")]
    assert delta_rs.count(path) is None and not delta_rs.optimize_and_vacuum(path)
    assert tables.reader.count("state") == 2
    tables.compactor.optimize_and_vacuum("state")
    assert sorted(row["store"] for row in tables.reader.read_raw("state").collect()) == ["A", "C"]


@pytest.mark.exhaustive
def test_count_falls_back_to_spark_without_file_statistics(spark: SparkSession, tmp_path: Path) -> None:
    tables = Tables.create(spark, tmp_path / "lake")
    row = rows_of("state", [{"org": "o", "store": "A", "folder": "A:1"}], ["round"])
    tables.writer.append("state", row, 1)
    spark.conf.set("spark.databricks.delta.stats.collect", "false")
    try:
        tables.writer.save("state", tables.writer.to_dataframe("state", row, 2), "append", {})
    finally:
        spark.conf.unset("spark.databricks.delta.stats.collect")
    assert delta_rs.count(tmp_path / "lake" / "state") is None and tables.reader.count("state") == 2


def added_and_removed(path: Path, *days: int) -> Path:
    """Add a file and log its removal the given numbers of days ago, restoring it in between."""
    delta_rs.append(path, pa.table({"a": [1]}), None)
    [add] = [json.loads(line)["add"] for line in commit_file(path, 1).read_text().splitlines() if "add" in line.split('"')[1]]
    for nth, ago in enumerate(days):
        moment = int((datetime.now(UTC) - timedelta(days=ago)).timestamp() * 1000)
        remove = {"path": add["path"], "deletionTimestamp": moment, "dataChange": True}
        commit_file(path, 2 + 2 * nth).write_text(json.dumps({"remove": remove}))
        if nth < len(days) - 1:
            commit_file(path, 3 + 2 * nth).write_text(json.dumps({"add": add}))
    file = path / add["path"]
    long_ago = (datetime.now(UTC) - timedelta(days=90)).timestamp()
    os.utime(file, (long_ago, long_ago))
    file.with_name(f".{file.name}.crc").touch()
    return file


def commit_file(path: Path, version: int) -> Path:
    return path / "_delta_log" / f"{version:020}.json"


@pytest.mark.data_loss
@pytest.mark.parametrize(
    ("retention", "days", "stays"),
    [
        ("interval 720 hours", (31,), False),
        ("interval 720 hours", (29,), True),
        ("interval 720 hours", (40, 1), True),
        ("interval 720 hours", (40, 35), False),
        ("365 days", (20,), True),
        ("interval 30 days 12 hours", (40,), True),
    ],
    ids=["removed long ago", "removed recently", "restored", "restored long ago", "Spark-only syntax", "two units"],
)
def test_vacuum_respects_file_retention(retention: str, days: tuple[int, ...], stays: bool, tmp_path: Path) -> None:
    """Age counts from the last removal, and the checksum is deleted too. Unparsable intervals are left to Spark."""
    path = tmp_path / "table"
    properties = {"delta.deletedFileRetentionDuration": retention}
    delta_rs.create(path, pa.schema([pa.field("a", pa.int64())]), {"a": "a number"}, "a row", properties)
    file = added_and_removed(path, *days)
    assert delta_rs.optimize_and_vacuum(path) == (retention == "interval 720 hours")
    assert file.exists() == file.with_name(f".{file.name}.crc").exists() == stays


@pytest.mark.parametrize("name", ["C#", "what?", "my%20lake", "br[1]", "a|b", "a^b", r"a\b"])
def test_delta_rs_is_not_used_for_paths_it_misreads(name: str, tmp_path: Path) -> None:
    assert not delta_rs.can_access(tmp_path / name / "lake") and delta_rs.can_access(tmp_path / "ü 100% (1)" / "lake")
    (tmp_path / name).mkdir()
    (tmp_path / "link").symlink_to(tmp_path / name)
    assert not delta_rs.can_access(tmp_path / "link" / "lake")  # delta-rs resolves symbolic links


@pytest.mark.exhaustive
def test_lake_works_at_path_that_delta_rs_misreads(spark: SparkSession, tmp_path: Path) -> None:
    with Lake.create(tmp_path / "C# [1] 50%25?", spark) as lake:
        lake.organization("o", start="2026-01-05T00:00:00Z")
        lake.store("A", "s", org="o")
        lake.round("2026-01-05T00:00:00Z")
        lake.maintain("2026-01-05T00:00:00Z")
        assert not lake._context.tables.writer.appends_without_spark and lake._context.tables.snapshot().row.kind == "maintained"
        assert [line for line in lake.audit() if line["kind"] == "check" and line["rows"]] == []


@pytest.mark.exhaustive
def test_timestamps_beyond_nanosecond_range_are_read(spark: SparkSession, tmp_path: Path) -> None:
    tables = Tables.create(spark, tmp_path / "lake")
    late = datetime(8000, 1, 1, tzinfo=UTC)
    row = rows_of("state", [{"org": "o", "store": "A", "folder": "A:1", "at": late}], ["round"])
    tables.writer.save("state", tables.writer.to_dataframe("state", row, 1), "append", {})
    result = tables.driver.arrow("state")
    assert result is not None and result["at"].to_pylist() == [late]


@pytest.mark.exhaustive
def test_table_with_column_mapping_is_read_by_spark(spark: SparkSession, tmp_path: Path) -> None:
    tables = Tables.create(spark, tmp_path / "lake")
    row = rows_of("state", [{"org": "o", "store": "A", "folder": "A:1"}], ["round"])
    tables.writer.append("state", row, 1)
    properties = "'delta.minReaderVersion' = '2', 'delta.minWriterVersion' = '5', 'delta.columnMapping.mode' = 'name'"
    spark.sql(f"ALTER TABLE {tables.name('state')} SET TBLPROPERTIES ({properties})")
    assert tables.driver.arrow("state") is None and tables.reader.read_raw("state").count() == 1


@pytest.mark.data_loss
def test_commit_succeeds_if_checkpoint_fails(tmp_path: Path) -> None:
    """Reporting a failure would make the caller write the same rows again."""
    path = tmp_path / "table"
    properties = {"delta.checkpointInterval": "1"}
    delta_rs.create(path, pa.schema([pa.field("a", pa.int64())]), {"a": "a number"}, "a row", properties)
    delta_rs.append(path, pa.table({"a": [1]}), None)
    assert len([*path.glob("_delta_log/*.checkpoint.parquet")]) == 1
    (path / "_delta_log" / f"{2:020}.checkpoint.parquet").mkdir()
    delta_rs.append(path, pa.table({"a": [2]}), None)
    assert delta_rs.append_once(path, pa.table({"a": [3]}), "3", "app", 3)
    assert not delta_rs.append_once(path, pa.table({"a": [3]}), "3", "app", 3)
    assert sorted(deltalake.DeltaTable(path).to_pyarrow_table(engine="datafusion")["a"].to_pylist()) == [1, 2, 3]


def test_checkpoint_removes_stale_hadoop_checksum(tmp_path: Path) -> None:
    delta_rs.create(tmp_path, NUMBERS, {"n": "a number"}, "a row", {"delta.checkpointInterval": "1"})
    checksum = tmp_path / "_delta_log" / "._last_checkpoint.crc"
    checksum.write_bytes(b"crc")
    delta_rs.append(tmp_path, pa.table({"n": [1]}), None)
    assert checksum.with_name("_last_checkpoint").exists() and not checksum.exists()


@pytest.mark.exhaustive
def test_spark_writes_if_hard_links_are_unsupported(spark: SparkSession, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse(*_paths: str) -> None:
        raise OSError(errno.EPERM, "Operation not permitted")

    monkeypatch.setattr(os, "link", refuse)
    monkeypatch.setattr(hard_links, "_by_device", {})
    tables = Tables(spark, tmp_path)
    table_creation.create(tables, "links", timedelta(days=30))
    tables.writer.append("links", rows("links"))
    assert ["Apache-Spark" in commit["engineInfo"] for commit in delta_rs.commits(tmp_path / "links", 2)] == [True, True]
    assert tables.reader.count("links") == 3 and not [*tmp_path.rglob("*.tmp")]


COUNT_THREADS = """
import sys, time
import pyarrow as pa
import pyarrow.compute as pc
from pathlib import Path
from pfspark.storage.delta import delta_rs as native

def threads():
    time.sleep(0.5)  # a new thread has its parent's name at first
    names = (each.read_text() for each in Path("/proc/self/task").glob("*/comm"))
    return sum(not each.startswith(("tokio", "jemalloc")) for each in names)  # delta-rs starts these on demand

schema, place = pa.schema([("n", pa.int64())]), Path(sys.argv[1])
native.create(place, schema, {"n": "a number"}, "a number", {})
for n in range(3):
    native.append(place, pa.table({"n": [n]}, schema), None)
native.dataset(place, None, pc.field("n") > 1)
before = threads()
rows = native.read(place, schema)
few = native.read(place, schema, None, pc.field("n") > 1)
print(sorted(rows["n"].to_pylist()), few["n"].to_pylist(), threads() - before)
"""


@pytest.mark.integration
@pytest.mark.skipif(not os.path.isdir("/proc/self/task"), reason="needs /proc to count threads")
def test_small_files_are_read_in_calling_thread(tmp_path: Path) -> None:
    """With glibc before 2.41, Arrow's thread pool can miss a wake-up and block the caller forever."""
    process = subprocess.run(
        [sys.executable, "-c", COUNT_THREADS, str(tmp_path / "t")], capture_output=True, text=True, check=True
    )
    assert process.stdout == "[0, 1, 2] [2] 0\n"


@pytest.mark.exhaustive
@pytest.mark.parametrize("by_spark", [False, True])
def test_filter_can_use_columns_that_are_not_selected(tables: Tables, by_spark: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(delta_rs, "IS_INSTALLED", not by_spark)
    rounds = [{"org": "o", "edit_id": name, "outcome": "refused", "at": AT, "reason": name[-1]} for name in ("ax", "by")]
    tables.writer.append("receipts", rows_of("receipts", rounds, ("round",)), 5 + by_spark)
    monkeypatch.setattr(delta_rs, "IS_INSTALLED", True)
    keep = (pc.field("round") == 5 + by_spark) & (pc.field("reason") == "y") & (pc.field("at") >= pa.scalar(AT))
    result = tables.driver.arrow("receipts", keep=keep, columns=["edit_id"])
    assert result is not None and result.to_pylist() == [{"edit_id": "by"}]


def test_filter_column_is_null_in_older_files(tmp_path: Path) -> None:
    delta_rs.create(tmp_path, NUMBERS, {"n": "a number"}, "a number", {})
    delta_rs.append(tmp_path, pa.table({"n": [1]}), None)
    delta_rs.append(tmp_path, pa.table({"n": [2], "later": [2]}), None)
    rows = delta_rs.read(tmp_path, NUMBERS.append(pa.field("never", pa.int64())), row_filter=pc.field("later").is_null())
    assert rows.to_pylist() == [{"n": 1, "never": None}]


def test_many_files_are_read_concurrently(tmp_path: Path) -> None:
    """Reading only columns that the table lacks returns None."""
    schema, path = pa.schema([("n", pa.int64())]), tmp_path / "t"
    delta_rs.create(path, schema, {"n": "a number"}, "a number", {})
    for n in range(delta_rs.PARALLEL_READ_FILES + 1):
        delta_rs.append(path, pa.table({"n": [n]}, schema), None)
    result = delta_rs.read(path, schema, row_filter=pc.field("n") >= 3)
    assert result is not None and sorted(result["n"].to_pylist()) == [*range(3, delta_rs.PARALLEL_READ_FILES + 1)]
    assert delta_rs.read(path, pa.schema([("other", pa.int64())])) is None


NUMBERS = pa.schema([("n", pa.int64())])


def numbers(path: Path, count: int) -> Path:
    """Create a table of `count` numbers, one per file."""
    delta_rs.create(path, NUMBERS, {"n": "a number"}, "a number", {})
    for n in range(count):
        delta_rs.append(path, pa.table({"n": [n]}, NUMBERS), None)
    return path


def read_numbers(path: Path, version: int | None = None) -> list[int] | None:
    result = delta_rs.read(path, NUMBERS, version)
    return None if result is None else sorted(result["n"].to_pylist())


def test_cached_table_reads_only_new_commits(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """This holds for external commits too, and time travel leaves the cached table intact."""
    path = numbers(tmp_path / "t", 2)
    opened = deltalake.DeltaTable
    reloads: list[int | None] = []
    monkeypatch.setattr(deltalake, "DeltaTable", lambda at, version=None: reloads.append(version) or opened(at, version=version))
    assert read_numbers(path) == [0, 1] and reloads == []
    deltalake.write_deltalake(str(path), pa.table({"n": [2]}, NUMBERS), mode="append")
    reloads.clear()
    assert read_numbers(path) == [0, 1, 2] and delta_rs.file_count(path) == 3 and reloads == []
    assert read_numbers(path, 2) == [0, 1] and read_numbers(path, 3) == [0, 1, 2] and read_numbers(path, 1) == [0]
    assert read_numbers(path) == [0, 1, 2] and reloads == [2, 1]
    assert read_numbers(path, 9) is None and read_numbers(path) == [0, 1, 2]


def test_cached_table_is_replaced_after_a_checkpoint(tmp_path):
    """Otherwise each write would take longer than the last."""
    path = numbers(tmp_path / "t", delta_rs.DEFAULT_CHECKPOINT_INTERVAL - 1)
    with delta_rs_cache.open_table(path) as before:
        count = before.version()
    delta_rs.append(path, pa.table({"n": [count]}, NUMBERS), None)
    with delta_rs_cache.open_table(path) as after:
        assert after is not before
    assert read_numbers(path) == [*range(count + 1)]
    with delta_rs_cache.open_table(path) as again:
        assert again is after


@pytest.mark.data_loss
def test_replaced_table_is_reloaded(tmp_path: Path) -> None:
    """Covers a recreated table and one that is rolled back by copying its directory."""
    path = numbers(tmp_path / "t", 3)
    before = shutil.copytree(path, tmp_path / "before")
    delta_rs.append(path, pa.table({"n": [3]}, NUMBERS), None)
    assert read_numbers(path) == [0, 1, 2, 3]
    shutil.rmtree(path)
    shutil.copytree(before, path)
    assert read_numbers(path) == [0, 1, 2]
    delta_rs.append(path, pa.table({"n": [7]}, NUMBERS), None)
    assert read_numbers(path) == [0, 1, 2, 7]
    shutil.rmtree(path)
    assert read_numbers(path) is None
    numbers(path, 5)
    assert read_numbers(path) == [0, 1, 2, 3, 4]
    (path / "_delta_log" / f"{5:020}.json").unlink()
    assert read_numbers(path) == [0, 1, 2, 3]


@pytest.mark.data_loss
def test_log_replaced_during_read_invalidates_cache(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    table_dir, other = numbers(tmp_path / "t", 2), tmp_path / "other"
    delta_rs.create(other, NUMBERS, {"n": "a number"}, "a number", {})
    for n in (11, 12):
        delta_rs.append(other, pa.table({"n": [n]}, NUMBERS), None)
    for file in other.glob("*.parquet"):
        shutil.copy(file, table_dir)
    read = delta_rs.read_file

    def exchange(path: Path | str, schema: pa.Schema) -> pa.Table:
        shutil.rmtree(table_dir / "_delta_log", ignore_errors=True)
        shutil.copytree(other / "_delta_log", table_dir / "_delta_log")
        return read(path, schema)

    with monkeypatch.context() as patch:
        patch.setattr(delta_rs, "read_file", exchange)
        assert read_numbers(table_dir) == [0, 1]
    assert read_numbers(table_dir) == [11, 12]
    delta_rs.append(table_dir, pa.table({"n": [13]}, NUMBERS), None)
    assert read_numbers(table_dir) == [11, 12, 13]


def test_table_cache_is_bounded(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(delta_rs_cache, "MAX_CACHED_TABLES", 2)
    paths = [numbers(tmp_path / str(count), count) for count in range(4)]
    assert [read_numbers(path) for path in paths] == [[*range(count)] for count in range(4)]
    assert len(delta_rs_cache._cache) == 2 and paths[3] in delta_rs_cache._cache


@pytest.mark.integration
def test_concurrent_reads_see_consistent_versions(tmp_path: Path) -> None:
    path = numbers(tmp_path / "t", 1)

    def read_all(_: int) -> list[list[int] | None]:
        return [read_numbers(path) for _ in range(20)]

    with ThreadPoolExecutor(4) as threads:
        reading = [threads.submit(read_all, reader) for reader in range(3)]
        for n in range(1, 20):
            delta_rs.append(path, pa.table({"n": [n]}, NUMBERS), None)
        seen = [result for each in reading for result in each.result()]
    assert all(result is not None and result == [*range(len(result))] and result for result in seen)
    assert read_numbers(path) == [*range(20)]


@pytest.mark.parametrize("has_delta_rs", [True, pytest.param(False, marks=pytest.mark.exhaustive)])
def test_sync_records_are_compacted_between_appends(spark, tmp_path, monkeypatch, has_delta_rs):
    tables = Tables.create(spark, tmp_path / "lake")
    table_creation.add_tables(tables, [IMAP_MAPPING])
    monkeypatch.setattr(delta_rs, "IS_INSTALLED", has_delta_rs)
    monkeypatch.setattr(local_compactor, "MAX_LEDGER_FILES", 1)
    monkeypatch.setattr(spark_compactor, "REMOTE_COMPACTION_ROUNDS", 3)
    for uid in range(3):
        tables.compactor.compact_before_append(IMAP_MAPPING)
        tables.writer.append(IMAP_MAPPING, rows_of(IMAP_MAPPING, [{"uid": uid}]))
    assert (delta_rs.file_count(tables.location.path / IMAP_MAPPING), tables.reader.count(IMAP_MAPPING)) == (2, 3)
