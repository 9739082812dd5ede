"""One store and a directory that is restored, unreadable, full or changed during a pass."""

import errno
import itertools
import json
import os
import re
import shlex
import shutil
import threading
from hashlib import sha256

import pytest

from pfspark import cli
from pfspark.errors import RefusedError
from pfspark.lake import Lake
from pfspark.lake.syncs import Syncs
from pfspark.sync.files import disk, monitor
from pfspark.sync.tree import bodies
from tests.support.file_sync import contents, put
from tests.support.lakes import mounted
from tests.support.syncs import Killed, held, items, lake_with_stores, problems, sync

pytestmark = [pytest.mark.integration, pytest.mark.data_loss]


@pytest.fixture(scope="module")
def template(spark, tmp_path_factory):
    path = tmp_path_factory.mktemp("one store") / "lake"
    lake_with_stores(path, spark, "A").close()
    return path


@pytest.fixture
def lake(template, spark, tmp_path):
    with Lake.open(shutil.copytree(template, tmp_path / "lake"), spark, ahead=True) as opened:
        yield opened


@pytest.fixture
def tree(tmp_path):
    (tmp_path / "tree").mkdir()
    return tmp_path / "tree"


def test_empty_or_restored_root_is_refused_until_a_reset(lake, tree, tmp_path, caplog):
    put(tree, {"d/updated": "1", "d/diverged": "1", "d/deleted": "deleted"})
    sync(lake, tree)
    backup = shutil.copytree(tree, tmp_path / "backup")
    put(tree, {"d/updated": "2", "d/diverged": "2", "d/later": "later"})
    (tree / "d/deleted").unlink()
    assert sync(lake, tree, delete=True) == {"pulled": 3, "deleted": 1}  # of edits that are all still pending
    undo = re.search(r"Deleted 1 file\. To undo that, run `pfspark (.+)`", caplog.text)[1]
    lake.round()

    copy = shutil.copytree(tree, tmp_path / "copy", copy_function=shutil.copy)
    assert sync(lake, copy, delete=True) == {"known": 3}
    with pytest.raises(RefusedError, match="is older than the last sync"):
        sync(lake, tree, delete=True)
    shutil.rmtree(copy)
    copy.mkdir()
    version = lake._context.version()
    with pytest.raises(RefusedError, match=r"is missing.*mount it"):
        sync(lake, copy, delete=True)
    shutil.copytree(backup, copy, dirs_exist_ok=True)
    put(copy, {"d/diverged": "3"})
    with pytest.raises(RefusedError, match=r"is older than the last sync.*--reset"):
        sync(lake, copy, delete=True)
    assert lake._context.version() == version

    assert sync(lake, copy, "A", "pull", delete=True, reset=True) == {"pulled": 1, "known": 1}
    assert sync(lake, copy, delete=True) == {"pushed": 2, "known": 2}
    assert cli.run(shlex.split(undo)) == 0
    lake.round()
    assert sync(lake, copy, delete=True) == {"pushed": 2, "known": 3}
    named = {re.sub(r"A-\d+", "ID", name): text for name, text in contents(copy / "d").items()}
    assert named == {"updated": "2", "diverged": "2", "diverged (conflict ID)": "3", "later": "later", "deleted": "deleted"}


def test_faults_of_single_files_block_no_others_and_lose_nothing(lake, tree, monkeypatch):
    put(tree, dict.fromkeys(("locked/deep/f", "full", "raced", "growing", "removed", "fine"), "old"))
    sync(lake, tree)
    for name in ("full", "raced", "fine"):
        lake.modify("A", "/Shared", name, f"new {name}")
    lake.delete("A", "/Shared", "removed")
    lake.round()
    put(tree, {"growing": "half"})
    scandir, read_file, write, remove, reported = os.scandir, disk.read_file, disk.Disk.write, disk.Disk.remove, []

    def refusing_scandir(path):
        if os.fsdecode(path).endswith("locked"):
            raise PermissionError(errno.EACCES, os.strerror(errno.EACCES))
        return scandir(path)

    def read_while_growing(path, *args):
        content = read_file(path, *args)
        if path.endswith(b"growing"):
            put(tree, {"growing": "whole file"})
        return content

    def write_to_a_busy_disk(self, directory, name, *args):
        if name == b"raced":
            put(tree, {"raced": "by a user"})
        with monkeypatch.context() as full:
            if name == b"full":
                full.setattr(os, "fsync", no_space)
            return write(self, directory, name, *args)

    def no_space(descriptor):
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    with monkeypatch.context() as patch:
        patch.setattr(os, "scandir", lambda path=".": refusing_scandir(path) if isinstance(path, bytes) else scandir(path))
        patch.setattr(disk, "read_file", read_while_growing)
        patch.setattr(disk.Disk, "write", write_to_a_busy_disk)
        patch.setattr(disk.Disk, "remove", lambda *args: (put(tree, {"removed": "by a user"}), remove(*args)))
        assert sync(lake, tree, delete=True, left_out=lambda *each: reported.append(each)) == {
            "pushed": 1,
            "known": 1,
            "unkept": 6,
        }
    assert (
        sum("Permission denied" in reason for _, reason in reported) == 2
        and ("/Shared", "'full': No space left on device") in reported
    )
    assert (contents(tree)["full"], contents(tree)["fine"]) == ("old", "new fine") and not any(tree.glob(".pfspark.*"))
    for _ in range(2):  # the round refuses the edits of the files that a client of the same store has changed
        sync(lake, tree, delete=True)
        lake.round()
    assert "unkept" not in sync(lake, tree, delete=True)
    texts = sorted(filter(None, contents(tree).values()))
    assert texts == ["by a user", "by a user", "new fine", "new full", "new raced", "old", "whole file"]


def test_change_that_keeps_the_stamp_is_not_stored_under_the_old_hash(lake, tree, monkeypatch):
    put(tree, {"mapped": "new"})
    read_file, earlier = disk.read_file, [{"body": b"old"}]
    monkeypatch.setattr(disk, "read_file", lambda *args: read_file(*args) | (earlier.pop() if earlier else {}))
    assert sync(lake, tree) == {"unkept": 1}
    assert sync(lake, tree) == {"pulled": 1}
    assert lake._context.tables.driver.arrow("content").select(["hash", "body"]).to_pylist() == [
        {"hash": sha256(b"new").hexdigest(), "body": b"new"}
    ]


def test_save_that_keeps_the_stamp_is_not_overwritten(lake, tree, monkeypatch):
    """An NFS client keeps reporting the old status after another client's save."""
    monkeypatch.setattr(disk.Mounts, "stamp", lambda *_: "3:1:1:1")
    put(tree, {"f": "old"})
    sync(lake, tree)
    lake.modify("A", "/Shared", "f", "new")
    lake.round()
    put(tree, {"f": "own"})
    assert (sync(lake, tree), contents(tree)) == ({"unkept": 1}, {"f": "own"})
    assert sync(lake, tree) == {"pulled": 1}


def test_many_bodies_are_written_without_a_shuffle_and_a_damaged_one_is_reported(lake, tree, tmp_path, monkeypatch):
    from deltalake import DeltaTable

    intact, reported = {"same": "same", "same again": "same", "other": "other", "empty": ""}, []
    put(tree, intact | {"damaged": "damaged"})
    sync(lake, tree)
    lake.round()
    DeltaTable(f"{lake._context.where}/content").update({"body": "X'00'"}, predicate=f"hash = '{sha256(b'damaged').hexdigest()}'")
    monkeypatch.setattr(bodies, "PAGE_ROWS", 1)
    monkeypatch.setattr(bodies, "stream_bodies", lambda *_: pytest.fail("The bodies were shuffled."))
    (copy := tmp_path / "copy").mkdir()
    assert sync(lake, copy, left_out=lambda *each: reported.append(each)) == {"pushed": 4, "unkept": 1}
    assert (contents(copy), reported) == (intact, [("/Shared", f"'damaged': {bodies.UNREADABLE}")])


def test_hidden_too_deep_and_vanished_directories_delete_nothing_and_come_to_rest(lake, tree, tmp_path):
    put(tree, {"old/linked/f": "1", "vanished/f": "2", "/".join("d" * 32) + "/f": "too deep"})
    assert sync(lake, tree) == {"pulled": 2, "unkept": 1}
    (tree / "old/linked").rename(tmp_path / "elsewhere")
    (tree / "old/linked").symlink_to(tmp_path / "elsewhere")
    shutil.rmtree(tree / "vanished")
    lake.folder_rename("A", "/Shared/old", "new")
    versions = []
    for _ in range(3):
        assert sync(lake, tree, delete=True, max_delete=0).keys() == {"unkept"}
        versions.append(lake._context.tables.log.version("imap_mapping"))
    assert versions[1] == versions[2]
    assert sync(lake, tree, delete=True)["deleted"] == 1 and (tree / "new/linked").is_symlink()


def test_absence_that_may_be_no_deletion_deletes_nothing(lake, tree, tmp_path, monkeypatch):
    """A volume is unmounted, a directory is moved too deep, one is moved during the walk, and a moved file cannot be posted."""
    put(tree, {"too deep/f": "deep", "walked/f": "walked!", "failing": "failing file", "covered/f": "covered file!"})
    put(tmp_path, {"volume/sub/f": "on the volume"})
    (tree / "mount point").mkdir()
    with mounted(["--bind", str(tmp_path / "volume")], tree / "mount point"):
        assert sync(lake, tree) == {"pulled": 5}
    os.renames(tree / "too deep", tree / "/".join("d" * 32))
    (tree / "failing").rename(tree / "moved")
    (tree / "walked").rename(tmp_path / "walked")
    read_file, reads, reported = disk.read_file, itertools.count(), []

    def fail_second_read(*args):
        if next(reads) == 0:
            return read_file(*args)
        (tmp_path / "walked").rename(tree / "walked here")
        return {"problem": "unreadable"}

    with mounted(["-t", "tmpfs", "tmpfs"], tree / "covered"), monkeypatch.context() as patch:
        patch.setattr(disk, "read_file", fail_second_read)
        assert sync(lake, tree, delete=True, left_out=lambda *each: reported.append(each)).keys() == {"unkept"}
    assert {path for path, reason in reported if "postponed" in reason} == {"/Shared", "/Shared/too deep", "/Shared/walked"}
    assert {path for path, reason in reported if "not mounted" in reason} == {"/Shared/mount point", "/Shared/mount point/sub"}
    assert lake.sql("TABLE sync_trees").first()["mount_points"] == ["./covered", "./mount point"]

    shutil.rmtree(tree / "d")
    assert sync(lake, tree, "A", "pull", delete=True)["deleted"] == 3
    lake.round()
    assert sync(lake, tree, delete=True, reset=True) == {"known": 3, "pushed": 1}
    assert contents(tree)["mount point/sub/f"] == "on the volume"
    assert sync(lake, tree, delete=True) == {"known": 4}


def test_deletion_of_most_of_a_tree_is_limited_as_a_whole(lake, tree, tmp_path, monkeypatch):
    put(tree, {f"{directory}/{name}": "equal" for directory in range(16) for name in range(20)})
    sync(lake, tree)
    scan = monitor.Scanner.scan

    def list_after_an_unmount(*args):
        tree.rename(tmp_path / "unmounted")
        tree.mkdir()
        return scan(*args)

    with monkeypatch.context() as patch, pytest.raises(RefusedError, match="vanished during the pass"):
        patch.setattr(monitor.Scanner, "scan", list_after_an_unmount)
        sync(lake, tree, delete=True, max_delete=1000)
    (tmp_path / "unmounted").rename(tree)
    for directory in range(15):
        shutil.rmtree(tree / str(directory))
    assert problems(lake) == {"blocked": 1}
    assert sync(lake, tree, delete=True) == {"known": 20, "unkept": 300}
    put(tree, {"0/new": "new"})  # only one of the folders changes
    assert sync(lake, tree, delete=True) == {"known": 20, "pulled": 1, "unkept": 300}
    assert problems(lake) == {"held": 300} and Syncs(lake).approve(held(lake)[0]) == 300
    (tree / "0/new").unlink()  # this was not listed
    assert sync(lake, tree, delete=True) == {"known": 20, "deleted": 300, "unkept": 1}


def test_idle_pass_needs_no_spark_and_reads_no_file(lake, tree, monkeypatch, capsys):
    def no_spark():
        raise AssertionError("Spark was started")

    put(tree, {"a/f": "1", "b/f": "2", "b/skipped.tmp": "3"})
    (tree / "b/link").symlink_to("f")
    lake.post("A", "/Shared", b"from the lake", name="written")
    lake.round()
    command = ["sync", str(tree), "--store", "A", "--folder", "/Shared", "--direction", "both", "--exclude", "*.tmp"]
    assert cli.run([*command, "--lake", lake._context.where, "--json"]) == 1
    assert [json.loads(line)["pulled"] for line in capsys.readouterr().out.splitlines()] == [0, 1, 1]
    read, read_file, tables = [], disk.read_file, lake._context.tables
    monkeypatch.setattr(disk, "read_file", lambda *args: read.append(args) or read_file(*args))
    for step in (lake.round, lambda: None):
        version, reported = tables.log.version("imap_mapping"), []
        with Lake.open(f"file:{lake._context.where}", no_spark) as cold:
            assert sync(cold, tree, exclude="*.tmp", left_out=lambda *each, to=reported: to.append(each)) == {
                "known": 3,
                "unkept": 1,
            }
        assert (tables.log.version("imap_mapping"), len(reported)) == (version, 1)
        step()
        sync(lake, tree, exclude="*.tmp")
    assert read == []


def test_watch_follows_both_sides_and_releases_the_writer_lock(lake, tree, spark, monkeypatch):
    monkeypatch.setattr(monitor, "SCAN_INTERVAL_S", 600)
    steps = iter(range(100))

    def on_pass(counts):
        if next(steps) == 0:
            threading.Timer(0.5, put, (tree, {"new/f": "from the directory"})).start()
        elif (tree / "back").exists():
            raise Killed
        elif counts.get("/Shared/new", {}).get("known") and not lake.status()["edits"]:
            with Lake.open(lake._context.where, spark) as other:
                other.post("A", "/Shared", b"from the lake", name="back")
                other.round()

    with pytest.raises(Killed):
        sync(lake, tree, watch=True, on_pass=on_pass)
    assert items(lake) == {"": ["back"], "new": ["f"]}
    assert problems(lake) == {"stopped": 1}
