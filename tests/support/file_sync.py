"""Write and read the directory trees of the tests of `sync`."""

from __future__ import annotations

from pathlib import Path


def put(root: Path, files: dict[str, str]) -> None:
    for name, text in files.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(text)


def contents(root: Path) -> dict[str, str | None]:
    """Return the text of each file and None for each directory, by relative path. Links and the marker are left out."""
    paths = (path for path in sorted(root.rglob("*")) if not path.is_symlink() and path.name != ".pfspark")
    return {str(path.relative_to(root)): None if path.is_dir() else path.read_text() for path in paths}
