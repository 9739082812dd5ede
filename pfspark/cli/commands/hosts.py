"""`pfspark host`: list the lakes that replicate an organization."""

from __future__ import annotations

import typer

from pfspark.cli import options
from pfspark.cli.output import screen

commands = typer.Typer()
host = typer.Typer(help="List the hosts of an organization that spans several lakes.")
commands.add_typer(host, name="host", rich_help_panel="Organizations")


@host.command("list")
@options.tabular
def list_hosts(lake: options.LakeName = None, org: options.Org = None, json: options.Json = False) -> None:
    """List hosts with their reachability, last round read, lag and last error."""
    with options.open_lake(lake, "reading peers") as opened:
        records = opened.hosts(org=org)
        screen.print_records(records, json=json, show_orgs=len({record["org"] for record in records}) > 1)
        if not records:
            screen.note("The organization runs in one lake. To add a site, see `pfspark docs hosts`.")
