"""A fast layout for long tables.

Rich's own table measures and renders every cell separately, which takes over ten times as long. `tabulate` does not fit a table
to the terminal, and takes three to seven times as long once it folds cells.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import zip_longest

from rich.cells import cell_len
from rich.console import Console, ConsoleOptions, RenderResult
from rich.segment import Segment, Segments
from rich.text import Text

from pfspark.cli.output.formatting import Part
from pfspark.config.escaping import terminal_safe

GAP = 3
Cell = tuple[str, str]
"""Text that is safe to print, and its style."""


class LongTable:
    """A renderable that looks like a Rich table with the `SIMPLE_HEAD` box. Long cells are folded."""

    def __init__(self, columns: Sequence[str], rows: Sequence[Sequence[Part]], title: str) -> None:
        self._title = terminal_safe(title)
        self._head = [_cell((column, "table.header")) for column in columns]
        self._rows = [[_cell(part) for part in row] for row in rows]

    def __rich_console__(self, console: Console, options: ConsoleOptions) -> RenderResult:
        """Render the table within the width of the console."""
        spacing = GAP * (len(self._head) - 1)
        columns = zip_longest(self._head, *self._rows, fillvalue=("", ""))
        widths = [min(options.max_width, max(cell_len(text) for text, _ in column)) for column in columns]
        while sum(widths) + spacing + 2 > options.max_width and max(widths) > 2:  # a wide character needs two cells
            widths[widths.index(max(widths))] -= 1
        if self._title:
            yield Text(self._title, "table.title")
        yield Segment.line()
        yield from _row(console, self._head, widths)
        yield Segment(f" {('-' if options.ascii_only else '─') * (sum(widths) + spacing)}\n")
        yield Segments(segment for row in self._rows for segment in _row(console, row, widths))
        yield Segment.line()


def _cell(part: Part) -> Cell:
    return (terminal_safe(part), "") if isinstance(part, str) else (terminal_safe(part[0]), part[1])


def _row(console: Console, cells: Sequence[Cell], widths: Sequence[int]) -> Iterator[Segment]:
    folded = [
        [text] if cell_len(text) <= width else [line.plain for line in Text(text).wrap(console, width, overflow="fold")]
        for (text, _), width in zip(cells, widths, strict=False)
    ]
    for line in zip_longest(*folded, fillvalue=""):
        plain = " "  # unstyled cells share a segment, because Rich's cost is per segment
        for text, (_, style), width in zip(line, cells, widths, strict=False):
            if style and text:
                yield Segment(plain)
                yield Segment(text, console.get_style(style))
                plain = ""
            else:
                plain += text
            plain += " " * (width - cell_len(text) + GAP)
        yield Segment(plain.rstrip(" ") + "\n")
