"""Row digests of formats 2 and 3, which only an audit of their rounds still computes.

Such a digest is one SHA-256 over the sorted hashes of all rows. It cannot be combined from partitions, so the driver reads the
rows page by page and holds 32 bytes for each row of one digest.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterable, Iterator
from itertools import groupby
from operator import itemgetter

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from pfspark.model.schemas import ADDED_COLUMNS
from pfspark.spark.data.conversion import arrow_schema, schema_of

FORMATS = (2, 3)

BATCH_ROWS = 1 << 14


def digest(name: str, pages: Iterable[pa.Table]) -> str:
    """Return the digest of all rows of a table."""
    return _combine_hashes(_row_hashes(name, pages))


def digests_by_round(name: str, pages: Iterable[pa.Table]) -> dict[int, str]:
    """Return the digest of each round's rows. The pages must be in the order of their rounds."""
    return {number: _combine_hashes(rows) for number, rows in groupby(_row_hashes(name, pages), itemgetter(0))}


def _combine_hashes(rows: Iterable[tuple[int, bytes]]) -> str:
    hashes = bytearray()
    for _, each in rows:
        hashes += each
    np.frombuffer(hashes, "S32").sort()  # in place
    return hashlib.sha256(hashes).hexdigest()


def _row_hashes(name: str, pages: Iterable[pa.Table]) -> Iterator[tuple[int, bytes]]:
    """Yield the round and the hash of each row."""
    schema, added_columns = arrow_schema(schema_of(name)), ADDED_COLUMNS.get(name, ())
    for page in pages:
        for batch in page.select(schema.names).cast(schema).sort_by("round").to_batches(BATCH_ROWS):
            fields = (
                *map(_encode_column, batch.drop_columns(added_columns).columns),
                *(_encode_added_column(each, batch[each]) for each in added_columns),
            )
            texts = pc.binary_join_element_wise(*fields, "").to_pylist()
            yield from zip(batch["round"].to_pylist(), (hashlib.sha256(text.encode()).digest() for text in texts), strict=True)


def _encode_added_column(name: str, column: pa.Array) -> pa.Array:
    """Encode a column that a later format added. A null is omitted, so that earlier rows keep their digest."""
    return pc.if_else(column.is_valid(), pc.binary_join_element_wise(name, _encode_column(column), ""), "")


def _encode_column(column: pa.Array) -> pa.Array:
    """Encode each value with its length as a prefix, and a null as `-`."""
    if pa.types.is_list(column.type):
        lengths = pc.fill_null(pc.list_value_length(column), 0)
        ends = pc.cumulative_sum(lengths).cast(pa.int32())
        parts = pa.ListArray.from_arrays(pa.concat_arrays([pa.array([0], pa.int32()), ends]), _encode_column(column.flatten()))
        text = pc.binary_join(parts, "")
    elif pa.types.is_struct(column.type):
        text = pc.binary_join_element_wise(
            *(_encode_column(pc.struct_field(column, [index])) for index in range(column.type.num_fields)), ""
        )
    elif pa.types.is_timestamp(column.type):
        text = column.cast(pa.int64()).cast(pa.string())
    else:
        text = column.cast(pa.string())
    size = pc.binary_length(text).cast(pa.string())
    return pc.if_else(column.is_valid(), pc.binary_join_element_wise(size, text, ":"), "-")
