"""`pfspark play`: run one or more scenario files together."""

from __future__ import annotations

import re
from collections.abc import Iterator
from contextlib import nullcontext
from datetime import timedelta
from itertools import takewhile
from pathlib import Path
from typing import Annotated, Any

import typer

from pfspark.cli import options
from pfspark.cli.output import progress, screen
from pfspark.config import presence
from pfspark.errors import UsageError, ViolationError
from pfspark.model.units import counted, did_you_mean, parse_time, show_duration

commands = typer.Typer()


@commands.command(rich_help_panel="Simulation")
def play(
    files: Annotated[
        list[str] | None,
        typer.Argument(help="Scenario files, directories, or names from --list.", metavar="FILE|NAME…"),
    ] = None,
    listing: Annotated[bool, typer.Option("--list", help="List the built-in scenarios.")] = False,
    json: options.Json = False,
    lake: Annotated[str | None, typer.Option("--lake", help="Save the results in a new lake.", metavar="DIR")] = None,
) -> None:
    """Run scenario files that simulate organizations, edits and failures."""
    from pfspark.config.resources import conf_folder
    from pfspark.sim import scenario

    if listing:
        if files or lake:
            raise UsageError("Cannot combine --list with files or --lake. Run `pfspark play --list`.")
        screen.print_records(_builtin_records(), json=json)
        return
    if not files:
        raise UsageError("Missing argument. Specify a scenario file, a directory, or a name from `pfspark play --list`.")
    scenarios = scenario.read(
        [_resolve_scenario(each) for each in files], conf_folder()
    )  # reject bad files before the JVM starts
    for each in scenarios:
        for step in each.skipped_steps():
            screen.note(f"{each.file}: step {step.number} is after the last round and will not run.")
        for number in each.idle_faults():
            screen.note(f"{each.file}: fault {number} has no effect. Check its stores, times and action.")

    with progress.activity("starting Spark"):
        from pfspark.sim.lake_writer import open_lake_writer
        from pfspark.sim.player import play
        from pfspark.spark.scratch.spill import FILE_MATERIALIZER
        from pfspark.spark.session import open_session

        spark = open_session()

    reached = {each.name: each.start for each in scenarios}
    total = sum((each.end - each.start for each in scenarios), timedelta(0))
    violations, done, steps = 0, timedelta(0), {(each.name, step.number): step for each in scenarios for step in each.steps}

    def track(records: Iterator[dict[str, Any]]) -> Iterator[dict[str, Any]]:
        nonlocal violations, done
        for entry in records:
            violations += entry.get("violations", 0)
            now = parse_time(entry["at"])
            done += now - reached[entry["org"]]
            reached[entry["org"]] = now
            progress.update(done, total)
            step = steps.get((entry["org"], entry.get("step") or 0))
            yield {**entry, **step.about()} if step else entry

    with progress.activity("simulating"), open_lake_writer(spark, lake, scenarios) if lake else nullcontext() as record:
        screen.print_records(track(play(scenarios, spark, record, FILE_MATERIALIZER)), json=json, show_orgs=len(scenarios) > 1)
    if violations:
        raise ViolationError(f"Found {counted(violations, 'invariant violation')}. See the `end` line of each scenario.")


def _resolve_scenario(file: str) -> str:
    """Return the path of a file, or of the built-in scenario with that name.

    An existing file takes precedence. Built-in names contain only lowercase letters, digits and underscores.
    """
    if not re.fullmatch("[a-z0-9_]+", file) or presence.exists(Path(file)):
        return file
    builtin = {path.stem: str(path) for path in _builtin_paths()}
    if file not in builtin:
        raise UsageError(
            f"Unknown file or scenario {file!r}.{did_you_mean(file, builtin)} Run `pfspark play --list` for the names."
        )
    return builtin[file]


def _builtin_paths() -> list[Path]:
    from pfspark.config.resources import conf_folder

    return sorted((conf_folder() / "scenarios").glob("*.toml"))


def _builtin_records() -> Iterator[dict[str, Any]]:
    """Yield a record for each built-in scenario, described by the comment at the top of its file."""
    from pfspark.config.resources import conf_folder
    from pfspark.sim import scenario

    for path in _builtin_paths():
        parsed = scenario.parse(text := path.read_text("utf-8"), str(path), conf_folder())
        header = takewhile(lambda line: line.startswith("#"), text.splitlines())
        yield {
            "kind": "scenario", "name": path.stem, "called": parsed.name, "profile": parsed.profile,
            "lasts": show_duration(parsed.end - parsed.start),
            "says": " ".join(" ".join(line.lstrip("#") for line in header).split()), "file": str(path),
        }  # fmt: skip
