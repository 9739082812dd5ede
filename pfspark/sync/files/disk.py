"""Read and change a directory tree that others are using. No operation follows a link below the root."""

from __future__ import annotations

import errno
import hashlib
import logging
import os
import stat
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from typing import BinaryIO, NamedTuple

from pfspark.documents.names import decoded
from pfspark.documents.reading import read_block, read_file
from pfspark.mail.files import open_regular
from pfspark.model.blocks import Block, BlockList
from pfspark.storage.disk_space import shortage
from pfspark.storage.recovery.durability import flush_descriptor
from pfspark.sync.files import in_use
from pfspark.sync.files.access import UNRESTRICTED, Access, Restriction, attempt
from pfspark.sync.files.mounts import Mounts
from pfspark.sync.files.paths import file_name, is_cache, temporary_name

logger = logging.getLogger(__name__)

_FINE_TICK_S, _COARSE_TICK_S = 0.02, 2.0
"""How long a file system may give further changes the same time, if its times have fractions of a second and if not."""
_SETTLE_CHECK_S = 0.1
_HASHED_BYTES = 1 << 20
_DIRECTORY = os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW


class ChangedError(OSError):
    """A file is not as the pass found it."""

    def __init__(self) -> None:
        super().__init__(errno.EAGAIN, "it has changed meanwhile, or a file of a similar name exists. The next pass tries again")


class StaleStampError(ChangedError):
    """The content of a file has changed, although its stamp has not."""


class GrowingError(OSError):
    """A file kept changing while a watching sync waited for it."""

    def __init__(self) -> None:
        super().__init__(errno.EAGAIN, "it is still being written. It is synchronized once it has stopped changing")


class Stream(NamedTuple):
    """A large body to write. Iterating over its `blocks` raises OSError unless all of it is intact."""

    size: int
    blocks: Iterable[bytes]


class Content[Body: bytes | BlockList | Stream](NamedTuple):
    """What travels with a version of a file. None means that the version does not say."""

    body: Body
    mtime_ns: int | None
    is_executable: bool | None
    umask: int = 0


class Expected(NamedTuple):
    """A file as the pass found it."""

    stamp: str | None
    hash: str | None


class Disk:
    """The tree below one directory. All methods raise OSError."""

    def __init__(self, root: bytes, settle_s: float = 0, renew: Callable[[], None] = lambda: None) -> None:
        """A file is read only once it has been unchanged for `settle_s` seconds. `renew` is called during work on a large one."""
        self.root, self.mounts, self._settle_s, self._renew = root, Mounts(), settle_s, renew
        self._first_read_at: float | None = None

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

    def read(self, directory: str, name: str, stamp: str, digest: str | None = None) -> tuple[Content[bytes | BlockList], str]:
        """Return the content and hash of a file that still has this stamp, and this hash if it is given.

        A write through a memory mapping can change the content without the stamp.
        """
        changed_ns = int(stamp.rpartition(":")[2])
        tick = _FINE_TICK_S if changed_ns % 10**9 else _COARSE_TICK_S
        if (remaining := changed_ns / 10**9 + tick - time.time()) > 0:
            time.sleep(min(tick, remaining))  # a later change then gives another stamp
        with self.entered(directory) as descriptor:
            self._wait_until_settled(descriptor, file_name(name), stamp, changed_ns / 10**9)
            content = read_file(file_name(name), descriptor, self._renew)
            if "problem" in content:
                raise OSError(errno.EIO, content["problem"])
            self._require_stamp(descriptor, file_name(name), stamp)
        body = content["body"]
        if digest not in (None, found := body.hash if isinstance(body, BlockList) else hashlib.sha256(body).hexdigest()):
            raise ChangedError
        return Content(body, int(content["mtime"]), content["is_executable"], content["umask"]), found

    def _wait_until_settled(self, directory: int, name: bytes, stamp: str, changed_at: float) -> None:
        """Raise GrowingError if a file that has just changed does so again. All files of a pass share one wait."""
        # Every stamp of the pass is older than its first read, even if the clock of a file server is ahead.
        self._first_read_at = self._first_read_at or time.time()
        if not self._settle_s or changed_at + self._settle_s <= self._first_read_at:
            return
        settled_at = min(changed_at, self._first_read_at) + self._settle_s
        while (status := _status(directory, name)) and self.mounts.stamp(status) == stamp:
            if (remaining := settled_at - time.time()) <= 0:
                return
            time.sleep(min(remaining, _SETTLE_CHECK_S))
        raise GrowingError if status else ChangedError

    def read_blocks(self, directory: str, name: str, blocks: Iterable[Block]) -> list[bytes]:
        """Return some blocks of a file that still has them."""
        with self.entered(directory) as descriptor, open_regular(file_name(name), descriptor) as file:
            return [read_block(file, each) for each in blocks]

    def write(
        self, directory: int, name: bytes, content: Content[bytes | Stream], replaced: Expected | None, access: Access | None,
        restriction: Restriction = UNRESTRICTED,
    ) -> str | None:  # fmt: skip
        """Write a file, and return its stamp, or None if it was changed at once.

        A file that is `replaced` keeps its access. A new one gets `access`, or else what the umask and default ACLs give.
        The `restriction` applies to all of them.
        """
        body = content.body
        if isinstance(body, Stream) and (cause := shortage(directory, body.size, "the disk")):
            raise OSError(errno.ENOSPC, cause)
        with ExitStack() as stack:
            check: Callable[[], None] = partial(self._require_stamp, directory, name, None)
            if replaced:
                old, check = stack.enter_context(self._claimed(directory, name, replaced))
                access = Access.of(old.fileno())
            access = access and access.restricted(restriction, stat.S_IFREG)
            mode = access.initial_mode if access else 0o777 if content.is_executable else 0o666
            parts = body if isinstance(body, bytes) else _checked(body.blocks, check)
            file, temporary = stack.enter_context(temporary_file(directory, parts, mode, restriction))
            if content.mtime_ns is not None:
                attempt(os.utime, file, ns=(content.mtime_ns, content.mtime_ns))
            if access:
                access.apply(file, is_executable=content.is_executable)
            os.fsync(file)
            before = os.fstat(file)
            check()
            if replaced:
                self._report_links(old, name)
                self._close_on_nfs_or_smb(old)
            os.rename(temporary, name, src_dir_fd=directory, dst_dir_fd=directory)
            after = os.fstat(file)
        return self.mounts.stamp(after) if (before.st_size, before.st_mtime_ns) == (after.st_size, after.st_mtime_ns) else None

    def remove(self, directory: int, name: bytes, expected: Expected) -> None:
        """Remove a file that is as expected."""
        with self._claimed(directory, name, expected) as (file, check):
            check()
            self._close_on_nfs_or_smb(file)
            os.unlink(name, dir_fd=directory)

    def _report_links(self, file: BinaryIO, name: bytes) -> None:
        if (status := os.fstat(file.fileno())).st_nlink > 1:
            logger.warning(
                "Replacing %r below %r, whose other hard links keep the old content. Find them with `find -inum %d`.",
                decoded(name), decoded(self.root), status.st_ino,
            )  # fmt: skip

    def _close_on_nfs_or_smb(self, file: BinaryIO) -> None:
        """An SMB client fails to rename over an open file, and removes it. Other files stay open, which keeps their lease."""
        if self.mounts.is_nfs_or_smb(os.fstat(file.fileno())):
            file.close()

    @contextmanager
    def _claimed(self, directory: int, name: bytes, expected: Expected) -> Iterator[tuple[BinaryIO, Callable[[], None]]]:
        """Yield a file that is as expected and not in use, and a function that checks this again.

        The file is opened and hashed, because an NFS client may report the status that it had a minute ago.
        """
        self._require_stamp(directory, name, expected.stamp)
        try:
            file = open_regular(name, directory)
        except BlockingIOError:
            raise in_use.InUseError("a client is caching its changes") from None
        with file:
            is_nfs_or_smb = self.mounts.is_nfs_or_smb(os.fstat(file.fileno()))
            check_unused = in_use.claim(directory, name, file.fileno(), is_nfs_or_smb=is_nfs_or_smb)

            def check() -> None:
                self._require_stamp(directory, name, expected.stamp)
                check_unused()

            found = hashlib.sha256()
            for part in _checked(iter(partial(file.read, _HASHED_BYTES), b""), check):
                found.update(part)
                if len(part) == _HASHED_BYTES:
                    self._renew()
            if found.hexdigest() != expected.hash:
                raise StaleStampError
            yield file, check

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

    def make_directory(self, directory: str, access: Access | None, restriction: Restriction = UNRESTRICTED) -> None:
        """Create a directory whose parent exists. It gets its name only once it has the `access`, within the `restriction`."""
        parent, _, name = directory.rpartition("/")
        with self.changing(parent) as descriptor:
            if access is None and not restriction.denied:
                os.mkdir(file_name(name), dir_fd=descriptor)
                return
            with temporary_directory(descriptor, 0o700 if access else 0o777 & ~restriction.denied) as (new, temporary):
                if access:
                    access.restricted(restriction, stat.S_IFDIR).apply(new)
                restriction.check(new)
                _rename(descriptor, temporary, descriptor, file_name(name))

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


def _checked(parts: Iterable[bytes], check: Callable[[], None]) -> Iterator[bytes]:
    """Call `check` between the parts of a large file, so that a user who opens it need not wait for all of them."""
    for number, part in enumerate(parts):
        if number:
            check()
        yield part


@contextmanager
def temporary_file(
    directory: int, body: bytes | Iterable[bytes], mode: int, restriction: Restriction = UNRESTRICTED
) -> Iterator[tuple[int, bytes]]:
    """Yield the descriptor and name of a new file, which is removed unless the block renames it."""
    name = temporary_name()
    try:
        with open(
            os.open(name, os.O_WRONLY | os.O_CREAT | os.O_EXCL, mode & ~restriction.denied, dir_fd=directory), "wb"
        ) as file:
            restriction.check(file.fileno())
            file.writelines([body] if isinstance(body, bytes) else body)
            file.flush()
            yield file.fileno(), name
    finally:
        remove_temporary(directory, name)


@contextmanager
def temporary_directory(parent: int, mode: int) -> Iterator[tuple[int, bytes]]:
    """Yield the descriptor and name of a new directory, which is removed unless the block renames it."""
    os.mkdir(name := temporary_name(), mode, dir_fd=parent)
    with ExitStack() as stack:
        stack.callback(remove_temporary, parent, name)
        stack.callback(os.close, descriptor := os.open(name, _DIRECTORY, dir_fd=parent))
        yield descriptor, name


def remove_temporary(directory: int, name: bytes) -> None:
    """Remove a temporary file or directory if it exists. If another process is still writing it, its rename fails."""
    if status := _status(directory, name):
        with suppress(FileNotFoundError):
            (os.rmdir if stat.S_ISDIR(status.st_mode) else os.unlink)(name, dir_fd=directory)


def _rename(source: int, old: bytes, target: int, new: bytes) -> None:
    if (existing := _status(target, new)) and existing != _status(source, old):
        raise FileExistsError(errno.EEXIST, os.strerror(errno.EEXIST))
    os.rename(old, new, src_dir_fd=source, dst_dir_fd=target)


def _status(directory: int, name: bytes) -> os.stat_result | None:
    try:
        return os.lstat(name, dir_fd=directory)
    except FileNotFoundError:
        return None
