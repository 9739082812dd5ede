"""Split the XML of Event Viewer and `wevtutil` into records."""

from __future__ import annotations

import io
import re
from collections.abc import Iterator
from xml.parsers import expat

from pfspark.errors import EventLogError
from pfspark.eventlog.decoding import EXPORT_HINT
from pfspark.eventlog.lines import BLOCK_CHARACTERS, Lines, clean_blocks
from pfspark.eventlog.records import Record

_START = re.compile(r"\s*<(?:[?!]|(?:\w+:)?Events?\b)", re.IGNORECASE)
# Windows writes control characters of event data verbatim, although XML forbids them.
_REMOVED = re.compile(r"<\?xml\s[^<>]*>|[\x00-\x08\x0b\x0c\x0e-\x1f\ud800-\udfff\ufffe\uffff]", re.IGNORECASE)
_ELEMENTS = {
    ("system", "eventid"): "id", ("system", "computer"): "computer", ("system", "level"): "level", ("eventdata", "data"): "data",
    ("renderinginfo", "message"): "description", ("renderinginfo", "level"): "level", ("renderinginfo", "task"): "category",
}  # fmt: skip
_ATTRIBUTES = {("system", "provider", "name"): "source", ("system", "timecreated", "systemtime"): "date"}


def xml_records(text: str) -> Iterator[Record]:
    """Yield the records of an XML export, or none if the text has another format."""
    if not _START.match(next((block for block in clean_blocks(text) if not block.isspace()), "")):
        return
    collector = _Collector()
    try:
        # wevtutil writes no root element. Adding one also makes any DTD a syntax error, so no entity can be declared.
        collector.parser.Parse("<log>")
        for block in (_REMOVED.sub("", each) for each in clean_blocks(text)):
            for start in range(0, len(block), BLOCK_CHARACTERS):  # a whole export can be one line
                collector.parser.Parse(block[start : start + BLOCK_CHARACTERS])
                yield from collector.records[:-1]  # the last one may be incomplete
                del collector.records[:-1]
        collector.parser.Parse("</log>", True)
    except expat.ExpatError as error:
        cause = "a DOCTYPE is not allowed" if "<!DOCTYPE" in text else expat.ErrorString(error.code)
        raise EventLogError(f"line {error.lineno} of the log: Invalid XML ({cause}). {EXPORT_HINT}") from None
    # An export without events is valid, unlike XML of another kind.
    yield from collector.records or ([Record(1)] if "<Events" in text else [])


class _Collector:
    """Builds records from parser callbacks, which unlike an element tree provide line numbers."""

    def __init__(self) -> None:
        self.records: list[Record] = []
        self.parser = expat.ParserCreate()
        self.parser.StartElementHandler = self._start
        self.parser.EndElementHandler = self._end
        self.parser.CharacterDataHandler = self._characters
        self._path: list[str] = []
        self._text = io.StringIO()
        self._line = 1

    def _start(self, tag: str, attributes: dict[str, str]) -> None:
        element = tag.rpartition(":")[2].lower()
        self._text, self._line = io.StringIO(), self.parser.CurrentLineNumber
        if self._path:
            for attribute, value in attributes.items():
                if name := _ATTRIBUTES.get((self._path[-1], element, attribute.lower())):
                    self.records[-1].set(name, value, self._line)
            self._path.append(element)
        elif element == "event":
            self.records.append(Record(self._line))
            self._path.append(element)

    def _characters(self, text: str) -> None:
        if self._path:
            self._text.write(text.replace("\r", ""))
        elif text.strip():
            line = self.parser.CurrentLineNumber
            self.records.append(Record(line, body=Lines([(line, text)])))

    def _end(self, tag: str) -> None:
        if self._path:
            element = self._path.pop()
            if self._path and (name := _ELEMENTS.get((self._path[-1], element))):
                self.records[-1].set(name, self._text.getvalue(), self._line)
