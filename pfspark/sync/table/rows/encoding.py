"""The body of a batch: an Arrow IPC stream, compressed with Zstandard.

Its columns are the `VERSION_COLUMNS` and the table's `value_names`. A deletion has only its key columns. If the table has none,
the `key` of each version follows as a last column. So does the erased key of a deletion, whose key columns are then null.

Python never converts a value, so each arrives exactly. The functions that the executors run are closures that need only PyArrow,
and not pfspark.
"""

from __future__ import annotations

import hashlib
import itertools
from collections.abc import Collection, Iterator, Sequence

import pyarrow as pa
import pyarrow.compute as pc
from pyspark.sql import DataFrame
from pyspark.sql import functions as F
from pyspark.sql import types as T

from pfspark.model.constants import MAX_BODY_BYTES
from pfspark.rules.row_versions import declared, or_empty, or_null
from pfspark.spark.data import arrow_offsets
from pfspark.spark.data.conversion import arrow_schema, struct
from pfspark.sync.table.rows.columns import value_names

VERSION_COLUMNS = f"{declared(' ', without=['origin'])}, lacks array<string>"
"""`lacks` has the lower-case names of the batch's columns that the version's table did not have."""
BATCH_BYTES, DECODED_BYTES = 4 << 20, 64 << 20
"""A batch ends at either size. The first is compressed. The second keeps tasks similar in size if values compress well."""
MAX_ROW_BYTES = MAX_BODY_BYTES - (16 << 10)
"""The largest body that a pass sends. The margin is for the columns that a compaction may add when it encodes the row again."""
WITH_KEYS = "body binary, keys array<string>, hashes array<bigint>"
PART = "part"
"""An optional column of the versions to encode, whose value changes where the rows of another data file begin."""
FIELDS = (*struct(VERSION_COLUMNS).names, "origin")
DAMAGED = "A part of the replicated rows does not match its hash"


def batch_schema(schema: T.StructType, *, stores_keys: bool = False) -> T.StructType:
    """Return the columns of a batch, given those of its table."""
    values = (T.StructField(name, each.dataType) for name, each in zip(value_names(schema), schema, strict=True))
    return T.StructType([*struct(VERSION_COLUMNS), *values, *(struct("key string") if stores_keys else ())])


def encode(
    versions: DataFrame,
    schema: T.StructType,
    *,
    stores_keys: bool,
    lists_keys: bool = False,
    bounded: Sequence[str] | None = None,
) -> DataFrame:
    """Pack row versions into batches, and return a row for each with its `body`, number of `versions` and `decoded_size`.

    With `stores_keys`, the body includes the column `key`. With `lists_keys`, which requires that, the result has the arrays
    `keys` and `hashes` instead of those two. With the names of `bounded` columns, it also has the sum of the row `hashes` as
    text, and a `low_NAME` and a `high_NAME` for each.
    """
    # The closures below run on executors, so they use local copies of this module's names.
    limit, decoded_limit, repaired, part = BATCH_BYTES, DECODED_BYTES, arrow_offsets.repairer(), PART
    largest_shared = MAX_ROW_BYTES // 2
    stored, has_parts = batch_schema(schema, stores_keys=stores_keys), PART in versions.columns
    described = ["key", "hash"] if lists_keys else [] if bounded is None else ["hash", *bounded]

    def by_part(batches: Iterator[pa.RecordBatch]) -> Iterator[pa.RecordBatch | None]:
        """Pass the rows on, and yield None after those of each large data file, which ends the current body.

        A task reads files in any order, so a body with the rows of two files would have uselessly wide bounds.
        """
        current, size = None, 0
        for batch in (repaired(each) for each in batches if each.num_rows):
            if not has_parts:
                yield batch
                continue
            # A run is consecutive rows of one file. `first` is the first row not yet passed on, and `start` that of the run.
            # `size` estimates the bytes so far of the `current` file, which is large from a quarter of the limit on.
            runs, rows, first, start = pc.run_end_encode(batch[part]), batch.drop_columns([part]), 0, 0
            for value, end in zip(runs.values.to_pylist(), runs.run_ends.to_pylist(), strict=True):
                if value != current and size >= limit // 4:
                    yield from (rows.slice(first, start - first), None)
                    first = start
                size = (size if value == current else 0) + rows.nbytes * (end - start) // rows.num_rows
                current, start = value, end
            yield rows.slice(first)

    def pieces(batches: Iterator[pa.RecordBatch]) -> Iterator[pa.RecordBatch | None]:
        """Halve each Arrow batch until it fits the size limit or has one row. A None, which ends a body, is passed on.

        A very large row gets a body of its own, so that only its own size decides whether it can be sent.
        """
        for batch in by_part(batches):
            waiting = [batch] if batch is None or batch.num_rows else []
            while waiting:
                if (piece := waiting.pop()) is not None and piece.nbytes > limit and (half := piece.num_rows // 2):
                    waiting += piece.slice(half), piece.slice(0, half)
                elif piece is not None and piece.nbytes > largest_shared:
                    yield from (None, piece, None)
                else:
                    yield piece

    def description(count: int, size: int, kept: list[pa.RecordBatch]) -> list[pa.Array]:
        """Return the result columns that follow the `body` of a batch of `count` rows. `kept` has the columns that they need."""
        if not described:
            return [pa.array([count]), pa.array([size])]
        rows = pa.Table.from_batches(kept)
        if lists_keys:
            return [pa.ListArray.from_arrays([0, count], each.combine_chunks()) for each in rows.columns]
        total = pc.sum(rows["hash"].cast(pa.decimal128(38))).as_py()
        extremes = (pa.repeat(value, 1) for each in rows.columns[1:] for value in pc.min_max(each).values())
        return [pa.array([count]), pa.array([size]), pa.array([f"{total:f}"]), *extremes]

    result = struct(WITH_KEYS if lists_keys else "body binary, versions bigint, decoded_size bigint")
    if bounded is not None:
        extremes = (T.StructField(f"{end}_{name}", stored[name].dataType) for name in bounded for end in ("low", "high"))
        result = T.StructType([*result, *struct("hashes string"), *extremes])
    names = result.names

    def write(batches: Iterator[pa.RecordBatch]) -> Iterator[pa.RecordBatch]:
        """Compress a task's rows into bodies, and yield one result row for each. A body ends at a size limit or at a None."""
        options, remaining = pa.ipc.IpcWriteOptions(compression="zstd", use_threads=False), pieces(batches)
        for first in (each for each in remaining if each is not None):
            sink, count, size, kept = pa.BufferOutputStream(), 0, 0, []
            with pa.ipc.new_stream(sink, first.schema, options=options) as stream:
                for piece in itertools.chain([first], remaining):
                    if piece is None:
                        break
                    stream.write_batch(piece)
                    count, size = count + piece.num_rows, size + piece.nbytes
                    kept += [piece.select(described)] if described else []
                    if sink.tell() >= limit or size >= decoded_limit:
                        break
            yield pa.record_batch([pa.array([sink.getvalue().to_pybytes()]), *description(count, size, kept)], names=names)

    # Spark measures its Arrow batch after each row, which takes quadratic time in a run of null arrays.
    filled = versions.withColumns({name: or_empty(F.col(name)) for name in ("predecessors", "lacks")})
    return filled.select(*stored.names, *[PART] * has_parts).mapInArrow(write, result)


def decode(
    bodies: DataFrame, schema: T.StructType, values: list[int], *, stores_keys: bool, fields: Collection[str] = FIELDS
) -> DataFrame:
    """Unpack bodies into one row for each version, decoding only the wanted columns.

    These are the version's own `fields`, the table's columns at the positions `values`, and with `stores_keys` the `key`, which
    is null for a body that lacks it. `bodies` has `hash`, `body` and, if that is wanted, `origin`. The field `batch` is that
    hash. Reading the result fails with `DAMAGED` if a body does not match its hash.
    """
    stored, offset, problem = batch_schema(schema, stores_keys=stores_keys), len(struct(VERSION_COLUMNS)), DAMAGED
    included = [
        *(index for index in range(offset) if stored[index].name in fields),
        *(offset + index for index in sorted(values)),
        *range(offset + len(schema), len(stored)),
    ]
    repeated = T.StructType([each for each in struct("origin string, batch string") if each.name in fields])
    result = T.StructType([*(stored[index] for index in included), *repeated])
    common = arrow_schema(result)

    def read(batches: Iterator[pa.RecordBatch]) -> Iterator[pa.RecordBatch]:
        """Check each body against its SHA-256 hash, and yield its wanted columns, with the `repeated` ones in each row."""
        for batch in batches:
            for digest, body, *others in zip(*batch.columns, strict=True):
                if not body.is_valid or hashlib.sha256(body.as_buffer()).hexdigest() != digest.as_py():
                    raise ValueError(problem)
                lacks_key = stores_keys and "key" not in pa.ipc.open_stream(body.as_buffer()).schema.names
                options = pa.ipc.IpcReadOptions(included_fields=included[:-1] if lacks_key else included, use_threads=False)
                constants = [pa.scalar(None, pa.string()), *others] if lacks_key else others
                for piece in pa.ipc.open_stream(body.as_buffer(), options=options):
                    # A batch marks the fields that its query could never make null, but a task's results need one schema.
                    arrays = zip(
                        (*piece.columns, *(pa.repeat(each, piece.num_rows) for each in constants)), common.types, strict=True
                    )
                    yield pa.record_batch(
                        [each if each.type == kind else each.cast(kind) for each, kind in arrays], schema=common
                    )

    decoded = bodies.withColumn("batch", F.col("hash")).select("hash", "body", *repeated.names).mapInArrow(read, result)
    return decoded.withColumn("predecessors", or_null(F.col("predecessors"))) if "predecessors" in fields else decoded
