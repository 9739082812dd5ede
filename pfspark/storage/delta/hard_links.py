"""Detect file systems without hard links, such as exFAT and many FUSE mounts. delta-rs commits by linking, Spark by renaming."""

from __future__ import annotations

import errno
import logging
import os
import tempfile
from pathlib import Path

from pfspark.storage.delta.fallback import DeltaRsUnsupportedError

logger = logging.getLogger(__name__)

_UNSUPPORTED = {errno.EPERM, errno.ENOSYS, errno.ENOTSUP, errno.EOPNOTSUPP}
_by_device: dict[int, bool] = {}


def require_hard_links(table: Path) -> None:
    """Check the file system of a table's log directory, once per process.

    Raises:
        DeltaRsUnsupportedError: If it has no hard links.
        OSError: If the directory cannot be written.
    """
    log = table / "_delta_log"
    device = log.stat().st_dev
    if device not in _by_device:
        _by_device[device] = _can_link(log)
    if not _by_device[device]:
        raise DeltaRsUnsupportedError(f"the file system of {table} has no hard links")


def _can_link(log: Path) -> bool:
    # Delta and `init` ignore such names, so a kill leaves nothing harmful behind.
    with tempfile.NamedTemporaryFile(dir=log, prefix=".", suffix=".tmp") as file:
        link = f"{file.name}.link.tmp"
        try:
            os.link(file.name, link)
        except OSError as error:
            if error.errno not in _UNSUPPORTED:
                raise
            logger.info("Writing with Spark, because %s has no hard links: %r", log, error)
            return False
        os.unlink(link)
    return True
