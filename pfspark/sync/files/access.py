"""Who may use a file or directory. What a sync replaces, moves or copies keeps the access that it had at this site."""

from __future__ import annotations

import errno
import logging
import os
import pwd
import stat
import struct
import sys
from collections.abc import Callable, Mapping
from typing import Any, NamedTuple

from pfspark.config.file_modes import ACCESS_ACL, DEFAULT_ACL
from pfspark.documents.privacy import read_umask, umask_for

logger = logging.getLogger(__name__)

REFUSALS = (errno.EPERM, errno.EACCES, errno.ENOTSUP, errno.EOPNOTSUPP, errno.ENOSYS, errno.EINVAL)
"""The errors of a process that lacks a privilege, and of a file system that lacks a feature."""
_NFS4_ACL = "system.nfs4_acl"
_NFS4_ENTRY = struct.Struct(">12xI")
"""The type, flags and mask of an entry, and the length of the principal that follows (RFC 7530, `nfsace4`)."""
_ACLS = (ACCESS_ACL, DEFAULT_ACL, _NFS4_ACL, "security.NTACL", "user.NTACL")
_LABELS = ("security.selinux", "security.SMACK64")
"""The extended attributes that control access. Of the others, only `user.*` is copied: the rest vouch for the old content."""


class AccessError(OSError):
    """A new file or directory cannot get the access of its original."""

    def __init__(self, part: str, capability: str) -> None:
        remedy = f"Give the sync the capability {capability} or, on a mounted share, run it on the file server"
        problem = f"its {part} cannot be kept, which would change who may use it"
        super().__init__(errno.EPERM, f"{problem}. {remedy} (see `pfspark docs directories`)")


class Restriction(NamedTuple):
    """The permissions that a new file or directory does not get, and those of them that no directory above it makes harmless."""

    denied: int = 0
    harmful: int = 0

    def check(self, descriptor: int) -> None:
        """Raise OSError if a new file or directory admits too many users, as on a mount that gives all files one mode."""
        if self.harmful and self.harmful & ~read_umask(descriptor):
            raise OSError(
                errno.EPERM,
                "it is private at its source, but this file system would let other users read it. Restrict the mode of the "
                "mount or of the synchronized directory, or exclude it",
            )


UNRESTRICTED = Restriction()


class Access(NamedTuple):
    """The owner, group, mode and extended attributes of a file or directory.

    If it `is_for_copy`, the sync takes no original away. The copy may then have another owner, as long as the original's owner
    can read it.
    """

    owner: int
    group: int
    mode: int
    attributes: Mapping[str, bytes]
    is_for_copy: bool = False

    @classmethod
    def of(cls, descriptor: int) -> Access:
        """Read the access of an open file or directory. A file loses setuid and setgid, as it does when a user writes to it."""
        status = os.fstat(descriptor)
        mode = status.st_mode & (0o7777 if stat.S_ISDIR(status.st_mode) else 0o777)
        return cls(status.st_uid, status.st_gid, mode, _attributes(descriptor))

    @property
    def openness(self) -> tuple[int, int]:
        """The rights of everybody and those of the group."""
        return self.mode & 0o007, self.mode & 0o070

    def umask(self, file_type: int) -> int:
        """Return whom a file or directory with this access keeps out, as `Privacy` expresses that."""
        return umask_for(file_type | self.mode, self.attributes.get(ACCESS_ACL))

    def restricted(self, restriction: Restriction, file_type: int) -> Access:
        """Return this access without the denied permissions. If it is private enough, an ACL keeps its named users."""
        return self._replace(mode=self.mode & ~(restriction.denied & ~self.umask(file_type)))

    def to_json(self) -> dict[str, Any]:
        """Return a value to store. It has only the attributes that control access, because others may hold users' data."""
        kept = {name: value.hex() for name, value in self.attributes.items() if name in _ACLS + _LABELS}
        return {"owner": self.owner, "group": self.group, "mode": self.mode, "attributes": kept, "is_for_copy": self.is_for_copy}

    @classmethod
    def from_json(cls, stored: Mapping[str, Any]) -> Access:
        """Reverse `to_json`."""
        attributes = {name: bytes.fromhex(value) for name, value in stored["attributes"].items()}
        return cls(stored["owner"], stored["group"], stored["mode"], attributes, stored.get("is_for_copy", False))

    @property
    def has_acl(self) -> bool:
        """Whether the mode alone does not say who has access."""
        return any(_is_acl(*each) for each in self.attributes.items())

    @property
    def initial_mode(self) -> int:
        """The mode for a new file that is to get this access. Whoever opens it before that could later read its content."""
        return 0o644 if self.mode & 0o044 == 0o044 and not self.has_acl else 0o600

    def apply(self, descriptor: int, *, is_executable: bool | None = None) -> None:
        """Give this access to a new file or directory. A file that `is_executable` can be executed by those who can read it.

        Each step is judged by its result, because some mounts refuse all changes but give every file the same access anyway.

        Raises:
            AccessError: If somebody would gain or lose access.
        """
        if os.fstat(descriptor).st_gid != self.group:
            attempt(os.fchown, descriptor, -1, self.group)
            if os.fstat(descriptor).st_gid != self.group and self._depends_on_group():
                raise AccessError("group", "CAP_CHOWN")
        self._apply_attributes(descriptor)
        mode = self._mode_for(is_executable)
        if stat.S_IMODE(os.fstat(descriptor).st_mode) != mode:
            attempt(os.fchmod, descriptor, mode)
            if stat.S_IMODE(os.fstat(descriptor).st_mode) not in (mode, self.mode):
                raise AccessError("mode", "CAP_FSETID" if mode & stat.S_ISGID else "CAP_FOWNER")
        if os.fstat(descriptor).st_uid != self.owner:  # last, because the other steps need no privilege while we are the owner
            attempt(os.fchown, descriptor, self.owner, -1)
            if (status := os.fstat(descriptor)).st_uid != self.owner and self._depends_on_owner(stat.S_ISDIR(status.st_mode)):
                raise AccessError("owner", "CAP_CHOWN")

    def _mode_for(self, is_executable: bool | None) -> int:
        if is_executable in (None, bool(self.mode & stat.S_IXUSR)):
            return self.mode
        return self.mode | (self.mode & 0o444) >> 2 if is_executable else self.mode & ~0o111

    def _apply_attributes(self, descriptor: int) -> None:
        if sys.platform != "linux":
            return
        inherited = _attributes(descriptor)
        # User attributes come first, because an ACL can withdraw the right to set them.
        for name in sorted({*self.attributes, *inherited.keys() & _ACLS}, key=lambda name: not name.startswith("user.")):
            if (value := self.attributes.get(name)) == inherited.get(name):
                continue
            is_done = (
                attempt(os.removexattr, descriptor, name) if value is None else attempt(os.setxattr, descriptor, name, value)
            )
            if not is_done and (name in _LABELS or _is_acl(name, value) or _is_acl(name, inherited.get(name))):
                raise AccessError(f"attribute {name}", "CAP_SYS_ADMIN" if name.startswith("security.") else "CAP_FOWNER")

    def _depends_on_group(self) -> bool:
        return self.has_acl or bool(self.mode & stat.S_ISGID) or self.mode >> 3 & 0o7 != self.mode & 0o7

    def _depends_on_owner(self, is_directory: bool) -> bool:
        """Return whether the owner would lose a right as a mere member of the group, or as anybody else."""
        if self.owner == 0:
            return False
        needed = os.R_OK | (0 if self.is_for_copy else os.W_OK) | (os.X_OK if is_directory else 0)
        as_owner, as_member, as_other = self.mode >> 6 & needed, self.mode >> 3, self.mode
        try:
            account = pwd.getpwuid(self.owner)
            remaining = as_member if self.group in os.getgrouplist(account.pw_name, account.pw_gid) else as_other
        except KeyError:  # the owner's groups are unknown
            remaining = as_member & as_other
        return self.has_acl or bool(as_owner & ~remaining)


def attempt(change: Callable[..., None], *args: object, **options: object) -> bool:
    """Change metadata, and return whether the system allowed that."""
    try:
        change(*args, **options)
    except OSError as error:
        if error.errno not in REFUSALS:
            raise
        logger.info("The system refused %r: %r", change, error)
        return False
    return True


def _is_acl(name: str, value: bytes | None) -> bool:
    """NFSv4 lists an ACL for every file. It only restates the mode unless it names a user or a group."""
    if value is None or name != _NFS4_ACL:
        return value is not None and name in _ACLS
    offset = 4  # after the number of entries
    while offset + _NFS4_ENTRY.size <= len(value):
        [length], start = _NFS4_ENTRY.unpack_from(value, offset), offset + _NFS4_ENTRY.size
        if value[start : start + length] not in (b"OWNER@", b"GROUP@", b"EVERYONE@"):
            return True
        offset = start + length + -length % 4
    return offset != len(value)


def _attributes(descriptor: int) -> dict[str, bytes]:
    if sys.platform != "linux":
        return {}
    try:
        names = os.listxattr(descriptor)
    except OSError as error:
        if error.errno not in (errno.ENOTSUP, errno.ENOSYS):
            raise
        return {}
    return {name: os.getxattr(descriptor, name) for name in names if name in _ACLS + _LABELS or name.startswith("user.")}
