"""Read a user's Delta table: its identity, its rows and its change feed."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, replace
from functools import cached_property

from pyspark.errors import PySparkException
from pyspark.sql import DataFrame, SparkSession
from pyspark.sql.types import StructType

from pfspark.errors import UsageError
from pfspark.spark.runtime.quiet_logging import suppress_error_logs
from pfspark.spark.runtime.tuning import session_for_rows
from pfspark.storage.delta.quoting import identifier
from pfspark.storage.failures import is_missing
from pfspark.sync.table import columns
from pfspark.sync.table.history import Commit, History, extended, read_history

CHANGE_FEED = "delta.enableChangeDataFeed"
_NOT_A_TABLE = ("EXPECT_TABLE_NOT_VIEW", "DELTA_UNSUPPORTED_DESCRIBE_DETAIL_VIEW", "DELTA_ONLY_OPERATION")
BYTES_PER_ROW = 50
"""A guess by which a table's size selects the session for its queries."""


@dataclass(frozen=True)
class TableName:
    """A table as the user has named it (`shown`), and in `sql`. `path` is None if it is in a catalog."""

    shown: str
    sql: str
    path: str | None

    def require_no_files(self, spark: SparkSession) -> None:
        """Raise UsageError if the path of a missing table has files. In a table created there, VACUUM would delete them."""
        if self.path is None:
            return
        try:
            with suppress_error_logs():
                files = spark.read.format("binaryFile").option("recursiveFileLookup", "true").load(self.path)
                has_files = not files.select("path").isEmpty()
        except PySparkException as error:
            if not is_missing(error):
                raise
            return
        if has_files:
            raise _not_delta(self)


@dataclass(frozen=True)
class UserTable:
    """A table as of its latest commit when it was opened. `spark` is the session that suits its size."""

    spark: SparkSession
    name: TableName
    id: str
    properties: Mapping[str, str]
    size: int
    history: History

    @property
    def commit(self) -> Commit:
        """The commit as of which the table is read."""
        return self.history.latest

    @property
    def estimated_rows(self) -> int:
        """A guess at the number of rows, from the size of the files."""
        return self.size // BYTES_PER_ROW

    def is_enabled(self, feature: str) -> bool:
        """Return whether a Boolean table property is set."""
        return self.properties.get(feature, "").lower() == "true"

    def with_history_from(self, version: int) -> UserTable:
        """Return the table with a `history` that reaches back to a version, as far as the log still has it."""
        if self.history.reaches(version):
            return self
        return replace(self, history=extended(self.spark, self.name.sql, self.history, version))

    def _at(self, version: int) -> DataFrame:
        return self.spark.sql(f"SELECT * FROM {self.name.sql} VERSION AS OF {version}")

    @cached_property
    def _latest(self) -> DataFrame:
        return self._at(self.commit.version)

    @property
    def declared_schema(self) -> StructType:
        """The columns with their local constraints."""
        return self._latest.schema

    @cached_property
    def schema(self) -> StructType:
        """The portable schema."""
        return columns.portable(self.declared_schema)

    def rows(self) -> DataFrame:
        """Return the rows in the `value_names` of `schema`."""
        return as_values(self._latest, self.schema)

    def rows_at(self, version: int) -> tuple[DataFrame, StructType]:
        """Return the rows of an earlier version in the `value_names` of its portable schema, and that schema."""
        rows = self._at(version)
        schema = columns.portable(rows.schema)
        return as_values(rows, schema), schema

    def change_feed(self, after: int) -> DataFrame:
        """Return the changes after a version, in the `value_names` of `schema` and with Delta's commit columns."""
        reader = self.spark.read.format("delta").option("readChangeFeed", "true")
        reader = reader.option("startingVersion", str(after + 1)).option("endingVersion", str(self.commit.version))
        feed = reader.table(self.name.sql) if self.name.path is None else reader.load(self.name.path)
        return as_values(feed, self.schema, "_commit_version", "_commit_timestamp")


def read_table(spark: SparkSession, name: TableName) -> UserTable:
    """Read the log of a table that exists, but no data file. Raise UsageError if it has another format than Delta."""
    [detail] = spark.sql(f"DESCRIBE DETAIL {name.sql}").select("format", "id", "properties", "sizeInBytes").collect()
    if (detail["format"] or "").lower() != "delta":
        raise _not_delta(name)
    session = session_for_rows(spark, detail["sizeInBytes"] // BYTES_PER_ROW)
    return UserTable(
        session, name, detail["id"], dict(detail["properties"]), detail["sizeInBytes"], read_history(spark, name.sql)
    )


def open_table(spark: SparkSession, name: TableName) -> UserTable | None:
    """Return the table, or None if it does not exist. Raise UsageError if it is not a Delta table."""
    try:
        with suppress_error_logs():
            return read_table(spark, name)
    except PySparkException as error:
        if (error.getCondition() or "").startswith(_NOT_A_TABLE):
            raise _not_delta(name) from error
        if is_missing(error):
            return None
        raise


def as_values(rows: DataFrame, schema: StructType, *others: str) -> DataFrame:
    """Give a table's columns their portable types and their `value_names`."""
    names = zip(columns.value_names(schema), schema, strict=True)
    return rows.selectExpr(
        *(f"CAST({identifier(each.name)} AS {columns.sql_type(each.dataType)}) AS {name}" for name, each in names), *others
    )


def _not_delta(name: TableName) -> UsageError:
    return UsageError(f"{name.shown} is not a Delta table. Convert it with `CONVERT TO DELTA`, or copy its rows into one.")
