"""The backend through which all other code reaches the Delta tables at one location."""

from __future__ import annotations

import os
from collections.abc import Callable
from functools import cached_property

from pyspark.sql import SparkSession

from pfspark.spark.data.conversion import Session
from pfspark.spark.runtime.installation import require_pyspark
from pfspark.spark.runtime.requirements import require_arrow
from pfspark.storage.backends import parts
from pfspark.storage.backends.peer.followed_lake import FollowedLake
from pfspark.storage.backends.spark.commits import Hook


def _writing_part[T](select: Callable[[parts.Writing], T]) -> cached_property[T]:
    def get(backend: Backend) -> T:
        if backend._writing_parts is None:
            raise AttributeError(f"The lake at {backend.where} is followed as a peer, and has no part that writes.")
        return select(backend._writing_parts)

    return cached_property(get)


class Backend:
    """The tables in a directory, under a URL or in a catalog schema. Each part is chosen once, to suit that location.

    Attributes:
        location: How Spark addresses the tables.
        log: Their versions, history, properties and columns, and the `memory` of earlier results.
        log_checks: Damage to their logs.
        driver: Reads of a few rows without Spark.
        reader: Reads of all rows with Spark.
        sidecars: The locks and small files beside the tables.
        commits: The lock, the `fsync` and the retries of each commit. A followed peer refuses this and all later parts.
        settings: Changes of table properties.
        writer: Appends, rewrites and deletions.
        compactor: `OPTIMIZE` and `VACUUM`.
        files: The preparation, cleanup and copying of directories.
        recovery: The search for damaged files, and their removal.
        access: Who can read the tables.
        scratch: Storage for intermediate results.
    """

    commits = _writing_part(lambda writing: writing.commits)
    settings = _writing_part(lambda writing: writing.settings)
    writer = _writing_part(lambda writing: writing.writer)
    compactor = _writing_part(lambda writing: writing.compactor)
    files = _writing_part(lambda writing: writing.files)
    recovery = _writing_part(lambda writing: writing.recovery)
    access = _writing_part(lambda writing: writing.access)
    scratch = _writing_part(lambda writing: writing.scratch)

    def __init__(
        self,
        spark: Session,
        where: str | os.PathLike[str],
        hook: Hook = lambda point: None,
        *,
        followed: FollowedLake | None = None,
    ) -> None:
        """Resolve the location of a lake.

        Args:
            spark: A session, or a function that starts one. The function is called now unless `where` can only be a local
                directory.
            where: A directory or `catalog.schema`. A dotted name is a schema if Spark knows the catalog and no such directory
                exists. A path without a scheme is on Spark's default file system (`fs.defaultFS`); if that is remote, a local
                directory needs the prefix `file:`.
            hook: Called before and after each commit, for example with `before changes` and `after changes`.
            followed: The files of a peer, which is then only read.

        Raises:
            SparkStartError: If the version of PyArrow or PySpark, or the session, is unsupported.
        """
        require_arrow()
        require_pyspark()
        self.hook = hook
        kind = parts.choose(spark, where)
        self.location, self.where = kind.location, kind.location.where
        reading = kind.following(self._expects_table, followed) if followed else kind.reading(self._expects_table)
        self.log, self.log_checks, self.driver, self.reader, self.sidecars = reading
        self._writing_parts = None if followed else kind.writing(reading, lambda point: self.hook(point))

    @property
    def spark(self) -> SparkSession:
        """The session, started when it is first needed."""
        return self.location.sessions.spark

    @property
    def session(self) -> Session:
        """The session, or a function that starts it if it has not been needed yet."""
        return self.location.sessions.session

    def name(self, table: str) -> str:
        """Return the quoted SQL identifier of a table."""
        return self.location.name(table)

    def last_round(self) -> int:
        """Return the highest round number in the ledger, whatever the kind of its row."""
        return self.reader.last_round()

    def _expects_table(self, name: str) -> bool:
        """Return whether it is damage if a table has no log."""
        return True
