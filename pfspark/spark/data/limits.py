"""The fixed limits on data that the driver holds."""

from __future__ import annotations

import os
from typing import TYPE_CHECKING

from pfspark.errors import UsageError

if TYPE_CHECKING:
    import pyarrow as pa

MAX_ROWS = 100_000
"""Maximum number of rows that one collect returns."""

MAX_BYTES = 32 << 20
"""Largest table or intermediate result that stays cached on the driver."""

FETCH_BYTES = 2 << 20
"""Largest result of a distributed step that is moved to the driver. A larger one is cheaper to leave on the executors."""

CACHE_VARIABLE = "PFSPARK_CACHE_ROWS"


def cache_rows() -> int:
    """Return the row limit of a cached relation. Zero turns the cache off, which changes no result.

    Raises:
        UsageError: If the environment variable is not a number between 0 and `MAX_ROWS`.
    """
    text = os.environ.get(CACHE_VARIABLE) or str(MAX_ROWS)
    if not (text.isascii() and text.isdigit() and int(text) <= MAX_ROWS):
        raise UsageError(f"Invalid {CACHE_VARIABLE} value {text!r}. Use a number from 0 to {MAX_ROWS}.")
    return int(text)


def can_cache(*tables: pa.Table) -> bool:
    """Return whether the tables together are small enough to stay on the driver."""
    return is_within_cache(sum(each.num_rows for each in tables), sum(each.nbytes for each in tables))


def is_within_cache(rows: int, size: int) -> bool:
    """Return whether this many rows and bytes may stay on the driver."""
    return rows <= cache_rows() and size <= MAX_BYTES
