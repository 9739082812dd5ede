"""Open the files of a mount so that each requested byte crosses the link once."""

from __future__ import annotations

import logging
import os
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from io import FileIO
from threading import Lock

logger = logging.getLogger(__name__)


def open_without_read_ahead(path: str) -> FileIO:
    """Open a file for reading. Reading ahead would fetch what follows a range, which is unwanted or another reader's part."""
    file = FileIO(path)
    if hasattr(os, "posix_fadvise"):  # macOS lacks it
        try:
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_RANDOM)
        except OSError as error:
            logger.info("Cannot turn off read-ahead for %s: %r", path, error)
    return file


@dataclass
class _SharedFile:
    file: FileIO | None = None
    readers: int = 0
    opening: Lock = field(default_factory=Lock)


class SharedDescriptors:
    """Lets the concurrent readers of a file share one descriptor, which the last of them closes.

    Each `open` costs round trips. On a FUSE mount, it also discards the pages that other readers have just received.
    """

    def __init__(self) -> None:
        self._files: dict[str, _SharedFile] = {}
        self._lock = Lock()

    @contextmanager
    def opened(self, path: str) -> Iterator[FileIO]:
        """Yield the open file, for use with `os.pread`. A blocked call delays only the readers of the same file."""
        with self._lock:
            shared = self._files.setdefault(path, _SharedFile())
            shared.readers += 1
        try:
            with shared.opening:
                shared.file = shared.file or open_without_read_ahead(path)
            yield shared.file
        finally:
            with self._lock:
                shared.readers -= 1
                if is_last := not shared.readers:
                    del self._files[path]
            if is_last and shared.file:
                shared.file.close()
