"""Limit who can reach a copy of data. Only the mode of its top directory or file changes, which also masks a POSIX ACL."""

from __future__ import annotations

import errno
import logging
import os
import stat
from collections.abc import Iterable
from pathlib import Path

from pfspark.errors import RefusedError

logger = logging.getLogger(__name__)

OWNER, GROUP, OTHERS = stat.S_IRWXU, stat.S_IRWXG, stat.S_IRWXO
ALL_ENTER = stat.S_IXGRP | stat.S_IXOTH
REFUSALS = (errno.EPERM, errno.EACCES, errno.ENOTSUP, errno.ENOSYS)
"""The errors of `chmod` for another user's file, or on a file system without modes."""
ACCESS_ACL, DEFAULT_ACL = "system.posix_acl_access", "system.posix_acl_default"


def private_bits(directory: Path) -> int:
    """Return the permissions that an existing directory may keep when it gets private data.

    Its group keeps its access only if somebody has chosen that, so that it is not merely what `mkdir` gives.
    """
    status = directory.stat()
    is_chosen = not status.st_mode & OTHERS or status.st_mode & stat.S_ISGID or status.st_gid != os.getegid()
    return OWNER | (GROUP if is_chosen or read_acl(directory) else 0)


def shares_new_entries(directory: Path) -> bool:
    """Return whether a directory keeps others out, and is set up to give what is created in it to a group or an ACL."""
    mode = directory.stat().st_mode
    return not mode & OTHERS and bool(mode & stat.S_ISGID or read_acl(directory, DEFAULT_ACL))


def require_private(directory: Path) -> None:
    """Restrict a directory to its `private_bits`. Raise RefusedError if it then still admits other users."""
    if not restrict(directory, permitted := private_bits(directory)):
        raise RefusedError(f"{directory} admits other users, and its mode cannot be changed. {remedy(directory, permitted)}")


def remedy(directory: Path, permitted: int) -> str:
    """Return the next step after `restrict` has failed."""
    mode = directory.stat().st_mode & permitted
    return f"Have its owner set mode {mode:o}, mount it with that mode, or put it below a directory with mode 700."


def permitted_bits(copy: Path, originals: Iterable[Path]) -> int:
    """Return the permissions that `copy` may have without admitting a user whom one of the original directories keeps out."""
    directories, members, bits = {each.resolve() for each in originals}, _group_class(copy), OWNER | GROUP | OTHERS
    parents = {parent for each in directories for parent in each.parents} - {*copy.resolve().parents}
    for directory in directories | parents:
        mode, (group, acl) = directory.stat().st_mode, _group_class(directory)
        if (group, acl) != members:  # any user may then fall into another class, and an ACL may deny single users
            common = 0 if acl else mode >> 3 & mode & OTHERS
            mode = common << 3 | common
        for users in (GROUP, OTHERS):
            if not mode & users & ALL_ENTER:
                bits &= ~users
        if directory in directories:
            bits &= mode | OWNER
    return bits


def restrict(path: Path, permitted: int) -> bool:
    """Remove all but the `permitted` permissions. Return False if the path keeps others, and no parent makes up for that."""
    mode, excess = stat.S_IMODE(path.stat().st_mode), (GROUP | OTHERS) & ~permitted
    if not mode & excess:
        return True
    try:
        path.chmod(mode & ~excess)
    except OSError as error:
        if error.errno not in REFUSALS:
            raise
        logger.info("Cannot change the mode of %s: %r", path, error)
    # Some mounts ignore the change without an error.
    return not path.stat().st_mode & excess or any(not each.stat().st_mode & ALL_ENTER for each in path.resolve().parents)


def restrict_or_warn(path: str | os.PathLike[str], permitted: int = OWNER) -> None:
    """Restrict an output that users may deliberately put on a disk without modes, such as an export."""
    if not restrict(Path(path), permitted):
        logger.warning("Other users may be able to read %s, because its mode cannot be changed. Check its access.", path)


def _group_class(path: Path) -> tuple[int, bytes | None]:
    """Return the group and the ACL, which together determine the users to whom the group permissions apply."""
    return path.stat().st_gid, read_acl(path)


def read_acl(file: Path | bytes | int, name: str = ACCESS_ACL) -> bytes | None:
    """Return a POSIX ACL of a path or a descriptor, if it has one."""
    try:
        if hasattr(os, "getxattr"):  # macOS lacks it
            return os.getxattr(file, name)
    except OSError as error:
        if error.errno not in (errno.ENODATA, errno.ENOTSUP):
            raise
    return None
