"""`pfspark sql`: query the tables of a lake with Spark SQL."""

from __future__ import annotations

import json as json_text
from collections.abc import Iterator
from itertools import islice
from typing import TYPE_CHECKING, Annotated, Any

import typer

from pfspark.cli import options
from pfspark.cli.commands.inspection import PANEL
from pfspark.cli.output import file_formats, screen
from pfspark.cli.output.file_formats import Format
from pfspark.errors import UsageError

if TYPE_CHECKING:
    from pyspark.sql import DataFrame

    from pfspark.lake import Lake

JSON_OPTIONS = {"ignoreNullFields": "false", "timeZone": "UTC", "timestampFormat": "yyyy-MM-dd'T'HH:mm:ss.SSSSSSXXX"}

commands = typer.Typer()


@commands.command(rich_help_panel=PANEL)
@options.tabular
def sql(
    query: Annotated[str, typer.Argument(help="A Spark SQL query.")],
    lake: options.LakeName = None, org: options.Org = None, as_of: options.AsOf = None, json: options.Json = False,
) -> None:  # fmt: skip
    """Query the lake's tables with Spark SQL.

    Run `pfspark docs time-travel` for the tables and views. --org selects the clock for --as-of and does not filter rows.
    """
    when, form = options.round_or_time(as_of), screen.requested_format(json=json)
    with options.open_lake(lake, "running the query", scans_lake=True) as opened:
        print_rows(opened, opened.sql(query, when, org=org), form)


def print_rows(lake: Lake, result: DataFrame, form: Format | None) -> None:
    """Print the rows of a DataFrame one page at a time, in a file format or as a table."""
    from pfspark.lake.sql import stream_pages

    names = result.columns
    if form in (Format.JSON, Format.PARQUET) and (repeated := [name for name in names if names.count(name) > 1]):
        raise UsageError(f"The result has several columns named {repeated[0]!r}. Rename them with AS.")
    if form == Format.PARQUET:
        file_formats.write_parquet(stream_pages(lake._context, result))
    elif form == Format.CSV:
        file_formats.write_csv(names, _rows(lake, result))
    elif form == Format.JSON:
        for row in _rows(lake, result):
            screen.print_json({"kind": "row", "values": dict(zip(names, row, strict=True))})
    else:
        _print_table(names, _rows(lake, result))


def _rows(lake: Lake, result: DataFrame) -> Iterator[list[Any]]:
    """Yield each row as JSON values. Spark converts them, because Python cannot represent every SQL value."""
    from pyspark.sql import functions as F

    from pfspark.lake.sql import stream_pages

    is_time = [kind == "timestamp" for _, kind in result.dtypes]
    unique = result.toDF(*(f"c{index}" for index in range(len(is_time))))
    for page in stream_pages(lake._context, unique.select(F.to_json(F.struct("*"), JSON_OPTIONS))):
        for text in page[0].to_pylist():
            values = zip(json_text.loads(text).values(), is_time, strict=True)
            yield [value.replace(".000000Z", "Z") if time and value else value for value, time in values]


def _print_table(names: list[str], rows: Iterator[list[Any]]) -> None:
    cells = ([value if isinstance(value, str) else json_text.dumps(value, ensure_ascii=False) for value in row] for row in rows)
    screen.print_table(names, islice(cells, screen.BLOCK_ROWS))
    while block := list(islice(cells, screen.BLOCK_ROWS)):
        screen.print_table(names, block)
