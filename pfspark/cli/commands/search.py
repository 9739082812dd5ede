"""`pfspark search`: find mail at a store."""

from __future__ import annotations

from typing import Annotated

import typer

from pfspark.cli import options
from pfspark.cli.commands.inspection import PANEL, FolderFilter
from pfspark.cli.output import screen
from pfspark.model.units import counted, parse_last_time

commands = typer.Typer()


@commands.command(rich_help_panel=PANEL)
@options.tabular
def search(
    store: options.Store,
    words: Annotated[
        list[str] | None, typer.Argument(help="Words that must all occur in the subject, text or a file name.", metavar="[WORD]…")
    ] = None,
    folder: FolderFilter = None,
    recursive: Annotated[bool, typer.Option("--recursive", help="Include the subfolders of --folder.")] = False,
    sender: Annotated[
        str | None, typer.Option("--from", help="The sender's address, or a part of the address or name.", metavar="ADDRESS")
    ] = None,
    recipient: Annotated[
        str | None, typer.Option("--to", help="The same for a recipient in To or Cc.", metavar="ADDRESS")
    ] = None,
    since: Annotated[str | None, typer.Option("--since", help="The first day or time, in UTC.", metavar="DATE")] = None,
    until: Annotated[str | None, typer.Option("--until", help="The last day or time, in UTC.", metavar="DATE")] = None,
    has_attachment: Annotated[bool, typer.Option("--has-attachment", help="Find only mail with an attachment.")] = False,
    limit: Annotated[int, typer.Option("--limit", min=0, metavar="N", help="Show only the N newest matches.")] = 50,
    lake: options.LakeName = None, org: options.Org = None, as_of: options.AsOf = None, json: options.Json = False,
) -> None:  # fmt: skip
    """Search the mail at a store, newest first.

    Words and addresses are literal text. Case, accents and white space are ignored. Run `pfspark docs mail-archives` for details.
    """
    when, first = options.round_or_time(as_of), options.optional_time(since)
    last = None if until is None else parse_last_time(until)
    with options.open_lake(lake, "searching", scans_lake=True) as opened:
        from pfspark.lake.search import Criteria, search_mail

        criteria = Criteria(words or (), sender, recipient, first, last, has_attachment)
        found = search_mail(opened._context, criteria, store, folder, recursive=recursive, limit=limit, as_of=when, org=org)
        screen.print_records(found.records, json=json, empty_message="" if found.matches else "no mail matches", kind="mail")
    if found.matches > limit:
        screen.note((f"Showing {limit:,} of {counted(found.matches, 'matching mail')}. Raise --limit to see more.", "dim"))
    if found.unparsed:
        hint = "The column `unparsed` of the SQL view `current_mail` has the reason."
        screen.note((f"Skipped {counted(found.unparsed, 'item')} that could not be parsed as mail. {hint}", "dim"))
