"""Lake locations, recovery from an interrupted `init`, and cleanup after a failed write."""

from __future__ import annotations

import errno
import fcntl
import os
import shutil
from collections.abc import Callable
from datetime import timedelta
from pathlib import Path

import pytest
from pyspark.sql import SparkSession

from pfspark.errors import DamageError, LakeError, NoLakeError, OtherWriterError
from pfspark.lake import Lake
from pfspark.spark.data.conversion import rows_of
from pfspark.spark.execution.small import child_session
from pfspark.spark.runtime import temp_dirs
from pfspark.storage import locations
from pfspark.storage.delta import table_creation
from pfspark.storage.rounds.round_commit import LedgerWriter
from pfspark.storage.sidecars.sidecar_files import APPEND_LOCK, WRITER_LOCK
from pfspark.storage.tables import Tables
from tests.support.lakes import small_disk
from tests.support.processes import python


def empty_log(path: Path, spark: SparkSession) -> None:
    (path / "agenda" / "_delta_log").mkdir(parents=True)


def half_a_commit(path: Path, spark: SparkSession) -> None:
    empty_log(path, spark)
    log = path / "agenda" / "_delta_log"
    (log / f".{0:020}.json.4f1d.tmp").write_text('{"commitInfo"')
    (log / f"..{0:020}.json.4f1d.tmp.crc").write_bytes(b"crc")
    (log / f"{0:020}.json").touch()


def some_tables(path: Path, spark: SparkSession) -> None:
    half_a_commit(path, spark)
    unfinished = Tables(spark, path)
    for name in ("rounds", "changes"):
        table_creation.create(unfinished, name, timedelta(days=30))
    (path / "rounds" / "part-00000-4f1d.snappy.parquet").write_bytes(b"a row that never came")


@pytest.mark.exhaustive
@pytest.mark.parametrize("prepare", [empty_log, half_a_commit, some_tables])
def test_init_completes_interrupted_creation(
    prepare: Callable[[Path, SparkSession], None], spark: SparkSession, tmp_path: Path, run: Callable[..., str]
) -> None:
    path = tmp_path / "lake"
    prepare(path, spark)
    run("init", "--lake", str(path), stderr="Created organization main")
    assert Tables.open(spark, path).snapshot().row.round == 1


@pytest.mark.integration
def test_init_adds_missing_first_organization(
    spark: SparkSession, copy_new_lake: Callable[[str], Path], run: Callable[..., str]
) -> None:
    path = copy_new_lake("lake")
    shutil.rmtree(path / "organizations")
    table_creation.create(Tables(spark, path), "organizations", timedelta(days=30))
    run("init", "--lake", str(path), stderr="Created organization main")
    run("init", "--lake", str(path), code=2, stderr="Organization 'main' already exists")


@pytest.mark.integration
@pytest.mark.data_loss
def test_init_refuses_lake_with_data_but_no_ledger(
    spark: SparkSession, copy_new_lake: Callable[[str], Path], run: Callable[..., str]
) -> None:
    """Such a lake is damaged, and none of its files is touched."""
    path = copy_new_lake("lake")
    shutil.rmtree(path / "rounds" / "_delta_log")
    before = sorted(path.rglob("*"))
    run("init", "--lake", str(path), code=1, stderr="`rounds` in ")
    with pytest.raises(DamageError, match="_delta_log is missing or corrupt"):
        Tables.open(spark, path)
    assert sorted(path.rglob("*")) == before


@pytest.mark.integration
def test_directory_may_be_named_like_a_schema(spark: SparkSession, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    assert Tables(spark, "mail.lake").location.path == tmp_path / "mail.lake"
    for name in ("spark_catalog.lake", "Spark_Catalog.lake"):  # catalog names are case-insensitive
        assert Tables(spark, name).location.path is None


@pytest.mark.integration
@pytest.mark.data_loss
def test_api_refuses_schema_in_temporary_warehouse(spark: SparkSession, lake: Lake, run: Callable[..., str]) -> None:
    """The default warehouse of a session that pfspark starts is in such a directory."""
    schema, version = "spark_catalog.brief", lake._context.version()
    spark.sql(f"CREATE SCHEMA {schema} LOCATION '{temp_dirs.create_temp_dir()}/warehouse/brief.db'")
    for call in (
        lambda: Lake.create(schema, spark),
        lambda: lake.backup(schema),
        lambda: lake.replicate("brief", store="PFS1"),
        lambda: lake.sync_table("brief.products", "PFS1", "/Sales", direction="push"),
    ):
        with pytest.raises(LakeError, match="would be stored in a temporary directory"):
            call()
    where = lake._context.tables.where
    for command in (
        ("init", "--lake", schema),
        ("publish", schema, "--lake", where),
        ("run", "--publish", schema, "--lake", where),
    ):
        run(*command, code=1, stderr="would be stored in a temporary directory")
    assert lake._context.version() == version
    spark.sql(f"DROP SCHEMA {schema}")  # which fails if it has tables


@pytest.mark.exhaustive
def test_default_warehouse_takes_a_publication_but_no_backup(tmp_path: Path) -> None:
    calls = "lake = Lake.create('lake'); lake.publish('spark_catalog.example'); lake.backup('spark_catalog.nightly')"
    done = python(f"from pfspark import Lake; {calls}", cwd=tmp_path)
    assert "LakeError: Schema spark_catalog.nightly would be stored in a temporary directory" in done.stderr


def test_path_without_scheme_is_not_local_under_hadoop_configuration(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("HADOOP_CONF_DIR", "/etc/hadoop")
    assert locations.local_folder(tmp_path) is None
    assert locations.local_folder(f"file:{tmp_path}") == tmp_path
    monkeypatch.delenv("HADOOP_CONF_DIR")
    assert locations.local_folder(tmp_path) == tmp_path


@pytest.mark.integration
def test_unreachable_file_system_is_not_reported_as_damage(spark: SparkSession) -> None:
    """It is not reported as a missing lake either, and no lake is created."""
    for use in (Lake.open, Lake.create):
        with pytest.raises(LakeError, match=r"cannot be read: .*nosuchfs.*\. Fix the cause and try again") as raised:
            use("nosuchfs://bucket/lake", spark)
        assert not isinstance(raised.value, DamageError | NoLakeError)


@pytest.mark.integration
def test_python_and_spark_resolve_location_identically(spark: SparkSession, tmp_path: Path) -> None:
    """This also holds when the default file system is remote."""
    for name in (f"file:{tmp_path}/a", f"file://{tmp_path}/a/", f"{tmp_path}/a"):
        assert Tables(spark, name).location.path == tmp_path / "a"
    hadoop = spark._jsc.hadoopConfiguration()
    before = hadoop.get("fs.defaultFS")
    hadoop.set("fs.defaultFS", "hdfs://nowhere.invalid:8020")
    try:
        assert Tables(spark, f"{tmp_path}/a").location.path is None
        local = Tables(spark, f"file:{tmp_path}/a")
        table_creation.create(local, "agenda", timedelta(days=30))
        assert local.reader.read_raw("agenda").count() == 0
    finally:
        hadoop.set("fs.defaultFS", before)
    assert (tmp_path / "a" / "agenda" / "_delta_log" / f"{0:020}.json").is_file()
    assert local.log.version("agenda") == 0


@pytest.mark.integration
@pytest.mark.parametrize(
    ("number", "error", "message"),
    [
        (errno.EWOULDBLOCK, OtherWriterError, "Another writer is running rounds"),
        (errno.EACCES, OtherWriterError, "Another writer is running rounds"),
        (errno.ENOLCK, LakeError, "Cannot lock files in .*: No locks available"),
        (errno.EOPNOTSUPP, LakeError, "Cannot lock files in .*: Operation not supported"),
    ],
    ids=["EWOULDBLOCK", "EACCES", "ENOLCK", "EOPNOTSUPP"],
)
def test_missing_lock_support_is_distinguished_from_another_writer(
    number: int, error: type[LakeError], message: str, spark: SparkSession, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def refuse(file: object, operation: int) -> None:
        raise OSError(number, os.strerror(number))

    monkeypatch.setattr(fcntl, "flock", refuse)
    with pytest.raises(error, match=message):
        LedgerWriter(tables := Tables(spark, tmp_path), tables.snapshot)
    assert {file.name for file in tmp_path.iterdir()} <= {WRITER_LOCK, APPEND_LOCK}


@pytest.mark.integration
def test_failed_append_leaves_no_files(copy_new_lake: Callable[[str], Path], spark: SparkSession, tmp_path: Path) -> None:
    """The append fills the disk, and its partial output is deleted."""
    source = copy_new_lake("begun")
    size = sum(file.stat().st_blocks * 512 for file in source.rglob("*") if file.is_file())
    with small_disk(tmp_path / "disk", size + 6 * 2**20) as disk:
        lake = Lake.open(shutil.copytree(source, disk / "lake"), spark)
        free_blocks = os.statvfs(disk).f_bavail
        before = sorted((disk / "lake").rglob("*"))
        bodies = ({"hash": str(nth), "body": os.urandom(2**20), "size": 2**20} for nth in range(16))
        parts = lake._context.tables.writer.to_dataframe("content", rows_of("content", bodies), None).repartition(4)
        with pytest.raises(LakeError, match=r"No space left on device.*Removed .* MB of partial output\. Free more than that"):
            lake._context.tables.writer.append("content", parts)
        assert sorted((disk / "lake").rglob("*")) in (before, [*before[:1], disk / "lake" / APPEND_LOCK, *before[1:]])
        assert os.statvfs(disk).f_bavail >= free_blocks - 2
        lake.post("PFS1", "/Sales", b"small", name="small")


@pytest.mark.integration
@pytest.mark.parametrize(("where", "cause"), [("main.lake", "catalog 'main' does not exist"), ("lake", "a relative path needs")])
def test_workspace_refuses_an_unknown_catalog_or_a_relative_path(spark: SparkSession, where: str, cause: str) -> None:
    workspace = child_session(spark, {"spark.hadoop.fs.defaultFS": "dbfs:/"})
    with pytest.raises(LakeError, match=f"{cause}.* one of these catalogs: spark_catalog"):
        Tables.create(workspace, where)
