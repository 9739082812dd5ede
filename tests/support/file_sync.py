"""Write and read the directory trees of the tests of `sync`."""

from __future__ import annotations

import os
import struct
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path


def put(root: Path, files: dict[str, str]) -> None:
    for name, text in files.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(text)


def contents(root: Path) -> dict[str, str | None]:
    """Return the text of each file and None for each directory, by relative path. Links and the marker are left out."""
    paths = (path for path in sorted(root.rglob("*")) if not path.is_symlink() and path.name != ".pfspark")
    return {str(path.relative_to(root)): None if path.is_dir() else path.read_text() for path in paths}


def mode(path: Path) -> int:
    return path.stat().st_mode & 0o7777


def assert_private_tables(schema: Path) -> None:
    """Check the directory of a lake in a catalog: only the owner enters its tables, and other users cannot take its locks."""
    locks = {*schema.glob("_*.lock")}
    assert {mode(each) for each in {*schema.iterdir()} - locks} == {0o700}
    assert {(each.stat().st_size, mode(each) & 0o007) for each in locks} == {(0, 0)}


@contextmanager
def umask(mask: int) -> Iterator[None]:
    former = os.umask(mask)
    try:
        yield
    finally:
        os.umask(former)


def acl(user: int, rights: int) -> bytes:
    """Return a POSIX ACL, as Linux stores it, that gives these rights to the owner and one user, and none to anybody else."""
    owner, named_user, group, mask, others, nobody = 0x01, 0x02, 0x04, 0x10, 0x20, 2**32 - 1
    entries = (owner, rights, nobody), (named_user, rights, user), (group, 0, nobody), (mask, rights, nobody), (others, 0, nobody)
    return struct.pack("<I", 2) + b"".join(struct.pack("<HHI", *each) for each in entries)


def make_private(path: Path) -> tuple[object, ...]:
    """Give a file or directory another owner and group and an ACL, and return its `access`."""
    os.chown(path, 4001, 4100)
    os.setxattr(path, "system.posix_acl_access", acl(4002, 0o7 if path.is_dir() else 0o6))
    return access(path)


def access(path: Path) -> tuple[object, ...]:
    status = path.stat()
    return status.st_uid, status.st_gid, oct(status.st_mode), {name: os.getxattr(path, name) for name in os.listxattr(path)}
