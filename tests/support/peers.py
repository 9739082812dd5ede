"""Damage the bodies in a peer's lake, and check that a host only reads that lake."""

from __future__ import annotations

import hashlib
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from pfspark.lake import Lake
from pfspark.spark.conversion import rows_of
from tests.support.hosts import START


def replace_body(lake: Lake, old: bytes, new: bytes | None) -> None:
    """Replace a stored body, keeping its hash. None removes it."""
    from deltalake import DeltaTable

    digest = hashlib.sha256(old).hexdigest()
    DeltaTable(lake._context.tables.local_dir / "content").delete(f"hash = '{digest}'")
    if new is not None:
        lake._context.tables.append("content", rows_of("content", [{"hash": digest, "body": new, "size": len(new), "at": START}]))


@contextmanager
def unchanged(directory: Path) -> Iterator[None]:
    """Assert that the block creates, changes and deletes nothing in a directory, not even temporarily."""

    def listing() -> dict[Path, tuple[int, int]]:
        return {path: (path.stat().st_size, path.stat().st_mtime_ns) for path in (directory, *directory.rglob("*"))}

    before = listing()
    yield
    assert listing() == before
