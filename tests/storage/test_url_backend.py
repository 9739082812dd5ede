"""A lake at a URL follows its logs and keeps its small files."""

import shutil
from pathlib import Path

import pytest

from pfspark import Lake
from pfspark.spark.data.conversion import rows_of
from pfspark.storage.backends.url import reader
from pfspark.storage.delta.delta_log import commit_name
from pfspark.storage.remote.files import HadoopFiles
from pfspark.storage.remote.log_end import find_log_end
from pfspark.storage.tables import Tables
from tests.storage.urls import at_url
from tests.support.job_history import completed_stages
from tests.support.lakes import DAY, failed_checks

pytestmark = pytest.mark.integration


@pytest.fixture
def path(copy_one_round_lake):
    return copy_one_round_lake("lake")


@pytest.fixture
def url(spark, path):
    with at_url(spark, path) as url:
        yield url


def add_body(tables, text):
    tables.writer.append("content", rows_of("content", [{"hash": text, "size": len(text), "body": text.encode()}]))


def bodies(tables):
    return sorted(tables.snapshot().arrow("content")["body"].to_pylist())


@pytest.mark.data_loss
def test_reads_see_every_commit_and_a_replaced_lake(spark, path, url, tmp_path):
    tables, other = Tables.open(spark, url), Tables.open(spark, path)
    backup = shutil.copytree(path, tmp_path / "backup")
    assert bodies(tables) == [b"first"] and tables.snapshot().is_unwritten("sync_requests")
    add_body(other, "other")
    add_body(tables, "own")
    with completed_stages(spark) as stages:
        assert bodies(tables) == [b"first", b"other", b"own"]
        assert tables.log.version("content") == other.log.version("content")
    assert not stages

    shutil.rmtree(path)
    shutil.copytree(backup, path, copy_function=shutil.copy)
    other = Tables.open(spark, path)
    add_body(other, "again"), add_body(other, "later")  # the same versions with other rows
    assert bodies(tables) == [b"again", b"first", b"later"]


def test_round_at_a_url_takes_the_edits_of_another_writer(spark, path, url):
    with Lake.open(url, spark) as lake, Lake.open(path, spark) as other:
        assert lake._context.organizations
        other.post("PFS1", "/Sales", b"second", name="second", at=f"{DAY}00:01:00Z")
        assert lake.round(f"{DAY}00:01:00Z").round
        for each in lake, other:
            assert {row["name"] for row in each.items("PFS1", "/Sales").collect()} == {"first", "second"}


@pytest.mark.exhaustive
def test_audit_finds_the_loss_of_a_file_that_the_driver_has_kept(spark, path, url):
    with Lake.open(url, spark) as lake:
        assert not failed_checks(lake)
        next(Path(path, "changes").glob("*.parquet")).unlink()
        assert failed_checks(lake) == {"tables"}


@pytest.mark.exhaustive
def test_spark_reads_large_tables_and_those_with_deletion_vectors(spark, path, url, monkeypatch):
    tables = Tables.open(spark, url)
    with monkeypatch.context() as patch:
        patch.setattr(reader, "MAX_BYTES", 10)
        assert tables.snapshot().arrow("content") is None and tables.read("content").count() == 1
    spark.sql(f"ALTER TABLE delta.`{path}/content` SET TBLPROPERTIES (delta.enableDeletionVectors = true)")
    assert tables.snapshot().arrow("content") is None and tables.read("content").count() == 1


@pytest.mark.exhaustive
def test_commit_whose_file_appears_late_is_not_missed(spark, path, url, monkeypatch):
    """A log store with a database copies the file of a commit when the log is next listed, if its writer has failed to."""
    tables = Tables.open(spark, url)
    before = tables.log.version("content")
    hidden, read = [f"content/{commit_name(before + 1)}"], HadoopFiles.read_expected
    monkeypatch.setattr("pfspark.storage.backends.url.log.may_publish_commits_late", lambda *_: True)
    monkeypatch.setattr(
        HadoopFiles, "read_expected", lambda files, name: (hidden.clear(), b"") if name in hidden else read(files, name)
    )
    add_body(tables, "own")
    assert tables.log.version("content") == before + 1 and not hidden


def test_end_of_a_log_moves_with_a_commit_and_with_a_replacement(spark, path, url):
    tables = Tables.open(spark, path)
    version = tables.log.version("content")
    end = find_log_end(spark, f"{url}/content", version)
    assert end.is_current() and find_log_end(spark, f"{url}/content", version + 1) is None
    add_body(tables, "new")
    assert not end.is_current()
    end = find_log_end(spark, f"{url}/content", version + 1)
    Path(path, "content", commit_name(version + 1)).unlink()
    assert not end.is_current()
