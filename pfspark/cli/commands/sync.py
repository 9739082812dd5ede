"""`pfspark sync`: synchronize folders with an IMAP server, a directory or a Delta table."""

from __future__ import annotations

import os
import sys
from collections.abc import Callable
from contextlib import nullcontext
from functools import partial
from typing import Annotated

import typer

from pfspark.cli import options, service
from pfspark.cli.commands.folders import PANEL
from pfspark.cli.output import progress, screen
from pfspark.errors import UsageError, ViolationError
from pfspark.model.constants import MAX_SYNC_DELETIONS
from pfspark.model.units import counted

commands = typer.Typer()
_CHANGES = ("pulled", "pushed", "deleted", "expunged")


@commands.command(rich_help_panel=PANEL)
def sync(
    target: Annotated[
        str, typer.Argument(help="Directory, table, or a mailbox such as imaps://ann@mail.example.org/Public.", metavar="TARGET")
    ],
    store: options.StoreOrSite, folder: options.Folder,
    kind: Annotated[str | None, typer.Option("--as", help="`table` if TARGET is a Delta table.", metavar="table")] = None,
    key: Annotated[list[str] | None, typer.Option(help="Key column of the table. Repeatable.", metavar="COLUMN")] = None,
    no_key: Annotated[bool, typer.Option("--no-key", help="The table has no key. Equal rows stay distinct.")] = False,
    verify: Annotated[bool, typer.Option("--verify", help="Only compare every row of the table with the folder.")] = False,
    full: Annotated[bool, typer.Option("--full", help="Compare all rows of the table, without its change feed.")] = False,
    direction: Annotated[str, typer.Option(help="`send` (or `pull`), `receive` (or `push`), or `both`.")] = "pull",
    exclude: Annotated[list[str] | None, typer.Option(help="Leave out matching subtrees. Repeatable.", metavar="GLOB")] = None,
    delete: Annotated[bool, typer.Option("--delete", help="Also apply deletions, in the same direction.")] = False,
    delete_folders: Annotated[bool, typer.Option("--delete-folders", help="With --delete, also for whole mailboxes.")] = False,
    max_delete: Annotated[
        int | None,
        typer.Option(
            help="Hold more deletions than this at once. In a table, they must also be over half of the rows.",
            metavar="N",
            show_default=str(MAX_SYNC_DELETIONS),
        ),
    ] = None,
    ca_file: Annotated[str | None, typer.Option(help="Trust the certificates in this PEM file.", metavar="FILE")] = None,
    dry_run: Annotated[bool, typer.Option("--dry-run", help="Show the counts without changing anything.")] = False,
    watch: Annotated[bool, typer.Option("--watch", help="Keep synchronizing, and run rounds, until interrupted.")] = False,
    no_rounds: Annotated[bool, typer.Option("--no-rounds", help="With --watch, leave rounds to a scheduler.")] = False,
    reset: Annotated[bool, typer.Option("--reset", help="Merge both sides by content again. Deletes nothing.")] = False,
    reseed: Annotated[bool, typer.Option("--reseed", help="Replace the table of every other site with this one.")] = False,
    refill: Annotated[bool, typer.Option("--refill", help="Replace the table with the replicated rows. Sends nothing.")] = False,
    policy_exempt: Annotated[bool, typer.Option("--policy-exempt", help="No row filter or mask applies to this user.")] = False,
    no_wait: Annotated[bool, typer.Option("--no-wait", help="Make a first pass before the store has caught up.")] = False,
    lake: options.LakeName = None, org: options.Org = None, json: options.Json = False,
) -> None:  # fmt: skip
    """Synchronize a folder tree with a directory or the mailboxes of an IMAP server, or a folder with a Delta table.

    For IMAP, set PFSPARK_IMAP_PASSWORD, or PFSPARK_IMAP_TOKEN for OAuth2. Runs no rounds without --watch. Exits with code 1 if
    anything is left out, and with code 3 if --verify finds a difference. If the same sync is running with --watch, --reset,
    --reseed and --refill ask it for that pass.
    """
    from pfspark.storage import backlog
    from pfspark.sync.control import activity
    from pfspark.sync.imap.endpoint import Endpoint

    is_logged = watch and not json and not sys.stdout.isatty()
    has_table_options = bool(key or no_key or verify or full or reseed or refill or policy_exempt)
    if key and no_key:
        raise UsageError("Cannot combine --key with --no-key. Omit one of them.")
    is_table = _is_table(kind, has_table_options=has_table_options, has_other_options=bool(exclude or ca_file or delete_folders))
    is_directory = target.startswith(("/", "./", "../")) or os.path.isdir(target)
    is_url = not (is_table or is_directory) and ("://" in target or "@" in target)  # which no message may repeat
    if is_url:
        Endpoint.parse(target)  # rejects an invalid URL before the lake is opened
    elif ca_file is not None or (delete_folders and not delete):
        raise UsageError("--ca-file and --delete-folders are for IMAP. For a directory, --delete includes directories.")

    def show(folders: dict[str, dict[str, int]]) -> None:
        shown = {path: counts for path, counts in folders.items() if not watch or any(counts[name] for name in _CHANGES)}
        if json:
            for path, counts in shown.items():
                screen.print_json({"kind": "sync", "folder": path, **counts})
        elif shown:
            rows = [[path, *(f"{count:,}" for count in counts.values())] for path, counts in shown.items()]
            headings = ("skipped" if name == "unkept" else name for name in next(iter(shown.values())))
            screen.print_table(["folder", *headings], rows, "Dry run: nothing was changed" if dry_run else "")

    def synchronize() -> dict[str, dict[str, int]]:
        with options.open_lake(lake, "synchronizing", input_bytes=backlog.table_bytes(target) if is_table else 0) as opened:
            method: Callable[..., dict[str, dict[str, int]]]
            if is_table:
                method = partial(
                    opened.sync_table,
                    key=False if no_key else key,
                    full=full,
                    reseed=reseed,
                    refill=refill,
                    policy_exempt=policy_exempt,
                    verify=verify,
                )
            elif is_url:
                method = partial(opened.sync_imap, exclude=exclude or (), ca_file=ca_file, delete_folders=delete_folders)
            else:
                method = partial(opened.sync_files, exclude=exclude or ())
            return method(
                target, store, folder, direction=direction, delete=delete, max_delete=max_delete,
                dry_run=dry_run, org=org, reset=reset, watch=watch, rounds=not no_rounds, wait=not no_wait,
                on_pass=show if watch and not is_logged else None, progress=progress.update,
                left_out=lambda path, reason: screen.note(f"Not synchronized: {path} ({reason})"),
            )  # fmt: skip

    if watch:
        with service.logging_activity(activity.logger) if is_logged else nullcontext(), service.ending_on_sigterm():
            service.wait_for_lake(options.require_lake(lake))
            synchronize()
        return
    show(folders := synchronize())
    if differing := sum(counts.get("differing", 0) for counts in folders.values()):
        raise ViolationError(f"The table differs from the folder for {counted(differing, 'key')}.")
    if any(counts["unkept"] for counts in folders.values()):
        raise typer.Exit(1)


def _is_table(kind: str | None, *, has_table_options: bool, has_other_options: bool) -> bool:
    if kind not in (None, "table"):
        raise UsageError(f"Invalid value {kind!r} for --as. Use `table`, or omit it for a directory or a mailbox.")
    if kind is None and has_table_options:
        raise UsageError(
            "--key, --no-key, --full, --verify, --reseed, --refill and --policy-exempt are for a Delta table. Add --as table."
        )
    if kind and has_other_options:
        raise UsageError("--exclude, --ca-file and --delete-folders do not apply to a table, which is replicated whole.")
    return kind is not None
