"""`pfspark docs`: the manual, the reference of JSON records and tables, and the Python API reference."""

from __future__ import annotations

import re
import sys
from collections.abc import Iterator
from importlib.resources import files
from pathlib import Path
from typing import Annotated, Any

import typer

from pfspark.cli import api_docs, options
from pfspark.cli.output import progress, screen
from pfspark.errors import UsageError
from pfspark.model.output_schemas import RECORD_SCHEMAS
from pfspark.model.schemas import OPTIONAL_TABLES, TABLES
from pfspark.model.table import Column
from pfspark.model.units import did_you_mean

TOPIC_GROUPS = {
    "Start": ("index", "concepts", "tutorial"),
    "Tables and DataFrames": ("replicate", "sharing", "switchover", "rebuilds", "table-sync", "erasure", "dataframes"),
    "Deploy": ("deployment", "two-machines", "databricks", "hosts", "access"),
    "Inspect": ("time-travel", "troubleshooting", "scenarios"),
    "Files and mail": ("directories", "imap", "mail-archives", "outlook"),
    "Operate": ("operations", "recovery", "upgrades"),
    "Reference": ("python-api", "configuration", "lake-tables", "performance"),
    "Contribute": ("architecture", "testing"),
}
"""The pages in `pfspark/docs`, by the reader's task and in reading order."""
TOPICS = tuple(topic for topics in TOPIC_GROUPS.values() for topic in topics)
_GROUP_LINES = tuple(f"{group}: {', '.join(topics)}" for group, topics in TOPIC_GROUPS.items())
TOPIC_LIST = f"The manual has these topics. {'. '.join(_GROUP_LINES)}."

commands = typer.Typer()


@commands.command(rich_help_panel="Explain")
def docs(
    names: Annotated[
        list[str] | None, typer.Argument(help=f"Topics, tables or JSON record kinds to print. {TOPIC_LIST}", metavar="[NAME]…")
    ] = None,
    json: options.Json = False,
    directory: Annotated[
        Path | None, typer.Option("--python", help="Write the Python API reference to this new directory.", metavar="DIR")
    ] = None,
    open_browser: Annotated[
        bool, typer.Option("--open", help="Open the Python API reference in a browser. Without `--python`, use a cached copy.")
    ] = False,
) -> None:
    """Show a manual page, or the fields of tables and JSON records.

    Without a name, print the reference of all JSON records and tables as Markdown.

    A `time` is a string such as 2026-01-05T00:15:00Z, and a `set` is a CNSet such as PFS1:1-11:17,PFS2:1-20.

    A ? marks a nullable type or an optional key. Later versions may add keys and columns but never remove or rename them.
    """
    if directory or open_browser:
        if names or json:
            option = "--python" if directory else "--open"
            raise UsageError(f"Cannot combine {option} with names or --json. Use {option} alone for the Python API reference.")
        with progress.activity("writing the API reference"):
            start_page = api_docs.write(directory) if directory else api_docs.cached()
        screen.note(f"API reference: {start_page}")
        if open_browser:
            typer.launch(str(start_page))
        return
    names = names or []
    declarations = _select(names)
    for topic in dict.fromkeys(name for name in names if name in TOPICS):
        if json:
            raise UsageError(f"Manual topic {topic!r} is not available as JSON. Omit --json.")
        _print_topic(topic)
    for declaration in declarations:
        if json:
            screen.print_json({"kind": "declared", **declaration})
        else:
            for text in _markdown_lines(declaration):
                screen.print_line(text)
    if not names and not json and sys.stdout.isatty():
        screen.note("Read a page of the manual with `pfspark docs TOPIC`:")
        for line in _GROUP_LINES:
            screen.note(f"  {line}")


def _print_topic(topic: str) -> None:
    """Print a manual page as Markdown, without the comments that mark examples for the tests."""
    page = (files("pfspark") / "docs" / f"{topic}.md").read_text(encoding="utf-8")
    for line in re.sub(r"(?m)^<!-- .* -->\n", "", page).splitlines():
        screen.print_line(line)


def _declarations() -> Iterator[dict[str, Any]]:
    for schema in RECORD_SCHEMAS.values():
        yield _declaration("line", schema.kind, schema.description, [], list(schema.commands), schema.keys)
    for table in (TABLES | OPTIONAL_TABLES).values():
        yield _declaration("table", table.name, table.row_description, list(table.key), [table.written_by], table.columns)


def _declaration(
    kind: str, name: str, description: str, key: list[str], written_by: list[str], columns: tuple[Column, ...]
) -> dict[str, Any]:  # fmt: skip
    column_dicts = [{"name": column.name, "type": column.type, "says": column.description} for column in columns]
    return {"name": name, "is": kind, "says": description, "key": key, "written_by": written_by, "columns": column_dicts}


def _select(requested: list[str]) -> list[dict[str, Any]]:
    """Return the descriptions of the requested JSON records and tables in schema order, or all if none is requested."""
    declarations = [*_declarations()]
    names = [*(each["name"] for each in declarations), *TOPICS]
    for name in requested:
        if name not in names:
            raise UsageError(f"Unknown topic, table or JSON record {name!r}.{did_you_mean(name, names)} {TOPIC_LIST}")
    return [each for each in declarations if not requested or each["name"] in requested]


def _markdown_lines(declaration: dict[str, Any]) -> Iterator[str]:
    is_record = declaration["is"] == "line"
    yield f"## {'JSON record' if is_record else 'Table'} `{declaration['name']}`"
    yield ""
    description = f"{declaration['says'][0].upper()}{declaration['says'][1:].removesuffix('.')}."
    if is_record:
        yield f"{description} Printed by {', '.join(f'`{command}`' for command in declaration['written_by'])}."
    else:
        yield f"{description} Key: {', '.join(declaration['key'])}. Written by: {', '.join(declaration['written_by'])}."
    yield ""
    yield f"| {'key' if is_record else 'column'} | type | description |"
    yield "|---|---|---|"
    yield from (f"| `{column['name']}` | `{column['type']}` | {column['says']} |" for column in declaration["columns"])
    yield ""
