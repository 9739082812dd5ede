"""`pfspark round`, `run` and `wait`: run replication rounds or wait for them."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack
from datetime import datetime, timedelta
from typing import TYPE_CHECKING, Annotated, Any

import typer

from pfspark.cli import options
from pfspark.cli.output import formatting, progress, screen
from pfspark.cli.run_results import ResultsFile, record_results
from pfspark.errors import PfsparkError, UsageError
from pfspark.model import command_lines
from pfspark.model.units import NOW, counted, parse_duration, show_span
from pfspark.query.state import peer_status

if TYPE_CHECKING:
    from pfspark.lake import Lake
    from pfspark.replication.round_result import RoundResult

PANEL = "Rounds"
MAX_LISTED_REFUSALS = 10

commands = typer.Typer()


@commands.command("round", rich_help_panel=PANEL)
def one_round(
    now: options.Now = None,
    dry_run: Annotated[bool, typer.Option("--dry-run", help="Preview the round without committing it.")] = False,
    explain: Annotated[
        bool, typer.Option("--explain", help="Print the Spark plans of gap detection and source ranking. Commit nothing.")
    ] = False,
    results_file: ResultsFile = None,
    lake: options.LakeName = None,
    json: options.Json = False,
) -> None:
    """Run one round for each organization that has work due.

    An organization whose clock is ahead of the system time continues from its own clock.
    """
    with ExitStack() as stack:
        tally = stack.enter_context(record_results(results_file, lake))  # entered first, so that usage errors are recorded too
        at = options.parse_now(now)
        opened = stack.enter_context(options.open_lake(lake, "running rounds"))
        if explain:
            _print_plans(opened.explain_round(at), json=json)
            _report_invalid(opened)
            return
        result = opened.round(at, dry_run)
        printer = RoundPrinter(opened, json=json)
        tally.add(result, printer.print_round(result))
        printer.print_refusals()
        _warn_if_clock_ahead(opened)
        _report_invalid(opened)


@commands.command(rich_help_panel=PANEL)
def run(
    until: Annotated[
        str | None,
        typer.Option(
            help="Run without waiting up to a time, or for a duration after the last round. `now` runs only what is due.",
            metavar="TIME|DURATION|now",
        ),
    ] = None,
    until_quiet: Annotated[
        bool,
        typer.Option(
            "--until-quiet",
            help="Run without waiting until no work is pending. May advance the organization's clock past the system time.",
        ),
    ] = False,
    flush: Annotated[
        bool, typer.Option("--flush", help="Ingest, send and deliver now, without waiting for a cycle. Uses the system time.")
    ] = False,
    metrics_port: Annotated[
        int | None,
        typer.Option("--metrics-port", help="Serve Prometheus metrics on this localhost port.", min=1, max=65535),
    ] = None,
    publish: Annotated[
        str | None,
        typer.Option(help="After each round, write tables for plain SQL to this directory or CATALOG.SCHEMA.", metavar="TARGET"),
    ] = None,
    results_file: ResultsFile = None,
    lake: options.LakeName = None,
    json: options.Json = False,
) -> None:
    """Run replication rounds.

    Runs in real time until Ctrl-C unless --flush, --until or --until-quiet is set. Use `--until now` in scheduled jobs.
    At a host, moving the clock more than a day past the system time needs --ahead.
    """
    first_time: datetime | None = None
    with ExitStack() as stack:
        tally = stack.enter_context(record_results(results_file, lake))  # entered first, so that usage errors are recorded too
        if until is not None and until_quiet:
            raise UsageError("Cannot combine --until with --until-quiet. Use only one.")
        end = until if until is None or until == NOW else options.time_or_duration(until)
        update_metrics = _serve_metrics(metrics_port)
        opened = stack.enter_context(options.open_lake(lake, "running rounds"))
        if publish is not None:
            options.require_persistent(opened, publish)
        update_metrics(opened)
        printer = RoundPrinter(opened, json=json)

        def on_round(result: RoundResult) -> None:
            nonlocal first_time
            tally.add(result, printer.print_round(result))
            update_metrics(opened)
            at = max(result.turns.values())
            first_time = first_time or at
            if isinstance(end, datetime | timedelta):
                progress.update(at - first_time, end if isinstance(end, timedelta) else end - first_time)

        def on_idle(due: Mapping[str, datetime]) -> None:
            _report_next_due(due)
            update_metrics(opened)  # a peer can fail while no round runs

        if end is None and not (until_quiet or flush):
            _warn_if_clock_ahead(opened)  # a real-time run ends only on Ctrl-C, so warn now
        count = opened.run(end, until_quiet, on_round, on_idle=on_idle, flush=flush, publish=publish)
        screen.note(f"{counted(count, 'round')} completed")
        if until_quiet or flush:
            _report_awaited(opened)
        printer.print_refusals()
        _warn_if_clock_ahead(opened)
        _report_invalid(opened)


@commands.command(rich_help_panel=PANEL)
def wait(at_most: Annotated[str, typer.Option(help="Maximum time to wait.")] = "1h", lake: options.LakeName = None) -> None:
    """Wait until all edits are processed and all replicas are in sync.

    Another process must run the rounds. At a host, the replicas of all peers must be in sync too.
    """
    seconds = parse_duration(at_most).total_seconds()
    started = time.monotonic()
    with options.open_lake(lake, "waiting") as opened:
        from pfspark.lake.record_queries import status_records

        context = opened._context
        while (
            pending := [each for each in status_records(context) if not each["equal"] or each["waiting"]]
        ) or context.config_errors:
            if time.monotonic() - started > seconds:
                raise PfsparkError(_timeout_message(pending, at_most, context.where))
            time.sleep(1)


def _timeout_message(pending: list[dict[str, Any]], at_most: str, lake: str) -> str:
    """Describe the status records that `wait` was waiting for, with the lag or error of each peer."""
    is_unknown = pending and all(peer_status.is_sync_unknown(record) and not record["waiting"] for record in pending)
    peers = (peer for record in pending for peer in record.get("peers", ()))
    return " ".join(
        [
            f"Replicas are not {'known to be ' if is_unknown else ''}in sync after {at_most}.",
            *(peer["error"] or f"Host {peer['host']}: {peer_status.describe(peer)}." for peer in peers),
            f"For details, {command_lines.run('status', '--lake', lake)} and {command_lines.run('gaps', '--lake', lake)}.",
        ]
    )


def _serve_metrics(port: int | None) -> Callable[[Lake], object]:
    """Serve metrics on `port` and return a callback that updates them from a lake. Without a port, it does nothing."""
    from pfspark.lake.reading.snapshots import open_reader

    if port is None:
        return lambda lake: None
    from pfspark.query.reporting.metrics import Metrics

    metrics = Metrics()
    metrics.serve(port)
    return lambda lake: metrics.update(open_reader(lake._context))


def _print_plans(records: list[dict[str, Any]], *, json: bool) -> None:
    if json:
        screen.print_records(records, json=True)
        return
    if not any(record["turns"] for record in records):
        screen.note("The round is idle: no organization has work due.")
    for record in records:
        screen.print_line((record["step"].capitalize(), "bold"), ": ", " -> ".join(record["rules"]))
        screen.print_line("Input rows: ", ", ".join(f"{name} {count:,}" for name, count in record["inputs"].items()))
        screen.print_line(f"Output rows: {record['rows']:,}")
        if not record["has_input"]:
            screen.print_line(f"{record['rules'][-1]} has no input in this round. The plan uses placeholder inputs.")
        for line in record["plan"].splitlines():
            screen.print_line(line)
        screen.print_line()


def _report_awaited(lake: Lake) -> None:
    for record in lake.hosts():
        if record["awaited"] and not record["error"]:
            screen.note(f"Host {record['host']} has not pulled all messages yet. Run rounds there, then here again.")
        elif record["lag_rounds"] is None and record["error"]:
            screen.note(f"Timeouts are held back for host {record['host']}. To let them expire, use --until with a duration.")


def _report_invalid(lake: Lake) -> None:
    for reason in lake._context.config_errors.values():
        screen.note(reason)


class RoundPrinter:
    """A printer for round results. It counts refused edits and keeps the first few for a final summary."""

    def __init__(self, lake: Lake, *, json: bool) -> None:
        """Create a printer that prints tables, or JSON records if `json` is set."""
        self._lake, self._json = lake, json
        self._refused = 0
        self._samples: list[dict[str, Any]] = []

    def print_round(self, result: RoundResult) -> int:
        """Print a round's refusals, messages and row counts. Return the number of edits that it refused."""
        earlier = self._refused
        screen.print_records(self._records(result), json=self._json, show_orgs=len(result.turns) > 1)
        if self._json:
            screen.print_round_json("played" if result.round else "dry run" if result.turns else "idle", result)
        else:
            _print_summary(result)
        return self._refused - earlier

    def print_briefly(self, result: RoundResult) -> None:
        """Print only a round's row counts."""
        _print_summary(result)
        for _ in self._records(result):  # counts the refusals
            pass

    def print_refusals(self) -> None:
        """Summarize the refused edits of all rounds so far on stderr."""
        if self._refused:
            screen.note((f"{counted(self._refused, 'edit')} refused:", "yellow"))
        for record in self._samples:
            screen.note("  ", *formatting.refused(record))
        if others := self._refused - len(self._samples):
            screen.note(f"  and {counted(others, 'other')}")

    def _records(self, result: RoundResult) -> Iterator[dict[str, Any]]:
        from pfspark.lake.rounds import round_records

        for record in round_records(self._lake._context, result):
            if record["kind"] == "refused" and record["what"] == "edit":
                self._refused += 1
                if self._refused <= MAX_LISTED_REFUSALS:
                    self._samples.append(record)
            yield record


def _print_summary(result: RoundResult) -> None:
    """Print a round's number, time and row counts on stderr."""
    if not result.turns:
        screen.note("nothing to do")
    else:
        name = f"round {result.round}" if result.round else "dry run"
        rows = ", ".join(f"{count} {table}" for table, count in result.counts.items()) or "nothing new"
        screen.note((f"{name} at {formatting.short_time(screen.format_time(max(result.turns.values())))}: {rows}", "dim"))


def _report_next_due(due: Mapping[str, datetime]) -> None:
    """Print when the next round is due, while a real-time run waits."""
    if due:
        org, at = min(due.items(), key=lambda pair: pair[1])
        screen.note((f"next: {at:%Y-%m-%d %H:%M:%S} ({org})", "dim"))
    else:
        screen.note(("nothing is due; waiting for edits", "dim"))


def _warn_if_clock_ahead(lake: Lake) -> None:
    from pfspark.lake.rounds import clocks_ahead

    for org, lead in clocks_ahead(lake._context, lake._context.runner.last_snapshot()).items():
        screen.note(
            f"{org}'s clock is {show_span(lead)} ahead of system time, so new edits wait for its next cycle. Use `pfspark "
            "round` to run that cycle now. `pfspark run --until now` runs only what is due by system time."
        )
