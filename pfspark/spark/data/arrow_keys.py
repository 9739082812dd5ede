"""Key lookups in Arrow tables, for rows that are cached on the driver. Arrow's own joins reject nested columns."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

import pyarrow as pa
import pyarrow.compute as pc

TablesByName = Mapping[str, pa.Table]
"""Arrow tables by name."""


def semi_join(table: pa.Table, keys: pa.Table, on: Sequence[str]) -> pa.Table:
    """Return the rows that match a row of `keys`, in their order. Nulls never match."""
    return table.filter(_key_codes(table, keys, on).is_valid()) if table.num_rows and keys.num_rows else table.slice(0, 0)


def anti_join(table: pa.Table, keys: pa.Table, on: Sequence[str]) -> pa.Table:
    """Return the rows that match no row of `keys`, in their order."""
    return table.filter(_key_codes(table, keys, on).is_null()) if table.num_rows and keys.num_rows else table


def _key_codes(rows: pa.Table, keys: pa.Table, on: Sequence[str]) -> pa.Array:
    """Number the distinct keys column by column, and return the number of each row's key, or null."""
    codes = [pa.repeat(0, each.num_rows) for each in (rows, keys)]
    for name in on:
        values = pc.unique(keys[name])
        positions = (pc.index_in(each[name], value_set=values, skip_nulls=True).combine_chunks() for each in (rows, keys))
        pairs = [pc.add(pc.multiply(code, len(values)), position) for code, position in zip(codes, positions, strict=True)]
        codes = [pc.index_in(each, value_set=pc.unique(pairs[1]), skip_nulls=True).cast(pa.int64()) for each in pairs]
    return codes[0]
