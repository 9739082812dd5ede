"""The output of the demos."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from datetime import datetime
from pathlib import Path

from pfspark import cntext
from pfspark.cli.output import screen
from pfspark.model.output_schemas import JsonRecord
from pfspark.model.units import counted


class Narrator:
    """A demo's output: narrated text, or only JSON records if `narrate` is false."""

    def __init__(self, sites: Mapping[str, str], *, narrate: bool) -> None:
        """`sites` has the site of each store."""
        self._sites = sites
        self._narrate = narrate

    def panel(self, title: str, *paragraphs: str) -> None:
        """Print the introduction in a frame."""
        from rich.panel import Panel
        from rich.text import Text

        width = min(screen.console().width, screen.PARAGRAPH_WIDTH)
        if self._narrate:
            screen.show(Panel(Text("\n").join(map(screen.text, paragraphs)), title=title, title_align="left", width=width))

    def chapter(self, title: str, text: str) -> None:
        """Print the heading and the explanation of a step."""
        if self._narrate:
            screen.print_line()
            screen.print_line((title, "bold"))
            screen.print_paragraph(text)

    def print_records(self, records: Iterable[JsonRecord]) -> None:
        """Print records as the other commands do."""
        screen.print_records(records, json=not self._narrate)

    def print_transfers(self, messages: Iterable[JsonRecord]) -> None:
        """Print the messages that carry or request changes. The JSON output also has the status messages."""
        self.print_records(each for each in messages if each["carries"] or each["asks"] or not self._narrate)

    def print_import(self, counts: Mapping[str, int], store: str, at: datetime) -> None:
        """Print the result of an import."""
        if self._narrate:
            screen.print_line((f"{at:%Y-%m-%d %H:%M}", "dim"), f"  {counted(counts['posted'], 'email')} imported at {store}")
        else:
            screen.print_json({"kind": "import", **counts})

    def print_export(self, mails: int, target: Path, size: int) -> None:
        """Print the result of an export that was verified against the imported file of `size` bytes."""
        if self._narrate:
            screen.print_line(f"Exported {counted(mails, 'email')} to {target}")
            screen.print_line((f"All {size:,} bytes equal the imported file.", "green"))
        else:
            screen.print_json({"kind": "export", "mails": mails, "target": str(target.absolute()), "skipped_folders": 0})

    def remark(self, text: str) -> None:
        """Print a line about something for which there is no record."""
        if self._narrate:
            screen.print_line((text, "yellow"))

    def print_state(self, records: Sequence[JsonRecord], title: str = "") -> None:
        """Print the applied CNSets in the given state records."""
        if self._narrate:
            sets = [(record["store"], record["applied"], cntext.size(cntext.parse(record["applied"]))) for record in records]
            rows = [(store, self._sites[store], applied, counted(mails, "email")) for store, applied, mails in sets]
            screen.print_table(("store", "site", "holds", ""), rows, title)
        else:
            self.print_records(records)

    def next_steps(self, title: str, *commands: str) -> None:
        """Print the conclusion and the commands to try next."""
        if self._narrate:
            screen.print_line()
            screen.print_line((title, "bold"))
            for command in commands:
                screen.print_line(f"  {command}")
