"""A power failure at any moment leaves a lake that opens without help, with everything that a command has acknowledged."""

from __future__ import annotations

import os
import random
import shutil
from datetime import UTC, datetime, timedelta
from itertools import cycle

import pytest

from pfspark.errors import UsageError
from pfspark.lake import Lake
from pfspark.lake.reading.snapshots import open_reader
from pfspark.model.schemas import TABLES
from pfspark.spark.data.conversion import rows_of
from pfspark.storage.backends.local import compactor as local_compactor
from pfspark.storage.backends.local import settings as local_settings
from pfspark.storage.backends.table_rows import conform
from pfspark.storage.delta import delta_rs
from pfspark.storage.delta.delta_log import Log
from pfspark.storage.recovery import durability
from pfspark.storage.sidecars.sidecar_files import DAMAGED
from pfspark.storage.tables import Tables
from tests.support.lakes import DAY, committed_rows, failed_checks
from tests.support.power import LOSSES, Disk, ext4, mixed_loss
from tests.support.selection import only

pytestmark = pytest.mark.integration

NOW = f"{DAY}00:20:00Z"
MBOX = b"From a@example.com Mon Jan  5 08:00:00 2026\nSubject: one\n\nhello\n\n"


def post(lake, _directory):
    lake.post("PFS1", "/Sales", b"acknowledged", name="acknowledged", at=NOW)


def import_mail(lake, directory):
    (directory / "in.mbox").write_bytes(MBOX)
    lake.import_mail(directory / "in.mbox", "PFS1", "/Sales", at=NOW)


def run_round(lake, _directory):
    lake.round(NOW)


def restore(lake, _directory):
    lake.restore("PFS1", f"{DAY}00:10:00Z", now=NOW)


def maintain(lake, _directory):
    lake.maintain(NOW)


def record_images(root, command, *, at_every_sync):
    """Run a command, and return an image of the disk for each commit that is not synced yet, and one for the end."""
    disk, images, seen = Disk(root), [], set()

    def capture(_path):
        commits = {*root.glob("*/_delta_log/0*")}
        if at_every_sync or not commits <= seen:
            seen.update(commits)
            images.append(disk.image())

    with disk.watching(capture):
        command()
    return images, disk.image()


@pytest.mark.usefixtures("as_shipped")
@pytest.mark.data_loss
@pytest.mark.parametrize(
    ("command", "at_every_sync"),
    [
        *((each, False) for each in (post, run_round, maintain)),
        *(pytest.param(each, False, marks=pytest.mark.exhaustive) for each in (import_mail, restore)),
        *(pytest.param(each, True, marks=pytest.mark.exhaustive) for each in (post, import_mail, run_round, restore, maintain)),
    ],
)
def test_power_failure_at_every_commit(command, at_every_sync, copy_busy_lake, spark, tmp_path, monkeypatch):
    """Unless the power fails at every sync, the commits take turns with the kinds of loss other than "cut short"."""
    monkeypatch.setattr(local_compactor, "MAX_LEDGER_FILES", 3)  # a round compacts the tables first
    root = copy_busy_lake("lake")
    with Lake.open(root, spark) as lake:
        before = committed_rows(lake._context.tables)
        images, last = record_images(root, lambda: command(lake, tmp_path), at_every_sync=at_every_sync)
        after = committed_rows(lake._context.tables)
    assert before != after and len(images) >= 2
    losses, recovered = {**LOSSES, "mixed": mixed_loss(random.Random(1))}, []
    others = cycle(name for name in losses if name != "cut short")
    for nth, image in enumerate([*images, last]):
        for name in losses if at_every_sync or image is last else ("cut short", next(others)):
            path = image(tmp_path / f"{nth} {name}", losses[name])
            tables = Tables.open(spark, path)
            rows = committed_rows(tables)
            assert tables.damaged_files() == [], path
            assert all(rows[each] in (before[each], after[each]) for each in rows), path
            assert rows["content"] == after["content"] or rows["edits"] == before["edits"], path
            assert rows == after or image is not last, path
            if (path / DAMAGED).exists() and name == "cut short":
                recovered.append(path)
            else:
                shutil.rmtree(path)
    # The command can be repeated, also on the tables that Spark wrote.
    assert recovered
    for quarter in (1, 3) if at_every_sync else (1,):
        path = shutil.copytree(recovered[quarter * len(recovered) // 4], tmp_path / f"repeated {quarter}")
        with Lake.open(path, spark) as lake:
            interrupted = committed_rows(lake._context.tables)
            command(lake, tmp_path)
            assert committed_rows(lake._context.tables) != interrupted, path
            assert failed_checks(lake) == set(), path


@pytest.mark.parametrize("progress", only(0, among=[0, 0.5, 1]))
def test_power_failure_during_init(progress, spark, tmp_path):
    """Repeating `init` checks each existing table with Spark, so a late failure takes longer."""
    (root := tmp_path / "lake").mkdir()
    images, last = record_images(root, lambda: Lake.create(root, spark), at_every_sync=False)
    image = images[int(progress * (len(images) - 1))]
    for name in ("emptied", "cut short", "cut at a line"):
        assert Tables.create(spark, image(tmp_path / name, LOSSES[name])).damaged_files() == []
    assert Tables.open(spark, last(tmp_path / "last", LOSSES["dropped"])).damaged_files() == []


def body(text):
    return rows_of("content", [{"hash": text, "body": text.encode(), "size": len(text)}])


@pytest.mark.data_loss
@pytest.mark.parametrize("writer", ["delta-rs", pytest.param("Spark", marks=pytest.mark.exhaustive)])
def test_incomplete_checkpoint_and_checksums_are_set_aside(writer, spark, tmp_path):
    tables = Tables.create(spark, tmp_path / "lake")
    tables.settings.update("content", {"delta.checkpointInterval": "1"})
    tables.writer.append("content", body("old"))
    new = body("new") if writer == "delta-rs" else tables.writer.to_dataframe("content", body("new"), None)
    images, last = record_images(tmp_path / "lake", lambda: tables.writer.append("content", new), at_every_sync=True)
    for nth, image in enumerate([*images, last]):
        for name, loss in LOSSES.items():
            opened = Tables.open(spark, image(tmp_path / f"{nth} {name}", loss))
            opened.writer.append("content", body("next"))
            found = {*opened.driver.arrow("content")["hash"].to_pylist()}
            assert {"old", "next", *["new"] * (image is last)} <= found <= {"old", "new", "next"}
            if writer == "Spark" and name == "cut short" and nth in (1, len(images) - 3):
                assert {row["hash"] for row in opened.reader.read_raw("content").collect()} == found


@pytest.mark.data_loss
def test_commit_of_a_killed_process_is_synced_before_a_round_pins_it(spark, tmp_path):
    tables = Tables.create(spark, tmp_path / "lake")
    disk = Disk(tmp_path / "lake")
    delta_rs.append(tmp_path / "lake" / "content", conform("content", body("unsynced"), None), None)
    with disk.watching(lambda path: None), tables.writing() as writer:
        writer.open()
    assert Tables.open(spark, disk.image()(tmp_path / "after", LOSSES["emptied"])).reader.count("content") == 1


@pytest.mark.data_loss
def test_acknowledged_post_survives_on_ext4(new_lake_path, spark, tmp_path, monkeypatch):
    """A file that nobody has synced loses its content, which shows that the failure is real."""
    monkeypatch.setenv(durability.VARIABLE, "on")
    with ext4(tmp_path / "disk.img") as disk:
        shutil.copytree(new_lake_path, disk.path / "lake")
        os.sync()
        post(Lake.open(disk.path / "lake", spark), tmp_path)
        (disk.path / "unsynced").write_text("lost")
        image = disk.power_failure(tmp_path / "after.img")
    with ext4(image) as disk:
        tables = Tables.open(spark, disk.path / "lake")
        assert tables.damaged_files() == []
        assert "acknowledged" in tables.driver.arrow("edits")["name"].to_pylist()
        assert b"acknowledged" in tables.driver.arrow("content")["body"].to_pylist()
        assert (disk.path / "unsynced").read_text() == ""


@pytest.mark.exhaustive
@pytest.mark.usefixtures("as_shipped")
@pytest.mark.data_loss
def test_round_is_atomic_on_ext4(busy_lake_path, spark, tmp_path):
    """The ledger is written by delta-rs, which syncs a commit before it publishes it."""
    with ext4(tmp_path / "disk.img") as disk:
        root, images = shutil.copytree(busy_lake_path, disk.path / "lake"), []
        os.sync()

        def fail_before_ledger_syncs(path):
            if path.parent.name == "rounds" and path.suffix == ".parquet":
                images.append(disk.power_failure(tmp_path / f"{len(images)}.img"))

        with Lake.open(root, spark) as lake:
            before = committed_rows(lake._context.tables)
            with Disk(root).watching(fail_before_ledger_syncs):
                lake.round(NOW)
            images.append(disk.power_failure(tmp_path / "last.img"))
            after = committed_rows(lake._context.tables)
    for image, expected in zip(images, (before, after, after), strict=True):
        with ext4(image) as disk:
            tables = Tables.open(spark, disk.path / "lake")
            assert (committed_rows(tables), tables.damaged_files()) == (expected, [])
            assert not (disk.path / "lake" / DAMAGED).exists()


def test_setting_is_validated_before_a_write(spark, tmp_path, monkeypatch):
    tables = Tables.create(spark, tmp_path / "lake")
    monkeypatch.setenv(durability.VARIABLE, "maybe")
    with pytest.raises(UsageError, match=r"Invalid PFSPARK_FSYNC value 'maybe'\. Use on or off"):
        tables.writer.append("content", body("new"))
    assert tables.reader.count("content") == 0


def backdate(*paths, days):
    then = (datetime.now(UTC) - timedelta(days=days)).timestamp()
    for path in paths:
        os.utime(path, (then, then))


@pytest.mark.data_loss
def test_only_maintenance_cleans_the_logs_and_keeps_pinned_versions(gap_lake_path, spark):
    """The lake is from an earlier release, whose tables let Delta clean the log."""
    with Lake.open(gap_lake_path, spark) as lake:
        tables, log = lake._context.tables, gap_lake_path / "edits" / "_delta_log"
        tables.settings.update("edits", {"delta.checkpointInterval": "1"})
        lake.post("PFS1", "/Sales", b"ingested", at=open_reader(lake._context).at["main"])
        lake.round(open_reader(lake._context).at["main"] + timedelta(minutes=15))
        pinned = tables.snapshot().row.versions["edits"]
        backdate(*log.iterdir(), days=40)
        lake.post("PFS1", "/Sales", b"pending")
        assert min(Log(log.parent).commits) == 0
        backdate(*log.iterdir(), days=40)
        staging = [log / f"{99:020}.json#1", log.parent / "part-0.parquet#1", log.parent / "part-1.parquet#1"]
        for path in staging:
            path.touch()
        backdate(*staging[:2], days=2)
        lake.maintain()
        assert min(Log(log.parent).commits) == pinned
        assert [path.exists() for path in staging] == [False, False, True]
        assert lake.status()["edits"] == 1
    for name in TABLES:
        assert durability.synced_version(gap_lake_path / name) == tables.log.version(name)
        assert tables.log.properties(name)[local_settings.LOG_CLEANUP] == "false"
