"""Power failures: a model of what has reached the disk, and a real ext4 file system in an image file."""

from __future__ import annotations

import os
import random
import shutil
import subprocess
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from threading import Lock

import pytest

from pfspark.storage.delta.delta_log import SYNCED
from pfspark.storage.recovery import durability
from pfspark.storage.sidecars.sidecar_files import SCRATCH, WRITER_LOCK
from tests.support.lakes import mounted

LOSSES: dict[str, Callable[[Path, bytes], bytes | None]] = {
    "dropped": lambda path, content: None,
    "emptied": lambda path, content: b"",
    "cut short": lambda path, content: content[: len(content) // 2],
    "cut at a line": lambda path, content: b"".join(content.splitlines(True)[:-1]) if path.suffix == ".json" else content,
    "only data lost": lambda path, content: content if path.suffix == ".json" else b"",
}
"""What a power failure leaves of a file that was not synced."""


def mixed_loss(rng: random.Random) -> Callable[[Path, bytes], bytes | None]:
    """Return a loss that treats each file differently."""
    return lambda path, content: rng.choice([*LOSSES.values(), lambda path, content: content])(path, content)


class Disk:
    """Tracks which files and directory entries under `root` were synced. Those that exist at the start count as synced."""

    def __init__(self, root: Path) -> None:
        self.root = root
        self._entries = {*root.rglob("*")}
        self._contents = {path.stat().st_ino: path.read_bytes() for path in self._entries if path.is_file()}

    @contextmanager
    def watching(self, before_sync: Callable[[Path], object]) -> Iterator[None]:
        """Call `before_sync` with the path before each sync, in one thread at a time."""
        flush, lock = durability._flush, Lock()

        def tracked(path: Path) -> None:
            with lock:
                if path.exists():
                    before_sync(path)
                flush(path)
                if path.is_dir():
                    self._entries |= {*path.iterdir()}
                else:
                    self._contents[path.stat().st_ino] = path.read_bytes()

        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(durability, "_flush", tracked)
            yield

    def image(self) -> Callable[[Path, Callable[[Path, bytes], bytes | None]], Path]:
        """Capture this moment. Return a function that writes what a power failure with some loss would leave of it."""
        files = {}
        for directory, subdirectories, names in os.walk(self.root):
            subdirectories[:] = [name for name in subdirectories if name != SCRATCH]
            for path in (Path(directory, name) for name in sorted(names)):
                with suppress(FileNotFoundError):  # another thread is committing
                    content = path.read_bytes()
                    is_listed = all(each in self._entries for each in (path, *path.parents) if self.root in each.parents)
                    files[path.relative_to(self.root)] = content, self._contents.get(path.stat().st_ino) == content, is_listed

        def write(target: Path, loss: Callable[[Path, bytes], bytes | None]) -> Path:
            target.mkdir(parents=True, exist_ok=True)
            for path, (content, is_synced, is_listed) in files.items():
                # These two are overwritten in place. The worst case is that they reach the disk first.
                left = content if is_synced or path.name in (SYNCED, WRITER_LOCK) else loss(path, content)
                if left is not None and (is_listed or loss is not LOSSES["dropped"]):
                    (target / path).parent.mkdir(parents=True, exist_ok=True)
                    (target / path).write_bytes(left)
            return target

        return write


class Ext4:
    """An ext4 file system in an image file, mounted at `path`."""

    def __init__(self, image: Path, path: Path) -> None:
        self.image, self.path = image, path

    def power_failure(self, copy: Path) -> Path:
        """Copy what is on the disk now, after the journal commit that ext4 makes every five seconds."""
        with (self.path / "unrelated").open("ab") as file:
            file.write(b"x")
            file.flush()
            os.fsync(file.fileno())
        subprocess.run(["cp", "--sparse=always", self.image, copy], check=True)
        return copy


@contextmanager
def ext4(image: Path) -> Iterator[Ext4]:
    """Mount an image, creating it if necessary. Skip the test if loop mounts are unavailable."""
    if not image.exists():
        if shutil.which("mkfs.ext4") is None:
            pytest.skip("mkfs.ext4 is not installed")
        subprocess.run(["mkfs.ext4", "-q", "-b", "4096", image, "64M"], check=True, capture_output=True)
    (path := image.with_suffix(".mount")).mkdir()
    with mounted(["-o", "loop", str(image)], path):
        yield Ext4(image, path)
