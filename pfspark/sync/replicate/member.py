"""One table within a call of `replicate`: its share of the lake's reads, its recorded pass and its result."""

from __future__ import annotations

import logging
import math
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, replace
from typing import NamedTuple

from pfspark.errors import OtherWriterError, PfsparkError, RefusedError
from pfspark.model.command_lines import ends_with_remedy
from pfspark.model.units import counted
from pfspark.query.syncs.sync_health import Health, TableFacts
from pfspark.spark import connect
from pfspark.spark.execution.evaluator import Evaluator
from pfspark.spark.runtime.quiet_logging import suppress_error_logs
from pfspark.storage.failures import SPARK_ERRORS, short_cause
from pfspark.sync.control import requests
from pfspark.sync.control.activity import Activity, logging_progress
from pfspark.sync.control.clock import ClockWarnings
from pfspark.sync.control.exclusion import Renew, locked_if_local
from pfspark.sync.control.health import HealthRecorder, PendingHealth, forget, new_health, sync_id
from pfspark.sync.control.holds import Holds
from pfspark.sync.control.options import Options, Reports
from pfspark.sync.control.requests import AdminRequest
from pfspark.sync.control.supervision import RecordedPasses
from pfspark.sync.replicate import switches
from pfspark.sync.replicate.results import TableResult, table_result
from pfspark.sync.replicate.unnamed_changes import UnnamedTable
from pfspark.sync.store import Site
from pfspark.sync.table.attempt import Attempt, UneditedCopy
from pfspark.sync.table.change_sets import generations
from pfspark.sync.table.change_sets.listing import Folder, read_contents
from pfspark.sync.table.checks.cross_check import CrossCheck
from pfspark.sync.table.checks.verification import Verification, verify
from pfspark.sync.table.comparing.comparison import equals_replicated
from pfspark.sync.table.delta.history import RECENT_COMMITS, History, read_histories
from pfspark.sync.table.delta.view import TableView
from pfspark.sync.table.life import Action
from pfspark.sync.table.life.observation import Observation, Progress, is_behind, observe, observe_table, position_of
from pfspark.sync.table.life.ruling import rule_on_table
from pfspark.sync.table.notices import Kind, Notice, PassLog, kept_back
from pfspark.sync.table.remedies import as_problem
from pfspark.sync.table.request import Request
from pfspark.sync.table.state import moves
from pfspark.sync.table.state.records import Records, read_all_records
from pfspark.sync.table.supervisor import Supervisor
from pfspark.sync.table.table_pass import run_pass
from pfspark.sync.table.table_sync import explaining_failures, reporting_failures
from pfspark.sync.tree.summaries import Deferred

logger = logging.getLogger(__name__)

GROUP = 200
"""The number of tables that share one read of the lake. It bounds the driver's memory."""
THREADS = 4
"""The number of tables whose statements run at once."""
HISTORIES_PER_QUERY = 25
"""The most tables whose histories are read together. If one of them is gone, all are read again."""
_NOT_MERGED = (
    "it was not refilled, because another site has created a table of this name too, and the replicated rows still lack those of "
    "this one. "
)


@dataclass(frozen=True)
class Member:
    """A table that has a folder.

    Attributes:
        name: Its name in lower case.
        creator: The store that has created the folder.
        superseded: The IDs of the folders that this store has created for it although another store had created one.
        declared_key: The key that the site's file gives it, if any.
        unnamed: What decides whether it waits to be named, or None if the call names it.
        observed: What `observe_all` has read of the table and its folder, or None if the pass must read them itself.
    """

    name: str
    request: Request
    folder: Folder
    creator: str
    superseded: Sequence[str]
    declared_key: tuple[str, ...] | None
    unnamed: UnnamedTable | None
    observed: Observation | None = None

    @property
    def sync_id(self) -> str:
        """The ID under which the lake stores this table's health."""
        return sync_id(self.request.store, self.request.name.sql)


@dataclass(frozen=True)
class Shared:
    """What the tables of a call share.

    `parent` is the schema's health. By the ID of each sync (a replicated table or schema) of this site, `known` has its health,
    and `requests` an administrator's last request to it. `pending` collects health rows for one commit, and `renew` extends the
    lock on the schema. `cross_check` has the checksums with which the tables are compared.
    """

    site: Site
    parent: Health
    known: Mapping[str, Health]
    requests: Mapping[str, AdminRequest]
    pending: PendingHealth
    clock_warnings: ClockWarnings
    renew: Renew
    cross_check: CrossCheck

    @property
    def of_tables(self) -> list[Health]:
        """The health of the schema's tables."""
        return [each for each in self.known.values() if each.parent == self.parent.id]


class Outcome(NamedTuple):
    """What has become of a table in a call.

    Attributes:
        result: Its result, or None if there is no such table here.
        has_edits: Whether its pass has submitted any edit.
        is_recorded: Whether its own health shows any problem of that result.
        verified: The outcome of its verification, which the call must record.
        is_declined: Whether its first pass was rejected, so that it must stay local.
        lacks_key: Whether it has just started to replicate without a key, although no user has chosen that.
    """

    result: TableResult | None
    has_edits: bool = False
    is_recorded: bool = True
    verified: Verification | PfsparkError | None = None
    is_declined: bool = False
    lacks_key: bool = False


def observe_all(shared: Shared, members: Sequence[Member], pool: ThreadPoolExecutor) -> list[Member]:
    """Read the Delta logs and the folders of several tables together, and return the members with `observed` filled in.

    An unchanged table takes one statement, in a query that it shares with others. All take a few queries of the lake. If a table
    or its folder cannot be read, or the folder's listing is behind the table's state, `observed` stays None and the table's pass
    reads both itself.
    """
    site = shared.site
    lookup, evaluator = site.current(), Evaluator(site.tables.session, site.runner.materializer)
    records = read_all_records(site.tables, evaluator, [each.request.pair for each in members])
    table_requests = [each.request for each in members]
    expected = (each for each in members if _is_expected(records[each.request.pair], shared.known.get(each.sync_id)))
    histories = _read_histories(site, [each.request.name.sql for each in expected], pool)
    found = pool.map(lambda each: _try_to_observe_table(each, records[each.pair], histories.get(each.name.sql)), table_requests)
    tables = {member.name: each for member, each in zip(members, found, strict=True) if each}
    positions = [
        position_of(Attempt.first(each.request), tables[each.name][1].state, each.folder)
        for each in members
        if each.name in tables
    ]
    if not positions:
        return [*members]
    contents = read_contents(lookup, positions)

    def observed(member: Member) -> Observation | None:
        """Combine what was read about one table with its folder's listing, or return None if its pass must read them again."""
        table, progress = tables[member.name]
        try:
            # Use the later of the folder's generation and the table's.
            listing = contents.listing(member.folder).at_least(progress.state.folder.generation if progress.state else None)
        except PfsparkError as error:
            logger.info("Leaving the folder of %s to its pass: %s", member.name, error)
            return None
        if is_behind(listing, progress.state):
            return None
        return Observation(Attempt.first(member.request), lookup, table, records[member.request.pair], progress, listing)

    return [replace(each, observed=observed(each)) if each.name in tables else each for each in members]


def _is_expected(records: Records, health: Health | None) -> bool:
    """Return whether a table is likely to be readable: its last pass has found it, and has neither failed nor held its drop."""
    if health and (any(each.error for each in health.passes.values()) or any(each.subject for each in health.holds.values())):
        return False
    return any(each.table.commit and not each.is_retired for each in records.states[:1])


def _read_histories(site: Site, tables: Sequence[str], pool: ThreadPoolExecutor) -> dict[str, History]:
    """Return the latest commits of some tables by their SQL names. The tables of a query that fails are left out.

    The `pool` runs several queries at once if these include their statements. Otherwise it runs the statements of one query.
    """
    spark = site.tables.spark
    has_subplans = connect.accepts_subplans(spark)

    def read(names: Sequence[str]) -> dict[str, History]:
        try:
            with suppress_error_logs():
                return read_histories(spark, names, RECENT_COMMITS, None if has_subplans else pool)
        except SPARK_ERRORS as error:  # even a lack of memory can be due to one table, which must not stop the others
            logger.info("Reading the histories of %s separately: %s", counted(len(names), "table"), short_cause(error))
            return {}

    queries = max(min(THREADS, len(tables)) if has_subplans else 0, math.ceil(len(tables) / HISTORIES_PER_QUERY))
    groups = (tables[first::queries] for first in range(queries))
    return {name: each for found in (pool.map if has_subplans else map)(read, groups) for name, each in found.items()}


def _try_to_observe_table(
    request: Request, records: Records, history: History | None
) -> tuple[TableView | None, Progress] | None:
    """Open a table and find how far its last pass has come, or return None if that fails.

    The error is only logged, because the table's own pass will meet it again and record it.
    """
    try:
        with reporting_failures(f"Table {request.name.shown} cannot be read"):
            return observe_table(Attempt.first(request), records, history)
    except PfsparkError as error:
        logger.info("Leaving the error to the table's pass, which records it: %s", error)
        return None


def make_pass(member: Member, shared: Shared) -> Outcome:
    """Synchronize one table with its folder, and record the result in the table's health.

    Errors and notices do not stop the call: they become the `problem` in the table's result. The table is skipped if another sync
    of it is running. After a pass without a problem, what remains of a superseded folder is removed.

    Raises:
        OtherWriterError: If another process has taken the schema over.
    """
    request, logs, notices = member.request, list[PassLog](), list[str]()
    if member.observed and _is_absent(member.observed):
        return _not_created(request, member.observed)
    # The healths that link this table to other folders, which its present one has superseded.
    former = [each for each in shared.of_tables if each.target == request.name.sql and each.id != member.sync_id]
    if request.options.refill and former and member.sync_id not in shared.known:
        problem = as_problem(request.name.shown, _NOT_MERGED + request.commands.after_usual_call())
        return Outcome(table_result(problem=problem), is_recorded=False)
    recorder, shown = _recorder(member, shared), request.name.shown

    def run(options: Options, reports: Reports, renew: Renew, holds: Holds, _deferred: Deferred) -> PassLog:
        """Make one pass and return its log. Only a first pass with the call's own options reuses `member.observed`."""
        is_first = not logs and options == request.options
        logs.append(log := PassLog(request.store.root_path, reports, recorder.health.table, ignored=Kind.RETIREMENT))
        with explaining_failures(request, "replicated"), request.store.new_pass(), logging_progress(f"replicating {shown}"):
            attempt = Attempt.first(request, options, _unedited_copy(request, former))
            supervisor = Supervisor(log, renew, holds, shared.clock_warnings)
            observed = (
                replace(member.observed, attempt=attempt)
                if is_first and member.observed
                else observe(attempt, request.store.current())
            )
            switch = switches.version_at_switch(observed, holds)
            may_send = request.is_writer or switch is not None
            if may_send and member.unnamed and (notice := member.unnamed.find_wait(observed)):
                log.report(notice)
            elif member.creator != request.store.name and _must_wait_for_first_rows(observed):
                log.report(_waiting_for_first_rows(member))
            elif current := observed if switch is None else switches.pass_until(switch, observed, supervisor):
                run_pass(attempt, supervisor, current)
            log.report(*_other_key(member, log.facts))
            log.facts = log.facts and shared.cross_check.check(holds.health, log.facts, member.folder, request.commands)
        return log

    passes = RecordedPasses(request.store, recorder, run, request.options, shared.renew)
    passes.request = requests.unanswered(shared.requests.get(member.sync_id), recorder.health)
    try:
        with locked_if_local(request.store.tables, request.name.sql) as is_free:
            if is_free:
                passes.run(Reports.of(lambda _, reason: notices.append(_as_problem(request, reason)), None, None), {})
            else:
                remedy = f"When that has ended, {request.commands.retry()}"
                notice = f"another sync of it is running in this lake, so it was left out. {remedy}"
                return Outcome(table_result(problem=as_problem(shown, notice)), is_recorded=False)
    except OtherWriterError:
        raise
    except PfsparkError as error:
        notices.append(str(error))
        if logs and logs[-1].facts and isinstance(error, RefusedError):
            recorder.update(table=logs[-1].facts)
    counts, has_edits = sum((each.counts for each in logs), Counter[str]()), any(each.has_edits for each in logs)
    for advice in (advice for each in logs for advice in each.undo_advice):
        logger.info("%s", advice)
    if not request.options.dry_run:
        Activity().log({request.store.root_path: counts}, "row")
    is_declined = bool(logs and logs[-1].is_declined and not request.options.dry_run)
    if is_declined:
        logger.warning("%s", " ".join(notices))
        has_edits |= _leave_former_folders(member, shared, former)
    if is_declined or (logs and logs[-1].is_gone):  # the table is no longer replicated, so it keeps no health and has no result
        if member.sync_id in shared.known and not request.options.dry_run:
            forget(request.store.tables, recorder.health)
        shared.pending.rows.pop(member.sync_id, None)
        return Outcome(None, has_edits, is_declined=is_declined)
    if not (notices or request.options.dry_run):
        has_edits |= _leave_former_folders(member, shared, former)
    differences = recorder.health.table.differences.values() if recorder.health.table else ()
    problems = [*notices, *(as_problem(shown, each.problem) for each in differences)]
    result = table_result(counts, " ".join(problems) or None)
    if logs and (version := logs[-1].previous_version) is not None:
        result["previous_version"] = version
    return Outcome(result, has_edits, lacks_key=_newly_lacks_key(member, shared, recorder.health.table))


def _newly_lacks_key(member: Member, shared: Shared, facts: TableFacts | None) -> bool:
    """Return whether a table has just lost its key, or this site has just started it without one, and no user has chosen that."""
    request, earlier = member.request, shared.known.get(member.sync_id)
    former = earlier.table.key if earlier and earlier.table else None
    is_new_here = former is None and member.creator == request.store.name
    return bool(facts and facts.key == [] and (former or is_new_here)) and request.key != () and not request.is_keyless


def _as_problem(request: Request, notice: str) -> str:
    """Turn a pass's notice about something that it has left out into a message that names the table and ends with a command.

    A notice normally ends with a command. One that an earlier release has stored may not, so the command that
    repeats this call is appended.
    """
    return as_problem(request.name.shown, notice if ends_with_remedy(notice) else f"{notice}. Then {request.commands.repeat()}")


def _is_absent(observed: Observation) -> bool:
    """Return whether a table has never existed here, and the pass cannot create it."""
    # Creating the table takes change sets in the folder, and a call that may write received rows.
    can_create = observed.listing.all_sets and observed.options.receives
    return not (observed.table or observed.records.states or can_create)


def _not_created(request: Request, observed: Observation) -> Outcome:
    """Return the outcome for a table that `_is_absent`. It is a problem if an earlier call's direction is the cause."""
    if observed.listing.all_sets and request.asked and request.asked.receives:
        notice = kept_back("it was not created", request.commands, request.asked)
        return Outcome(table_result(problem=as_problem(request.name.shown, notice.text)), is_recorded=False)
    logger.info("Table %s does not exist here, and this call cannot create it.", request.name.shown)
    return Outcome(None)


def _must_wait_for_first_rows(observed: Observation) -> bool:
    """Return whether a table must wait, because no rows have arrived yet in a folder that another site created.

    That site is about to send its rows, and equal rows can be paired only if they arrive first. A table does not wait if it was
    synchronized before, or with `--no-wait`, a reseed or a refill.
    """
    options = observed.options
    may_start = observed.listing.all_sets or observed.state or options.reseed or options.refill
    return bool(observed.table and options.wait) and not may_start


def _waiting_for_first_rows(member: Member) -> Notice:
    """Return the notice that a table waits for the rows of the site that has created its folder."""
    return Notice(
        f"it waits for the rows of site {member.creator}, which has named this table first, so that equal rows can be paired. "
        "Nothing was sent",
        "Keep replicating there. Starting without them can bring deleted rows back, and doubles the equal rows of a table "
        f"without a key. If site {member.creator} will send none, {member.request.commands.repeat('--no-wait')}",
    )


def _other_key(member: Member, facts: TableFacts | None) -> Iterator[Notice]:
    """Yield a notice if the table is replicated with another key than the file declares."""
    if facts and facts.key is not None and member.declared_key not in (None, tuple(sorted(map(str.lower, facts.key)))):
        request, key = member.request, f"the key {', '.join(facts.key)}" if facts.key else "no key"
        remedy = request.commands.reseed() if request.is_writer else f"reseed it at a writer, and {request.commands.repeat()}"
        yield Notice(f"it is replicated with {key}, and not as the organization's file declares", f"To change that, {remedy}")


def _recorder(member: Member, shared: Shared) -> HealthRecorder:
    """Return the recorder that writes a table's health, and link that health to the schema's if it is not linked yet."""
    request, parent = member.request, shared.parent
    health = shared.known.get(member.sync_id) or new_health(request.store, request.name.sql, request.name.sql)
    recorder = HealthRecorder(request.store.tables, health, request.options, shared.pending)
    if health.parent != parent.id:
        recorder.update(
            parent=parent.id, folder=request.store.root_path, table=health.table or request.first_facts(member.folder)
        )
    # A table has no running process of its own, so its health shows that of the schema.
    recorder.health = recorder.health.as_part_of(parent)
    return recorder


def _unedited_copy(request: Request, former: Sequence[Health]) -> UneditedCopy | None:
    """Return the table's latest commit and its writers if it is only a copy from a superseded folder, and otherwise None.

    `former` has the table's health in such folders. It is only a copy if no row there is from this site, no key is waiting, and
    no user has changed its rows or replaced it since its last pass.
    """
    for records in (moves.records_of(request.store, each) for each in former if each.table):
        table, progress = observe_table(Attempt.first(request), records)
        if not (table and (state := progress.state) and state.table.commit) or state.tally.has_waiting_keys:
            continue
        # A refill or a reset gives the table another writer, so the site's earlier ones count too.
        stores = frozenset(map(generations.store_of, state.folder.cursors))
        has_edits = any(each.changes_rows and each.marker is None for each in table.history.after(state.table.commit.version))
        is_copy = request.store.name not in stores and not has_edits and table.detail.id == state.table.table_id
        return UneditedCopy(table.commit, stores) if is_copy else None
    return None


def _leave_former_folders(member: Member, shared: Shared, former: Sequence[Health]) -> bool:
    """Clean up after a table has moved from a superseded folder to its present one.

    This deletes the `former` healths with their records, and the superseded folders that this store has created. Return whether
    folders were deleted, because that is an edit which must be sent to the other sites.
    """
    tables = shared.site.tables
    if former:
        shared.renew()
    if deletes := bool(former and member.superseded):
        shared.site.delete_folders(member.superseded)
    for each in former:
        if each.table:
            moves.records_of(shared.site, each).remove_all()
        forget(tables, each)
    return deletes


def verify_table(member: Member, shared: Shared) -> Outcome:
    """Compare a table with its replicated rows (`--verify`), and return its checksum and the number of differing keys.

    An error becomes the table's `problem`. There is no result if the table was dropped, or if neither side has it.
    """
    request = member.request
    try:
        with explaining_failures(request, "verified"), request.store.new_pass():
            observed = member.observed or observe(Attempt.first(request), request.store.current())
            generation = observed.listing.generation
            is_retired = (
                generation and generation.is_dropped and rule_on_table(observed, equals_replicated).action is Action.RETIRE
            )
            if is_retired or not (observed.table or observed.listing.all_sets):
                return Outcome(None)
            verification = verify(observed)
    except PfsparkError as error:
        return Outcome(table_result(problem=str(error)), verified=error)
    result = table_result(problem=verification.problem and as_problem(request.name.shown, verification.problem))
    result["differing"], result["checksum"] = verification.differing, str(verification.checksum)
    return Outcome(result, verified=verification)
