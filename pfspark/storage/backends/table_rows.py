"""Bring rows into the schema of a lake's table."""

from __future__ import annotations

from collections.abc import Sequence

import pyarrow as pa
from pyspark.sql import DataFrame
from pyspark.sql import functions as F
from pyspark.sql.types import StructType

from pfspark.model.schemas import ADDED_COLUMNS, STORED_TABLES, TABLES
from pfspark.spark.data import row_groups
from pfspark.spark.data.conversion import arrow_schema_of, schema_of


def projection(name: str, columns: Sequence[str]) -> StructType:
    """Return the schema of some columns of a table, or of all if none is given."""
    return StructType([schema_of(name)[column] for column in columns]) if columns else schema_of(name)


def has_bodies(name: str) -> bool:
    """Return whether a table has a column of bodies, which may be large."""
    return name in TABLES and row_groups.has_bodies(schema_of(name))  # maintenance also handles a table of an older format


def with_added_columns(name: str, rows: DataFrame) -> DataFrame:
    """Add nulls for the columns that a table has gained in a later format, if the rows lack them."""
    absent_columns = [column for column in ADDED_COLUMNS.get(name, ()) if column not in rows.columns]
    if not absent_columns:  # Spark Connect rejects withColumns({})
        return rows
    return rows.withColumns({column: F.lit(None).cast(schema_of(name)[column].dataType) for column in absent_columns})


def conform(name: str, rows: pa.Table, round: int | None) -> pa.Table:
    """Cast Arrow rows to a table's schema, adding the `round` column if a round is given."""
    if round is not None:
        rows = rows.append_column("round", pa.repeat(round, rows.num_rows))
    for column in ADDED_COLUMNS.get(name, ()):
        if column not in rows.column_names:
            rows = rows.append_column(column, pa.nulls(rows.num_rows))
    return rows.select(list(STORED_TABLES[name].names)).cast(arrow_schema_of(name))
