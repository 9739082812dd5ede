"""`pfspark folder` and `replica`: edit the folder hierarchy at a store."""

from __future__ import annotations

import time
from typing import TYPE_CHECKING, Annotated

import typer

from pfspark.cli import options
from pfspark.cli.commands import rounds
from pfspark.cli.commands.inspection import FolderFilter, StoreFilter, print_query
from pfspark.cli.output import progress, screen
from pfspark.config.files.properties import TEXT_PROPERTIES
from pfspark.errors import PfsparkError
from pfspark.model.units import counted, parse_duration

if TYPE_CHECKING:
    from pfspark.lake.replicas import ReplicaChanges

PANEL = "Folders and items"

commands = typer.Typer()
folder = typer.Typer(help="Create, update and inspect folders.")
replica = typer.Typer(help="Manage which stores hold a replica of a folder.")
commands.add_typer(folder, name="folder", rich_help_panel=PANEL)
commands.add_typer(replica, name="replica", rich_help_panel=PANEL)

Replica = Annotated[str, typer.Argument(help="Store to add to or remove from the replica list.")]
Recursive = Annotated[bool, typer.Option("--recursive", help="Include all subfolders. The path / selects every folder.")]
Properties = Annotated[
    list[str] | None,
    typer.Option("--set", help="Set a property, such as age_limit=30d. See `folder set`.", metavar="NAME=VALUE"),
]


@folder.command("create")
def create(
    path: Annotated[str, typer.Argument(help="Folder path, such as /Launch.")],
    store: options.Store,
    replicas: Annotated[str | None, typer.Option(help="Replica list, such as PFS1,PFS2. Defaults to --store.")] = None,
    properties: Properties = None,
    lake: options.LakeName = None,
    org: options.Org = None,
    now: options.Now = None,
    json: options.Json = False,
) -> None:
    """Create a folder."""
    values, at = options.parse_values(properties or [], texts=TEXT_PROPERTIES), options.parse_now(now)
    replica_stores = [name.strip() for name in (store if replicas is None else replicas).split(",")]
    with options.open_lake(lake) as opened:
        edit = opened.folder_create(store, path, replica_stores, org=org, at=at, **values)
    screen.print_edit_id(edit, json=json)


@folder.command("rename")
def rename(
    path: options.Path, name: Annotated[str, typer.Argument(help="New folder name.")], store: options.Store,
    lake: options.LakeName = None, org: options.Org = None, now: options.Now = None, json: options.Json = False,
) -> None:  # fmt: skip
    """Rename a folder."""
    at = options.parse_now(now)
    with options.open_lake(lake) as opened:
        edit = opened.folder_rename(store, path, name, org=org, at=at)
    screen.print_edit_id(edit, json=json)


@folder.command("move")
def move(
    path: options.Path,
    to: Annotated[str, typer.Argument(help="New parent path, or / for the root.")],
    store: options.Store,
    lake: options.LakeName = None,
    org: options.Org = None,
    now: options.Now = None,
    json: options.Json = False,
) -> None:
    """Move a folder to another parent."""
    at = options.parse_now(now)
    with options.open_lake(lake) as opened:
        edit = opened.folder_move(store, path, to, org=org, at=at)
    screen.print_edit_id(edit, json=json)


@folder.command("delete")
def delete(
    path: options.Path,
    store: options.StoreOrSite,
    lake: options.LakeName = None,
    org: options.Org = None,
    now: options.Now = None,
    json: options.Json = False,
) -> None:
    """Delete a folder, its subfolders and their items from all stores."""
    at = options.parse_now(now)
    with options.open_lake(lake) as opened:
        edit = opened.folder_delete(store, path, org=org, at=at)
    screen.print_edit_id(edit, json=json)


@folder.command("set")
def set_properties(
    path: options.Path,
    properties: Annotated[list[str], typer.Argument(help="Properties, such as age_limit=30d.", metavar="NAME=VALUE…")],
    store: options.Store,
    lake: options.LakeName = None,
    org: options.Org = None,
    now: options.Now = None,
    json: options.Json = False,
) -> None:
    """Set folder properties.

    Properties: schedule, size_limit, age_limit, conflict, priority, deleted_item_retention, description, note, permissions.
    """
    values, at = options.parse_values(properties, texts=TEXT_PROPERTIES), options.parse_now(now)
    with options.open_lake(lake) as opened:
        edit = opened.folder_set(store, path, org=org, at=at, **values)
    screen.print_edit_id(edit, json=json)


@folder.command("recover")
def recover(
    path: Annotated[str, typer.Argument(help="Former path or ID of the deleted folder.")],
    store: options.Store,
    name: Annotated[str | None, typer.Option("--name", help="Name of the copy.")] = None,
    lake: options.LakeName = None,
    org: options.Org = None,
    as_of: options.AsOf = None,
    now: options.Now = None,
    json: options.Json = False,
) -> None:
    """Recover a deleted folder and its items into a new folder."""
    when, at = options.round_or_time(as_of), options.parse_now(now)
    with options.open_lake(lake) as opened:
        edit = opened.folder_recover(store, path, name, when, org=org, at=at)
    screen.print_edit_id(edit, json=json)


@folder.command("show")
@options.tabular
def show(
    path: options.Path,
    store: Annotated[str | None, typer.Option("--store", help="Filter by store.")] = None,
    lake: options.LakeName = None, org: options.Org = None, as_of: options.AsOf = None, json: options.Json = False,
) -> None:  # fmt: skip
    """Show a folder's replica list and properties at each store."""
    when = options.round_or_time(as_of)
    with options.open_lake(lake) as opened:
        from pfspark.lake.configuration.organizations import folder_records

        multi_org = options.selects_several_orgs(opened, org)
        records = folder_records(opened._context, path, store=store, as_of=when, org=org)
        empty_message = (
            f"The folder is not visible at {store}." if store else "The folder is pending. Run `pfspark round` to create it."
        )
        screen.print_records(records, json=json, show_orgs=multi_org, empty_message=empty_message, kind="folder")


@folder.command("list")
@replica.command("list")
@options.tabular
def list_folders(
    store: StoreFilter = None, folder: FolderFilter = None, lake: options.LakeName = None, org: options.Org = None,
    as_of: options.AsOf = None, json: options.Json = False,
) -> None:  # fmt: skip
    """List the folders and replica lists known to each store."""
    print_query("folders", store, folder, lake, org, as_of, json)


@replica.command("add")
def add(
    path: options.Path, replica: Replica, store: options.Store, lake: options.LakeName = None, org: options.Org = None,
    now: options.Now = None, json: options.Json = False, recursive: Recursive = False,
) -> None:  # fmt: skip
    """Add a store to a folder's replica list."""
    at = options.parse_now(now)
    with options.open_lake(lake) as opened:
        result = opened.replica_add(store, path, replica, org=org, at=at, recursive=recursive)
    _report(result, json=json)


@replica.command("move")
def move_replica(
    path: options.Path,
    source: Annotated[str, typer.Option("--from", help="Source store.")],
    target: Annotated[str, typer.Option("--to", help="Destination store.")],
    store: options.Store,
    run_now: Annotated[bool, typer.Option("--play", help="Run the required rounds without waiting.")] = False,
    at_most: Annotated[str, typer.Option(help="Maximum time to wait for another process to run the rounds.")] = "1h",
    lake: options.LakeName = None, org: options.Org = None, now: options.Now = None, json: options.Json = False,
    recursive: Recursive = False,
) -> None:  # fmt: skip
    """Move a replica: add the new one, wait for it to sync, then remove the old one.

    Use --play to run the rounds, or keep `pfspark run` running in another terminal.
    """
    at, end = options.parse_now(now), time.monotonic() + parse_duration(at_most).total_seconds()

    def wait(awaited: str) -> None:
        if time.monotonic() > end:
            raise PfsparkError(f"Timed out after {at_most} waiting for {awaited}. {source} keeps its replica. Try again later.")
        screen.note((f"waiting for {awaited}", "dim"))
        time.sleep(progress.POLL_SECONDS)

    with options.open_lake(lake) as opened:
        from pfspark.lake.editing.edits import check_accepted

        def run_rounds(awaited: str = "") -> int:
            if awaited:
                screen.note((f"running rounds, waiting for {awaited}", "dim"))
            printer = rounds.RoundPrinter(opened, json=False)
            count = opened.run(until_quiet=True, progress=printer.print_briefly)
            printer.print_refusals()
            return count

        def run_or_fail(awaited: str) -> None:
            if not run_rounds(awaited):
                raise PfsparkError(
                    f"Replication went idle while waiting for {awaited}. {source} keeps its replica. Run `pfspark gaps`."
                )

        result = opened.replica_move(
            store, path, source, target, run_or_fail if run_now else wait, org=org, at=at, recursive=recursive
        )
        edits = [result] if isinstance(result, str) else list(result.edits.values())
        if run_now and edits:
            run_rounds()
            check_accepted(opened._context, *edits, org=org)
    _report(result, json=json)


@replica.command("remove")
def remove(
    path: options.Path, replica: Replica, store: options.Store, lake: options.LakeName = None, org: options.Org = None,
    now: options.Now = None, json: options.Json = False, recursive: Recursive = False,
) -> None:  # fmt: skip
    """Remove a store from a folder's replica list. The last replica cannot be removed."""
    at = options.parse_now(now)
    with options.open_lake(lake) as opened:
        result = opened.replica_remove(store, path, replica, org=org, at=at, recursive=recursive)
    _report(result, json=json)


def _report(result: str | ReplicaChanges, *, json: bool) -> None:
    """Print the edits of a replica command, and list unchanged folders on stderr."""
    if isinstance(result, str):
        screen.print_edit_id(result, json=json)
        return
    for path, edit in result.edits.items():
        if json:
            screen.print_edit_id(edit, json=True)
        else:
            screen.print_line("edit ", (edit, "dim"), f" {path}")
    for path, reason in result.unchanged.items():
        screen.note(f"Unchanged {path}: {reason}.")
    screen.note(f"{counted(len(result.edits), 'folder')} changed, {len(result.unchanged)} unchanged.")
