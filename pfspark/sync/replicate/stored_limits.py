"""Find and store the limits of a site's earlier calls.

The schema's health has them. So does its folder, because the other sites give that back to a site that has lost its lake, and it
outlasts `syncs forget`. A release before 0.4.0 has stored no limits, so they are derived once from what its calls have left.
"""

from __future__ import annotations

import logging
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import replace
from datetime import datetime
from functools import reduce
from itertools import product
from operator import and_
from typing import NamedTuple

from pydantic import ValidationError

from pfspark.config.schema_specs import SchemaSpec
from pfspark.config.table_patterns import ALL_TABLES, exact_name, matches_any, pattern_for
from pfspark.errors import PfsparkError, RefusedError
from pfspark.query.syncs.call_limits import CallLimits, Grant
from pfspark.query.syncs.sync_health import Call, Health
from pfspark.spark.execution.evaluator import Evaluator
from pfspark.storage.rounds.cursors import to_micros
from pfspark.sync.records import digest
from pfspark.sync.replicate import claims
from pfspark.sync.replicate.member import Shared
from pfspark.sync.replicate.permissions import Permissions
from pfspark.sync.replicate.request import SchemaRequest
from pfspark.sync.store import SchemaFolders
from pfspark.sync.table.delta.names import NotDeltaError
from pfspark.sync.table.delta.view import TableView
from pfspark.sync.table.state.parts import PassSummary
from pfspark.sync.table.state.records import read_all_records
from pfspark.sync.table.table_sync import reporting_failures

logger = logging.getLogger(__name__)


class OtherFolderError(RefusedError):
    """The schema's default folder is not the one that its earlier calls have used."""


class _InFolder(CallLimits, frozen=True):
    """The limits as a folder stores them. `schema_id` is a digest of the schema's name, by which a call finds the folder."""

    schema_id: str = ""


def find_permissions(
    request: SchemaRequest, shared: Shared, predecessors: Sequence[Health], folders: SchemaFolders, listed: Sequence[str] | None
) -> Permissions:
    """Return what a call may do, given its options and the limits that the schema's health and its folder have stored.

    `predecessors` are the schema's former locations, and `listed` has the names in the schema, if it exists.
    """
    schemas = [shared.parent, *predecessors]
    of_tables = (each for each in shared.known.values() if each.parent in {one.id for one in schemas})
    # A table that is moving to another folder has a health for each. One with a pass comes last, and so counts.
    ordered = sorted(of_tables, key=lambda each: bool(each.table and each.table.passed_at))
    tables = {request.schema.name_in(each.target).lower(): each for each in ordered}
    replicated = {name for name, each in tables.items() if each.table and each.table.passed_at}
    in_folders = [*map(_parsed, folders.limits.get(request.site.name, ()))]
    recorded = [each.limits or _derived(request, each.call, tables, listed or ()) for each in schemas if each.limits or each.call]
    found = [*recorded, *in_folders]
    if not (tables or in_folders):
        found += _of_other_folders(request, shared, listed or (), is_new=not recorded)
    # A lake that was restored has an outdated declaration, but gets the later one back with the folder.
    declared = request.site.declared_schemas().get(request.declared_name, SchemaSpec())
    spec = declared.continuing(_latest(each.spec for each in in_folders))
    earlier, sites = _merged(found), folders.limits.keys()
    permissions = request.permissions.following(earlier.model_copy(update={"spec": spec}), replicated)
    initial = {*map(str.lower, listed or ())} - folders.by_table.keys()
    initial = {name for name in initial if not (spec.excludes(name) or matches_any(name, permissions.limits.exclude))}
    for each in (each for each in found if each.kept_names(sites)):  # then this is not the first call that keeps something back
        initial &= {*each.initial}
    failed = {name for name, each in tables.items() if any(one.error for one in each.passes.values())}
    permissions = replace(permissions, earlier=earlier, failed=failed)
    return permissions.with_initial(initial if permissions.limits.kept_names(sites) else ())


def _latest(specs: Iterable[SchemaSpec]) -> SchemaSpec:
    return max(specs, key=lambda each: each.revision, default=SchemaSpec())


def of_all_sites(folders: SchemaFolders) -> dict[str, CallLimits]:
    """Return the limits that each store in service has stored in the schema's folder, or the defaults if it has stored none."""
    return {store: _merged([*map(_parsed, texts)]) for store, texts in folders.limits.items()}


def _of_other_folders(request: SchemaRequest, shared: Shared, listed: Collection[str], *, is_new: bool) -> list[CallLimits]:
    """Return the limits that the schema has had in other folders, if it `is_new` to this folder, and otherwise none.

    Raises:
        OtherFolderError: If the call names no folder, and its default is not the one in which the schema has had limits.
    """
    site, target = request.site, request.schema.target
    stored = {path: _parsed(text) for path, text in site.limits_of_other_folders().items()}
    in_folders = {path: each for path, each in stored.items() if each.schema_id == digest(target)}
    syncs = shared.known.values()
    others = (each for each in syncs if is_new and each.id != shared.parent.id and each.folder != site.root_path)
    # The default folder of a schema changes with its name.
    found = in_folders | {
        each.folder: each.limits.model_copy(update={"initial": [*each.limits.initial, *_passed(request, shared, each)]})
        for each in others
        if each.limits and not each.limits.are_default and claims.is_same_schema(site, request.schema, each, syncs, listed)
    }
    if found and not request.names_folder:
        raise OtherFolderError(
            f"Schema {request.schema.shown} was replicated through {' and '.join(found)}, and this call names no --folder. "
            f"Nothing was changed. To go on, {request.commands.retry('--folder', min(found))}."
        )
    return [*found.values()] if is_new else []


def _passed(request: SchemaRequest, shared: Shared, schema: Health) -> list[str]:
    """Return the tables that have had a pass in another sync of the schema, and so need not be named again."""
    tables = (each for each in shared.known.values() if each.parent == schema.id and each.table and each.table.passed_at)
    return [request.schema.name_in(each.target).lower() for each in tables]


def store_in_folder(request: SchemaRequest, limits: CallLimits, folders: SchemaFolders) -> bool:
    """Store this site's limits in the schema's folder, and return whether that has submitted an edit.

    Nothing is stored if the folder has them already, or if it is the default folder and has never needed any limits.
    """
    site = request.site
    stored = _InFolder(**limits.model_dump(exclude={"keys"}), schema_id=digest(request.schema.target))
    text, is_usual_folder = stored.model_dump_json(exclude_defaults=True), site.root_path == request.schema.default_folder
    earlier = {*folders.limits.get(site.name, ())}
    if earlier == {text} or (limits.are_default and is_usual_folder and not earlier):
        return False
    # An edit of a lake that was rolled back would reuse a change number.
    return not site.runner.is_rolled_back(site.org) and site.set_limits(text)


def _parsed(text: str) -> _InFolder:
    try:
        return _InFolder.model_validate_json(text)
    except ValidationError as error:
        raise RefusedError(
            "The limits that a site has stored with the schema cannot be read. Upgrade pfspark at this site."
        ) from error


def _merged(found: Sequence[CallLimits]) -> CallLimits:
    """Combine limits into the narrowest, because those of a restored or rejoined lake may lack the latest restrictions.

    The first win where keys differ. The result has no `initial` tables.
    """
    exclude, started, paused = (
        sorted({name for each in found for name in getattr(each, field)}) for field in ("exclude", "started", "paused")
    )
    keys = {name: key for each in reversed(found) for name, key in each.keys.items()}
    grants, spec = _narrowest_grants([each for each in found if each.grants]), _latest(each.spec for each in found)
    return CallLimits(grants=grants, exclude=exclude, started=started, paused=paused, keys=keys, spec=spec)


def _narrowest_grants(found: Sequence[CallLimits]) -> dict[str, Grant]:
    """Return the narrowest grant for each pattern that all limits select. If they share none, return those of the first."""
    names = {pattern: exact_name(pattern) or pattern for each in found for pattern in each.grants}
    shared = {
        pattern: reduce(and_, (each.grants.get(pattern) or each.grant_for(name) for each in found))
        for pattern, name in names.items()
        if all(pattern in each.grants or each.is_selected(name) for each in found)
    }
    return shared or next((each.grants for each in found), {})


def _derived(request: SchemaRequest, call: Call | None, tables: Mapping[str, Health], listed: Sequence[str]) -> CallLimits:
    """Reconstruct the limits of a release that stored none, from its last `call` and the health and states of its `tables`.

    A table that existed at that call, but was neither replicated nor reported, stays left out.
    """
    assert call is not None
    exclude = [each.lower() for each in call.exclude or ()]
    grant = _derived_grant(request, tables.values(), is_certain=call.exclude is not None)
    known = {*tables, *map(str.lower, call.ignored), *call.problems}
    unknown = (name for name in listed if name.lower() not in known and not matches_any(name.lower(), exclude))
    left_out = [name.lower() for name in unknown if request.schema.can_have(name) and _existed_at(request, name, call.at)]
    # Only `--table` explains why a call that sends has left out a table which it has not excluded.
    is_limited = left_out and call.exclude is not None and (grant is None or grant.direction != "push")
    patterns = [*map(pattern_for, tables)] if is_limited else [ALL_TABLES]
    grants = dict.fromkeys(patterns, grant) if grant else {}
    return CallLimits(grants=grants, exclude=exclude if is_limited and grant else [*exclude, *map(pattern_for, left_out)])


def _existed_at(request: SchemaRequest, name: str, at: datetime) -> bool:
    """Return whether the Delta table `name` existed before the time `at`. If it cannot be read, assume that it did."""
    try:
        with reporting_failures(f"Table {request.schema.show(name)} cannot be read"):
            table = TableView.find(request.site.tables.spark, request.schema.table(name))
            return table is not None and table.with_history_from(0).history.commits[-1].commit.micros < to_micros(at)
    except PfsparkError as error:
        logger.info("Cannot tell whether earlier calls have left out %s: %s", name, error)
        return not isinstance(error, NotDeltaError)


def _derived_grant(request: SchemaRequest, tables: Collection[Health], *, is_certain: bool) -> Grant | None:
    """Reconstruct the most that earlier passes over these tables were allowed to do, or return None if none has a state.

    `is_certain` says that their release has recorded `sends_deletions`. If not, and if the options of no pass can be recovered
    either, they are assumed to have sent everything. "push" means only receiving, and "pull" only sending.
    """
    site, facts = request.site, {each.table.pair: each.table for each in tables if each.table}
    evaluator = Evaluator(site.tables.session, site.runner.materializer)
    records = read_all_records(site.tables, evaluator, [*facts]) if facts else {}
    if not (states := [state for each in records.values() for state in each.states[:1] if not state.is_retired]):
        return None
    last_options = [each for state in states if (each := _last_options(state.summary, request.options.max_delete))]
    is_unlimited = any(each.summary.sends_deletions for each in states) or not (last_options or is_certain)
    sends = (
        is_unlimited
        or any(each.sends for each in last_options)
        or any(each.folder.writer in each.folder.cursors for each in states)
    )
    # A refill removes rows whatever the options are, so at a site that sends only the passes that send count.
    delete = is_unlimited or any(each.delete and (each.sends or not sends) for each in last_options)
    receives = any(each.round is not None for each in facts.values())
    return Grant(direction="push" if not sends else "both" if receives else "pull", delete=delete)


class _LastOptions(NamedTuple):
    sends: bool
    delete: bool


def _last_options(summary: PassSummary, max_delete: int | None) -> _LastOptions | None:
    """Recover the options of a table's last pass, by trying all combinations against its stored `Plan.options_digest`.

    Return None if none matches, as when that pass had another `max_delete`.
    """
    flags = True, False
    for sends, writes, delete, limit, reset, only_inserts in product(flags, flags, flags, {None, max_delete}, flags, flags):
        if summary.options == digest(sends, writes, delete, limit, reset, only_inserts):
            return _LastOptions(sends, delete)
    return None
