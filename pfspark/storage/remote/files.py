"""Read the files of a lake through a mount, or through the Hadoop connector of a classic session."""

from __future__ import annotations

import os
import sys
import time
from abc import ABC, abstractmethod
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress
from contextvars import copy_context
from functools import cached_property
from typing import Any, NamedTuple

from py4j.protocol import Py4JJavaError
from pyspark.sql import SparkSession

from pfspark.errors import LakeError
from pfspark.spark.jobs.watchdog import awaiting_response, report_progress
from pfspark.spark.runtime import file_systems
from pfspark.storage.remote.descriptors import SharedDescriptors, open_without_read_ahead

CONCURRENT_REQUESTS = 16
PIECE_BYTES = 64 << 10
"""The bytes between two reports of progress on a slow link."""
QUICK_RESPONSE_S = 0.5
"""After a quicker response, a mount is asked for twice as much. It serves few requests at once, so their size limits the rate."""


class IncompleteViewError(LakeError):
    """A file that a commit refers to is not visible in full. A mount may show an outdated directory, or a copy be under way."""

    def __init__(self, file: str) -> None:
        super().__init__(f"its file {file} is missing or incomplete. If that lasts, run `pfspark audit --repair` there")


class DataFile(NamedTuple):
    """A Parquet file, with its path in the lake and Delta's statistics."""

    path: str
    size: int
    stats: Mapping[str, Any]


def row_count(files: Sequence[DataFile]) -> int:
    """Return the number of rows in the statistics of some files."""
    return sum(each.stats.get("numRecords") or 0 for each in files)


def total_size(files: Sequence[DataFile]) -> int:
    """Return the bytes of some files."""
    return sum(each.size for each in files)


def highest(files: Sequence[DataFile], column: str) -> int | None:
    """Return the highest value of an integer column in some files, or None if there is no file or one lacks the statistic."""
    values = [(each.stats.get("maxValues") or {}).get(column) for each in files if each.stats.get("numRecords") != 0]
    known = [each for each in values if isinstance(each, int)]
    return max(known, default=None) if len(known) == len(values) else None


class Status(NamedTuple):
    """What identifies the content of a file. Some mounts invent their inode numbers."""

    size: int
    modified: int


class LakeFiles(ABC):
    """The files below `root`, by relative path. Each response counts as progress, so a slow link is not taken as stalled."""

    def __init__(self, root: str) -> None:
        self.root = root

    @abstractmethod
    def status(self, path: str) -> Status | None:
        """Return the status of a file, or None if it does not exist."""

    @abstractmethod
    def names(self, directory: str) -> list[str]:
        """List a directory. A missing one is empty."""

    def read(self, path: str, start: int, end: int) -> bytes:
        """Read a range of bytes. The result is shorter if the file is, and empty if the file does not exist."""
        return _joined(self._pieces(path, start, end))

    def read_expected(self, path: str) -> tuple[Status | None, bytes]:
        """Return the status and the content of a file, with the fewest requests if it exists."""
        status = self.status(path)
        return status, self.read(path, 0, status.size) if status else b""

    def read_whole(self, path: str) -> tuple[Status | None, bytes]:
        """Return the status and the content of a file. If it does not exist, that takes one request."""
        return self.read_expected(path)

    @abstractmethod
    def _pieces(self, path: str, start: int, end: int) -> Iterator[bytes]: ...


class MountedFiles(LakeFiles):
    """Files in this machine's file system. The methods raise OSError."""

    def __init__(self, root: str) -> None:
        super().__init__(root)
        self._descriptors = SharedDescriptors()

    def status(self, path: str) -> Status | None:
        """Return the size and the time of a file, or None if it does not exist."""
        with self._accessing(path) as file:
            status = os.stat(file)
            return Status(status.st_size, status.st_mtime_ns)
        return None

    def names(self, directory: str) -> list[str]:
        """List a directory, and report each entry as progress. A missing one is empty."""
        names = []
        with self._accessing(directory) as path, os.scandir(path) as entries:
            for entry in entries:
                names.append(entry.name)
                report_progress()
        return names

    def _pieces(self, path: str, start: int, end: int) -> Iterator[bytes]:
        """Yield a byte range in pieces whose size adapts to the response time, so that a slow link still shows progress."""
        # A commit is read from its start. A rollback can replace it under the same name, so it is always opened again.
        opened = self._descriptors.opened if start else open_without_read_ahead
        with self._accessing(path) as name, opened(name) as file:
            size = PIECE_BYTES
            while start < end:
                requested_at = time.monotonic()
                if not (piece := os.pread(file.fileno(), min(size, end - start), start)):
                    return
                is_quick = time.monotonic() - requested_at < QUICK_RESPONSE_S
                size = max(PIECE_BYTES, 2 * len(piece) if is_quick else size // 2)
                start += len(piece)
                yield piece

    @contextmanager
    def _accessing(self, path: str) -> Iterator[str]:
        """Yield the absolute path for one request to the mount, and tell the watchdog that a response is awaited.

        A missing file ends the block without an error. Other OS errors are raised with the path, which the error of a read omits.
        """
        absolute = f"{self.root}/{path}"
        try:
            with awaiting_response(), suppress(FileNotFoundError, NotADirectoryError):
                yield absolute
        except OSError as error:
            raise OSError(error.errno, error.strerror, absolute) from None


class HadoopFiles(LakeFiles):
    """Files at a URL, read with the session's connector and credentials but without a job. The methods raise Py4JError."""

    def __init__(self, root: str, spark: SparkSession) -> None:
        super().__init__(root)
        self._hadoop = file_systems.HadoopApi(spark)

    @classmethod
    def of(cls, root: str, spark: SparkSession) -> HadoopFiles | None:
        """Return the files below `root`, or None if the session has no Hadoop access, so that only queries can read them."""
        return cls(root, spark) if file_systems.has_hadoop_access(spark) else None

    @cached_property
    def _file_system(self) -> Any:
        return self._hadoop.file_system(self.root)

    def status(self, path: str) -> Status | None:
        """Return the size and the time of an object, or None if it does not exist."""
        with self._accessing(path) as file:
            status = self._file_system.getFileStatus(file)
            return Status(status.getLen(), status.getModificationTime())
        return None

    def names(self, directory: str) -> list[str]:
        """List the objects under a prefix. A missing one is empty."""
        with self._accessing(directory) as path:
            return self._hadoop.names(self._file_system.listStatus(path))
        return []

    def _pieces(self, path: str, start: int, end: int) -> Iterator[bytes]:
        with self._accessing(path) as file, closing(self._hadoop.open_up_to(self._file_system, file, end)) as stream:
            stream.seek(start)
            yield from _pieces_of(stream, end - start)

    def read_whole(self, path: str) -> tuple[Status | None, bytes]:
        """Return the status and the content of an object. It is opened first: the status of a missing one takes a listing."""
        with self._accessing(path) as file, closing(self._file_system.open(file)) as stream:
            content = _joined(_pieces_of(stream, sys.maxsize))
            return self.status(path), content
        return None, b""

    @contextmanager
    def _accessing(self, path: str) -> Iterator[Any]:
        """Yield the Hadoop path for one request, and tell the watchdog that a response is awaited.

        A file that is missing or too short ends the block without an error.
        """
        try:
            with awaiting_response():
                yield self._hadoop.path(f"{self.root}/{path}")
        except Py4JJavaError as error:
            if not error.java_exception.getClass().getName().endswith(("FileNotFoundException", "EOFException")):
                raise


def _pieces_of(stream: Any, limit: int) -> Iterator[bytes]:
    while limit > 0 and (piece := stream.readNBytes(min(PIECE_BYTES, limit))):
        limit -= len(piece)
        yield piece


def _joined(pieces: Iterable[bytes]) -> bytes:
    received = []
    for piece in pieces:
        received.append(piece)
        report_progress()
    return b"".join(received)


def concurrently[T, R](request: Callable[[T], R], arguments: Iterable[T], limit: int = CONCURRENT_REQUESTS) -> Iterator[R]:
    """Yield the results in order. At most `limit` requests are under way or waiting to be consumed."""
    threads, pending = ThreadPoolExecutor(limit), deque[Future[R]]()
    try:
        for argument in arguments:
            pending.append(threads.submit(copy_context().run, request, argument))
            if len(pending) == limit:
                yield pending.popleft().result()
        while pending:
            yield pending.popleft().result()
    finally:
        threads.shutdown(wait=False, cancel_futures=True)
