"""`pfspark tables`: show the replicated tables, settle their conflicts, and wait until the other sites have them."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence
from typing import Annotated

import typer

from pfspark.cli import options
from pfspark.cli.commands.replicate import PANEL
from pfspark.cli.conflicts import report_settlement, show_conflicts
from pfspark.cli.output import progress, screen
from pfspark.cli.output.file_formats import Format
from pfspark.errors import NotArrivedError, UsageError
from pfspark.model.output_schemas import JsonRecord
from pfspark.model.units import counted, parse_wait

_DECLARED = ("sites", "writers", "local_columns")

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
    if peers and not json:
        _explain_missing(records)
    elif not json:
        _explain_limits(records)
        _explain_declarations(records)
        _explain_problems(records)


def _explain_limits(records: Sequence[JsonRecord]) -> None:
    from pfspark.query.syncs.table_overview import LOCAL

    affected = defaultdict[str, list[str]](list)
    for record in (each for each in records if each["limits"]):
        affected[" ".join(record["limits"])].append(record["table"])
    for limits, names in affected.items():
        label = "Local to this site" if limits == LOCAL else f"Replicated with {limits}"
        screen.note((f"{label}: {', '.join(names)}", "dim"))


def _explain_declarations(records: Sequence[JsonRecord]) -> None:
    affected = defaultdict[str, list[str]](list)
    for record in records:
        settings = (f"{name.replace('_', ' ')} {', '.join(record[name])}" for name in _DECLARED if record[name])
        if text := "; ".join(settings):
            affected[text].append(record["table"])
    for text, names in affected.items():
        screen.note((f"Declared with {text}: {', '.join(names)}", "dim"))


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
    table: Annotated[
        str | None, typer.Argument(help="Name of a table, or its last part. Defaults to all.", metavar="[TABLE]")
    ] = None,
    keep: Annotated[
        str | None, typer.Option(help="Settle the conflicts at all sites, with this version.", metavar="winner|loser")
    ] = None,
    where: Annotated[
        str | None, typer.Option(help="With --keep, only the rows whose loser meets this SQL condition.", metavar="CONDITION")
    ] = None,
    lake: options.LakeName = None, org: options.Org = None, json: options.Json = False,
) -> None:  # fmt: skip
    """Show each row version that has lost a conflict beside its winner, or keep one of the two.

    A loser that a later change or a reseed has superseded stays listed, with its key and the table version that has it.
    """
    earlier = context.obj
    form = screen.requested_format(json=json or "json" in earlier)
    org = options.on_command_line(context, "org") or earlier.get("org")
    if table is not None and not table.strip():
        raise UsageError("The table's name is empty. Name a table, or omit the argument for all of them.")
    if where is not None and not (keep and table):
        raise UsageError("--where selects the conflicts to settle. Name their table, and add --keep winner or --keep loser.")
    if table is None and form not in (None, Format.JSON):
        raise UsageError(f"The format {form} has the columns of one table. Name it.")
    with options.open_lake(
        options.on_command_line(context, "lake") or earlier.get("lake"), "reading the conflicts", scans_lake=True
    ) as opened:
        from pfspark.lake.syncs import Syncs

        listed = [] if table else [each for each in Syncs(opened, org=org).tables() if each["conflicts"]]
        if not (table or listed):
            screen.note(("No table has conflicts.", "dim"))
        for name, of_org in [(table, org)] if table else [(each["table"], each["org"]) for each in listed]:
            if keep is None:
                show_conflicts(opened, name, of_org, form, is_one_of_several=table is None)
            else:
                report_settlement(name, keep, opened.settle_conflicts(name, keep, where, org=of_org))
