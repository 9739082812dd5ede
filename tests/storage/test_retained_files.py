"""Routine work ignores the files that only the history needs, and still finds damage."""

import os
import shutil
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta

import pytest

from pfspark.errors import DamageError, LakeError, UsageError
from pfspark.maintenance.backup import back_up
from pfspark.model.schemas import IMAP_MAPPING, MICRO_BATCHES, TABLES
from pfspark.spark.data.conversion import rows_of
from pfspark.storage import cleanup
from pfspark.storage.backup import backup_files
from pfspark.storage.delta import delta_rs, table_creation
from pfspark.storage.delta.delta_log import (
    LAST_CHECKPOINT,
    LOG,
    SYNCED,
    Log,
    checkpoint_name,
    commit_name,
    hinted_checkpoint,
    latest_version,
)
from pfspark.storage.recovery import damage, durability, log_files
from pfspark.storage.remote.files import MountedFiles
from pfspark.storage.remote.log import FollowedLog
from pfspark.storage.rounds.ledger import LEDGER
from pfspark.storage.tables import Tables
from tests.support.golden_lakes import golden_lake
from tests.support.peers import opened_paths
from tests.support.retained_files import add_saves, retentions, without_spark

AGED = (LEDGER, "content")
LAST = 313
"""The version of `content`. Each hundred commits took twenty days."""


@pytest.fixture(scope="module")
def template(tmp_path_factory):
    add_saves(lake := golden_lake(7, tmp_path_factory.mktemp("aged")), 310, 62, AGED)
    return lake


@pytest.fixture
def lake(template, tmp_path):
    return shutil.copytree(template, tmp_path / "lake")


def body(text):
    return rows_of("content", [{"hash": text, "body": text.encode(), "size": len(text)}])


def backup(tables, target):
    return back_up(tables, Tables(tables.session, f"file:{target}"), None, verify=False)


def test_reads_of_an_unchanged_table_list_no_directory(lake):
    count = (tables := without_spark(lake)).reader.count("content")
    with opened_paths(lake) as opened:
        tables.snapshot().version("content")
        assert (tables.log.version("content"), tables.reader.count("content")) == (LAST, count)
        assert FollowedLog(MountedFiles(str(lake)), "content").at(299).number == 299
    assert not any(path.is_dir() for path in opened)


def test_only_delta_rs_lists_a_long_log_for_a_write(lake, monkeypatch):
    listed, listdir = set(), os.listdir
    monkeypatch.setattr(os, "listdir", lambda path: listed.add(path) or listdir(path))
    with (tables := without_spark(lake)).writing() as writer:
        writer.open()
        tables.writer.append("content", body("new"))
    assert not any(path.is_relative_to(lake / name) for path in listed for name in AGED)


@pytest.mark.data_loss
def test_failed_append_removes_only_its_own_files_after_the_clock_was_set_back(lake):
    def fail():
        (lake / "content" / "partial.parquet#1").touch()
        raise LakeError("failed")

    for path in (before := {*(lake / "content").iterdir()}) - {lake / "content" / LOG}:
        os.utime(path, (2**32, 2**32))
    with pytest.raises(LakeError, match="failed"):
        without_spark(lake).writer.append("content", body("new"), precondition=fail)
    assert {*(lake / "content").iterdir()} == before


@pytest.mark.data_loss
@pytest.mark.parametrize("synced", [None, 5, 299, 305, LAST])
def test_tail_shows_the_same_damage_as_a_listing(lake, synced):
    table = lake / "content"
    durability.record_synced(table, synced) if synced else (table / SYNCED).unlink()
    gaps = ([], [LAST], [306], [300], [150], range(306, LAST), range(250, LAST + 1))
    for lost in (*([*map(commit_name, each)] for each in gaps), [checkpoint_name(300)], [f"{LOG}/{LAST_CHECKPOINT}"]):
        contents = {table / name: (table / name).read_bytes() for name in lost}
        for path in contents:
            path.unlink()
        tail, whole = (
            (log.latest, damage.damaged_log_files(log), log.data_files(log.latest)) for log in (Log.tail(table), Log(table))
        )
        assert tail == whole, lost
        assert whole[1] or latest_version(table) == whole[0], lost
        for path, content in contents.items():
            path.write_bytes(content)


@pytest.mark.data_loss
def test_version_in_a_gap_is_not_used_again(lake):
    tables = without_spark(lake)
    for text in "abc":
        delta_rs.append(lake / "content", body(text), None)
    for version in (LAST + 1, LAST + 2):
        (lake / "content" / commit_name(version)).unlink()
    with pytest.raises(DamageError, match=f"{LAST + 1}.json"):
        tables.writer.append("content", body("d"))


@pytest.mark.data_loss
def test_logs_are_cleaned_while_a_writer_commits(lake):
    tables, other = without_spark(lake), without_spark(lake)
    count, snapshot = tables.reader.count("content"), other.snapshot()
    with tables.writing() as writer, ThreadPoolExecutor() as threads:
        cleanups = [threads.submit(cleanup.clean_logs, snapshot, ()) for _ in range(2)]
        for text in "abc":
            tables.writer.append("content", body(text))
            writer.open()
        assert [each.result() for each in cleanups] == [None, None]
    assert [min(Log(lake / name).commits) for name in AGED] == [100, 100]
    assert (tables.reader.count("content"), tables.damaged_files(), tables.last_round()) == (
        count + 3,
        [],
        snapshot.row.round + 3,
    )


def test_new_checkpoint_does_not_replace_commits_that_a_reader_may_be_replaying(lake):
    os.utime(lake / "content" / checkpoint_name(200))
    log_files.remove_expired(lake / "content", "interval 10 days", LAST)
    assert min(Log(lake / "content").commits) == 100


@pytest.mark.data_loss
def test_repeated_backup_examines_only_new_and_current_files(lake, tmp_path, monkeypatch):
    """It completes a file that it had copied too early, although only the history still needs that file."""
    monkeypatch.setenv(durability.VARIABLE, "off")
    backup(tables := without_spark(lake), target := tmp_path / "backup")
    tables.writer.append("content", body("late"))
    [late] = Log(lake / "content").commit(LAST + 1).added
    (target / "content" / late).write_bytes(b"PAR1")
    delta_rs.compact(lake / "content")
    cleanup.clean_logs(tables.snapshot(), ())
    examined, size_of = set(), backup_files.size_of
    monkeypatch.setattr(backup_files, "size_of", lambda path: examined.add(path) or size_of(path))
    assert backup(tables, target)["files"] == 4
    assert sum(path.is_relative_to(target / "content") for path in examined) < 30
    assert Log(target / "content").names == Log(lake / "content").names and hinted_checkpoint(target / "content") == 300
    assert "late" in without_spark(target).driver.arrow("content", LAST + 1)["hash"].to_pylist()


@pytest.mark.data_loss
def test_backup_that_is_older_than_the_history_catches_up(tmp_path, monkeypatch):
    monkeypatch.setenv(durability.VARIABLE, "off")
    backup(tables := without_spark(lake := golden_lake(7, tmp_path)), target := tmp_path / "backup")
    add_saves(lake, 210, 62, ("content",))
    cleanup.clean_logs(tables.snapshot(), ())
    backup(tables, target)
    assert Log(target / "content").commits == {*range(100, 214)}
    assert without_spark(target).reader.count("content") == tables.reader.count("content")


def test_failed_first_backup_mentions_no_earlier_one(lake, tmp_path):
    (tmp_path / "file").touch()
    with pytest.raises(LakeError, match=r"failed: .*Fix the cause") as raised:
        backup(without_spark(lake), tmp_path / "file" / "backup")
    assert "earlier backup" not in str(raised.value)


def test_history_can_be_shortened(lake):
    table_creation.add_tables(tables := without_spark(lake), [IMAP_MAPPING, MICRO_BATCHES])
    table_creation.retain_versions(tables, "edits")
    for unsafe in (timedelta(days=-1), timedelta(hours=47), timedelta.max):
        with pytest.raises(UsageError, match="must be between 2 and 36,000 days"):
            table_creation.set_history(tables, unsafe)
    for _ in range(2):
        table_creation.set_history(tables, timedelta(days=7))
        assert tables.log.version("content") == LAST + 1
    assert table_creation.UNLIMITED.items() <= tables.log.properties("edits").items()
    table_creation.reset_retention(tables, "edits")
    assert retentions(tables, *TABLES, MICRO_BATCHES) == {"interval 168 hours"}
    assert retentions(tables, IMAP_MAPPING) == {"interval 48 hours"}
    count = tables.reader.count("content")
    tables.compactor.optimize_and_vacuum("content")
    cleanup.clean_logs(tables.snapshot(), [IMAP_MAPPING])
    assert min(Log(lake / "content").commits) == 200 and len([*lake.glob("content/*.parquet")]) < 70
    assert (tables.reader.count("content"), tables.damaged_files()) == (count, [])


@pytest.mark.data_loss
def test_sync_records_of_an_earlier_release_lose_only_their_history(lake, tmp_path, monkeypatch):
    """The previous backup is older than the history that remains."""
    monkeypatch.setenv(durability.VARIABLE, "off")
    table_creation.add_tables(tables := without_spark(lake), [IMAP_MAPPING])
    tables.settings.update(IMAP_MAPPING, table_creation.retention(tables))
    tables.writer.append(IMAP_MAPPING, rows_of(IMAP_MAPPING, [{"id": "old"}]))
    backup(tables, target := tmp_path / "backup")
    add_saves(lake, 310, 9, (IMAP_MAPPING,))
    tables.writer.append(IMAP_MAPPING, rows_of(IMAP_MAPPING, [{"id": "new"}]))
    for _ in range(2):
        table_creation.shorten_history(tables, IMAP_MAPPING)
    tables.compactor.optimize_and_vacuum(IMAP_MAPPING, optimize=False)
    cleanup.clean_logs(tables.snapshot(), [IMAP_MAPPING])
    log = Log(lake / IMAP_MAPPING)
    assert min(log.commits) == 200
    assert [log.commit(each).info["operation"] for each in log.commits].count("SET TBLPROPERTIES") == 1
    assert len([*lake.glob(f"{IMAP_MAPPING}/*.parquet")]) < 120
    backup(tables, target)
    for each in (tables, without_spark(target)):
        assert (sorted(each.driver.arrow(IMAP_MAPPING)["id"].to_pylist()), each.log_checks.damaged_files(IMAP_MAPPING)) == (
            ["new", "old"],
            [],
        )


@pytest.mark.exhaustive
def test_history_of_a_catalog_lake_can_be_changed(spark, tmp_path):
    spark.sql(f"CREATE SCHEMA pfspark_history LOCATION '{golden_lake(7, tmp_path)}'")
    for name in TABLES:
        spark.sql(f"CREATE TABLE pfspark_history.{name} USING DELTA LOCATION '{tmp_path}/lake/{name}'")
    table_creation.set_history(tables := Tables(spark, "spark_catalog.pfspark_history"), timedelta(days=2))
    assert retentions(tables, *TABLES) == {"interval 48 hours"}
    spark.sql("DROP SCHEMA pfspark_history CASCADE")
