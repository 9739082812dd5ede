"""Detect files that somebody is editing. If such a file were replaced, the next save would be lost, or would undo the update."""

from __future__ import annotations

import errno
import fcntl
import logging
import os
import signal
import struct
import sys
from collections.abc import Callable
from functools import cache

from pfspark.documents.names import decoded

logger = logging.getLogger(__name__)

_LOCK_REQUEST = struct.Struct("hhqqi0q")
"""Linux's `struct flock`: the type, the origin, start and length of the range, and the process."""


class InUseError(OSError):
    """A file is being edited."""

    def __init__(self, evidence: str) -> None:
        super().__init__(errno.EBUSY, f"it is in use ({evidence}), so it is left as it is. A later pass tries again")


def claim(directory: int, name: bytes, file: int, *, is_nfs_or_smb: bool) -> Callable[[], None]:
    """Raise InUseError if a file is in use, and return a function that checks this again.

    Args:
        directory: The descriptor of the file's directory.
        name: The file's name.
        file: A read-only descriptor of the file. Until it is closed, a program that opens the file for writing has to wait.
        is_nfs_or_smb: Whether the file is on NFS or SMB, whose clients refuse a lease even if nobody has the file open.
    """
    has_lease = not is_nfs_or_smb and _take_lease(file)

    def check() -> None:
        for lock_file in _lock_files(name):
            if _exists(directory, lock_file):
                raise InUseError(f"the lock file {decoded(lock_file)!r} exists")
        if _is_locked(file):
            raise InUseError("locked")
        if sys.platform == "linux" and has_lease and fcntl.fcntl(file, fcntl.F_GETLEASE) != fcntl.F_RDLCK:
            raise InUseError("being opened for writing")

    check()
    return check


def _exists(directory: int, name: bytes) -> bool:
    """Unlike `os.access`, this uses the capabilities of the process on every system."""
    try:
        os.lstat(name, dir_fd=directory)
    except OSError as error:
        if error.errno not in (errno.ENOENT, errno.ENAMETOOLONG, errno.EINVAL):  # the last two: no file can have this name
            raise
        return False
    return True


def _lock_files(name: bytes) -> set[bytes]:
    """Return the lock files of LibreOffice and Microsoft Office. Word drops up to two characters of a long name."""
    text = decoded(name)
    dropped = min(2, max(0, len(os.path.splitext(text)[0]) - 6))
    return {b".~lock.%b#" % name, b"~$" + name, b"~$" + text[dropped:].encode(errors="surrogateescape")}


def _take_lease(file: int) -> bool:
    """Take a read lease, which Linux grants only while nobody has the file open for writing. Return whether leases work."""
    if sys.platform != "linux":
        return False
    try:
        fcntl.fcntl(file, fcntl.F_SETSIG, signal.SIGURG)  # the default signal for a broken lease would end this process
        fcntl.fcntl(file, fcntl.F_SETLEASE, fcntl.F_RDLCK)
    except BlockingIOError:
        raise InUseError("open for writing") from None
    except OSError as error:
        _warn_once(error.strerror)
        return False
    return True


@cache
def _warn_once(cause: str | None) -> None:
    logger.warning(
        "Cannot tell whether a file is open (%s), so only locks and lock files protect it. For the files of other users, give "
        "the sync the capability CAP_LEASE.", cause,
    )  # fmt: skip


def _is_locked(file: int) -> bool:
    """Test both kinds of lock, which are independent on a local file system."""
    try:
        if sys.platform == "linux":
            whole_file = _LOCK_REQUEST.pack(fcntl.F_WRLCK, os.SEEK_SET, 0, 0, 0)
            if _LOCK_REQUEST.unpack(fcntl.fcntl(file, fcntl.F_OFD_GETLK, whole_file))[0] != fcntl.F_UNLCK:
                return True
        fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        fcntl.flock(file, fcntl.LOCK_UN)
    except BlockingIOError:
        return True
    except OSError as error:
        logger.info("The file system cannot test locks: %r", error)
    return False
