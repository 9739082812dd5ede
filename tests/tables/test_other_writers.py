"""Storage that can lose one of two concurrent commits: a local directory, and S3 in an imitation.

A collision needs two processes within microseconds. The tests take a user's real commit out of the log, and publish it again at
the moment at which that process would have. `deployment/test_replicate_on_s3.py` has a real S3 connector.
"""

import os
import sys
import threading
import time
from contextlib import contextmanager
from types import SimpleNamespace

import pytest

from pfspark.errors import LakeError, RefusedError
from pfspark.storage import conditional_commits, log_stores
from pfspark.storage.delta import commit_watch, local_files
from pfspark.sync.files import mounts
from pfspark.sync.table.delta import collisions, table_writes
from pfspark.sync.table.delta.write_errors import TableChangedError
from tests.support.table_sync import OLD, at_write, commits, forget_logs

pytestmark = [pytest.mark.integration, pytest.mark.data_loss]
needs_inotify = pytest.mark.skipif(sys.platform != "linux", reason="needs inotify")

SETTING = "spark.pfspark.otherWriters"
OF_A = ("MERGE INTO $t USING (SELECT explode(array(1, 2, 20)) AS key) ON id = key WHEN MATCHED AND id = 1 "
        "THEN UPDATE SET v = 'a' WHEN MATCHED THEN DELETE WHEN NOT MATCHED THEN INSERT (id, v) VALUES (key, 'a')")  # fmt: skip
BOTH = {key: value for key, value in (OLD | {1: "a", 20: "a", 3: "b"}).items() if key != 2}


class Rival:
    """The commit of a process that has found a table's next version free, and has yet to publish it."""

    def __init__(self, copy, statement="UPDATE $t SET v = 'b' WHERE id = 3"):
        copy.sql(statement)
        self.log = copy.path / "_delta_log"
        self.path = self.log / f"{copy.version:020}.json"
        self.content, self.staged = self.path.read_bytes(), self.log / f".{self.path.name}.0-0.tmp"
        for file in self.log.glob(f"*{self.path.stem}*"):
            file.unlink()
        forget_logs(copy.spark)

    def stage(self):
        self.staged.write_bytes(self.content)

    def rename(self):
        """Commit as Spark does."""
        self.stage(), self.staged.replace(self.path)

    def be_overlooked(self):
        """Commit as delta-rs does, and leave the name as free as the sync has found it."""
        staged = self.log / f"{self.path.name}#1"
        staged.write_bytes(self.content), os.link(staged, self.path), staged.unlink()
        time.sleep(0.5)
        self.path.unlink()


@contextmanager
def around_first_merge(before=lambda: None, after=lambda: None):
    with pytest.MonkeyPatch.context() as patch:

        def run_merge(*arguments):
            patch.undo()
            before(), table_writes._run_merge(*arguments), after()

        patch.setattr(table_writes, "_run_merge", run_merge)
        yield


def assert_both_have(a, b, expected=BOTH):
    b.lake.run(flush=True), a.sync()
    assert a.values() == b.values() == expected and a.conflicts() == []
    assert a.sync(verify=True) == b.sync(verify=True) == {"known": len(expected)}


@pytest.fixture
def on_s3(copies, monkeypatch):
    """Makes B's table count as one on S3."""
    monkeypatch.setattr(log_stores, "needs_single_driver", lambda _spark, location: location.endswith("/b"))


@needs_inotify
def test_commit_that_the_sync_replaces_is_put_back(pair):
    a, b = pair
    a.sql(OF_A), a.send()
    with around_first_merge(before=Rival(b).be_overlooked):
        assert b.sync() == {"pulled": 1, "pushed": 2, "expunged": 1, "known": 7}
    assert b.values() == BOTH and b.read_by_delta_rs().num_rows == len(BOTH)


@needs_inotify
@pytest.mark.exhaustive
@pytest.mark.parametrize("delay", [None, 3])
def test_write_that_another_process_replaces_is_repeated(pair, delay):
    """That process may also be slow between its check and its rename."""
    a, b = pair
    a.sql(OF_A), a.send()
    rival = Rival(b)
    with around_first_merge(rival.stage, threading.Timer(delay, rival.rename).start if delay else rival.rename):
        assert b.sync() == {"pulled": 1, "pushed": 2, "expunged": 1, "known": 7}
    assert_both_have(a, b)


@needs_inotify
@pytest.mark.exhaustive
def test_commit_that_an_alteration_replaces_is_put_back(pair, monkeypatch):
    a, b = pair
    a.sql("ALTER TABLE $t ADD COLUMN note STRING"), a.send()
    rivals, sql = [Rival(b)], type(b.spark).sql

    def overlooking(self, text, **named):
        if text.startswith("ALTER") and rivals:
            rivals.pop().be_overlooked()
        return sql(self, text, **named)

    monkeypatch.setattr(type(b.spark), "sql", overlooking)
    assert b.sync()["pulled"] == 1 and b.rows("note") == [(None,)] * 10
    assert_both_have(a, b, OLD | {3: "b"})


@needs_inotify
@pytest.mark.exhaustive
def test_commit_that_an_automatic_compaction_replaces_is_put_back(pair):
    _, b = pair
    b.sql("ALTER TABLE $t SET TBLPROPERTIES (delta.autoOptimize.autoCompact = true)")
    b.spark.conf.set(threshold := "spark.databricks.delta.autoCompact.minNumFiles", "1")
    try:
        b.sql("INSERT INTO $t VALUES (30, 'b')")
    finally:
        b.spark.conf.unset(threshold)
    compaction = Rival(b, "SELECT 1")
    assert b'"OPTIMIZE"' in compaction.content
    user = Rival(b)
    table = SimpleNamespace(detail=SimpleNamespace(location=b.path.as_uri()))
    with pytest.raises(TableChangedError), collisions.yielding_to_others(table, "marker"):
        user.be_overlooked(), compaction.rename()
    assert user.path == compaction.path and user.path.read_bytes() == user.content


@needs_inotify
@pytest.mark.exhaustive
def test_commit_that_cannot_be_put_back_is_reported(pair, monkeypatch, paste):
    a, b = pair
    a.sql(OF_A), a.send()
    monkeypatch.setattr(commit_watch.CommitWatch, "_open", lambda *_: None)  # as if the watch had been too slow
    with around_first_merge(before=Rival(b).be_overlooked), pytest.raises(LakeError, match="has lost a commit") as caught:
        b.sync()
    paste(str(caught.value)), b.sql("UPDATE $t SET v = 'b' WHERE id = 3"), b.sync()
    assert_both_have(a, b)


@pytest.mark.exhaustive
def test_write_that_is_replaced_without_a_watch_takes_no_row_back(pair, monkeypatch):
    a, b = pair
    a.sql(OF_A), a.send()
    monkeypatch.setattr(local_files, "visible_log", lambda _location: None)
    rival = Rival(b)
    with around_first_merge(after=lambda: replace_late(b, rival)):
        b.sync()
    assert_both_have(a, b)


def replace_late(copy, rival):
    for file in rival.log.glob(f"*{rival.path.stem}*.crc"):
        file.unlink()
    rival.rename(), forget_logs(copy.spark)


@pytest.mark.exhaustive
@pytest.mark.parametrize("follows_edit", [False, True])
def test_write_that_is_replaced_after_its_pass_is_reported(pair, follows_edit):
    """The records describe the version before a user's concurrent edit, and otherwise that of the write."""
    a, b = pair
    a.sql(OF_A), a.send()
    rivals, edits = [], ["INSERT INTO $t VALUES (30, 'b')"] * follows_edit
    b.sync(progress=at_write(lambda: (b.sql(*edits), rivals.append(Rival(b)))))
    replace_late(b, rivals[0])
    with pytest.raises(RefusedError, match=r"another writer's commit|has another commit.*--reset"):
        b.send(full=True)
    b.send(reset=True), b.send(), a.sync()
    assert a.values() == b.values() == BOTH | {3: "old"} | ({30: "b"} if follows_edit else {})
    assert (3, "b", "B", False) in a.conflicts()


def test_table_with_other_writers_on_s3_only_sends_until_they_are_declared(pair, on_s3, paste):
    a, b = pair
    a.sql(OF_A), a.send(), b.sql("UPDATE $t SET v = 'b' WHERE id = 3")
    before = commits(b.path)
    with pytest.raises(RefusedError, match="has other writers") as caught:
        b.sync()
    assert commits(b.path) == before
    paste(str(caught.value))
    assert b.sync() == {"pushed": 2, "expunged": 1, "known": 8} and b.values() == BOTH  # its edit has been sent


def test_conditional_session_writes_beside_conditional_engines_only(pair, on_s3, monkeypatch):
    a, b = pair
    monkeypatch.setattr(conditional_commits, "commits_conditionally", lambda _spark, _directory: True)
    a.sql(OF_A), a.send(), b.sql("UPDATE $t SET v = 'b' WHERE id = 3")
    before = commits(b.path)
    with monkeypatch.context() as patch, pytest.raises(RefusedError, match=r"by Apache-Spark/\S+ Delta-Lake/\S+ Upgrade its"):
        patch.setattr(conditional_commits, "FIRST_DELTA", (99, 0))
        b.sync()
    assert commits(b.path) == before
    assert b.sync() == {"pushed": 2, "expunged": 1, "known": 8} and b.values() == BOTH


@pytest.mark.exhaustive
def test_copy_on_s3_that_only_the_sync_writes_needs_no_declaration(copies, on_s3):
    a, b, _ = copies
    a.sql(
        "ALTER TABLE $t SET TBLPROPERTIES (delta.autoOptimize.autoCompact = true, pfspark.otherWriters = 'never-overlap')",
        "ALTER TABLE $t ADD CONSTRAINT small CHECK (id < 99)",
    )
    a.send(key="id"), b.sync()
    b.spark.conf.set(few_files := "spark.databricks.delta.autoCompact.minNumFiles", "2")
    try:
        for statement in (
            "INSERT INTO $t VALUES (10, 'a')", "ALTER TABLE $t DROP CONSTRAINT small", "ALTER TABLE $t ADD COLUMN n INT", OF_A,
        ):  # fmt: skip
            a.sql(statement), a.send(), b.sync()
    finally:
        b.spark.conf.unset(few_files)
    assert b.spark.sql(f"DESCRIBE HISTORY {b.name}").where("operation = 'OPTIMIZE'").count()
    a.create("SELECT 1 AS id, 2 AS w", verb="CREATE OR REPLACE").send(reseed=True), b.sync()
    a.sql("DELETE FROM $t"), a.send(), b.sync()
    assert a.rows() == b.rows() == [] and "pfspark.otherWriters" not in b.detail()["properties"]


@pytest.mark.exhaustive
@pytest.mark.parametrize(
    ("change", "options"),
    [
        (OF_A, {"direction": "receive"}), (OF_A, {"dry_run": True}), (OF_A, {"refill": True}),
        ("ALTER TABLE $t ADD COLUMN n INT", {}), ("ALTER TABLE $t ADD CONSTRAINT small CHECK (id < 99)", {}),
    ],
)  # fmt: skip
def test_each_kind_of_commit_is_refused_beside_a_maintenance_job(pair, on_s3, change, options):
    a, b = pair
    a.sql("INSERT INTO $t VALUES (10, 'a')"), a.send(), b.sync(), b.sql("OPTIMIZE $t")
    a.sql(change), a.send()
    before = commits(b.path)
    with pytest.raises(RefusedError, match="has other writers"):
        b.sync(**options)
    assert commits(b.path) == before


@pytest.mark.exhaustive
def test_writer_is_remembered_and_a_session_can_declare_it(pair, on_s3):
    a, b = pair
    a.sql("ALTER TABLE $t ADD CONSTRAINT small CHECK (id < 99)"), a.send(), b.sync()
    b.sql("UPDATE $t SET v = 'b' WHERE id = 3")
    assert b.send()["pulled"] == 1  # there is nothing to write
    b.sql(*(f"ALTER TABLE $t SET TBLPROPERTIES (n = {each})" for each in range(10))), b.sync()
    a.sql("ALTER TABLE $t DROP CONSTRAINT small", OF_A), a.send()
    before = commits(b.path)
    try:
        b.spark.conf.set(SETTING, "false")
        with pytest.raises(RefusedError, match="has other writers"):
            b.sync()
        assert commits(b.path) == before
        b.spark.conf.set(SETTING, "same-driver"), b.sync()
    finally:
        b.spark.conf.unset(SETTING)
    assert_both_have(a, b)


@pytest.mark.exhaustive
def test_table_with_other_writers_on_nfs_is_refused(pair, monkeypatch, tmp_path):
    a, b = pair
    device = b.path.stat().st_dev
    (table := tmp_path / "mountinfo").write_text(f"1 1 {os.major(device)}:{os.minor(device)} / /mnt rw - nfs4 host:/ rw\n")
    monkeypatch.setattr(mounts, "TABLE", table)
    b.sql("UPDATE $t SET v = 'b' WHERE id = 3"), b.send()
    with pytest.raises(RefusedError, match="on a file system that other machines may share"):
        a.sync()
