"""`pfspark syncs`: inspect the syncs of a lake, and decide about the deletions that they hold."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from itertools import groupby
from typing import TYPE_CHECKING, Annotated, Any

import typer

from pfspark.cli import options
from pfspark.cli.commands.replicate import PANEL
from pfspark.cli.output import screen
from pfspark.model.command_lines import run
from pfspark.model.units import counted

if TYPE_CHECKING:
    from pfspark.lake.syncs import Syncs

commands = typer.Typer()
syncs = typer.Typer(help="Approve or reject held changes, and list the syncs of tables, files and mail.")
commands.add_typer(syncs, name="syncs", rich_help_panel=PANEL)

ListId = Annotated[str, typer.Argument(help="ID of the list, as `pfspark syncs held` shows it.", metavar="LIST")]


@contextmanager
def _opened(lake: str | None, org: str | None = None) -> Iterator[Syncs]:
    with options.open_lake(lake) as opened:
        from pfspark.lake.syncs import Syncs

        yield Syncs(opened, org=org)


def _list_of(held: Mapping[str, Any]) -> tuple[str, str, str, str | None, str | None]:
    return held["list"], held["target"], held["store"], held.get("subject"), held.get("effects")


def _describe_list(known: Syncs, list_id: str, entries: int) -> str:
    """Return what a list holds, given the number of its entries."""
    return known.subject_of(list_id) or counted(entries, "deletion")


@syncs.command("list")
def list_syncs(lake: options.LakeName = None, org: options.Org = None, json: options.Json = False) -> None:
    """List the syncs that have run in this lake, with their problems."""
    with _opened(lake, org) as known:
        records = known.status()
        screen.print_records(records, json=json, show_orgs=len({each["org"] for each in records}) > 1, empty_message="no syncs")


@syncs.command()
def held(lake: options.LakeName = None, org: options.Org = None, json: options.Json = False) -> None:
    """List the changes that wait for a decision, with what an approval and a rejection will do."""
    list_id = None
    with _opened(lake, org) as known:
        from pfspark.query.syncs.sync_health import plain_name

        for (list_id, target, store, subject, effects), records in groupby(known.held(), _list_of):
            screen.print_records(records, json=json)
            at_lake = "--lake", known.where
            described = [
                f"The sync of {plain_name(target)} at {store} holds {subject or 'these deletions'}",
                *filter(None, [effects]),
            ]
            screen.print_problem(
                f"{'. '.join(described)}. To approve, {run('syncs', 'approve', list_id, *at_lake)}. "
                f"To reject, {run('syncs', 'reject', list_id, *at_lake)}."
            )
    if list_id is None:
        screen.note(("no held deletions", "dim"))


@syncs.command()
def approve(list_id: ListId, lake: options.LakeName = None) -> None:
    """Let the listed changes go ahead, as `pfspark syncs held` describes. The sync can keep running.

    This can delete or replace rows, files or mail at this site or at all sites. For a held replacement, this site's table is
    replaced, and its changes that the replacement lacks are lost.
    """
    with _opened(lake) as known:
        screen.note(f"Approved {_describe_list(known, list_id, known.approve(list_id))}. The sync's next pass carries that out.")


@syncs.command()
def reject(list_id: ListId, lake: options.LakeName = None) -> None:
    """Refuse the listed changes, as `pfspark syncs held` describes. The sync can keep running.

    Deletions, drops and rebuilds are undone, and a table whose first pass is held stays local. For a held replacement or held
    updates, this site's table replaces those of all other sites instead.
    """
    with _opened(lake) as known:
        screen.note(f"Rejected {_describe_list(known, list_id, known.reject(list_id))}. The sync's next pass carries that out.")


@syncs.command()
def forget(
    sync: Annotated[str, typer.Argument(help="ID of the sync, as `pfspark syncs list` shows it.")], lake: options.LakeName = None
) -> None:
    """Stop reporting a sync that was retired. Changes no file, mail or row."""
    with _opened(lake) as known:
        known.forget(sync)
    screen.note(f"Sync {sync} is no longer reported, unless it runs again.")
