"""Split comma-, semicolon- and tab-separated exports into records."""

from __future__ import annotations

import csv
import io
import re
from collections.abc import Iterator

from pfspark.errors import EventLogError
from pfspark.eventlog.dates import DATE
from pfspark.eventlog.records import Record, field_name

# Column titles are localized or absent, so the standard layouts are also recognized by their values.
_LAYOUTS = (
    ["date", "time", "source", "level", "category", "id", "unused", "computer", "description"],  # up to Windows Server 2003
    ["level", "date", "source", "id", "category", "description"],  # Windows Server 2008 and later
)
_PREAMBLE = re.compile(r'"?(?:#TYPE |sep=)', re.IGNORECASE)
_SNIFFED_LINES = 10
_SNIFFED_CHARACTERS = 4096


def csv_records(text: str) -> list[Record]:
    """Return the records of a table, or an empty list if the text has another format."""
    for line in text.lstrip().split("\n", _SNIFFED_LINES)[:_SNIFFED_LINES]:
        for delimiter in ",;\t":
            cells = _cells(line[:_SNIFFED_CHARACTERS], delimiter)
            if columns := _titles(cells) or next((layout for layout in _LAYOUTS if _matches_layout(cells, layout)), None):
                # The description of a large backfill response exceeds the default limit.
                limit = csv.field_size_limit(max(len(text), csv.field_size_limit()))
                try:
                    return list(_records(text, delimiter, columns))
                finally:
                    csv.field_size_limit(limit)
    return []


def _cells(line: str, delimiter: str) -> list[str]:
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


def _spans_records(cells: list[str], later_lines: list[str], delimiter: str, columns: list[str]) -> bool:
    """Return whether a row includes another record because a closing quote is missing. `later_lines` follow its first line."""
    position = columns.index("description")
    suspects = later_lines
    if {"id", "date"} <= set(columns[position:]) and position < len(cells):
        # The row's own ID and date are on its last line. Those of another record would be inside the description.
        suspects, columns = cells[position].split("\n")[:-1], columns[position:]
    return any(_matches_layout(_cells(line, delimiter), columns) for line in suspects if line.count(delimiter) > 3)


def _records(text: str, delimiter: str, columns: list[str]) -> Iterator[Record]:
    lines = text.split("\n")
    reader = csv.reader(io.StringIO(text), delimiter=delimiter, skipinitialspace=True)
    record, end = Record(1), 0
    for cells in reader:
        start, end = end + 1, reader.line_num
        if _spans_records(cells, lines[start:end], delimiter, columns):
            raise EventLogError(f"line {start} of the log: A quoted field runs into the next record. Add the closing quote.")
        if _is_record(cells, columns):
            yield record
            record = Record(start)
            last = len(columns) - 1
            if columns[last] == "description" and any(cells[last + 1 :]):
                # Older versions do not quote a description that contains the delimiter.
                tail = "\n".join(lines[start - 1 : end]).split(delimiter, last)[last]
                cells[last] = "\n".join(cells[last:]) if tail.startswith('"') else tail
            for name, cell in zip(columns, cells, strict=False):
                record.set(name, cell, start)
        elif titles := _titles(cells):
            columns = titles
        elif any(cells) and not _PREAMBLE.match(lines[start - 1]):
            record.body.extend(enumerate(lines[start - 1 : end], start))
    yield record
