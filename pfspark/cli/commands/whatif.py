"""`pfspark whatif` and `drain`: simulate the effect of a change or outage without modifying the lake."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from datetime import datetime, timedelta
from itertools import product
from pathlib import Path
from typing import Annotated, Any

import typer

from pfspark.cli import options
from pfspark.cli.output import progress, screen
from pfspark.errors import ScenarioError, UsageError
from pfspark.model.units import parse_duration, show_duration

PANEL = "Simulation"
COMMAND_LINE_SOURCE = "command line"
CLOCK_OPTION = "status_clock"
"""The one option whose value contains commas (a list of times), so values to compare are separated by semicolons."""
OPTION_HELP = f"Override an option. Separate values to compare with commas (semicolons for {CLOCK_OPTION})."
TIMEOUT_OPTIONS = ("backfill_timeouts_local", "backfill_timeouts_remote")
"""Options that take three durations. A single duration d stands for d, 2d and 4d, as in R91."""

commands = typer.Typer()


@commands.command(rich_help_panel=PANEL)
def whatif(
    steps: Annotated[Path | None, typer.Argument(help="Scenario-format file with steps, faults, links or a policy.")] = None,
    until: Annotated[
        str, typer.Option("--until", help="End time, or duration to simulate after the last round.", metavar="TIME|SPAN")
    ] = "1d",
    cut: Annotated[list[str] | None, typer.Option("--cut", help="Disconnect a store.", metavar="STORE[@FROM..TO]")] = None,
    down: Annotated[list[str] | None, typer.Option("--down", help="Take a store down.", metavar="STORE[@FROM..TO]")] = None,
    add_replica: Annotated[
        list[str] | None, typer.Option("--add-replica", help="Add a replica.", metavar="FOLDER=STORE")
    ] = None,
    remove_replica: Annotated[
        list[str] | None, typer.Option("--remove-replica", help="Remove a replica.", metavar="FOLDER=STORE")
    ] = None,
    option: Annotated[
        list[str] | None, typer.Option("--option", help=OPTION_HELP, metavar="NAME=VALUE,...")
    ] = None,
    profile: Annotated[str | None, typer.Option("--profile", help="Profile to simulate.")] = None,
    interval: Annotated[str | None, typer.Option("--interval", help="Replication interval to simulate.")] = None,
    lake: options.LakeName = None, org: options.Org = None, as_of: options.AsOf = None, json: options.Json = False,
) -> None:  # fmt: skip
    """Simulate a change or outage and compare it with the baseline. Does not modify the lake."""
    when, end = options.round_or_time(as_of), options.time_or_duration(until)
    cut, down, add_replica, remove_replica, option = (each or [] for each in (cut, down, add_replica, remove_replica, option))
    outages = [*_outage_steps("cut", "heal", cut), *_outage_steps("down", "up", down)]
    replica_steps = [*_replica_steps("add_replica", add_replica), *_replica_steps("remove_replica", remove_replica)]
    replicas = [args for step in replica_steps for args in step.values()]
    stores = [*(text.partition("@")[0] for text in (*cut, *down)), *(each["replica"] for each in replicas)]
    assignments = [*option, *([f"interval={interval}"] if interval is not None else [])]
    with options.open_lake(lake, "simulating") as opened:
        from pfspark.config.files.documents import parse_toml, text_of
        from pfspark.lake.reading.snapshots import check_exists
        from pfspark.lake.whatif import editing_stores, whatif_records
        from pfspark.sim.baseline import validate_change

        document = parse_toml(text_of(steps), str(steps)) if steps else {}
        validate_change(document, str(steps))
        for store in stores:
            check_exists(opened._context, store, None, when, org=org)
        for each in [] if steps else replicas:  # a steps file may create the folder
            check_exists(opened._context, None, each["folder"], when, org=org)
        folders = [each["folder"] for each in replicas]
        editors = editing_stores(opened._context, org, when, folders=folders) if replica_steps else {}
        all_steps = [
            *document.get("steps", []),
            *outages,
            *({**each, "at": "0m"} for each in _with_editing_store(replica_steps, editors)),
        ]
        merged = {
            **document,
            **({"steps": all_steps} if all_steps else {}),
            **({"profile": profile} if profile is not None else {}),
        }
        variants = _variants(merged, assignments, profile) if merged or assignments else {}
        file = None if steps is None else str(steps)
        label = file or COMMAND_LINE_SOURCE
        with _as_usage_errors(file):
            simulation = whatif_records(
                opened._context, variants=variants, until=end, as_of=when, org=org, label=label, progress=progress.update
            )
            records = [*simulation]
        screen.print_whatif(records, json=json)


@commands.command(rich_help_panel=PANEL)
def drain(
    store: Annotated[str, typer.Argument(help="Store to evaluate.")],
    until: Annotated[
        str, typer.Option("--until", help="End time, or duration to simulate after the last round.", metavar="TIME|SPAN")
    ] = "7d",
    lake: options.LakeName = None, org: options.Org = None, as_of: options.AsOf = None, json: options.Json = False,
) -> None:  # fmt: skip
    """Show what is needed to shut down a store without losing data. Does not modify the lake.

    At a host, the peers are read instead of simulated, so there is no forecast.
    """
    when, end = options.round_or_time(as_of), options.time_or_duration(until)
    with options.open_lake(lake, "simulating") as opened:
        screen.print_records([opened.drain(store, until=end, as_of=when, org=org, progress=progress.update)], json=json)


@contextmanager
def _as_usage_errors(file: str | None) -> Iterator[None]:
    """Convert a ScenarioError to a UsageError if the scenario comes only from command-line options."""
    try:
        yield
    except ScenarioError as error:
        if file:
            raise
        raise UsageError(str(error).removeprefix(f"{COMMAND_LINE_SOURCE}: ")) from None


def _outage_steps(action: str, end_action: str, texts: Iterable[str]) -> Iterator[dict[str, Any]]:
    """Yield the scenario steps that start and end each `STORE[@FROM..TO]` outage."""
    for text in texts:
        store, at, span = text.partition("@")
        since, dots, until = span.partition("..")
        if not store or (at and not (since and dots and until)):
            raise UsageError(f"Invalid --{action} value {text!r}. Use STORE or STORE@FROM..TO, such as PFS2@0m..2h.")
        if until and _is_before(until, since):
            raise UsageError(f"The --{action} period {text!r} ends before it starts. Use STORE@FROM..TO, such as PFS2@0m..2h.")
        yield {"at": since or "0m", action: [store]}
        if until:
            yield {"at": until, end_action: [store]}


def _is_before(text: str, other: str) -> bool:
    """Return whether a time or duration is less than another. Return false if one is a time and the other a duration."""
    first, second = options.time_or_duration(text), options.time_or_duration(other)
    if isinstance(first, timedelta):
        return isinstance(second, timedelta) and first < second
    return isinstance(second, datetime) and first < second


def _replica_steps(action: str, texts: Iterable[str]) -> Iterator[dict[str, Any]]:
    """Yield a scenario step that adds or removes a replica for each `FOLDER=STORE` value.

    `_with_editing_store` later adds the store at which the edit is made.
    """
    for text in texts:
        folder, equals, store = text.rpartition("=")
        if not (folder and equals and store):
            raise UsageError(f"Invalid --{action.replace('_', '-')} value {text!r}. Use FOLDER=STORE, such as /Sales=PFS2.")
        yield {action: {"folder": folder, "replica": store}}


def _with_editing_store(steps: Iterable[dict[str, Any]], editors: dict[str, str]) -> Iterator[dict[str, Any]]:
    """Set the store at which each step is made: the folder's store in `editors`, or else the affected replica."""
    from pfspark.query.folders.folder_refs import normalize

    for step in steps:
        for action, args in step.items():
            yield {action: {**args, "store": editors.get(normalize(args["folder"]), args["replica"])}}


def _variants(document: dict[str, Any], assignments: Iterable[str], profile: str | None) -> dict[str, dict[str, Any]]:
    """Return a scenario document for each combination of option values, by variant name."""
    from pfspark.config.policy import expand_groups
    from pfspark.lake.whatif import WITH_STEPS

    policy = dict(expand_groups(document.get("policy", {})))
    return {
        name or WITH_STEPS: {**document, "policy": {**policy, **dict(expand_groups(chosen))}}
        for name, chosen in _sweep(assignments, profile)
    }


def _sweep(assignments: Iterable[str], profile: str | None) -> Iterator[tuple[str, dict[str, Any]]]:
    """Yield the name and options of each variant in the Cartesian product of the option values."""
    axes: dict[str, list[tuple[str, str, Any]]] = {}
    for pair in assignments:
        name, equals, text = pair.partition("=")
        if not (name and equals):
            raise UsageError(f"Invalid --option value {pair!r}. Use NAME=VALUE.")
        name = name.replace(".", "_")
        separator = ";" if name == CLOCK_OPTION else ","
        if name in axes:
            example = f"{name}=VALUE{separator}VALUE"
            raise UsageError(f"Duplicate --option {name}. List its values together: {example}.")
        is_single = separator == "," and re.match(r"\s*[\[\"'{]", text)
        values = [text] if is_single else text.split(separator)
        axes[name] = [(f"{name}={value}", name, _value(name, value)) for value in values]
    for chosen in product(*axes.values()):
        labels = [text for text, _, _ in chosen] + ([f"profile={profile}"] if profile is not None else [])
        yield " ".join(labels), {name: value for _, name, value in chosen}


def _value(name: str, text: str) -> Any:
    if name in TIMEOUT_OPTIONS and " " not in text and not text.startswith("["):
        first = parse_duration(text)
        return [show_duration(first * times) for times in (1, 2, 4)]
    return options.parse_values([f"{name}={text}"])[name]
