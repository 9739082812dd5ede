"""The history of a Delta table as Spark reports it, and what each operation does to the table's rows."""

from __future__ import annotations

import logging
from collections.abc import Callable, Mapping, Sequence
from functools import partial, reduce
from typing import Any

from pyspark.errors import PySparkException
from pyspark.sql import DataFrame, SparkSession
from pyspark.sql import functions as F

from pfspark.spark import connect
from pfspark.spark.data.conversion import to_records
from pfspark.spark.jobs.threads import inheriting_thread_pool

logger = logging.getLogger(__name__)

Commit = Mapping[str, Any]
"""A commit's `version`, `operation` and `operationParameters`."""

MAINTENANCE_OPERATIONS = (
    "OPTIMIZE", "OPTIMIZE CHECKPOINT", "REORG", "REORG TABLE UPGRADE UNIFORM", "VACUUM START", "VACUUM END", "COMPUTE STATS",
    "SET TBLPROPERTIES", "UNSET TBLPROPERTIES", "CHANGE COLUMN", "CHANGE COLUMNS", "CLUSTER BY", "ADD CONSTRAINT",
    "DROP CONSTRAINT", "UPGRADE PROTOCOL", "DROP FEATURE", "ROW TRACKING BACKFILL", "ROW TRACKING UNBACKFILL",
    "DOMAIN METADATA CLEANUP",
)  # fmt: skip
"""Delta operations that do not change a table's rows. Databricks runs several of them on managed tables by itself."""
APPEND_OPERATIONS = {*MAINTENANCE_OPERATIONS, "WRITE", "STREAMING UPDATE", "ADD COLUMNS", "CREATE TABLE"}
"""Delta operations that neither remove nor repeat rows, except for a WRITE in overwrite mode."""
THREADS = 4


def is_maintenance(commit: Commit) -> bool:
    """Return whether a commit leaves the rows unchanged."""
    return commit["operation"] in MAINTENANCE_OPERATIONS


def overwrites(commit: Commit) -> bool:
    """Return whether a commit is a write in overwrite mode."""
    return dict(commit["operationParameters"] or ()).get("mode") == "Overwrite"


def is_append_only(commit: Commit) -> bool:
    """Return whether a commit neither removes nor repeats rows."""
    return commit["operation"] in APPEND_OPERATIONS and not overwrites(commit)


class HistoryReader:
    """Runs `DESCRIBE HISTORY`. Through Spark Connect, the statements are subplans of one query if the server accepts that."""

    def __init__(self, identifier: Callable[[str], str]) -> None:
        """`identifier` returns the quoted SQL name of a table."""
        self._identifier = identifier
        self._accepts_subplans = True

    def last_commits(self, spark: SparkSession, names: Sequence[str], count: int) -> list[Commit]:
        """Return the last `count` commits of each table, with the table's `name`."""
        if not (self._accepts_subplans and connect.saves_requests(spark)):
            return self._in_separate_queries(spark, names, count)
        try:
            histories = (self._history(partial(connect.statement, spark), name, count) for name in names)
            return [*to_records(reduce(lambda left, right: left.union(right), histories))]
        except PySparkException as error:
            commits = self._in_separate_queries(spark, names, count)  # raises if a table is the cause
            logger.info("Reading each history with plain SQL, because the server refuses the statement as a subplan: %r", error)
            self._accepts_subplans = False
            return commits

    def _in_separate_queries(self, spark: SparkSession, names: Sequence[str], count: int) -> list[Commit]:
        def read(name: str) -> Sequence[Commit]:
            return to_records(self._history(spark.sql, name, count))

        if len(names) == 1:
            return [*read(names[0])]
        with inheriting_thread_pool(spark, THREADS) as threads:
            return [commit for commits in threads.map(read, names) for commit in commits]

    def _history(self, sql: Callable[[str], DataFrame], name: str, count: int) -> DataFrame:
        history = sql(f"DESCRIBE HISTORY {self._identifier(name)} LIMIT {count}")
        return history.select(F.lit(name).alias("name"), "version", "operation", "operationParameters")
