"""Hash a large file in a second thread, while the first one reads, hashes or writes its blocks."""

from __future__ import annotations

import hashlib
from concurrent.futures import Future, ThreadPoolExecutor


class BackgroundHash:
    """A SHA-256 that holds at most one pending block. Use it as a context manager."""

    def __init__(self) -> None:
        self._hash, self._thread = hashlib.sha256(), ThreadPoolExecutor(1)
        self._pending: Future[None] | None = None

    def __enter__(self) -> BackgroundHash:
        return self

    def __exit__(self, *error: object) -> None:
        self._thread.shutdown()

    def update(self, block: bytes) -> None:
        """Add the next block."""
        self._wait()
        self._pending = self._thread.submit(self._hash.update, block)

    def hexdigest(self) -> str:
        """Return the hash of all blocks."""
        self._wait()
        return self._hash.hexdigest()

    def _wait(self) -> None:
        if self._pending:
            self._pending.result()
