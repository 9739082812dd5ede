"""The progress display on stderr: the current activity, elapsed time and completion."""

from __future__ import annotations

import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from datetime import timedelta
from typing import TYPE_CHECKING

from pfspark.cli.output.status_line import show_status, shows_progress
from pfspark.config.escaping import terminal_safe
from pfspark.spark.jobs import round_progress

if TYPE_CHECKING:
    from rich.progress import Progress

_display: Progress | None = None
_round = ""
"""The progress of a long round. While there is one, it replaces the description."""


@contextmanager
def activity(description: str) -> Iterator[None]:
    """Show an activity for the duration of the block, if `shows_progress`. A nested one replaces the outer one."""
    global _display
    if not shows_progress():
        yield
    elif _display is not None:
        before = _display.tasks[0].description
        _set_description(description)
        try:
            yield
        finally:
            _set_description(before)
    else:
        with _create_display(description) as _display:
            token = round_progress.DISPLAY.set(_show_round)
            try:
                yield
            finally:
                round_progress.DISPLAY.reset(token)
                _display = None


POLL_SECONDS = 2.0
"""The interval for polling a lake for changes by another process."""


def watch(version: Callable[[], object], description: str) -> Iterator[None]:
    """Yield immediately and then whenever `version()` changes, until Ctrl-C. Show `description` while waiting."""
    previous = None
    while True:
        if (current := version()) != previous:
            previous = current
            yield
        with activity(description):
            time.sleep(POLL_SECONDS)


def update(done: float | timedelta, total: float | timedelta | None) -> None:
    """Update the progress bar with counts or simulated durations. `total` is None if unknown."""
    if _display is not None:
        _display.update(_display.tasks[0].id, completed=_amount(done), total=None if total is None else _amount(total))


@contextmanager
def paused(*, stdout: bool) -> Iterator[None]:
    """Hide the progress display while the block prints to the terminal.

    Set `stdout` if the block prints to stdout. The display then stays visible if stdout is redirected.
    """
    if _display is None or (stdout and not sys.stdout.isatty()):
        yield
        return
    display = _display
    display.stop()
    try:
        yield
    finally:
        display.start()


def _show_round(line: str) -> None:
    global _round
    _round = terminal_safe(line)


def _amount(done: float | timedelta) -> float:
    return done.total_seconds() if isinstance(done, timedelta) else done


def _set_description(description: str) -> None:
    assert _display is not None
    _display.remove_task(_display.tasks[0].id)
    _display.add_task(terminal_safe(description), total=None)


def _create_display(description: str) -> Progress:
    with show_status(terminal_safe(description)):
        from rich.console import Console
        from rich.progress import BarColumn, Progress, SpinnerColumn, Task, TextColumn, TimeElapsedColumn, TimeRemainingColumn
        from rich.text import Text

    class DescriptionColumn(TextColumn):
        def render(self, task: Task) -> Text:
            return Text(_round or task.description)

    columns = SpinnerColumn(), DescriptionColumn(""), BarColumn(), TimeElapsedColumn(), TimeRemainingColumn()
    # Output must keep its own stream instead of being redirected into the display. See `paused`.
    console = Console(file=sys.stderr, markup=False, highlight=False, emoji=False)
    display = Progress(*columns, console=console, transient=True, redirect_stdout=False, redirect_stderr=False)
    display.add_task(terminal_safe(description), total=None)
    return display
