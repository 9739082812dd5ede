"""Split the `Format-List` output of Get-EventLog and Get-WinEvent into records."""

from __future__ import annotations

import re
from collections.abc import Iterator

from pfspark.eventlog.description import starts_field
from pfspark.eventlog.lines import clean_blocks, clean_lines
from pfspark.eventlog.records import Record, field_name

_MESSAGE = re.compile(r"^( *)Message +:", re.IGNORECASE | re.MULTILINE)
_TYPICAL = re.compile(r"^ *(?:Time(?:Created|Generated|Written)|(?:Event|Instance)?Id) +:", re.IGNORECASE | re.MULTILINE)
_OTHER_FORMAT = re.compile(r"^ *Description:", re.IGNORECASE | re.MULTILINE)
_PROPERTY = re.compile(r"( *)(\w+) +:(.*)")
_CONSOLE_WIDTHS = (79, 80, 119, 120)


def powershell_records(text: str) -> Iterator[Record]:
    """Yield the records of a property list, or none if the text has another format."""
    for block in clean_blocks(text):
        message = _MESSAGE.search(block)
        if _OTHER_FORMAT.search(block, 0, message.start() if message else len(block)):
            return
        if message:
            if any(map(_TYPICAL.search, clean_blocks(text))):
                yield from _records(text, message[1])
            return


def _records(text: str, margin: str) -> Iterator[Record]:
    longest = max(map(len, clean_lines(text)))
    width = next((each for each in _CONSOLE_WIDTHS if each >= longest), longest + 1)
    record, seen, label, previous = Record(1), set[str](), "", ""
    for number, line in enumerate(clean_lines(text), 1):
        match = _PROPERTY.match(line)
        if match and match[1] == margin:
            label = match[2].lower()
            if label in seen or not seen:
                yield record
                record, seen = Record(number), set()
            seen.add(label)
            record.set(field_name(label) or "unused", match[3].strip(), number)
        elif content := line.strip():
            indented = line.startswith(f"{margin} ")
            if label == "message" and indented and (gap := _wrap_gap(previous, content, width)) is not None:
                record.body.continue_last(gap + content)
            elif label in ("message", "") or not indented:
                record.body.add(number, content)
        previous = line
    yield record


def _wrap_gap(previous: str, content: str, width: int) -> str | None:
    """Return the text that joins two lines if the console wrapped the first, otherwise None."""
    if not previous.strip() or starts_field(content) or len(previous) + len(content.split()[0]) < width:
        return None
    return "" if len(previous.rstrip()) == width else " "
