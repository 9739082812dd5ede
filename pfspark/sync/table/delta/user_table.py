"""A user's Delta table as its log describes it. Outside this package, it is used only through `view.TableView`."""

from __future__ import annotations

import logging
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace
from functools import cached_property
from typing import Self

from pyspark.errors import PySparkException
from pyspark.sql import DataFrame, SparkSession
from pyspark.sql.types import StructType, TimestampType

from pfspark.spark import connect
from pfspark.storage.delta import local_files
from pfspark.storage.failures import short_cause
from pfspark.sync.table.delta.details import (
    APPEND_ONLY,
    BYTES_PER_ROW,
    CHANGE_FEED,
    COLUMN_MAPPING,
    Detail,
    Known,
    detail_from_properties,
    is_constraint,
    read_detail,
    replicated_properties,
)
from pfspark.sync.table.delta.fallbacks import try_read
from pfspark.sync.table.delta.history import RECENT_COMMITS, Commit, History, LoggedCommit, Match, extended, read_history
from pfspark.sync.table.delta.names import OWNED_BY_PIPELINE, TableName, unless_missing
from pfspark.sync.table.delta.projection import Projection
from pfspark.sync.table.rows import columns
from pfspark.sync.table.rows.row_identity import RowIdentity

logger = logging.getLogger(__name__)

_ADJUSTING_COMMITS = 100
"""How many earlier commits are searched for the one to whose time Delta has adjusted that of a commit."""
_COMMITS_TO_MATCH = 3
"""A commit, its predecessor and one that was made meanwhile. On an object store, each takes three requests."""


@dataclass(frozen=True)
class UserTable:
    """A table as of its latest commit when it was opened. `spark` is the session in which the lake was opened."""

    spark: SparkSession
    name: TableName
    detail: Detail
    history: History
    known_schema: StructType | None = None
    """The portable schema, if no statement is needed to find it."""

    @classmethod
    def read(cls, spark: SparkSession, name: TableName, known: Known | None = None, history: History | None = None) -> Self:
        """Open a table that exists, by reading its log but no data file.

        `known` is what an earlier pass has found. If no later commit can have changed that, only the history is read. The caller
        passes that `history` if it has read it lately.
        """
        is_history_given = history is not None
        history = history or read_history(spark, name.sql)
        if known and known.listed == name.listed and _is_as_known(history, known):
            return cls(spark, name, known.detail, history, known.schema)
        try:
            detail = read_detail(spark, name)
            if is_history_given and not (known and known.detail.id == detail.id):
                return cls.read(spark, name, known)  # the history may lack the commit that has replaced the table
            return cls(spark, name, detail, history)._without_local_details()
        except PySparkException as error:
            if not (error.getCondition() or "").startswith(OWNED_BY_PIPELINE):
                raise
            logger.info("Reading the properties of %s, because it has no details: %s", name.shown, short_cause(error))
        table = cls(spark, name, detail_from_properties(spark, name), history)._without_local_details()
        return replace(table, known_schema=table.schema)  # this fails unless the table can be read as of a version

    @classmethod
    def find(
        cls, spark: SparkSession, name: TableName, known: Known | None = None, history: History | None = None
    ) -> Self | None:
        """Return the table as `read` does, or None if it does not exist. Raise NotDeltaError if it is not a Delta table."""
        return unless_missing(name, lambda: cls.read(spark, name, known, history))

    def read_again(self) -> Self:
        """Return the table that has this name now."""
        return self.read(self.spark, self.name)

    def with_columns(self, names: Iterable[str]) -> Self:
        """Return the same version with another list of columns. Nothing that it shows beyond this site's list may be stored."""
        name = self.name.with_columns([each.lower() for each in names])
        return replace(self, name=name, detail=read_detail(self.spark, name), known_schema=None)._without_local_details()

    def _without_local_details(self) -> Self:
        """Return the table with a `detail` that has only the names of its local columns, so that the lake may store it."""
        if self.name.columns is None:
            return self
        local = self.projection.local_names
        properties = replicated_properties(self.detail.properties, self.schema, local)
        constraints = sorted(filter(is_constraint, self.detail.properties.keys() - properties.keys()))
        changes = {"properties": properties, "local_columns": local, "local_constraints": constraints}
        table = replace(self, detail=self.detail.model_copy(update=changes))
        vars(table)["_snapshot"] = self._snapshot  # this saves a second statement
        return table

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
    def has_collations(self) -> bool:
        """Whether it has the table feature for collated strings."""
        return any(each.startswith("collations") for each in self.detail.features)

    @property
    def time_partitions(self) -> list[str]:
        """The partition columns of the type TIMESTAMP, whose stored values may lack a time zone."""
        fields = (columns.field_named(self.projection.all_fields, name) for name in self.detail.partition_columns)
        return [each.name for each in fields if each and isinstance(each.dataType, TimestampType)]

    @property
    def has_identity_column(self) -> bool:
        """Whether the table has, or has had, an identity column."""
        return "identityColumns" in self.detail.features

    @property
    def is_unwritten(self) -> bool:
        """Whether the table was created empty, and has never had rows. False if `history` does not reach back to its creation."""
        commits = self.history.commits
        has_only_creation = all(each.operation == "CREATE TABLE" or not each.changes_rows for each in commits)
        oldest = commits[-1].commit
        return oldest.version == 0 and has_only_creation and not self.detail.files

    @property
    def missing_columns(self) -> list[str]:
        """The listed columns that the table lacks."""
        absent = [each for each in self.name.listed or () if not columns.field_named(self.schema, each)]
        return [each for each in absent if not columns.field_named(self.projection.fields, each)]  # `schema` lacks VOID columns

    def stamp_of(self, commit: Commit) -> str:
        """Return a hash of a commit's log file. With a list it is empty, because that file has values of the local columns."""
        return local_files.commit_stamp(self.detail.location, commit.version) if self.name.columns is None else ""

    def has_same_file(self, commit: Commit, stamp: str) -> bool | None:
        """Return whether a commit's log file still has the recorded hash `stamp`, or None if either hash is unavailable."""
        return _has_same_file(self.detail, commit, stamp)

    def with_history_of(self, commit: Commit) -> Self:
        """Return the table with enough history to decide whether a commit that was recorded earlier is still in its log.

        If the commit does not match at once, more is read, because Delta adjusts a commit's time by those before it.
        """
        table = self.with_history_from(commit.version - 1)
        if table.history.match(commit) is Match.SAME:
            return table
        return table.with_history_from(commit.version - _ADJUSTING_COMMITS)

    def with_history_from(self, version: int) -> Self:
        """Return the table with a `history` that reaches back to a version, as far as the log still has it."""
        if self.history.reaches(version):
            return self
        return replace(self, history=extended(self.spark, self.name.sql, self.history, version))

    def as_of(self, version: int) -> Self:
        """Return the table as if it had been opened when a version in its `history` was the latest."""
        return replace(self, history=self.history.until(version), known_schema=None)

    def declared_rows(self, version: int | None = None) -> DataFrame:
        """Return the rows of a version, by default that of `commit`, in the table's own columns."""
        if version is None:
            return self._snapshot
        return connect.statement(self.spark, f"SELECT * FROM {self.name.sql} VERSION AS OF {version}")

    @cached_property
    def _snapshot(self) -> DataFrame:
        return self.declared_rows(self.commit.version)

    @cached_property
    def projection(self) -> Projection:
        """The replicated columns as of `commit`."""
        return self.name.projection_of(self._snapshot)

    @property
    def schema(self) -> StructType:
        """The portable schema of the replicated columns."""
        return self.known_schema or self.projection.schema

    def identity(self, key: Sequence[str] = ()) -> RowIdentity:
        """Return the expressions for the key and the hash of a row in the `value_names` of `schema`."""
        return RowIdentity(self.schema, key)

    def rows(self) -> DataFrame:
        """Return the rows, in the `value_names` of `schema`."""
        return self.projection.values(self._snapshot)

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
        table = unless_missing(self.name, lambda: self.with_latest_history(_COMMITS_TO_MATCH))
        if table is None or (history := table.with_history_of(self.commit).history).match(self.commit) is Match.OTHER:
            return False
        return history.has_exactly(self.commit) or read_detail(self.spark, self.name).id == self.detail.id

    def sync_to_disk(self) -> None:
        """Flush a local table's latest commits to disk, so that a power failure cannot lose one that the lake has recorded.

        They are flushed oldest first, because a commit is useless without its predecessors.
        """
        newest_first = [each.commit.version for each in self.history.commits[:RECENT_COMMITS]]
        local_files.sync_commits(self.detail.location, newest_first[::-1])

    def has_been_overwritten(self) -> bool:
        """Read the latest history, and return whether a commit has discarded all rows since this table was opened."""
        latest = self.with_latest_history().with_history_from(self.commit.version)
        return any(map(self.is_overwritten_by, latest.history.after(self.commit.version)))

    def is_overwritten_by(self, commit: LoggedCommit) -> bool:
        """Return whether one of the table's commits has discarded all rows.

        If the log leaves that open, it has if the table then had only the commit's new rows. A version that cannot be counted is
        taken for an overwrite, which is safe, because the rows of an overwrite are never added to those of another site's.
        """
        version, is_partitioned = commit.commit.version, bool(self.detail.partition_columns)
        if commit.is_unexplained:
            return self._count_at(version) in (None, commit.new_rows or 0) and self._count_at(version - 1) != 0
        if not commit.replaces_rows(is_partitioned=is_partitioned):
            return False
        if commit.operation == "DELETE":  # some engines, such as Trino, log no predicate
            return not self._count_at(version)
        if commit.new_rows is None or not commit.may_be_partial_overwrite(is_partitioned=is_partitioned):
            return True
        return (self._count_at(version) or 0) <= commit.new_rows

    def _count_at(self, version: int) -> int | None:
        """Return the number of rows in a version, or None if it cannot be read."""
        if version not in self._counts:
            consequence = f"Cannot count the rows in version {version} of {self.name.shown}"
            self._counts[version] = try_read(lambda: self.declared_rows(version).count(), consequence)
        return self._counts[version]

    @cached_property
    def _counts(self) -> dict[int, int | None]:
        """The results of `_count_at`, which several steps of a pass need."""
        return {}

    def with_latest_history(self, count: int = RECENT_COMMITS) -> Self:
        """Return the table as of its latest commit, with `count` commits in its history, but with the `detail` as it was."""
        return replace(self, history=read_history(self.spark, self.name.sql, count), known_schema=None)


def _is_as_known(history: History, known: Known) -> bool:
    """Return whether a history certainly belongs to the known table, and has no commit that could have changed its metadata."""
    if not history.has_exactly(known.commit) or _has_same_file(known.detail, known.commit, known.stamp) is False:
        return False
    return all(each.keeps_metadata for each in history.after(known.commit.version))


def _has_same_file(detail: Detail, commit: Commit, stamp: str) -> bool | None:
    """Return whether a commit's log file still has the recorded hash `stamp`, or None if either hash is unavailable."""
    found = stamp and local_files.commit_stamp(detail.location, commit.version)
    return found == stamp if found else None
