"""Text and HTML representations of a lake and of the progress of its rounds, for shells and notebooks."""

from __future__ import annotations

import shutil
import sys
from collections.abc import Sequence
from html import escape
from typing import Any

from pfspark.config.escaping import terminal_safe
from pfspark.config.process import PROGRESS_VARIABLE, is_switched_on
from pfspark.model.output_schemas import JsonRecord
from pfspark.query.state.peer_status import is_sync_unknown
from pfspark.query.state.status import describe, describe_peers
from pfspark.query.syncs import sync_health
from pfspark.spark.jobs.round_progress import DISPLAY, Display

COLUMNS = ("organization", "at", "replicas", "equal", "missing", "lost", "edits waiting", "next")
HOST_COLUMNS = ("host", "peers")
CELL_STYLE = "padding: .2rem .7rem; text-align: left"


def as_text(where: str, round: int, records: Sequence[JsonRecord]) -> str:
    """Format a lake as a heading and one status line per organization."""
    summaries = [f"  {record['org']}: {describe(record)}" for record in records] or ["  no organization yet"]
    return "\n".join(map(terminal_safe, [f"Lake({where!r}) after round {round}", *summaries]))


def as_html(where: str, round: int, records: Sequence[JsonRecord]) -> str:
    """Format a lake as an HTML table with one row per organization."""
    has_hosts = any("host" in record for record in records)
    rows = [
        (
            record["org"],
            record["at"],
            record["replicas"],
            _sync_state(record),
            record["missing"],
            record["lost"],
            record["waiting"],
            record["due"] or "nothing due",
            *(record.get("host", ""), "; ".join(describe_peers(record))) * has_hosts,
        )
        for record in records
    ]
    head, *body = (
        "".join(f'<{tag} style="{CELL_STYLE}">{escape(terminal_safe(str(cell)))}</{tag}>' for cell in row)
        for tag, row in (("th", COLUMNS + HOST_COLUMNS * has_hosts), *(("td", row) for row in rows))
    )
    body_html = "".join(f"<tr>{row}</tr>" for row in body) or f'<tr><td style="{CELL_STYLE}">no organization yet</td></tr>'
    title = f"<b>{escape(terminal_safe(where))}</b> after round {round}"
    return f"<div>{title}<table><thead><tr>{head}</tr></thead><tbody>{body_html}</tbody></table></div>"


def _sync_state(record: JsonRecord) -> str:
    if not record["played"]:
        return "no rounds yet"
    if problems := record.get("sync_problems"):
        return "no: " + "; ".join(map(sync_health.describe, problems))
    return "unknown" if is_sync_unknown(record) else "yes" if record["equal"] else "no"


def progress_display() -> Display | None:
    """Return the display for the progress of rounds: the caller's own, the notebook cell or the terminal.

    Raises:
        UsageError: If `PFSPARK_PROGRESS` is neither `on` nor `off`.
    """
    if not is_switched_on(PROGRESS_VARIABLE):
        return None
    if own := DISPLAY.get():
        return own
    ipython = sys.modules.get("IPython")  # a kernel has imported it
    if ipython and hasattr(ipython.get_ipython(), "kernel"):
        return _CellOutput(ipython.display.display)
    return _TerminalLine() if sys.stderr is not None and sys.stderr.isatty() else None


class _CellOutput:
    """One output of the running notebook cell, which is created on first use and then updated in place."""

    def __init__(self, display: Any) -> None:
        self._display = display
        self._handle: Any = None

    def __call__(self, line: str) -> None:
        text = terminal_safe(line)
        formats = {"text/plain": text, "text/html": text and f"<div>{escape(text)}</div>"}
        if self._handle is None:
            self._handle = self._display(formats, raw=True, display_id=True)
        else:
            self._handle.update(formats, raw=True)


class _TerminalLine:
    """A line on stderr. The cursor stays at its start, so that other output overwrites it."""

    def __init__(self) -> None:
        self._width = 0

    def __call__(self, line: str) -> None:
        text = terminal_safe(line)[: shutil.get_terminal_size().columns - 1]  # a wrapped line cannot be overwritten
        print(text.ljust(self._width), end="\r", file=sys.stderr, flush=True)
        self._width = len(text)
