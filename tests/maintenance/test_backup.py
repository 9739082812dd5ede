"""Backups of a running lake: consistent, incremental, verified, and usable after an interruption."""

from __future__ import annotations

import hashlib
import json
import random
import shutil
from pathlib import Path

import pytest
from pyarrow import parquet

from pfspark.errors import DamageError, LakeError, RefusedError, UsageError, ViolationError
from pfspark.lake import Lake
from pfspark.maintenance.backup import back_up
from pfspark.storage.backup import backup_files, backup_rows
from pfspark.storage.delta import table_creation
from pfspark.storage.delta.delta_log import SYNCED, Log
from pfspark.storage.rounds.ledger import LEDGER
from pfspark.storage.tables import Tables
from tests.support.file_sync import assert_private_tables, mode
from tests.support.lakes import (
    DAY,
    SimulatedCrash,
    committed_rows,
    crash_at,
    failed_checks,
    history_rows,
    run_at,
    small_disk,
    vacuum_local_history,
)
from tests.support.power import LOSSES, Disk
from tests.support.selection import only
from tests.support.shortcuts import without_shortcuts
from tests.support.unprivileged import temporary_home

pytestmark = [pytest.mark.integration, pytest.mark.data_loss]

NOW, LATER = f"{DAY}00:20:00Z", f"{DAY}00:25:00Z"


def rows_at(spark, path):
    tables = Tables.open(spark, path)
    assert tables.damaged_files() == []
    return committed_rows(tables)


def files(root):
    return {path: path.stat().st_ino for path in root.glob("*/**/*") if path.is_file() and path.name != "_synced"}


@pytest.fixture
def source(copy_busy_lake, spark):
    with Lake.open(copy_busy_lake("lake"), spark) as lake:
        yield lake


def test_backup_during_a_round_has_the_previous_round_and_the_pending_edits(source, reference_lake, spark, tmp_path, run):
    before, target = rows_at(spark, source._context.where), tmp_path / "backups" / "lake"
    source._context.tables.hook = run_at(
        ("before rounds", 2), lambda: Lake.open(source._context.where, spark).backup(target, verify=False)
    )
    number = source.round(NOW).round
    assert rows_at(spark, target) == before
    with Lake.open(shutil.copytree(target, tmp_path / "restored"), spark) as restored:
        restored.round(NOW)
        assert history_rows(restored) == history_rows(reference_lake, NOW)
        assert history_rows(restored, f"{DAY}00:10:00Z") == history_rows(reference_lake, f"{DAY}00:10:00Z")

    first = files(target)
    record = json.loads(run("backup", str(target), "--lake", source._context.where, "--json"))
    assert (record["round"], record["verified"]) == (number, True)
    assert first.items() <= files(target).items() and record["files"] == len(files(target)) - len(first) > 0
    assert rows_at(spark, target) == rows_at(spark, source._context.where)
    assert "(0 new files, 0 bytes, not verified)" in run("backup", str(target), "--lake", source._context.where, "--no-verify")


@pytest.mark.parametrize("syncs_apart", only(30, among=[30, 5]))
def test_power_failure_during_a_backup_leaves_the_previous_or_the_new_one(syncs_apart, source, spark, tmp_path):
    source.backup(target := tmp_path / "backup", verify=False)
    previous = rows_at(spark, target)
    source.round(NOW)
    source.post("PFS1", "/Sales", b"pending", at=LATER)
    new, disk, images, synced = rows_at(spark, source._context.where), Disk(target), [], []

    def capture(path):
        """An image reads every file, so take only those that are examined. The last sync follows those of the ledger."""
        if len(synced) % syncs_apart == 0 or synced[-1] == target / LEDGER / SYNCED:
            images.append(disk.image())
        synced.append(path)

    with without_shortcuts(), disk.watching(capture):
        source.backup(target, verify=False)
    assert synced[-2] == target / LEDGER / SYNCED
    seen = []
    for nth, image in enumerate([*images, disk.image()]):
        path = image(tmp_path / str(nth), LOSSES["emptied"])
        seen.append([previous, new].index(rows_at(spark, path)))
        with without_shortcuts():
            source.backup(path, verify=False)
        assert rows_at(spark, path) == new
    assert seen == sorted(seen) and (seen[0], seen[-2], seen[-1]) == (0, 1, 1)


def test_interrupted_first_backup_is_no_lake_and_can_be_continued(source, spark, tmp_path, monkeypatch, as_shipped):
    with monkeypatch.context() as patch, pytest.raises(SimulatedCrash):
        patch.setattr(backup_files, "commit", lambda target: crash_at(("commit", 1))("commit"))
        source.backup(tmp_path / "backup", verify=False)
    with pytest.raises(LakeError, match="is not a lake"):
        Lake.open(tmp_path / "backup", spark)
    source.backup(tmp_path / "backup", verify=False)
    assert rows_at(spark, tmp_path / "backup") == rows_at(spark, source._context.where)


def test_backup_has_no_more_access_than_the_lake(source, tmp_path, monkeypatch):
    target, stage, while_copying = tmp_path / "backup", backup_files.stage, []
    monkeypatch.setattr(backup_files, "stage", lambda *args: while_copying.append(mode(target)) or stage(*args))
    (tmp_path / "lake").chmod(0o750)
    source.backup(target, verify=False)
    for existing in (0o777, 0o700):
        target.chmod(existing)
        (target / "content").chmod(0o775)
        source.backup(target, verify=False)
        assert mode(target / "content") == 0o755
    assert while_copying == [0o700, 0o750, 0o700]

    with temporary_home() as mount:
        mount.chmod(0o755)
        monkeypatch.setattr(Path, "chmod", lambda *_: None)
        with pytest.raises(RefusedError, match="its mode cannot be changed"):
            source.backup(mount, verify=False)
        assert files(mount) == {}


def test_full_disk_keeps_the_previous_backup(source, spark, tmp_path):
    with small_disk(tmp_path / "disk", 2**21) as disk:
        source.backup(disk, verify=False)
        previous = rows_at(spark, disk)
        source.post("PFS1", "/Sales", random.Random(1).randbytes(2**21), at=NOW)
        with pytest.raises(LakeError, match=r"No space left on device\. An earlier backup there is still usable"):
            source.backup(disk, verify=False)
        assert rows_at(spark, disk) == previous


def test_backup_never_replaces_data_that_the_lake_lacks(source, busy_lake_path, spark, tmp_path):
    target = tmp_path / "backup"
    source.post("PFS1", "/Sales", b"only in the backup", at=NOW)
    source.backup(target, verify=False)
    kept = files(target)
    rolled_back = Lake.open(shutil.copytree(busy_lake_path, tmp_path / "rolled back"), spark)
    for lake in (rolled_back, rolled_back, Lake.create(tmp_path / "other", spark)):
        with pytest.raises(RefusedError, match=r"has rounds or edits that .* lacks"):
            lake.backup(target, verify=False)
        rolled_back.post("PFS1", "/Sales", b"same version, other edit", at=NOW)
    assert files(target) == kept
    Lake.open(target, spark).post("PFS1", "/Sales", b"posted to the backup", at=NOW)
    with pytest.raises(RefusedError, match="has been used as a lake"):
        source.backup(target, verify=False)
    with pytest.raises(RefusedError, match="neither empty nor a backup"):
        source.backup(tmp_path / "other", verify=False)
    with pytest.raises(UsageError, match="lies inside it"):
        source.backup(f"{source._context.where}/backup")


def test_damage_is_neither_copied_nor_overlooked(source, spark, tmp_path):
    noise = random.Random(1).randbytes(4_000)
    source.post("PFS1", "/Sales", noise, at=NOW)
    source.backup(target := tmp_path / "backup", verify=False)
    [name] = (log := Log(target / "content")).commit(log.latest).added
    ours, theirs = tmp_path / "lake" / "content" / name, target / "content" / name
    intact = ours.read_bytes()
    theirs.write_bytes(intact[:100])
    assert source.backup(target, verify=False)["files"] == 1
    ours.write_bytes(b"")
    with pytest.raises(DamageError, match=name):
        source.backup(target)
    assert theirs.read_bytes() == intact
    ours.write_bytes(intact)
    theirs.write_bytes(intact.replace(noise[1_000:1_100], bytes(100)))
    with pytest.raises(ViolationError, match="fails these checks: bodies"):
        source.backup(target)


def test_backup_drops_the_files_that_maintenance_removed(source, spark, tmp_path):
    source.backup(target := tmp_path / "backup", verify=False)
    vacuum_local_history(source, "changes")
    source.backup(target, verify=False)
    assert len([*target.glob("changes/*.parquet")]) == 1
    assert rows_at(spark, target) == rows_at(spark, source._context.where)


@pytest.mark.exhaustive
def test_backup_by_spark_is_incremental_and_survives_an_interruption(source, spark, tmp_path, as_shipped):
    """The backup goes into a catalog. test_connect_features.py has the opposite direction.

    Reading a catalog lake is slow, so the backup is examined in copies of its files, and verified only when it is complete.
    """
    schema = "spark_catalog.pfspark_backup"

    def copy_of_backup(name):
        return Lake.open(shutil.copytree(tmp_path / "catalog", tmp_path / name), spark)

    spark.sql(f"CREATE SCHEMA {schema} LOCATION '{tmp_path}/catalog'")
    (tmp_path / "lake").chmod(0o750)
    source.backup(schema, verify=False)
    assert_private_tables(tmp_path / "catalog")
    previous = history_rows(copy_of_backup("first"))
    assert previous == history_rows(source)
    source.round(NOW)
    source.maintain(NOW)
    source.post("PFS1", "/Sales", b"pending", name="pending", at=LATER)
    with pytest.raises(SimulatedCrash):
        crashing = Tables(spark, schema, crash_at(("before rounds", 1)))
        back_up(source._context.tables, crashing, source._context.runner.materializer, verify=False)
    assert history_rows(copy_of_backup("interrupted")) == previous
    assert source.backup(schema)["files"] is None
    versions = Tables(spark, schema).log.versions(["changes", "content", "edits"])
    source.backup(schema, verify=False)
    target = Tables(spark, schema)  # a VACUUM adds versions, but no rows
    assert {name: target.log.last_equivalent_version(name, each) for name, each in versions.items()} == target.log.versions(
        versions
    )
    assert table_creation.UNLIMITED.items() <= target.log.properties("edits").items()
    with copy_of_backup("restored") as restored:
        with pytest.raises(LakeError, match="has no history before round"):
            restored.state(3)
        assert failed_checks(restored) == set()
        for lake in (source, restored):
            lake.round(LATER)
        assert history_rows(restored)["changes"] == history_rows(source)["changes"]
        assert history_rows(restored)["receipts"] == history_rows(source)["receipts"]
        table_creation.reset_retention(tables := restored._context.tables, "edits")
        assert {tables.log.properties("edits")[key] for key in table_creation.RETENTION} == {"interval 720 hours"}
    with pytest.raises(RefusedError, match="has been used as a lake"):
        Lake.open(schema, spark).backup(tmp_path / "restored")


def test_token_of_a_round_that_the_backup_lacks_is_rejected(source, spark, tmp_path, run):
    def last_token(lake):
        return lake.rounds().selectExpr("max_by(token, round)").first()[0]

    shared = last_token(source)
    source.backup(tmp_path / "backup", verify=False)
    number = source.round(NOW).round
    lost = last_token(source)
    with Lake.open(tmp_path / "backup", spark) as restored:
        with pytest.raises(UsageError, match=rf"has no round {lost}: it was restored.*Empty the copy"):
            restored.items("PFS2", "/Sales", since=lost)
        assert restored.round(NOW).round == number
        with pytest.raises(UsageError, match="Empty the copy"):
            restored.items("PFS2", "/Sales", since=lost)
        changed = restored.items("PFS2", "/Sales", last_token(restored), since=shared)
        assert sorted(row["name"] for row in changed.collect()) == ["heard", "own"]
        assert restored.items("PFS2", "/Sales").count() == restored.items("PFS2", "/Sales", shared).count() + 2
    run("state", "--as-of", lost, "--lake", restored._context.where, code=2, stderr="Empty the copy")


@pytest.mark.exhaustive
def test_backup_by_spark_frees_the_files_of_purged_bodies(source, spark, tmp_path):
    target = Tables(spark, shutil.copytree(source._context.where, tmp_path / "backup"))
    target.settings.update("content", {"delta.deletedFileRetentionDuration": "interval 0 hours"})
    digest = hashlib.sha256(b"missed").hexdigest()
    source._context.tables.writer.delete("content", f"hash = '{digest}'")

    def stored():
        files = (tmp_path / "backup" / "content").glob("*.parquet")
        return {each for file in files for each in parquet.read_table(file)["hash"].to_pylist()}

    before = stored()
    backup_rows.prune(source._context.tables.snapshot(), target)
    assert before - stored() == {digest}
