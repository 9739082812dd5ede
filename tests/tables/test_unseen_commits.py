"""Commits that the watch of a table's log cannot see: those of other machines, and those whose events the kernel has dropped."""

import os
import subprocess
import sys
import threading
from contextlib import contextmanager
from pathlib import Path
from types import SimpleNamespace

import pytest

from pfspark.errors import LakeError, RefusedError
from pfspark.storage import log_stores
from pfspark.storage.delta.commit_watch import CommitWatch
from pfspark.sync.files import mounts
from pfspark.sync.table.applying import other_writers
from pfspark.sync.table.delta.collisions import yielding_to_others
from pfspark.sync.table.delta.write_errors import TableChangedError

pytestmark = [pytest.mark.data_loss, pytest.mark.skipif(sys.platform != "linux", reason="needs inotify and mountinfo")]

LOCAL = ["ext4", "xfs", "btrfs", "zfs", "tmpfs", "overlay", "fuseblk"]
SHARED = ["nfs4", "cifs", "ceph", "lustre", "fuse.sshfs", "virtiofs", "9p", "fuse.s3fs", "fuse", "gfs2", "newfs"]
OWN, OTHER = b'{"commitInfo":"marker"}', b'{"commitInfo":"user"}'


@pytest.fixture
def log(tmp_path):
    (log := tmp_path / "t" / "_delta_log").mkdir(parents=True)
    return log


@pytest.fixture
def table(log):
    detail = SimpleNamespace(location=log.parent.as_uri(), properties={}, features=())
    return SimpleNamespace(detail=detail, name=SimpleNamespace(shown="t", sql="t"), spark=None)


@pytest.fixture
def is_refused(table, monkeypatch, tmp_path):
    """Returns whether a table that has sent rows is refused, given the device, point and type of each mount."""
    monkeypatch.setattr(log_stores, "needs_single_driver", lambda *_: False)
    monkeypatch.setattr(log_stores, "declares_single_driver", lambda _: False)
    monkeypatch.setattr(mounts, "TABLE", tmp_path / "mountinfo")
    writer = SimpleNamespace(change_sets=[SimpleNamespace(versions=[1])])

    def check(*mounted):
        for device, point, kind in mounted:
            with mounts.TABLE.open("a") as file:
                print(f"1 1 {os.major(device)}:{os.minor(device)} / {point} rw - {kind} source rw", file=file)
        try:
            other_writers.require_safe_commits(SimpleNamespace(observed=SimpleNamespace(written_table=table), writer=writer))
        except RefusedError:
            return True
        return False

    return check


@pytest.mark.parametrize("kind", LOCAL + SHARED)
def test_only_known_local_file_systems_are_trusted(log, is_refused, kind):
    assert is_refused((log.stat().st_dev, "/mnt", kind)) == (kind in SHARED)
    assert mounts.Mounts().is_nfs_or_smb(log.stat()) == (kind in ("nfs4", "cifs"))  # the others keep the directory sync's leases


@pytest.mark.parametrize(("outer", "inner"), [("ceph", "btrfs"), ("btrfs", "ceph")])
def test_subvolume_has_the_type_of_the_innermost_mount(log, is_refused, outer, inner):
    hidden, beside = (2, log.parent, outer), (4, str(log)[:-1], outer)
    assert is_refused(hidden, (3, log.parent, inner), beside, (1, "/", outer)) == (inner == "ceph")


def test_nothing_is_trusted_without_a_table_of_mounts(is_refused):
    assert is_refused()


@pytest.mark.parametrize("kind", ["apfs", "smbfs", "macfuse"])
def test_macos_lists_its_mounts_with_a_command(log, is_refused, monkeypatch, kind):
    listing = f"/dev/disk3s1s1 on / (apfs, sealed, local)\nmap auto_home on {log.parent} ({kind}, nodev, mounted by ida)\n"
    monkeypatch.setattr(sys, "platform", "darwin")
    monkeypatch.setattr(subprocess, "check_output", lambda _: listing.encode())
    assert is_refused() == (kind != "apfs")


def commit(log, content, version=1):
    (staged := log / f".{version:020}.json.0-0.tmp").write_bytes(content)
    return staged.replace(log / f"{version:020}.json")


@pytest.fixture
def overflowing(log, monkeypatch):
    """Stalls the watch, after it has handled the events so far, and fills its queue. The events of the block are dropped."""
    capacity = int(Path("/proc/sys/fs/inotify/max_queued_events").read_text())
    if capacity > 2**16:
        pytest.skip("the queue of inotify is too long to fill")
    stalled, released, handle = threading.Event(), threading.Event(), CommitWatch._handle

    def stalling(watch, event):
        if event.name == "a":
            stalled.set(), released.wait()
        handle(watch, event)

    @contextmanager
    def overflow():
        try:
            (log / "a").touch(), stalled.wait()
            for _ in range(capacity // 4 + 1):
                os.rename(log / "a", log / "b"), os.rename(log / "b", log / "a")
            yield
        finally:
            released.set()

    monkeypatch.setattr(CommitWatch, "_handle", stalling)
    return overflow


def test_commit_that_may_have_been_replaced_during_an_overflow_is_reported(log, table, overflowing):
    commit(log, OWN, version=0)
    with (
        pytest.raises(LakeError, match=r"may have lost a commit.* version 1\b"),
        yielding_to_others(table, "marker"),
        overflowing(),
    ):
        commit(log, OTHER), commit(log, OWN)


@pytest.mark.parametrize(("first", "second"), [(OTHER, OWN), (OWN, OTHER)], ids=["replacing", "replaced"])
def test_other_commit_stands_if_only_the_replacement_is_dropped(log, table, overflowing, first, second):
    with pytest.raises(TableChangedError), yielding_to_others(table, "marker"):
        path = commit(log, first)
        with overflowing():
            commit(log, second)
    assert path.read_bytes() == OTHER


def test_overflow_is_harmless_if_the_statement_commits_nothing(log, table, overflowing):
    with yielding_to_others(table, "marker"), overflowing():
        commit(log, OTHER)
