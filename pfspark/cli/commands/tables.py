"""`pfspark tables`: show the replicated tables and their conflicts, and wait until the other sites have them."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence
from typing import Annotated

import typer

from pfspark.cli import options
from pfspark.cli.commands.replicate import PANEL
from pfspark.cli.commands.sql import print_rows, requested_format
from pfspark.cli.output import progress, screen
from pfspark.errors import NotArrivedError
from pfspark.model.output_schemas import JsonRecord
from pfspark.model.units import counted, parse_wait

commands = typer.Typer()
tables = typer.Typer()
commands.add_typer(tables, name="tables", rich_help_panel=PANEL)


@tables.callback(invoke_without_command=True)
def list_tables(
    context: typer.Context,
    peers: Annotated[bool, typer.Option("--peers", help="Show how far the tables of the other sites are behind.")] = False,
    lake: options.LakeName = None, org: options.Org = None, json: options.Json = False,
) -> None:  # fmt: skip
    """Show each replicated table with its key, rows, lag, conflicts, last verification and problems."""
    if context.invoked_subcommand:  # its options may also precede it
        context.obj = {name: value for name, value in {"lake": lake, "org": org, "json": json}.items() if value}
        return
    with options.open_lake(lake) as opened:
        from pfspark.lake.syncs import Syncs

        records = Syncs(opened, org=org).peers() if peers else Syncs(opened, org=org).tables()
    several_orgs = len({each["org"] for each in records}) > 1
    empty_message = "No table is replicated with another site." if peers else "No table is replicated in this lake."
    screen.print_records(records, json=json, show_orgs=several_orgs, empty_message=empty_message)
    if not json:
        (_explain_missing if peers else _explain_problems)(records)


def _explain_problems(records: Sequence[JsonRecord]) -> None:
    affected = defaultdict[str, list[str]](list)  # a problem of a whole schema is explained once
    for record in records:
        for problem in record["problems"]:
            affected[problem["says"]].append(record["table"])
    for explanation, [first, *others] in affected.items():
        subject = f"{first} and {counted(len(others), 'other table')}" if others else first
        screen.print_problem(f"{subject}, {explanation}")


def _explain_missing(records: Sequence[JsonRecord]) -> None:
    from pfspark.sync.switchover.waiting import describe_missing

    for explanation in describe_missing(records):
        screen.print_problem(explanation)


@tables.command()
def wait(
    context: typer.Context,
    table: Annotated[list[str] | None, typer.Argument(help="Tables to wait for. Defaults to all.", metavar="[TABLE]...")] = None,
    site: Annotated[list[str] | None, typer.Option(help="Site to wait for. Repeatable.", show_default="all others")] = None,
    at_most: Annotated[str, typer.Option(help="How long to wait.", metavar="DURATION")] = "1h",
    lake: options.LakeName = None, org: options.Org = None, json: options.Json = False,
) -> None:  # fmt: skip
    """Wait until the tables of the other sites have every commit that this site's tables have now.

    Keep `replicate` running at all sites. After --at-most, exits with code 1 and says what is missing.
    """
    earlier, limit = context.obj, parse_wait(at_most)
    json, org = json or "json" in earlier, options.on_command_line(context, "org") or earlier.get("org")
    try:
        with options.open_lake(options.on_command_line(context, "lake") or earlier.get("lake"), "waiting") as opened:
            records = opened.wait_for_tables(table or None, sites=site or None, at_most=limit, org=org, progress=progress.update)
    except NotArrivedError as error:
        screen.print_records(error.records, json=json)
        for line in str(error).splitlines():
            screen.print_problem(line)
        raise typer.Exit(error.exit_code) from error
    screen.print_records(records, json=json)


@tables.command()
@options.tabular
def conflicts(
    context: typer.Context,
    table: Annotated[str, typer.Argument(help="Name of the table, or its last part if that is unique.", metavar="TABLE")],
    lake: options.LakeName = None, org: options.Org = None, json: options.Json = False,
) -> None:  # fmt: skip
    """List the row versions that have lost a conflict. A later change of the row ends its conflict."""
    earlier = context.obj
    form = requested_format(json=json or "json" in earlier)
    with options.open_lake(
        options.on_command_line(context, "lake") or earlier.get("lake"), "reading the conflicts", scans_lake=True
    ) as opened:
        found = opened.table_conflicts(table, org=options.on_command_line(context, "org") or earlier.get("org"))
        if form is None and found.isEmpty():
            screen.note((f"Table {table} has no conflicts.", "dim"))
        else:
            print_rows(opened, found, form)
