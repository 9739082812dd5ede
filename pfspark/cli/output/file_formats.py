"""CSV and Parquet output of records, with the types listed by `pfspark docs`."""

from __future__ import annotations

import csv
import json
import sys
from collections.abc import Iterable, Iterator, Mapping
from enum import StrEnum
from itertools import chain, islice
from typing import TYPE_CHECKING, Any

from pfspark.config.escaping import terminal_safe
from pfspark.model.output_schemas import RECORD_SCHEMAS

if TYPE_CHECKING:
    import pyarrow as pa

ROW_GROUP = 20_000
FORMULA_PREFIXES = ("=", "+", "-", "@", "\t", "\r")
"""Prefixes that make a spreadsheet evaluate a cell. Subjects and names are untrusted input."""


class Format(StrEnum):
    """An output format other than a table."""

    JSON = "json"
    CSV = "csv"
    PARQUET = "parquet"


def write(records: Iterable[Mapping[str, Any]], form: Format, kind: str) -> bool:
    """Print records of one kind as CSV or Parquet, and return whether there were any.

    An empty result still has its columns. CSV has a header row and encodes lists and maps as JSON. Text that a spreadsheet would
    evaluate as a formula is prefixed with `'`.
    """
    rows = iter(records)
    first = list(islice(rows, 1))
    if form == Format.CSV:
        names = [key.name.removesuffix("?") for key in RECORD_SCHEMAS[kind].keys]
        write_csv(names, (map(row.get, names) for row in chain(first, rows)))
    else:
        _parquet(chain(first, rows), kind)
    return bool(first)


def write_parquet(pages: Iterator[pa.Table]) -> None:
    """Print one or more tables of the same schema as one Parquet file."""
    import pyarrow as pa
    import pyarrow.parquet as pq

    first = next(pages)
    with pq.ParquetWriter(pa.PythonFile(sys.stdout.buffer, mode="w"), first.schema) as writer:
        for page in chain([first], pages):
            writer.write_table(page)
    sys.stdout.buffer.flush()


def write_csv(names: Iterable[str], rows: Iterable[Iterable[object]]) -> None:
    """Print a header and rows of JSON values as CSV."""
    writer = csv.writer(sys.stdout, lineterminator="\n")
    for row in chain([names], rows):
        cells = map(_cell, row)
        writer.writerow(terminal_safe(cell) if isinstance(cell, str) and sys.stdout.isatty() else cell for cell in cells)
    sys.stdout.flush()


def _cell(value: object) -> object:
    match value:
        case bool():
            return str(value).lower()
        case list() | dict():
            return json.dumps(value)
        case str() if value.startswith(FORMULA_PREFIXES):
            return f"'{value}"
    return value


def _parquet(rows: Iterator[Mapping[str, Any]], kind: str) -> None:
    first = list(islice(rows, ROW_GROUP))  # even if it is empty, it gives the file its columns
    others = iter(lambda: list(islice(rows, ROW_GROUP)), [])
    write_parquet(_to_arrow(page, kind) for page in chain([first], others))


def _to_arrow(rows: list[Mapping[str, Any]], kind: str) -> pa.Table:
    import pyarrow as pa

    from pfspark.spark.data.conversion import records_to_arrow, struct

    table = records_to_arrow(kind, rows)
    for index, field in enumerate(struct(RECORD_SCHEMAS[kind].ddl)):
        if field.dataType.typeName() == "timestamp":
            table = table.set_column(index, field.name, table[field.name].cast(pa.timestamp("us", "UTC")))
    return table
