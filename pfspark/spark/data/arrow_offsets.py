"""Repair the Arrow data of older Spark versions.

Spark 4.0 sends no offsets for a list that lies inside lists without elements. PyArrow then reads beyond the buffer, as in
`nbytes`, and the process crashes.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pyarrow as pa


def repairer() -> Callable[[Any], Any]:
    """Return a function that repairs a table or a record batch. It is a closure, so that an executor needs no pfspark."""

    def lacks_offsets(array: pa.Array) -> bool:
        if isinstance(array, pa.ListArray):
            offsets = array.buffers()[1]
            return offsets is None or offsets.size == 0 or lacks_offsets(array.values)
        return isinstance(array, pa.StructArray) and any(lacks_offsets(array.field(index)) for index in range(len(array.type)))

    def repair(rows: Any) -> Any:
        chunks = (chunk for column in rows.columns for chunk in getattr(column, "chunks", [column]))
        return rows.take(pa.array(range(rows.num_rows), pa.int64())) if any(map(lacks_offsets, chunks)) else rows

    return repair


def repaired(rows: pa.Table) -> pa.Table:
    """Repair the list offsets of a table that Spark has returned. Only the few tables with nested lists or maps are searched."""
    nested = (str(kind) for kind in rows.schema.types if kind.num_fields)
    return repairer()(rows) if any(each.count("list<") + each.count("map<") > 1 for each in nested) else rows
