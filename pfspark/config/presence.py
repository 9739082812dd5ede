"""Whether a local path exists. Only the file system's own answer counts as absence, and any other failure raises OSError.

Since Python 3.14, the methods of `Path` also report a path as absent if it cannot be reached, as on a broken mount. A lake or
a table would then look deleted, and its place free.
"""

from __future__ import annotations

import errno
import stat
from pathlib import Path

_ABSENT = frozenset({errno.ENOENT, errno.ENOTDIR, errno.ELOOP})


def exists(path: Path) -> bool:
    """Return whether there is anything at the path, following links."""
    return _mode(path) is not None


def is_dir(path: Path) -> bool:
    """Return whether the path leads to a directory."""
    return stat.S_ISDIR(_mode(path) or 0)


def is_file(path: Path) -> bool:
    """Return whether the path leads to a regular file."""
    return stat.S_ISREG(_mode(path) or 0)


def _mode(path: Path) -> int | None:
    try:
        return path.stat().st_mode
    except ValueError:  # no file can have such a name
        return None
    except OSError as error:
        if error.errno in _ABSENT:
            return None
        raise
