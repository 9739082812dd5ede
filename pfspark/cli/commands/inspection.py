"""Inspection commands, such as `status`, `items`, `cat` and `why`, for the current state or an earlier round."""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterable
from itertools import islice
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from pfspark.cli import completion, options
from pfspark.cli.output import progress, screen
from pfspark.cli.output.formatting import is_settled, needs_attention
from pfspark.errors import UsageError, ViolationError
from pfspark.model.command_lines import optional, run
from pfspark.model.output_schemas import JsonRecord
from pfspark.model.units import counted, parse_duration

if TYPE_CHECKING:
    from pfspark.lake import Lake

PANEL = "Inspection"

commands = typer.Typer()

EMPTY_MESSAGES = {
    "state": "no replicas yet", "folders": "no folders yet", "stores": "no stores yet", "items": "no items", "gaps": "no gaps",
    "messages": "no messages", "rounds": "no rounds", "edits": "no edits", "links": "no links", "options": "no organizations yet",
    "events": "no events",
}  # fmt: skip
"""The message for an empty result, by kind of query."""

MAX_LISTED_REPLICAS = 20
"""The number of replicas above which `status` omits those that are in sync."""

StoreFilter = Annotated[str | None, typer.Option("--store", help="Filter by store.", autocompletion=completion.stores)]
FolderFilter = Annotated[
    str | None, typer.Option("--folder", help="Filter by folder path or ID.", autocompletion=completion.folders)
]


@commands.command(rich_help_panel=PANEL)
def status(
    store: StoreFilter = None, folder: FolderFilter = None,
    check: Annotated[bool, typer.Option("--check", help="Exit with code 3 if work, a peer or a sync is overdue.")] = False,
    max_age: Annotated[
        str | None, typer.Option(help="Age at which --check reports a gap, edit, round, lag or sync problem.", show_default="0m")
    ] = None,
    watch: Annotated[bool, typer.Option("--watch", help="Refresh on every change until Ctrl-C.")] = False,
    lake: options.LakeName = None, org: options.Org = None, as_of: options.AsOf = None, json: options.Json = False,
) -> None:  # fmt: skip
    """Show whether replicas and synchronized targets are in sync, what is missing and when the next round is due."""
    when, age = options.round_or_time(as_of), parse_duration(max_age or "0m")
    if max_age is not None and not check:
        raise UsageError("--max-age requires --check. Add --check.")
    if watch and (check or as_of):
        raise UsageError("Cannot combine --watch with --check or --as-of. Run them separately.")
    if check and (store or folder):
        raise UsageError("--check applies to whole organizations. Remove --store and --folder.")
    with options.open_lake(lake) as opened:
        from pfspark.lake.reading.snapshots import check_exists
        from pfspark.lake.record_queries import status_records
        from pfspark.query.syncs import sync_health

        check_exists(opened._context, store, folder, when, org=org)
        for _ in progress.watch(_status_version(opened, org), "waiting for a change") if watch else (0,):
            records = list(status_records(opened._context, when, org=org))
            screen.print_records(records, json=json, empty_message="no organizations yet")
            problems = [each for record in records for each in record.get("sync_problems", ())]
            for problem in () if json else problems:
                screen.print_line((sync_health.describe(problem), "yellow"))
            replicas: Iterable[JsonRecord] = opened.lines("replicas", when, org=org, store=store, folder=folder)
            total = sum(record["replicas"] for record in records)
            if total <= MAX_LISTED_REPLICAS or json or store or folder:
                screen.print_records(replicas, json=json, show_orgs=len(records) > 1)
            else:
                _print_unsettled(replicas, show_orgs=len(records) > 1)
            for reason in opened._context.config_errors.values():
                screen.note(reason)
        overdue = opened.overdue(age, as_of=when, org=org) if check else []
    if overdue:
        for message in overdue:
            screen.note((message, "yellow"))
        explaining = [("syncs", "list"), ("why", "--all")] if problems else [("why", "--all")]
        remedy = f"For the causes, {' and '.join(run(*each, *optional(lake=lake)) for each in explaining)}."
        raise ViolationError(f"{counted(len(overdue), 'check')} overdue by more than {max_age or '0m'}. {remedy}")


def _status_version(lake: Lake, org: str | None) -> Callable[[], object]:
    """Return a function whose result changes with the lake, the problems of its syncs, and each round or error of a peer."""
    from pfspark.query.syncs import sync_health

    context, has_peers = lake._context, bool(lake.hosts(org=org))
    snapshot, orgs = context.tables.recent_snapshot(), [org] if org else context.organizations
    return lambda: (
        context.version(),
        [(each["sync"], each["problem"], each["count"]) for name in orgs for each in sync_health.problems(snapshot, name)],
        has_peers and [(record["round"], record["error"]) for record in lake.hosts(org=org)],
    )


def _print_unsettled(replicas: Iterable[JsonRecord], *, show_orgs: bool) -> None:
    """List the replicas that need attention, and only count the others."""
    listed, settled, unknown = [], 0, 0
    for record in replicas:
        if is_settled(record):
            settled += 1
        elif needs_attention(record):
            listed.append(record)
        else:
            unknown += 1
    screen.print_records(listed, json=False, show_orgs=show_orgs)
    unverified = f", and {unknown:,} with a peer that could not be read" if unknown else ""
    noun = "other replica" if listed or unknown else "replica"
    screen.note((f"{counted(settled, noun)} in sync{unverified}. Use --store, --folder or --json to list them.", "dim"))


@commands.command(rich_help_panel=PANEL)
@options.tabular
def state(
    store: StoreFilter = None, folder: FolderFilter = None, lake: options.LakeName = None, org: options.Org = None,
    as_of: options.AsOf = None, json: options.Json = False,
) -> None:  # fmt: skip
    """Show each replica's applied, unsent, missing and lost change numbers."""
    print_query("state", store, folder, lake, org, as_of, json)


@commands.command(rich_help_panel=PANEL)
@options.tabular
def items(
    store: StoreFilter = None, folder: FolderFilter = None, lake: options.LakeName = None, org: options.Org = None,
    as_of: options.AsOf = None, json: options.Json = False,
    limit: Annotated[int | None, typer.Option("--limit", min=0, metavar="N", help="Show only the first N rows.")] = None,
) -> None:  # fmt: skip
    """List the items visible at each store."""
    print_query("items", store, folder, lake, org, as_of, json, limit)


@commands.command(rich_help_panel=PANEL)
def cat(
    item: Annotated[str, typer.Argument(help="Item name, item ID (PFS1:7) or @EDIT_ID.")],
    store: options.Store,
    folder: options.Folder,
    lake: options.LakeName = None,
    org: options.Org = None,
    as_of: options.AsOf = None,
) -> None:
    """Print the body of an item as a store shows it.

    A file or pipe receives the exact bytes. A terminal receives only printable text.
    """
    from pfspark.lake.reading.item_body import read_body

    when = options.round_or_time(as_of)
    with options.open_lake(lake) as opened:
        screen.print_body(read_body(opened._context, store, folder, item, org=org, as_of=when))


@commands.command(rich_help_panel=PANEL)
@options.tabular
def gaps(
    store: StoreFilter = None, folder: FolderFilter = None, lake: options.LakeName = None, org: options.Org = None,
    as_of: options.AsOf = None, json: options.Json = False,
) -> None:  # fmt: skip
    """List missing change numbers and their backfill requests."""
    print_query("gaps", store, folder, lake, org, as_of, json)


@commands.command(rich_help_panel=PANEL)
@options.tabular
def why(
    item: Annotated[str | None, typer.Argument(help="Item name, change number (PFS1:7), CNSet or @EDIT_ID.")] = None,
    store: StoreFilter = None, folder: FolderFilter = None,
    all_: Annotated[bool, typer.Option("--all", help="Summarize all missing changes by cause, oldest first.")] = False,
    lake: options.LakeName = None, org: options.Org = None, as_of: options.AsOf = None, json: options.Json = False,
) -> None:  # fmt: skip
    """Explain why an item is missing from a store and what happens next.

    Omit the item to explain all missing changes.
    """
    from pfspark.query.explain.reasons import counted

    when = options.round_or_time(as_of)
    if all_ and item is not None:
        raise UsageError(f"Cannot combine item {item!r} with --all. Use only one.")
    if not (all_ or folder or store):
        raise UsageError("Nothing to explain. Specify --folder and --store, or use --all.")
    with options.open_lake(lake) as opened:
        from pfspark.lake.diagnostics import describe_unlisted, why_records

        multi_org = options.selects_several_orgs(opened, org)
        records = why_records(opened._context, item, folder=folder, store=store, as_of=when, org=org)
        kind, output = ("cause", counted(records)) if all_ else ("why", records)
        unlisted = store and folder and describe_unlisted(opened._context, store, folder, as_of=when, org=org)
        screen.print_records(output, json=json, show_orgs=multi_org, empty_message=unlisted or "nothing is missing", kind=kind)


@commands.command(rich_help_panel=PANEL)
def trace(
    item: Annotated[str, typer.Argument(help="Item name, change number (PFS1:7), CNSet or @EDIT_ID.")],
    folder: Annotated[str, typer.Option("--folder", help="Folder path or ID.")],
    store: Annotated[str | None, typer.Option("--store", help="Show only events that involve this store.")] = None,
    lake: options.LakeName = None, org: options.Org = None, as_of: options.AsOf = None, json: options.Json = False,
) -> None:  # fmt: skip
    """Show an item's replication history across all stores."""
    when = options.round_or_time(as_of)
    with options.open_lake(lake) as opened:
        from pfspark.lake.diagnostics import trace_records
        from pfspark.lake.reading.snapshots import check_exists

        check_exists(opened._context, store, None, when, org=org)
        screen.print_timeline(list(trace_records(opened._context, item, folder=folder, as_of=when, org=org)), store, json=json)


@commands.command(rich_help_panel=PANEL)
@options.tabular
def diff(
    before: Annotated[str, typer.Argument(help="Earlier round number or time.")],
    after: Annotated[str | None, typer.Argument(help="Later round number or time. Defaults to the latest round.")] = None,
    store: StoreFilter = None, folder: FolderFilter = None, lake: options.LakeName = None, org: options.Org = None,
    as_of: options.AsOf = None, json: options.Json = False,
) -> None:  # fmt: skip
    """Compare folders, replicas, change numbers and gaps between two rounds or times."""
    if after is not None and as_of is not None:
        raise UsageError(f"Cannot combine the end point {after!r} with --as-of {as_of!r}. Use only one.")
    points = options.round_or_time(before), options.round_or_time(as_of if after is None else after)
    with options.open_lake(lake) as opened:
        from pfspark.lake.diagnostics import diff_records

        multi_org = options.selects_several_orgs(opened, org)
        records = diff_records(opened._context, *points, store=store, folder=folder, org=org)
        screen.print_records(records, json=json, show_orgs=multi_org, empty_message="nothing changed", kind="diff")


@commands.command(rich_help_panel=PANEL)
def metrics(
    lake: options.LakeName = None, org: options.Org = None, as_of: options.AsOf = None, json: options.Json = False
) -> None:  # fmt: skip
    """Print replication metrics in Prometheus format."""
    from pfspark.query.reporting.metrics import Metrics, samples

    when, collector = options.round_or_time(as_of), None if json else Metrics()
    with options.open_lake(lake) as opened:
        from pfspark.lake.reading.snapshots import open_reader

        reader = open_reader(opened._context, when, org)
        if collector is None:
            screen.print_records(samples(reader), json=True)
        else:
            collector.update(reader)
            print(collector.text(), end="", flush=True)


@commands.command(rich_help_panel=PANEL)
def report(
    file: Annotated[Path, typer.Argument(help="Output HTML file.")],
    lake: options.LakeName = None, org: options.Org = None, as_of: options.AsOf = None,
) -> None:  # fmt: skip
    """Write a self-contained HTML report of replicas, gaps, messages and links."""
    from pfspark.storage.backup import copy_access

    when = options.round_or_time(as_of)
    with options.open_lake(lake, "building the report") as opened:
        text = opened.report(as_of=when, org=org).html
    try:
        copy_access.prepare_file(opened._context.tables, file)
        file.write_text(text, encoding="utf-8")
    except OSError as error:
        raise UsageError(f"Cannot write {str(file)!r}: {error.strerror}. Choose a writable path.") from None
    screen.note(f"Wrote {file} ({len(text.encode()):,} bytes).")


@commands.command(rich_help_panel=PANEL)
@options.tabular
def referrals(
    store: StoreFilter = None, folder: FolderFilter = None,
    site: Annotated[str | None, typer.Option("--site", help="Filter by site.")] = None,
    lake: options.LakeName = None, org: options.Org = None, as_of: options.AsOf = None, json: options.Json = False,
) -> None:  # fmt: skip
    """Show the replicas to which each store refers clients."""
    when = options.round_or_time(as_of)
    with options.open_lake(lake) as opened:
        from pfspark.lake.record_queries import referral_records

        multi_org = options.selects_several_orgs(opened, org)
        records = referral_records(opened._context, store, folder, when, site=site, org=org)
        screen.print_records(
            records, json=json, show_orgs=multi_org, empty_message=_empty_message("folders", store), kind="referral"
        )


def print_query(
    kind: str, store: str | None, folder: str | None, lake: str | None, org: str | None, as_of: str | None, json: bool,
    limit: int | None = None,
) -> None:  # fmt: skip
    """Print the records of one kind, optionally filtered by store or folder, under a heading per organization."""
    when = options.round_or_time(as_of)
    with options.open_lake(lake) as opened:
        multi_org = kind != "rounds" and options.selects_several_orgs(opened, org)
        records = opened.lines(kind, when, org=org, store=store, folder=folder)
        limited = records if limit is None else islice(records, min(limit, sys.maxsize))
        screen.print_records(
            limited,
            json=json,
            show_orgs=multi_org,
            empty_message="" if limit == 0 else _empty_message(kind, store),
            kind=kind.removesuffix("s"),
        )
        if limit is not None and next(records, None) is not None:
            screen.note((f"Output truncated to {counted(limit, 'row')}. Raise or remove --limit to see more.", "dim"))


def _empty_message(kind: str, store: str | None) -> str:
    """Return the message for an empty result. With a store filter it omits "yet", because that store may be retired."""
    return EMPTY_MESSAGES[kind] if store is None else f"{EMPTY_MESSAGES[kind].removesuffix(' yet')} at {store}"
