"""Repeat the pass whenever a side has changed, and run the rounds that carry its edits."""

from __future__ import annotations

import logging
import math
import time
from collections.abc import Callable, Iterable
from typing import NoReturn, Protocol

from pfspark.errors import OtherWriterError, PfsparkError
from pfspark.replication.round_result import RoundResult
from pfspark.replication.runner import Runner
from pfspark.sync import activity
from pfspark.sync.exclusion import Renew
from pfspark.sync.options import Counts, Reports
from pfspark.sync.store import Store
from pfspark.sync.summaries import Deferred

logger = logging.getLogger(__name__)

FLUSH_INTERVAL_S = 5.0
RETRY_INTERVAL_S = 120.0
"""How long the entries that failed wait for another attempt, unless their container or folder changes."""
FIRST_PAUSE_S, LAST_PAUSE_S = 2.0, 60.0
"""The pause after a failed pass, which doubles with each further one."""


class Watched(Protocol):
    """The part of a `Target` that a table has too."""

    lock_name: str
    temporary_errors: tuple[type[PfsparkError], ...]

    def wait(self, seconds: float) -> bool:
        """Wait at most this long, and return whether a pass should look for changes."""


class FinishedPass(Protocol):
    """The outcome of a pass. `has_edits` is whether it has submitted any."""

    has_edits: bool

    def result(self) -> Counts:
        """Return the counts as the API does."""


RunPass = Callable[[Reports, Deferred], FinishedPass]


def watch(store: Store, target: Watched, run_pass: RunPass, reports: Reports, renew: Renew, *, runs_rounds: bool) -> NoReturn:
    """Run until interrupted. The writer lock is held only during rounds."""
    passes, runner = _Passes(store, target, run_pass, reports), store.runner
    has_news, is_unflushed, flushed_at = True, False, -math.inf
    runner.release_writer()
    activity.logger.info("Watching %s for folder %s of store %s.", target.lock_name, store.root_path, store.name)
    if runs_rounds and store.org in runner.head().hosts:  # a first pass must see what the peers have sent meanwhile
        poll(runner, store.warn_about_lost_posts)
    while True:
        renew()
        is_unflushed |= passes.run_if_due(has_news)
        pause = runner.poll_interval_s()
        if runs_rounds and is_unflushed and (remaining := flushed_at + FLUSH_INTERVAL_S - time.monotonic()) > 0:
            pause = min(pause, remaining)
        elif runs_rounds:
            try:
                results = runner.flush() if is_unflushed else runner.poll()
                pause = 0 if _run_rounds(runner, results, store.warn_about_lost_posts) else pause
                is_unflushed, flushed_at = False, time.monotonic() if is_unflushed else flushed_at
            except OtherWriterError as error:
                logger.info("Postponing the rounds: %s", error)
        has_news = target.wait(pause)


def poll(runner: Runner, on_round: Callable[[RoundResult], None]) -> bool:
    """Run a round if one is due and no other process is writing. Return whether one ran."""
    try:
        return bool(_run_rounds(runner, runner.poll(), on_round))
    except OtherWriterError as error:
        logger.info("Postponing the rounds: %s", error)
        return False


def _run_rounds(runner: Runner, results: Iterable[RoundResult], on_round: Callable[[RoundResult], None]) -> int:
    count = 0
    try:
        for count, result in enumerate(results, 1):  # noqa: B007
            on_round(result)
    finally:
        runner.release_writer()
    return count


class _Passes:
    """Decides when a pass runs, and reports each notice and failure once for as long as it lasts."""

    def __init__(self, store: Store, target: Watched, run_pass: RunPass, reports: Reports) -> None:
        self._store, self._target, self._run_pass, self._reports = store, target, run_pass, reports
        self._deferred: Deferred = {}
        self._notices: set[tuple[str, str]] = set()
        self._version: object = None
        self._retry_at = math.inf
        self._failures = 0

    def run_if_due(self, has_news: bool) -> bool:
        """Return whether the pass may have submitted edits."""
        version, is_retry = self._store.version(), time.monotonic() >= self._retry_at
        if not (is_retry or (not self._failures and (has_news or version != self._version))):
            return False
        if is_retry:
            self._deferred.clear()
            self._retry_at = math.inf
        self._version, notices = version, set[tuple[str, str]]()

        def left_out(path: str, reason: str) -> None:
            if (path, reason) not in self._notices:
                self._reports.left_out(path, reason)
            notices.add((path, reason))

        try:
            sync = self._run_pass(self._reports._replace(left_out=left_out), self._deferred)
        except self._target.temporary_errors as error:
            logger.log(logging.INFO if self._failures else logging.WARNING, "%s The sync keeps trying.", error)
            self._retry_at = time.monotonic() + min(FIRST_PAUSE_S * 2 ** min(self._failures, 10), LAST_PAUSE_S)
            self._failures += 1
            return self._store.version() != version
        if self._failures:
            logger.warning("The sync works again.")
        self._failures, self._notices = 0, notices
        if self._deferred or notices:
            self._retry_at = min(self._retry_at, time.monotonic() + RETRY_INTERVAL_S)
        self._reports.on_pass(sync.result())
        return sync.has_edits
