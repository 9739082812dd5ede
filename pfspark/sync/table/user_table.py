"""Read a user's Delta table: its identity, its rows and its change feed."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from functools import cached_property

from pyspark.errors import PySparkException
from pyspark.sql import DataFrame, SparkSession
from pyspark.sql.types import DataType, StructField, StructType, TimestampType

from pfspark.errors import UsageError
from pfspark.spark.runtime.quiet_logging import suppress_error_logs
from pfspark.spark.runtime.tuning import session_for_rows
from pfspark.storage.delta.quoting import column
from pfspark.storage.failures import is_missing
from pfspark.sync.table import columns
from pfspark.sync.table.history import Commit, History, Match, extended, read_history
from pfspark.sync.table.row_identity import RowIdentity

CHANGE_FEED, COLUMN_MAPPING = "delta.enableChangeDataFeed", "delta.columnMapping.mode"
CREATED_BY = "pfspark.createdBy"
"""The table property that has the marker of a table's creation by a sync."""
_VIEW = ("EXPECT_TABLE_NOT_VIEW", "DELTA_UNSUPPORTED_DESCRIBE_DETAIL_VIEW")
_ADJUSTING_COMMITS = 100
"""How many earlier commits are searched for the one to whose time Delta has adjusted that of a commit."""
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
class Detail:
    """The result of `DESCRIBE DETAIL`.

    That statement takes no version, so it can describe another one than the pass reads. It may select a method or a session, but
    must never decide which rows the table has.
    """

    id: str
    location: str
    size: int
    properties: Mapping[str, str]
    features: Sequence[str]
    partition_columns: Sequence[str]
    clustering_columns: Sequence[str]


@dataclass(frozen=True)
class UserTable:
    """A table as of its latest commit when it was opened. `spark` is the session that suits its size."""

    spark: SparkSession
    name: TableName
    detail: Detail
    history: History

    @property
    def commit(self) -> Commit:
        """The commit as of which the table is read."""
        return self.history.latest

    @property
    def estimated_rows(self) -> int:
        """A guess at the number of rows, from the size of the files."""
        return self.detail.size // BYTES_PER_ROW

    def is_enabled(self, feature: str) -> bool:
        """Return whether a Boolean table property is set."""
        return self.detail.properties.get(feature, "").lower() == "true"

    @property
    def may_have_feed(self) -> bool:
        """Whether a change feed is worth trying. Recent Databricks runtimes derive one from row tracking."""
        return self.is_enabled(CHANGE_FEED) or self.is_enabled("delta.enableRowTracking")

    @property
    def is_append_only(self) -> bool:
        """Whether Delta refuses to update or delete its rows."""
        return self.is_enabled("delta.appendOnly")

    @property
    def has_column_mapping(self) -> bool:
        """Whether the columns have other names in the files."""
        return self.detail.properties.get(COLUMN_MAPPING, "none").lower() != "none"

    @property
    def has_time_partitions(self) -> bool:
        """Whether a partition column is a TIMESTAMP, whose stored values may lack a time zone."""
        fields = (columns.field_named(self.schema, name) for name in self.detail.partition_columns)
        return any(each and isinstance(each.dataType, TimestampType) for each in fields)

    @property
    def has_identity_column(self) -> bool:
        """Whether the table has, or has had, an identity column."""
        return "identityColumns" in self.detail.features

    def with_history_of(self, commit: Commit) -> UserTable:
        """Return the table with a `history` that is long enough to `match` a commit."""
        table = self.with_history_from(commit.version - 1)
        if table.history.match(commit) is Match.SAME:
            return table
        return table.with_history_from(commit.version - _ADJUSTING_COMMITS)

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
        return as_values(self._latest, self.declared_schema)

    def hashed_rows(self, key: Sequence[str], version: int | None = None) -> DataFrame:
        """Return the `key` and the `hash` of each row, by default in the version as of which the table is read."""
        rows = self._latest if version is None else self._at(version)
        identity = RowIdentity(columns.portable(rows.schema), key)
        return as_values(rows, rows.schema).selectExpr(f"{identity.key} AS key", f"{identity.hash} AS hash")

    def count_rows(self) -> int:
        """Return the number of rows. Delta answers that from its log, if its files have statistics."""
        return self._latest.count()

    def is_unreplaced(self) -> bool:
        """Return whether the name still stands for this table. Otherwise a query of its version may have read another one."""
        table = open_table(self.spark, self.name)
        return table is not None and table.with_history_of(self.commit).history.match(self.commit) is not Match.OTHER

    def change_feed(self, after: int) -> DataFrame:
        """Return the changes after a version, in the `value_names` of `schema` and with the feed's own columns."""
        reader = self.spark.read.format("delta").option("readChangeFeed", "true")
        reader = reader.option("startingVersion", str(after + 1)).option("endingVersion", str(self.commit.version))
        feed = reader.table(self.name.sql) if self.name.path is None else reader.load(self.name.path)
        return as_values(feed, self.declared_schema, "_change_type", "_commit_version", "_commit_timestamp")


def read_table(spark: SparkSession, name: TableName) -> UserTable:
    """Read the log of a table that exists, but no data file. Raise UsageError if it has another format than Delta."""
    [row] = (each.asDict() for each in spark.sql(f"DESCRIBE DETAIL {name.sql}").drop("createdAt", "lastModified").collect())
    if (row["format"] or "").lower() != "delta":
        raise _not_delta(name)
    detail = Detail(
        id=row["id"],
        location=row["location"],
        size=row["sizeInBytes"],
        properties=dict(row["properties"]),
        features=row.get("tableFeatures") or [],
        partition_columns=row["partitionColumns"] or [],
        clustering_columns=row.get("clusteringColumns") or [],
    )
    return UserTable(session_for_rows(spark, detail.size // BYTES_PER_ROW), name, detail, read_history(spark, name.sql))


def open_table(spark: SparkSession, name: TableName) -> UserTable | None:
    """Return the table, or None if it does not exist. Raise UsageError if it is not a Delta table."""
    try:
        with suppress_error_logs():
            return read_table(spark, name)
    except PySparkException as error:
        condition = error.getCondition() or ""
        if condition.startswith(_VIEW):
            raise UsageError(
                f"{name.shown} is a view, and only a Delta table can be synchronized. Synchronize the tables that it reads, and "
                "create the view at each site."
            ) from error
        if condition.startswith("DELTA_ONLY_OPERATION"):
            raise _not_delta(name) from error
        if is_missing(error):
            return None
        raise


def as_values(rows: DataFrame, declared: StructType, *others: str) -> DataFrame:
    """Give the `declared` columns of a table their portable types and their `value_names`, and keep some `others`."""
    schema = columns.portable(declared)
    values = (
        f"CAST({as_read(column(each.name), declared[each.name])} AS {columns.sql_type(each.dataType)}) AS {name}"
        for name, each in zip(columns.value_names(schema), schema, strict=True)
    )
    return rows.selectExpr(*values, *others)


def as_read(value: str, declared: StructField) -> str:
    """Return SQL for a table's column with its CHAR values padded. Spark does not pad them in every statement."""
    if not re.search(r"\bchar\(", with_lengths := columns.declared_type(declared)):
        return value
    return columns.converted(value, DataType.fromDDL(with_lengths), columns.portable(StructType([declared]))[0].dataType)


def _not_delta(name: TableName) -> UsageError:
    return UsageError(f"{name.shown} is not a Delta table. Convert it with `CONVERT TO DELTA`, or copy its rows into one.")
