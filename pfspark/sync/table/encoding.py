"""The body of a batch: an Arrow IPC stream, compressed with Zstandard.

Its columns are the `VERSION_COLUMNS` and the table's `value_names`. A deletion has only its key columns. If the table has
none, the `key` of each version follows as a last column. Python never converts a
value, so each arrives exactly. The functions that the executors run are closures that need only PyArrow, and not pfspark.
"""

from __future__ import annotations

import hashlib
import itertools
from collections.abc import Iterator

import pyarrow as pa
from pyspark.sql import DataFrame
from pyspark.sql import functions as F
from pyspark.sql import types as T

from pfspark.rules import predecessors
from pfspark.rules.row_versions import or_empty, or_null
from pfspark.spark.data import arrow_offsets
from pfspark.spark.data.conversion import arrow_schema, struct
from pfspark.sync.table.columns import value_names

VERSION_COLUMNS = f"cn bigint, made_at timestamp, rank int, hash bigint, predecessors {predecessors.TYPE}, lacks array<string>"
"""`lacks` has the lower-case names of the batch's columns that the version's table did not have."""
BATCH_BYTES, DECODED_BYTES = 4 << 20, 64 << 20
"""A batch ends at either size. The second keeps the tasks even if the values compress well."""
WITH_KEYS = "body binary, keys array<string>, hashes array<bigint>"
DAMAGED = "A batch of rows does not match its hash"


def batch_schema(schema: T.StructType, *, stores_keys: bool = False) -> T.StructType:
    """Return the columns of a batch, given those of its table."""
    values = (T.StructField(name, each.dataType) for name, each in zip(value_names(schema), schema, strict=True))
    return T.StructType([*struct(VERSION_COLUMNS), *values, *(struct("key string") if stores_keys else ())])


def encode(versions: DataFrame, schema: T.StructType, *, stores_keys: bool, lists_keys: bool = False) -> DataFrame:
    """Return the `body` of each batch, with the number of its `versions`.

    With `lists_keys`, which requires `stores_keys`, it has the `keys` and `hashes` of these instead of their number.
    """
    limit, decoded_limit, repaired = BATCH_BYTES, DECODED_BYTES, arrow_offsets.repairer()

    def pieces(batches: Iterator[pa.RecordBatch]) -> Iterator[pa.RecordBatch]:
        for batch in batches:
            waiting = [repaired(batch)] if batch.num_rows else []
            while waiting:
                if (piece := waiting.pop()).nbytes > limit and (half := piece.num_rows // 2):
                    waiting += piece.slice(half), piece.slice(0, half)
                else:
                    yield piece

    def write(batches: Iterator[pa.RecordBatch]) -> Iterator[pa.RecordBatch]:
        options, remaining = pa.ipc.IpcWriteOptions(compression="zstd", use_threads=False), pieces(batches)
        for first in remaining:
            sink, count, size, keyed = pa.BufferOutputStream(), 0, 0, []
            with pa.ipc.new_stream(sink, first.schema, options=options) as stream:
                for piece in itertools.chain([first], remaining):
                    stream.write_batch(piece)
                    count, size = count + piece.num_rows, size + piece.nbytes
                    keyed += [piece.select(["key", "hash"])] if lists_keys else []
                    if sink.tell() >= limit or size >= decoded_limit:
                        break
            body = pa.array([sink.getvalue().to_pybytes()])
            if lists_keys:
                lists = (
                    pa.ListArray.from_arrays([0, count], each.combine_chunks()) for each in pa.Table.from_batches(keyed).columns
                )
                yield pa.record_batch([body, *lists], names=["body", "keys", "hashes"])
            else:
                yield pa.record_batch({"body": body, "versions": [count]})

    # Spark measures its Arrow batch after each row, which takes quadratic time in a run of null arrays.
    filled = versions.withColumns({name: or_empty(F.col(name)) for name in ("predecessors", "lacks")})
    result = struct(WITH_KEYS if lists_keys else "body binary, versions bigint")
    return filled.select(*batch_schema(schema, stores_keys=stores_keys).names).mapInArrow(write, result)


def decode(bodies: DataFrame, schema: T.StructType, values: list[int], *, stores_keys: bool) -> DataFrame:
    """Return the `origin`, the `VERSION_COLUMNS`, some of the table's columns and any stored `key` of the versions in bodies.

    `bodies` has `origin`, `hash` and `body`. Reading the result fails with `DAMAGED` if a body does not match its hash.
    """
    stored, offset, problem = batch_schema(schema, stores_keys=stores_keys), len(struct(VERSION_COLUMNS)), DAMAGED
    included = [*range(offset), *(offset + index for index in sorted(values)), *range(offset + len(schema), len(stored))]

    result = T.StructType([*(stored[index] for index in included), T.StructField("origin", T.StringType())])
    common = arrow_schema(result)

    def read(batches: Iterator[pa.RecordBatch]) -> Iterator[pa.RecordBatch]:
        options = pa.ipc.IpcReadOptions(included_fields=included, use_threads=False)
        for batch in batches:
            for origin, digest, body in zip(*batch.columns, strict=True):
                if not body.is_valid or hashlib.sha256(body.as_buffer()).hexdigest() != digest.as_py():
                    raise ValueError(problem)
                for piece in pa.ipc.open_stream(body.as_buffer(), options=options):
                    # A batch marks the fields that its query could never make null, but a task's results need one schema.
                    arrays = zip((*piece.columns, pa.repeat(origin, piece.num_rows)), common.types, strict=True)
                    yield pa.record_batch(
                        [each if each.type == kind else each.cast(kind) for each, kind in arrays], schema=common
                    )

    decoded = bodies.select("origin", "hash", "body").mapInArrow(read, result)
    return decoded.withColumn("predecessors", or_null(F.col("predecessors")))
