"""`pfspark restore`, `audit`, `backup` and `maintain`: restore a store, and check, copy and compact the tables."""

from __future__ import annotations

import sys
from collections.abc import Mapping, Sequence
from datetime import datetime
from typing import TYPE_CHECKING, Annotated

import typer

from pfspark.cli import options
from pfspark.cli.output import progress, screen
from pfspark.errors import PfsparkError, UsageError, ViolationError
from pfspark.model.command_lines import run
from pfspark.model.output_schemas import JsonRecord
from pfspark.model.units import counted, parse_duration

if TYPE_CHECKING:
    from pfspark.lake import Lake

PANEL = "Maintenance"
PEERS, MANUAL = "peers", "restore files"
"""The ID of the comparison with a peer, and the repair that only the user can make."""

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
        result = opened.restore(store, when, org=org, now=at, resubmit_lost=again, accepted_losses=lost)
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
    peers: Annotated[bool, typer.Option("--peers", help="Also compare the content of shared replicas with other hosts.")] = False,
    plan: Annotated[bool, typer.Option("--repair-plan", help="Show the proposed repairs without applying them.")] = False,
    repair: Annotated[bool, typer.Option("--repair", help="Apply the repairs and audit again.")] = False,
    yes: Annotated[bool, typer.Option("--yes", help="With --repair, also apply the repairs that may lose data.")] = False,
    json: options.Json = False,
) -> None:
    """Check the tables against the replication invariants. Exit with code 3 if any is violated."""
    when = options.round_or_time(as_of)
    if when is not None and (plan or repair):
        raise UsageError("Cannot repair a past round. Remove --as-of to use --repair-plan or --repair.")
    if yes and not repair:
        raise UsageError("--yes confirms a repair. Add --repair, or remove --yes.")
    with options.open_lake(lake, "checking invariants", examine=True, scans_lake=True) as opened:
        from pfspark.lake.maintenance import apply_repairs, plan_repairs

        checks, where = _audit(opened, when, peers=peers, json=json), opened._context.where
        next_step = f"To see the write history, {run('log', 'rounds', '--lake', where)}."
        unchanged, planned = True, None
        while (plan or repair) and any(record["rows"] and record["id"] != PEERS for record in checks):
            unreadable = any(record["rows"] is None and record["id"] != PEERS for record in checks) or bool(checks[0]["rows"])
            if (remedies := plan_repairs(opened._context, unreadable=unreadable)) == planned:
                break
            screen.print_records([remedy.to_record() for remedy in remedies], json=json)
            if not remedies:
                screen.note("No automatic repair is available. To restore a backup, see `pfspark docs recovery`.")
            manual = [each for each in remedies if each.what == MANUAL or (each.may_lose_data and not yes)]
            if manual:
                next_step = f"{manual[0].says} Command: {manual[0].command}"
            if manual or not repair or not remedies:
                break
            apply_repairs(opened._context, remedies, accept_loss=yes)
            checks, unchanged, planned = _audit(opened, None, peers=peers, json=json), False, remedies
            if not unreadable:  # only damaged files can hide other findings
                break
    _report_findings(checks, "Nothing was changed. " if unchanged else "", next_step, where)


def _audit(lake: Lake, when: int | datetime | None, *, peers: bool, json: bool) -> list[JsonRecord]:
    """Audit a lake and print the result. Return the checks."""
    *records, certificate = lake.audit(when, peers=peers)
    _print_audit(sorted(records, key=lambda record: record["kind"] != "check"), certificate, json=json)
    return [record for record in records if record["kind"] == "check"]


def _report_findings(checks: Sequence[JsonRecord], note: str, next_step: str, lake: str) -> None:
    """Raise an error if a check failed, or if a peer could not be compared."""
    if violated := [record for record in checks if record["rows"]]:
        if all(record["id"] == PEERS for record in violated):
            next_step = "To resolve the differences, see `pfspark docs hosts`."
        raise ViolationError(f"Invariants violated: {'; '.join(map(_describe_violation, violated))}. {note}{next_step}")
    if any(record["id"] == PEERS and record["rows"] is None for record in checks):
        listing = run("host", "list", "--lake", lake)
        raise PfsparkError(f"This lake is intact, but a host could not be compared. To see the cause, {listing}.")


@commands.command(rich_help_panel=PANEL)
def backup(
    target: Annotated[str, typer.Argument(help="Directory, URL or CATALOG.SCHEMA that is empty or has an earlier backup.")],
    verify: Annotated[bool, typer.Option(help="Read the whole backup and check its ledger, row digests and bodies.")] = True,
    lake: options.LakeName = None,
    json: options.Json = False,
) -> None:
    """Copy the last round and the pending edits to a location that opens as a lake.

    Rounds and edits may continue meanwhile. A repeated backup copies only what is new.
    """
    with options.open_lake(lake, "backing up", scans_lake=True) as opened:
        record = opened.backup(target, verify=verify)
    if json:
        screen.print_json(record)
        return
    copied = "" if record["files"] is None else f"{counted(record['files'], 'new file')}, {counted(record['bytes'], 'byte')}, "
    screen.print_line(f"backed up round {record['round']} to {record['target']} ({copied}{'' if verify else 'not '}verified)")


@commands.command(rich_help_panel=PANEL)
def maintain(
    lake: options.LakeName = None,
    now: options.Now = None,
    json: options.Json = False,
    history: Annotated[
        str | None, typer.Option(metavar="DURATION", help="Retain past rounds for this long from now on, such as 7d.")
    ] = None,
) -> None:
    """Compact the lake, and remove its obsolete records and expired data.

    Run it once a day. It changes none of your tables, files or mail, but `trace` and `report` then show less detail about
    earlier rounds. --json prints the number of rows removed from each of the lake's tables.
    """
    at, retained = options.parse_now(now), None if history is None else parse_duration(history)
    with options.open_lake(lake, "compacting", scans_lake=True) as opened:
        removed = opened.maintain(at, _note_if_skipped, history=retained)
    if json:
        screen.print_json({"kind": "maintain", **removed})
    else:
        screen.print_line(_maintenance_summary(removed))


def _note_if_skipped(step: str) -> None:
    if step.startswith("skipped"):
        screen.note((step, "yellow"))


def _maintenance_summary(removed: Mapping[str, int]) -> str:
    """Describe the rows that maintenance has removed from the lake's tables.

    >>> _maintenance_summary({"content": 1, "state": 1200, "backfill": 34})
    'Removed 1 expired piece of data and 1,234 obsolete records from the lake.'
    >>> _maintenance_summary({})
    'Removed nothing from the lake.'
    """
    bodies = removed.get("content", 0)
    records = sum(removed.values()) - bodies
    parts = [f"{counted(bodies, 'expired piece')} of data"] if bodies else []
    parts += [counted(records, "obsolete record")] if records else []
    return f"Removed {' and '.join(parts) or 'nothing'} from the lake."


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
