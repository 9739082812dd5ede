"""Whether a local path exists. Only the file system's own answer counts as absence, and any other failure raises OSError.

Since Python 3.14, the methods of `Path` also report a path as absent if it cannot be reached, as on a broken mount. A lake or
a table would then look deleted, and its place free.
"""

from __future__ import annotations

import errno
import stat
from collections.abc import Iterator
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


def entries(directory: Path) -> list[Path]:
    """Return what a directory contains, or nothing if there is none. Unlike `Path.glob`, this hides no failure."""
    return [*directory.iterdir()] if is_dir(directory) else []


def files_below(directory: Path) -> Iterator[Path]:
    """Yield all but the directories at any depth. A link is yielded, and not followed."""
    for each in entries(directory):
        yield from files_below(each) if stat.S_ISDIR(_mode(each, follows_links=False) or 0) else [each]


def _mode(path: Path, *, follows_links: bool = True) -> int | None:
    try:
        return path.stat(follow_symlinks=follows_links).st_mode
    except ValueError:  # no file can have such a name
        return None
    except OSError as error:
        if error.errno in _ABSENT:
            return None
        raise
