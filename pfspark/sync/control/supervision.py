"""What surrounds the passes of any sync: its lock, the record of its health, and the requests of an administrator."""

from __future__ import annotations

import logging
import time
import uuid
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext
from dataclasses import replace
from functools import partial
from typing import NoReturn, Protocol

from pfspark.config.process import process_name
from pfspark.errors import LakeError, OtherWriterError, PfsparkError, RefusedError
from pfspark.model.command_lines import run
from pfspark.model.constants import MappingKind
from pfspark.model.schemas import IMAP_MAPPING
from pfspark.query.syncs import sync_health
from pfspark.query.syncs.sync_health import Health, Reset
from pfspark.spark.scratch.scopes import scoped
from pfspark.storage.snapshot import Snapshot
from pfspark.storage.tables import Tables
from pfspark.sync.control import activity, requests
from pfspark.sync.control.exclusion import Renew, exclusive
from pfspark.sync.control.health import HealthRecorder, PendingHealth, message_of, new_health, read_health, storable, sync_id
from pfspark.sync.control.holds import Holds
from pfspark.sync.control.options import Counts, Options, Reports
from pfspark.sync.control.requests import AdminRequest, Command
from pfspark.sync.control.watch import Outcome, Passes, Watched, watch
from pfspark.sync.store import AnyStore, Store
from pfspark.sync.tree.summaries import Deferred
from pfspark.sync.tree.sync_pass import COUNTS

logger = logging.getLogger(__name__)


class FinishedPass(Protocol):
    """A pass that has run. `has_edits` is whether it has submitted any."""

    has_edits: bool

    def health_changes(self) -> dict[str, object]:
        """Return the fields of the sync's `Health` that the pass determines."""

    def result(self) -> Counts:
        """Return the counts as the API does."""


RunPass = Callable[[Options, Reports, Renew, Holds, Deferred], FinishedPass]


def supervise(
    store: Store, name: str, target: Watched, run_pass: RunPass, options: Options, reports: Reports, *, defers_lease: bool = False
) -> Counts:
    """Make one pass over the target that has this `name`, or watch it."""
    scope = {"org": store.org, "store": store.name, "endpoint": target.lock_name}
    pending = PendingHealth(store.tables)
    alone = partial(exclusive, store.tables, scope, is_deferred=defers_lease, pending=pending)
    with nullcontext(lambda: None) if options.dry_run else alone() as renew:
        health = read_health(store, name) or new_health(store, name, target.lock_name)
        recorder = HealthRecorder(store.tables, health, options)
        if health.parent and not options.is_repair:  # it takes the table over from `replicate`
            recorder.update(parent=None, lock_name=target.lock_name)
        if options.watch:
            keep_watching(
                store, target, recorder, partial(RecordedPasses, store, recorder, run_pass, options), options, reports, renew
            )
        if health.row_at and not options.is_repair:  # these do not take the place of a watch that has died
            recorder.update(folder=store.root_path, run=None, process=None)
        passes = RecordedPasses(store, HealthRecorder(store.tables, recorder.health, options, pending), run_pass, options, renew)
        passes.check_requests()
        counts = passes.run(reports, {}).counts
    reports.on_pass(counts)
    return counts


def keep_watching(
    store: AnyStore, target: Watched, recorder: HealthRecorder, make_passes: Callable[[Renew], Passes], options: Options,
    reports: Reports, renew: Renew,
) -> NoReturn:  # fmt: skip
    """Record that a sync is watching, and watch. `make_passes` gets the function by which passes give signs of life."""
    with store.tables.sidecars.announcing_sync(recorder.health.id) as give_sign:

        def stay_alive() -> None:
            renew()
            give_sign()

        stay_alive()
        passes = make_passes(stay_alive)
        recorder.update(folder=store.root_path, run=uuid.uuid4().hex, process=process_name(), can_reseed=True, can_refill=True)
        store.runner.exchange.reset()
        try:
            with store.runner.exchange.continuously():
                watch(store, target, passes, reports, stay_alive, runs_rounds=options.rounds)
        except KeyboardInterrupt:
            recorder.record_stop()
            raise


class RecordedPasses:
    """The `watch.Passes` of one sync, each of which is recorded in its health. The next one carries out the `request`."""

    def __init__(self, store: Store, recorder: HealthRecorder, run_pass: RunPass, options: Options, renew: Renew) -> None:
        self._store, self._recorder, self._run_pass, self._options, self._renew = store, recorder, run_pass, options, renew
        self.request: AdminRequest | None = None
        self._has_warned, health = False, recorder.health
        self._are_holds_unknown = health.row_at is None or any(each.error for each in health.passes.values())

    def check_requests(self) -> bool:
        """Read the `request`, and return whether it is new."""
        earlier, self.request = self.request, None
        try:
            self.request = requests.pending(self._store.runner.last_snapshot(), self._recorder.health)
            self._has_warned = False
        except LakeError as error:  # passes can go on without requests
            logger.log(logging.INFO if self._has_warned else logging.WARNING, "The sync cannot receive requests. %s", error)
            self._has_warned = True
        return self.request not in (None, earlier)

    def run(self, reports: Reports, deferred: Deferred) -> Outcome:
        """Make a pass, and another one if it has rejected deletions."""
        request, options, reset = self.request, self._options, None
        if request and not options.dry_run:
            subject = f"a {request.command}" if request.is_reset else f"the request to {request.command} the held deletions"
            activity.logger.info("Carrying out %s.", subject)
        if request and request.is_reset and options.watch:
            options, reset = _requested_options(options, request), request.id
        first, must_repeat = self._run_once(options, reports, deferred, reset)
        if not must_repeat:
            return first
        deferred.clear()
        second, _ = self._run_once(options, reports, deferred, None)
        for path, counts in first.counts.items():
            for name in activity.COUNTED_AS.values():
                second.counts.setdefault(path, dict.fromkeys(COUNTS, 0))[name] += counts[name]
        return Outcome(second.counts, first.has_edits or second.has_edits)

    @scoped
    def _run_once(self, options: Options, reports: Reports, deferred: Deferred, reset: str | None) -> tuple[Outcome, bool]:
        """Make and record a pass. Also return whether another must follow. `reset` is the ID of the request for it."""
        recorder, reasons = self._recorder, dict[str, str]()
        holds = Holds(self._store, recorder, options, self.request, is_unknown=self._are_holds_unknown)

        def left_out(path: str, reason: str) -> None:
            reasons[storable(path)] = min(reason, reasons.get(storable(path), reason))
            reports.left_out(path, reason)

        try:
            finished = self._run_pass(options, reports._replace(left_out=left_out), self._renew, holds, deferred)
        except OtherWriterError:  # the health is now that of the other sync
            raise
        except Exception as error:
            if recorder.health.row_at:  # a sync that has never worked, as after a typing error, leaves no trace
                recorder.record_failure(error, **({"reset": Reset(request=reset, error=message_of(error))} if reset else {}))
            raise
        counts, self._are_holds_unknown = finished.result(), False
        totals = sum(map(Counter, counts.values()), Counter[str]())
        answer = {"reset": Reset(request=reset, totals={name: totals[name] for name in COUNTS})} if reset else {}
        recorder.record_pass(totals["unkept"] - holds.count, reasons, **finished.health_changes(), **answer)
        return Outcome(counts, finished.has_edits), holds.has_rejected and not options.dry_run


def _requested_options(options: Options, request: AdminRequest) -> Options:
    """Return the options of the pass in which a watching sync makes a reset, a reseed or a refill."""
    if request.command == Command.REFILL:
        return replace(options, refill=True, is_requested=True)
    if request.command == Command.RESEED:
        return replace(options, reseed=True, direction="both" if options.receives else "pull", is_requested=True)
    return replace(options, reset=True, wait=request.command == Command.RESET, is_requested=True)


def delegate_reset(store: Store, name: str, options: Options, reports: Reports) -> Counts | None:
    """Let the sync that is watching the target make a reset, a reseed or a refill, and return its totals, or else None.

    The request travels through the lake, so the caller needs neither access to the target nor its password.

    Raises:
        RefusedError: If its pass fails, or it does not get to the request.
    """
    if options.dry_run or not options.is_repair:
        return None
    snapshot, health = store.runner.last_snapshot(), read_health(store, name)
    if not (health and sync_health.is_watching(snapshot, health)):
        return None
    if (options.reseed and not health.can_reseed) or (options.refill and not health.can_refill):
        return None
    subject = Command.RESEED if options.reseed else Command.REFILL if options.refill else Command.RESET
    request = requests.submit(snapshot, health, Command.RESET_AT_ONCE if options.reset and not options.wait else subject)
    logger.warning("Asked the running sync (process %s) for the %s. Waiting for its pass.", health.process, subject)
    while True:
        time.sleep(store.runner.poll_interval_s())
        is_awaited = requests.pending(snapshot, health) == request and sync_health.is_watching(snapshot, health)
        health = read_health(store, name) or health
        if health.reset and health.reset.request == request.id:
            break
        if not is_awaited:
            raise RefusedError(
                f"The running sync has stopped or got another request before it finished the {subject}. Before you repeat the "
                f"command, {run('status', '--lake', store.tables.where)}."
            )
    if health.reset.error:
        raise RefusedError(f"The running sync could not make the {subject}. {health.reset.error}")
    if health.reset.totals["unkept"]:
        reasons = (each.skip_reason.removeprefix(f"{store.root_path}: ") for each in health.passes.values() if each.skipped)
        reports.left_out(store.root_path, next(reasons, "see the log of the running sync"))
    reports.on_pass(counts := {store.root_path: health.reset.totals})
    return counts


def starting(
    tables: Tables, org: str | None, store: str, folder: str, name: str, options: Options
) -> AbstractContextManager[None]:
    """Record a known sync as blocked if the block, which opens its folder or its target, fails."""

    def known(snapshot: Snapshot) -> Iterator[Health]:
        for each in sync_health.read(snapshot, store=store):
            is_same = (each.org, each.folder, each.target) == (org or each.org, folder, name)
            if is_same and not sync_health.is_watching(snapshot, each):
                yield each

    return _blocked_by_failure(tables, known, options)


def adopting(store: Store, name: str, lock_name: str, options: Options) -> AbstractContextManager[None]:
    """Record a sync as blocked if the block fails, and only its records show that it has worked, as after an upgrade."""

    def unlisted(snapshot: Snapshot) -> Iterator[Health]:
        scope = {"org": store.org, "store": store.name}
        for each in sync_health.read(snapshot, **scope):
            if each.id == sync_id(store, name) or (each.lock_name, each.folder) == (lock_name, store.root_path):
                return
        for row in sync_health.latest_rows(snapshot, IMAP_MAPPING, "id", folder=store.root_name, **scope):
            directory_or_account = row["mailbox" if row["kind"] == MappingKind.MARKER else "endpoint"]
            if directory_or_account == lock_name:
                yield new_health(store, name, lock_name)
                return

    return _blocked_by_failure(store.tables, unlisted, options)


@contextmanager
def _blocked_by_failure(tables: Tables, find: Callable[[Snapshot], Iterator[Health]], options: Options) -> Iterator[None]:
    try:
        yield
    except PfsparkError as error:
        try:
            for each in () if options.dry_run else find(tables.recent_snapshot()):
                with exclusive(tables, each.scope | {"endpoint": each.lock_name}, is_deferred=True):
                    HealthRecorder(tables, each, options).record_failure(error)
        except (LakeError, OtherWriterError) as failure:
            logger.info("Cannot record that the sync has failed: %r", failure)
        raise
