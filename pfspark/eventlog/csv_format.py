"""Split comma-, semicolon- and tab-separated exports into records."""

from __future__ import annotations

import csv
import re
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from itertools import dropwhile, islice

from pfspark.errors import EventLogError
from pfspark.eventlog.dates import DATE
from pfspark.eventlog.lines import Lines, clean_blocks, clean_lines, split_lines
from pfspark.eventlog.records import Record, field_name

# Column titles are localized or absent, so the standard layouts are also recognized by their values.
_LAYOUTS = (
    ["date", "time", "source", "level", "category", "id", "unused", "computer", "description"],  # up to Windows Server 2003
    ["level", "date", "source", "id", "category", "description"],  # Windows Server 2008 and later
)
_PREAMBLE = re.compile(r'"?(?:#TYPE |sep=)', re.IGNORECASE)
_LINE = re.compile(r".*\n|.+")
_SNIFFED_LINES = 10
_SNIFFED_CHARACTERS = 4096


def csv_records(text: str) -> Iterator[Record]:
    """Yield the records of a table, or none if the text has another format."""
    lines = dropwhile(lambda line: not line.strip(), clean_lines(text))
    for line in (next(lines, "").lstrip(), *islice(lines, _SNIFFED_LINES - 1)):
        for delimiter in ",;\t":
            cells = _cells(line[:_SNIFFED_CHARACTERS], delimiter)
            if columns := _titles(cells) or next((layout for layout in _LAYOUTS if _matches_layout(cells, layout)), None):
                yield from _records(text, delimiter, columns)
                return


def _rows(text: str, delimiter: str) -> Iterator[tuple[int, str, list[str]]]:
    """Yield the first line number, the text and the cells of each row."""
    row = Lines()

    def recorded_lines() -> Iterator[str]:
        for number, line in enumerate((match[0] for block in clean_blocks(text) for match in _LINE.finditer(block)), 1):
            row.add(number, line.removesuffix("\n"))
            yield line

    reader = csv.reader(recorded_lines(), delimiter=delimiter, skipinitialspace=True)
    while True:
        with _long_fields():
            cells = next(reader, None)
        if cells is None:
            return
        yield row.numbers[0], row.joined(), cells
        row = Lines()


@contextmanager
def _long_fields() -> Iterator[None]:
    """The description of a large backfill response exceeds the default limit, which applies to the whole process."""
    limit = csv.field_size_limit(sys.maxsize)
    try:
        yield
    finally:
        csv.field_size_limit(limit)


def _cells(line: str, delimiter: str) -> list[str]:
    with _long_fields():
        return next(csv.reader([line], delimiter=delimiter, skipinitialspace=True))


def _titles(cells: list[str]) -> list[str] | None:
    """Return the field of each column if the row consists of column titles."""
    names = [field_name(cell) or "unused" for cell in cells]
    if len({"id", "instance", "date", "description"}.intersection(names)) < 2:
        return None
    if "description" in names:
        return names
    # Event Viewer writes the description after the last titled column.
    last = max(index for index, cell in enumerate(cells) if cell.strip())
    return [*names[: last + 1], "description"]


def _matches_layout(cells: list[str], columns: list[str]) -> bool:
    row = {name: cell.strip() for name, cell in zip(columns, cells, strict=False)}
    return row.get("id", "").isdigit() and bool(re.match(DATE, row.get("date", "")))


def _is_record(cells: list[str], columns: list[str]) -> bool:
    if len(cells) < max(len(columns) - 1, 2):
        return False
    if "id" not in columns:
        return not _titles(cells)
    row = {name: cell.strip() for name, cell in zip(columns, cells, strict=False)}
    return row.get("id", "").isdigit() or bool(re.match(DATE, row.get("date", "")))


def _spans_records(cells: list[str], row: str, delimiter: str, columns: list[str]) -> bool:
    """Return whether a row includes another record because a closing quote is missing."""
    position = columns.index("description")
    suspects = row.partition("\n")[2]
    if {"id", "date"} <= set(columns[position:]) and position < len(cells):
        # The row's own ID and date are on its last line. Those of another record would be inside the description.
        suspects, columns = cells[position].rpartition("\n")[0], columns[position:]
    return any(_matches_layout(_cells(line, delimiter), columns) for line in split_lines(suspects) if line.count(delimiter) > 3)


def _records(text: str, delimiter: str, columns: list[str]) -> Iterator[Record]:
    record = Record(1)
    for start, row, cells in _rows(text, delimiter):
        if _spans_records(cells, row, delimiter, columns):
            raise EventLogError(f"line {start} of the log: A quoted field runs into the next record. Add the closing quote.")
        if _is_record(cells, columns):
            yield record
            record = Record(start)
            last = len(columns) - 1
            if columns[last] == "description" and any(cells[last + 1 :]):
                # Older versions do not quote a description that contains the delimiter.
                tail = row.split(delimiter, last)[last]
                cells[last] = "\n".join(cells[last:]) if tail.startswith('"') else tail
            for name, cell in zip(columns, cells, strict=False):
                record.set(name, cell, start)
        elif titles := _titles(cells):
            columns = titles
        elif any(cells) and not _PREAMBLE.match(row):
            record.body.add(start, row)
    yield record
