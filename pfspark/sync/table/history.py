"""Read the commits of a user's Delta table, and recognize a commit that an earlier pass has seen."""

from __future__ import annotations

import json
from collections.abc import Sequence
from dataclasses import dataclass
from typing import NamedTuple

from pydantic import BaseModel
from pyspark.sql import SparkSession
from pyspark.sql import functions as F

from pfspark.spark.data.conversion import to_records
from pfspark.storage.delta.history import MAINTENANCE_OPERATIONS

MARKER_PREFIX = "pfspark-sync-"
_MARKER = rf"({MARKER_PREFIX}[0-9a-f]+-\d+)"
_KEEP_ROWS = {*MAINTENANCE_OPERATIONS, "ADD COLUMNS"}
_BYPASS_FEED = ("REPLACE", "RENAME", "DROP COLUMNS", "CLONE")
"""Parts of the names of operations that can change values which the change feed does not list."""
_RECENT_COMMITS = 8
"""How much of the history is read at first. Most passes need no more."""
_ADJUSTED_MICROS = 1_000_000
"""Delta makes the times of a history increase, so a commit's time can vary a little with the part that is read."""


class Commit(BaseModel, frozen=True):
    """A version of a Delta table. Its time in microseconds tells it from one of a restored copy of the table's files."""

    version: int
    micros: int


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
class History:
    """The latest commits of a table, newest first. It `is_whole` if the log has no earlier ones."""

    commits: Sequence[LoggedCommit]
    is_whole: bool

    @property
    def latest(self) -> Commit:
        """The newest commit."""
        return self.commits[0].commit

    def reaches(self, version: int) -> bool:
        """Return whether it has every commit from a version on that the log still has."""
        return self.is_whole or self.commits[-1].commit.version <= max(version, 0)

    def after(self, version: int) -> list[LoggedCommit]:
        """Return the commits that follow a version, newest first."""
        return [each for each in self.commits if each.commit.version > version]

    def has_commit(self, commit: Commit) -> bool:
        """Return whether it has a commit with this version and time."""
        return any(each.commit == commit for each in self.commits)

    def has_other_commit(self, commit: Commit) -> bool:
        """Return whether it has that version with another time."""
        return any(
            each.commit.version == commit.version and abs(each.commit.micros - commit.micros) > _ADJUSTED_MICROS
            for each in self.commits
        )

    def may_have_had(self, commit: Commit) -> bool:
        """Return whether it has a commit, or the log no longer reaches back to it."""
        return self.has_commit(commit) or self.commits[-1].commit.version > commit.version


def read_history(spark: SparkSession, table: str, count: int = _RECENT_COMMITS) -> History:
    """Return the latest commits of the table with this SQL name."""
    parameters = F.col("operationParameters")
    # A user who replaces the table may repeat its properties, and with them the marker of its creation.
    may_mark = (F.col("version") == 0) | (F.col("operation") == "MERGE")
    marked = F.concat_ws(" ", "userMetadata", F.when(may_mark, F.map_values(parameters)))
    former_name = F.try_element_at(parameters, F.lit("oldColumnPath"))
    rows = spark.sql(f"DESCRIBE HISTORY {table} LIMIT {count}").select(
        "version",
        F.unix_micros("timestamp").alias("micros"),
        "operation",
        F.regexp_extract(marked, _MARKER, 1).alias("marker"),
        F.when(F.col("operation") == "DROP COLUMNS", F.try_element_at(parameters, F.lit("columns")))
        .when(F.col("operation") == "RENAME COLUMN", F.to_json(F.array_compact(F.array(former_name))))
        .alias("dropped"),
    )
    commits = [
        LoggedCommit(
            Commit(version=row["version"], micros=row["micros"]), row["operation"] or "", row["marker"] or None,
            json.loads(row["dropped"] or "[]"),
        )
        for row in sorted(to_records(rows), key=lambda row: -row["version"])
    ]  # fmt: skip
    return History(commits, is_whole=len(commits) < count)


def extended(spark: SparkSession, table: str, history: History, version: int) -> History:
    """Return a history with the same latest commit that `reaches` a version."""
    latest = history.latest.version
    count = max(latest - max(version, 0) + 1, 2 * len(history.commits))
    while not history.reaches(version):
        read = read_history(spark, table, count)
        history = History([each for each in read.commits if each.commit.version <= latest] or history.commits, read.is_whole)
        count *= 2  # concurrent commits have displaced the oldest ones
    return history
