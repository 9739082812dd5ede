"""Notice when two processes commit the same version of a local table, and let the other process's commit stand.

Spark checks that a version's file does not exist, and then renames a *staged* file to that name. The rename replaces a commit
that another process has made in between, and no setting prevents that. Such a *collision* shows as a second arrival of the name.
The watch keeps each staged file and each commit open, so that it still has one that was replaced, and can put it back.
"""

from __future__ import annotations

import os
import re
import stat
import time
import uuid
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import BinaryIO

from pfspark.config import presence
from pfspark.errors import LakeError
from pfspark.storage.delta import directory_events
from pfspark.storage.delta.directory_events import Event, Kind
from pfspark.storage.recovery.durability import checksum_of

RIVAL_WAIT_S = 10.0
"""How long the watch waits for a writer that has staged a version which exists. That writer may yet replace it."""
_POLL_S = 0.005
_OPEN_FILES = 100
"""How many of the latest files stay open. A busy writer can make any number of commits during one statement."""
_COMMIT = re.compile(r"\d{20}\.json")
_CHECKSUM = re.compile(rf"\.({_COMMIT.pattern})\.crc")
_TO_RENAME = re.compile(rf"\.({_COMMIT.pattern})\.[\w-]+\.tmp")
"""A file that Spark has staged."""
_TO_LINK = re.compile(rf"({_COMMIT.pattern})#\d+")
"""A file that delta-rs has staged. It commits with a hard link, which replaces nothing."""


class CommitWatch:
    """Follows the log of a table while this process runs one statement.

    Attributes:
        collisions: The names of the commit files that were written twice.
        lost: Those in which this process has replaced a commit that could not be put back.
        unverified: The names of this process's commits that may have replaced one while the kernel dropped events.
    """

    def __init__(self, log: Path, is_own: Callable[[bytes], bool]) -> None:
        """`is_own` returns whether the content of a commit file may be that of the statement."""
        self._log, self._is_own = log, is_own
        self._staged: dict[str, BinaryIO | None] = {}
        self._renamed: dict[int, BinaryIO | None] = {}
        self._arrivals: dict[str, list[BinaryIO]] = {}
        """For each commit that has arrived, the files that may have its first content, the most likely one first."""
        self._opened: list[BinaryIO] = []
        self._earlier: set[str] = set()
        self._has_overflowed = False
        self.collisions: set[str] = set()
        self.lost: set[str] = set()
        self.unverified: set[str] = set()

    @contextmanager
    def running(self) -> Iterator[None]:
        """Watch during the block. Raise LakeError if the log cannot be watched or repaired."""
        with ExitStack() as following:
            following.callback(self._finish)
            following.callback(self._check_overflow)
            with self._reporting_errors():
                self._earlier = set(os.listdir(self._log))
                following.enter_context(directory_events.following(self._log, self._handle))
            try:
                yield
            finally:
                with self._reporting_errors():
                    self._wait_for_rivals()
                    following.close()

    @contextmanager
    def _reporting_errors(self) -> Iterator[None]:
        try:
            with suppress(FileNotFoundError):  # the table was dropped, which the statement or the next read finds
                yield
        except OSError as error:
            raise LakeError(
                f"Cannot watch {self._log} for the commits of other processes: {error.strerror}. Check its permissions, and the "
                "limits in /proc/sys/fs/inotify."
            ) from error

    def _handle(self, event: Event) -> None:
        kind, name = event.kind, event.name
        if kind is Kind.OVERFLOW:
            self._has_overflowed = True
        elif kind is Kind.MOVED_FROM:
            self._renamed[event.cookie] = self._staged.pop(name, None)
        elif kind is Kind.DELETED:
            self._staged.pop(name, None)
        elif _TO_RENAME.fullmatch(name) or _TO_LINK.fullmatch(name):
            self._staged[name] = self._open(name)
        elif name in self._arrivals:
            self._settle(name)
        elif _COMMIT.fullmatch(name):
            linked = (file for each, file in self._staged.items() if kind is Kind.CREATED and each.startswith(name))
            self._arrivals[name] = [*filter(None, (self._renamed.pop(event.cookie, None), self._open(name), *linked))]
        elif (checksum := _CHECKSUM.fullmatch(name)) and checksum[1] in self.collisions:
            (self._log / name).unlink(missing_ok=True)

    def _open(self, name: str) -> BinaryIO | None:
        if len(self._opened) >= _OPEN_FILES:
            self._opened.pop(0).close()
        with suppress(FileNotFoundError, PermissionError):
            self._opened.append((self._log / name).open("rb"))
            return self._opened[-1]
        return None

    def _settle(self, name: str) -> None:
        """Handle a further arrival of a commit's name. The one that `_put_back` causes needs nothing more."""
        if name in self.collisions:
            return
        self.collisions.add(name)
        path = self._log / name
        # Hadoop refuses to read a file beside the checksum of another one, and fails the commit of a writer that finds it.
        checksum_of(path).unlink(missing_ok=True)
        if not self._is_own(latest := path.read_bytes()):
            return
        for file in self._arrivals[name]:
            if not file.closed and (content := file.read()) != latest:
                if not self._is_own(content):  # otherwise the statement was replaced, by a commit that resembles its own
                    _put_back(path, content, stat.S_IMODE(os.fstat(file.fileno()).st_mode))
                return
        self.lost.add(name)

    def _check_overflow(self) -> None:
        """Find the collisions whose events were dropped. A replaced commit that the watch has never opened leaves no trace."""
        if not self._has_overflowed:
            return
        for name in filter(_COMMIT.fullmatch, set(os.listdir(self._log)) - self._earlier - self.collisions):
            path, files = self._log / name, self._arrivals.get(name)
            if files and not files[0].closed and not os.path.samestat(os.fstat(files[0].fileno()), path.stat()):
                self._settle(name)
            elif self._is_own(path.read_bytes()):
                self.unverified.add(name)

    def _wait_for_rivals(self) -> None:
        """Wait until no writer can replace a commit that has arrived, because each has renamed or deleted its staged file."""
        deadline = time.monotonic() + RIVAL_WAIT_S
        for name in os.listdir(self._log):
            if (staged := _TO_RENAME.fullmatch(name)) and staged[1] in self._arrivals:
                while presence.exists(self._log / name) and time.monotonic() < deadline:
                    time.sleep(_POLL_S)
                if presence.exists(self._log / name):  # so that the table stays readable if it does, and the next pass can tell
                    checksum_of(self._log / staged[1]).unlink(missing_ok=True)

    def _finish(self) -> None:
        """Close the files, and discard what Spark has derived from a commit that did not stand: `.crc` files and snapshots."""
        for file in self._opened:
            file.close()
        for name in [each for each in self._arrivals if self.collisions and each >= min(self.collisions)]:
            summary = (self._log / name).with_suffix(".crc")
            for each in summary, checksum_of(summary):
                each.unlink(missing_ok=True)
        for name in self.collisions:
            # Delta keeps a snapshot while its last file has the same time, in milliseconds. Only the file's owner may set that.
            with suppress(PermissionError):
                status = (self._log / name).stat()
                os.utime(self._log / name, ns=(status.st_atime_ns, status.st_mtime_ns + 1_000_000))


def _put_back(path: Path, content: bytes, mode: int) -> None:
    copy = path.with_name(f".{uuid.uuid4().hex}.tmp")
    with open(os.open(copy, os.O_WRONLY | os.O_CREAT | os.O_EXCL, mode), "wb") as file:
        os.fchmod(file.fileno(), mode)
        file.write(content)
    copy.replace(path)
