"""Conversion between rows, Arrow tables and DataFrames, using the schemas in `pfspark.model`."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import cache, partial, reduce
from inspect import signature
from typing import Any, NamedTuple

import pyarrow as pa
from pyspark.sql import Column, DataFrame, SparkSession
from pyspark.sql import functions as F
from pyspark.sql.pandas.types import to_arrow_schema
from pyspark.sql.types import StructType

from pfspark.errors import UsageError
from pfspark.model.ddl import parse
from pfspark.model.output_schemas import RECORD_SCHEMAS
from pfspark.model.schemas import STATE_TABLES, TABLES_AND_VIEWS
from pfspark.spark import connect
from pfspark.spark.data import arrow_offsets

Session = SparkSession | Callable[[], SparkSession]
"""A session, or a function that starts one on first use."""

SINGLE_PARTITION_ROWS = 30_000
"""Maximum rows of a local relation that is coalesced to one partition, so that grouping, joins and sorts need no shuffle."""


arrow_schema: Callable[[StructType], pa.Schema] = (
    partial(to_arrow_schema, timezone="UTC") if "timezone" in signature(to_arrow_schema).parameters else to_arrow_schema
)
"""Converts a Spark schema to Arrow, with timestamps in UTC.

Spark 4.2 takes the time zone as an argument; older versions use UTC.
"""


def schema_of(name: str, exclude: Sequence[str] = ()) -> StructType:
    """Return the Spark schema of a table or view in `schemas.TABLES_AND_VIEWS`."""
    columns = [f"{column.name} {column.type}" for column in TABLES_AND_VIEWS[name].columns if column.name not in exclude]
    return struct(", ".join(columns))


def input_schema(name: str, exclude: Sequence[str] = ()) -> StructType:
    """Return the schema in which rules read a table or view. Unlike `schema_of`, a state table has no `deleted` and `round`."""
    return schema_of(name, (*exclude, "deleted", "round") if name in STATE_TABLES else exclude)


@cache
def struct(ddl: str) -> StructType:
    """Parse a DDL string into a Spark schema."""
    return parse(ddl)


def arrow_schema_of(name: str, columns: Sequence[str] = ()) -> pa.Schema:
    """Return the Arrow schema of a table, optionally restricted to the given columns."""
    schema = arrow_schema(schema_of(name))
    return pa.schema([schema.field(column) for column in columns]) if columns else schema


def ddl(schema: StructType) -> str:
    """Format a schema as DDL that `struct` can parse. Nullability is omitted."""
    return ", ".join(f"`{field.name}` {field.dataType.simpleString()}" for field in schema)


def arrow(schema: StructType, rows: Iterable[Mapping[str, Any]]) -> pa.Table:
    """Convert rows to an Arrow table with the given schema. Missing columns are null."""
    return pa.Table.from_pylist(list(rows), schema=arrow_schema(schema))


def rows_of(name: str, rows: Iterable[Mapping[str, Any]], exclude: Sequence[str] = ()) -> pa.Table:
    """Convert rows to an Arrow table with the schema of a table or view in `schemas.TABLES_AND_VIEWS`.

    Raises:
        UsageError: If a string contains surrogates, which is how Python decodes command-line bytes that are not valid UTF-8.
    """
    try:
        return arrow(schema_of(name, exclude), rows)
    except UnicodeEncodeError as error:
        raise UsageError(f"Invalid value {error.object!r}. Use valid UTF-8 text.") from None


def records_to_arrow(kind: str, records: Iterable[Mapping[str, Any]]) -> pa.Table:
    """Convert JSON records of one kind (`output_schemas.RECORD_SCHEMAS`) to an Arrow table.

    Timestamps remain strings, and missing keys are null.
    """
    schema = struct(RECORD_SCHEMAS[kind].ddl.replace("timestamp", "string"))
    rows = ({name: list(cell.items()) if isinstance(cell, dict) else cell for name, cell in record.items()} for record in records)
    return arrow(schema, rows)


class SchemaKey(NamedTuple):
    """A schema as a dictionary key. The hash of a `StructType` formats the whole schema on every call."""

    schema: StructType

    def __hash__(self) -> int:
        return hash(tuple(self.schema.names))


def empty_table(schema: StructType) -> pa.Table:
    """Return an empty Arrow table with the given schema."""
    return _empty_table(SchemaKey(schema))


@cache
def _empty_table(key: SchemaKey) -> pa.Table:
    fields = arrow_schema(key.schema)
    return pa.table([pa.array([], field.type) for field in fields], schema=fields)


def local_frame(spark: SparkSession, table: pa.Table, schema: StructType) -> DataFrame:
    """Create a local relation from an Arrow table."""
    # Spark rejects columns without chunks, which Arrow produces when a filter removes every row.
    rows = _contiguous(table) if table.num_rows else empty_table(schema)
    if connect.saves_requests(spark) and rows.nbytes <= connect.INLINE_BYTES:
        frame = connect.inline(spark, rows.cast(empty_table(schema).schema), schema)
    else:
        frame = spark.createDataFrame(rows, schema)
    return connect.declared(frame.coalesce(1) if table.num_rows <= SINGLE_PARTITION_ROWS else frame, schema)


def to_arrow(frame: DataFrame) -> pa.Table:
    """Collect a DataFrame like `toArrow`, with one request through Spark Connect."""
    if not connect.saves_requests(frame.sparkSession):
        return arrow_offsets.repaired(frame.toArrow())
    rows, schema = connect.fetch(frame)
    return arrow_offsets.repaired(rows).cast(arrow_schema(schema))


def to_arrow_together(frames: Sequence[DataFrame]) -> list[pa.Table]:
    """Collect DataFrames of one session in a single query, and return the rows of each."""
    if len(frames) <= 1:
        return [*map(to_arrow, frames)]
    # Each DataFrame fills its own column, which is null in the rows of the others.
    columns = [frame.select(packed_row().alias(f"rows{position}")) for position, frame in enumerate(frames)]
    combined = reduce(lambda left, right: left.unionByName(right, allowMissingColumns=True), columns)
    return [unpacked_rows(column) for column in to_arrow(combined).columns]


def to_records(frame: DataFrame) -> list[dict[str, Any]]:
    """Collect a few rows of numbers and strings as dictionaries, with one request through Spark Connect."""
    if connect.saves_requests(frame.sparkSession):
        return list(to_arrow(frame).to_pylist())
    return [row.asDict() for row in frame.collect()]


def packed_row() -> Column:
    """Return all columns as one value that can be null. Arrow would reject a null struct that has required fields."""
    return F.array(F.struct("*"))


def unpacked_rows(values: pa.ChunkedArray) -> pa.Table:
    """Return the rows in the non-null values of `packed_row`."""
    return pa.Table.from_struct_array(values.combine_chunks().flatten())


def _contiguous(table: pa.Table) -> pa.Table:
    """Return the table with its chunks combined and no offsets: PySpark cannot convert a sliced list column that has nulls."""
    combined = table.combine_chunks()
    columns = [
        pa.chunked_array([pa.concat_arrays([each]) if each.offset else each for each in column.chunks])
        for column in combined.columns
    ]
    return pa.table(columns, schema=table.schema)


def empty_frame(spark: SparkSession, name: str) -> DataFrame:
    """Return an empty DataFrame with the schema of a table or view, without reading storage."""
    return local_frame(spark, rows_of(name, ()), schema_of(name))
