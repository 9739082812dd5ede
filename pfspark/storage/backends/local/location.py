"""A directory on this machine."""

from __future__ import annotations

import os
from concurrent.futures import ThreadPoolExecutor
from functools import cached_property
from pathlib import Path

from pfspark.config import file_modes
from pfspark.spark.runtime.file_systems import files_are_local
from pfspark.storage.backends.sessions import SessionProvider
from pfspark.storage.backends.spark.location import THREADS, Location
from pfspark.storage.delta import delta_rs
from pfspark.storage.recovery import durability
from pfspark.storage.remote.files import MountedFiles


class DirectoryLocation(Location):
    """A local directory with a subdirectory for each table."""

    path: Path

    def __init__(self, sessions: SessionProvider, path: Path) -> None:
        """`path` is absolute."""
        super().__init__(sessions, str(path))
        self.path = path

    @property
    def address(self) -> str:
        """The path with the scheme `file:`, under which any session finds it."""
        return f"file:{self.where}"

    @cached_property
    def spark_path(self) -> str:
        """The path, with its scheme if the session's default file system is another one."""
        return self.where if files_are_local(self.spark) else self.address

    @cached_property
    def driver_files(self) -> MountedFiles:
        """The files of the tables, opened so that a dead mount cannot block the process."""
        return MountedFiles(self.where)

    @property
    def suits_delta_rs(self) -> bool:
        """Whether delta-rs is installed and interprets the path correctly."""
        return delta_rs.can_access(self.path)

    def delta_rs_path(self, table: str) -> Path | None:
        """Return a table's directory if delta-rs can access it, otherwise None."""
        return self.path / table if self.suits_delta_rs else None

    def threads(self) -> ThreadPoolExecutor:
        """Return a thread pool for concurrent table operations, without starting Spark if delta-rs can serve them."""
        return ThreadPoolExecutor(THREADS) if self.suits_delta_rs else super().threads()

    def create(self) -> None:
        """Create the directory for its owner alone, and sync it to disk."""
        durability.make_directory(self.path, file_modes.OWNER)

    def is_directory(self, directory: bytes) -> bool:
        """Return whether the location is this directory, whose path must contain no links."""
        return self._real_path == directory

    @cached_property
    def _real_path(self) -> bytes:
        return os.fsencode(os.path.realpath(self.path))

    def _resolved(self) -> Path:
        return self.path.resolve()
