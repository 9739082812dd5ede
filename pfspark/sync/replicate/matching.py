"""Match the tables of a schema with the folders of the lake. A *member* is a table that has a folder."""

from __future__ import annotations

import logging
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from difflib import get_close_matches

from pfspark.config.table_patterns import matches, pattern_for
from pfspark.errors import PfsparkError
from pfspark.model.units import did_you_mean
from pfspark.sync.replicate import discovery, kept_tables
from pfspark.sync.replicate.call_result import CallResult
from pfspark.sync.replicate.catch_up import CatchUp
from pfspark.sync.replicate.member import Member, Shared
from pfspark.sync.replicate.missing_schema import may_have_existed
from pfspark.sync.replicate.new_tables import Admission, NewTable
from pfspark.sync.replicate.permissions import describe_writers
from pfspark.sync.replicate.replica_lists import publish_declaration, read_files, report_older_sites
from pfspark.sync.replicate.request import SchemaRequest
from pfspark.sync.replicate.results import table_result
from pfspark.sync.replicate.unnamed_changes import UnnamedTable
from pfspark.sync.store import SchemaFolders, TableFolder
from pfspark.sync.table.delta.names import NotDeltaError
from pfspark.sync.table.delta.view import TableView
from pfspark.sync.table.notices import kept_back
from pfspark.sync.table.remedies import as_problem, completing_errors
from pfspark.sync.table.request import Request
from pfspark.sync.table.table_sync import reporting_failures

logger = logging.getLogger(__name__)

MISSPELLING_SIMILARITY = 0.75
"""The least similarity of a name to the one that is suggested for it. One wrong letter in four reaches it."""


def find_members(
    request: SchemaRequest, listed: Sequence[str] | None, all_folders: SchemaFolders, shared: Shared,
    catch_up: CatchUp, pool: ThreadPoolExecutor, result: CallResult,
) -> list[Member]:  # fmt: skip
    """Return the selected tables that are ready for a pass, after giving them any folder that they lack.

    Tables that must be skipped are reported in `result`. `listed` has the names in the schema, or is None if that does not exist.
    A missing schema is created if it is to receive tables, but if it had tables before, that takes a refill or a reset: it may
    only be unmounted.
    """
    site, schema, options = request.site, request.schema, request.options
    names = {name.lower() for name in (*(listed or ()), *all_folders.by_table)}
    result.unmatched, folders = _unmatched_exclusions(request, names), _selected(request, all_folders.by_table)
    if listed is None and not (options.refill or options.reset) and may_have_existed(shared):
        for name in folders:
            refill = request.commands_for(name).repeat("--refill")
            remedy = f"Mount or restore it. To create the table again if the schema is gone for good, {refill}"
            result.add_problem(name, request.problem(name, f"the schema {schema.shown} does not exist", remedy))
        return []
    if wait := catch_up.after_restore:
        for name in folders:
            cause = f"it {wait.predicate}, because the lake was restored, and may have lost limits on what leaves this site"
            remedy = f"Apply the organization's file again. {catch_up.remedy(wait, request.commands_for(name))}"
            result.add_problem(name, request.problem(name, cause, remedy))
    local = _local_names(request, listed or (), result)
    if not catch_up.for_unknown_tables(has_tables=bool(local or folders)):  # otherwise any name may still arrive
        _warn_about_unknown_names(request, local, folders, exists=listed is not None)
    receives = any(options.refill or request.permissions.of(name).options.receives for name in folders)
    if listed is None and receives and not (options.dry_run or options.verify):
        discovery.create_schema(site.tables.spark, schema)
    kept_by_id = kept_tables.by_id(shared.parent, request, shared.known.values(), all_folders.limits.keys())
    admission = Admission(request, shared, all_folders, listed or (), kept_by_id)
    new = _new_tables(request, {name: each for name, each in local.items() if name not in folders}, pool, result)
    admitted = {name: new[name].rows for name in admission.admit(new, result)}
    if _add_folders(request, admitted, all_folders, shared, catch_up, result):
        folders, result.has_edits = _selected(request, site.read_folders().by_table), True
    # A directory that was dropped keeps the letter case under which it has records.
    earlier = {name.lower(): name for name in (schema.name_in(each.target) for each in shared.of_tables)}
    return [*_members(request, folders, earlier | local, admission, result)]


def _selected(request: SchemaRequest, folders: Mapping[str, TableFolder]) -> dict[str, TableFolder]:
    """Return the folders of the tables that the call covers, by the tables' lower-case names."""
    return {name: each for name, each in folders.items() if request.selects(name)}


def _add_folders(
    request: SchemaRequest, new: Mapping[str, int], folders: SchemaFolders, shared: Shared, catch_up: CatchUp,
    result: CallResult,
) -> bool:  # fmt: skip
    """Give each `new` table a folder, and this site a replica of each folder that it lacks. Return whether any was added.

    A verification, a refill, a dry run and a site that has yet to catch up add none, and report these tables in `result`. `new`
    has the row counts for a dry run.
    """
    options = request.options
    unreplicated = {name: each.store.root for name, each in _selected(request, folders.by_table).items() if each.folder is None}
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
        files = read_files(request, folders)
        refused = report_older_sites(request, files, new, result)
        replicas = {name: files.first_replicas(name) for name in new if name not in refused}
        # The missing part of the hierarchy may have the declaration that leaves this site out.
        joined = [] if catch_up.lacks_folder_edits else [*unreplicated.values()]
        if replicas or joined:
            shared.renew()
            if request.spec.revision and not folders.exists:
                request.site.create_folder()
                publish_declaration(request, request.site.read_folders(), catch_up)
            request.site.add_folders(replicas, joined)
            return True
    return False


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
    schema, see_tables, names = request.schema.shown, request.see_tables, {*local, *replicated}
    if not (exists or names):
        logger.warning("Schema %s does not exist, and no table of another site has arrived for it. %s", schema, see_tables)
        return
    # All sites pass the same keys, so a name is taken for a misspelling only if it resembles a new table that is given no key.
    without_key = {*local} - {*replicated, *request.choices.keys}
    for name in (each for each in request.choices.keys if request.selects(each) and each not in names):
        hint = did_you_mean(name, get_close_matches(name, without_key, cutoff=MISSPELLING_SIMILARITY))
        hint = hint or " That is expected if another site is still to send it."
        logger.warning("Schema %s has no table %s to give a key.%s %s", schema, name, hint, see_tables)
    for pattern in request.choices.tables:
        if not any(matches(each, pattern) for each in names):
            logger.warning("No table of %s matches %s.%s %s", schema, pattern, did_you_mean(pattern, names), see_tables)


def _unmatched_exclusions(request: SchemaRequest, names: Iterable[str]) -> dict[str, str]:
    """Return a warning for each pattern of `exclude` that matches none of the schema's names."""
    known, warnings = {*map(str.lower, names)}, {}
    for pattern in (each for each in request.options.exclude if not any(matches(name, each) for name in known)):
        bare = request.schema.unqualified(pattern)
        hint = f" Patterns have no schema, so it is read as {bare}." if bare != pattern.lower() else did_you_mean(pattern, known)
        warnings[pattern] = f"No table of {request.schema.shown} matches the excluded pattern {pattern}.{hint}"
    return warnings


def _new_tables(
    request: SchemaRequest, names: Mapping[str, str], pool: ThreadPoolExecutor, result: CallResult
) -> dict[str, NewTable]:
    """Return the Delta tables among some names without a folder that this call could send. `names` has their spellings.

    The others are reported in `result`, unless the call itself has chosen to only receive.
    """
    permissions = {name: request.permissions.of(name) for name in names}
    wanted = [name for name, each in permissions.items() if request.options.sends or not each.is_writer]
    new = {}
    for name, table in zip(wanted, pool.map(lambda name: _examine(request, names[name], result), wanted), strict=True):
        permission = permissions[name]
        if table and not permission.is_writer:
            remedy = f"Create it there. To keep it local, {request.commands.repeat('--exclude', pattern_for(name))}"
            cause = f"it has not arrived from another site, and {describe_writers(permission.spec)}"
            result.add_problem(name, request.problem(name, cause, remedy))
        elif table and not permission.options.sends:
            notice = kept_back("it was not sent", request.commands_for(name), request.options)
            result.add_problem(name, as_problem(request.schema.show(name), notice.text))
        elif table:
            new[name] = table
    return new


def _examine(request: SchemaRequest, name: str, result: CallResult) -> NewTable | None:
    """Open a name in the schema that has no folder yet. If it is no Delta table or cannot be read, note that in `result`."""
    shown = request.schema.show(name)
    try:
        with completing_errors(shown, request.commands), reporting_failures(f"Table {shown} cannot be read"):
            try:
                if table := TableView.find(request.site.tables.spark, request.schema.table(name)):
                    rows = table.count_rows() if request.options.dry_run else 0
                    return NewTable(table.detail.id, frozenset(map(str.lower, table.column_names)), rows)
                result.ignored[name] = "It is not a Delta table."
            except NotDeltaError as error:
                result.ignored[name] = str(error)
    except PfsparkError as error:
        result.add_problem(name.lower(), str(error))
    return None


def _members(
    request: SchemaRequest, folders: Mapping[str, TableFolder], local: Mapping[str, str], admission: Admission,
    result: CallResult,
) -> Iterator[Member]:  # fmt: skip
    """Yield a `Member` for each folder of which this site has a replica, unless its table already has a result.

    A table whose name is reserved here is reported as a problem instead. `local` maps lower-case names to their spelling here.
    """
    for name, each in sorted(folders.items()):
        if name in result.by_table or each.folder is None:
            continue
        if not request.schema.can_have(name):
            remedy = f"Leave it out of all your calls. For one, {request.commands.repeat('--exclude', pattern_for(name))}"
            result.add_problem(name, request.problem(name, "another site has it, but its name is reserved here", remedy))
            continue
        permission = request.permissions.of(name)
        if permission.is_barred:
            remedy = f"To receive its changes, {request.commands_for(name).with_direction('both').repeat()}"
            result.add_problem(
                name, request.problem(name, f"this call only sends, but {describe_writers(permission.spec)}", remedy)
            )
            continue
        table = request.schema.table(local.get(name, name)).with_columns(permission.spec.columns)
        of_table = Request(
            each.store, table, permission.key, permission.options, permission.usual, request.commands_for(name),
            is_full=request.options.verify, is_policy_exempt=request.is_policy_exempt, is_keyless=permission.is_keyless,
            inherits_access=True, is_writer=permission.is_writer, has_one_writer=permission.spec.has_one_writer,
            stray_periods=request.spec.stray_periods(name, request.site.name), asked=permission.within_file(request.options),
        )  # fmt: skip
        unnamed = None if request.choices.names_exactly(name) else _unnamed(request, name, admission)
        superseded = each.superseded_of(request.site.name)
        yield Member(name, of_table, each.folder, each.creator, superseded, permission.spec.key, unnamed)


def _unnamed(request: SchemaRequest, name: str, admission: Admission) -> UnnamedTable:
    would_wait = bool(admission.kept_names) and not request.permissions.is_named(name)
    exclusion = request.commands.repeat("--exclude", pattern_for(name))
    return UnnamedTable(request.spec.of(name), admission.kept_by_id, would_wait, exclusion)
