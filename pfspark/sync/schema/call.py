"""One call of `replicate`: find the tables and their folders, read the lake once for all of them, and make their passes.

An unchanged table costs one statement, which reads its history. An idle call commits only a sign of life, once an hour.
"""

from __future__ import annotations

import logging
from collections.abc import Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime
from fnmatch import fnmatchcase
from functools import partial

from pfspark.errors import PfsparkError
from pfspark.model.units import did_you_mean
from pfspark.query.syncs import sync_health
from pfspark.query.syncs.sync_health import SIGN_OF_LIFE, Call, Health
from pfspark.spark.jobs.threads import inheriting_thread_pool
from pfspark.storage.snapshot import Snapshot
from pfspark.sync import requests
from pfspark.sync.clock import ClockWarnings
from pfspark.sync.exclusion import Renew
from pfspark.sync.health import HealthRecorder, PendingHealth
from pfspark.sync.options import Options, Reports
from pfspark.sync.schema import discovery
from pfspark.sync.schema.discovery import Schema
from pfspark.sync.schema.member import Member, Shared, TableResult, make_pass, observe_all, table_result, verify_table
from pfspark.sync.store import Site, TableFolder
from pfspark.sync.table.request import Request
from pfspark.sync.table.table_sync import reporting_failures
from pfspark.sync.table.user_table import NotDeltaError, open_table

logger = logging.getLogger(__name__)

THREADS = 4
"""The number of tables whose statements run at once."""
GROUP = 200
"""The number of tables that share one read of the lake. It bounds the driver's memory."""


@dataclass(frozen=True)
class SchemaRequest:
    """The arguments of `Lake.replicate`. `keys` has lower-case names, and `tables` has patterns, or none for all."""

    site: Site
    schema: Schema
    keys: Mapping[str, tuple[str, ...] | None]
    tables: tuple[str, ...]
    options: Options
    is_policy_exempt: bool

    def selects(self, name: str) -> bool:
        """Return whether the call covers the table with a lower-case name."""

        def matches(patterns: Sequence[str]) -> bool:
            return any(name == each.lower() or fnmatchcase(name, each.lower()) for each in patterns)

        return (not self.tables or matches(self.tables)) and not matches(self.options.exclude)


@dataclass
class CallResult:
    """What a call has done so far.

    Attributes:
        by_table: The result of each table by its lower-case name.
        ignored: Why each of the other names in the schema is not replicated.
        has_edits: Whether it has submitted any.
    """

    by_table: dict[str, TableResult] = field(default_factory=dict)
    ignored: dict[str, str] = field(default_factory=dict)
    has_edits: bool = False


def make_call(request: SchemaRequest, recorder: HealthRecorder, renew: Renew, reports: Reports) -> CallResult:
    """Make a pass over each table. The `recorder` is that of the schema. A table's failure becomes its `problem`."""
    site, result = request.site, CallResult()
    # If a pass raises or the caller is interrupted, `map` starts no further one.
    with inheriting_thread_pool(site.tables.spark, THREADS) as pool, site.new_pass():
        folders, snapshot = _selected_folders(request), site.runner.last_snapshot()
        shared = _read_shared(request, snapshot, recorder.health, renew)
        members = _find_members(request, folders, shared, pool, result)
        process, completed = partial(verify_table if request.options.verify else make_pass, shared=shared), set[str]()
        for first in range(0, len(members), GROUP):
            group = observe_all(site, members[first : first + GROUP], pool)
            for done, (member, outcome) in enumerate(zip(group, pool.map(process, group), strict=True), first + 1):
                result.has_edits |= outcome.has_edits
                if outcome.result:
                    result.by_table[member.name] = outcome.result
                if outcome.result and not outcome.result["problem"]:
                    completed.add(member.sync_id)
                reports.progress(done, len(members))
            shared.pending.commit()
    last = recorder.health.call
    for name in sorted(result.ignored.keys() - (last.ignored if last else ())):
        logger.warning("Skipping %s. %s", name, result.ignored[name])
    left_out = {*(each.id for each in shared.of_tables), *(each.sync_id for each in members)} - completed
    written_round = snapshot.row.round if request.options.pushes else 0
    call = Call(at=datetime.now(UTC), round=written_round, left_out=sorted(left_out), ignored=sorted(result.ignored))
    _give_sign_of_life(request, recorder, call)
    result.by_table = dict(sorted(result.by_table.items()))
    return result


def _read_shared(request: SchemaRequest, snapshot: Snapshot, parent: Health, renew: Renew) -> Shared:
    site = request.site
    known = {each.id: each for each in sync_health.read(snapshot, org=site.org, store=site.name)}
    awaits_requests = request.options.watch or any(each.holds for each in known.values())
    last_requests = requests.last_of_each(snapshot) if awaits_requests else {}
    return Shared(site, parent, known, last_requests, PendingHealth(site.tables), ClockWarnings(), renew)


def _give_sign_of_life(request: SchemaRequest, recorder: HealthRecorder, call: Call) -> None:
    """Record the call if the last such record is an hour old, or lacks a name that was ignored."""
    options, last = request.options, recorder.health.call
    if options.reset or options.reseed or request.options.verify:
        return
    if last and request.tables:  # it has not seen the others
        call = call.model_copy(update={"ignored": sorted({*call.ignored, *last.ignored})})
    is_recent = last and abs(call.at - last.at) < SIGN_OF_LIFE and {*call.ignored} <= {*last.ignored}
    recorder.record_pass(0, {}, call=last if is_recent else call)


def _selected_folders(request: SchemaRequest) -> dict[str, TableFolder]:
    return {name: each for name, each in request.site.table_folders().items() if request.selects(name)}


def _find_members(
    request: SchemaRequest, folders: Mapping[str, TableFolder], shared: Shared, pool: ThreadPoolExecutor, result: CallResult
) -> list[Member]:
    """Return the selected tables that have a folder, after creating the folders and the replicas that are missing."""
    site, schema, options = request.site, request.schema, request.options
    listed = discovery.list_names(site.tables.spark, schema)
    local = _local_names(request, listed or (), result)
    _warn_about_unknown_names(request, {*local, *folders}, exists=listed is not None)
    if listed is None and folders and options.pushes and not (options.dry_run or request.options.verify):
        discovery.create_schema(site.tables.spark, schema)
    unpaired = [name for name in local if name not in folders] if options.pulls else []
    examined = zip(unpaired, pool.map(lambda name: _examine(request, local[name], result), unpaired), strict=True)
    new = {name: rows for name, rows in examined if rows is not None}
    unreplicated = {name: each.store.root for name, each in folders.items() if each.folder is None}
    if request.options.verify or options.dry_run:
        problem = "the table cannot be verified yet. Run the same command without --verify" if request.options.verify else None
        result.by_table |= {name: table_result({"pulled": new.get(name, 0)}, problem) for name in (*new, *unreplicated)}
    elif new and (lag := site.hierarchy_lag()):
        problem = f"the table waits for a folder, because {lag}, which may have one for it. Keep replicating at all sites"
        result.by_table |= {name: table_result(problem=problem) for name in new}
    elif new or unreplicated:
        shared.renew()
        site.add_folders([*new], [*unreplicated.values()])
        folders, result.has_edits = _selected_folders(request), True
    # A directory that was dropped keeps the letter case under which it has records.
    earlier = {name.lower(): name for name in (schema.name_in(each.target) for each in shared.of_tables)}
    return [*_members(request, folders, earlier | local, result)]


def _local_names(request: SchemaRequest, listed: Sequence[str], result: CallResult) -> dict[str, str]:
    """Return the selected names of the schema by their lower-case forms, without those that cannot be replicated."""
    names: dict[str, str] = {}
    for name in (each for each in listed if request.selects(each.lower())):
        if request.schema.is_lake_table(name):
            result.ignored[name] = "It is a part of the lake."
        elif (other := names.setdefault(name.lower(), name)) != name:
            problem = f"the directories {other} and {name} differ only in their letter case. Rename one of them"
            result.by_table[name.lower()] = table_result(problem=problem)
    return {name: each for name, each in names.items() if name not in result.by_table}


def _warn_about_unknown_names(request: SchemaRequest, names: set[str], *, exists: bool) -> None:
    """Log the arguments that match nothing, which are either misspelled or wait for the tables of another site."""
    if not (exists or names):
        logger.warning("Schema %s does not exist, and no table of another site has arrived for it.", request.schema.shown)
        return
    for name in (each for each in request.keys if request.selects(each) and each not in names):
        logger.warning("Schema %s has no table %s to give a key.%s", request.schema.shown, name, did_you_mean(name, names))
    for pattern in request.tables:
        if not any(replace(request, tables=(pattern,)).selects(each) for each in names):
            logger.warning("No table of %s matches %s.%s", request.schema.shown, pattern, did_you_mean(pattern, names))


def _examine(request: SchemaRequest, name: str, result: CallResult) -> int | None:
    """Return None unless a name without a folder is a Delta table. Otherwise return its rows in a dry run, and else 0."""
    try:
        with reporting_failures(f"Table {name} cannot be read"):
            if table := open_table(request.site.tables.spark, request.schema.table(name)):
                return table.count_rows() if request.options.dry_run else 0
        result.ignored[name] = "It is not a Delta table."
    except NotDeltaError as error:
        result.ignored[name] = str(error)
    except PfsparkError as error:
        result.by_table[name.lower()] = table_result(problem=str(error))
    return None


def _members(
    request: SchemaRequest, folders: Mapping[str, TableFolder], local: Mapping[str, str], result: CallResult
) -> Iterator[Member]:
    for name, each in sorted(folders.items()):
        if name in result.by_table or each.folder is None:
            continue
        try:
            if request.schema.is_lake_table(name):
                raise NotDeltaError(
                    f"Another site has a table {name}, but that name is the lake's here. Keep the lake elsewhere."
                )
            table = request.schema.table(local.get(name, name))
        except PfsparkError as error:
            result.by_table[name] = table_result(problem=str(error))
        else:
            of_table = Request(each.store, table, None, request.options, request.options.verify, request.is_policy_exempt)
            yield Member(name, of_table, each.folder, request.keys.get(name), each.is_own, each.superseded)
