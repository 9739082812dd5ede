"""Skip the files and row groups whose statistics show that no row matches a filter."""

from __future__ import annotations

import sys
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from datetime import datetime, timedelta
from typing import TYPE_CHECKING, Any

import pyarrow as pa
import pyarrow.compute as pc

if TYPE_CHECKING:
    import pyarrow.dataset as ds


type Bounds = tuple[Any, Any, int | None]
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


def candidates[T](
    parts: Sequence[T], bounds: Callable[[T, pa.Field], Bounds], row_filter: pc.Expression, columns: pa.Schema
) -> list[T]:
    """Return the files or row groups whose statistics allow a match. `columns` are the columns that the filter reads."""
    # Arrow evaluates guarantees only for the fragments of a dataset. These are never opened.
    numbered = dataset({str(index): part for index, part in enumerate(parts)}, bounds, columns)
    return [parts[int(each.path)] for each in numbered.get_fragments(row_filter)]


def dataset[T](files: Mapping[str, T], bounds: Callable[[T, pa.Field], Bounds], columns: pa.Schema) -> ds.Dataset:
    """Return a dataset of local files, given by their paths, that a filter on these `columns` can skip."""
    import pyarrow.dataset as ds
    import pyarrow.fs as fs

    parquet, local = ds.ParquetFileFormat(), fs.LocalFileSystem()
    guarantees = {path: guarantee({column: bounds(file, column) for column in columns}) for path, file in files.items()}
    fragments = [parquet.make_fragment(path, local, each) for path, each in guarantees.items()]
    return ds.FileSystemDataset(fragments, columns, parquet, local)
