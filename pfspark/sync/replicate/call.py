"""One call of `replicate`: find the tables and their folders, read the lake once for all of them, and make their passes.

An unchanged table costs one statement, which reads its history. An idle call commits only a sign of life, once an hour.
"""

from __future__ import annotations

import logging
from collections import defaultdict
from collections.abc import Collection, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from datetime import UTC, datetime
from functools import partial

from pfspark.errors import PfsparkError
from pfspark.model.constants import MIN_TIME
from pfspark.query.syncs import sync_health
from pfspark.query.syncs.sweeps import Sweeps
from pfspark.query.syncs.sync_health import SIGN_OF_LIFE, Call, Health
from pfspark.spark.jobs.threads import inheriting_thread_pool
from pfspark.storage.snapshot import Snapshot
from pfspark.sync.control import requests
from pfspark.sync.control.clock import ClockWarnings
from pfspark.sync.control.exclusion import Renew
from pfspark.sync.control.health import HealthRecorder, PendingHealth, forget, storable
from pfspark.sync.control.options import Reports
from pfspark.sync.replicate import claims, discovery, kept_tables, stored_limits
from pfspark.sync.replicate.call_result import CallResult
from pfspark.sync.replicate.catch_up import UNKNOWN_TABLES, CatchUp
from pfspark.sync.replicate.declarations import obey_files, require_agreement
from pfspark.sync.replicate.matching import find_members
from pfspark.sync.replicate.member import GROUP, THREADS, Member, Outcome, Shared, make_pass, observe_all, verify_table
from pfspark.sync.replicate.missing_keys import warn_about_missing_keys
from pfspark.sync.replicate.omissions import find_omissions
from pfspark.sync.replicate.request import SchemaRequest
from pfspark.sync.replicate.results import table_result
from pfspark.sync.replicate.schema_sweep import note_folders, sweep_after_call
from pfspark.sync.store import SchemaFolders
from pfspark.sync.table.checks.cross_check import CrossCheck
from pfspark.sync.table.checks.next_pass import NotVerifiableError
from pfspark.sync.table.checks.verification_log import record_verifications
from pfspark.sync.table.remedies import as_problem
from pfspark.sync.table.state import moves

logger = logging.getLogger(__name__)


def make_call(request: SchemaRequest, recorder: HealthRecorder, renew: Renew, reports: Reports) -> CallResult:
    """Synchronize each selected table of the schema once, or verify it if the options say so.

    A table that fails does not stop the others: the error becomes the `problem` in its result. `recorder` writes the schema's
    health, `renew` extends the lock on the schema, and `reports` receives the progress.
    """
    site, options, result, began = request.site, request.options, CallResult(), datetime.now(UTC)
    result.has_edits = request.store_erasure_limit()
    # If a pass raises or the caller is interrupted, `map` starts no further one.
    with inheriting_thread_pool(site.tables.spark, THREADS) as pool, site.new_pass():
        folders, snapshot = site.read_folders(), site.runner.last_snapshot()
        shared = _read_shared(request, snapshot, recorder.health, renew)
        listed = discovery.list_names(site.tables.spark, request.schema)
        if listed is not None and recorder.health.is_uncreated and not options.verify:
            recorder.update(is_uncreated=False)
        predecessors = claims.find_predecessors(
            site, request.schema, recorder.health, shared.known.values(), listed or (), request.commands
        )
        permissions = stored_limits.find_permissions(request, shared, predecessors, folders, listed)
        request = replace(request, permissions=permissions)
        catch_up = CatchUp(shared, folders, may_wait=options.wait)
        require_agreement(request, shared, listed or ())
        if not options.verify:  # both must hold even if the call is killed
            recorder.update(limits=permissions.limits, sweeps=note_folders(request, shared, folders, recorder.health.sweeps))
        request, folders = obey_files(request, shared, folders, listed, catch_up, result)
        names = {name.lower() for name in (*(listed or ()), *folders.by_table) if request.schema.can_have(name)}
        members = find_members(request, listed, folders, shared, catch_up, pool, result)
        omissions = find_omissions(request, names, recorder.health.call)
        for name, problem in () if options.verify or options.is_repair else omissions.problems.items():
            result.add_problem(name, problem)
        catch_up.check(request.selects)
        has_tables = bool(members or result.by_table)
        # Reserve the folder for this schema by recording a placeholder call. It is dated an hour back, so that it is replaced.
        if members and recorder.health.call is None and not (options.verify or options.is_repair):
            recorder.update(call=Call(at=began - SIGN_OF_LIFE, round=0, exclude=[]))  # this holds even if the call is killed
        members = _follow_moves(request, members, shared, recorder, predecessors, result)
        for done, (member, outcome) in enumerate(_outcomes(request, members, shared, pool), 1):
            result.add_outcome(member, outcome)
            reports.progress(done, len(members))
        _report_waits(request, catch_up, result, has_tables=has_tables)
        if not (options.verify or options.dry_run):
            request = _after_passes(request, members, result)
            limits = request.permissions.limits
            recorder.update(limits=limits)
            if not catch_up.after_restore:  # that would supersede the later declaration for which the site waits
                result.has_edits |= stored_limits.store_in_folder(request, limits, folders)
    # If the schema did not exist and has never had tables, note whether the passes have created it (see `missing_schema`).
    if listed is None and members and (shared.parent.is_uncreated or not shared.of_tables) and not options.verify:
        recorder.update(is_uncreated=discovery.list_names(site.tables.spark, request.schema) is None)
    _warn_once(request, result, recorder.health.call)
    warn_about_missing_keys(result.keyless)
    if options.verify and not options.dry_run:
        record_verifications(site, {**result.verified, **_verification_of_schema(request, recorder.health, result)}, began)
    elif not (options.verify or options.is_repair or options.dry_run):
        left_out = _left_out(members, shared, result)
        unlisted, present = sorted(request.permissions.unlisted), {*map(str.lower, listed or ())}
        local = sorted({*omissions.local, *result.declined, *present.intersection(unlisted)})
        last_round = snapshot.row.round if options.receives else 0
        call = Call(
            at=datetime.now(UTC), round=last_round, left_out=left_out, local=local, unlisted=unlisted, noted=sorted(result.notes),
            restores=catch_up.restores(covers_schema=not request.choices.tables), exclude=[], name=request.schema.shown,
            problems=_standing_problems(request, recorder.health.call, names, omissions.unexamined, result),
        )  # fmt: skip
        sweeps, has_swept = sweep_after_call(request, shared, folders, members, recorder.health.sweeps)
        call = _call_to_record(request, recorder.health, call, result, sweeps, folders, listed or ())
        recorder.record_pass(len(call.problems), call.problems, call=call, sweeps=sweeps, awaited=catch_up.awaited)
        result.add_sweeps(sweeps, has_edits=has_swept)
    result.by_table = dict(sorted(result.by_table.items()))
    return result


def _after_passes(request: SchemaRequest, members: Sequence[Member], result: CallResult) -> SchemaRequest:
    """Return the request with the limits to store: without the declined tables, and the initial ones that have had their turn."""
    permissions = request.permissions.without(result.declined)
    examined = {*result.decided, *map(str.lower, result.ignored), *(each.name for each in members)}
    return replace(request, permissions=permissions.with_initial({*permissions.limits.initial} - examined))


def _outcomes(
    request: SchemaRequest, members: Sequence[Member], shared: Shared, pool: ThreadPoolExecutor
) -> Iterator[tuple[Member, Outcome]]:
    """Synchronize or verify the tables, and yield their outcomes. Each `GROUP` of them shares its reads and one health commit."""
    process = partial(verify_table if request.options.verify else make_pass, shared=shared)
    for first in range(0, len(members), GROUP):
        group = observe_all(shared, members[first : first + GROUP], pool)
        yield from zip(group, pool.map(process, group), strict=True)
        shared.pending.commit()


def _left_out(members: Sequence[Member], shared: Shared, result: CallResult) -> list[str]:
    """Return the sync IDs of the tables, whether recorded earlier or selected now, that the call has not brought up to date."""
    completed = {each.sync_id for each in members if each.name in result.by_table and not result.by_table[each.name]["problem"]}
    return sorted({*(each.id for each in shared.of_tables), *(each.sync_id for each in members)} - completed)


def _report_waits(request: SchemaRequest, catch_up: CatchUp, result: CallResult, *, has_tables: bool) -> None:
    """Report each table that waits for another site, unless it already has a problem, and any wait for unknown tables."""
    problems = {
        name: as_problem(request.schema.show(name), f"it {wait.predicate}. {catch_up.remedy(wait, request.commands_for(name))}")
        for name, wait in catch_up.by_table.items()
    }
    if wait := catch_up.for_unknown_tables(has_tables=has_tables):
        remedy = catch_up.remedy(wait, request.commands)
        problems[UNKNOWN_TABLES] = f"Schema {request.schema.shown} may lack tables: this site {wait.predicate}. {remedy}."
    for name, problem in problems.items():
        if not (of_table := result.by_table.setdefault(name, table_result()))["problem"]:
            of_table["problem"] = result.problems[name] = problem


def _follow_moves(
    request: SchemaRequest, members: Sequence[Member], shared: Shared, recorder: HealthRecorder,
    predecessors: Collection[Health], result: CallResult,
) -> list[Member]:  # fmt: skip
    """Handle the tables whose schema has moved or whose name has changed in letter case, and return those to process.

    Records are stored under a table's name, so they are transferred to the new one. `predecessors` has the health of the schema's
    former locations, each of which is deleted once no table refers to it. A dry run or a verification must not transfer anything,
    so it reports each moved table as a problem and leaves it out.
    """
    schemas = {shared.parent.id, *(each.id for each in predecessors)}
    by_folder = defaultdict[str, list[Health]](list)
    for each in (each for each in shared.known.values() if each.parent in schemas):
        by_folder[each.folder.lower()].append(each)
    # Pair each member with every health that links its folder to a table of another name.
    moved = [
        (each, one)
        for each in members
        for one in moves.under_other_names(each.request, by_folder[each.request.store.root_path.lower()])
    ]
    if request.options.verify or request.options.dry_run:
        for member, _ in moved:
            remedy = member.request.commands.after_usual_call()
            result.add_problem(member.name, request.problem(member.name, "it has moved", remedy))
        return [each for each in members if each.name not in result.problems]
    if predecessors:  # the evidence of the move disappears with their records
        recorder.update(moved_from=[each.id for each in predecessors])
    for member, former in moved:
        moves.take_over(member.request, former, shared.renew)
    remaining = {each.parent for each in shared.known.values() if each.id not in {former.id for _, former in moved}}
    if finished := [each for each in predecessors if each.id not in remaining]:
        shared.renew()
        forget(request.site.tables, *finished)
        recorder.update(moved_from=[each.id for each in predecessors if each not in finished])
    return [*members]


def _warn_once(request: SchemaRequest, result: CallResult, last: Call | None) -> None:
    """Warn about skipped names, unmatched exclusions and the notes, unless the `last` recorded call had them too."""
    for subject in sorted(result.notes.keys() - (last.noted if last else ())):
        logger.warning("%s", result.notes[subject])
    for name in sorted(result.ignored.keys() - (last.ignored if last else ())):
        logger.warning("Skipping %s. %s %s", request.schema.show(name), result.ignored[name], request.see_tables)
    for pattern in sorted(result.unmatched.keys() - (last.unmatched if last else ())):
        logger.warning("%s %s", result.unmatched[pattern], request.see_tables)


def _verification_of_schema(request: SchemaRequest, health: Health, result: CallResult) -> dict[str, PfsparkError | None]:
    """Return the outcome to record under the schema's ID: an error that names the unverified tables, or None if all were.

    Such tables must be replicated first, and may have no health of their own to show that.
    """
    names = ", ".join(map(request.schema.show, sorted(result.problems)))
    message = f"Cannot verify {names} yet. {request.commands.after_usual_call()}."
    return {health.id: NotVerifiableError(message) if names else None}


def _read_shared(request: SchemaRequest, snapshot: Snapshot, parent: Health, renew: Renew) -> Shared:
    """Read once what all tables of the call need from the lake: this site's health rows, and any administrator's requests.

    `parent` is the schema's health. The requests are read only if the call repeats (`--watch`), or if some table or other sync of
    this site is holding changes back.
    """
    site = request.site
    known = {each.id: each for each in sync_health.read(snapshot, org=site.org, store=site.name)}
    awaits_requests = request.options.watch or any(each.holds for each in known.values())
    last_requests = requests.last_of_each(snapshot) if awaits_requests else {}
    cross_check = CrossCheck(site, is_watching=request.options.watch)
    return Shared(site, parent, known, last_requests, PendingHealth(site.tables), ClockWarnings(), renew, cross_check)


def _standing_problems(
    request: SchemaRequest, last: Call | None, names: Collection[str], unexamined: Collection[str], result: CallResult
) -> dict[str, str]:
    """Return the call's problems, and those of the `last` one about tables that this one neither selects nor excludes.

    `names` are those of the schema, and `unexamined` those of `Omissions`.
    """
    choices, permissions = request.choices, request.permissions

    def stands(name: str) -> bool:
        if name == UNKNOWN_TABLES or choices.selects(name) or choices.excludes(name) or name in permissions.unlisted:
            return False
        exists = name in names or not request.schema.can_have(name)
        return exists and (permissions.limits.covers(name) or name in unexamined)

    earlier = {name: each for name, each in last.problems.items() if stands(name)} if last else {}
    return earlier | {name: storable(each) for name, each in result.problems.items()}


def _call_to_record(
    request: SchemaRequest, health: Health, call: Call, result: CallResult, sweeps: Sweeps, folders: SchemaFolders,
    listed: Collection[str],
) -> Call:  # fmt: skip
    """Complete the record of a call, which `pfspark status` shows. `listed` has the names in the schema.

    So that idle calls do not commit each time, the last record is returned instead unless it is an hour old, a skipped name or an
    unmatched pattern is new, or something else that it says has changed.
    """
    last, choices = health.call or Call(at=MIN_TIME, round=0), request.choices
    ignored = {*result.ignored, *(each for each in last.ignored if not request.selects(each.lower()))}
    unmatched = {*result.unmatched, *(last.unmatched if choices.tables or not choices.exclude else ())}
    limits, sites = request.permissions.limits, folders.limits.keys()
    kept, guarded = limits.kept_names(sites), limits.guarded_among([*folders.by_table, *result.table_ids], sites)
    ids = kept_tables.known_ids(last, guarded, result.table_ids)
    is_recent = abs(call.at - last.at) < SIGN_OF_LIFE and ignored <= {*last.ignored} and unmatched <= {*last.unmatched}
    compared = {"problems", "local", "unlisted", "noted", "restores"}
    is_same = call.model_dump(include=compared) == last.model_dump(include=compared) and last.exclude == call.exclude
    has_new_limits = not kept <= request.permissions.earlier.kept_names(sites)
    if is_recent and is_same and sweeps == health.sweeps and ids == last.guarded_ids and not has_new_limits:
        return last
    unread = [name for name in listed if name.lower() in kept and name.lower() not in result.table_ids]
    ids = kept_tables.known_ids(last, guarded, result.table_ids | kept_tables.read_ids(request, unread))
    return call.model_copy(update={"ignored": sorted(ignored), "unmatched": sorted(unmatched), "guarded_ids": ids})
