"""The log of what a pass has changed, and of work that takes long, at level INFO."""

from __future__ import annotations

import logging
import threading
import time
from collections import Counter
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from contextvars import copy_context
from datetime import timedelta
from enum import StrEnum

from pfspark.model.units import counted, show_duration

logger = logging.getLogger("pfspark.sync.activity")  # users configure it by this name

MAX_LINES = 100
"""The number of changes that a pass names. Steps that would exceed it are summarized, except for their conflicts."""
PROGRESS_INTERVAL_S = 30.0
"""The time between two lines about work that is still running."""


@contextmanager
def logging_progress(work: str) -> Iterator[None]:
    """Log at intervals that the block is still running. A first copy can take hours, most of them within single Spark jobs."""
    if not logger.isEnabledFor(logging.INFO):
        yield
        return
    began, has_ended = time.monotonic(), threading.Event()

    def log_until_ended() -> None:
        while not has_ended.wait(PROGRESS_INTERVAL_S):
            logger.info("Still %s after %s.", work, show_duration(timedelta(seconds=round(time.monotonic() - began))))

    thread = threading.Thread(target=copy_context().run, args=[log_until_ended], name="pfspark-activity", daemon=True)
    thread.start()
    try:
        yield
    finally:
        has_ended.set()
        thread.join()


class Event(StrEnum):
    """What has happened to an entry."""

    STORED = "stored"
    """It is new or changed at the target, and is now in the lake."""
    DELETED = "deleted"
    """It is gone from the target, so its item was deleted."""
    WRITTEN = "written"
    REMOVED = "removed"
    CONFLICT = "conflict"
    """It was written beside another version."""


COUNTED_AS = {Event.STORED: "pulled", Event.DELETED: "deleted", Event.WRITTEN: "pushed", Event.REMOVED: "expunged"}


class Activity:
    """The changes of one pass."""

    def __init__(self) -> None:
        self._events: list[tuple[Event, str]] = []
        self._logged: dict[str, Counter[str]] = {}
        self._lines = 0

    def add(self, event: Event, path: str) -> None:
        """Note a change of an entry that has a name."""
        if self._lines + len(self._events) < MAX_LINES or event is Event.CONFLICT:
            self._events.append((event, path))

    def log(self, counts: Mapping[str, Counter[str]], noun: str) -> None:
        """Log a line for each change since the last call, or else a summary. `counts` has those of the whole pass, by folder."""
        active = {path: Counter(each) for path, each in counts.items() if any(map(each.get, COUNTED_AS.values()))}
        new = {path: each - self._logged.get(path, Counter()) for path, each in active.items()}
        changed = {path: each for path, each in new.items() if any(map(each.get, COUNTED_AS.values()))}
        totals = {event: sum(each[name] for each in changed.values()) for event, name in COUNTED_AS.items()}
        is_summarized = sum(totals.values()) > len(self._events)
        for event, path in self._events:
            if event is Event.CONFLICT or not is_summarized:
                logger.info("%s %s", event, path)
        if is_summarized:
            amounts = ", ".join(f"{counted(amount, noun)} {event}" for event, amount in totals.items() if amount)
            logger.info("%s in %s", amounts, next(iter(changed)) if len(changed) == 1 else counted(len(changed), "folder"))
        self._logged, self._lines, self._events = active, self._lines + len(self._events), []
