"""`pfspark apply`, `show`, `org`, `suspend` and `resume`: configure an organization and its options."""

from __future__ import annotations

from typing import TYPE_CHECKING, Annotated

import typer

from pfspark.cli import options
from pfspark.cli.commands.inspection import print_query
from pfspark.cli.output import screen
from pfspark.config.escaping import escape_toml
from pfspark.errors import UsageError
from pfspark.model.constants import PlanAction

if TYPE_CHECKING:
    from pfspark.lake import Lake
    from pfspark.lake.configuration.planning import Plan

PANEL = "Organizations"

commands = typer.Typer()
org_commands = typer.Typer(help="Show or change an organization's options.")
commands.add_typer(org_commands, name="org", rich_help_panel=PANEL)

File = Annotated[str, typer.Argument(help="TOML file with the profile, policy, hosts, stores, links, folders and schemas.")]
Editor = Annotated[str | None, typer.Option("--store", help="Store for folder edits. Defaults to the first with the hierarchy.")]


@commands.command(rich_help_panel=PANEL)
def apply(
    file: File, store: Editor = None,
    prune: Annotated[bool, typer.Option("--prune", help="Remove objects that are not in the file.")] = False,
    dry_run: Annotated[bool, typer.Option("--dry-run", help="Print the plan without applying it.")] = False,
    host: options.Host = None,
    lake: options.LakeName = None, org: options.Org = None, now: options.Now = None, json: options.Json = False,
) -> None:  # fmt: skip
    """Update an organization to match a TOML file, printing the plan first."""
    from pfspark.config.files.documents import organization_document

    at = options.parse_now(now)
    document, source = organization_document(
        file
    )  # A pipe can be read only once, and a bad file should fail before the lake opens.
    with options.open_lake(lake, "planning") as opened:
        from pfspark.lake.configuration.organizations import plan_declaration

        plan = plan_declaration(opened._context, document, label=source, store=store, prune=prune, org=org, at=at, host=host)
        apply_plan(opened, plan, json=json, dry_run=dry_run)


def apply_plan(lake: Lake, plan: Plan, *, json: bool, dry_run: bool = False) -> None:
    """Print a plan, then apply it unless `dry_run` is set."""
    from pfspark.lake.configuration.organizations import commit_plan

    declared = plan.as_declared()
    shown = plan if json else declared
    records = (record for record in shown.lines() if json or record["what"] != PlanAction.SAME or record["says"])
    screen.print_records(records, json=json)
    if plan.left_out:
        screen.note(f"Ignored scenario-only settings: {', '.join(plan.left_out)}")
    counts = (
        ", ".join(f"{shown.count(action)} {label}" for action, label in _COUNT_LABELS.items() if shown.count(action))
        or "nothing declared"
    )
    at = f"; folder edits at {plan.store}" if plan.rows["edits"] else ""
    if plan.is_empty:
        outcome = "nothing to do"
    elif dry_run:
        outcome = "dry run, nothing changed"
    else:
        commit_plan(lake._context, plan)
        outcome = "done"
    screen.note(f"{plan.org}: {counts}{at}. ", (outcome, "green" if outcome == "done" else "dim"))
    warn_of_unlinked(declared.unlinked)


_COUNT_LABELS = {
    PlanAction.ADD: "to add", PlanAction.CHANGE: "to change", PlanAction.REMOVE: "to remove", PlanAction.STAYS: "kept",
    PlanAction.SAME: "unchanged",
}  # fmt: skip


def warn_of_unlinked(sites: tuple[str, ...]) -> None:
    """Print a warning for each site that has no links."""
    for site in sites:
        screen.note((f"Site {site} has no links, so messages cost 1 with no delay. Add one with `pfspark link`.", "yellow"))


@commands.command(rich_help_panel=PANEL)
def show(
    store: Annotated[str | None, typer.Option("--store", help="Hierarchy source (default: first store that has it).")] = None,
    toml: Annotated[bool, typer.Option("--toml", help="Print TOML, unless --json is set.")] = True,
    lake: options.LakeName = None, org: options.Org = None, as_of: options.AsOf = None, json: options.Json = False,
) -> None:  # fmt: skip
    """Print an organization's configuration as TOML for `apply`."""
    import tomlkit

    when = options.round_or_time(as_of)
    with options.open_lake(lake) as opened:
        from pfspark.lake.configuration.organizations import declaration_record, export_declaration

        if json:
            screen.print_json(declaration_record(opened._context, store=store, as_of=when, org=org))
        else:
            text = tomlkit.dumps(export_declaration(opened._context, store=store, as_of=when, org=org))
            for line in escape_toml(text).removesuffix("\n").split("\n"):
                screen.print_line(line)


@org_commands.command("show")
@options.tabular
def show_options(
    lake: options.LakeName = None, org: options.Org = None, as_of: options.AsOf = None, json: options.Json = False
) -> None:
    """Show the effective options and how they differ from the profile."""
    print_query("options", None, None, lake, org, as_of, json)


@org_commands.command("set")
def set_options(
    assignments: Annotated[list[str] | None, typer.Argument(help="Options, such as interval=5m.", metavar="NAME=VALUE…")] = None,
    profile: Annotated[str | None, typer.Option(help="Replication profile.")] = None,
    lake: options.LakeName = None, org: options.Org = None,
) -> None:  # fmt: skip
    """Change an organization's options or profile. Omitted options keep their values."""
    overrides = options.parse_policy(assignments or [])
    if not overrides and profile is None:
        raise UsageError("Nothing to set. Specify NAME=VALUE or --profile. Run `pfspark org show` to list the options.")
    with options.open_lake(lake) as opened:
        from pfspark.lake.configuration.organizations import update_options

        update_options(opened._context, overrides, profile, org=org)


@commands.command(rich_help_panel=PANEL)
def suspend(lake: options.LakeName = None, org: options.Org = None) -> None:
    """Suspend content replication. Hierarchy replication continues."""
    with options.open_lake(lake) as opened:
        from pfspark.lake.configuration.directory import set_suspended

        set_suspended(opened._context, org)


@commands.command(rich_help_panel=PANEL)
def resume(lake: options.LakeName = None, org: options.Org = None) -> None:
    """Resume content replication."""
    with options.open_lake(lake) as opened:
        from pfspark.lake.configuration.directory import set_suspended

        set_suspended(opened._context, org, False)
