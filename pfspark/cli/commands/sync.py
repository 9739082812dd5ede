"""`pfspark sync`: synchronize folders with an IMAP server."""

from __future__ import annotations

from typing import Annotated

import typer

from pfspark.cli import options
from pfspark.cli.commands.folders import PANEL
from pfspark.cli.output import progress, screen
from pfspark.model.constants import MAX_SYNC_DELETIONS

commands = typer.Typer()


@commands.command(rich_help_panel=PANEL)
def sync(
    url: Annotated[str, typer.Argument(help="Mailbox, such as imaps://ann@mail.example.org/Public.", metavar="URL")],
    store: options.Store, folder: options.Folder,
    direction: Annotated[str, typer.Option(help="`pull` from the server, `push` to it, or `both`.")] = "pull",
    exclude: Annotated[list[str] | None, typer.Option(help="Leave out matching subtrees. Repeatable.", metavar="GLOB")] = None,
    delete: Annotated[bool, typer.Option("--delete", help="Also apply deletions, in the same direction.")] = False,
    max_delete: Annotated[
        int | None,
        typer.Option(help="Skip a folder's deletions if it has more.", metavar="N", show_default=str(MAX_SYNC_DELETIONS)),
    ] = None,
    ca_file: Annotated[str | None, typer.Option(help="Trust the certificates in this PEM file.", metavar="FILE")] = None,
    dry_run: Annotated[bool, typer.Option("--dry-run", help="Show the counts without changing anything.")] = False,
    lake: options.LakeName = None, org: options.Org = None, json: options.Json = False,
) -> None:  # fmt: skip
    """Synchronize a folder tree with the mailboxes of an IMAP server.

    Set PFSPARK_IMAP_PASSWORD, or PFSPARK_IMAP_TOKEN for OAuth2. Runs no rounds. Exits with code 1 if anything is left out.
    """
    from pfspark.sync.imap.endpoint import Endpoint

    Endpoint.parse(url)  # rejects an invalid URL before the lake is opened
    with options.open_lake(lake, "synchronizing") as opened:
        folders = opened.sync_imap(
            url, store, folder, direction=direction, exclude=exclude or (), delete=delete, max_delete=max_delete, ca_file=ca_file,
            dry_run=dry_run, org=org, progress=progress.update,
            left_out=lambda path, reason: screen.note(f"Not synchronized: {path} ({reason})"),
        )  # fmt: skip
    if json:
        for path, counts in folders.items():
            screen.print_json({"kind": "sync", "folder": path, **counts})
    else:
        rows = [[path, *(f"{count:,}" for count in counts.values())] for path, counts in folders.items()]
        screen.print_table(["folder", *next(iter(folders.values()))], rows, "Dry run: nothing was changed" if dry_run else "")
    if any(counts["unkept"] for counts in folders.values()):
        raise typer.Exit(1)
