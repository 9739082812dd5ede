"""Read the replication events of an exported log and account for everything else in it."""

from __future__ import annotations

import re
from array import array
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from itertools import compress, count

from pfspark import cntext
from pfspark.errors import EventLogError
from pfspark.eventlog.csv_format import csv_records
from pfspark.eventlog.dates import DateParser, add_proof
from pfspark.eventlog.decoding import EXPORT_HINT
from pfspark.eventlog.description import ITEM_TIME, OPENING, Description, parse_count, shared
from pfspark.eventlog.event import ROUTINE_IDS, Event
from pfspark.eventlog.lines import Lines
from pfspark.eventlog.powershell_format import powershell_records
from pfspark.eventlog.problems import problem_id, read_problem
from pfspark.eventlog.records import Record
from pfspark.eventlog.text_format import text_records
from pfspark.eventlog.xml_format import xml_records

_REPLICATION_IDS = {str(id) for id in ROUTINE_IDS}
_LISTED_LINES = 5
_STRUCTURED_FORMATS = (xml_records, csv_records, powershell_records)
_BLANK = re.compile(r"\ufeff?\s*+")


@dataclass
class ParsedLog:
    """The result of reading a log.

    Attributes:
        events: The replication events, in file order. Errors and warnings are those with a `level`.
        unrelated: The first line of each record that is not a replication event.
        unreadable: The first line of each replication record whose description is missing or not recognized.
        undated: The first line of each event whose date and time are incomplete or in an unknown format.
        unrecognized: Text in or between events that belongs to no known field.
        assumptions: Notices about an assumed date order.
    """

    events: list[Event] = field(default_factory=list)
    unrelated: list[int] = field(default_factory=list)
    unreadable: list[int] = field(default_factory=list)
    undated: list[int] = field(default_factory=list)
    unrecognized: Lines = field(default_factory=Lines)
    assumptions: list[str] = field(default_factory=list)

    def notices(self) -> Iterator[str]:
        """Yield a message for each assumption and each kind of skipped input."""
        yield from self.assumptions
        if self.unrelated:
            yield f"Skipped {_locate(self.unrelated, 'unrelated record')}."
        if self.unreadable:
            yield f"Skipped {_unreadable(self.unreadable)}"
        if self.undated:
            yield f"Cannot read the time of {_locate(self.undated, 'event')}. Use numeric dates with a time, or export as XML."
        if self.unrecognized:
            lines, (_, first) = _distinct(self.unrecognized.numbers), next(iter(self.unrecognized))
            yield f"Skipped unrecognized text in {_locate(lines, 'line')}, starting with {first[:60]!r}."


def read(text: str, origins: Mapping[str | int, str]) -> Iterator[Event]:
    r"""Yield the replication events and errors of a log. Use `parse` to also learn what was skipped or assumed.

    >>> [event] = read("Outgoing message type 0x20\nFolders: (2-1A) IPM_SUBTREE\\Sales", {2: "PFS1"})
    >>> event.event, event.type, event.id, event.folder
    (3017, '0x20', 'PFS1:26', '/Sales')
    """
    yield from parse(text, origins).events


def parse(text: str, origins: Mapping[str | int, str], *, day_first: bool | None = None) -> ParsedLog:
    """Read a log in any supported export format.

    Args:
        text: The decoded log.
        origins: Origin labels by REPLID (an integer or hexadecimal string).
        day_first: Whether dates have the day before the month. By default, this is inferred from the whole log.

    Returns:
        The events and the positions of all skipped input. An event without a header gets the usual ID for its type.

    Raises:
        EventLogError: If the format is unknown, a value is invalid or a REPLID is not in `origins`.
    """
    table: dict[str | int, str] = {key if isinstance(key, int) else int(key, 16): label for key, label in origins.items()}
    for label in table.values():
        cntext.split_label(label)
    # The records are split twice instead of being kept, because the last one can decide the date order of the first.
    structured = next((each for each in _STRUCTURED_FORMATS if next(each(text), None)), None)
    split = structured or text_records
    header_dates, item_dates = _date_parsers(split(text), day_first)
    log = ParsedLog()
    for record in split(text):
        try:
            _add(log, record, Description(record.body, table, item_dates), header_dates, table)
        except ValueError as error:
            raise EventLogError(f"line {record.line} of the log: {error}") from error
    if not log.events and log.unreadable:
        raise EventLogError(f"The log has {_unreadable(log.unreadable)}")
    if not _BLANK.fullmatch(text) and not log.events and not log.unrelated and (log.unrecognized or not structured):
        raise EventLogError(f"Unknown event log format: found no event records. {EXPORT_HINT}")
    if notice := header_dates.notice or item_dates.notice:
        log.assumptions.append(notice)
    return log


def _add(log: ParsedLog, record: Record, description: Description, dates: DateParser, origins: Mapping[str | int, str]) -> None:
    store = shared(record.header.get("computer", ""))
    if events := description.parse():
        number, at = parse_count(record.event_id), dates.parse(record.timestamp)
        log.events.extend(replace(event, event=number or event.event, at=at, store=store) for event in events)
        log.unrecognized.extend(description.unrecognized)
        if record.timestamp and at is None:
            log.undated.append(record.line)
    elif number := problem_id(record):
        try:
            at = dates.parse(record.timestamp)
        except ValueError:  # An error is worth showing without its time.
            at = None
        log.events.append(replace(read_problem(record, number, origins), at=at, store=store))
        if record.timestamp and at is None:
            log.undated.append(record.line)
    elif record.event_id.isdigit():
        from_store = "msexchangeis" in record.header.get("source", "MSExchangeIS").lower()
        is_replication = (from_store and record.event_id in _REPLICATION_IDS) or _mentions_replication(record)
        (log.unreadable if is_replication else log.unrelated).append(record.line)
    else:
        if record.header:
            log.unrecognized.add(record.line, " ".join(record.header.values()))
        log.unrecognized.extend(description.unrecognized)


def _mentions_replication(record: Record) -> bool:
    return any(OPENING.search(line) for _, line in record.body)


def _date_parsers(records: Iterable[Record], day_first: bool | None) -> tuple[DateParser, DateParser]:
    """Return separate parsers for header and item times, which the exporting computer and the server format."""
    headers: dict[bool, str] = {}
    items: dict[bool, str] = {}
    for record in records:
        is_replication = _mentions_replication(record)
        if record.event_id or is_replication:
            add_proof(headers, record.timestamp)
        if is_replication:
            for match in (match for _, line in record.body for match in ITEM_TIME.finditer(line)):
                add_proof(items, match["at"])
    if day_first is None:
        if len(headers) > 1:
            raise EventLogError(
                f"The log mixes day-first dates ({headers[True]}) and month-first dates ({headers[False]}). "
                "Read each export separately."
            )
        day_first = next(iter(headers or items), None)
    return DateParser(day_first), DateParser(next(iter(items), day_first))


def _distinct(numbers: Sequence[int]) -> Sequence[int]:
    """Sort line numbers and drop the repeated ones. A set would take more memory than the lines themselves."""
    is_present = bytearray(max(numbers) + 1)
    for number in numbers:
        is_present[number] = True
    return array("I", compress(count(), is_present))


def _locate(lines: Sequence[int], noun: str) -> str:
    plural = "s" if len(lines) > 1 else ""
    listed = ", ".join(map(str, lines[:_LISTED_LINES])) + (", ..." if len(lines) > _LISTED_LINES else "")
    return f"{len(lines)} {noun}{plural} (line{plural} {listed})"


def _unreadable(lines: Sequence[int]) -> str:
    return (
        f"{_locate(lines, 'replication record')} without a recognized English description. Export the log on the Exchange "
        "server with display information, for example with `wevtutil qe Application /f:RenderedXml /l:en-US /uni:true`."
    )
