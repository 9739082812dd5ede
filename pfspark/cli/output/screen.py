"""Command output as JSON records, or as lines and tables (see `formatting`) with untrusted text sanitized."""

from __future__ import annotations

import json as json_text
import os
import re
import sys
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from contextvars import ContextVar
from datetime import UTC, datetime, timedelta
from itertools import groupby, islice
from typing import TYPE_CHECKING, Any

from pfspark.cli.output import formatting, progress
from pfspark.cli.output.file_formats import Format, write
from pfspark.config.escaping import terminal_safe
from pfspark.errors import UsageError
from pfspark.model.command_lines import split_remedies
from pfspark.model.output_schemas import JsonRecord

if TYPE_CHECKING:
    from rich.console import Console, RenderableType
    from rich.text import Text

    from pfspark.replication.round_result import RoundResult

FORMAT: ContextVar[Format | None] = ContextVar("FORMAT", default=None)
"""The value of `--format`, or None for tables."""

REDIRECTED_WIDTH = 160  # columns when the output is not a terminal
PARAGRAPH_WIDTH = 100
BLOCK_ROWS = 500  # rows per header, so that a long table starts printing at once and repeats its header
LONG_TABLE_ROWS = 50  # rows above which a table uses the faster layout

_has_timestamps = False


@contextmanager
def timestamps() -> Iterator[None]:
    """Start the output of `print_line` and `note` with the time, in all threads."""
    global _has_timestamps
    _has_timestamps = True
    try:
        yield
    finally:
        _has_timestamps = False


def _timestamp() -> str:
    return f"{datetime.now(UTC):%Y-%m-%dT%H:%M:%SZ} " if _has_timestamps else ""


def console(file: Any = None) -> Console:
    """Return a console for `file`, by default stdout, that never interprets text as markup."""
    from rich.console import Console

    file = file or sys.stdout
    width = None if file.isatty() or "COLUMNS" in os.environ else REDIRECTED_WIDTH
    return Console(file=file, markup=False, highlight=False, emoji=False, width=width)


def text(*parts: formatting.Part) -> Text:
    """Join optionally styled parts into one line of sanitized text."""
    from rich.text import Text

    line = Text()
    for part in parts:
        line.append(*((terminal_safe(part),) if isinstance(part, str) else (terminal_safe(part[0]), part[1])))
    return line


def print_line(*parts: formatting.Part) -> None:
    """Print one line and flush it."""
    show(text(_timestamp(), *parts), soft_wrap=True)


def print_paragraph(content: str) -> None:
    """Print text wrapped to a readable width."""
    show(text(content), width=min(console().width, PARAGRAPH_WIDTH))


def note(*parts: formatting.Part) -> None:
    """Print a message on stderr, such as a confirmation or the next step."""
    with progress.paused(stdout=False):
        console(sys.stderr).print(text(_timestamp(), *parts), soft_wrap=True)


def print_problem(message: str) -> None:
    """Print a message on stderr, with each of its commands on a line of its own, from where it can be copied."""
    for explanation, command in split_remedies(message):
        note((f"{explanation}:" if command else explanation, "yellow"))
        if command:
            note(f"  {command}")


def show(renderable: RenderableType, **kwargs: Any) -> None:
    """Print a Rich renderable, such as a table or panel."""
    with progress.paused(stdout=True):
        console().print(renderable, **kwargs)
        sys.stdout.flush()


def print_json(record: JsonRecord) -> None:
    """Print one JSON object and flush it. The output is escaped ASCII, so it cannot control a terminal."""
    with progress.paused(stdout=True):
        print(json_text.dumps(record), flush=True)


def print_body(body: Iterable[bytes]) -> None:
    """Write bytes to stdout unchanged. A terminal gets only printable text, because a body can contain escape sequences."""
    is_exact = True
    for data in body:
        if sys.stdout.isatty():
            data = data.replace(b"\r\n", b"\n").removesuffix(b"\n")
            safe = re.sub(r"[^\t\n]+", lambda run: terminal_safe(run[0]), data.decode(errors="replace"))
            print(safe, flush=True)
            is_exact &= safe.encode() == data
            continue
        remaining = memoryview(data)
        while remaining:  # an unbuffered stream may accept only a part
            remaining = remaining[sys.stdout.buffer.write(remaining) :]
        sys.stdout.buffer.flush()
    if not is_exact:
        note(("Some bytes cannot be shown in a terminal. Redirect the output to a file to get the exact bytes.", "yellow"))


def print_table(columns: Sequence[str], rows: Iterable[Sequence[formatting.Part]], title: str = "") -> None:
    """Print a table. Long cells are wrapped, never truncated."""
    from rich import box
    from rich.table import Table

    from pfspark.cli.output.long_table import LongTable

    has_header, rows = any(columns), list(rows)
    if has_header and len(rows) > LONG_TABLE_ROWS:
        show(LongTable(columns, rows, title), crop=False)
        return
    rich_table = Table(
        title=text(title) if title else None,
        title_justify="left",
        box=box.SIMPLE_HEAD if has_header else None,
        show_header=has_header,
        pad_edge=False,
        padding=(0, 1),
    )
    for column in columns:
        rich_table.add_column(column, overflow="fold")
    for row in rows:
        rich_table.add_row(*map(text, row))
    show(rich_table)


def requested_format(*, json: bool) -> Format | None:
    """Return the format that --format or --json selects, or None for a table. Raise UsageError if it cannot be used."""
    form = FORMAT.get() or (Format.JSON if json else None)
    if json and form != Format.JSON:
        raise UsageError(f"Cannot combine --json with --format {form}. Use only one.")
    if form == Format.PARQUET and sys.stdout.isatty():
        raise UsageError("Cannot write Parquet to a terminal. Redirect the output, for example with > result.parquet.")
    return form


def print_records(
    records: Iterable[JsonRecord], *, json: bool, show_orgs: bool = False, empty_message: str = "", kind: str = ""
) -> None:
    """Print records as they arrive, grouping related ones into tables.

    Args:
        records: Records as declared in `output_schemas`.
        json: Print JSON Lines instead of text.
        show_orgs: Print a heading for each organization.
        empty_message: Message for stderr if there are no records.
        kind: Kind of the records. Required for CSV and Parquet.
    """
    form = requested_format(json=json)
    if form == Format.JSON:
        for record in records:
            print_json(record)
        return
    if form:
        if not write(records, form, kind):
            note((empty_message, "dim"))
        return
    current_org = None
    for (org, kind, at), group in groupby(records, _group_key):
        if show_orgs and org != current_org:
            current_org = org
            print_line()
            print_line((org or "", "bold"))
        if kind in formatting.LINE_FORMATTERS:
            for record in group:
                print_line(*formatting.LINE_FORMATTERS[kind](record))
        else:
            name, columns, row = formatting.TABLE_LAYOUTS[kind]
            title = f"{name} at {formatting.short_time(at)}" if at else name
            while block := [*islice(group, BLOCK_ROWS)]:
                print_table(columns, map(row, block), title)
                title = ""
        empty_message = ""
    if empty_message:
        note((empty_message, "dim"))


def _group_key(record: JsonRecord) -> tuple[str | None, str, str | None]:
    """Return the key that groups records into tables: organization, kind and time. Edits are not grouped by time."""
    return record.get("org"), record["kind"], None if record["kind"] == "edit" else record.get("at")


def print_whatif(records: Sequence[JsonRecord], *, json: bool) -> None:
    """Print variants side by side: their metrics, their totals by link, type and store, and the first difference."""
    if json:
        print_records(records, json=True)
        return
    names = [record["variant"] or "baseline" for record in records]
    print_table(
        ["", *names],
        [[name, *map(formatter, records)] for name, formatter in formatting.WHATIF_METRICS],
        f"until {formatting.short_time(records[0]['until'])}",
    )
    for name in ("link", "type", "store"):
        keys = sorted({key for line in records for key in line[f"{name}s"]})
        if keys:
            print_table(
                [f"by {name}", *names], [[key, *(_format_counts(line[f"{name}s"].get(key)) for line in records)] for key in keys]
            )
    for name, line in zip(names, records, strict=True):
        if first := line["difference"]:
            print_line(
                (name, "bold"), f": first difference at {formatting.short_time(first['at'])}: {first['says']} ({first['rule']})"
            )
        elif line["variant"]:
            print_line((name, "bold"), ": no difference")
        for lost in line["lost"]:
            print_line((name, "bold"), f": permanently lost at {lost['store']} in {lost['folder']}: {lost['numbers']}")


def print_timeline(all_records: Sequence[JsonRecord], store: str | None, *, json: bool) -> None:
    """Print a trace as a table with one column per store. For a single item, also print each store's latency.

    If `store` is set, print only the events that involve it.
    """
    from pfspark.query.explain.hops import involves_store, latencies

    records = [record for record in all_records if involves_store(record, store)]
    if not records:
        note((f"No events involve {store}.", "dim"))
    elif json:
        print_records(records, json=True)
    else:
        _print_timeline_table(records, [each for each in latencies(all_records) if store in (None, each[0])])


def _print_timeline_table(records: Sequence[JsonRecord], latencies: Sequence[tuple[str, int, JsonRecord]]) -> None:
    from pfspark.model.units import show_span

    stores = sorted({record["store"] for record in records})
    multi_item = len({line["item"] for line in records}) > 1
    rows = []
    for at, group in groupby(records, lambda line: line["at"]):
        cells: dict[str, list[str]] = {store: [] for store in stores}
        for line in group:
            cells[line["store"]].append(f"{line['item']}: {line['says']}" if multi_item else line["says"])
        rows.append([formatting.short_time(at), *("; ".join(cells[store]) for store in stores)])
    print_table(
        ["", *stores], rows, f"{records[0]['item']} of {records[0]['folder']}" if not multi_item else records[0]["folder"]
    )
    _print_candidates(records)
    for store, latency, longest in () if multi_item else latencies:
        after, wait = (show_span(timedelta(seconds=seconds)) for seconds in (latency, longest["waited"] or 0))
        print_line(
            (store, "bold"), f" received it after {after}; longest wait: {wait}, until it {longest['says']} ({longest['rule']})"
        )


def _print_candidates(records: Sequence[JsonRecord]) -> None:
    """Print the candidate sources of each backfill request that had a choice, with the sort keys that distinguish them."""
    from pfspark.query.explain.source_candidates import deciding_key, format_key

    chosen: dict[tuple[str, ...], tuple[JsonRecord, list[str]]] = {}
    for record in records:
        if len(record["candidates"] or ()) > 1:
            chosen.setdefault((record["at"], record["store"], record["item"]), (record, []))[1].append(record["peer"])
    for record, peers in chosen.values():
        considered = record["candidates"]
        by_key = list(zip(*(each["keys"] for each in considered), strict=True))
        differing = [keys for keys in by_key if len({one["value"] for one in keys}) > 1]
        rows = [
            [(each["store"], "bold" if each["store"] in peers else ""), each["gives"],
             *(format_key(keys[index]["key"], keys[index]["value"]) for keys in differing)]
            for index, each in enumerate(considered)
        ]  # fmt: skip
        decisive = deciding_key(peers[0], considered)
        title = f"{record['store']} at {formatting.short_time(record['at'])} asks {' and '.join(peers)} for {record['item']}" + (
            f", chosen by {decisive}" if decisive else ""
        )
        print_table(["candidate", "can supply", *(keys[0]["key"] for keys in differing)], rows, title)


def _format_counts(amounts: Mapping[str, int] | None) -> str:
    """Format counts with their units, omitting zeros."""
    nonzero = {name: amount for name, amount in (amounts or {}).items() if amount}
    return ", ".join(f"{amount:,} {name.removesuffix('s') if amount == 1 else name}" for name, amount in nonzero.items())


def print_edit_id(edit: str, *, json: bool) -> None:
    """Print an edit's ID. Until the new item or folder has a change number, `@EDIT_ID` refers to it."""
    if json:
        print_json({"kind": "edit", "edit": edit})
    else:
        print_line("edit ", (edit, "dim"))


def print_round_json(outcome: str, result: RoundResult) -> None:
    """Print a round's result as a JSON record."""
    round_times = {org: format_time(now) for org, now in sorted(result.turns.items())}
    print_json({"kind": "round", "round": result.round, "what": outcome, "turns": round_times, "counts": result.counts})


def format_time(at: datetime) -> str:
    """Format a time as in JSON records."""
    from pfspark.query import json_records  # imported lazily to keep startup fast

    return json_records.format_time(at)
