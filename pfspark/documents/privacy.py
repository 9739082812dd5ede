"""Whom a file or directory keeps out at its source, so that a site which creates it keeps them out too.

Accounts differ between sites, so only two facts travel: that others cannot read it, and that its group cannot either. They are
written as the umask that has this effect.
"""

from __future__ import annotations

import os
import stat
import struct
from collections.abc import Mapping
from typing import NamedTuple

from pfspark.config.file_modes import GROUP, OTHERS, read_acl
from pfspark.model.constants import PARENT_UMASK, UMASK

_UMASKS = {"007": OTHERS, "077": GROUP | OTHERS}
_ACL_HEADER_BYTES, _ACL_ENTRY, _OWNING_GROUP = 4, struct.Struct("<HH4x"), 0x04
"""The form in which Linux stores a POSIX ACL: a version, and then a tag, the rights and an ID for each entry."""


class Privacy(NamedTuple):
    """The umask of a file or directory itself, and that of the most private directory above it, up to the root of its tree."""

    umask: int = 0
    parent_umask: int = 0

    @classmethod
    def of(cls, properties: Mapping[str, str | None]) -> Privacy:
        """Reverse `properties`."""
        return cls(*(_UMASKS.get(properties.get(name) or "", 0) for name in (UMASK, PARENT_UMASK)))

    def properties(self) -> dict[str, str]:
        """Return the properties of an item or folder. One that everybody can read has none."""
        return {name: f"{value:03o}" for name, value in ((UMASK, self.umask), (PARENT_UMASK, self.parent_umask)) if value}

    def combined(self, other: Privacy) -> Privacy:
        """Return the privacy that keeps out whom either one does."""
        return Privacy(self.umask | other.umask, self.parent_umask | other.parent_umask)

    @property
    def effective(self) -> int:
        """The `parent_umask` of a directory's entries."""
        return self.umask | self.parent_umask


def umask_for(mode: int, acl: bytes | None) -> int:
    """Return the umask that stands for an ACL and a mode, which includes the type of the file.

    >>> [f"{umask_for(mode, None):03o}" for mode in (0o644, 0o660, 0o600, stat.S_IFDIR | 0o744)]
    ['000', '007', '077', '077']
    """
    needed = os.R_OK | (os.X_OK if stat.S_ISDIR(mode) else 0)
    if mode & needed == needed:
        return 0
    # With an ACL, the group bits of the mode only limit what its entries grant.
    entries = dict(_ACL_ENTRY.iter_unpack(acl[_ACL_HEADER_BYTES:])) if acl else {}
    return OTHERS if mode >> 3 & entries.get(_OWNING_GROUP, needed) & needed == needed else GROUP | OTHERS


def read_umask(file: bytes | int) -> int:
    """Return the umask that stands for the access of a path or a descriptor."""
    return umask_for(os.stat(file).st_mode, read_acl(file))
