"""What `DESCRIBE DETAIL` says about a user's table, and the table properties that a sync interprets."""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable, Mapping
from typing import Any, NamedTuple

from pydantic import BaseModel
from pyspark.sql import DataFrame, SparkSession
from pyspark.sql.types import StructType

from pfspark.spark import connect
from pfspark.spark.data.conversion import to_records
from pfspark.spark.runtime.tuning import BULK_ROWS
from pfspark.sync.table.delta import expressions
from pfspark.sync.table.delta.history import Commit
from pfspark.sync.table.delta.names import ColumnList, TableName
from pfspark.sync.table.rows import columns

APPEND_ONLY = "delta.appendOnly"
CHANGE_FEED, COLUMN_MAPPING = "delta.enableChangeDataFeed", "delta.columnMapping.mode"
CONSTRAINT_PREFIX = "delta.constraints."
CREATED_BY = "pfspark.createdBy"
"""The table property that marks a table as created by a sync. Only in such a table may a pass enable Delta features."""
BYTES_PER_ROW = 50
"""A guess by which a table's size selects the session for its queries."""
_STATS_COLUMNS = "delta.dataSkippingStatsColumns"
_LISTED_PATH = re.compile(r"(?:`(?:[^`]|``)*`|[^,`])+")
"""A column or a nested field in a list that commas separate."""


class Detail(BaseModel, frozen=True):
    """The result of `DESCRIBE DETAIL`.

    That statement takes no version, so it can describe another one than the pass reads. It may select a method or a session, but
    must never decide which rows the table has. A state keeps it, so it has only the `properties` that Delta or a sync interprets.
    The rest of the code has no other source of a table's CHECK constraints, partitioning and clustering.

    Of the `local_columns`, it has only the names. A view leaves out the properties that say more about them, and lists the names
    of the constraints among these as `local_constraints`.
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
    local_columns: list[str] = []
    local_constraints: list[str] = []


def is_constraint(name: str) -> bool:
    """Return whether a table property is a CHECK constraint. Delta ignores the letter case of its name."""
    return name.lower().startswith(CONSTRAINT_PREFIX)


def replicated_properties(properties: Mapping[str, str], schema: StructType, local: Collection[str]) -> dict[str, str]:
    """Return table properties without what may concern other columns than those of `schema`, such as the `local` ones."""
    kept = {
        name: value
        for name, value in properties.items()
        if not is_constraint(name) or expressions.uses_only(value, schema, local)
    }
    paths = (each.strip() for each in _LISTED_PATH.findall(kept.pop(_STATS_COLUMNS, "")))
    with_stats = ",".join(each for each in paths if is_path_in(schema, each.replace("`", "")))
    return kept | ({_STATS_COLUMNS: with_stats} if with_stats else {})


def is_path_in(schema: StructType, path: str) -> bool:
    """Return whether a name is that of a column of a schema, or the dotted path of a field in one."""
    return bool(columns.field_named(schema, path) or columns.field_named(schema, path.partition(".")[0]))


def read_detail(spark: SparkSession, name: TableName) -> Detail:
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


def detail_from_properties(spark: SparkSession, name: TableName) -> Detail:
    """Return a `Detail` with only the properties of a table that refuses `DESCRIBE DETAIL`. Its name stands in for its ID."""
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


class Known(NamedTuple):
    """What an earlier pass has found out about a table at a commit, with the columns that were `listed` then.

    `stamp` is a hash of that commit's log file, or empty.
    """

    commit: Commit
    detail: Detail
    schema: StructType
    stamp: str = ""
    listed: ColumnList = None
