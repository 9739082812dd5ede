"""List the files and directories of a tree, without following links."""

from __future__ import annotations

import os
import stat
from collections.abc import Callable, Iterator
from typing import NamedTuple

from pfspark.documents.privacy import Privacy, read_umask
from pfspark.errors import UsageError

_LINK = "a symbolic link. Links are not followed"
_LAKE = "the lake itself"


class File(NamedTuple):
    """A regular file: the index of its directory, its absolute path and its size."""

    directory: int
    path: bytes
    size: int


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
        privacy: That of each of these directories.
        skipped: The other entries that `files` has found.
    """

    def __init__(
        self,
        root: str | os.PathLike[str],
        *,
        is_lake: Callable[[bytes], bool] = lambda path: False,
    ) -> None:
        """Check that the root, which may be a link, is a readable directory.

        A directory that `is_lake` is skipped.

        Raises:
            UsageError: If it is not.
        """
        try:
            os.scandir(root).close()
            self.privacy = [Privacy(read_umask(os.fsencode(root)))]
        except OSError as error:
            raise root_error(root, error.strerror) from error
        except ValueError as error:
            raise root_error(root, str(error)) from error
        self._is_lake = is_lake
        self.directories = [Directory(None, os.fsencode(os.path.realpath(root)))]
        self.skipped: list[Skipped] = []
        if is_lake(self.directories[0].path):
            raise root_error(root, f"It is {_LAKE}")

    def files(self) -> Iterator[File]:
        """Walk the tree once. A directory whose listing fails midway is in both `directories` and `skipped`."""
        for index, (parent, path) in enumerate(self.directories):  # the list grows during the loop
            try:
                with os.scandir(path) as entries:
                    for entry in entries:
                        if file := self._visit(index, entry):
                            yield file
            except OSError as error:
                if parent is None:
                    raise root_error(os.fsdecode(path), error.strerror) from error
                self.skipped.append(Skipped(parent, path, f"unreadable: {error.strerror}"))

    def _visit(self, directory: int, entry: os.DirEntry[bytes]) -> File | None:
        try:
            status = entry.stat(follow_symlinks=False)
            if stat.S_ISREG(status.st_mode):
                return File(directory, entry.path, status.st_size)
            if stat.S_ISDIR(status.st_mode) and not self._is_lake(entry.path):
                os.scandir(entry.path).close()  # an unreadable directory must not become an empty folder
                self.privacy.append(Privacy(read_umask(entry.path), self.privacy[directory].effective))
                self.directories.append(Directory(directory, entry.path))
                return None
            reason = why_skipped(status)
        except OSError as error:
            reason = f"unreadable: {error.strerror}"
        self.skipped.append(Skipped(directory, entry.path, reason))
        return None


def why_skipped(status: os.stat_result) -> str:
    """Describe an entry that is neither read nor entered."""
    return _LAKE if stat.S_ISDIR(status.st_mode) else _LINK if stat.S_ISLNK(status.st_mode) else "not a regular file"


def root_error(root: str | os.PathLike[str], cause: str | None) -> UsageError:
    """Return the error for a tree that cannot be listed at all."""
    return UsageError(
        f"Cannot read the files of {os.fspath(root)!r}: {cause}. Specify a readable directory, or use `pfspark post --file` "
        "for a single file."
    )
