"""The name of a user's table, and the errors which say that no Delta table has it."""

from __future__ import annotations

from collections.abc import Callable, Collection
from dataclasses import dataclass, replace

from pyspark.errors import PySparkException
from pyspark.sql import DataFrame, SparkSession
from pyspark.sql.types import StructType

from pfspark.config import presence
from pfspark.errors import UsageError
from pfspark.spark.runtime.quiet_logging import suppress_error_logs
from pfspark.storage import locations
from pfspark.storage.delta import collations
from pfspark.storage.delta.quoting import identifier
from pfspark.storage.failures import is_missing
from pfspark.sync.table.delta.projection import Projection

ColumnList = tuple[str, ...] | None
"""The stored form of the columns that a file lists: sorted and in lower case, or None if it has no list."""
_VIEW = ("EXPECT_TABLE_NOT_VIEW", "DELTA_UNSUPPORTED_DESCRIBE_DETAIL_VIEW")
_NOT_DELTA = ("DELTA_ONLY_OPERATION", "DELTA_TABLE_ONLY_OPERATION")
OWNED_BY_PIPELINE = ("STREAMING_TABLE_OPERATION_NOT_ALLOWED", "MATERIALIZED_VIEW_OPERATION_NOT_ALLOWED")
"""The conditions with which Databricks refuses a statement on a streaming table or a materialized view."""
EXACT_PATHS = {"__globPaths__": "false"}
"""The read option without which Spark takes a path for a pattern. Escaping is not enough: Hadoop would still list the parent
directory, and fail if a name in it has a colon."""


class NotDeltaError(UsageError):
    """The name is that of a view, or of data in another format."""


@dataclass(frozen=True)
class TableName:
    """A table as the user has named it (`shown`), and in `sql`. `path` is None if it is in a catalog.

    Every view of the table is opened from this, so it also selects the columns that they show: the lower-case `columns` that
    this site's file lists, or all if that is None.
    """

    shown: str
    sql: str
    path: str | None
    columns: frozenset[str] | None = None

    @property
    def listed(self) -> ColumnList:
        """The `columns` in their stored form."""
        return None if self.columns is None else tuple(sorted(self.columns))

    def selected(self, schema: StructType) -> StructType:
        """Return the columns of a schema that are replicated."""
        return schema if self.columns is None else StructType([each for each in schema if each.name.lower() in self.columns])

    def projection_of(self, rows: DataFrame) -> Projection:
        """Return the `Projection` (the replicated columns) for a DataFrame that was read from any version of the table."""
        return Projection(self.selected(declared := rows.schema), declared)

    def with_columns(self, columns: Collection[str] | None) -> TableName:
        """Return this name with a list of the replicated columns, or with none."""
        return replace(self, columns=None if columns is None else frozenset(columns))

    def has_parent(self, spark: SparkSession) -> bool:
        """Return whether the table's schema or parent directory exists. If not, a missing table may only be unmounted."""
        if self.path is None:
            return spark.catalog.databaseExists(self._schema)
        directory = locations.listable_directory(spark, self.path)
        return directory is None or presence.exists(directory.parent)

    def schema_collation(self, spark: SparkSession) -> str | None:
        """Return the default collation of the table's schema, or None if that has none or the table has a path."""
        return collations.default_of(spark, "SCHEMA", self._schema) if self.path is None else None

    @property
    def _schema(self) -> str:
        return identifier(*locations.split_schema(self.sql)[:-1])

    def require_no_files(self, spark: SparkSession) -> None:
        """Raise NotDeltaError if the path of a missing table has files. In a table created there, VACUUM would delete them."""
        if self.path is None:
            return
        try:
            with suppress_error_logs():
                files = spark.read.format("binaryFile").options(**EXACT_PATHS, recursiveFileLookup="true").load(self.path)
                has_files = not files.select("path").isEmpty()
        except PySparkException as error:
            if not is_missing(error):
                raise
            return
        if has_files:
            raise _not_delta(self)


def unless_missing[Result](name: TableName, read: Callable[[], Result]) -> Result | None:
    """Return the table that `read` opens, or None if there is none. Raise NotDeltaError for a view or another format.

    A path with files of another format counts as missing here.
    """
    try:
        with suppress_error_logs():
            return read()
    except PySparkException as error:
        condition = error.getCondition() or ""
        if condition.startswith(_VIEW):
            raise NotDeltaError(
                f"{name.shown} is a view, and only a Delta table can be replicated. Replicate the tables that it reads, and "
                "create the view at each site."
            ) from error
        if condition.startswith(OWNED_BY_PIPELINE):
            raise NotDeltaError(
                f"{name.shown} is a streaming table or a materialized view whose versions cannot be read. Replicate the tables "
                "that it reads, and run its pipeline at each site."
            ) from error
        if condition.startswith(_NOT_DELTA) and name.path is None:
            raise _not_delta(name) from error
        if is_missing(error) or condition.startswith(_NOT_DELTA):  # `require_no_files` finds other formats at a path
            return None
        raise


def _not_delta(name: TableName) -> NotDeltaError:
    """Return the error for a name or a path that has data in another format."""
    return NotDeltaError(f"{name.shown} is not a Delta table. Convert it with CONVERT TO DELTA, or copy its rows into one.")
