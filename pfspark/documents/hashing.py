"""Hash a large file in a second thread, while the first one reads, hashes or writes its blocks."""

from __future__ import annotations

import hashlib
from collections.abc import Iterable
from concurrent.futures import Future, ThreadPoolExecutor


class BackgroundHash:
    """A SHA-256 that holds the blocks of at most one pending update. Use it as a context manager."""

    def __init__(self) -> None:
        self._hash, self._thread = hashlib.sha256(), ThreadPoolExecutor(1)
        self._pending: Future[None] | None = None

    def __enter__(self) -> BackgroundHash:
        return self

    def __exit__(self, *error: object) -> None:
        self._thread.shutdown()

    def update(self, *blocks: bytes) -> None:
        """Add the next blocks."""
        self._wait()
        self._pending = self._thread.submit(self._add, blocks)

    def _add(self, blocks: Iterable[bytes]) -> None:
        for block in blocks:
            self._hash.update(block)

    def hexdigest(self) -> str:
        """Return the hash of all blocks."""
        self._wait()
        return self._hash.hexdigest()

    def _wait(self) -> None:
        if self._pending:
            self._pending.result()
