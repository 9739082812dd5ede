"""Read and hold the lines of a log without an object for each, which would take many times the size of the log."""

from __future__ import annotations

import re
from array import array
from collections.abc import Iterable, Iterator

Line = tuple[int, str]
"""A line number and the text of that line."""

BLOCK_CHARACTERS = 2**14
_JOINED_PARTS = 256
_LINE_END = re.compile(r"\n|\r(?![\r\n\0])")
_CARRIAGE_RETURN = re.compile(r"\r\r?\n|\r")
_TERMINAL_COLOR = re.compile(r"\x1b\[[\d;]*m")


def clean_blocks(text: str) -> Iterator[str]:
    """Yield a log in blocks of whole lines, with LF line ends and without the control codes that export tools add."""
    start = int(text.startswith("\ufeff"))
    while start < len(text):
        found = _LINE_END.search(text, start + BLOCK_CHARACTERS)
        end = found.end() if found else len(text)
        # wevtutil pads some values with NUL, and redirecting its output can double the carriage returns.
        yield _TERMINAL_COLOR.sub("", _CARRIAGE_RETURN.sub("\n", text[start:end].replace("\0", "")))
        start = end


def clean_lines(text: str) -> Iterator[str]:
    """Yield the lines of the `clean_blocks`."""
    rest = ""
    for block in clean_blocks(text):
        *lines, rest = block.split("\n")
        yield from lines
    yield rest


def split_lines(text: str) -> Iterator[str]:
    """Split a text at each LF, one block at a time."""
    start = 0
    while (end := text.find("\n", start + BLOCK_CHARACTERS)) >= 0:
        yield from text[start:end].split("\n")
        start = end + 1
    yield from text[start:].split("\n")


class Lines:
    """A growing sequence of numbered lines.

    Attributes:
        numbers: The number of each line.
    """

    def __init__(self, lines: Iterable[Line] = ()) -> None:
        self.numbers = array("I")
        self._joined: list[str] = []
        self._latest: list[str] = []
        self.extend(lines)

    def __len__(self) -> int:
        return len(self.numbers)

    def __iter__(self) -> Iterator[Line]:
        return zip(self.numbers, (line for part in self._joined + self._latest for line in split_lines(part)), strict=True)

    def add(self, number: int, text: str) -> None:
        """Append the lines of a text that starts at line `number`."""
        if len(self._latest) >= _JOINED_PARTS:
            self._joined.append("\n".join(self._latest))
            self._latest.clear()
        self._latest.append(text)
        self.numbers.extend(range(number, number + text.count("\n") + 1))

    def extend(self, lines: Iterable[Line]) -> None:
        """Append numbered lines."""
        for number, text in lines:
            self.add(number, text)

    def continue_last(self, text: str) -> None:
        """Append text to the last line."""
        self._latest[-1] += text

    def joined(self) -> str:
        """Return the lines as one text."""
        return "\n".join(self._joined + self._latest)
