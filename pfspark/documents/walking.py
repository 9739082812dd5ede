"""List the files and directories of a tree, without following links."""

from __future__ import annotations

import os
import stat
from collections.abc import Callable, Iterator
from typing import NamedTuple

from pfspark.errors import UsageError

_LINK = "a symbolic link. Links are not followed"
_LAKE = "the lake itself"


class File(NamedTuple):
    """A regular file: the index of its directory, its absolute path, its size and its status."""

    directory: int
    path: bytes
    size: int
    status: os.stat_result


class Directory(NamedTuple):
    """A directory. `parent` is the index of another one, or None for the root."""

    parent: int | None
    path: bytes


class Skipped(NamedTuple):
    """An entry that is neither a regular file nor a readable directory. `directory` is the index of the one that contains it."""

    directory: int
    path: bytes
    reason: str


class Tree:
    """A directory tree. Its files are streamed, and only the other entries stay in memory.

    Attributes:
        directories: The directories that `files` has found, parents first.
        skipped: The other entries that `files` has found.
        excluded: The paths that `files` has ignored.
        devices: The device of each directory.
    """

    def __init__(
        self,
        root: str | os.PathLike[str],
        *,
        is_lake: Callable[[bytes], bool] = lambda path: False,
        is_excluded: Callable[[bytes], bool] = lambda path: False,
    ) -> None:
        """Check that the root, which may be a link, is a readable directory.

        A directory that `is_lake` is skipped, and an entry that `is_excluded` is ignored.

        Raises:
            UsageError: If it is not.
        """
        try:
            os.scandir(root).close()
            self.devices = [os.stat(root).st_dev]
        except OSError as error:
            raise _root_error(root, error.strerror) from error
        except ValueError as error:
            raise _root_error(root, str(error)) from error
        self._is_lake, self._is_excluded = is_lake, is_excluded
        self.directories = [Directory(None, os.fsencode(os.path.realpath(root)))]
        self.excluded: list[bytes] = []
        self.skipped: list[Skipped] = []
        if is_lake(self.directories[0].path):
            raise _root_error(root, f"It is {_LAKE}")

    def files(self) -> Iterator[File]:
        """Walk the tree once. A directory whose listing fails midway is in both `directories` and `skipped`."""
        for index, (parent, path) in enumerate(self.directories):  # the list grows during the loop
            try:
                with os.scandir(path) as entries:
                    for entry in entries:
                        if self._is_excluded(entry.path):
                            self.excluded.append(entry.path)
                        elif file := self._visit(index, entry):
                            yield file
            except OSError as error:
                if parent is None:
                    raise _root_error(os.fsdecode(path), error.strerror) from error
                self.skipped.append(Skipped(parent, path, f"unreadable: {error.strerror}"))

    def _visit(self, directory: int, entry: os.DirEntry[bytes]) -> File | None:
        try:
            status = entry.stat(follow_symlinks=False)
            if stat.S_ISREG(status.st_mode):
                return File(directory, entry.path, status.st_size, status)
            if stat.S_ISDIR(status.st_mode) and not self._is_lake(entry.path):
                os.scandir(entry.path).close()  # an unreadable directory must not become an empty folder
                self.directories.append(Directory(directory, entry.path))
                self.devices.append(status.st_dev)
                return None
            reason = _LAKE if self._is_lake(entry.path) else _LINK if stat.S_ISLNK(status.st_mode) else "not a regular file"
        except OSError as error:
            reason = f"unreadable: {error.strerror}"
        self.skipped.append(Skipped(directory, entry.path, reason))
        return None


def _root_error(root: str | os.PathLike[str], cause: str | None) -> UsageError:
    return UsageError(
        f"Cannot read the files of {os.fspath(root)!r}: {cause}. Specify a readable directory, or use `pfspark post --file` "
        "for a single file."
    )
