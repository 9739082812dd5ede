"""Check that a large file fits on a disk before it is written. A full disk would stop everything else too."""

from __future__ import annotations

import os
from pathlib import Path

LAKE_RESERVE = 64 << 20
"""The space that a large file must leave on the disk of a lake, for rounds and small files."""


def shortage(directory: int | Path, size: int, disk: str) -> str | None:
    """Explain why this many bytes do not fit into a directory, or return None if they do or if the file system does not say."""
    status = os.statvfs(directory)
    if not status.f_blocks or (free := status.f_bavail * status.f_frsize) >= size:
        return None
    return f"it does not fit on {disk}: it needs {-(-size // 2**20):,} MiB, and {free // 2**20:,} MiB are free"
