"""Read and change a directory tree that others are using. No operation follows a link below the root."""

from __future__ import annotations

import errno
import hashlib
import os
import stat
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from io import BufferedReader
from typing import NamedTuple, cast

from pfspark.documents.names import decoded
from pfspark.documents.reading import read_file
from pfspark.mail.files import open_regular
from pfspark.storage.durability import flush_descriptor
from pfspark.sync.files import in_use
from pfspark.sync.files.access import Access, attempt
from pfspark.sync.files.mounts import Mounts
from pfspark.sync.files.paths import TEMPORARY, file_name, is_cache

_FINE_TICK_S, _COARSE_TICK_S = 0.02, 2.0
"""How long a file system may give further changes the same time, if its times have fractions of a second and if not."""
_DIRECTORY = os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW


class ChangedError(OSError):
    """A file is not as the pass found it."""

    def __init__(self) -> None:
        super().__init__(errno.EAGAIN, "it has changed meanwhile, or a file of a similar name exists. The next pass tries again")


class StaleStampError(ChangedError):
    """The content of a file has changed, although its stamp has not."""


class Content(NamedTuple):
    """What travels with a version of a file. None means that the version does not say."""

    body: bytes
    mtime_ns: int | None
    is_executable: bool | None


class Expected(NamedTuple):
    """A file as the pass found it."""

    stamp: str | None
    hash: str | None


class Disk:
    """The tree below one directory. All methods raise OSError."""

    def __init__(self, root: bytes) -> None:
        self.root, self.mounts = root, Mounts()

    @contextmanager
    def entered(self, directory: str) -> Iterator[int]:
        """Yield the descriptor of a directory."""
        descriptor = os.open(self.root, os.O_RDONLY | os.O_DIRECTORY)
        try:
            for level in directory.split("/")[1:]:
                parent, descriptor = descriptor, os.open(file_name(level), _DIRECTORY, dir_fd=descriptor)
                os.close(parent)
            yield descriptor
        finally:
            os.close(descriptor)

    @contextmanager
    def changing(self, directory: str) -> Iterator[int]:
        """Yield the descriptor of a directory, and make its changes durable at the end."""
        with self.entered(directory) as descriptor:
            yield descriptor
            try:
                flush_descriptor(descriptor)
            except OSError as error:
                if error.errno not in (errno.EINVAL, errno.ENOTSUP):  # some network file systems cannot sync a directory
                    raise

    def read(self, directory: str, name: str, stamp: str, digest: str | None = None) -> tuple[Content, str]:
        """Return the content and hash of a file that still has this stamp, and this hash if it is given.

        A write through a memory mapping can change the content without the stamp.
        """
        changed_ns = int(stamp.rpartition(":")[2])
        tick = _FINE_TICK_S if changed_ns % 10**9 else _COARSE_TICK_S
        if (remaining := changed_ns / 10**9 + tick - time.time()) > 0:
            time.sleep(min(tick, remaining))  # a later change then gives another stamp
        with self.entered(directory) as descriptor:
            content = read_file(file_name(name), descriptor)
            if "problem" in content:
                raise OSError(errno.EIO, content["problem"])
            self._require_stamp(descriptor, file_name(name), stamp)
        if digest not in (None, found := hashlib.sha256(content["body"]).hexdigest()):
            raise ChangedError
        return Content(content["body"], int(content["mtime"]), content["is_executable"]), found

    def write(
        self, directory: int, name: bytes, content: Content, replaced: Expected | None, access: Access | None
    ) -> str | None:
        """Write a file, and return its stamp, or None if it was changed at once.

        A file that is `replaced` keeps its access. A new one gets `access`, or else what the umask and default ACLs give.
        """
        with ExitStack() as stack:
            check: Callable[[], None] = partial(self._require_stamp, directory, name, None)
            if replaced:
                old, check = stack.enter_context(self._claimed(directory, name, replaced))
                access = Access.of(old)
            mode = access.initial_mode if access else 0o777 if content.is_executable else 0o666
            file = stack.enter_context(temporary_file(directory, content.body, mode))
            if content.mtime_ns is not None:
                attempt(os.utime, file, ns=(content.mtime_ns, content.mtime_ns))
            if access:
                access.apply(file, is_executable=content.is_executable)
            os.fsync(file)
            before = os.fstat(file)
            check()
            os.rename(TEMPORARY, name, src_dir_fd=directory, dst_dir_fd=directory)
            after = os.fstat(file)
        return self.mounts.stamp(after) if (before.st_size, before.st_mtime_ns) == (after.st_size, after.st_mtime_ns) else None

    def remove(self, directory: int, name: bytes, expected: Expected) -> None:
        """Remove a file that is as expected."""
        with self._claimed(directory, name, expected) as (_, check):
            check()
            os.unlink(name, dir_fd=directory)

    @contextmanager
    def _claimed(self, directory: int, name: bytes, expected: Expected) -> Iterator[tuple[int, Callable[[], None]]]:
        """Yield the descriptor of a file that is as expected and not in use, and a function that checks this again.

        The file is opened and hashed, because an NFS client may report the status that it had a minute ago.
        """
        self._require_stamp(directory, name, expected.stamp)
        try:
            file = open_regular(name, directory)
        except BlockingIOError:
            raise in_use.InUseError("a client is caching its changes") from None
        with file:
            check_unused = in_use.claim(directory, name, file.fileno(), is_remote=self.mounts.is_remote(os.fstat(file.fileno())))

            def check() -> None:
                self._require_stamp(directory, name, expected.stamp)
                check_unused()

            if hashlib.file_digest(cast(BufferedReader, file), "sha256").hexdigest() != expected.hash:
                raise StaleStampError
            yield file.fileno(), check

    def _require_stamp(self, directory: int, name: bytes, stamp: str | None) -> None:
        status = _status(directory, name)
        if (status and self.mounts.stamp(status)) != stamp:
            raise ChangedError

    def access(self, directory: str, name: str | None = None) -> Access:
        """Return the access of a directory, or of one of its files."""
        with self.entered(directory) as descriptor:
            if name is None:
                return Access.of(descriptor)
            with open_regular(file_name(name), descriptor) as file:
                return Access.of(file.fileno())

    def make_directory(self, directory: str, access: Access | None) -> None:
        """Create a directory whose parent exists. It gets its name only once it has the `access`."""
        parent, _, name = directory.rpartition("/")
        with self.changing(parent) as descriptor:
            if access is None:
                os.mkdir(file_name(name), dir_fd=descriptor)
                return
            with temporary_directory(descriptor, 0o700) as new:
                access.apply(new)
                _rename(descriptor, TEMPORARY, descriptor, file_name(name))

    def remove_directory(self, directory: str) -> None:
        """Remove a directory that has nothing but the caches of file managers."""
        with self.entered(directory) as descriptor:
            names = [*map(os.fsencode, os.listdir(descriptor))]
            for name in names if all(is_cache(decoded(each)) for each in names) else ():
                os.unlink(name, dir_fd=descriptor)
        parent, _, last = directory.rpartition("/")
        with self.changing(parent) as descriptor:
            os.rmdir(file_name(last), dir_fd=descriptor)

    def rename_directory(self, old: str, new: str) -> None:
        """Rename a directory, unless the new name is taken."""
        (old_parent, _, old_name), (new_parent, _, new_name) = old.rpartition("/"), new.rpartition("/")
        with self.changing(old_parent) as source, self.changing(new_parent) as target:
            _rename(source, file_name(old_name), target, file_name(new_name))


@contextmanager
def temporary_file(directory: int, body: bytes, mode: int) -> Iterator[int]:
    """Yield the descriptor of a new file, which is removed unless the block renames it."""
    remove_temporary(directory)
    try:
        with open(os.open(TEMPORARY, os.O_WRONLY | os.O_CREAT | os.O_EXCL, mode, dir_fd=directory), "wb") as file:
            file.write(body)
            file.flush()
            yield file.fileno()
    finally:
        remove_temporary(directory)


@contextmanager
def temporary_directory(parent: int, mode: int) -> Iterator[int]:
    """Yield the descriptor of a new directory, which is removed unless the block renames it."""
    remove_temporary(parent)
    os.mkdir(TEMPORARY, mode, dir_fd=parent)
    with ExitStack() as stack:
        stack.callback(remove_temporary, parent)
        stack.callback(os.close, descriptor := os.open(TEMPORARY, _DIRECTORY, dir_fd=parent))
        yield descriptor


def remove_temporary(directory: int) -> None:
    """Remove the temporary file or directory, if there is one."""
    if status := _status(directory, TEMPORARY):
        with suppress(FileNotFoundError):
            (os.rmdir if stat.S_ISDIR(status.st_mode) else os.unlink)(TEMPORARY, dir_fd=directory)


def _rename(source: int, old: bytes, target: int, new: bytes) -> None:
    if (existing := _status(target, new)) and existing != _status(source, old):
        raise FileExistsError(errno.EEXIST, os.strerror(errno.EEXIST))
    os.rename(old, new, src_dir_fd=source, dst_dir_fd=target)


def _status(directory: int, name: bytes) -> os.stat_result | None:
    try:
        return os.lstat(name, dir_fd=directory)
    except FileNotFoundError:
        return None
