"""Write and compare directory trees."""

import os
from pathlib import Path

MTIME = 1_700_000_000_123_456_789


def write_files(root: Path, files: dict[str, bytes | None], mtime: int = MTIME) -> Path:
    """Create files with this modification time, and a directory for each None."""
    for name, body in files.items():
        path = root / name
        (path if body is None else path.parent).mkdir(parents=True, exist_ok=True)
        if body is not None:
            path.write_bytes(body)
            os.utime(path, ns=(mtime, mtime))
    return root


def contents(root: Path) -> dict[str, tuple[bytes, int] | None]:
    """Return the body and modification time of each file, and None for each directory."""
    return {
        str(path.relative_to(root)): None if path.is_dir() else (path.read_bytes(), path.stat().st_mtime_ns)
        for path in root.rglob("*")
    }
