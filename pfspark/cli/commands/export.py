"""The `pfspark export` command."""

from __future__ import annotations

import os
from functools import partial
from typing import Annotated

import typer

from pfspark.cli import options
from pfspark.cli.commands.folders import PANEL
from pfspark.cli.output import screen
from pfspark.errors import UsageError
from pfspark.model.units import counted

commands = typer.Typer()

MAX_LISTED_ITEMS = 100


@commands.command("export", rich_help_panel=PANEL)
def export(
    target: Annotated[str, typer.Argument(help="New file for a single mbox, otherwise a new or empty directory.")],
    store: options.Store, folder: options.Folder,
    form: Annotated[str, typer.Option(help="Output format: mbox, eml, maildir, or files for documents.")] = "mbox",
    recursive: Annotated[bool, typer.Option("--recursive", help="Include all subfolders.")] = False,
    lake: options.LakeName = None, org: options.Org = None, as_of: options.AsOf = None, json: options.Json = False,
) -> None:  # fmt: skip
    """Export a folder or folder tree as mbox, .eml files, a Maildir or documents.

    Writes the store's copy. Exits with code 1 if it skips items, or subfolders that have no replica at the store.
    """
    if form not in ("mbox", "eml", "maildir", "files"):
        raise UsageError(f"Invalid --form {form!r}. Use mbox, eml or maildir for mail, or files for documents.")
    when = options.round_or_time(as_of)
    folders: list[str] = []
    items: list[str] = []

    def record(name: str, reason: str) -> None:
        (folders if name.startswith("/") else items).append(f"Not exported: {name} ({reason})")

    with options.open_lake(lake, "exporting", scans_lake=True) as opened:
        write = opened.export_files if form == "files" else partial(opened.export_mail, form=form)
        written = write(store, folder, target, org=org, as_of=when, left_out=record, recursive=recursive)
    for line in folders + items[:MAX_LISTED_ITEMS]:
        screen.note(line)
    if len(items) > MAX_LISTED_ITEMS:
        screen.note(f"Not exported: {len(items) - MAX_LISTED_ITEMS:,} more")
    target = os.path.abspath(target)
    if json:
        files = {"files": written} if form == "files" else {}
        screen.print_json({"kind": "export", "mails": written, "target": target, "skipped_folders": len(folders), **files})
    else:
        exported = counted(written, "file" if form == "files" else "email")
        screen.print_line(f"Exported {exported} from {folder}{' and its subfolders' if recursive else ''} to {target}.")
    if folders and not json:
        screen.print_line(
            f"Skipped {counted(len(folders), 'folder')} without a replica at {store}. Run `pfspark referrals` to find one."
        )
    if folders or items:
        raise typer.Exit(1)
