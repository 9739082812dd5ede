"""Skip the files and row groups whose statistics show that no row matches a filter."""

from __future__ import annotations

import sys
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from datetime import datetime, timedelta
from typing import Any, TypeAlias, TypeVar

import pyarrow as pa
import pyarrow.compute as pc

T = TypeVar("T")

Bounds: TypeAlias = tuple[Any, Any, int | None]
"""The lowest value of a column, the highest, and the number of nulls. None stands for unknown."""


def guarantee(bounds: Mapping[pa.Field, Bounds]) -> pc.Expression:
    """Convert column statistics to a predicate that every row satisfies, for data skipping.

    Upper bounds are widened, because writers may truncate them: a time to milliseconds, and text to a prefix.
    """
    result = pc.scalar(True)
    for column, (low, high, nulls) in bounds.items():
        if low is not None and high is not None and nulls == 0:
            with suppress(OverflowError, TypeError, ValueError):  # a bound that does not fit its column guarantees nothing
                high = high + timedelta(milliseconds=1) if isinstance(high, datetime) else high
                high = high + chr(sys.maxunicode) if isinstance(high, str) else high
                value = pc.field(column.name)
                result &= value.is_valid() & (value >= pa.scalar(low, column.type)) & (value <= pa.scalar(high, column.type))
    return result


def candidates(
    parts: Sequence[T], bounds: Callable[[T, pa.Field], Bounds], row_filter: pc.Expression, columns: pa.Schema
) -> list[T]:
    """Return the files or row groups whose statistics allow a match. `columns` are the columns that the filter reads."""
    import pyarrow.dataset as ds
    import pyarrow.fs as fs

    # Arrow evaluates guarantees only for the fragments of a dataset. These are never opened.
    parquet, local = ds.ParquetFileFormat(), fs.LocalFileSystem()
    guarantees = (guarantee({column: bounds(part, column) for column in columns}) for part in parts)
    fragments = [parquet.make_fragment(str(index), local, each) for index, each in enumerate(guarantees)]
    return [parts[int(each.path)] for each in ds.FileSystemDataset(fragments, columns, parquet, local).get_fragments(row_filter)]
