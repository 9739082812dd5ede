"""`pfspark publish`: write tables that plain SQL can read as of any published round."""

from __future__ import annotations

from typing import Annotated

import typer

from pfspark.cli import options
from pfspark.cli.commands.inspection import PANEL
from pfspark.cli.output import screen
from pfspark.model.units import counted

commands = typer.Typer()


@commands.command(rich_help_panel=PANEL)
def publish(
    target: Annotated[str, typer.Argument(help="Directory, URL or CATALOG.SCHEMA outside the lake.")],
    lake: options.LakeName = None,
    json: options.Json = False,
) -> None:
    """Write the status of replication to ordinary Delta tables. This sends no data to other sites.

    They have the row count, lag, conflicts and problem of each replicated table, and the replicas, gaps, folders and hosts of the
    last round. Plain SQL can read them with VERSION AS OF, TIMESTAMP AS OF and table_changes. See `pfspark docs time-travel`.
    """
    with options.open_lake(lake, "publishing") as opened:
        options.require_persistent(opened, target)
        record = opened.publish(target)
    if json:
        screen.print_json(record)
    elif record["new"]:
        rows = counted(sum(record["rows"].values()), "row")
        screen.print_line(f"published round {record['round']} to {record['target']} ({rows} changed)")
    else:
        screen.print_line(f"round {record['round']} is already published to {record['target']}")
