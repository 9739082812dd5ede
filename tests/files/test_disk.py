"""Replacing and removing files that other users own or are editing. These tests need no Spark."""

import errno
import fcntl
import os
import struct
from contextlib import contextmanager
from hashlib import sha256
from pathlib import Path

import pytest

from pfspark.sync.files import events, mounts
from pfspark.sync.files.access import Access, AccessError
from pfspark.sync.files.disk import Content, Disk, Expected, StaleStampError, Stream
from pfspark.sync.files.in_use import InUseError
from tests.support.file_sync import access, acl, make_private
from tests.support.unprivileged import IS_ROOT

pytestmark = [pytest.mark.integration, pytest.mark.data_loss]
needs_root = pytest.mark.skipif(not IS_ROOT, reason="changing owners requires root")


@pytest.fixture
def file(tmp_path):
    (path := tmp_path / "Quarterly.docx").write_bytes(b"old")
    return path


def change(file, *, removes=False, is_executable=None):
    disk, name = Disk(bytes(file.parent)), os.fsencode(file.name)
    expected = Expected(disk.mounts.stamp(file.stat()), sha256(b"old").hexdigest())
    with disk.changing(".") as directory:
        if removes:
            disk.remove(directory, name, expected)
        else:
            disk.write(directory, name, Content(b"new", 10**18, is_executable), expected, None)


@contextmanager
def using(file, how):
    with file.open("r+b" if how == "open for writing" else "rb") as opened:
        if how in ("flock", "lockf"):
            getattr(fcntl, how)(opened, fcntl.LOCK_SH)
        elif "~" in how:
            file.with_name(how).touch()
        yield
    file.with_name(how).unlink(missing_ok=True)


@pytest.mark.parametrize("removes", [False, True])
@pytest.mark.parametrize(
    "how", ["open for writing", "flock", "lockf", "~$Quarterly.docx", "~$arterly.docx", ".~lock.Quarterly.docx#"]
)
def test_file_in_use_is_left_alone(file, how, removes):
    with using(file, how), pytest.raises(InUseError):
        change(file, removes=removes)
    assert file.read_bytes() == b"old" and os.listdir(file.parent) == [file.name]
    with using(file, "open for reading"):
        change(file, removes=removes)
    assert [each.read_bytes() for each in file.parent.iterdir()] == ([] if removes else [b"new"])


def test_lock_file_is_found_where_access_ignores_capabilities(file, monkeypatch):
    monkeypatch.setattr(os, "access", lambda *args, **options: False)
    with using(file, "~$Quarterly.docx"), pytest.raises(InUseError):
        change(file)


def test_name_that_is_too_long_for_a_lock_file_can_be_replaced(file):
    change(file := file.rename(file.with_name("n" * 255)))
    assert file.read_bytes() == b"new"


def test_two_writers_in_one_directory_keep_their_bytes(file):
    def blocks():
        yield b"ot"
        change(file)
        yield b"her"

    with (disk := Disk(bytes(file.parent))).changing(".") as directory:
        disk.write(directory, b"other", Content(Stream(5, blocks()), None, None), None, None)
    assert {each.name: each.read_bytes() for each in file.parent.iterdir()} == {file.name: b"new", "other": b"other"}


@pytest.mark.parametrize("call", ["rename", "unlink"])
@pytest.mark.parametrize("is_nfs_or_smb", [False, True])
def test_only_a_local_file_is_open_while_it_loses_its_name(file, monkeypatch, call, is_nfs_or_smb):
    original, was_open = getattr(os, call), []

    def observed(*args, **directories):
        was_open.append(str(file) in map(os.path.realpath, Path("/proc/self/fd").iterdir()))
        original(*args, **directories)

    monkeypatch.setattr(mounts.Mounts, "is_nfs_or_smb", lambda *_: is_nfs_or_smb)
    monkeypatch.setattr(os, call, observed)
    change(file, removes=call == "unlink")
    assert was_open == [not is_nfs_or_smb]


def test_broken_hard_link_is_logged(file, caplog):
    (link := file.with_name("link")).hardlink_to(file)
    change(file)
    assert (file.read_bytes(), link.read_bytes()) == (b"new", b"old")
    assert file.name in caplog.text and f"-inum {link.stat().st_ino}" in caplog.text


def test_file_that_is_opened_during_the_write_is_left_alone(file, monkeypatch):
    def open_for_writing(descriptor):
        with pytest.raises(BlockingIOError):
            os.open(file, os.O_WRONLY | os.O_NONBLOCK)

    monkeypatch.setattr(os, "fsync", open_for_writing)
    with pytest.raises(InUseError, match="being opened"):
        change(file)
    assert file.read_bytes() == b"old"


@pytest.mark.parametrize("removes", [False, True])
def test_change_that_the_status_does_not_show_is_noticed(file, removes):
    file.write_bytes(b"saved by another client")
    with pytest.raises(StaleStampError):
        change(file, removes=removes)
    assert file.read_bytes() == b"saved by another client"


@needs_root
def test_replaced_file_keeps_its_access_and_attributes_but_not_setuid(file):
    os.setxattr(file, "user.tag", b"draft")
    before = make_private(file)
    file.chmod(0o6660)
    change(file)
    assert (access(file), file.read_bytes()) == (before, b"new")


def test_replaced_file_does_not_gain_the_default_acl(file):
    file.chmod(0o640)
    before = access(file)
    os.setxattr(file.parent, "system.posix_acl_default", acl(4002, 0o7))
    change(file)
    assert access(file) == before


@pytest.mark.parametrize(
    ("before", "is_executable", "after"), [(0o640, True, 0o750), (0o750, False, 0o640), (0o750, None, 0o750)]
)
def test_executable_bit_follows_the_version(file, before, is_executable, after):
    file.chmod(before)
    change(file, is_executable=is_executable)
    assert file.stat().st_mode & 0o777 == after


def refuse(*args, **options):
    raise PermissionError(errno.EPERM, os.strerror(errno.EPERM))


@needs_root
@pytest.mark.parametrize(
    ("owner", "group", "mode", "lost"), [(4001, 0, 0o644, "owner"), (0, 4100, 0o660, "group"), (4001, 4100, 0o666, None)]
)
def test_without_the_privilege_a_file_is_replaced_only_if_nobody_loses_access(file, monkeypatch, owner, group, mode, lost):
    os.chown(file, owner, group)
    file.chmod(mode)
    monkeypatch.setattr(os, "fchown", refuse)
    if lost:
        with pytest.raises(AccessError, match=f"its {lost} cannot be kept.*CAP_CHOWN"):
            change(file)
    else:
        change(file)
    assert (file.read_bytes(), file.stat().st_mode & 0o777) == (b"old" if lost else b"new", mode)


def test_without_the_privilege_a_copy_needs_only_be_readable(file, monkeypatch):
    monkeypatch.setattr(os, "fchown", refuse)
    with file.open() as copy:
        Access(4001, os.getgid(), 0o644, {}, is_for_copy=True).apply(copy.fileno())
        with pytest.raises(AccessError, match="its owner"):
            Access(4001, os.getgid(), 0o600, {}, is_for_copy=True).apply(copy.fileno())


def test_nfs4_acl_counts_only_if_it_names_a_user_or_group(file, monkeypatch):
    def with_acl(*principals):
        entries = (struct.pack(">4I", 0, 0, 7, len(each)) + each + bytes(-len(each) % 4) for each in principals)
        return Access(4001, 4100, 0o666, {"system.nfs4_acl": struct.pack(">I", len(principals)) + b"".join(entries)})

    monkeypatch.setattr(os, "fchown", refuse)
    with file.open() as new:
        with_acl(b"OWNER@", b"GROUP@", b"EVERYONE@").apply(new.fileno())
        with pytest.raises(AccessError, match="on the file server"):
            with_acl(b"OWNER@", b"ann@example.org", b"EVERYONE@").apply(new.fileno())


def test_mount_that_refuses_all_metadata_can_be_written(file, monkeypatch):
    file.chmod(file.stat().st_mode & 0o644)
    for call in ("fchown", "fchmod", "utime"):
        monkeypatch.setattr(os, call, refuse)
    change(file)
    assert file.read_bytes() == b"new"


def test_changes_leave_the_cache_of_the_drive_on_macos(file, monkeypatch):
    commands, call = [], fcntl.fcntl
    monkeypatch.setattr(fcntl, "F_FULLFSYNC", -1, raising=False)
    monkeypatch.setattr(fcntl, "fcntl", lambda *args: commands.append(args[1]) or call(*args))
    change(file)
    assert commands[-1] == fcntl.F_FULLFSYNC


@pytest.mark.parametrize(("options", "is_stable"), [("rw,serverino", True), ("rw", False)])
def test_inodes_that_an_smb_client_invents_are_ignored(file, monkeypatch, options, is_stable):
    status = file.stat()
    device = f"{os.major(status.st_dev)}:{os.minor(status.st_dev)}"
    monkeypatch.setattr(mounts, "TABLE", file.with_name("mountinfo"))
    mounts.TABLE.write_text(f"36 35 {device} / /srv/my\\040share rw shared:1 - cifs //server/share {options}\n")
    table = mounts.Mounts()
    assert (table.points, table.is_nfs_or_smb(status)) == ({b"/srv/my share"}, True)
    assert table.stamp(status).split(":")[2] == str(status.st_ino if is_stable else 0)


def test_events_continue_after_a_name_that_is_not_utf8(tmp_path, caplog):
    subscription = events.Events(bytes(tmp_path))

    def is_noticed(name):
        return any((tmp_path / name).touch() or subscription.wait(1) for _ in range(60))

    try:
        assert is_noticed(os.fsdecode(b"B\xfcro")) and "until it sends events again" in caplog.text
        assert is_noticed("next")
    finally:
        subscription.close()
