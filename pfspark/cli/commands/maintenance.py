"""`pfspark restore`, `audit` and `maintain`: restore a store, check the tables, and compact them."""

from __future__ import annotations

import sys
from collections.abc import Sequence
from typing import Annotated

import typer

from pfspark.cli import options
from pfspark.cli.output import progress, screen
from pfspark.errors import PfsparkError, UsageError, ViolationError
from pfspark.model.output_schemas import JsonRecord
from pfspark.model.units import counted

PANEL = "Maintenance"

commands = typer.Typer()


@commands.command(rich_help_panel=PANEL)
def restore(
    store: Annotated[str, typer.Option("--store", help="Store to restore.")],
    to: Annotated[str, typer.Option("--to", help="Round number or time to restore to.", metavar="ROUND|TIME")],
    again: Annotated[bool, typer.Option("--again", help="Reapply otherwise lost changes with new change numbers.")] = False,
    yes: Annotated[bool, typer.Option("--yes", help="Skip the confirmation prompt.")] = False,
    lake: options.LakeName = None,
    org: options.Org = None,
    now: options.Now = None,
    json: options.Json = False,
) -> None:
    """Restore a store to an earlier round as a new incarnation.

    Lists any changes that would be lost and asks for confirmation first.
    """
    when, at = options.round_or_time(to), options.parse_now(now)
    with options.open_lake(lake, "restoring") as opened:
        lost = opened.losses(store, when, org=org)
        screen.print_records(lost, json=json)
        count = sum(record["changes"] for record in lost)
        summary = f"{counted(count, 'change')} held only by {store}"
        if lost.unread_hosts and not again:
            unknown = f"host {' and '.join(lost.unread_hosts)} cannot be read, so the loss is unknown"
            summary = f"up to {counted(count, 'change')}"
            screen.note((f"Warning: {unknown}. The changes listed survive only if they have reached it.", "yellow"))
            if not yes and not _confirm(f"This could permanently lose {summary}. Continue?"):
                raise PfsparkError(
                    f"Restore canceled: {unknown}. Try again when all hosts are reachable, or use --yes to risk {summary}."
                )
        elif lost and not (again or yes) and not _confirm(f"{summary} would be permanently lost. Continue?"):
            raise PfsparkError(
                f"Restore canceled: {summary} would be lost. Use --again to reapply them or --yes to discard them."
            )
        result = opened.restore(store, when, org=org, now=at, again=again, agreed=lost)
        if json:
            screen.print_round_json("restored", result)
        outcome = "will be reapplied" if again else "lost"
        screen.note(
            f"round {result.round}: restored {store} to {to} as a new incarnation" + (f"; {summary} {outcome}" if lost else "")
        )


@commands.command(rich_help_panel=PANEL)
def audit(
    lake: options.LakeName = None,
    as_of: options.AsOf = None,
    plan: Annotated[bool, typer.Option("--repair-plan", help="Show the proposed repairs without applying them.")] = False,
    repair: Annotated[bool, typer.Option("--repair", help="Apply the repairs and audit again.")] = False,
    json: options.Json = False,
) -> None:
    """Check the tables against the replication invariants. Exit with code 3 if any is violated."""
    when = options.round_or_time(as_of)
    if when is not None and (plan or repair):
        raise UsageError("Cannot repair a past round. Remove --as-of to use --repair-plan or --repair.")
    with options.open_lake(lake, "checking invariants", examine=True) as opened:
        from pfspark.lake.maintenance import apply_repairs, plan_repairs

        *checks, certificate = opened.audit(when)
        _print_audit(checks, certificate, json=json)
        violated = [record for record in checks if record["rows"]]
        all_checked = all(record["rows"] is not None for record in checks)
        can_plan = violated and certificate["round"] is not None
        remedies = plan_repairs(opened._context, unreadable=not all_checked) if can_plan and (plan or repair) else []
        screen.print_records([remedy.to_record() for remedy in remedies], json=json)
        if violated and (plan or repair) and not remedies:
            screen.note("No automatic repair is available.")
        if repair and remedies:
            apply_repairs(opened._context, remedies)
            *checks, certificate = opened.audit()
            _print_audit(checks, certificate, json=json)
            violated = [record for record in checks if record["rows"]]
    if violated:
        summary = "; ".join(_describe_violation(record) for record in violated)
        unchanged_note = "" if repair else "Nothing was changed. "
        raise ViolationError(
            f"Invariants violated: {summary}. {unchanged_note}Run `pfspark log rounds` to see the write history."
        )


@commands.command(rich_help_panel=PANEL)
def maintain(lake: options.LakeName = None, now: options.Now = None, json: options.Json = False) -> None:
    """Compact the tables and remove uncommitted and obsolete data.

    Run it once a day. It changes no store's content, but `trace` and `report` then show less detail about earlier rounds.
    """
    at = options.parse_now(now)
    with options.open_lake(lake, "compacting") as opened:
        removed = opened.maintain(at, lambda message: screen.note((message, "dim")))
        screen.print_counts("maintain", removed, json=json)


def _print_audit(checks: Sequence[JsonRecord], certificate: JsonRecord, *, json: bool) -> None:
    screen.print_records([*checks, certificate] if json else checks, json=json)
    rows = sum(table["rows"] for table in certificate["tables"].values() if table)
    if certificate["round"] is None:
        screen.note("The remaining checks were skipped because the ledger is unavailable.")
        return
    screen.note((f"Audited round {certificate['round']}, {counted(rows, 'row')}. Use --json for table digests.", "dim"))


def _describe_violation(record: JsonRecord) -> str:
    summary = f"{record['id']}, {counted(record['rows'], 'row')}"
    return f"{summary} such as {record['sample']}" if record["sample"] else summary


def _confirm(question: str) -> bool:
    with progress.paused(stdout=False):
        return sys.stdin.isatty() and sys.stderr.isatty() and typer.confirm(question, err=True)
