"""`pfspark log`: print or follow the history of a lake, or read an Exchange event log."""

from __future__ import annotations

import sys
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import replace
from datetime import datetime, timedelta
from itertools import chain, groupby
from typing import TYPE_CHECKING, Annotated, Any, Literal

import typer

from pfspark import cntext
from pfspark.cli import options
from pfspark.cli.commands.inspection import EMPTY_MESSAGES, PANEL, FolderFilter, StoreFilter
from pfspark.cli.output import progress, screen
from pfspark.cli.output.file_formats import Format
from pfspark.errors import CnSetError, UsageError
from pfspark.model.constants import Outcome
from pfspark.model.units import parse_time, time_before

if TYPE_CHECKING:
    from pfspark.lake import Lake
    from pfspark.query.json_records import RecordFilter
    from pfspark.query.reporting.event_log import EventLog

EventEntry = tuple[dict[str, Any], str]
"""An event's JSON record and its text."""
MAX_LOG_BYTES = 256 * 2**20
"""The largest exported event log, which is parsed in memory. Windows keeps 20 MB of the Application log by default."""

commands = typer.Typer()
log = typer.Typer(help="Show the history of messages, edits, events and rounds.")
commands.add_typer(log, name="log", rich_help_panel=PANEL)

Since = Annotated[str | None, typer.Option(help="Start time, or duration before the last entry.", metavar="TIME|DURATION")]
Limit = Annotated[int | None, typer.Option(help="Show only the last N entries per organization.", min=0)]
Follow = Annotated[bool, typer.Option("--follow", "-f", help="Print new entries until Ctrl-C.")]
DateOrder = Annotated[Literal["dmy", "mdy"] | None, typer.Option(help="Date order for --read. Default: inferred.")]
Encoding = Annotated[str | None, typer.Option(help="Code page for --read, such as cp1251.", metavar="NAME")]


@log.command("messages")
@options.tabular
def log_messages(
    store: StoreFilter = None, folder: FolderFilter = None, since: Since = None, limit: Limit = None, follow: Follow = False,
    lake: options.LakeName = None, org: options.Org = None, as_of: options.AsOf = None, json: options.Json = False,
) -> None:  # fmt: skip
    """List replication messages."""
    _print_log("messages", store, folder, since, limit, follow, lake, org, as_of, json)


@log.command("edits")
@options.tabular
def log_edits(
    refused: Annotated[bool, typer.Option("--refused", help="Show only refused edits.")] = False,
    store: StoreFilter = None, folder: FolderFilter = None, since: Since = None, limit: Limit = None, follow: Follow = False,
    lake: options.LakeName = None, org: options.Org = None, as_of: options.AsOf = None, json: options.Json = False,
) -> None:  # fmt: skip
    """List edits and their outcomes: waiting, applied or refused."""
    outcome = Outcome.REFUSED if refused else None
    _print_log("edits", store, folder, since, limit, follow, lake, org, as_of, json, outcome)


@log.command("events")
def log_events(
    store: StoreFilter = None, folder: FolderFilter = None, since: Since = None, limit: Limit = None, follow: Follow = False,
    read: Annotated[str | None, typer.Option(help="Read an Exchange event log instead of the lake.", metavar="FILE")] = None,
    replid: Annotated[list[str] | None, typer.Option(help="Map a REPLID to an origin for --read.", metavar="HEX=ORIGIN")] = None,
    date_order: DateOrder = None, encoding: Encoding = None,
    lake: options.LakeName = None, org: options.Org = None, as_of: options.AsOf = None, json: options.Json = False,
) -> None:  # fmt: skip
    """Show replication events in the Exchange event log format.

    With --read, the replication errors and warnings of the server are included.
    """
    if bool(read) != bool(replid):
        raise UsageError("--read and --replid must be used together. Map each REPLID in the log, such as --replid 1=PFS1.")
    if not read and (date_order or encoding):
        raise UsageError("--date-order and --encoding apply only to a log file. Add --read FILE or omit them.")
    when, start, printed = options.round_or_time(as_of), options.parse_since(since), set[str]()

    def entries_of(logs: Iterable[EventLog]) -> Iterator[EventEntry]:
        return _event_entries(logs, store, folder, printed=None if json else printed)

    if read:
        if follow or as_of:
            raise UsageError("Cannot combine --read with --follow or --as-of. Use those options only with a lake.")
        server_log = _read_server_log(read, replid or [], date_order, encoding)
        # The entry of an event is several times its size, so those that `tail` holds back must still be events.
        selection = _selection(store, folder)
        events = (
            each for each in server_log.events if selection.matches({"store": each.store, "folder": each.folder, "id": each.id})
        )
        _print_events(entries_of([replace(server_log, events=tail(events, start, limit, at=lambda each: each.at))]), json=json)
        return
    _validate_follow(follow, as_of)
    with options.open_lake(lake) as opened:
        from pfspark.lake.diagnostics import event_logs
        from pfspark.lake.reading.snapshots import check_exists

        check_exists(opened._context, store, folder, when, org=org, local=True)
        empty_message = EMPTY_MESSAGES["events"]

        def read_entries() -> Iterator[EventEntry]:
            return entries_of(event_logs(opened._context, when, org=org))

        for entries in _batches(opened, read_entries, start, limit, follow, at=_event_time, org_of=lambda event: event[0]["org"]):
            _print_events(entries, json=json, empty_message=empty_message)
            empty_message = ""


@log.command("rounds")
@options.tabular
def log_rounds(
    since: Since = None, limit: Limit = None, follow: Follow = False,
    lake: options.LakeName = None, org: options.Org = None, as_of: options.AsOf = None, json: options.Json = False,
) -> None:  # fmt: skip
    """List the rounds in the ledger with their times and row counts.

    --since filters by the system time of the commit.
    """
    _print_log("rounds", None, None, since, limit, follow, lake, org, as_of, json)


def _print_log(
    kind: str, store: str | None, folder: str | None, since: str | None, limit: int | None, follow: bool, lake: str | None,
    org: str | None, as_of: str | None, json: bool, outcome: Outcome | None = None,
) -> None:  # fmt: skip
    """Print a log, filtered by `since` and `limit`. With `follow`, keep printing new entries until Ctrl-C.

    `outcome` filters the edit log.
    """
    when, start = options.round_or_time(as_of), options.parse_since(since)
    _validate_follow(follow, as_of)
    with options.open_lake(lake) as opened:
        from pfspark.lake.record_queries import latest_edits

        multi_org = kind != "rounds" and options.selects_several_orgs(opened, org)
        empty_message = EMPTY_MESSAGES[kind]

        def read_entries() -> Iterable[dict[str, Any]]:
            if kind == "edits" and limit is not None and since is None and not follow:  # read only the last `limit` edits
                return latest_edits(opened._context, limit, when, org=org, store=store, folder=folder, outcome=outcome)
            entries = opened.lines(kind, when, org=org, store=store, folder=folder)
            return entries if outcome is None else (record for record in entries if record["outcome"] == outcome)

        for entries in _batches(
            opened, read_entries, start, limit, follow, at=_record_time, org_of=lambda record: record.get("org")
        ):
            screen.print_records(
                entries, json=json, show_orgs=multi_org, empty_message=empty_message, kind=kind.removesuffix("s")
            )
            empty_message = ""


def _validate_follow(follow: bool, as_of: str | None) -> None:
    if follow and as_of:
        raise UsageError("Cannot combine --follow with --as-of. Use only one.")
    if follow and screen.FORMAT.get() not in (None, Format.JSON):
        raise UsageError("Cannot use --follow with CSV or Parquet. Use --format json or omit --format.")


def _batches[T](
    lake: Lake, read_entries: Callable[[], Iterable[T]], since: datetime | timedelta | None, limit: int | None, follow: bool, *,
    at: Callable[[T], datetime | None], org_of: Callable[[T], str | None] = lambda entry: None,
) -> Iterator[Iterable[T]]:  # fmt: skip
    """Yield batches of log entries: first each organization's `tail`, then with `follow` one batch per lake change.

    `org_of` returns an entry's organization. The entries of one organization must be consecutive.
    """
    from pfspark.spark.scratch.scopes import scoped

    def last(entries: Iterable[T], since: datetime | timedelta | None, limit: int | None) -> Iterable[T]:
        return chain.from_iterable(tail(group, since, limit, at=at) for _, group in groupby(entries, org_of))

    if not follow:
        yield last(read_entries(), since, limit)
        return
    seen: set[int] = set()

    @scoped
    def unseen() -> Iterator[T]:
        added = set()
        for each in read_entries():
            if (key := hash(str(each))) not in seen:
                added.add(key)
                yield each
        seen.update(added)  # after the loop, so that equal entries in one batch are all printed

    for _ in progress.watch(lake._context.version, "waiting for new entries"):
        yield last(unseen(), since, limit)
        since = limit = None  # these filters apply only to the first batch


def tail[T](
    entries: Iterable[T], since: datetime | timedelta | None, limit: int | None, *, at: Callable[[T], datetime | None]
) -> Iterable[T]:
    """Filter entries by `since` and keep the last `limit`.

    `since` is a start time, or a duration before the latest entry. `at` returns an entry's time. Entries without a time are
    dropped when there is a start time.
    """
    if isinstance(since, timedelta):
        entries, since = _recent(entries, since, at)
    if since is not None:
        start = since
        entries = (each for each in entries if (when := at(each)) and when >= start)
    return entries if limit is None else deque(entries, maxlen=min(limit, sys.maxsize))


def _recent[T](entries: Iterable[T], span: timedelta, at: Callable[[T], datetime | None]) -> tuple[Iterable[T], datetime | None]:
    """Return the recent entries and the cutoff time, which is `span` before the latest entry.

    To save memory, leading entries older than the cutoff are dropped while reading. The caller filters the rest.
    """
    window: deque[tuple[datetime | None, T]] = deque()
    start: datetime | None = None
    for each in entries:
        window.append((when := at(each), each))
        if when and (start is None or time_before(when, span) > start):
            start = time_before(when, span)
        while start and window and ((first := window[0][0]) is None or first < start):
            window.popleft()
    return (each for _, each in window), start


def _record_time(record: Mapping[str, Any]) -> datetime | None:
    """Return the time of a record. For a round, this is the system time at which it ended."""
    text = record["at"] if "at" in record else record["ended"]
    return text and parse_time(text)


def _event_entries(
    logs: Iterable[EventLog], store: str | None, folder: str | None, *, printed: set[str] | None
) -> Iterator[EventEntry]:
    """Yield the events that match the store and folder filters, each with its text.

    Event texts identify origins by REPLID, so each organization's REPLID table is printed before its events. `printed` tracks the
    tables that were already printed. If it is None, no tables are printed.
    """
    selection = _selection(store, folder)
    for each in logs:
        table = ", ".join(f"{number:X} {origin}" for origin, number in each.replids.items())
        note = f"REPLIDs{f' of {each.org}' if each.org else ''}: {table}"
        if printed is not None and note not in printed:
            printed.add(note)
            screen.note(note)
        yield from ((record, text) for record, text in each.lines() if selection.matches(record))


def _selection(store: str | None, folder: str | None) -> RecordFilter:
    from pfspark.query.folders.folder_refs import normalize
    from pfspark.query.json_records import RecordFilter

    return RecordFilter(store, None if folder is None else normalize(folder))


def _event_time(entry: EventEntry) -> datetime | None:
    return _record_time(entry[0])


def _print_events(entries: Iterable[EventEntry], *, json: bool, empty_message: str = EMPTY_MESSAGES["events"]) -> None:
    """Print events, or `empty_message` if there are none and the output is not JSON."""
    for record, text in entries:
        empty_message = ""
        if json:
            screen.print_json(record)
        else:
            for part in (*text.split("\n"), ""):
                screen.print_line(part)
    if empty_message and not json:
        screen.note((empty_message, "dim"))


def _read_server_log(file: str, table: Iterable[str], date_order: str | None, encoding: str | None) -> EventLog:
    """Read an exported log, and report assumptions and skipped input on stderr."""
    from pfspark.eventlog.decoding import decode
    from pfspark.eventlog.reading import parse
    from pfspark.query.reporting.event_log import EventLog

    pairs = [each.strip().partition("=") for each in table]
    try:
        replids = {origin: int(number, 16) for number, _, origin in pairs}
        cntext.show(dict.fromkeys(replids, ()))
    except (ValueError, CnSetError):
        raise UsageError(f"Invalid --replid {' '.join(table)!r}. Use HEX=ORIGIN, such as 12=PFS1.") from None
    if not len(pairs) == len(replids) == len({*replids.values()}):
        raise UsageError(f"Duplicate REPLID or origin in {' '.join(table)!r}. Specify one origin for each REPLID.")
    try:
        with open(file, "rb") as opened:
            raw = opened.read(MAX_LOG_BYTES + 1)
    except OSError as error:
        raise UsageError(f"Cannot read {file!r}: {error.strerror}. Check the path and permissions.") from None
    if len(raw) > MAX_LOG_BYTES:
        raise UsageError(f"The log {file!r} is larger than {MAX_LOG_BYTES // 2**20} MiB. Export a shorter period.")
    text, notices = decode(raw, encoding)
    del raw  # makes room for the events
    origins: dict[str | int, str] = {number: origin for origin, number in replids.items()}
    parsed = parse(text, origins, day_first=None if date_order is None else date_order == "dmy")
    for notice in (*notices, *parsed.notices()):
        screen.note(notice)
    return EventLog("", replids, parsed.events)
