"""Parquet Bloom filters on edit IDs, so that the search for a few IDs skips the row groups that lack them.

IDs are random or chosen by users, so data skipping by minimum and maximum values has no effect. A filter never hides a row, and a
file without a filter is scanned, so results do not depend on which program wrote a file.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from deltalake import ColumnProperties

TABLES = ("receipts", "changes")
COLUMN = "edit_id"
FALSE_POSITIVE_RATE = 0.001
MIN_ROWS = 1_000
"""The row count from which delta-rs writes a filter. Smaller files are read as quickly without one."""

PARQUET_SETTINGS = {
    f"parquet.bloom.filter.enabled#{COLUMN}": "true",
    f"parquet.bloom.filter.fpp#{COLUMN}": str(FALSE_POSITIVE_RATE),
    # Choose among sizes from 4 KB to 1 MB. Otherwise even a file with one row gets the largest.
    "parquet.bloom.filter.adaptive.enabled": "true",
    f"parquet.bloom.filter.candidates.number#{COLUMN}": "9",
    # A column that fits into a dictionary would get no filter, and the reader would search the dictionary.
    f"parquet.enable.dictionary#{COLUMN}": "false",
}
"""The table properties that make Spark write the filters."""


def table_properties(table: str) -> dict[str, str]:
    """Return the Parquet settings of a table, which are empty unless it has a filter."""
    return dict(PARQUET_SETTINGS) if table in TABLES else {}


def column_properties(table: str, rows: int) -> dict[str, ColumnProperties] | None:
    """Return the settings with which delta-rs writes a filter for row groups of this size, or None if they need none."""
    from deltalake import BloomFilterProperties, ColumnProperties

    if table not in TABLES or rows < MIN_ROWS:
        return None
    bloom_filter = BloomFilterProperties(True, FALSE_POSITIVE_RATE, rows)
    return {COLUMN: ColumnProperties(dictionary_enabled=False, bloom_filter_properties=bloom_filter)}
