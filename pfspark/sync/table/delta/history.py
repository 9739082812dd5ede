"""Read the commits of a user's Delta table, and recognize a commit that an earlier pass has seen.

A commit of a pass is told from those of users by its marker, which starts with `MARKER_PREFIX`.
"""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from concurrent.futures import Executor
from dataclasses import dataclass
from enum import Enum, auto
from functools import reduce
from itertools import pairwise
from typing import Any, NamedTuple

from pydantic import BaseModel
from pyspark.sql import DataFrame, SparkSession

from pfspark.spark import connect
from pfspark.spark.data.conversion import to_records
from pfspark.storage.delta.history import MAINTENANCE_OPERATIONS
from pfspark.storage.delta.quoting import literal

MARKER_PREFIX = "pfspark-sync-"
_MARKER = rf"({MARKER_PREFIX}[0-9a-f]+-\d+(?:-g[0-9a-f]+)?)"
_NOTE = rf"{_MARKER}\[([^\]]*)\]"
_KEEP_ROWS = {*MAINTENANCE_OPERATIONS, "ADD COLUMNS"}
_ONLY_WRITE_ROWS = {"WRITE", "MERGE", "UPDATE", "DELETE", "TRUNCATE", "STREAMING UPDATE", "COPY INTO"}
_BYPASS_FEED = ("REPLACE", "RENAME", "DROP COLUMNS", "CLONE", "RESTORE")
"""Parts of the names of operations that can change values which the change feed does not list."""
_IS_DYNAMIC, _IS_SAVE_AS_TABLE = "isDynamicPartitionOverwrite", "isV1SaveAsTableOverwrite"
_PARAMETERS = ("mode", "outputMode", "columns", "oldColumnPath", "version", "auto", _IS_DYNAMIC, _IS_SAVE_AS_TABLE)
_CHANGED_ROWS = (
    ("numTargetRowsInserted", "numTargetRowsUpdated", "numTargetRowsDeleted"), ("numUpdatedRows",), ("numDeletedRows",),
    ("numOutputRows",), ("num_target_rows_inserted", "num_target_rows_updated", "num_target_rows_deleted"), ("num_updated_rows",),
    ("num_deleted_rows",), ("num_added_rows",),
)  # fmt: skip
"""The metrics of Spark and of delta-rs whose sum is the number of changed rows. The first group that a commit has applies."""
RECENT_COMMITS = 8
"""How much of the history is read at first. Most passes need no more."""
_ADJUSTMENT_MICROS = 1_000
"""Delta makes the times of a history increase: a commit that is no later than its predecessor gets that one's time, plus this."""
_IMPRECISE_MICROS = 1_000_000
"""How far the time of a commit can move if its file is copied to storage that has whole seconds."""


class Commit(BaseModel, frozen=True):
    """A version of a Delta table, with what tells it from the same version of another log.

    Attributes:
        micros: Its time, which is usually that of its file and so changes if the files are copied.
        digest: A hash of its operation and its metrics. It is empty if an earlier release has recorded the commit.
    """

    version: int
    micros: int
    digest: str = ""

    def has_other_content(self, other: Commit) -> bool:
        """Return whether the digests show that these are different commits."""
        return bool(self.digest and other.digest) and self.digest != other.digest


class LoggedCommit(NamedTuple):
    """An entry of a table's history. `marker` is set if a sync made the commit.

    Attributes:
        parameters: A few of its `operationParameters`.
        changed_rows: About how many rows it has inserted, updated or deleted, if its metrics say so.
        copied_rows: How many other rows it has written again, if its metrics say so.
        merged_rows: How many rows it has inserted, if it is a MERGE whose metrics say so, and `merged_deletions` deleted.
        is_partial: Whether a condition has limited it to some rows.
        new_rows: How many rows it has written, other than copies of earlier ones, if its metrics say so.
        is_blind_append: Whether Delta has logged that it has neither read nor removed a file.
        note: The text in brackets that follows its marker, if any. See `state.commit_notes`.
        engine: The program and the release that have made it, if the log says so.
    """

    commit: Commit
    operation: str
    marker: str | None
    parameters: Mapping[str, str]
    changed_rows: int | None = None
    copied_rows: int | None = None
    merged_rows: int | None = None
    is_partial: bool = False
    new_rows: int | None = None
    is_blind_append: bool = False
    note: str = ""
    engine: str = ""
    merged_deletions: int | None = None

    @property
    def is_unexplained(self) -> bool:
        """Whether the commit may have removed rows by an operation that pfspark does not know, such as a platform's own."""
        return not (self._has_known_operation or self.is_blind_append)

    @property
    def _has_known_operation(self) -> bool:
        """Whether pfspark knows what the commit's operation does to rows. The first commit can only add rows."""
        is_listed = self.operation in _KEEP_ROWS or self.operation in _ONLY_WRITE_ROWS
        return is_listed or self.commit.version == 0 or any(each in self.operation for each in _BYPASS_FEED)

    @property
    def changes_rows(self) -> bool:
        """Whether the commit may have changed rows: it is neither maintenance nor the addition of columns."""
        return self.operation not in _KEEP_ROWS

    @property
    def only_adds_rows(self) -> bool:
        """Whether the commit has certainly left all earlier rows as they were. It need not have added any."""
        is_append = "Append" in (self.parameters.get("mode"), self.parameters.get("outputMode"))
        if self.operation == "COPY INTO" or (self.operation in ("WRITE", "STREAMING UPDATE") and is_append):
            return True
        if not self._has_known_operation:
            return self.is_blind_append
        only_inserts = self.merged_rows is not None and self.merged_rows == self.changed_rows
        return only_inserts or not self.changes_rows or self.commit.version == 0

    @property
    def may_remove_keys(self) -> bool:
        """Whether the commit may have deleted rows or changed their keys. The updates of a sync keep the keys."""
        return not (self.only_adds_rows or (self.marker and self.merged_deletions == 0))

    @property
    def counts_changed_rows(self) -> bool:
        """Whether `changed_rows` includes the removed rows. A 0 is not trusted, because some writers log it for whole files."""
        return self.operation in ("DELETE", "UPDATE", "MERGE") and bool(self.changed_rows)

    @property
    def is_repair(self) -> bool:
        """Whether the commit has removed missing files from the log, as `FSCK REPAIR TABLE` and the `repair` of delta-rs do."""
        return self.operation.startswith("FSCK")

    @property
    def replaces_table(self) -> bool:
        """Whether the commit has replaced the table's definition as well as its rows, as `CREATE OR REPLACE` does."""
        return "REPLACE TABLE" in self.operation or self.operation == "CLONE"

    def replaces_rows(self, *, is_partitioned: bool) -> bool:
        """Return whether the log says that the commit has discarded all rows. `UserTable.is_overwritten_by` verifies that.

        A dynamic overwrite keeps rows only if the table has partitions. A CREATE OR REPLACE keeps rows only if it comes from
        `saveAsTable`, whose overwrites Delta logs under that name even if they are limited to one partition.
        """
        is_limited = self.is_partial or (is_partitioned and self.parameters.get(_IS_DYNAMIC) == "true")
        if self.replaces_table:
            return not (is_limited and self.parameters.get(_IS_SAVE_AS_TABLE) == "true")
        is_overwrite = self.parameters.get("mode") == "Overwrite" or self.parameters.get("outputMode") == "Complete"
        return self.operation in ("TRUNCATE", "RESTORE") or ((is_overwrite or self.operation == "DELETE") and not is_limited)

    def may_be_partial_overwrite(self, *, is_partitioned: bool) -> bool:
        """Return whether a commit that is logged as an overwrite of all rows may really have replaced only some.

        Delta logs that an overwrite is dynamic only from release 4.1, and that it comes from `saveAsTable` only from 4.2.
        """
        is_logged = _IS_DYNAMIC in self.parameters or _IS_SAVE_AS_TABLE in self.parameters
        is_ambiguous = "REPLACE TABLE" in self.operation or (is_partitioned and self.operation == "WRITE")
        return is_ambiguous and not is_logged

    @property
    def keeps_metadata(self) -> bool:
        """Whether the commit has certainly left the table's columns and properties as they were."""
        return self.operation in ("OPTIMIZE", "VACUUM START", "VACUUM END")

    @property
    def shows_other_writer(self) -> bool:
        """Whether someone other than a sync has made the commit, to write rows or maintain files. Auto compaction does not count.

        The statements that define a table do not count, because those of a sync have no marker either.
        """
        is_maintenance = (self.keeps_metadata or self.operation == "REORG") and self.parameters.get("auto") != "true"
        return not self.marker and (is_maintenance or (self.changes_rows and self.operation != "CREATE TABLE"))

    @property
    def may_change_layout(self) -> bool:
        """Whether the commit may have changed the table's definition: it is not OPTIMIZE, VACUUM or a plain write of rows.

        A write with `overwriteSchema` is logged like any other overwrite of the whole table.
        """
        is_overwrite = self.parameters.get("mode") == "Overwrite" and not (self.is_partial or self.marker)
        return is_overwrite or not (self.keeps_metadata or self.operation in _ONLY_WRITE_ROWS)

    @property
    def bypasses_feed(self) -> bool:
        """Whether the change feed may lack some of the commit's changes."""
        return self.is_unexplained or any(each in self.operation for each in _BYPASS_FEED)

    @property
    def dropped_columns(self) -> list[str]:
        """The names of the columns that the commit has dropped, or the former name of the one that it has renamed."""
        if self.operation == "DROP COLUMNS":
            return [*json.loads(self.parameters.get("columns", "[]"))]
        return [self.parameters["oldColumnPath"]] if "oldColumnPath" in self.parameters else []


class Match(Enum):
    """Whether a history has a commit that an earlier pass has seen."""

    SAME = auto()
    OTHER = auto()
    """It has another commit of that version, or ends before it. The table's files were replaced."""
    UNKNOWN = auto()
    """The log no longer reaches back to that version, or its time has moved a little."""


@dataclass(frozen=True)
class History:
    """The latest commits of a table, newest first. It `is_whole` if the log has no earlier ones."""

    commits: Sequence[LoggedCommit]
    is_whole: bool

    @property
    def latest(self) -> Commit:
        """The newest commit."""
        return self.commits[0].commit

    @property
    def adjusted_versions(self) -> set[int]:
        """The versions whose time Delta may have moved forward, because it is at most 1 ms after that of the previous commit."""
        pairs = pairwise(each.commit for each in self.commits)
        return {later.version for later, earlier in pairs if later.micros - earlier.micros <= _ADJUSTMENT_MICROS}

    def reaches(self, version: int) -> bool:
        """Return whether this history goes back to `version`, or else to the oldest commit in the log."""
        return self.is_whole or self.commits[-1].commit.version <= max(version, 0)

    def after(self, version: int) -> list[LoggedCommit]:
        """Return the commits that follow a version, newest first."""
        return [each for each in self.commits if each.commit.version > version]

    def until(self, version: int) -> History:
        """Return the history as it was when a version was the latest. It must reach back to that."""
        return History([each for each in self.commits if each.commit.version <= version], self.is_whole)

    def at(self, version: int) -> Commit | None:
        """Return the commit of a version, or None if the history does not have it."""
        return next((each.commit for each in self.commits if each.commit.version == version), None)

    def has_exactly(self, commit: Commit) -> bool:
        """Return whether the history has this commit with the same version, time and content.

        This is stricter than `match`, which tolerates a shifted time and so could accept the commit of a recreated table.
        """
        found = self.at(commit.version)
        return found is not None and found.micros == commit.micros and not found.has_other_content(commit)

    def marked(self, marker: str | None) -> LoggedCommit | None:
        """Return the commit that has this `marker`, or None if there is no such commit or `marker` is None."""
        return next((each for each in self.commits if marker and each.marker == marker), None)

    def match(self, commit: Commit) -> Match:
        """Compare a recorded commit with the history's commit of that version, and return SAME, OTHER or UNKNOWN.

        The history must include the preceding version if the log still has it. Different digests mean OTHER. Otherwise the
        timestamps decide. These can differ between two reads of the same commit: if it is not newer than its predecessor, Delta
        shows it with the predecessor's timestamp plus 1 ms.

        The result is UNKNOWN if the history no longer has the version, if the recorded timestamp may have been moved in that way,
        or if the two differ only by the precision of the storage.
        """
        found, previous = self.at(commit.version), self.at(commit.version - 1)
        if found is None:
            return Match.OTHER if self.latest.version < commit.version else Match.UNKNOWN
        if found.has_other_content(commit):
            return Match.OTHER
        # Delta may have moved the timestamp forward in this read, which explains one that is greater than the recorded one.
        is_adjusted = previous is not None and found.micros - previous.micros <= _ADJUSTMENT_MICROS
        if found.micros == commit.micros or (found.micros > commit.micros and is_adjusted):
            return Match.SAME
        # A smaller one proves nothing: the recorded one may have been moved forward because of a commit that is no longer read.
        was_adjusted = found.micros < commit.micros and (is_adjusted or (previous is None and commit.version > 0))
        return Match.UNKNOWN if was_adjusted or abs(found.micros - commit.micros) <= _IMPRECISE_MICROS else Match.OTHER


def read_history(spark: SparkSession, table: str, count: int = RECENT_COMMITS) -> History:
    """Return the latest commits of the table with this SQL name."""
    return read_histories(spark, [table], count)[table]


def read_histories(
    spark: SparkSession, tables: Sequence[str], count: int = RECENT_COMMITS, pool: Executor | None = None
) -> dict[str, History]:
    """Return the latest commits of several tables by their SQL names, with one query. It fails if any table cannot be read.

    `pool` is as in `connect.describe_all`.
    """

    def collect(*histories: DataFrame) -> list[dict[str, Any]]:
        numbered = (each.selectExpr("*", f"{position} AS position") for position, each in enumerate(histories))
        return to_records(_summarized(reduce(lambda left, right: left.union(right), numbered)))

    rows = connect.describe_all(spark, [f"DESCRIBE HISTORY {each} LIMIT {count}" for each in tables], collect, pool)
    return {name: _parsed([row for row in rows if row["position"] == position], count) for position, name in enumerate(tables)}


def _parsed(rows: Sequence[Mapping[str, Any]], count: int) -> History:
    """Build a `History` from one table's `_summarized` rows. Fewer than the requested `count` mean that it is whole."""
    commits = [
        LoggedCommit(
            commit=Commit(version=row["version"], micros=row["micros"], digest=row["digest"]),
            operation=row["operation"] or "",
            marker=row["marker"] or None,
            parameters={name: value for name in _PARAMETERS if (value := row[f"{name}_parameter"])},
            changed_rows=row["changed_rows"],
            copied_rows=row["copied_rows"],
            merged_rows=row["merged_rows"],
            is_partial=row["is_partial"],
            new_rows=row["new_rows"],
            is_blind_append=row["is_blind_append"],
            note=row["note"],
            engine=row["engine"],
            merged_deletions=row["merged_deletions"],
        )
        for row in sorted(rows, key=lambda row: -row["version"])
    ]
    return History(commits, is_whole=len(commits) < count)


def _summarized(history: DataFrame) -> DataFrame:
    """Reduce results of `DESCRIBE HISTORY` to the fields of `LoggedCommit`, and the `position` that identifies each table."""

    def metric(name: str) -> str:
        return f"try_cast(try_element_at(operationMetrics, '{name}') AS BIGINT)"

    # A marker is in `userMetadata`, or in the parameters of a MERGE or of the table's creation. Other parameters are ignored,
    # because a user who replaces the table may repeat its properties, and with them the marker of its creation.
    marked = "concat_ws(' ', userMetadata, IF(version = 0 OR operation = 'MERGE', map_values(operationParameters), NULL))"
    changed = (" + ".join(map(metric, names)) for names in _CHANGED_ROWS)
    copied = f"coalesce({metric('numCopiedRows')}, 0)"
    # The parameters stay out of the digest, because releases of Delta format them differently.
    content = "coalesce(operation, ''), readVersion, userMetadata, sort_array(map_entries(operationMetrics))"
    return history.selectExpr(
        "position",
        "version",
        "unix_micros(timestamp) AS micros",
        f"hex(xxhash64({content})) AS digest",
        "operation",
        f"{_is_partial()} AS is_partial",
        f"regexp_extract({marked}, {literal(_MARKER)}, 1) AS marker",
        f"regexp_extract({marked}, {literal(_NOTE)}, 2) AS note",
        f"coalesce({', '.join(changed)}) AS changed_rows",
        f"{metric('numTargetRowsCopied')} AS copied_rows",
        f"coalesce({metric('numTargetRowsInserted')}, {metric('num_target_rows_inserted')}) AS merged_rows",
        f"coalesce({metric('numTargetRowsDeleted')}, {metric('num_target_rows_deleted')}) AS merged_deletions",
        f"coalesce({metric('numOutputRows')} - {copied}, {metric('num_added_rows')}) AS new_rows",
        "coalesce(isBlindAppend, false) AS is_blind_append",
        "coalesce(engineInfo, '') AS engine",
        *(f"try_element_at(operationParameters, '{name}') AS {name}_parameter" for name in _PARAMETERS),
    )


def _is_partial() -> str:
    """Return SQL for whether a predicate has limited a commit to some rows. The predicate can be long, so it is not fetched."""
    has_predicate = """try_element_at(operationParameters, 'predicate') NOT IN ('[]', '["true"]', 'true')"""
    replaces_matches = "exists(map_keys(operationParameters), name -> name RLIKE '^replace(On|Using)')"
    return f"coalesce({has_predicate} OR {replaces_matches}, false)"


def extended(spark: SparkSession, table: str, history: History, version: int) -> History:
    """Read more of a table's history, until it goes back to `version` or to the start of the log.

    Commits that were made since `history` was read are left out, so the latest version stays the same.
    """
    latest = history.latest.version
    count = max(latest - max(version, 0) + 1, 2 * len(history.commits))
    while not history.reaches(version):
        read = read_history(spark, table, count)
        history = History([each for each in read.commits if each.commit.version <= latest] or history.commits, read.is_whole)
        count *= 2  # concurrent commits have displaced the oldest ones
    return history
