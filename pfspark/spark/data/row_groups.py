"""Parquet settings that keep the row groups of bodies small, and with them the heap that a task needs.

Spark holds a whole row group while it writes one, and decodes up to 4,096 of its rows at once when it reads one. That batch size
is a session setting, so only small row groups protect every reader.
"""

from __future__ import annotations

from pyspark.sql.types import BinaryType, StructType

PARQUET_SETTINGS = {
    "parquet.block.size": str(4 << 20),  # compressed bytes, which Snappy expands at most about twentyfold
    # By default, the writer first checks the size after 100 rows, and then extrapolates from them for up to 10,000 rows.
    "parquet.page.size.row.check.min": "1",
    "parquet.page.size.row.check.max": "1",
    # Each of these keeps copies of whole bodies, and neither helps a query.
    "parquet.enable.dictionary#body": "false",
    "parquet.column.statistics.enabled#body": "false",
}


def has_bodies(schema: StructType) -> bool:
    """Return whether rows of this schema contain bodies."""
    return any(field.name == "body" and field.dataType == BinaryType() for field in schema)


def parquet_settings(schema: StructType) -> dict[str, str]:
    """Return the Parquet settings for rows of this schema, which are empty unless it has bodies.

    Pass them as options to a Parquet writer. Delta drops such options, but applies table properties of the same names.
    """
    return dict(PARQUET_SETTINGS) if has_bodies(schema) else {}
