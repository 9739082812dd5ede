"""`pfspark replicate`: keep the Delta tables of a schema equal to those of the other sites."""

from __future__ import annotations

import sys
from collections.abc import Mapping, Sequence
from contextlib import nullcontext
from typing import Annotated, Any

import typer

from pfspark.cli import options, service
from pfspark.cli.output import progress, screen
from pfspark.errors import UsageError, ViolationError
from pfspark.model import command_lines
from pfspark.model.constants import MAX_SYNC_DELETIONS
from pfspark.model.units import counted

PANEL = "Tables"

commands = typer.Typer()
_COUNTS = {
    "rows_sent": "sent",
    "rows_written": "written",
    "deletions_sent": "deletions sent",
    "rows_removed": "removed",
    "conflicts": "conflicts",
}
Results = Mapping[str, Mapping[str, Any]]


@commands.command(rich_help_panel=PANEL)
def replicate(
    schema: Annotated[str, typer.Argument(help="Schema of a catalog, or a directory of Delta tables.", metavar="SCHEMA")],
    key: Annotated[
        list[str] | None, typer.Option(help="Key of a new table. Repeatable.", metavar="TABLE=COLUMN[,COLUMN]")
    ] = None,
    no_key: Annotated[list[str] | None, typer.Option(help="A table that gets no key. Repeatable.", metavar="TABLE")] = None,
    exclude: Annotated[list[str] | None, typer.Option(help="Leave out matching tables. Repeatable.", metavar="GLOB")] = None,
    table: Annotated[list[str] | None, typer.Option(help="Only matching tables. Repeatable.", metavar="GLOB")] = None,
    store: Annotated[
        str | None,
        typer.Option("--store", "--site", help="This site's store, if the lake has several.", show_default="the only one"),
    ] = None,
    folder: Annotated[
        str | None,
        typer.Option(help="Path under which all sites share the schema.", show_default="as before, or / and the schema's name"),
    ] = None,
    direction: Annotated[
        str | None, typer.Option(help="`both`, or only `send` or `receive`.", show_default="as before, or both")
    ] = None,
    delete: Annotated[
        bool | None,
        typer.Option(
            "--delete/--no-delete",
            help="--no-delete postpones deletions, drops and most rebuilds. A later call with --delete carries them all out.",
            show_default="as before, or delete",
        ),
    ] = None,
    max_delete: Annotated[
        int | None,
        typer.Option(
            help="Hold a loss of more rows than this, if they are over half of a table.",
            metavar="N",
            show_default=str(MAX_SYNC_DELETIONS),
        ),
    ] = None,
    verify: Annotated[bool, typer.Option("--verify", help="Only compare every row with the replicated one.")] = False,
    reset: Annotated[bool, typer.Option("--reset", help="With --table, merge both sides. Sends this site's other rows.")] = False,
    refill: Annotated[bool, typer.Option("--refill", help="With --table, replace this site's table.")] = False,
    reseed: Annotated[bool, typer.Option("--reseed", help="With --table, replace the tables of the other sites.")] = False,
    erase_within: Annotated[
        str | None,
        typer.Option(
            help="Erase deleted values from all lakes within this time, from now on.",
            metavar="30d|off",
            show_default="as before, or 60d",
        ),
    ] = None,
    dry_run: Annotated[bool, typer.Option("--dry-run", help="Show the counts without changing anything.")] = False,
    watch: Annotated[bool, typer.Option("--watch", help="Keep replicating until interrupted.")] = False,
    no_rounds: Annotated[bool, typer.Option("--no-rounds", help="Leave the exchange with other sites to `pfspark run`.")] = False,
    no_wait: Annotated[bool, typer.Option("--no-wait", help="Start a table before this site has caught up.")] = False,
    policy_exempt: Annotated[bool, typer.Option("--policy-exempt", help="No row filter or mask applies to this user.")] = False,
    lake: options.LakeName = None, org: options.Org = None, json: options.Json = False,
) -> None:  # fmt: skip
    """Receive from the other sites, replicate each Delta table of a schema, and send.

    --exclude, --no-delete and --direction hold until a later call lifts them with --table, --delete or another direction. Exits
    with code 1 if a table has a problem, and with code 3 if --verify finds a difference.
    """
    from pfspark.storage import backlog
    from pfspark.sync.control import activity

    keys, is_logged = _parse_keys(key or (), no_key or ()), watch and not json and not sys.stdout.isatty()

    def show(results: Results) -> None:
        _show(results, lake, json=json, title="Dry run: nothing was changed" if dry_run else "", is_watching=watch)

    def run() -> Results:
        with options.open_lake(lake, "replicating", input_bytes=backlog.schema_bytes(schema)) as opened:
            return opened.replicate(
                schema, keys=keys, exclude=exclude or (), tables=table or (), store=store, folder=folder, direction=direction,
                delete=delete, max_delete=max_delete, verify=verify, reset=reset, reseed=reseed, refill=refill,
                dry_run=dry_run, watch=watch, rounds=not no_rounds, wait=not no_wait, policy_exempt=policy_exempt, org=org,
                erase_within=False if erase_within == "off" else erase_within,
                progress=progress.update, on_pass=show if watch and not is_logged else None,
            )  # fmt: skip

    if watch:
        with service.logging_activity(activity.logger) if is_logged else nullcontext(), service.ending_on_sigterm():
            service.wait_for_lake(options.require_lake(lake))
            run()
        return
    show(results := run())
    if differing := [name for name, each in results.items() if each.get("differing")]:
        raise ViolationError(f"Found differences in {counted(len(differing), 'table')}: {', '.join(differing)}.")
    if any(each["problem"] for each in results.values()):
        raise typer.Exit(1)


def _parse_keys(arguments: Sequence[str], keyless: Sequence[str]) -> dict[str, list[str] | bool]:
    """Return the `keys` of `Lake.replicate` for the values of --key and --no-key."""
    keys: dict[str, list[str]] = {}
    for argument in arguments:
        table, _, columns = argument.partition("=")
        names = [each.strip() for each in columns.split(",")]
        if not (table and all(names)):
            raise UsageError(f"Invalid key {argument!r}. Use TABLE=COLUMN, or TABLE=COLUMN,COLUMN for several columns.")
        keys.setdefault(table.lower(), []).extend(names)
    if both := [each for each in keyless if each.lower() in keys]:
        raise UsageError(f"Table {both[0]} has both --key and --no-key. Omit one of them.")
    return {**keys, **dict.fromkeys(keyless, False)}


def _show(results: Results, lake: str | None, *, json: bool, title: str, is_watching: bool) -> None:
    """Print the tables that have changed, have a problem or were verified. A watch logs each problem once instead."""
    shown = {
        name: each
        for name, each in results.items()
        if any(each[count] for count in _COUNTS)
        or {"checksum", "previous_version"} & each.keys()
        or (each["problem"] and not is_watching)
    }
    if json:
        for name, each in shown.items():
            screen.print_json({"kind": "replicated_table", "table": name, **each})
        return
    if any("checksum" in each for each in shown.values()):
        rows = [[name, each.get("checksum", ""), f"{each.get('differing', 0):,}"] for name, each in shown.items()]
        screen.print_table(["table", "checksum", "differing keys"], rows, title)
    elif shown:
        rows = [[name, *(f"{each[count]:,}" for count in _COUNTS)] for name, each in shown.items()]
        screen.print_table(["table", *_COUNTS.values()], rows, title)
    for each in shown.values():
        if each["problem"] and not is_watching:
            screen.print_problem(each["problem"])
    if conflicts := sum(each["conflicts"] for each in shown.values()):
        listing = command_lines.run("tables", "conflicts", *command_lines.optional(lake=lake))
        screen.print_problem(f"Found {counted(conflicts, 'new conflict')}. To see and settle them, {listing}.")
    if not is_watching and (unchanged := len(results) - len(shown)):
        screen.note((f"{counted(unchanged, 'table')} unchanged", "dim"))
