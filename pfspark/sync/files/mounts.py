"""What the system's table of mounts says about the file systems of a tree."""

from __future__ import annotations

import logging
import os
import re
import subprocess
import sys
from pathlib import Path

logger = logging.getLogger(__name__)

TABLE = Path("/proc/self/mountinfo")
_SMB = (b"cifs", b"smb3")
_WITHOUT_INODES = (b"vfat", b"msdos", b"exfat", b"fuse.sshfs")
_LOCAL = frozenset(
    b"apfs bcachefs btrfs exfat ext2 ext3 ext4 f2fs fuse.fuse-overlayfs fuseblk hfs jfs msdos nilfs2 ntfs ntfs3 overlay ramfs "
    b"reiserfs rootfs tmpfs vfat xfs zfs".split()
)
"""The types that only this machine can write. `fuseblk` is a disk with a driver in user space, such as NTFS-3G."""
_MACOS_MOUNT = re.compile(rb"(?m)^.*? on (/.*) \(([^\s,)]+).*\)$")


class Mounts:
    """The mounts at one moment.

    Attributes:
        points: Their paths, on Linux. Unlike a change of device, they also reveal a bind mount.
    """

    def __init__(self) -> None:
        self.points: set[bytes] = set()
        self._inventing_inodes: set[int] = set()
        self._kinds_by_device: dict[int, bytes] = {}
        self._kinds_by_point: dict[bytes, bytes] = {}
        try:
            lines = TABLE.read_bytes().split(b"\n")
        except OSError as error:
            logger.info("Recognizing mount points only by their devices: %r", error)
            return
        for line in filter(None, lines):
            _, _, numbers, _, point, *_, kind, _, options = line.split(b" ")
            device = os.makedev(*map(int, numbers.split(b":")))
            point = re.sub(rb"\\([0-7]{3})", lambda escape: bytes([int(escape[1], 8)]), point)
            self.points.add(point)
            self._kinds_by_device[device] = self._kinds_by_point[point] = kind
            if kind in _WITHOUT_INODES or (kind in _SMB and b"serverino" not in options.split(b",")):
                self._inventing_inodes.add(device)

    def stamp(self, status: os.stat_result) -> str:
        """Return `SIZE:MTIME:INODE:CTIME`, which changes with a file's content even if its size and modification time stay.

        An inode number that the client invents is left out, because it changes whenever the file leaves the cache.
        """
        inode = 0 if status.st_dev in self._inventing_inodes else status.st_ino
        return f"{status.st_size}:{status.st_mtime_ns}:{inode}:{status.st_ctime_ns}"

    def is_nfs_or_smb(self, status: os.stat_result) -> bool:
        """Return whether a file is on NFS or SMB."""
        return self._kinds_by_device.get(status.st_dev) in (*_SMB, b"nfs", b"nfs4")

    def is_local(self, directory: Path) -> bool:
        """Return whether a directory is on a file system that no other machine can write. An unknown one may be shared."""
        if kind := self._kinds_by_device.get(directory.stat().st_dev):
            return kind in _LOCAL
        # A subvolume of Btrfs has a device that no mount lists.
        kinds, path = _macos_kinds() if sys.platform == "darwin" else self._kinds_by_point, directory.resolve()
        return next((kinds[each] for each in map(bytes, (path, *path.parents)) if each in kinds), None) in _LOCAL


def _macos_kinds() -> dict[bytes, bytes]:
    """Return the type of each mount point. macOS has no `TABLE`."""
    try:
        return dict(_MACOS_MOUNT.findall(subprocess.check_output(["/sbin/mount"])))
    except (OSError, subprocess.CalledProcessError) as error:
        logger.info("Cannot list the mounts: %r", error)
        return {}
