"""Read and change a directory tree that others are using. No operation follows a link below the root."""

from __future__ import annotations

import errno
import hashlib
import os
import stat
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress

from pfspark.documents.names import unescape_item_name
from pfspark.documents.reading import read_file
from pfspark.documents.walking import stamp_of

ROOT = "."
"""The name of the root. That of another directory is its path from there, with the levels as `item_name` gives them."""
TEMPORARY = b".pfspark.tmp"
_FINE_TICK_S, _COARSE_TICK_S = 0.02, 2.0
"""How long a file system may give further changes the same time, if its times have fractions of a second and if not."""


class ChangedError(OSError):
    """A file is not as the pass found it."""

    def __init__(self) -> None:
        super().__init__(errno.EAGAIN, "it has changed meanwhile, or a file of a similar name exists. The next pass tries again")


def file_name(name: str) -> bytes:
    """Return the bytes of a name that `item_name` produced."""
    return unescape_item_name(name).encode(errors="surrogateescape")


class Disk:
    """The tree below one directory. All methods raise OSError."""

    def __init__(self, root: bytes) -> None:
        self.root = root

    def read(self, directory: str, name: str, stamp: str, digest: str | None = None) -> tuple[bytes, str, str]:
        """Return the content, hash and modification time of a file that still has this stamp, and this hash if it is given.

        A write through a memory mapping can change the content without the stamp.
        """
        changed_ns = int(stamp.rpartition(":")[2])
        tick = _FINE_TICK_S if changed_ns % 10**9 else _COARSE_TICK_S
        if (remaining := changed_ns / 10**9 + tick - time.time()) > 0:
            time.sleep(min(tick, remaining))  # a later change then gives another stamp
        path = os.path.join(self.root, file_name(directory), file_name(name))
        content = read_file(path)
        if "problem" in content:
            raise OSError(errno.EIO, content["problem"])
        found = hashlib.sha256(content["body"]).hexdigest()
        if stamp_of(os.lstat(path)) != stamp or digest not in (None, found):
            raise ChangedError
        return content["body"], found, content["mtime"]

    @contextmanager
    def opened(self, directory: str) -> Iterator[int]:
        """Yield the descriptor of a directory, and make its changes durable at the end."""
        descriptor = os.open(self.root, os.O_RDONLY | os.O_DIRECTORY)
        try:
            for level in directory.split("/")[1:]:
                parent, descriptor = (
                    descriptor,
                    os.open(file_name(level), os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW, dir_fd=descriptor),
                )
                os.close(parent)
            yield descriptor
            try:
                os.fsync(descriptor)
            except OSError as error:
                if error.errno not in (errno.EINVAL, errno.ENOTSUP):  # some network file systems cannot sync a directory
                    raise
        finally:
            os.close(descriptor)

    def make_directory(self, directory: str) -> None:
        """Create a directory whose parent exists."""
        parent, _, name = directory.rpartition("/")
        with self.opened(parent) as descriptor:
            os.mkdir(file_name(name), dir_fd=descriptor)

    def remove_directory(self, directory: str) -> None:
        """Remove a directory if it is empty."""
        parent, _, name = directory.rpartition("/")
        with self.opened(parent) as descriptor:
            os.rmdir(file_name(name), dir_fd=descriptor)

    def rename_directory(self, old: str, new: str) -> None:
        """Rename a directory, unless the new name is taken."""
        (old_parent, _, old_name), (new_parent, _, new_name) = old.rpartition("/"), new.rpartition("/")
        with self.opened(old_parent) as source, self.opened(new_parent) as target:
            if (existing := _status(target, file_name(new_name))) and existing != _status(source, file_name(old_name)):
                raise FileExistsError(errno.EEXIST, os.strerror(errno.EEXIST))
            os.rename(file_name(old_name), file_name(new_name), src_dir_fd=source, dst_dir_fd=target)


def write(directory: int, name: bytes, body: bytes, mtime_ns: int | None, replaced: str | None) -> str | None:
    """Write a file that is absent or has the stamp `replaced`. Return its stamp, or None if it was changed at once."""
    with suppress(FileNotFoundError):
        os.unlink(TEMPORARY, dir_fd=directory)
    try:
        with open(os.open(TEMPORARY, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o666, dir_fd=directory), "wb") as file:
            if old := _unchanged(directory, name, replaced):
                os.fchmod(file.fileno(), stat.S_IMODE(old.st_mode))
            file.write(body)
            file.flush()
            if mtime_ns is not None:
                os.utime(file.fileno(), ns=(mtime_ns, mtime_ns))
            os.fsync(file.fileno())
            before = os.fstat(file.fileno())
            _unchanged(directory, name, replaced)
            os.rename(TEMPORARY, name, src_dir_fd=directory, dst_dir_fd=directory)
            after = os.fstat(file.fileno())
    except BaseException:
        with suppress(FileNotFoundError):
            os.unlink(TEMPORARY, dir_fd=directory)
        raise
    return stamp_of(after) if (before.st_size, before.st_mtime_ns) == (after.st_size, after.st_mtime_ns) else None


def remove(directory: int, name: bytes, stamp: str) -> None:
    """Remove a file that still has this stamp."""
    _unchanged(directory, name, stamp)
    os.unlink(name, dir_fd=directory)


def current_stamp(directory: int, name: bytes) -> str | None:
    """Return the stamp of a file, or None if there is none."""
    status = _status(directory, name)
    return status and stamp_of(status)


def _unchanged(directory: int, name: bytes, stamp: str | None) -> os.stat_result | None:
    status = _status(directory, name)
    if (status and stamp_of(status)) != stamp:
        raise ChangedError
    return status


def _status(directory: int, name: bytes) -> os.stat_result | None:
    try:
        return os.lstat(name, dir_fd=directory)
    except FileNotFoundError:
        return None
