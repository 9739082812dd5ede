"""Run `replicate`: one call between two flushes, or calls until it is interrupted.

A *flush* runs rounds that send without waiting.
"""

from __future__ import annotations

import logging
import time
from collections.abc import Callable
from contextlib import nullcontext
from dataclasses import replace

from pfspark.errors import LakeError, OtherWriterError, PfsparkError, RefusedError, UsageError
from pfspark.model.units import counted
from pfspark.query.syncs import sync_health
from pfspark.query.syncs.call_limits import CallLimits
from pfspark.query.syncs.sync_health import Health
from pfspark.sync.control.exclusion import Renew, exclusive
from pfspark.sync.control.health import HealthRecorder, forget, new_health, read_health
from pfspark.sync.control.options import Reports
from pfspark.sync.control.supervision import delegate_reset, keep_watching
from pfspark.sync.control.watch import Outcome, Rounds
from pfspark.sync.replicate.call import make_call
from pfspark.sync.replicate.call_result import CallResult
from pfspark.sync.replicate.request import SchemaRequest
from pfspark.sync.replicate.results import CHANGES, TableResult, table_result
from pfspark.sync.replicate.stored_limits import OtherFolderError
from pfspark.sync.table.remedies import as_problem, completing_errors
from pfspark.sync.table.table_sync import reporting_failures
from pfspark.sync.tree.summaries import Deferred

logger = logging.getLogger(__name__)

MIN_PAUSE_S = 5.0
"""The least time for which a watch leaves the tables alone, unless a round brings changes."""

OnPass = Callable[[dict[str, TableResult]], object]


def replicate(request: SchemaRequest, reports: Reports, on_pass: OnPass, *, runs_rounds: bool) -> dict[str, TableResult]:
    """Replicate a schema under its lock, and return the result of `Lake.replicate`.

    A dry run and a verification take no lock. A repair is handed to the process that watches the schema, if there is one.
    `on_pass` receives the results of each call. Without `runs_rounds`, a single call exchanges nothing with other sites.
    """
    site, options, target = request.site, request.options, request.schema.target
    results = _delegate(*_find_sync(request), reports) if options.is_repair else None
    if results is None:
        is_read_only = options.dry_run or request.options.verify
        lock_name = {"org": site.org, "store": site.name, "endpoint": target}
        with nullcontext(lambda: None) if is_read_only else exclusive(site.tables, lock_name, is_deferred=True) as renew:
            request, health = _find_sync(request)
            recorder = HealthRecorder(site.tables, health, options)
            if options.watch:
                watched = _WatchedSchema(request, recorder, on_pass)
                keep_watching(request.site, watched, recorder, watched.with_renewal, options, reports, renew)
            # This call has the lock, so a watch that is still on record has ended.
            if health.process and not (is_read_only or options.is_repair):
                recorder.update(run=None, process=None)
            results = _call_once(request, recorder, renew, reports, runs_rounds=runs_rounds and not is_read_only)
    else:
        _find_sync(request)[0].store_erasure_limit()
    on_pass(results)
    return results


def _find_sync(request: SchemaRequest) -> tuple[SchemaRequest, Health]:
    """Return the request and the health of the schema's sync. A request without --folder gets the folder of earlier calls.

    Raises:
        UsageError: If the request names no folder, and the earlier calls have used several other than the default.
    """
    site, target = request.site, request.schema.target
    if (health := read_health(site, target)) or request.names_folder:
        return request, health or new_health(site, target, target)
    earlier = [
        each for each in sync_health.read(site.runner.last_snapshot(), org=site.org, store=site.name) if each.target == target
    ]
    if len(earlier) > 1:
        folders = " and ".join(each.folder for each in earlier)
        raise UsageError(f"Schema {request.schema.shown} is replicated through {folders}. Name one of them with --folder.")
    if earlier:
        return replace(request, site=site.at(earlier[0].folder)), earlier[0]
    return request, new_health(site, target, target)


def _call_once(
    request: SchemaRequest, recorder: HealthRecorder, renew: Renew, reports: Reports, *, runs_rounds: bool
) -> dict[str, TableResult]:
    """Receive from the other sites, synchronize each table once, and send any edits that this has produced.

    Receiving and sending are rounds, which happen only with `runs_rounds`. They wait for any other writer of the lake, because
    that may leave before it has seen this call's edits.
    """
    site = request.site
    rounds = Rounds(site.runner, site.warn_about_lost_posts)
    try:
        if runs_rounds:
            rounds.flush_or_wait()
        result = _recorded_call(request, recorder, renew, reports)
        if runs_rounds and result.has_edits:
            rounds.flush_or_wait()
    finally:
        if runs_rounds:
            site.runner.release_writer()
    return result.by_table


def _recorded_call(request: SchemaRequest, recorder: HealthRecorder, renew: Renew, reports: Reports) -> CallResult:
    """Make one call. If it fails as a whole, record the error in the schema's health and raise it again.

    Nothing is recorded in a verification, if no health is stored yet, or if another process has taken the schema over.
    """
    try:
        shown = request.schema.shown
        with completing_errors(shown, request.commands, "Schema"), reporting_failures(f"Schema {shown} cannot be replicated"):
            if problem := request.site.runner.config_errors.get(request.site.org):
                raise RefusedError(problem)
            return make_call(request, recorder, renew, reports)
    except OtherFolderError:
        # Forget the health for the wrong, default folder, which a rejoined site has stored while it waited for the others.
        if recorder.health.row_at and not (request.options.verify or request.options.dry_run):
            forget(request.site.tables, recorder.health)
        raise
    except PfsparkError as error:
        # `row_at` is set once the health is stored.
        if recorder.health.row_at and not (request.options.verify or isinstance(error, OtherWriterError)):
            recorder.record_failure(error)
        raise


def _delegate(request: SchemaRequest, health: Health, reports: Reports) -> dict[str, TableResult] | None:
    """Hand a reset, a reseed or a refill to the process that is watching the schema, and return its results by table.

    That process holds the lock, so this one could not make the repair. Return None if this process must do the work: nobody is
    watching, or a reseed names a key, which a request to the watcher cannot express.
    """
    results, notices = {}, list[str]()
    request = replace(request, permissions=request.permissions.following(health.limits or CallLimits(), ()))
    selected = {name: each.store for name, each in request.site.read_folders().by_table.items() if request.selects(name)}
    if not selected or (request.options.reseed and not selected.keys().isdisjoint(request.choices.keys)):
        return None
    # The watcher knows a directory in its own letter case, whereas the folders have lower-case names.
    syncs = sync_health.read(request.site.runner.last_snapshot(), org=request.site.org, store=request.site.name)
    targets = {request.schema.name_in(each.target).lower(): each.target for each in syncs if each.parent == health.id}
    collecting = Reports.of(lambda _, reason: notices.append(reason), reports.progress, reports.on_pass)
    for name, store in selected.items():
        notices.clear()
        shown, options = request.schema.show(name), request.permissions.of(name).options
        try:
            with completing_errors(shown, request.commands_for(name)):
                counts = delegate_reset(store, targets[name], options, collecting) if name in targets else None
        except RefusedError as error:
            results[name] = table_result(problem=str(error))
        else:
            if counts:
                problem = " ".join(as_problem(shown, each) for each in notices)
                results[name] = table_result(counts[store.root_path], problem or None)
    if not results:
        return None
    for name in (selected.keys() & targets.keys()) - results.keys():
        remedy = f"To repair it, {request.commands_for(name).retry()}"
        results[name] = table_result(problem=request.problem(name, "the running sync has stopped before its turn", remedy))
    return dict(sorted(results.items()))


class _WatchedSchema:
    """Adapts a schema to the watch loop, which calls `wait` and `run` in turn (`watch.Watched` and `watch.Passes`).

    Nothing announces a change of a table, so the loop simply repeats calls. An idle one only looks at the tables.
    """

    temporary_errors: tuple[type[PfsparkError], ...] = (RefusedError, LakeError)

    def __init__(self, request: SchemaRequest, recorder: HealthRecorder, on_pass: OnPass) -> None:
        self._request, self._recorder, self._on_pass, self.lock_name = request, recorder, on_pass, request.schema.target
        self._renew: Renew = lambda: None
        self._next_call = 0.0

    def with_renewal(self, renew: Renew) -> _WatchedSchema:
        """Set the function with which later calls extend the lock on the schema, and return this object."""
        self._renew = renew
        return self

    def wait(self, seconds: float) -> bool:
        """Sleep, and return whether the next call is due."""
        time.sleep(seconds)
        return time.monotonic() >= self._next_call

    def check_requests(self) -> bool:
        """Return False: the watch loop need not look for an administrator's requests, because each call reads them."""
        return False

    def run(self, reports: Reports, _deferred: Deferred) -> Outcome:
        """Make one call, report its problems and results, and set the time of the next one."""
        began = time.monotonic()
        result = _recorded_call(self._request, self._recorder, self._renew, reports)
        is_idle = not any(any(each[name] for name in CHANGES) for each in result.by_table.values())
        # Idle calls take at most half of the time, however many tables there are.
        self._next_call = time.monotonic() + max(MIN_PAUSE_S, time.monotonic() - began if is_idle else 0)
        for name, each in result.by_table.items():
            if each["problem"]:
                reports.left_out(name, each["problem"])
            if each["conflicts"]:
                listing = self._request.commands.of_lake("tables", "conflicts", name)
                logger.warning("Table %s has %s. To see them, %s.", name, counted(each["conflicts"], "new conflict"), listing)
        self._on_pass(result.by_table)
        # The watch loop gets no row counts, only whether there are edits to send.
        return Outcome({}, result.has_edits)
