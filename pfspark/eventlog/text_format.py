"""Split text copied from Event Viewer or written by `wevtutil /f:text` into records."""

from __future__ import annotations

import re
from collections import deque
from collections.abc import Iterator, Sequence
from itertools import islice

from pfspark.eventlog.description import OPENING
from pfspark.eventlog.lines import Line, clean_lines
from pfspark.eventlog.problems import id_by_wording, problem_id
from pfspark.eventlog.records import Record, field_name

_SEPARATOR = re.compile(r"Event\[\d+\]:?\s*$", re.IGNORECASE)
_LABELLED = re.compile(r"([^\W\d][\w -]{0,30})[:\t](.*)")
_FIRST_LABEL = re.compile(r"Log Name|Event Type|Event ID", re.IGNORECASE)
_LEVEL = re.compile(r"\s*(?:Info|Warn|Err|Succ|Fail|Fehl)", re.IGNORECASE)
_HEADER_LINES = 15


def text_records(text: str) -> Iterator[Record]:
    """Yield the records of a text. A description without a header is also a record."""
    record, first_label, in_body, opened = Record(1), "", False, False
    for upcoming in _windows(_content_lines(text)):
        number, line = upcoming[0]
        label, name, value = _header(line)
        # The description of an error is free text, in which a line can look like a header field.
        if in_body and name and problem_id(record) and not _starts_record(upcoming, first_label):
            label, name, value = "", None, line
        separator = bool(_SEPARATOR.match(line))
        opening = bool(OPENING.match(value) or ((opened or not record.body) and id_by_wording(value)))
        repeated = label == first_label and _FIRST_LABEL.match(label)
        if separator or repeated or (in_body and name) or (opening and in_body and (opened or record.body)):
            yield record
            record, in_body, opened = Record(number), False, False
        if not record.header and not record.body:
            record.line, first_label = number, label
        if value and not separator:
            record.set(name or "description", value, number)
        opened |= opening
        # An unknown `Label: value` line does not end the header.
        in_body |= opening or name == "description" or not (separator or _LABELLED.match(line))
    yield record


def _windows(lines: Iterator[Line]) -> Iterator[Sequence[Line]]:
    """Yield each line with as many of the following ones as a header can have."""
    window = deque(islice(lines, _HEADER_LINES))
    while window:
        yield window
        window.popleft()
        window.extend(islice(lines, 1))


def _starts_record(lines: Sequence[Line], first_label: str) -> bool:
    """Return whether the first of these lines begins a header, given the label that began the previous one."""
    for index, (_, line) in enumerate(lines):
        label, name, _ = _header(line)
        if _SEPARATOR.match(line) or (name and (label == first_label or _FIRST_LABEL.match(label))):
            return index == 0 or (label != first_label and name == "id")
        if name == "id" or (name == "description" and label != "message") or OPENING.match(line) or id_by_wording(line):
            return index > 0 or name == "id"
        if not _LABELLED.match(line):
            break
    return False


def _header(line: str) -> tuple[str, str | None, str]:
    """Return the label, field name and value of a header line. For any other line, the value is the whole line."""
    if match := _LABELLED.match(line):
        label = match[1].strip().lower()
        name = field_name(label)
        # Descriptions have a "Type:" too, and "ID:" is the end of a wrapped "Message ID:".
        if name and label != "id" and (label not in ("type", "typ") or _LEVEL.match(match[2])):
            return label, name, match[2].lstrip()
    return "", None, line


def _content_lines(text: str) -> Iterator[Line]:
    """Yield the non-blank lines, without the XML duplicate that Event Viewer appends to a copied event."""
    in_xml = False
    for number, line in enumerate((each.lstrip().removeprefix("\ufeff") for each in clean_lines(text)), 1):
        if line.rstrip().lower() in ("event xml:", "ereignis-xml:"):
            in_xml = True
        elif in_xml and not (_FIRST_LABEL.match(line) or OPENING.match(line)):
            in_xml = "</event>" not in line.lower()
        elif line:
            in_xml = False
            yield number, line
