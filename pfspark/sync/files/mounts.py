"""What the system's table of mounts says about the file systems of a tree. Only Linux has that table."""

from __future__ import annotations

import logging
import os
import re
from pathlib import Path

logger = logging.getLogger(__name__)

TABLE = Path("/proc/self/mountinfo")
_SMB = (b"cifs", b"smb3")
_WITHOUT_INODES = (b"vfat", b"msdos", b"exfat", b"fuse.sshfs")


class Mounts:
    """The mounts at one moment.

    Attributes:
        points: Their paths. Unlike a change of device, they also reveal a bind mount.
    """

    def __init__(self) -> None:
        self.points: set[bytes] = set()
        self._inventing_inodes: set[int] = set()
        self._remote: set[int] = set()
        try:
            lines = TABLE.read_bytes().split(b"\n")
        except OSError as error:
            logger.info("Recognizing mount points only by their devices: %r", error)
            return
        for line in filter(None, lines):
            _, _, numbers, _, point, *_, kind, _, options = line.split(b" ")
            device = os.makedev(*map(int, numbers.split(b":")))
            self.points.add(re.sub(rb"\\([0-7]{3})", lambda escape: bytes([int(escape[1], 8)]), point))
            if kind in _WITHOUT_INODES or (kind in _SMB and b"serverino" not in options.split(b",")):
                self._inventing_inodes.add(device)
            if kind in (*_SMB, b"nfs", b"nfs4"):
                self._remote.add(device)

    def stamp(self, status: os.stat_result) -> str:
        """Return `SIZE:MTIME:INODE:CTIME`, which changes with a file's content even if its size and modification time stay.

        An inode number that the client invents is left out, because it changes whenever the file leaves the cache.
        """
        inode = 0 if status.st_dev in self._inventing_inodes else status.st_ino
        return f"{status.st_size}:{status.st_mtime_ns}:{inode}:{status.st_ctime_ns}"

    def is_remote(self, status: os.stat_result) -> bool:
        """Return whether a file is on NFS or SMB."""
        return status.st_dev in self._remote
