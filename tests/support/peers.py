"""Damage the bodies in a peer's lake, and check that a host only reads that lake."""

from __future__ import annotations

import ctypes
import hashlib
import os
import struct
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from pfspark.lake import Lake
from pfspark.spark.data.conversion import rows_of
from tests.support.hosts import START


def replace_body(lake: Lake, old: bytes, new: bytes | None) -> None:
    """Replace a stored body, keeping its hash. None removes it."""
    from deltalake import DeltaTable

    digest = hashlib.sha256(old).hexdigest()
    DeltaTable(lake._context.tables.location.path / "content").delete(f"hash = '{digest}'")
    if new is not None:
        lake._context.tables.writer.append(
            "content", rows_of("content", [{"hash": digest, "body": new, "size": len(new), "at": START}])
        )


@contextmanager
def unchanged(directory: Path) -> Iterator[None]:
    """Assert that the block creates, changes and deletes nothing in a directory, not even temporarily."""

    def listing() -> dict[Path, tuple[int, int]]:
        return {path: (path.stat().st_size, path.stat().st_mtime_ns) for path in (directory, *directory.rglob("*"))}

    before = listing()
    yield
    assert listing() == before


@contextmanager
def opened_paths(root: Path) -> Iterator[set[Path]]:
    """Yield a set that gets the files and directories below `root` that any process opens in the block. This needs Linux."""
    if sys.platform != "linux":
        pytest.skip("needs inotify")
    libc, on_open, header, opened = ctypes.CDLL(None), 0x20, struct.Struct("iIII"), set()
    directories = [root, *filter(Path.is_dir, root.rglob("*"))]
    with open(libc.inotify_init1(os.O_NONBLOCK), "rb") as events:
        watched = {libc.inotify_add_watch(events.fileno(), bytes(each), on_open): each for each in directories}
        assert -1 not in watched
        yield opened
        while event := events.read(header.size):
            watch, _, _, length = header.unpack(event)
            opened.add(watched[watch] / events.read(length).rstrip(b"\0").decode())


@contextmanager
def blocking(file: Path) -> Iterator[None]:
    """Make every attempt to open a file block, as on a dead mount. At the end, these attempts fail and the file returns."""
    with hidden(file):
        os.mkfifo(file)
        try:
            yield
        finally:
            writer = os.open(file, os.O_RDWR)
            file.unlink()
            os.close(writer)


@contextmanager
def hidden(file: Path) -> Iterator[None]:
    """Hide a file, as a mount with an outdated listing does."""
    elsewhere = file.rename(file.with_name("_hidden"))
    try:
        yield
    finally:
        elsewhere.rename(file)
