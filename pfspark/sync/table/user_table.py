"""Read a user's Delta table: its identity, its history, its rows and its change feed."""

from __future__ import annotations

import json
from collections.abc import Sequence
from dataclasses import dataclass
from functools import cached_property
from typing import NamedTuple

from pyspark.errors import PySparkException
from pyspark.sql import DataFrame, SparkSession
from pyspark.sql import functions as F
from pyspark.sql.types import StructType

from pfspark.errors import UsageError
from pfspark.spark.data.conversion import to_records
from pfspark.spark.runtime.quiet_logging import suppress_error_logs
from pfspark.spark.runtime.tuning import session_for_rows
from pfspark.storage.delta.history import MAINTENANCE_OPERATIONS
from pfspark.storage.delta.quoting import identifier
from pfspark.storage.failures import is_missing
from pfspark.sync.table import columns
from pfspark.sync.table.manifests import Commit

CHANGE_FEED = "delta.enableChangeDataFeed"
MARKER_PREFIX = "pfspark-sync-"
_MARKER = rf"({MARKER_PREFIX}[0-9a-f]+-\d+)"
_KEEP_ROWS = {*MAINTENANCE_OPERATIONS, "ADD COLUMNS"}
_BYPASS_FEED = ("REPLACE", "RENAME", "DROP COLUMNS", "CLONE")
"""Parts of the names of operations that can change values which the change feed does not list."""
_NOT_A_TABLE = ("EXPECT_TABLE_NOT_VIEW", "DELTA_UNSUPPORTED_DESCRIBE_DETAIL_VIEW", "DELTA_ONLY_OPERATION")
_RECENT_COMMITS = 8
"""How much of the history is read at first. Most passes need no more."""
_ADJUSTED_MICROS = 1_000_000
"""Delta makes the times of a history increase, so a commit's time can vary a little with the part that is read."""
BYTES_PER_ROW = 50
"""A guess by which a table's size selects the session for its queries."""


class LoggedCommit(NamedTuple):
    """An entry of a table's history. `marker` is set if a sync made the commit. A renamed column counts as dropped."""

    commit: Commit
    operation: str
    marker: str | None
    dropped_columns: Sequence[str]

    @property
    def changes_rows(self) -> bool:
        """Whether it may have changed a value."""
        return self.operation not in _KEEP_ROWS

    @property
    def bypasses_feed(self) -> bool:
        """Whether the change feed may lack some of its changes."""
        return any(each in self.operation for each in _BYPASS_FEED)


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

    def history(self, spark: SparkSession, commits: int) -> list[LoggedCommit]:
        """Return the latest commits, newest first."""
        parameters = F.col("operationParameters")
        # A user who replaces the table may repeat its properties, and with them the marker of its creation.
        may_mark = (F.col("version") == 0) | (F.col("operation") == "MERGE")
        marked = F.concat_ws(" ", "userMetadata", F.when(may_mark, F.map_values(parameters)))
        former_name = F.try_element_at(parameters, F.lit("oldColumnPath"))
        rows = spark.sql(f"DESCRIBE HISTORY {self.sql} LIMIT {commits}").select(
            "version",
            F.unix_micros("timestamp").alias("micros"),
            "operation",
            F.regexp_extract(marked, _MARKER, 1).alias("marker"),
            F.when(F.col("operation") == "DROP COLUMNS", F.try_element_at(parameters, F.lit("columns")))
            .when(F.col("operation") == "RENAME COLUMN", F.to_json(F.array_compact(F.array(former_name))))
            .alias("dropped"),
        )
        return [
            LoggedCommit(
                Commit(version=row["version"], micros=row["micros"]), row["operation"] or "", row["marker"] or None,
                json.loads(row["dropped"] or "[]"),
            )
            for row in sorted(to_records(rows), key=lambda row: -row["version"])
        ]  # fmt: skip


class UserTable:
    """A table as of its latest commit when it was opened."""

    def __init__(self, spark: SparkSession, name: TableName) -> None:
        """Read the log, but no data file. Use `open` for a table that may not exist."""
        self.name = name
        [detail] = spark.sql(f"DESCRIBE DETAIL {name.sql}").select("format", "id", "properties", "sizeInBytes").collect()
        if (detail["format"] or "").lower() != "delta":
            raise _not_delta(name)
        self.id: str = detail["id"]
        self.properties: dict[str, str] = dict(detail["properties"])
        self.size: int = detail["sizeInBytes"]
        self.estimated_rows = self.size // BYTES_PER_ROW
        self.spark = session_for_rows(spark, self.estimated_rows)
        self._history = name.history(spark, _RECENT_COMMITS)
        self._is_history_whole = len(self._history) < _RECENT_COMMITS
        self.commit = self._history[0].commit

    @classmethod
    def open(cls, spark: SparkSession, name: TableName) -> UserTable | None:
        """Return the table, or None if it does not exist. Raise UsageError if it is not a Delta table."""
        try:
            with suppress_error_logs():
                return cls(spark, name)
        except PySparkException as error:
            if (error.getCondition() or "").startswith(_NOT_A_TABLE):
                raise _not_delta(name) from error
            if is_missing(error):
                return None
            raise

    def is_enabled(self, feature: str) -> bool:
        """Return whether a Boolean table property is set."""
        return self.properties.get(feature, "").lower() == "true"

    def history_from(self, version: int) -> list[LoggedCommit]:
        """Return the commits from a version on, newest first, as far as the log still has them."""
        version = max(version, 0)
        count = self.commit.version - version + 1
        while not self._is_history_whole and self._history[-1].commit.version > version:
            count = max(count, 2 * len(self._history))  # concurrent commits displace the oldest ones
            read = self.name.history(self.spark, count)
            self._history = [each for each in read if each.commit.version <= self.commit.version] or self._history
            self._is_history_whole, count = len(read) < count, 2 * count
        return [each for each in self._history if each.commit.version >= version]

    def has_commit(self, commit: Commit) -> bool:
        """Return whether the history has this very commit."""
        return any(each.commit == commit for each in self.history_from(commit.version)[-1:])

    def has_other_commit(self, commit: Commit) -> bool:
        """Return whether the history has that version with another time."""
        return any(
            each.commit.version == commit.version and abs(each.commit.micros - commit.micros) > _ADJUSTED_MICROS
            for each in self.history_from(commit.version)[-1:]
        )

    def may_have_had(self, commit: Commit) -> bool:
        """Return whether the history has a commit, or no longer reaches back to it."""
        return self.has_commit(commit) or any(
            each.commit.version > commit.version for each in self.history_from(commit.version)[-1:]
        )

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


def as_values(rows: DataFrame, schema: StructType, *others: str) -> DataFrame:
    """Give a table's columns their portable types and their `value_names`."""
    names = zip(columns.value_names(schema), schema, strict=True)
    return rows.selectExpr(
        *(f"CAST({identifier(each.name)} AS {columns.sql_type(each.dataType)}) AS {name}" for name, each in names), *others
    )


def _not_delta(name: TableName) -> UsageError:
    return UsageError(f"{name.shown} is not a Delta table. Convert it with `CONVERT TO DELTA`, or copy its rows into one.")
