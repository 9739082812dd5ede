"""Read what only the files of a user's Delta log contain. Spark reads them, so this also works through Spark Connect.

A catalog may keep these files to itself. Each function then logs the cause and returns nothing.
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Mapping
from typing import Any, TypeVar

from pyspark.sql import Column, DataFrame
from pyspark.sql import functions as F

from pfspark.spark.data.conversion import to_records
from pfspark.spark.runtime.requirements import STRICT_READ
from pfspark.sync.table.fallbacks import try_read
from pfspark.sync.table.user_table import UserTable

T = TypeVar("T")
GENERATION_EXPRESSION = "delta.generationExpression"
IDENTITY_START, IDENTITY_STEP = "delta.identity.start", "delta.identity.step"
_METADATA = "struct<schemaString:string>"


def column_metadata(table: UserTable) -> dict[str, Mapping[str, Any]]:
    """Return the metadata of each column by its name. Spark hides that of generated and identity columns from a DataFrame."""
    if (schema := logged_schema(table)) is None:
        return {each.name: each.metadata for each in table.declared_schema}
    return {each["name"]: each.get("metadata") or {} for each in schema["fields"]}


def logged_schema(table: UserTable) -> dict[str, Any] | None:
    """Return the table's schema as its log has it, in JSON, or None if the log cannot be read."""
    reader = table.spark.read.options(**STRICT_READ).schema(f"metaData {_METADATA}")
    sources: list[Callable[[], str | None]] = [
        lambda: _schema_in_checksum_file(table),
        lambda: _latest_schema(reader.json(path_in_log(table, "[0-9]*.json")), table.commit.version),
        lambda: _latest_schema(reader.parquet(path_in_log(table, "[0-9]*.checkpoint*.parquet")), table.commit.version),
    ]
    return next((json.loads(schema) for each in sources if (schema := attempt(table, each))), None)


def _schema_in_checksum_file(table: UserTable) -> str | None:
    """Spark writes this small file with each commit. Other engines do not."""
    rows = table.spark.read.schema(f"metadata {_METADATA}").json(path_in_log(table, f"{table.commit.version:020}.crc"))
    return next((row["schemaString"] for row in to_records(rows.select("metadata.schemaString"))), None)


def _latest_schema(actions: DataFrame, version: int) -> str | None:
    rows = actions.select("metaData.schemaString", version_of_file().alias("version")).where(
        f"schemaString is not null and version <= {version}"
    )
    [row] = to_records(rows.agg(F.max_by("schemaString", "version").alias("schema")))
    return str(row["schema"]) if row["schema"] else None


def version_of_file() -> Column:
    """Return the version in the name of the log file from which a row is read."""
    return F.substring("_metadata.file_name", 1, 20).try_cast("bigint")


def escaped(path: str) -> str:
    """Return the pattern that matches only this path. Spark takes every path for a pattern."""
    return re.sub(r"[*?\[\]{}\\]", r"\\\g<0>", path)


def path_in_log(table: UserTable, pattern: str) -> str:
    """Return the pattern for some files in the table's log directory."""
    return f"{escaped(table.detail.location)}/_delta_log/{pattern}"


def attempt(table: UserTable, read: Callable[[], T]) -> T | None:
    """Return the result of a function that reads files of the table by name, or log why it has failed and return None."""
    return try_read(read, f"Cannot read the files of {table.name.shown} by name")
