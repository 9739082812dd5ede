"""What an administrator sees of a sync, and asks of it while it runs."""

import errno
import json
import logging
import os
import re
import shutil
from datetime import timedelta
from pathlib import Path
from uuid import uuid4

import pytest

from pfspark import Lake, cli
from pfspark.errors import RefusedError, UsageError
from pfspark.lake.syncs import Syncs
from pfspark.query.syncs import sync_health
from pfspark.storage.sidecars import locks
from pfspark.sync.files import entries, monitor
from tests.support.file_sync import contents, put
from tests.support.output_validation import assert_declared
from tests.support.processes import python
from tests.support.syncs import Killed, exchange, held, items, lake_with_stores, problems, sync, watching

pytestmark = pytest.mark.integration
BIG = {f"big/{name}": name for name in ("1", "x/2", "x/3", "y/4")}
OTHERS = {f"other/{number}": f"other {number}" for number in range(6)}
STRICT = {"delete": True, "max_delete": 2}


@pytest.fixture
def lake(spark, tmp_path):
    with lake_with_stores(tmp_path / "lake", spark) as created:
        yield created


@pytest.fixture
def tree(tmp_path):
    put(tmp_path / "a", BIG | OTHERS)
    return tmp_path / "a"


@pytest.mark.exhaustive
def test_service_is_monitored_and_administered_while_it_runs(lake, tree, capsys, caplog, monkeypatch):
    def run(*words, code=0):
        capsys.readouterr()
        assert cli.run([*words, "--lake", lake._context.where]) == code
        return " ".join(" ".join(capsys.readouterr()).split())

    monkeypatch.setattr(locks, "LONG_WAIT_S", 1)
    sync(lake, tree), lake.run(flush=True)
    [known] = Syncs(lake).status()
    with watching(lake, lambda service: sync(service, tree, watch=True, **STRICT)) as until:
        (tree / "big").rename(tree.parent / "trash")
        until(lambda: problems(lake) == {"held": 4})
        assert re.search(r"not in sync.* held for \d+m: 4 deletions", run("status", "--check", code=3))
        assert lake.overdue(timedelta(hours=6)) == []
        assert re.search(r'pfspark_sync_problems{[^}]*problem="held"[^}]*} 4.0', run("metrics"))
        for command in ("status", "metrics"):
            assert cli.run([command, "--json", "--lake", lake._context.where]) == 0
            for line in capsys.readouterr().out.splitlines():
                assert_declared(json.loads(line))
        approve = re.search(r"pfspark (syncs approve \S+)", run("syncs", "held"))[1].split()
        with lake._context.tables.writing():
            assert "Approved 4 deletions" in run(*approve)
            until(lambda: "No changes have been sent or received" in caplog.text)
        until(lambda: "Changes are exchanged again" in caplog.text)
        assert [*items(lake, "B")] == ["other"] and "out of date" in run(*approve, code=2)

        (tree / ".pfspark").unlink()
        (tree / "other/0").unlink()
        until(lambda: problems(lake) == {"blocked": 1})
        assert "Stop it first" in run("syncs", "forget", known["sync"], code=1)
        assert "Asked the running sync" in run("sync", str(tree), "--store", "A", "--folder", "/Shared", "--reset")
        assert (tree / "other/0").exists() and problems(lake) == {} and lake.table("sync_requests").count() == 1
        with monkeypatch.context() as patch:
            patch.setattr(sync_health, "MAX_SILENCE", timedelta(0))
            assert problems(lake) == {"stopped": 1}
    assert "stopped" in run("syncs", "list") and "has ended" in run("status", "--check", code=3)
    run("syncs", "forget", known["sync"])
    assert Syncs(lake).status() == []

    (tree / "link").symlink_to("other")
    assert sync(lake, tree)["unkept"] == 1 and problems(lake) == {"skipped": 1}
    shutil.rmtree(tree)
    with pytest.raises(UsageError):
        sync(lake, tree)
    assert problems(lake) == {"skipped": 1, "blocked": 1}
    assert "blocked for" in lake.report().html


@pytest.mark.exhaustive
def test_jobs_that_pull_and_push_end_only_their_own_problems(lake, tree, tmp_path):
    sync(lake, tree, direction="pull")
    (tree / ".pfspark").rename(tmp_path / "marker")
    with pytest.raises(RefusedError):
        sync(lake, tree, direction="push")
    (tmp_path / "marker").rename(tree / ".pfspark")
    sync(lake, tree, direction="pull")
    assert problems(lake) == {"blocked": 1}
    sync(lake, tree, direction="push")
    assert problems(lake) == {}


@pytest.mark.exhaustive
def test_sync_that_has_failed_since_an_upgrade_is_reported_and_a_typing_error_is_not(lake, tree, tmp_path):
    sync(lake, tree)
    for break_it in ((tree / ".pfspark").unlink, lambda: shutil.rmtree(tree)):
        Syncs(lake).forget(Syncs(lake).status()[0]["sync"])  # earlier releases recorded no state
        break_it()
        for directory, expected in ((tmp_path / "mistyped", {}), (tree, {"blocked": 1})):
            with pytest.raises((RefusedError, UsageError)):
                sync(lake, directory)
            assert problems(lake) == expected


@pytest.mark.exhaustive
def test_deletions_held_before_an_upgrade_are_listed_after_a_failed_first_run(lake, tree, tmp_path):
    sync(lake, tree), lake.run(flush=True)
    for number in range(3):
        (tree / f"other/{number}").unlink()
    sync(lake, tree, **STRICT)
    Syncs(lake).forget(Syncs(lake).status()[0]["sync"])
    tree.rename(tmp_path / "unmounted")
    with pytest.raises(UsageError):
        sync(lake, tree, **STRICT)
    (tmp_path / "unmounted").rename(tree)
    sync(lake, tree, **STRICT)
    assert problems(lake) == {"held": 3}


@pytest.mark.exhaustive
def test_rejection_brings_back_a_directory_from_either_side(lake, tree, tmp_path, monkeypatch):
    (tree / "big/empty").mkdir()
    (other := tmp_path / "b").mkdir()
    before, targets, syncs = contents(tree), {"A": tree, "B": other}, Syncs(lake)
    exchange(lake, targets)
    shutil.rmtree(tree / "big/x")
    with monkeypatch.context() as patch:  # the removal goes on during the pass
        second_listing = monitor.Monitor.second_listing
        patch.setattr(monitor.Monitor, "second_listing", lambda self: shutil.rmtree(tree / "big") or second_listing(self))
        assert "deleted" not in sync(lake, tree, **STRICT)
    assert sync(lake, tree, **STRICT) == {"known": 6, "unkept": 4}
    listed, names = held(lake)
    assert names == [*BIG] and syncs.reject(listed) == 4
    assert sync(lake, tree, **STRICT) == {"known": 6, "pushed": 4} and contents(tree) == before

    shutil.rmtree(tree / "big")
    sync(lake, tree, delete=True), lake.run(flush=True)
    assert sync(lake, other, "B", **STRICT)["unkept"] == syncs.reject(held(lake, "B")[0]) == 4
    exchange(lake, targets, max_delete=2)
    assert contents(tree) == contents(other) and BIG.items() <= contents(tree).items() and problems(lake) == {}


@pytest.mark.data_loss
def test_pass_that_cannot_see_held_deletions_leaves_them_held(lake, tree, monkeypatch):
    def refuse_other(path="."):
        if isinstance(path, bytes) and path.endswith(b"other"):
            raise PermissionError(errno.EACCES, os.strerror(errno.EACCES))
        return scandir(path)

    scandir = os.scandir
    sync(lake, tree), lake.run(flush=True)
    for number in range(3):
        (tree / f"other/{number}").unlink()
    assert sync(lake, tree, **STRICT)["unkept"] == 3
    put(tree, {"other/0": "other 0"})
    sync(lake, tree, direction="pull")
    with monkeypatch.context() as patch:
        patch.setattr(os, "scandir", refuse_other)
        sync(lake, tree, **STRICT)
    assert problems(lake)["held"] == 3
    assert "deleted" not in sync(lake, tree, **STRICT) and held(lake)[1] == ["other/1", "other/2"]
    assert "held for" in lake._repr_html_()


@pytest.mark.exhaustive
def test_files_of_a_killed_pass_are_logged_once(lake, tmp_path, monkeypatch, caplog, as_shipped):
    def die_after_second_batch(*args):
        changed = change_files(*args)
        if len(contents(share)) == 2:
            raise Killed
        return changed

    (share := tmp_path / "share").mkdir()
    for name in "abc":
        lake.post("A", "/Shared", name.encode(), name=name)
    lake.run(flush=True)
    caplog.set_level(logging.INFO, "pfspark.sync.activity")
    change_files = entries.change_files
    monkeypatch.setattr(entries, "BATCH_FILES", 1)
    monkeypatch.setattr(entries, "change_files", die_after_second_batch)
    with pytest.raises(Killed):
        sync(lake, share)
    sync(lake, share)
    assert sorted(caplog.messages) == [f"written /Shared/{name}" for name in "abc"]


def check_catalog_lake(spark, directory):
    """Another writer takes over during the first round of a watching sync, which then carries out an approval."""
    schema, tree, seen = f"spark_catalog.syncs_{uuid4().hex}", Path(directory), []
    put(tree, {"deleted": "1", "kept": "2"})
    admin = Lake.create(schema, spark)
    admin.apply({"profile": "modern", "stores": {"A": {"site": "S"}}, "folders": {"/Shared": {"replicas": ["A"]}}})

    def take_over(point):
        if point == "before changes" and "taken over" not in seen:
            seen.append("taken over")
            with admin._context.tables.writing() as writer:
                writer.open()

    def on_pass(counts):
        if counts["/Shared"]["pulled"]:
            (tree / "deleted").unlink()
        elif counts["/Shared"]["deleted"]:
            raise KeyboardInterrupt
        elif counts["/Shared"]["unkept"]:
            seen.append(problems(admin))
            Syncs(admin).approve(held(admin)[0])

    with Lake.open(schema, spark, hook=take_over) as lake, pytest.raises(KeyboardInterrupt):
        sync(lake, tree, watch=True, delete=True, max_delete=0, on_pass=on_pass)
    assert seen == ["taken over", {"held": 1}] and problems(admin) == {"stopped": 1}
    assert items(admin) == {"": ["deleted", "kept"]}  # the round was repeated, and the deletion is pending
    Syncs(admin).forget(Syncs(admin).status()[0]["sync"])
    assert Syncs(admin).status() == []


CLIENT = """
import os, sys
from pyspark.sql import SparkSession
from pfspark.storage import tables
from tests.files.test_administration import check_catalog_lake
tables.REMOTE_POLL_INTERVAL_S = 1
check_catalog_lake(SparkSession.builder.getOrCreate(), sys.argv[1])
os._exit(0)
"""


@pytest.mark.exhaustive
def test_watching_sync_of_a_catalog_lake_through_connect(service, tmp_path):
    done = python(CLIENT, str(tmp_path), SPARK_REMOTE=service, SPARK_CONNECT_MODE_ENABLED="1")
    assert done.returncode == 0, done.stdout + done.stderr[-9000:]
