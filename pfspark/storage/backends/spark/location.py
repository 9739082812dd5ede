"""How Spark addresses the tables under a path or in a catalog schema."""

from __future__ import annotations

import contextlib
import logging
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import cached_property
from pathlib import Path

from pyspark.sql import DataFrame, DataFrameReader, DataFrameWriter, SparkSession

from pfspark.errors import LakeError
from pfspark.model.schemas import TABLES
from pfspark.spark.jobs.threads import inheriting_thread_pool
from pfspark.spark.runtime.quiet_logging import suppress_error_logs
from pfspark.storage import locations, new_locations
from pfspark.storage.backends.sessions import SessionProvider
from pfspark.storage.delta import collations, quoting
from pfspark.storage.failures import SPARK_ERRORS, is_missing, plain_path, short_cause
from pfspark.storage.log_stores import CATALOG_FEATURES
from pfspark.storage.remote.files import HadoopFiles, LakeFiles

logger = logging.getLogger(__name__)

THREADS = 4
"""Number of concurrent table operations. Commits are mostly I/O-bound."""


class Location:
    """A path under which each table has a directory, on a file system that only Spark can write."""

    path: Path | None = None
    """The directory, if it is local. Only the parts of the local backend may use it."""
    schema_parts: Sequence[str] = ()
    """The unquoted names of the catalog and the schema, if it is one."""
    may_be_shared = False
    """Whether the tables may be those of a Delta Share, which refuses every statement except `SELECT`."""

    def __init__(self, sessions: SessionProvider, where: str) -> None:
        """`where` is the location as messages show it."""
        self.sessions, self.where = sessions, where

    @property
    def spark(self) -> SparkSession:
        """The session, started when it is first needed."""
        return self.sessions.spark

    @property
    def address(self) -> str:
        """The location under which any session finds these tables, whatever its default file system."""
        return self.where

    @property
    def spark_path(self) -> str:
        """The path as this session must address it."""
        return self.where

    @cached_property
    def driver_files(self) -> LakeFiles | None:
        """The files of the tables, if the driver can open them."""
        return HadoopFiles.of(self.where, self.spark)

    def name(self, table: str, version: int | None = None) -> str:
        """Return the quoted SQL identifier of a table, followed by the clause that selects any `version`."""
        return self._identifier(table) + ("" if version is None else f" VERSION AS OF {version}")

    def _identifier(self, table: str) -> str:
        return quoting.identifier("delta", f"{self.spark_path}/{table}")

    def load(self, reader: DataFrameReader, table: str) -> DataFrame:
        """Read a table with a configured reader."""
        return reader.format("delta").load(f"{self.spark_path}/{table}")

    def save(self, writer: DataFrameWriter, table: str) -> None:
        """Write a table with a configured writer."""
        writer.save(f"{self.spark_path}/{table}")

    def threads(self) -> ThreadPoolExecutor:
        """Return a thread pool for concurrent table operations. Spark jobs in it inherit the caller's properties."""
        return inheriting_thread_pool(self.spark, THREADS)

    def create(self) -> None:
        """Create the location if it does not exist. Spark creates a path together with its first table."""

    def list_tables(self, prefix: str) -> list[str]:
        """Return the tables whose names start with `prefix`, as far as a catalog lists them."""
        return []

    def managed_directories(self) -> Iterator[str]:
        """Yield the directories that a catalog has chosen for the tables. Their names need not show the schema or the table."""
        return iter(())

    def default_collation(self) -> str | None:
        """Return the collation that new tables inherit, or None if there is none or it is not shown."""
        return None

    def lock_directory(self, table: str) -> str | None:
        """Return the directory in which all writers of a table can meet, or None if its catalog decides between their commits."""
        return self.where

    def absolute_path(self) -> str | None:
        """Return the `locations.absolute_path` of the directory, or None if a catalog chooses the directories."""
        return locations.absolute_path(self.spark, self.where)

    def is_directory(self, directory: bytes) -> bool:
        """Return whether the location is this local directory, whose path must contain no links."""
        return False

    def contains(self, other: Location) -> bool:
        """Return whether another location is this one, or inside it."""
        return other._resolved().is_relative_to(self._resolved())

    def _resolved(self) -> Path:
        return Path(self.where)


class SchemaLocation(Location):
    """A schema of a catalog."""

    may_be_shared = True

    def __init__(self, sessions: SessionProvider, where: str, parts: Sequence[str]) -> None:
        """`parts` are the unquoted names of the catalog and the schema."""
        super().__init__(sessions, where)
        self.schema_parts, self._schema = parts, quoting.identifier(*parts)

    @cached_property
    def driver_files(self) -> None:
        """None, because only the catalog may open the files."""
        return None

    def _identifier(self, table: str) -> str:
        return quoting.identifier(*self.schema_parts, table)

    def load(self, reader: DataFrameReader, table: str) -> DataFrame:
        """Read a table of the schema with a configured reader."""
        return reader.table(self.name(table))

    def save(self, writer: DataFrameWriter, table: str) -> None:
        """Write a table of the schema with a configured writer."""
        writer.saveAsTable(self.name(table))

    def create(self) -> None:
        """Create the schema if it does not exist. Raise `LakeError` if that fails."""
        with contextlib.suppress(*SPARK_ERRORS), suppress_error_logs():  # a user may have access without the CREATE privilege
            self.spark.sql(f"DESCRIBE SCHEMA {self._schema}")
            return
        try:
            new_locations.create_schema(self.spark, self._schema)
        except SPARK_ERRORS as error:
            raise LakeError(
                f"Cannot create schema {self.where}: {short_cause(error)}. Check the name and your permissions."
            ) from error

    def list_tables(self, prefix: str) -> list[str]:
        """Return the schema's tables whose names start with `prefix`, or an empty list if they cannot be listed."""
        with contextlib.suppress(*SPARK_ERRORS):
            listed = self.spark.sql(f"SHOW TABLES IN {self._schema} LIKE {quoting.literal(prefix + '*')}").collect()
            return sorted(row["tableName"] for row in listed if row["tableName"].startswith(prefix))
        return []

    def managed_directories(self) -> Iterator[str]:
        """Yield the directory of each of the lake's tables, with one query for each."""
        for name in TABLES:
            try:
                [detail] = self.spark.sql(f"DESCRIBE DETAIL {self.name(name)}").collect()
            except SPARK_ERRORS as error:
                logger.info("Cannot find the location of table %s: %s", name, short_cause(error))
            else:
                yield plain_path(detail["location"]) + "/"

    def default_collation(self) -> str | None:
        """Return the collation that new tables inherit from the schema, or None if there is none or it is not shown."""
        return collations.default_of(self.spark, "SCHEMA", self._schema)

    def lock_directory(self, table: str) -> str | None:
        """Return the directory of the schema or, if the catalog shows none, that of the table, unless it has yet to create it."""
        if self._directory:
            return self._directory
        try:
            with suppress_error_logs():
                [detail] = self.spark.sql(f"DESCRIBE DETAIL {self.name(table)}").collect()
        except SPARK_ERRORS as error:
            if not is_missing(error):
                raise
            return None
        return str(detail["location"]) if CATALOG_FEATURES.isdisjoint(detail["tableFeatures"] or ()) else None

    @cached_property
    def _directory(self) -> str | None:
        return locations.described_location(self.spark, self.where)

    def absolute_path(self) -> None:
        """Return None, because the catalog chooses the directories."""
        return None
