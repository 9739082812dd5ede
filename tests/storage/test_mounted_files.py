"""Ranges of a mounted file are read in few requests, and each byte crosses the link once."""

import os
import random
import shutil

import pytest

from pfspark.errors import LakeError
from pfspark.replication.hosts.peers import Peer, unreachable
from pfspark.storage.remote import files
from pfspark.storage.remote.descriptors import SharedDescriptors
from pfspark.storage.remote.files import PIECE_BYTES, MountedFiles, concurrently
from pfspark.storage.remote.parquet import PART_BYTES
from pfspark.storage.remote.tables import open_peer
from pfspark.storage.rounds.cursors import PeerRecord
from tests.support.golden_lakes import golden_lake
from tests.support.slow_link import Link

SFTP_READ_BYTES = 32 << 10


@pytest.mark.parametrize(("quick_s", "pieces"), [(3600, [1, 2, 4, 1]), (0, [1] * 8)], ids=["quick", "slow"])
def test_requests_grow_only_after_quick_responses(tmp_path, monkeypatch, quick_s, pieces):
    (tmp_path / "file").write_bytes(content := random.Random(0).randbytes(8 * PIECE_BYTES + 2))
    pread, lengths = os.pread, []
    monkeypatch.setattr(files, "QUICK_RESPONSE_S", quick_s)
    monkeypatch.setattr(os, "pread", lambda file, length, start: lengths.append(length) or pread(file, length, start))
    assert MountedFiles(str(tmp_path)).read("file", 1, len(content) - 1) == content[1:-1]
    assert lengths == [each * PIECE_BYTES for each in pieces]


def test_last_reader_closes_the_shared_descriptor(tmp_path):
    (path := tmp_path / "file").touch()
    descriptors = SharedDescriptors()
    with descriptors.opened(str(path)) as first:
        with pytest.raises(TimeoutError), descriptors.opened(str(path)) as second:
            raise TimeoutError
        assert first is second and not first.closed
    assert first.closed


def test_later_reads_see_a_file_that_has_appeared_or_was_replaced(tmp_path):
    mount = MountedFiles(str(tmp_path))
    assert mount.read("file", 1, 100) == b""
    for content in (b"damaged", b"repaired"):
        (tmp_path / "new").write_bytes(content)
        (tmp_path / "new").rename(tmp_path / "file")
        assert mount.read("file", 1, 100) == content[1:]


@pytest.mark.exhaustive
@pytest.mark.skipif(not shutil.which("sshfs"), reason="Install Debian's sshfs and openssh-sftp-server.")
def test_concurrent_parts_cross_the_link_once(tmp_path):
    (source := tmp_path / "source").mkdir()
    (source / "file").write_bytes(content := random.Random(0).randbytes(16 * PART_BYTES))
    (link := Link(tmp_path / "link")).set(0.05)
    with link.mounted(source, tmp_path / "mount") as point:
        mount = MountedFiles(str(point))
        parts = concurrently(lambda start: mount.read("file", start, start + PART_BYTES), range(4, len(content), PART_BYTES))
        assert b"".join(parts) == content[4:]
    assert link.requests < 1.15 * len(content) / SFTP_READ_BYTES


@pytest.mark.exhaustive
@pytest.mark.skipif(not shutil.which("sshfs"), reason="Install Debian's sshfs and openssh-sftp-server.")
def test_mount_that_has_ended_is_not_reported_as_a_missing_lake(tmp_path):
    (link := Link(tmp_path / "link")).set(0)
    with link.mounted(golden_lake(7, tmp_path), tmp_path / "mount") as point:
        (tables := open_peer(pytest.fail, f"file:{point}")).snapshot()
    for read in (tables.snapshot, lambda: open_peer(pytest.fail, f"file:{point}")):
        with pytest.raises(LakeError) as raised:
            read()
        assert "the directory is not mounted" in unreachable(Peer("main", "paris", str(point), PeerRecord()), raised.value).error
