"""`pfspark syncs`: inspect the syncs of a lake, and decide about the deletions that they hold."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from itertools import groupby
from operator import itemgetter
from typing import TYPE_CHECKING, Annotated

import typer

from pfspark.cli import options
from pfspark.cli.commands.folders import PANEL
from pfspark.cli.output import screen
from pfspark.model.units import counted

if TYPE_CHECKING:
    from pfspark.lake.syncs import Syncs

commands = typer.Typer()
syncs = typer.Typer(help="List syncs, and approve or reject the deletions that they hold.")
commands.add_typer(syncs, name="syncs", rich_help_panel=PANEL)

ListId = Annotated[str, typer.Argument(help="ID of the list, as `pfspark syncs held` shows it.", metavar="LIST")]


@contextmanager
def _opened(lake: str | None, org: str | None = None) -> Iterator[Syncs]:
    with options.open_lake(lake) as opened:
        from pfspark.lake.syncs import Syncs

        yield Syncs(opened, org=org)


@syncs.command("list")
def list_syncs(lake: options.LakeName = None, org: options.Org = None, json: options.Json = False) -> None:
    """List the syncs that have run in this lake, with their problems."""
    with _opened(lake, org) as known:
        records = known.status()
        screen.print_records(records, json=json, show_orgs=len({each["org"] for each in records}) > 1, empty_message="no syncs")


@syncs.command()
def held(lake: options.LakeName = None, org: options.Org = None, json: options.Json = False) -> None:
    """List the deletions that --max-delete holds back."""
    list_id = None
    with _opened(lake, org) as known:
        for (list_id, target, store), records in groupby(known.held(), itemgetter("list", "target", "store")):
            screen.print_records(records, json=json)
            screen.note(f"The sync of {target} at {store} holds these deletions.")
            screen.note(f"To apply them: pfspark syncs approve {list_id}")
            screen.note(f"To undo them:  pfspark syncs reject {list_id}")
    if list_id is None:
        screen.note(("no held deletions", "dim"))


@syncs.command()
def approve(list_id: ListId, lake: options.LakeName = None) -> None:
    """Apply the listed deletions, at all sites. The sync can keep running."""
    with _opened(lake) as known:
        screen.note(f"Approved {counted(known.approve(list_id), 'deletion')}. The sync's next pass carries that out.")


@syncs.command()
def reject(list_id: ListId, lake: options.LakeName = None) -> None:
    """Undo the listed deletions. The sync can keep running."""
    with _opened(lake) as known:
        screen.note(f"Rejected {counted(known.reject(list_id), 'deletion')}. The sync's next pass carries that out.")


@syncs.command()
def forget(
    sync: Annotated[str, typer.Argument(help="ID of the sync, as `pfspark syncs list` shows it.")], lake: options.LakeName = None
) -> None:
    """Stop reporting a sync that was retired. Changes no file, mail or row."""
    with _opened(lake) as known:
        known.forget(sync)
    screen.note(f"Sync {sync} is no longer reported, unless it runs again.")
