"""Run the sync of a table: one pass, or passes whenever a side has changed if the sync is a watch."""

from __future__ import annotations

import logging
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from datetime import UTC, datetime

from pfspark.errors import LakeError, PfsparkError, RefusedError
from pfspark.query.syncs.sweeps import Sweeps
from pfspark.query.syncs.sync_health import SIGN_OF_LIFE
from pfspark.spark.runtime.quiet_logging import suppress_error_logs
from pfspark.storage.failures import SPARK_ERRORS, error_text, may_quote_other_table, short_cause
from pfspark.storage.remote.log_end import LogEnd, find_log_end
from pfspark.sync.control.activity import Activity
from pfspark.sync.control.clock import ClockWarnings
from pfspark.sync.control.exclusion import Renew
from pfspark.sync.control.health import read_health
from pfspark.sync.control.holds import Holds
from pfspark.sync.control.options import Counts, Options, Reports
from pfspark.sync.control.supervision import supervise
from pfspark.sync.table.attempt import Attempt
from pfspark.sync.table.checks.cross_check import CrossCheck
from pfspark.sync.table.checks.verification import Verification, verify
from pfspark.sync.table.checks.verification_log import record_verifications
from pfspark.sync.table.delta import policies
from pfspark.sync.table.delta.history import Commit, read_history
from pfspark.sync.table.delta.names import TableName
from pfspark.sync.table.delta.write_errors import storable_cause
from pfspark.sync.table.life.observation import Observation, observe
from pfspark.sync.table.notices import Kind, Notice, PassLog
from pfspark.sync.table.remedies import AUDIT, TRY_AGAIN, completing_errors
from pfspark.sync.table.request import Request
from pfspark.sync.table.rows import encoding
from pfspark.sync.table.state import moves
from pfspark.sync.table.supervisor import Supervisor
from pfspark.sync.table.table_pass import run_pass
from pfspark.sync.tree.summaries import Deferred

logger = logging.getLogger(__name__)


Sweep = Callable[[Request, Sweeps | None, Renew], tuple[Sweeps, bool]]
"""Erases superseded rows if that is due. It returns what to remember, and whether it has submitted any edit."""


def synchronize(request: Request, reports: Reports, sweep: Sweep) -> Counts:
    """Synchronize a table once or, with the option `watch`, after each change, while holding the lock of its sync.

    Return the row counts of `Lake.sync_table`, such as the rows sent and written, under the path of the folder.
    """
    store, name, clock_warnings = request.store, request.name, ClockWarnings()
    unused_lookups = [] if request.options.watch else [store.current()]  # opening the store has just checked the lake

    def make_pass(options: Options, reports: Reports, renew: Renew, holds: Holds, _deferred: Deferred) -> PassLog:
        """Make one pass and return its results. Unless it is a dry run, its counts are logged even if it fails."""
        # Unsent edits are no problem for `sync_table`, because its next call may send them.
        log = PassLog(store.root_path, reports, holds.health.table, ignored=Kind.EDITED_COPY)
        try:
            with explaining_failures(request, "synchronized"):
                _require_undeclared(request)
                attempt = Attempt.first(request, options)
                observed = observe(attempt, unused_lookups.pop() if unused_lookups else store.current())
                if _may_have_moved(observed) and moves.follow_move(request, observed.table, renew):
                    observed = observe(attempt, store.current())
                run_pass(attempt, Supervisor(log, renew, holds, clock_warnings), observed)
                cross_check = CrossCheck(store, is_watching=options.watch)
                log.facts = log.facts and cross_check.check(holds.health, log.facts, observed.listing.folder, request.commands)
                log.report_differences()
                log.sweeps = holds.health.sweeps
                if not (options.dry_run or options.is_repair):
                    log.sweeps, has_swept = sweep(request, log.sweeps, renew)
                    log.has_edits |= has_swept
        except RefusedError:
            if log.facts and holds.health.table and log.facts.unequal_basis != holds.health.table.unequal_basis:
                holds.record(log.facts)  # remember that the table differs, or each retry would compare all rows again
            raise
        finally:
            for each in log.undo_advice:
                logger.warning("%s", each)
            if not options.dry_run:
                Activity().log({store.root_path: log.counts}, "row")
        return log

    return supervise(store, name.sql, _WatchedTable(request), make_pass, request.options, reports, defers_lease=True)


def _require_undeclared(request: Request) -> None:
    """Raise RefusedError if the site's file limits where the folder's table goes, because only `replicate` carries that out."""
    name, schema = request.store.declared_table()
    if schema.excludes(name) or schema.of(name).is_restricted:
        raise RefusedError(
            f"Table {request.name.shown} was not synchronized, because the organization's file limits the sites, writers or "
            f"columns of {request.store.root_path}. Use `pfspark replicate`. "
            f"To print the file, {request.commands.of_lake('show')}."
        )


def _may_have_moved(observed: Observation) -> bool:
    """Return whether the table may have been renamed or moved: its folder has change sets, but its name has no state."""
    return bool(observed.listing.all_sets) and not (observed.records.states or observed.options.dry_run)


def verify_table(request: Request, reports: Reports) -> Counts:
    """Compare the table with the replicated rows without changing either, which needs no lock.

    Return the row counts of `Lake.sync_table`, with the number of `differing` rows. Unless this is a dry run, the result or the
    failure is also recorded for the sync, if the lake knows it.
    """
    store, began = request.store, datetime.now(UTC)

    def record(outcome: Verification | PfsparkError) -> None:
        """Store the result or the failure as the sync's last verification, unless this is a dry run or the sync is unknown."""
        if not request.options.dry_run and (health := read_health(store, request.name.sql)):
            record_verifications(store, {health.id: outcome}, began)

    try:
        with explaining_failures(request, "verified"):
            _require_undeclared(request)
            verification = verify(observe(Attempt.first(request), store.current()))
    except (LakeError, RefusedError) as error:
        record(error)
        raise
    record(verification)
    log = PassLog(request.store.root_path, reports, None)
    if verification.problem:
        log.report(Notice(verification.problem, rows=verification.differing))
    log.counts["known"] = max(0, verification.checksum.rows - verification.differing)
    counts = {path: each | {"differing": verification.differing} for path, each in log.result().items()}
    reports.on_pass(counts)
    return counts


@contextmanager
def explaining_failures(request: Request, participle: str) -> Iterator[None]:
    """Turn each Spark or pfspark error in the block into one that names the table and ends with a command to run.

    `participle` is the work that has failed, as in "Table t cannot be verified".
    """
    shown = request.name.shown
    with completing_errors(shown, request.commands), reporting_failures(f"Table {shown} cannot be {participle}", request.name):
        yield


@contextmanager
def reporting_failures(subject: str, table: TableName | None = None) -> Iterator[None]:
    """Convert Spark's errors to a LakeError that starts with `subject`.

    The message says so if replicated data is damaged. A failure that is due to a row filter or a column mask becomes a refusal
    instead. It quotes no local column of the `table`, even if the lake has reported the failure as its own.
    """
    try:
        yield
    except SPARK_ERRORS as error:
        if refusal := policies.policy_refusal(subject, error_text(error)):
            raise refusal from error
        if encoding.DAMAGED in error_text(error):
            raise LakeError(f"{subject}. {encoding.DAMAGED}. {AUDIT}") from error
        raise LakeError(f"{subject}: {storable_cause(error, table)}.{TRY_AGAIN}") from error
    except LakeError as error:
        if table and table.columns is not None and AUDIT not in str(error) and may_quote_other_table(error):
            error.args = (f"{subject}: {storable_cause(error, table)}.{TRY_AGAIN}",)
        raise


class _WatchedTable:
    """Polls a table for new commits on behalf of a watching sync, which tries again after the `temporary_errors`."""

    temporary_errors: tuple[type[PfsparkError], ...] = (RefusedError, LakeError)

    def __init__(self, request: Request) -> None:
        self._request, self.lock_name = request, request.name.sql
        self._latest: Commit | None = None
        self._log_end: LogEnd | None = None
        self._idle_pass_at = time.monotonic()

    def wait(self, seconds: float) -> bool:
        """Sleep, and return whether a pass is due: the table has a new commit, or an hour has passed and a sweep may be due.

        For a table at a path, a cheap check of the end of its Delta log saves the history query while nothing changes. A table
        that cannot be read counts as having no commit.
        """
        time.sleep(seconds)
        if time.monotonic() - self._idle_pass_at > SIGN_OF_LIFE.total_seconds():
            self._idle_pass_at = time.monotonic()
            return True
        if self._log_end and self._log_end.is_current():
            return False
        earlier, spark, name = self._latest, self._request.store.tables.spark, self._request.name
        try:
            with suppress_error_logs():
                self._latest = read_history(spark, name.sql, 1).latest
        except SPARK_ERRORS as error:  # the pass reports it, unless the table has yet to be created
            logger.info("Cannot read the history of %s: %s", name.shown, short_cause(error))
            self._latest = None
        self._log_end = find_log_end(spark, name.path, self._latest.version) if name.path and self._latest else None
        return self._latest != earlier
