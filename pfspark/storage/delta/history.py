"""The history of a Delta table as Spark reports it, and what each operation does to the table's rows."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from functools import reduce
from typing import Any

from pyspark.sql import DataFrame, SparkSession
from pyspark.sql import functions as F

from pfspark.spark import connect
from pfspark.spark.data.conversion import to_records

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


def is_maintenance(commit: Commit) -> bool:
    """Return whether a commit leaves the rows unchanged."""
    return commit["operation"] in MAINTENANCE_OPERATIONS


def overwrites(commit: Commit) -> bool:
    """Return whether a commit is a write in overwrite mode."""
    return dict(commit["operationParameters"] or ()).get("mode") == "Overwrite"


def is_append_only(commit: Commit) -> bool:
    """Return whether a commit neither removes nor repeats rows."""
    return commit["operation"] in APPEND_OPERATIONS and not overwrites(commit)


def last_commits(spark: SparkSession, identifier: Callable[[str], str], names: Sequence[str], count: int) -> Sequence[Commit]:
    """Return the last `count` commits of each table, with the table's `name`. `identifier` returns its quoted SQL name."""

    def read(*histories: DataFrame) -> Sequence[Commit]:
        named = (
            history.select(F.lit(name).alias("name"), "version", "operation", "operationParameters")
            for name, history in zip(names, histories, strict=True)
        )
        return to_records(reduce(lambda left, right: left.union(right), named))

    return connect.describe_all(spark, [f"DESCRIBE HISTORY {identifier(name)} LIMIT {count}" for name in names], read)
