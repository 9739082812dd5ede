"""Processes take turns at a lake's table if its storage can lose a commit. Hadoop's `viewfs` stands in for S3."""

import fcntl
import os
import shutil
import socket
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor, wait
from pathlib import Path

import pytest
from pyspark.errors import PySparkException

from pfspark import Lake
from pfspark.config.process import process_namespace
from pfspark.errors import LakeError, RefusedError
from pfspark.spark.data.conversion import rows_of
from pfspark.spark.session import open_session
from pfspark.storage import conditional_commits, log_stores
from pfspark.storage.backends.spark import process_locks
from pfspark.storage.failures import plain_path
from pfspark.storage.locations import schema_location
from pfspark.storage.sidecars import claims, writer_marks
from pfspark.storage.tables import Tables
from tests.storage.urls import at_url
from tests.support import s3
from tests.support.processes import python
from tests.support.s3 import s3_jars, s3_server

__all__ = ["s3_jars", "s3_server"]
pytestmark = pytest.mark.data_loss

ON_S3 = "s3a://data/lake"


def add_body(tables, text):
    tables.writer.append("content", rows_of("content", [{"hash": text, "size": len(text), "body": text.encode()}]))


def has_body(tables, text):
    return tables.reader.read_raw("content").where(f"hash = '{text}'").count() == 1


@pytest.fixture
def bucket(spark, one_round_lake_path, tmp_path, monkeypatch):
    """A lake that counts as one on S3, and the directory of its claims."""
    monkeypatch.setattr(log_stores, "S3_SCHEMES", ("viewfs",))
    path = shutil.copytree(one_round_lake_path, tmp_path / "lake")
    (path / "_locks").mkdir()
    with at_url(spark, path) as url:
        yield Tables.open(spark, url), path / "_locks"


@pytest.fixture
def conditional(monkeypatch):
    """Makes the session count as one that commits conditionally, and that looks at the marks before each commit."""
    monkeypatch.setattr(conditional_commits, "commits_conditionally", lambda _spark, _directory: True)
    monkeypatch.setattr(writer_marks, "LOOK_INTERVAL_S", -1)


def claim(directory, table, process="elsewhere%3A1", since=1, namespace=None):
    (file := directory / f"{table}@{since:020}@0@{namespace or process_namespace()}@{process}").touch()
    return file


def claims_in(directory):
    return [*directory.glob("[!.]*@*")]


def expire(file):
    os.utime(file, (0, time.time() - claims.EXPIRY.total_seconds() - 2))


def assert_waits(tables, release):
    version = tables.log.version("content")
    with ThreadPoolExecutor(1) as pool:
        append = pool.submit(add_body, tables, "waited")
        try:
            assert not wait([append], timeout=3).done
            assert tables.log.version("content") == version
        finally:
            release()
        append.result()
    assert has_body(tables, "waited")


@pytest.mark.integration
def test_commit_waits_for_the_claim_of_another_process(bucket):
    tables, directory = bucket
    of_other_table = claim(directory, "edits")
    assert_waits(tables, claim(directory, "content").unlink)
    assert claims_in(directory) == [of_other_table] and (directory / "unconditional").exists()


@pytest.mark.integration
def test_conditional_writer_makes_claims_only_beside_an_unconditional_one(bucket, conditional):
    tables, directory = bucket
    with tables.commits.exclusive("content"):
        assert [each.name for each in directory.glob("[!.]*")] == ["conditional"]
    (directory / "unconditional").touch()
    assert_waits(tables, claim(directory, "content").unlink)


@pytest.mark.integration
def test_conditional_writers_let_an_aborted_deletion_go_first(bucket, conditional):
    """Otherwise frequent appends would keep `maintain` from ever erasing a body."""
    tables, directory = bucket
    claimed = []

    def delete():
        claimed.append(len(claims_in(directory)))
        if len(claimed) < 3:
            raise PySparkException("[DELTA_CONCURRENT_APPEND] Files were added.")

    tables.commits.retrying("content", delete)
    assert claimed == [0, 1, 1] and not claims_in(directory)
    assert_waits(tables, claim(directory, "content").unlink)


@pytest.mark.exhaustive
def test_append_is_repeated_after_another_process_has_changed_a_property(bucket, conditional, spark, tmp_path):
    tables, _ = bucket
    started, altered = tmp_path / "started", tmp_path / "altered"

    def wait_for_the_statement(batches):
        started.touch()
        while not altered.exists():
            time.sleep(0.1)
        yield from batches

    rows = tables.writer.to_dataframe("content", rows_of("content", [{"hash": "late", "size": 1, "body": b"x"}]), None)
    with ThreadPoolExecutor(1) as pool:
        append = pool.submit(tables.writer.append, "content", rows.mapInArrow(wait_for_the_statement, rows.schema))
        try:
            while not (started.exists() or append.done()):
                time.sleep(0.1)
            spark.sql(f"ALTER TABLE {tables.name('content')} SET TBLPROPERTIES (delta.checkpointInterval = 11)")
        finally:
            altered.touch()
        append.result()
    assert has_body(tables, "late")


@pytest.mark.integration
def test_first_unconditional_writer_waits_for_the_commits_without_a_claim(bucket):
    tables, directory = bucket
    (directory / "conditional").touch()
    assert_waits(tables, lambda: expire(directory / "unconditional"))


@pytest.mark.integration
def test_write_that_outlasts_the_wait_of_an_unconditional_writer_is_not_acknowledged(bucket, conditional, monkeypatch):
    tables, directory = bucket
    monkeypatch.setattr(writer_marks, "SAFE_S", -1)
    with tables.commits.exclusive("content"):
        pass
    with pytest.raises(LakeError, match="Cannot confirm a long write"), tables.commits.exclusive("content"):
        (directory / "unconditional").touch()


@pytest.mark.exhaustive
def test_conditional_writer_that_leaves_its_mark_too_late_makes_a_claim(bucket, conditional, monkeypatch):
    tables, directory = bucket
    monkeypatch.setattr(writer_marks, "LOOK_INTERVAL_S", 60)
    monkeypatch.setattr(writer_marks.WriterMarks, "_leave_own", lambda _: (directory / "unconditional").touch())
    with tables.commits.exclusive("content"):
        assert claims_in(directory)


@pytest.mark.exhaustive
def test_conditional_client_of_spark_connect_is_refused_only_beside_an_unconditional_writer(bucket, conditional, monkeypatch):
    tables, directory = bucket
    for module in process_locks, writer_marks:
        monkeypatch.setattr(module, "has_hadoop_access", lambda _spark: False)
    add_body(tables, "alone")
    assert (directory / "conditional").exists()
    (directory / "unconditional").touch()
    with pytest.raises(RefusedError, match=r"has left .*/_locks/unconditional"):
        add_body(tables, "refused")


@pytest.mark.exhaustive
def test_holder_whose_clock_is_ahead_is_waited_for(bucket):
    tables, directory = bucket
    assert_waits(tables, claim(directory, "content", since=2 * time.time_ns()).unlink)


@pytest.mark.exhaustive
def test_claims_of_killed_processes_are_removed(bucket):
    tables, directory = bucket
    with subprocess.Popen([sys.executable, "-c", ""]) as ended:
        pass
    claim(directory, "content", f"{socket.gethostname()}%3A{ended.pid}")
    expire(claim(directory, "content"))
    add_body(tables, "new")
    assert not claims_in(directory)
    of_other_container = claim(directory, "content", f"{socket.gethostname()}%3A{ended.pid}", namespace="1")
    assert_waits(tables, of_other_container.unlink)


@pytest.mark.exhaustive
def test_claim_is_renewed_shared_by_threads_and_released_after_a_failure(bucket, monkeypatch):
    tables, directory = bucket
    monkeypatch.setattr(claims, "RENEWAL_S", 0.1)
    with pytest.raises(ZeroDivisionError), tables.commits.exclusive("content"), ThreadPoolExecutor(1) as pool:
        [own] = claims_in(directory)
        written = own.stat().st_mtime_ns
        pool.submit(add_body, tables, "new").result()
        assert own.stat().st_mtime_ns > written
        raise ZeroDivisionError
    assert not claims_in(directory)


@pytest.mark.exhaustive
@pytest.mark.parametrize("obstacle", ["Spark Connect", "lock cannot be written"])
def test_session_that_cannot_claim_needs_a_declaration(bucket, spark, monkeypatch, obstacle):
    tables, directory = bucket
    if obstacle == "Spark Connect":
        monkeypatch.setattr(process_locks, "has_hadoop_access", lambda _spark: False)
    else:
        directory.rmdir(), directory.touch()
    with pytest.raises(RefusedError, match=f"{obstacle}.*spark.pfspark.otherWriters"):
        add_body(tables, "refused")
    spark.conf.set("spark.pfspark.otherWriters", "same-driver")
    try:
        add_body(tables, "declared")
    finally:
        spark.conf.unset("spark.pfspark.otherWriters")
    assert has_body(tables, "declared") and not has_body(tables, "refused")


@pytest.mark.exhaustive
def test_claim_that_cannot_be_deleted_refuses_the_commit_with_the_cause(bucket):
    """Hadoop returns that failure instead of raising it. A full directory stands in for a policy that forbids deletions."""
    tables, directory = bucket
    (kept := claim(directory, "content")).unlink()
    (kept / "file").mkdir(parents=True)
    os.utime(kept, (0, 0))
    with pytest.raises(RefusedError, match=r"lock cannot be written.*not empty"):
        add_body(tables, "refused")
    assert not has_body(tables, "refused") and claims_in(directory) == [kept]


@pytest.mark.exhaustive
def test_catalog_lake_in_a_local_warehouse_takes_file_locks(spark):
    tables = Tables.create(spark, schema := "spark_catalog.locked_lake")
    try:
        with Path(plain_path(schema_location(spark, schema)), "_content.lock").open("rb") as file:
            fcntl.flock(file, fcntl.LOCK_EX)
            assert_waits(tables, file.close)
    finally:
        spark.sql(f"DROP SCHEMA {schema} CASCADE")


@pytest.mark.exhaustive
@pytest.mark.parametrize(
    ("location", "settings", "is_unsafe"),
    [
        ("s3a://b/t", {}, True),
        ("S3://b/t", {"spark.delta.logStore.s3a.impl": "io.delta.storage.S3DynamoDBLogStore"}, True),
        ("s3a://b/t", {"spark.delta.logStore.s3a.impl": "io.delta.storage.S3DynamoDBLogStore"}, False),
        ("s3a://b/t", {"spark.hadoop.delta.logStore.s3a.impl": "io.delta.storage.S3DynamoDBLogStore"}, True),
        ("s3a://b/t", {"spark.delta.logStore.class": "org.apache.spark.sql.delta.storage.HDFSLogStore"}, True),
        ("oss://b/t", {"spark.delta.logStore.oss.impl": "io.delta.storage.S3SingleDriverLogStore"}, True),
        ("abfss://c@a/t", {}, False),
        ("/t", {}, False),
    ],
)
def test_log_stores_for_a_single_driver(spark, monkeypatch, location, settings, is_unsafe):
    monkeypatch.setattr(log_stores, "initial_settings", lambda _spark: settings)
    assert log_stores.needs_single_driver(spark, location) == is_unsafe


@pytest.mark.exhaustive
@pytest.mark.parametrize(
    ("store", "may_be_conditional", "may_be_late"),
    [
        (None, True, False),
        ("S3LogStore", True, False),
        ("S3SingleDriverLogStore", False, False),
        ("S3DynamoDBLogStore", False, True),
    ],
)
def test_log_stores_that_commit_conditionally(spark, monkeypatch, store, may_be_conditional, may_be_late):
    settings = {"spark.delta.logStore.s3a.impl": f"io.delta.storage.{store}"} if store else {}
    monkeypatch.setattr(log_stores, "initial_settings", lambda _spark: settings)
    assert log_stores.may_use_conditional_store(spark, "s3a") == may_be_conditional
    assert log_stores.may_publish_commits_late(spark, ON_S3) == may_be_late == (not log_stores.needs_single_driver(spark, ON_S3))


@pytest.mark.exhaustive
def test_log_store_that_is_set_too_late_does_not_count(spark):
    session = spark.newSession()
    session.conf.set("spark.delta.logStore.s3a.impl", "io.delta.storage.S3DynamoDBLogStore")
    session.conf.set("spark.hadoop.fs.defaultFS", "s3a://bucket")
    assert log_stores.needs_single_driver(session, "s3a://bucket/lake") and log_stores.needs_single_driver(session, "/lake")


def wait_for(name):
    deadline = time.monotonic() + 900
    while not Path(name).exists():
        assert time.monotonic() < deadline and not Path("failed").exists()
        time.sleep(0.1)


def write_beside_another_process(role):
    """One process posts and runs rounds. The other posts as well, and then maintains the lake."""
    spark = open_session()
    assert spark.conf.get("spark.hadoop.fs.s3a.endpoint").startswith("http://127.0.0.1:")  # otherwise the connector uses AWS
    if role == "rounds":
        with Lake.create(ON_S3, spark) as lake:
            lake.apply({"profile": "modern", "stores": {"A": {"site": "A"}}})
            lake.folder_create("A", "/Posts"), lake.run(flush=True)
        Path("created").touch()
    wait_for("created")
    with Lake.open(ON_S3, spark) as lake:
        Path(role).touch(), wait_for("rounds"), wait_for("maintenance")
        posts = 0
        while posts < 5 or (role == "rounds" and not Path("maintained").exists()):
            assert not Path("failed").exists()
            lake.post("A", "/Posts", f"{role} {(posts := posts + 1)}".encode())
            if role == "rounds" and posts >= 5:
                lake.run(flush=True)
        if role == "maintenance":
            lake.maintain(), Path("maintained").touch()
        else:
            lake.run(flush=True)
            assert lake.items("A", "/Posts").count() == posts + 5
            assert not any(each.get("violations") for each in lake.audit())


@pytest.mark.s3
def test_maintenance_beside_rounds_on_s3_loses_no_commit(s3_server, s3_jars, tmp_path):
    bucket = s3_server.create_bucket("data")
    environment = s3.session_environment(s3.spark_settings(s3_server.endpoint), s3_jars, tmp_path)

    def run(role):
        script = f"from tests.storage.test_process_locks import write_beside_another_process as run; run({role!r})"
        if (done := python(script, cwd=tmp_path, **environment)).returncode:
            (tmp_path / "failed").touch()
        return done.stderr[-5000:] if done.returncode else ""

    with ThreadPoolExecutor(2) as pool:
        assert [*pool.map(run, ["rounds", "maintenance"])] == ["", ""]
    assert [each.key for each in bucket.objects.filter(Prefix="lake/_locks/")] == ["lake/_locks/conditional"]


def claim_twice_without_a_scheme():
    spark = open_session()
    assert spark.conf.get("spark.hadoop.fs.s3a.endpoint").startswith("http://127.0.0.1:")  # otherwise the connector uses AWS
    for _ in range(2):
        with claims.Claim(spark, "/lake/_locks", "content", is_conditional=False).held():
            pass


@pytest.mark.s3
def test_claim_is_released_if_s3_is_the_default_file_system(s3_server, s3_jars, tmp_path):
    bucket = s3_server.create_bucket("default")
    settings = {**s3.spark_settings(s3_server.endpoint), "spark.hadoop.fs.defaultFS": "s3a://default"}
    script = "from tests.storage.test_process_locks import claim_twice_without_a_scheme as run; run()"
    done = python(script, cwd=tmp_path, **s3.session_environment(settings, s3_jars, tmp_path))
    assert done.returncode == 0, done.stderr[-5000:]
    assert not [each.key for each in bucket.objects.all() if "@" in each.key]
