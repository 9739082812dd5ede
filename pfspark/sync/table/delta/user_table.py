"""Read a user's Delta table: its identity, its rows and its change feed.

Rows are usually returned under the `value_names` of a portable schema.
"""

from __future__ import annotations

import logging
import re
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, replace
from functools import cached_property
from typing import Any, NamedTuple

from pydantic import BaseModel
from pyspark.errors import AnalysisException, PySparkException
from pyspark.sql import DataFrame, SparkSession
from pyspark.sql.types import DataType, NullType, StructField, StructType, TimestampType

from pfspark.errors import UsageError
from pfspark.spark import connect
from pfspark.spark.data.conversion import to_records
from pfspark.spark.runtime.quiet_logging import suppress_error_logs
from pfspark.spark.runtime.tuning import BULK_ROWS
from pfspark.storage.delta import local_files
from pfspark.storage.delta.quoting import column
from pfspark.storage.failures import is_missing, short_cause
from pfspark.sync.table.delta.fallbacks import try_read
from pfspark.sync.table.delta.history import RECENT_COMMITS, Commit, History, LoggedCommit, Match, extended, read_history
from pfspark.sync.table.rows import columns
from pfspark.sync.table.rows.encoding import PART
from pfspark.sync.table.rows.row_identity import RowIdentity

logger = logging.getLogger(__name__)

APPEND_ONLY = "delta.appendOnly"
CHANGE_FEED, COLUMN_MAPPING = "delta.enableChangeDataFeed", "delta.columnMapping.mode"
CREATED_BY = "pfspark.createdBy"
"""The table property that marks a table as created by a sync. Only in such a table may a pass enable Delta features."""
_VIEW = ("EXPECT_TABLE_NOT_VIEW", "DELTA_UNSUPPORTED_DESCRIBE_DETAIL_VIEW")
_NOT_DELTA = ("DELTA_ONLY_OPERATION", "DELTA_TABLE_ONLY_OPERATION")
_OWNED_BY_PIPELINE = ("STREAMING_TABLE_OPERATION_NOT_ALLOWED", "MATERIALIZED_VIEW_OPERATION_NOT_ALLOWED")
"""The conditions with which Databricks refuses a statement on a streaming table or a materialized view."""
EXACT_PATHS = {"__globPaths__": "false"}
"""The read option without which Spark takes a path for a pattern. Escaping is not enough: Hadoop would still list the parent
directory, and fail if a name in it has a colon."""
_ADJUSTING_COMMITS = 100
"""How many earlier commits are searched for the one to whose time Delta has adjusted that of a commit."""
_COMMITS_TO_MATCH = 3
"""A commit, its predecessor and one that was made meanwhile. On an object store, each takes three requests."""
_CHAR = re.compile(r"\bchar\(")
_FILE = "pfspark_file"
BYTES_PER_ROW = 50
"""A guess by which a table's size selects the session for its queries."""


class NotDeltaError(UsageError):
    """The name is that of a view, or of data in another format."""


@dataclass(frozen=True)
class TableName:
    """A table as the user has named it (`shown`), and in `sql`. `path` is None if it is in a catalog."""

    shown: str
    sql: str
    path: str | None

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


class Detail(BaseModel, frozen=True):
    """The result of `DESCRIBE DETAIL`.

    That statement takes no version, so it can describe another one than the pass reads. It may select a method or a session, but
    must never decide which rows the table has. A state keeps it, so it has only the `properties` that Delta or a sync interprets.
    """

    id: str
    location: str
    size: int
    files: int
    properties: dict[str, str]
    features: list[str]
    partition_columns: list[str]
    clustering_columns: list[str]
    comment: str | None = None
    clusters_automatically: bool = False


class Known(NamedTuple):
    """What an earlier pass has found out about a table at a commit. `stamp` is a hash of that commit's log file, or empty."""

    commit: Commit
    detail: Detail
    schema: StructType
    stamp: str = ""


@dataclass(frozen=True)
class UserTable:
    """A table as of its latest commit when it was opened. `spark` is the session in which the lake was opened."""

    spark: SparkSession
    name: TableName
    detail: Detail
    history: History
    known_schema: StructType | None = None
    """The portable schema, if no statement is needed to find it."""

    @property
    def commit(self) -> Commit:
        """The commit as of which the table is read."""
        return self.history.latest

    @property
    def estimated_rows(self) -> int:
        """A guess at the number of rows, from the size of the files."""
        return self.detail.size // BYTES_PER_ROW

    @property
    def rows_per_file(self) -> int:
        """A guess at the number of rows in a data file."""
        return self.estimated_rows // max(self.detail.files, 1)

    def is_enabled(self, feature: str) -> bool:
        """Return whether a Boolean table property is set."""
        return self.detail.properties.get(feature, "").lower() == "true"

    @property
    def has_feed(self) -> bool:
        """Whether the change feed is enabled."""
        return self.is_enabled(CHANGE_FEED)

    @property
    def may_have_feed(self) -> bool:
        """Whether a change feed is worth trying. Recent Databricks runtimes derive one from row tracking."""
        return self.has_feed or self.is_enabled("delta.enableRowTracking")

    @property
    def is_append_only(self) -> bool:
        """Whether Delta refuses to update or delete its rows."""
        return self.is_enabled(APPEND_ONLY)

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

    @property
    def is_unwritten(self) -> bool:
        """Whether it was created without rows, and has never had any."""
        commits = self.history.commits
        has_only_creation = all(each.operation == "CREATE TABLE" or not each.changes_rows for each in commits)
        return commits[-1].commit.version == 0 and has_only_creation and not self.detail.files

    @property
    def padded_columns(self) -> dict[str, str]:
        """The declared type of each column that has CHAR values, which Spark pads when it reads them."""
        types = {each.name.lower(): columns.declared_type(each) for each in self.declared_schema}
        return {name: each for name, each in types.items() if _CHAR.search(each)}

    def has_same_file(self, commit: Commit, stamp: str) -> bool | None:
        """Return whether a commit's log file still has the recorded hash `stamp`, or None if either hash is unavailable."""
        return _has_same_file(self.detail, commit, stamp)

    def with_history_of(self, commit: Commit) -> UserTable:
        """Return the table with enough history to decide whether a commit that was recorded earlier is still in its log.

        If the commit does not match at once, more is read, because Delta adjusts a commit's time by those before it.
        """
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
        """Return the rows of a version, in the table's own columns."""
        return connect.statement(self.spark, f"SELECT * FROM {self.name.sql} VERSION AS OF {version}")

    @cached_property
    def _snapshot(self) -> DataFrame:
        """The rows as of `commit`, in the table's own columns."""
        return self._at(self.commit.version)

    @property
    def declared_schema(self) -> StructType:
        """The columns as the table declares them, with nullability, collations and metadata."""
        return self._snapshot.schema

    @cached_property
    def schema(self) -> StructType:
        """The portable schema."""
        return self.known_schema or columns.portable(self.declared_schema)

    def declared_rows(self) -> DataFrame:
        """Return the rows in the table's own columns."""
        return self._snapshot

    def rows(self) -> DataFrame:
        """Return the rows, with the columns of `schema` named `c0`, `c1`, ..."""
        return as_values(self._snapshot, self.declared_schema)

    def rows_by_file(self) -> DataFrame:
        """Return the `rows` with a column `part` that identifies their file split, so that a batch can end with a file.

        That column is left out if a column of the table hides Spark's metadata of files.
        """
        try:
            with suppress_error_logs():
                located = self._snapshot.selectExpr("*", f"xxhash64(_metadata.file_name, _metadata.file_block_start) AS {_FILE}")
                if len(located.columns) == len({*self.declared_schema.names, _FILE}):
                    return as_values(located, self.declared_schema, f"{_FILE} AS {PART}")
        except AnalysisException as error:
            logger.info("The batches of %s ignore the borders of its files: %s", self.name.shown, short_cause(error))
        return self.rows()

    def rows_as(self, schema: StructType, version: int | None = None) -> DataFrame:
        """Return the rows of a version, by default that of `commit`, in the `value_names` of a wider portable schema."""
        rows = self._snapshot if version is None else self._at(version)
        return as_values(rows, rows.schema).selectExpr(*columns.converted_values(columns.portable(rows.schema), schema))

    def hashed_rows(self, key: Sequence[str], version: int | None = None) -> DataFrame:
        """Return each row's `key` (its key columns as one string) and `hash` in a version, by default that of `commit`."""
        rows = self._snapshot if version is None else self._at(version)
        identity = RowIdentity(columns.portable(rows.schema), key)
        return as_values(rows, rows.schema).selectExpr(f"{identity.key} AS key", f"{identity.hash} AS hash")

    def hashes(self, version: int | None = None, condition: str = "true") -> DataFrame:
        """Return the `hash` of the rows that meet an SQL condition in a version, by default that of `commit`."""
        rows = self._snapshot if version is None else self._at(version)
        row_hash = RowIdentity(columns.portable(rows.schema), ()).hash
        return as_values(rows.where(condition), rows.schema).selectExpr(f"{row_hash} AS hash")

    def count_rows(self) -> int:
        """Return the number of rows. Delta answers that from its log, if its files have statistics."""
        return self._snapshot.count()

    def count_stored_rows(self) -> int:
        """Return the number of rows according to the files, because a writer may have logged wrong statistics."""
        [(rows,)] = self._snapshot.selectExpr("coalesce(sum(1), 0)").collect()
        return int(rows)

    def is_unreplaced(self) -> bool:
        """Return whether the name still refers to this table, which has not been dropped or created again since it was opened.

        If not, a query of this version may have read another table. The history decides if it clearly has or lacks `commit`, and
        otherwise the table's ID does.
        """
        table = _unless_missing(self.name, lambda: self.with_latest_history(_COMMITS_TO_MATCH))
        if table is None or (history := table.with_history_of(self.commit).history).match(self.commit) is Match.OTHER:
            return False
        return history.has_exactly(self.commit) or _read_detail(self.spark, self.name).id == self.detail.id

    def sync_to_disk(self) -> None:
        """Flush a local table's latest commits to disk, so that a power failure cannot lose one that the lake has recorded.

        They are flushed oldest first, because a commit is useless without its predecessors.
        """
        local_files.sync_commits(
            self.detail.location, [each.commit.version for each in self.history.commits[:RECENT_COMMITS]][::-1]
        )

    def has_been_overwritten(self) -> bool:
        """Return whether a commit since `commit` has discarded all rows."""
        latest = self.with_latest_history().with_history_from(self.commit.version)
        return any(map(self.is_overwritten_by, latest.history.after(self.commit.version)))

    def is_overwritten_by(self, commit: LoggedCommit) -> bool:
        """Return whether one of the table's commits has discarded all rows.

        Where its log entry leaves that open, the numbers of rows decide. If these can no longer be read, it counts as an
        overwrite, which is never added to that of another site.
        """
        version, is_partitioned = commit.commit.version, bool(self.detail.partition_columns)
        if commit.is_unexplained:
            return self._count_at(version) in (None, commit.new_rows or 0) and self._count_at(version - 1) != 0
        if not commit.replaces_rows(is_partitioned=is_partitioned):
            return False
        if commit.new_rows is None or not commit.may_be_partial_overwrite(is_partitioned=is_partitioned):
            return True
        return (self._count_at(version) or 0) <= commit.new_rows

    def _count_at(self, version: int) -> int | None:
        """Return the number of rows in a version, or None if it cannot be read."""
        if version not in self._counts:
            consequence = f"Cannot count the rows in version {version} of {self.name.shown}"
            self._counts[version] = try_read(lambda: self._at(version).count(), consequence)
        return self._counts[version]

    @cached_property
    def _counts(self) -> dict[int, int | None]:
        """The results of `_count_at`, which several steps of a pass need."""
        return {}

    def with_latest_history(self, count: int = RECENT_COMMITS) -> UserTable:
        """Return the table as of its latest commit, with `count` commits in its history, but with the `detail` as it was."""
        return replace(self, history=read_history(self.spark, self.name.sql, count), known_schema=None)

    def key_columns(self, key: Sequence[str], names: Sequence[str]) -> dict[str, str]:
        """Return the SQL of the key columns on which a filter may skip files, by their lower-case names.

        `names` has the SQL for every column, in the order of `schema`. If the table has no key, all columns identify a row.
        Floats and collated strings are left out, because SQL takes some of their distinct values for equal.
        """
        return {
            field.name.lower(): name
            for name, field in zip(names, self.schema, strict=True)
            if (field.name.lower() in key or not key) and columns.is_compared_exactly(self.declared_schema[field.name])
        }

    def change_feed(self, after: int) -> DataFrame:
        """Return the changes after a version, in the `value_names` of `schema` and with the feed's own columns."""
        reader = self.spark.read.format("delta").option("readChangeFeed", "true")
        reader = reader.option("startingVersion", str(after + 1)).option("endingVersion", str(self.commit.version))
        feed = reader.table(self.name.sql) if self.name.path is None else reader.load(self.name.path)
        return as_values(feed, self.declared_schema, "_change_type", "_commit_version")


def read_table(spark: SparkSession, name: TableName, known: Known | None = None, history: History | None = None) -> UserTable:
    """Open a table that exists, by reading its log but no data file.

    `known` is what an earlier pass has found. If no later commit can have changed that, only the history is read. The caller
    passes that `history` if it has read it lately.
    """
    is_older = history is not None
    history = history or read_history(spark, name.sql)
    if known and _is_as_known(history, known):
        return UserTable(spark, name, known.detail, history, known.schema)
    try:
        detail = _read_detail(spark, name)
        if is_older and not (known and known.detail.id == detail.id):
            return read_table(spark, name, known)  # the history may lack the commit that has replaced the table
        return UserTable(spark, name, detail, history)
    except PySparkException as error:
        if not (error.getCondition() or "").startswith(_OWNED_BY_PIPELINE):
            raise
        logger.info("Reading the properties of %s, because it has no details: %s", name.shown, short_cause(error))
    table = UserTable(spark, name, _detail_from_properties(spark, name), history)
    return replace(table, known_schema=table.schema)  # this fails unless the table can be read as of a version


def _is_as_known(history: History, known: Known) -> bool:
    """Return whether a history certainly belongs to the known table, and has no commit that could have changed its metadata."""
    if not history.has_exactly(known.commit) or _has_same_file(known.detail, known.commit, known.stamp) is False:
        return False
    return all(each.keeps_metadata for each in history.after(known.commit.version))


def _has_same_file(detail: Detail, commit: Commit, stamp: str) -> bool | None:
    """Return whether a commit's log file still has the recorded hash `stamp`, or None if either hash is unavailable."""
    found = stamp and local_files.commit_stamp(detail.location, commit.version)
    return found == stamp if found else None


def _read_detail(spark: SparkSession, name: TableName) -> Detail:
    """Run `DESCRIBE DETAIL`, and return its result. Fields that only some releases of Delta have get defaults."""
    [row] = connect.describe(spark, f"DESCRIBE DETAIL {name.sql}", _detail_rows)
    return Detail(
        id=row["id"],
        location=row["location"],
        size=row["sizeInBytes"],
        files=row["numFiles"],
        properties=_interpreted(row["properties"]),
        features=row.get("tableFeatures") or [],
        partition_columns=row["partitionColumns"] or [],
        clustering_columns=row.get("clusteringColumns") or [],
        comment=row["description"],
        clusters_automatically=bool(row.get("clusterByAuto")),
    )


def _detail_from_properties(spark: SparkSession, name: TableName) -> Detail:
    """Describe a table that refuses `DESCRIBE DETAIL`. Its ID is unknown, so only its history tells it from a successor."""
    properties = _interpreted((row[0], row[1]) for row in spark.sql(f"SHOW TBLPROPERTIES {name.sql}").collect())
    # The size is unknown too. Assume one that selects the Spark settings for large tables.
    size = BULK_ROWS * BYTES_PER_ROW
    return Detail(
        id=name.sql,
        location="",
        size=size,
        files=1,
        properties=properties,
        features=[],
        partition_columns=[],
        clustering_columns=[],
    )


def _interpreted(properties: Iterable[tuple[str, str]]) -> dict[str, str]:
    """Return only the table properties that Delta or pfspark interprets."""
    return {key: value for key, value in dict(properties).items() if key.startswith(("delta.", "pfspark."))}


def _detail_rows(detail: DataFrame) -> list[dict[str, Any]]:
    """Collect the result of `DESCRIBE DETAIL` as dictionaries, without its two timestamps."""
    return to_records(detail.drop("createdAt", "lastModified"))


def open_table(
    spark: SparkSession, name: TableName, known: Known | None = None, history: History | None = None
) -> UserTable | None:
    """Return the table as `read_table` does, or None if it does not exist. Raise NotDeltaError if it is not a Delta table."""
    return _unless_missing(name, lambda: read_table(spark, name, known, history))


def _unless_missing(name: TableName, read: Callable[[], UserTable]) -> UserTable | None:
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
        if condition.startswith(_OWNED_BY_PIPELINE):
            raise NotDeltaError(
                f"{name.shown} is a streaming table or a materialized view whose versions cannot be read. Replicate the tables "
                "that it reads, and run its pipeline at each site."
            ) from error
        if condition.startswith(_NOT_DELTA) and name.path is None:
            raise _not_delta(name) from error
        if is_missing(error) or condition.startswith(_NOT_DELTA):  # `require_no_files` finds other formats at a path
            return None
        raise


def as_values(rows: DataFrame, declared: StructType, *others: str) -> DataFrame:
    """Select a table's `declared` columns as `c0`, `c1`, ... in their portable types, followed by the expressions `others`."""
    schema = columns.portable(declared)
    values = (
        f"CAST({as_read(column(each.name), declared[each.name])} AS {columns.sql_type(each.dataType)}) AS {name}"
        for name, each in zip(columns.value_names(schema), schema, strict=True)
    )
    return rows.selectExpr(*values, *others)


def as_read(value: str, declared: StructField) -> str:
    """Return SQL for the value of a table's column as it is replicated: with CHAR values padded, and without void fields.

    Spark does not pad CHAR values in every statement.
    """
    has_void_fields = any(isinstance(kind, NullType) for _, kind in columns.nested_fields(declared.dataType))
    has_padding = _CHAR.search(with_lengths := columns.declared_type(declared))
    if not (has_padding or has_void_fields):
        return value
    source = DataType.fromDDL(with_lengths) if has_padding else declared.dataType
    return columns.converted(value, source, columns.portable(StructType([declared]))[0].dataType)


def _not_delta(name: TableName) -> NotDeltaError:
    """Return the error for a name or a path that has data in another format."""
    return NotDeltaError(f"{name.shown} is not a Delta table. Convert it with CONVERT TO DELTA, or copy its rows into one.")
