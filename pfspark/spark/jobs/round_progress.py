"""The progress of a long round, derived from the labels of its jobs. It makes no call to Spark."""

from __future__ import annotations

import re
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar, copy_context

from pfspark.model.units import counted

DELAY_S = 3.0
"""A round shows nothing until this long after its first job has started."""
REFRESH_S = 0.5
MODULE_PHASES = {"transfer": "pull from peers", "digests": "compute digests"}
"""The phases of rules that run outside the graph of a round, by their module."""

Display = Callable[[str], None]
"""Replaces the line of progress. An empty line removes it."""

DISPLAY: ContextVar[Display | None] = ContextVar("DISPLAY", default=None)
"""Set by a caller that has a progress display of its own."""
CURRENT: ContextVar[RoundProgress | None] = ContextVar("CURRENT", default=None)

_LABEL = re.compile(r"pfspark(?: (?P<round>round \d+))?: (?:(?P<phase>\w+): )?(?P<subject>.*)")


@contextmanager
def reporting(display: Display | None, *, may_wait: bool = False) -> Iterator[None]:
    """Show the progress of the round that runs in this block, and remove it afterwards.

    Args:
        display: Where to show it, or None for nowhere.
        may_wait: The block may wait for work first. Jobs then count only once a round has begun.
    """
    progress = RoundProgress(display, may_wait=may_wait) if display else None
    token = CURRENT.set(progress)
    try:
        yield
    finally:
        CURRENT.reset(token)
        if progress:
            progress.close()


class RoundProgress:
    """Follows the steps of one round, which run in several threads, and refreshes a display from another thread."""

    def __init__(self, display: Display, *, may_wait: bool) -> None:
        """If the caller `may_wait` for work first, jobs count only once a round has begun."""
        self._display, self._may_wait = display, may_wait
        self._round, self._last_phase, self._done = "round", "prepare", 0
        self._running: list[str] = []
        """The phases of the running steps, oldest first."""
        self._lock, self._closed = threading.Lock(), threading.Event()
        # The context of the calling thread tells a notebook kernel to which cell the output belongs.
        self._refresher = threading.Thread(target=copy_context().run, args=[self._refresh], name="pfspark-progress", daemon=True)

    @contextmanager
    def step(self, label: str) -> Iterator[None]:
        """Record that a step with this job label runs during the block."""
        parts = _LABEL.match(label)
        if not parts or (self._may_wait and not parts["round"] and self._refresher.ident is None):
            yield
            return
        with self._lock:
            self._round = parts["round"] or self._round
            phase = self._last_phase = _phase(parts["phase"], parts["subject"]) or self._last_phase
            self._running.append(phase)
            if self._refresher.ident is None and not self._closed.is_set():
                self._refresher.start()
        try:
            yield
        finally:
            with self._lock:
                self._running.remove(phase)
                self._done += 1

    def close(self) -> None:
        """Remove the line, if any."""
        with self._lock:
            self._closed.set()
        if self._refresher.ident is not None:
            self._refresher.join()

    def _refresh(self) -> None:
        """Update the progress line until the round ends, and then clear it. A round shorter than `DELAY_S` shows nothing."""
        started, shown = time.monotonic(), ""
        while not self._closed.wait(REFRESH_S if shown else DELAY_S):
            with self._lock:  # the oldest step is the one that takes long
                phase = self._running[0] if self._running else self._last_phase
                line = f"{self._round}: {phase} ({counted(self._done, 'step')} done, {time.monotonic() - started:.0f} s)"
            if line != shown:
                self._display(shown := line)
        if shown:
            self._display("")


def _phase(phase: str | None, subject: str) -> str | None:
    """Name the phase of a job in words. A step outside all phases, such as a probe, continues the previous one."""
    if phase == "append":
        return f"write {subject}"
    return phase.replace("_", " ") if phase else MODULE_PHASES.get(subject.partition(".")[0])
