"""macOS and Windows, simulated by removing what they lack."""

import errno
import os
import socket
import struct
from types import SimpleNamespace

import pyarrow as pa
import pytest

from pfspark.cli.daemon.protocol import Channel
from pfspark.config.resources import conf_folder
from pfspark.mail import discovery, processes
from tests.support.processes import python


@pytest.mark.parametrize("same_user", [True, False])
def test_macos_peer_credentials(monkeypatch: pytest.MonkeyPatch, same_user: bool) -> None:
    monkeypatch.delattr(socket, "SO_PEERCRED", raising=False)
    options = {(0, 1, 76): struct.pack("II68x", 0, os.getuid() + (not same_user)), (0, 2): 4321}
    channel = Channel(SimpleNamespace(getsockopt=lambda *option: options[option]))
    assert (channel.is_same_user(), channel.peer_pid()) == (same_user, 4321)


def test_macos_disconnected_peer_is_rejected(monkeypatch: pytest.MonkeyPatch) -> None:
    def disconnected(*_option: int) -> None:
        raise OSError(errno.ENOTCONN, "Socket is not connected")

    monkeypatch.delattr(socket, "SO_PEERCRED", raising=False)
    assert not Channel(SimpleNamespace(getsockopt=disconnected)).is_same_user()


def test_parallel_import_without_cpu_affinity(monkeypatch: pytest.MonkeyPatch) -> None:
    sources = discovery.discover([conf_folder() / "demo.mbox"]).sources
    expected = pa.concat_tables(processes.read_locally(sources))
    monkeypatch.delattr(os, "sched_getaffinity", raising=False)
    monkeypatch.setattr(processes, "MAX_INLINE_GROUPS", 0)
    assert pa.concat_tables(processes.read_locally(sources)) == expected


def test_windows_users_are_referred_to_wsl() -> None:
    script = "import sys; sys.modules['fcntl'] = None; from pfspark.__main__ import main; sys.platform = 'win32'; main()"
    done = python(script, "--version")
    assert done.returncode == 1 and done.stderr.startswith("pfspark: Windows is not supported") and "WSL" in done.stderr
