"""Repeat the pass whenever a side has changed, and run the rounds that carry its edits."""

from __future__ import annotations

import logging
import math
import random
import time
from collections.abc import Callable, Iterator
from typing import NamedTuple, NoReturn, Protocol

from pfspark.errors import OtherWriterError, PfsparkError
from pfspark.model.command_lines import run
from pfspark.replication.round_result import RoundResult
from pfspark.replication.runner import Runner
from pfspark.spark.runtime.free_memory import PeriodicRelease
from pfspark.spark.scratch.scopes import scoped
from pfspark.storage.rounds import round_commit
from pfspark.storage.sidecars import locks
from pfspark.sync.control import activity
from pfspark.sync.control.exclusion import Renew
from pfspark.sync.control.options import Counts, Reports
from pfspark.sync.store import AnyStore
from pfspark.sync.tree.summaries import Deferred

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


class Outcome(NamedTuple):
    """The counts of a pass, and whether it has submitted any edit."""

    counts: Counts
    has_edits: bool


class Passes(Protocol):
    """Makes the passes of a sync."""

    def check_requests(self) -> bool:
        """Look for an administrator's request, which the next pass carries out. Return whether there is a new one."""

    def run(self, reports: Reports, deferred: Deferred) -> Outcome:
        """Make a pass."""


def watch(store: AnyStore, target: Watched, passes: Passes, reports: Reports, renew: Renew, *, runs_rounds: bool) -> NoReturn:
    """Run until interrupted. The writer lock is held only during rounds."""
    schedule, runner = _Schedule(store, target, passes, reports), store.runner
    rounds = Rounds(runner, store.warn_about_lost_posts)
    has_news, is_unflushed, flushed_at = True, False, -math.inf
    runner.release_writer()
    activity.logger.info("Watching %s for folder %s of store %s.", target.lock_name, store.root_path, store.name)
    if runs_rounds and store.org in runner.head().hosts:  # a first pass must see what the peers have sent meanwhile
        rounds.run()
    memory_release = PeriodicRelease()
    while True:
        memory_release.run_if_due()
        renew()
        is_unflushed |= schedule.run_if_due(has_news)
        pause = runner.poll_interval_s()
        if runs_rounds and is_unflushed and (remaining := flushed_at + FLUSH_INTERVAL_S - time.monotonic()) > 0:
            pause = min(pause, remaining)
        elif runs_rounds and (count := rounds.run(flush=is_unflushed, version=schedule.idle_version)) is not None:
            pause = 0 if count else pause
            is_unflushed, flushed_at = False, time.monotonic() if is_unflushed else flushed_at
        has_news = target.wait(pause)


class Rounds:
    """Runs rounds whenever no other process is writing, and logs a long wait for one."""

    def __init__(self, runner: Runner, on_round: Callable[[RoundResult], None]) -> None:
        self._runner, self._on_round = runner, on_round
        self._waiting_since, self._has_warned = math.inf, False
        self._polled_version: object = None

    def run(self, *, flush: bool = False, version: object = None) -> int | None:
        """Flush, or run a round if one is due. Return the number of rounds, or None if another writer has or takes the lake.

        `version` is an `AnyStore.version` that was just looked up. If it is the same as before the last poll, this one does not
        repeat the lookup.
        """
        is_unchanged, self._polled_version = version is not None and version == self._polled_version, None
        try:
            count = self._complete(self._runner.flush() if flush else self._runner.poll(is_unchanged=is_unchanged))
        except OtherWriterError as error:
            self._postpone(error)
            return None
        finally:
            self._runner.release_writer()
        self._polled_version = version
        return count

    def flush_or_wait(self) -> None:
        """Flush. While another writer has the lake, wait until it leaves or has done the work of the flush itself.

        Without a lock, the writer role keeps nobody out, and taking it again can cost a commit. The caller must release it then.

        Raises:
            OtherWriterError: If neither happens within `round_commit.MAX_WAIT`.
        """
        while True:
            began = time.monotonic()
            try:
                self._complete(self._runner.flush())
                return
            except OtherWriterError as error:
                self._postpone(error)
                if time.monotonic() - self._waiting_since >= round_commit.MAX_WAIT.total_seconds():
                    raise OtherWriterError(
                        f"The exchange with the other sites has not finished, and the next call continues it. {error} If "
                        "`pfspark run` runs continuously for this lake, pass --no-rounds."
                    ) from error
            finally:
                self._runner.release_writer_lock()
            # Without a lock, each attempt ends the round of the other writer, so leave that at least the time for one.
            time.sleep(max(self._runner.poll_interval_s(), time.monotonic() - began) * random.uniform(1, 2))

    @scoped
    def _complete(self, rounds: Iterator[RoundResult]) -> int:
        count, began = 0, time.monotonic()
        with activity.logging_progress("sending and receiving changes"):
            for result in rounds:
                count += 1
                self._on_round(result)
        if self._has_warned:
            logger.warning("Changes are exchanged again, after %.0f seconds of waiting.", began - self._waiting_since)
        self._waiting_since, self._has_warned = math.inf, False
        return count

    def _postpone(self, error: OtherWriterError) -> None:
        self._waiting_since = min(self._waiting_since, now := time.monotonic())
        if now - self._waiting_since > locks.LONG_WAIT_S and not self._has_warned:
            logger.warning(
                "No changes have been sent or received for %.0f seconds. %s To see what waits, %s.",
                now - self._waiting_since, error, run("status", "--lake", self._runner.tables.where),
            )  # fmt: skip
            self._has_warned = True
        else:
            logger.info("Postponing the rounds: %s", error)


class _Schedule:
    """Decides when a pass runs, and reports each notice and failure once for as long as it lasts."""

    def __init__(self, store: AnyStore, target: Watched, passes: Passes, reports: Reports) -> None:
        self._store, self._target, self._passes, self._reports = store, target, passes, reports
        self._deferred: Deferred = {}
        self._notices: set[tuple[str, str]] = set()
        self._version: object = None
        self._retry_at = math.inf
        self._failures = 0
        self.idle_version: object = None
        """The version of the lake that the last call of `run_if_due` has found, if it has made no pass."""

    @scoped
    def run_if_due(self, has_news: bool) -> bool:
        """Return whether the pass may have submitted edits."""
        version, is_retry = self._store.version(), self._passes.check_requests() or time.monotonic() >= self._retry_at
        is_due = is_retry or (not self._failures and (has_news or version != self._version))
        self.idle_version = None if is_due else version
        if not is_due:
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
            outcome = self._passes.run(self._reports._replace(left_out=left_out, held=left_out), self._deferred)
        except self._target.temporary_errors as error:
            logger.log(logging.INFO if self._failures else logging.WARNING, "The sync keeps trying after a failure. %s", error)
            self._retry_at = time.monotonic() + min(FIRST_PAUSE_S * 2 ** min(self._failures, 10), LAST_PAUSE_S)
            self._failures += 1
            return self._store.version() != version
        if self._failures:
            logger.warning("The sync works again.")
        self._failures, self._notices = 0, notices
        if self._deferred or notices:
            self._retry_at = min(self._retry_at, time.monotonic() + RETRY_INTERVAL_S)
        self._reports.on_pass(outcome.counts)
        return outcome.has_edits
