"""One call of `replicate`: find the tables and their folders, read the lake once for all of them, and make their passes.

An unchanged table costs one statement, which reads its history. An idle call commits only a sign of life, once an hour.

A *member* is a table that has a folder. The schema and each table have a health. A *problem* is a message for the user that names
a cause and a remedy.
"""

from __future__ import annotations

import glob
import logging
from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime, timedelta
from difflib import get_close_matches
from functools import partial
from typing import Literal

from pfspark.errors import PfsparkError
from pfspark.model.constants import MIN_TIME
from pfspark.model.units import did_you_mean
from pfspark.query.syncs import sync_health
from pfspark.query.syncs.sweeps import Sweeps
from pfspark.query.syncs.sync_health import SIGN_OF_LIFE, Call, Health
from pfspark.spark.jobs.threads import inheriting_thread_pool
from pfspark.storage.snapshot import Snapshot
from pfspark.sync.control import requests
from pfspark.sync.control.clock import ClockWarnings
from pfspark.sync.control.exclusion import Renew
from pfspark.sync.control.health import HealthRecorder, PendingHealth, forget, storable
from pfspark.sync.control.options import Options, Reports
from pfspark.sync.replicate import claims, discovery, erasure
from pfspark.sync.replicate.catch_up import UNKNOWN_TABLES, CatchUp
from pfspark.sync.replicate.discovery import Schema
from pfspark.sync.replicate.exclusions import after_limited_call, after_whole_call, matches
from pfspark.sync.replicate.member import GROUP, THREADS, Member, Outcome, Shared, make_pass, observe_all, verify_table
from pfspark.sync.replicate.missing_schema import may_have_existed
from pfspark.sync.replicate.results import TableResult, table_result
from pfspark.sync.replicate.sweep import Sweeper
from pfspark.sync.store import Site, TableFolder
from pfspark.sync.table.checks.next_pass import NotVerifiableError
from pfspark.sync.table.checks.verification import Verification
from pfspark.sync.table.checks.verification_log import record_verifications
from pfspark.sync.table.delta.user_table import NotDeltaError, open_table
from pfspark.sync.table.remedies import Commands, as_problem, completing_errors
from pfspark.sync.table.request import Request
from pfspark.sync.table.state import moves
from pfspark.sync.table.table_sync import reporting_failures

logger = logging.getLogger(__name__)

MISSPELLING_SIMILARITY = 0.75
"""The least similarity of a name to the one that is suggested for it. One wrong letter in four reaches it."""


@dataclass(frozen=True)
class SchemaRequest:
    """The arguments of `Lake.replicate`. `keys` has lower-case names, and `tables` has patterns, or none for all."""

    site: Site
    schema: Schema
    keys: Mapping[str, tuple[str, ...] | None]
    tables: tuple[str, ...]
    options: Options
    is_policy_exempt: bool
    commands: Commands
    erase_within: timedelta | Literal[False] | None = None

    def store_erasure_limit(self) -> bool:
        """Store `erase_within` for all sites, if the call has it. Return whether that has submitted an edit."""
        if self.erase_within is None:
            return False
        limit = None if self.erase_within is False else self.erase_within
        return erasure.store_limit(self.site, limit, self.commands, dry_run=self.options.dry_run)

    def commands_for(self, name: str) -> Commands:
        """Return the builder of the commands that messages suggest, narrowed to one table. `name` is in lower case."""
        return replace(self.commands, table=name, key=self.keys.get(name))

    def problem(self, name: str, cause: str, remedy: str) -> str:
        """Return the message for a table that is skipped. `cause` and `remedy` are clauses, which it joins into sentences."""
        return as_problem(self.schema.show(name), f"{cause}. Nothing was changed. {remedy}")

    def selects(self, name: str) -> bool:
        """Return whether the call covers the table with a lower-case name."""
        is_excluded = any(matches(name, each) for each in self.excluded_patterns)
        return (not self.tables or any(matches(name, each) for each in self.tables)) and not is_excluded

    @property
    def excluded_patterns(self) -> set[str]:
        """The patterns of `exclude`, with and without any name of this schema."""
        return {*self.options.exclude, *map(self.unqualified, self.options.exclude)}

    def unqualified(self, pattern: str) -> str:
        """Return a pattern without any name of this schema before it, as in `sales.salaries`."""
        return pattern.lower().rpartition(f"{self.schema.name}{'/' if '/' in pattern else '.'}")[2]


@dataclass
class CallResult:
    """What a call has done so far.

    Attributes:
        by_table: The result of each table by its lower-case name.
        ignored: Why each of the other names in the schema is not replicated.
        unmatched: The warning about each pattern of `exclude` that matches no name.
        problems: The problems of the tables that have no health of their own.
        verified: The outcome of each verification by the ID of the table's sync.
        has_edits: Whether the call has submitted any edit to the lake, which must then be sent to the other sites.
    """

    by_table: dict[str, TableResult] = field(default_factory=dict)
    ignored: dict[str, str] = field(default_factory=dict)
    unmatched: dict[str, str] = field(default_factory=dict)
    problems: dict[str, str] = field(default_factory=dict)
    verified: dict[str, Verification | PfsparkError] = field(default_factory=dict)
    has_edits: bool = False

    def add_problem(self, name: str, problem: str) -> None:
        """Record that a table is skipped, with the message that says why. Its result then has no changed rows."""
        self.by_table[name], self.problems[name] = table_result(problem=problem), problem

    def add_outcome(self, member: Member, outcome: Outcome) -> None:
        """Add the outcome of one table's pass or verification to the result of the call.

        A problem that the table's own health does not show is also kept in `problems`, so that the schema's health can show it.
        """
        self.has_edits |= outcome.has_edits
        if outcome.result:
            self.by_table[member.name] = outcome.result
        if outcome.result and outcome.result["problem"] and not outcome.is_recorded:
            self.problems[member.name] = outcome.result["problem"]
        if outcome.verified:
            self.verified[member.sync_id] = outcome.verified

    def add_sweeps(self, sweeps: Sweeps, *, has_edits: bool) -> None:
        """Add each overdue erasure to the problem of its table, which the call may not cover."""
        self.has_edits |= has_edits
        for name, overdue in sweeps.overdue.items():
            of_table = self.by_table.setdefault(name, table_result())
            of_table["problem"] = " ".join(filter(None, (of_table["problem"], overdue.problem)))


def make_call(request: SchemaRequest, recorder: HealthRecorder, renew: Renew, reports: Reports) -> CallResult:
    """Synchronize each selected table of the schema once, or verify it if the options say so.

    A table that fails does not stop the others: the error becomes the `problem` in its result. `recorder` writes the schema's
    health, `renew` extends the lock on the schema, and `reports` receives the progress.
    """
    site, options, result, began = request.site, request.options, CallResult(), datetime.now(UTC)
    result.has_edits = request.store_erasure_limit()
    # If a pass raises or the caller is interrupted, `map` starts no further one.
    with inheriting_thread_pool(site.tables.spark, THREADS) as pool, site.new_pass():
        folders, snapshot = site.table_folders(), site.runner.last_snapshot()
        shared = _read_shared(request, snapshot, recorder.health, renew)
        listed = discovery.list_names(site.tables.spark, request.schema)
        if listed is not None and recorder.health.is_uncreated and not options.verify:
            recorder.update(is_uncreated=False)
        predecessors = claims.find_predecessors(
            site, request.schema, recorder.health, shared.known.values(), listed or (), request.commands
        )
        catch_up = CatchUp(shared, folders, may_wait=options.wait)
        members = _find_members(request, listed, folders, shared, catch_up, pool, result)
        catch_up.check(request.selects)
        has_tables = bool(members or result.by_table)
        # A recorded call reserves the folder for this schema. This one is dated an hour back, so the real one replaces it.
        if members and recorder.health.call is None and not (options.verify or options.is_repair):
            recorder.update(call=Call(at=began - SIGN_OF_LIFE, round=0, exclude=[]))  # this holds even if the call is killed
        members = _follow_moves(request, members, shared, recorder, predecessors, result)
        process = partial(verify_table if options.verify else make_pass, shared=shared)
        for first in range(0, len(members), GROUP):
            group = observe_all(shared, members[first : first + GROUP], pool)
            for done, (member, outcome) in enumerate(zip(group, pool.map(process, group), strict=True), first + 1):
                result.add_outcome(member, outcome)
                reports.progress(done, len(members))
            shared.pending.commit()
        _report_waits(request, catch_up, result, has_tables=has_tables)
    if listed is None and members and (shared.parent.is_uncreated or not shared.of_tables) and not options.verify:
        recorder.update(is_uncreated=discovery.list_names(site.tables.spark, request.schema) is None)
    _warn_once(request, result, recorder.health.call)
    completed = {each.sync_id for each in members if each.name in result.by_table and not result.by_table[each.name]["problem"]}
    # The tables, whether recorded earlier or selected now, that this call has not brought up to date.
    left_out = {*(each.id for each in shared.of_tables), *(each.sync_id for each in members)} - completed
    if options.verify and not options.dry_run:
        record_verifications(site, {**result.verified, **_verification_of_schema(request, recorder.health, result)}, began)
    elif not (options.verify or options.is_repair or options.dry_run):
        call = Call(at=datetime.now(UTC), round=snapshot.row.round if options.receives else 0, left_out=sorted(left_out))
        sweeps, has_swept = Sweeper(site, request.schema, request.commands, renew).run(folders, recorder.health.sweeps)
        _give_sign_of_life(request, recorder, call, result, sweeps, catch_up.awaited)
        result.add_sweeps(sweeps, has_edits=has_swept)
    result.by_table = dict(sorted(result.by_table.items()))
    return result


def _report_waits(request: SchemaRequest, catch_up: CatchUp, result: CallResult, *, has_tables: bool) -> None:
    """Give a problem to each table that waits for another site and has none yet, and one to the tables that are still unknown."""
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
    """Warn about skipped names and about exclusions that match nothing, unless the `last` recorded call had them too."""
    for name in sorted(result.ignored.keys() - (last.ignored if last else ())):
        logger.warning("Skipping %s. %s %s", request.schema.show(name), result.ignored[name], _see_tables(request))
    for pattern in sorted(result.unmatched.keys() - (last.unmatched if last else ())):
        logger.warning("%s %s", result.unmatched[pattern], _see_tables(request))


def _see_tables(request: SchemaRequest) -> str:
    """Return the sentence that ends a warning by suggesting the command that lists the replicated tables."""
    return f"To list the tables that are replicated, {request.commands.of_lake('tables')}."


def _verification_of_schema(request: SchemaRequest, health: Health, result: CallResult) -> dict[str, PfsparkError | None]:
    """Return one error that names the tables which a verification has skipped, keyed by the ID of the schema.

    Such tables must be replicated first, and may have no health of their own to show that. The error is None if there are none.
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
    return Shared(site, parent, known, last_requests, PendingHealth(site.tables), ClockWarnings(), renew)


def _give_sign_of_life(
    request: SchemaRequest, recorder: HealthRecorder, call: Call, result: CallResult, sweeps: Sweeps, awaited: list[str]
) -> None:
    """Record in the schema's health that the call has run, with its problems and the skipped and `awaited` names.

    So that idle calls do not commit each time, the last record stays unless it is an hour old, a skipped name or an unmatched
    pattern is new, or the problems or exclusions have changed. Entries about tables that the call does not select are kept.
    """
    last = recorder.health.call or Call(at=MIN_TIME, round=0)
    # `ignored` are the skipped names, and `unmatched` the exclusions that match nothing. `SIGN_OF_LIFE` is one hour.
    ignored = {*result.ignored, *(each for each in last.ignored if not request.selects(each.lower()))}
    # A name that cannot be a table here stays a problem only until a call excludes it.
    problems = {name: each for name, each in last.problems.items() if not (request.selects(name) or name == UNKNOWN_TABLES)}
    problems = {name: each for name, each in problems.items() if request.tables or request.schema.can_have(name)}
    problems |= {name: storable(each) for name, each in result.problems.items()}
    unmatched = {*result.unmatched, *(last.unmatched if request.tables else ())}
    is_recent = abs(call.at - last.at) < SIGN_OF_LIFE and ignored <= {*last.ignored} and unmatched <= {*last.unmatched}
    changes = {"name": request.schema.shown, "ignored": sorted(ignored), "unmatched": sorted(unmatched), "problems": problems}
    selection = (
        after_limited_call(last, request.tables, call.at)
        if request.tables
        else after_whole_call(last, request.excluded_patterns, call.at)
    )
    call = call.model_copy(update=changes | selection)
    is_same = is_recent and problems == last.problems and sweeps == recorder.health.sweeps
    is_same &= last.model_copy(update=selection) == last
    recorder.record_pass(len(problems), problems, call=last if is_same else call, sweeps=sweeps, awaited=awaited)


def _selected(request: SchemaRequest, folders: Mapping[str, TableFolder]) -> dict[str, TableFolder]:
    """Return the folders of the tables that the call covers, by the tables' lower-case names."""
    return {name: each for name, each in folders.items() if request.selects(name)}


def _find_members(
    request: SchemaRequest, listed: Sequence[str] | None, folders: Mapping[str, TableFolder], shared: Shared,
    catch_up: CatchUp, pool: ThreadPoolExecutor, result: CallResult,
) -> list[Member]:  # fmt: skip
    """Match the schema's tables with the lake's folders, and return the selected tables that are ready for a pass.

    A new local table gets a folder, and this site gets a replica of each folder that only other sites have so far. A dry run, a
    verification and a refill create neither. Tables that must be skipped are reported in `result`. `listed` has the names in the
    schema, or is None if that does not exist. A missing schema is created if it is to receive tables, but if it had tables
    before, that takes a refill or a reset: it may only be unmounted.
    """
    site, schema, options = request.site, request.schema, request.options
    result.unmatched, folders = _unmatched_exclusions(request, [*(listed or ()), *folders]), _selected(request, folders)
    if listed is None and not (options.refill or options.reset) and may_have_existed(shared):
        for name in folders:
            refill = request.commands_for(name).repeat("--refill")
            remedy = f"Mount or restore it. To create the table again if the schema is gone for good, {refill}"
            result.add_problem(name, request.problem(name, f"the schema {schema.shown} does not exist", remedy))
        return []
    local = _local_names(request, listed or (), result)
    if not catch_up.for_unknown_tables(has_tables=bool(local or folders)):  # otherwise any name may still arrive
        _warn_about_unknown_names(request, local, folders, exists=listed is not None)
    if listed is None and folders and (options.receives or options.refill) and not (options.dry_run or options.verify):
        discovery.create_schema(site.tables.spark, schema)
    # `unpaired` and `new` are local tables without a folder. `unreplicated` are folders of which this site has no replica.
    unpaired = [name for name in local if name not in folders] if options.sends else []
    examined = zip(unpaired, pool.map(lambda name: _examine(request, local[name], result), unpaired), strict=True)
    new = {name: rows for name, rows in examined if rows is not None}
    unreplicated = {name: each.store.root for name, each in folders.items() if each.folder is None}
    if options.verify or options.refill:
        for name in (*new, *unreplicated):
            remedy = request.commands_for(name).after_usual_call()
            result.add_problem(name, request.problem(name, "it is not replicated yet", remedy))
    elif options.dry_run:
        result.by_table |= {name: table_result({"pulled": new.get(name, 0)}) for name in (*new, *unreplicated)}
    elif new and (wait := catch_up.before_new_tables):
        for name in new:
            cause = f"it waits until this site has caught up with {wait.sites}, which may have a table of that name"
            result.add_problem(name, request.problem(name, cause, catch_up.remedy(wait, request.commands_for(name))))
    elif new or unreplicated:
        shared.renew()
        site.add_folders([*new], [*unreplicated.values()])
        folders, result.has_edits = _selected(request, site.table_folders()), True
    # A directory that was dropped keeps the letter case under which it has records.
    earlier = {name.lower(): name for name in (schema.name_in(each.target) for each in shared.of_tables)}
    return [*_members(request, folders, earlier | local, result)]


def _local_names(request: SchemaRequest, listed: Sequence[str], result: CallResult) -> dict[str, str]:
    """Return the selected names of the schema by their lower-case forms, without those that cannot be replicated."""
    names: dict[str, str] = {}
    for name in (each for each in listed if request.selects(each.lower())):
        if request.schema.is_lake_table(name):
            result.ignored[name] = "It is a part of the lake."
        elif request.schema.is_hidden(name):
            result.ignored[name] = "It is a hidden directory."
        elif (other := names.setdefault(name.lower(), name)) != name:
            remedy = f"Rename one of them, and then {request.commands.repeat()}"
            cause = f"the directories {other} and {name} differ only in their letter case"
            result.add_problem(name.lower(), request.problem(name, cause, remedy))
    return {name: each for name, each in names.items() if name not in result.by_table}


def _warn_about_unknown_names(
    request: SchemaRequest, local: Collection[str], replicated: Collection[str], *, exists: bool
) -> None:
    """Log the arguments that match nothing, which are either misspelled or wait for the tables of another site."""
    schema, see_tables, names = request.schema.shown, _see_tables(request), {*local, *replicated}
    if not (exists or names):
        logger.warning("Schema %s does not exist, and no table of another site has arrived for it. %s", schema, see_tables)
        return
    # All sites pass the same keys, so a name is taken for a misspelling only if it resembles a new table that is given no key.
    without_key = {*local} - {*replicated, *request.keys}
    for name in (each for each in request.keys if request.selects(each) and each not in names):
        hint = did_you_mean(name, get_close_matches(name, without_key, cutoff=MISSPELLING_SIMILARITY))
        hint = hint or " That is expected if another site is still to send it."
        logger.warning("Schema %s has no table %s to give a key.%s %s", schema, name, hint, see_tables)
    for pattern in request.tables:
        if not any(matches(each, pattern) for each in names):
            logger.warning("No table of %s matches %s.%s %s", schema, pattern, did_you_mean(pattern, names), see_tables)


def _unmatched_exclusions(request: SchemaRequest, names: Iterable[str]) -> dict[str, str]:
    """Return a warning for each pattern of `exclude` that matches none of the schema's names."""
    known, warnings = {*map(str.lower, names)}, {}
    for pattern in (each for each in request.options.exclude if not any(matches(name, each) for name in known)):
        bare = request.unqualified(pattern)
        hint = f" Patterns have no schema, so it is read as {bare}." if bare != pattern.lower() else did_you_mean(pattern, known)
        warnings[pattern] = f"No table of {request.schema.shown} matches the excluded pattern {pattern}.{hint}"
    return warnings


def _examine(request: SchemaRequest, name: str, result: CallResult) -> int | None:
    """Check whether a name in the schema that has no folder yet is a Delta table that can be replicated.

    If so, return its row count in a dry run, and 0 otherwise. If not, or if it cannot be read, note the reason in `result` and
    return None.
    """
    shown = request.schema.show(name)
    try:
        with completing_errors(shown, request.commands_for(name.lower())), reporting_failures(f"Table {shown} cannot be read"):
            try:
                if table := open_table(request.site.tables.spark, request.schema.table(name)):
                    return table.count_rows() if request.options.dry_run else 0
                result.ignored[name] = "It is not a Delta table."
            except NotDeltaError as error:
                result.ignored[name] = str(error)
    except PfsparkError as error:
        result.add_problem(name.lower(), str(error))
    return None


def _members(
    request: SchemaRequest, folders: Mapping[str, TableFolder], local: Mapping[str, str], result: CallResult
) -> Iterator[Member]:
    """Yield a `Member` for each folder of which this site has a replica, unless its table already has a result.

    A table whose name is reserved here is reported as a problem instead. `local` maps lower-case names to their spelling here.
    """
    for name, each in sorted(folders.items()):
        if name in result.by_table or each.folder is None:
            continue
        if not request.schema.can_have(name):
            remedy = f"Leave it out of all your calls. For one, {request.commands.repeat('--exclude', glob.escape(name))}"
            result.add_problem(name, request.problem(name, "another site has it, but its name is reserved here", remedy))
            continue
        of_table = Request(
            each.store, request.schema.table(local.get(name, name)), request.keys.get(name), request.options,
            request.commands_for(name), is_full=request.options.verify, is_policy_exempt=request.is_policy_exempt,
            is_from_replicate=True,
        )  # fmt: skip
        yield Member(name, of_table, each.folder, each.creator, each.superseded)
