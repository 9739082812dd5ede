"""Read what only the files of a user's Delta log contain. Spark reads them, so this also works through Spark Connect.

A catalog may keep these files to itself, as Unity Catalog does for a managed table. The functions then return nothing. The
refusal is remembered for the session, so that later passes do not try again.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Mapping, Sequence
from typing import Any
from weakref import WeakKeyDictionary

from pyspark.sql import Column, DataFrame, DataFrameReader, SparkSession
from pyspark.sql import functions as F

from pfspark.spark.data.conversion import to_records
from pfspark.spark.runtime.requirements import STRICT_READ
from pfspark.sync.table.delta.fallbacks import try_read
from pfspark.sync.table.delta.names import EXACT_PATHS
from pfspark.sync.table.delta.user_table import UserTable

GENERATION_EXPRESSION = "delta.generationExpression"
IDENTITY_START, IDENTITY_STEP = "delta.identity.start", "delta.identity.step"
IDENTITY_ACCEPTS_VALUES = "delta.identity.allowExplicitInsert"
_METADATA = "struct<schemaString:string>"
_COMMITS_AND_CHECKPOINTS = "[0-9]" * 20 + "{.json,.checkpoint.*.json}"
"""Leaves out compacted logs, which stay after their commits have expired, and may then have an outdated schema."""
_HIDDEN: WeakKeyDictionary[SparkSession, dict[str, bool]] = WeakKeyDictionary()
"""For each session, whether it is refused the files of a table, by the table's SQL name."""


def column_metadata(table: UserTable) -> dict[str, Mapping[str, Any]] | None:
    """Return the metadata of each column by its name, or None if the log cannot be read.

    Spark removes the metadata of generated and identity columns from the schema of a DataFrame.
    """
    schema = logged_schema(table)
    return None if schema is None else {each["name"]: each.get("metadata") or {} for each in schema["fields"]}


def logged_schema(table: UserTable) -> dict[str, Any] | None:
    """Return the table's schema as its log has it, in JSON, or None if the log cannot be read."""

    def log_files(kind: str, pattern: str) -> DataFrame:
        reader = file_reader(table).schema(f"metaData {_METADATA}").option("pathGlobFilter", pattern)
        return reader.format(kind).load(path_in_log(table, ""))

    # Cheapest first. The `.crc` file is optional, and the commit that has set the schema may survive only in a checkpoint.
    sources: list[Callable[[], str | None]] = [
        lambda: _schema_in_checksum_file(table),
        lambda: _latest_schema(log_files("json", _COMMITS_AND_CHECKPOINTS), table.commit.version),
        lambda: _latest_schema(log_files("parquet", "[0-9]*.checkpoint*.parquet"), table.commit.version),
    ]
    return next((json.loads(schema) for each in sources if (schema := attempt(table, each))), None)


def _schema_in_checksum_file(table: UserTable) -> str | None:
    """Return the schema's JSON from the `.crc` file of the table's latest commit.

    Spark writes this small file with each commit. Other engines do not.
    """
    rows = file_reader(table).schema(f"metadata {_METADATA}").json(path_in_log(table, f"{table.commit.version:020}.crc"))
    return next((row["schemaString"] for row in to_records(rows.select("metadata.schemaString"))), None)


def _latest_schema(actions: DataFrame, version: int) -> str | None:
    """Return the JSON of the newest schema in some log actions up to a table version, or None if they have none."""
    rows = actions.select("metaData.schemaString", version_of_file().alias("version")).where(
        f"schemaString is not null and version <= {version}"
    )
    [row] = to_records(rows.agg(F.max_by("schemaString", "version").alias("schema")))
    return str(row["schema"]) if row["schema"] else None


def logged_times(table: UserTable, versions: Sequence[int]) -> dict[int, int]:
    """Return, by version, the time in microseconds that each commit's file states. It is empty if the files cannot be read.

    That time comes from the clock of the committing process, and Delta does not adjust it as it does those of a history.
    """

    def read() -> dict[int, int]:
        paths = [path_in_log(table, f"{each:020}.json") for each in versions]
        actions = file_reader(table).schema("commitInfo struct<timestamp:bigint>").json(paths)
        rows = to_records(actions.select(version_of_file().alias("version"), "commitInfo.timestamp").dropna())
        return {row["version"]: row["timestamp"] * 1000 for row in rows}

    return attempt(table, read) or {}


def version_of_file() -> Column:
    """Return the version in the name of the log file from which a row is read."""
    return F.substring("_metadata.file_name", 1, 20).try_cast("bigint")


def file_reader(table: UserTable) -> DataFrameReader:
    """Return a reader that takes each path as it is, and fails for a missing or corrupt file."""
    return table.spark.read.options(**STRICT_READ, **EXACT_PATHS)


def path_in_log(table: UserTable, name: str) -> str:
    """Return the path of a file in the table's log directory."""
    return f"{table.detail.location}/_delta_log/{name}"


def attempt[T](table: UserTable, read: Callable[[], T]) -> T | None:
    """Call `read`, which reads files of the table by name, and return its result, or None if it fails.

    After a failure, this checks whether the session may read the table's files at all. If not, later calls return None at once.
    """
    if _HIDDEN.get(table.spark, {}).get(table.name.sql):
        return None
    if (result := try_read(read, f"Cannot read the files of {table.name.shown} by name")) is None:
        are_hidden(table)  # this remembers the answer in `_HIDDEN`
    return result


def are_hidden(table: UserTable) -> bool:
    """Return whether the session may not read the table's files by name. The first call tries the file of the latest commit."""

    def open_commit() -> bool:
        return file_reader(table).schema("unused int").json(path_in_log(table, f"{table.commit.version:020}.json")).isEmpty()

    known, name = _HIDDEN.setdefault(table.spark, {}), table.name.sql
    if name not in known:
        known[name] = try_read(open_commit, f"The files of {table.name.shown} are hidden") is None
    return known[name]
