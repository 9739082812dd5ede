"""Applying and exporting organization files."""

from __future__ import annotations

import json
import time
from collections import Counter, defaultdict
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import replace
from datetime import UTC, datetime
from functools import cache, partial
from typing import Any

from pyspark.sql import DataFrame
from pyspark.sql import functions as F

from pfspark.config.files import values
from pfspark.config.files.documents import Document, organization_document
from pfspark.config.files.schemas import format_schemas
from pfspark.config.policy import DEFAULT_ORG, differences, differences_text, expand_groups, load_profile, override
from pfspark.config.resources import conf_folder
from pfspark.config.schema_specs import SchemaSpec, specs_of
from pfspark.errors import RefusedError, UsageError
from pfspark.lake.configuration import host_planning, host_removal, planning
from pfspark.lake.configuration.planning import OrganizationState, Plan
from pfspark.lake.context import LakeContext, When
from pfspark.lake.editing import name_warnings
from pfspark.lake.editing.edit_writer import append_edits
from pfspark.lake.hosts import check_hierarchy_is_current, check_peers
from pfspark.lake.reading.snapshots import open_reader
from pfspark.lake.record_queries import query_records
from pfspark.model.command_lines import run
from pfspark.model.constants import HIERARCHY, HIERARCHY_ACTIONS, Action, ReplicaStatus
from pfspark.model.output_schemas import JsonRecord
from pfspark.model.units import counted, unknown_name
from pfspark.query.folders import folder_refs
from pfspark.query.folders.related_folders import RelatedFolders
from pfspark.query.folders.store_view import StoreView, converged_view, properties_of
from pfspark.query.json_records import format_time
from pfspark.query.lookup import Lookup
from pfspark.query.state import drain
from pfspark.query.state import hosts as host_queries
from pfspark.query.syncs import sync_health
from pfspark.replication.hosts.topology import hosts_of
from pfspark.replication.state import organizations
from pfspark.spark.graph.dag import rule
from pfspark.storage.delta import table_creation


class Organizations:
    """The `Lake` method that applies a declaration: an organization file or equivalent mapping."""

    _context: LakeContext

    def apply(
        self,
        document: Document,
        *,
        store: str | None = None,
        prune: bool = False,
        org: str | None = None,
        at: When = None,
        host: str | None = None,
        rejoin: bool = False,
        site: str | None = None,
    ) -> Plan:
        """Update an organization to match a declaration.

        Args:
            document: Path of an organization file, or a mapping with the same structure.
            store: Store at which folders are edited. Defaults to the first declared store that has the hierarchy.
            prune: Remove entries that the declaration omits.
            org: Organization to create or update. Defaults to the declared `name`, then to the only organization, or to
                `main` in an empty lake.
            at: Time of the edit. Defaults to the system time.
            host: Which of the declared hosts this lake is. Defaults to the name that it already has, then to the host whose
                `lake` is this location.
            rejoin: Replace the lost lake of that host. No folders are created; the replicas fill by backfill.
            site: The same as `host`, for sites that each have one lake.

        Returns:
            The applied plan.

        Raises:
            ScenarioError: If the declaration is invalid.
            UsageError: If `store` is unknown, `site` and `host` differ, or `prune` is set and no stores are declared.
            RefusedError: If the store would refuse a change.
        """
        if site and host and site != host:
            raise UsageError(f"This lake cannot be both site {site!r} and host {host!r}. Pass only one of them.")
        host = site or host
        plan = plan_declaration(self._context, document, store=store, prune=prune, org=org, at=at, host=host, rejoin=rejoin)
        commit_plan(self._context, plan)
        return plan


def plan_declaration(
    context: LakeContext,
    document: Document,
    *,
    label: str = "declaration",
    store: str | None = None,
    prune: bool = False,
    org: str | None = None,
    at: When = None,
    host: str | None = None,
    rejoin: bool = False,
) -> Plan:
    """Return the changes that make an organization match a declaration, for `commit_plan`.

    `label` names a mapping in error messages. `Lake.apply` describes the other arguments and the errors.
    """
    from pfspark.config.files import organization

    content, file = organization_document(document, label)
    if org is None:
        name = content.get("name") or (DEFAULT_ORG if not context.organizations else context.resolve_org(None))
    else:
        name = values.organization(org)
    existing = _stores(context, name)
    stores = {} if prune else {each: row["site"] for each, row in existing.items() if not row["retired"]}
    declaration = host_planning.with_retirement(organization.read(content, file, stores), existing)
    if prune and not declaration.stores:
        raise UsageError(f"{file}: No stores are declared, so pruning would remove them all. Add a [stores.NAME] table.")
    retiring, retired = ({each for each, row in rows.items() if row.get("retired")} for rows in (declaration.stores, existing))
    entry = context.directory("organizations").get((name,))
    hosting = host_planning.plan(
        declaration,
        entry,
        existing,
        where=context.where,
        directory=host_planning.directory_of(document, file),
        host=host,
        rejoin=rejoin,
        prune=prune,
    )
    candidates = [*(each for each in declaration.stores if each not in retiring | retired), *stores]
    hosting = check_peers(context, name, hosting.editing_at(store, candidates), is_new=entry is None)
    editor = _editing_store(context.current(), name, store, [each for each in candidates if hosting.is_local(each)])
    versions = _edit_versions(context)
    state = _organization_state(context, name, editor, prune=prune)
    if prune:
        hosting = host_removal.prune(context, name, hosting, declaration.hosts, state.view)
    plan = planning.plan(
        declaration,
        replace(state, hosting=hosting),
        prune=prune,
        at=context.checked_time(at) or datetime.now(UTC),
        place=time.time_ns(),
    )
    if entry is not None and any(row["action"] != Action.SET_FOLDER for row in plan.rows["edits"]):
        check_hierarchy_is_current(context, name, hosting)
    _check_erasure_limits(context, declaration.schemas)
    name_warnings.check_stores(plan.rows["stores"], existing.values())
    # Also compare with folders that will be pruned: a misspelled path would replace a folder with an empty one.
    name_warnings.check_folders(declaration.folders, plan.paths)
    return replace(plan, made_of=versions)


def _check_erasure_limits(context: LakeContext, schemas: Mapping[str, SchemaSpec]) -> None:
    """Raise RefusedError if this lake cannot erase deleted rows within the limit of some schema."""
    if not (limits := {name: limit for name, each in schemas.items() if (limit := each.erasure_limit)}):
        return
    from pfspark.sync.replicate import erasure

    history = table_creation.retained_history(context.tables)
    for name, limit in limits.items():
        if problem := erasure.history_problem(limit, history, context.where, lambda shortest: f"declare {shortest}"):
            raise RefusedError(f"Nothing was changed, because of [schemas.{name}]: {problem}.")


def _edit_versions(context: LakeContext) -> tuple[int, ...]:
    """Return the table versions that change with every round and every edit."""
    return tuple(context.tables.log.version(name) for name in ("rounds", "edits"))


def commit_plan(context: LakeContext, plan: Plan) -> None:
    """Write a plan. Raise RefusedError if folder paths or affected directory entries have changed since it was created."""

    def check_unchanged() -> None:
        if plan.made_of == _edit_versions(context):
            return
        if {*_view(context.current(), plan.org, plan.store).paths()} != {*plan.paths}:
            raise RefusedError("The folders were changed by another writer. Review them and apply again.")

    if plan.rows["edits"]:
        check_unchanged()  # check before the first write, and again when the edits are committed
    for table, rows in plan.rows.items():  # edits come last, after the stores that they refer to
        if rows and table == "edits":
            append_edits(context, rows, precondition=check_unchanged)
        elif rows:
            context.write_directory(table, *rows)


def export_declaration(
    context: LakeContext, *, store: str | None = None, as_of: When = None, org: str | None = None
) -> dict[str, Any]:
    """Export the configuration of an organization.

    Args:
        context: The open lake.
        store: Store whose hierarchy is used. Defaults to the first store that has it.
        as_of: Round number or time to query. Defaults to the current state.
        org: Organization name. Optional if the lake has only one.

    Returns:
        A declaration in the format that `apply` accepts.

    Raises:
        UsageError: If a name is unknown, or the organization did not exist yet or cannot run.
        RefusedError: If the store has no hierarchy yet or has two folders with the same path.
    """
    return _declaration(context, store, as_of, org)[1]


def declaration_record(
    context: LakeContext, *, store: str | None = None, as_of: When = None, org: str | None = None
) -> JsonRecord:
    """Return the result of `export_declaration` as an `organization` record, with settings formatted as strings."""
    at, declaration, editor = _declaration(context, store, as_of, org)
    formatted = {
        name: {each: planning.as_strings(row) for each, row in declaration[name].items()} for name in ("stores", "folders")
    }
    return {
        "org": declaration["name"],
        "at": format_time(at),
        "kind": "organization",
        "store": editor,
        "profile": declaration["profile"],
        "start": format_time(declaration["start"]),
        "suspended": bool(declaration.get("suspended")),
        "options": planning.as_strings(declaration["policy"]),
        **formatted,
        **({"hosts": {name: each["lake"] for name, each in declaration["hosts"].items()}} if "hosts" in declaration else {}),
        "links": [planning.as_strings(each) for each in declaration["links"]],
        **({"schemas": dict(_flat_schemas(declaration["schemas"]))} if "schemas" in declaration else {}),
    }


def _flat_schemas(schemas: Mapping[str, Any]) -> Iterator[tuple[str, dict[str, str]]]:
    """Yield the settings of each schema as strings, and those of each table under the name `schema.table`."""
    for name, settings in schemas.items():
        yield name, planning.as_strings({each: value for each, value in settings.items() if each != "tables"})
        yield from ((f"{name}.{table}", planning.as_strings(each)) for table, each in settings.get("tables", {}).items())


def update_options(
    context: LakeContext, options: Mapping[str, Any] | None = None, profile: str | None = None, *, org: str | None = None
) -> None:
    """Change the options or profile of an organization, keeping its other overrides.

    Args:
        context: The open lake.
        options: New option values by name.
        profile: New profile. Defaults to the current one.
        org: Organization name. Optional if the lake has only one.

    Raises:
        UsageError: If the organization, profile or an option is invalid.
        RefusedError: If another writer changed the organization concurrently.
    """
    entry = context.organization_entry(org)
    overrides = json.loads(entry["options"] or "{}")  # not validated yet, so that an invalid option can be replaced
    merged = dict(expand_groups(overrides)) | dict(expand_groups(options or {}))
    defaults = load_profile(entry["profile"] if profile is None else profile, conf_folder())
    options_text = differences_text(override(defaults, merged), defaults)
    context.write_directory("organizations", {**entry, "profile": defaults.profile, "options": options_text})


def retirement_blocker(context: LakeContext, store: str, *, org: str | None = None) -> str | None:
    """Describe a store's replicas, pending edits and incoming folders, or return None if it has none and can be retired.

    A store of another host is checked in that host's lake, and is blocked if the lake cannot be read.
    """
    return _blockers(context, context.current(), context.resolve_org(org, store)).get(store)


def _blockers(context: LakeContext, lookup: Lookup, org: str, pruning: str | None = None) -> dict[str, str]:
    """Return the `_retirement_blockers` of the stores at all hosts."""
    head = context.runner.head()
    if (hosts := head.hosts.get(org)) is None:
        return _retirement_blockers(lookup, org, pruning)
    # The state of a host is normally ignored once its last store is retired, but that store may still have replicas.
    peers = context.runner.exchange.reader.read({org: replace(hosts, retired=frozenset())}, head.snapshot.row.cursors)
    state = host_queries.with_peers(lookup.state, peers, host_queries.PLACEMENT, organizations([org]))
    remote = hosts.stores.keys() - {*hosts.stores_of(hosts.local)}
    return _retirement_blockers(Lookup(state), org, pruning, remote) | {
        store: f"its host, {host}, cannot be read, so its replicas and waiting edits are unknown; "
        f"{run('drain', store)} to see what it last reported"
        for store, host in host_queries.unread_stores(state, org).items()
    }


def links_of(context: LakeContext, org: str) -> dict[tuple[str, str], JsonRecord]:
    """Return an organization's links by site pair, without removed links."""
    rows = {
        (from_site, to_site): row
        for (row_org, from_site, to_site), row in sorted(context.directory("links").items())
        if row_org == org
    }
    return {pair: row for pair, row in rows.items() if (row["cost"], row["delay_s"]) != (None, None)}


def unlinked_sites(context: LakeContext, *, org: str | None = None) -> tuple[str, ...]:
    """Return the sites of a multi-site organization that have no link. Messages to them have no cost or delay."""
    name = context.resolve_org(org)
    return planning.unlinked(_stores(context, name).values(), links_of(context, name))


def folder_records(
    context: LakeContext, folder: str, *, store: str | None = None, as_of: When = None, org: str | None = None
) -> Iterator[JsonRecord]:
    """Yield one record per store that knows a folder, with its replica list and properties."""
    lookup = context.lookup(as_of, org)
    records = list(query_records(context, "folders", as_of, org=org, store=store, folder=folder))
    values_by_folder: dict[tuple[str, str, str], dict[str, str]] = defaultdict(dict)
    for row in lookup.records(
        "folder_properties", org={record["org"] for record in records}, folder={record["id"] for record in records}
    ):
        values_by_folder[row["org"], row["store"], row["folder"]][row["property"]] = row["value"]
    for record in records:
        properties = properties_of(values_by_folder[record["org"], record["store"], record["id"]])
        yield {**record, "properties": planning.as_strings(planning.format_properties(properties))}


def _declaration(
    context: LakeContext, store: str | None, as_of: When, org: str | None
) -> tuple[datetime, dict[str, Any], str | None]:
    """Return an organization's time, its declaration, and the store whose hierarchy the declaration describes."""
    org = context.resolve_org(org, store)
    reader = open_reader(context, as_of, org)
    if org not in reader.policies:
        raise UsageError(f"Organization {org!r} did not exist yet or cannot run. Run `pfspark status` for details.")
    lookup = context.lookup(as_of, org)
    row, policy = reader.organizations[org], reader.policies[org]
    stores, links = (
        {tuple(each[key] for key in keys): each for each in lookup.records(name, org=org)}
        for name, keys in (("stores", ("store",)), ("links", ("from_site", "to_site")))
    )
    hosts = hosts_of(row, stores.values())
    removed = hosts.removed_stores if hosts else set()
    stores = {key: {**each, "host": hosts and hosts.stores[key[0]]} for key, each in stores.items() if key[0] not in removed}
    local = hosts.stores_of(hosts.local) if hosts else [name for (name,) in sorted(stores)]
    names = [name for name in local if not stores[name,]["retired"]]
    sites = {each["site"] for each in stores.values()}  # links to sites without stores are omitted
    editor = _editing_store(lookup, org, store, names)
    view = _view(lookup, org, editor)
    replicated = _folders_of_replicate(context, org, view)
    declaration = {
        "name": org,
        "profile": row["profile"],
        "start": row["start"].astimezone(UTC),
        **({"suspended": True} if row["suspended"] else {}),
        "policy": differences(policy, load_profile(row["profile"], conf_folder())),
        **({"hosts": {name: {"lake": lake} for name, lake in hosts.lakes.items()}} if hosts else {}),
        "stores": {name: planning.format_store(each) for (name,), each in sorted(stores.items())},
        "links": planning.format_links({pair: row for pair, row in links.items() if {*pair} <= sites}),
        "folders": {
            path: planning.format_folder(view.folders[planning.unique_folder(view, path, refs)], without=removed)
            for path, refs in sorted(view.paths().items())
            if not all(each in replicated for ref in refs for each in view.descendants(ref) if not view.folders[each].dead)
        },
        **({"schemas": schemas} if (schemas := format_schemas(specs_of(row))) else {}),
    }
    return reader.at[org], declaration, editor


def _organization_state(context: LakeContext, org: str, editor: str | None, *, prune: bool) -> OrganizationState:
    lookup = context.current()
    view = _view(lookup, org, editor)
    return OrganizationState(
        name=org,
        entry=context.directory("organizations").get((org,)),
        stores=_stores(context, org),
        links=links_of(context, org),
        view=view,
        replicated=_folders_of_replicate(context, org, view),
        needed=cache(partial(_blockers, context, lookup, org, editor if prune else None)),
        converged_view=partial(converged_view, lookup, org, folder_refs.stores_of(lookup, org)),
    )


def _folders_of_replicate(context: LakeContext, org: str, view: StoreView) -> set[str]:
    """Return the folders that `replicate` has created or uses. A release before 0.4.0 has not marked them, but has a sync."""
    syncs = sync_health.read(context.tables.recent_snapshot(), org=org) if view.folders else []
    schemas = {ref for each in syncs if each.call for ref in view.paths().get(each.folder, ())}
    return schemas | {ref for ref, folder in view.folders.items() if folder.of_replicate or folder.parent in schemas}


def _stores(context: LakeContext, org: str) -> dict[str, JsonRecord]:
    """Return an organization's stores by name, including retired ones."""
    return {store: row for (owner, store), row in sorted(context.directory("stores").items()) if owner == org}


def _view(lookup: Lookup, org: str, store: str | None) -> StoreView:
    """Return the whole hierarchy of a store, which is what a declaration describes."""
    return StoreView(RelatedFolders(lookup, org, store).whole() if store else {}, store or "")


def _editing_store(lookup: Lookup, org: str, store: str | None, names: Sequence[str]) -> str | None:
    """Choose the store at which folders are edited: `store`, or the first of `names` that has the hierarchy.

    Before the first round, a store with pending folder edits is treated as having the hierarchy. Return None if there are no
    stores. Raise UsageError if `store` is not in `names`, and RefusedError if the chosen store has no hierarchy yet, because it
    would create existing folders again.
    """
    if store is not None and store not in names:
        raise unknown_name("the store", store, names)
    holders = lookup.values("replicas", "store", org=org, folder=HIERARCHY)
    editors = lookup.values("edits", "store", org=org, action=HIERARCHY_ACTIONS)
    eligible = [name for name in names if name in (holders or editors)]
    chosen = store or next(iter(eligible or names), None)
    if chosen is not None and (holders or editors) and chosen not in (holders or editors):
        raise RefusedError(
            f"Store {chosen} has no hierarchy until the next round. Use {' or '.join(eligible or sorted(holders or editors))}."
        )
    return chosen


def _retirement_blockers(lookup: Lookup, org: str, pruning: str | None = None, remote: Collection[str] = ()) -> dict[str, str]:
    """Return, for each store that should not be retired yet, a description of what it still holds or expects.

    A store is blocked by its replicas, its pending edits, and incoming folders: replicas that are listed but not created yet.
    `pruning` is the editing store of a plan that prunes. Incoming folders on that store's replica lists are ignored, because the
    plan removes those entries. This does not apply to `remote` stores, whose hosts may create the replicas at any time.
    """
    folders = _view(lookup, org, pruning).folders
    planned = lookup.evaluator.run(drain.planned_replicas(lookup.state.restricted(organizations([org]))))
    incoming = ((row["store"], folders.get(row["folder"])) for row in lookup.records(planned, "store", "folder"))
    incoming_counts = Counter(
        store for store, folder in incoming if folder is None or store in remote or store not in folder.listed
    )

    def count(rows: DataFrame) -> Counter[str]:
        return Counter({row["store"]: row["count"] for row in lookup.evaluator.collect(_per_store(rows)).to_pylist()})

    replica_counts = count(_with_content(lookup.where("replicas", org=org).node))
    edit_counts = count(lookup.where("edits", "store", org=org).node)
    return {
        each: f"it has {counted(replica_counts[each], 'replica')} and {counted(edit_counts[each], 'edit')} waiting"
        + (f", and is due to receive {counted(incoming_counts[each], 'more folder')}" if each in incoming_counts else "")
        + f"; {run('drain', each)} to see how to empty it"
        for each in sorted({*replica_counts, *edit_counts, *incoming_counts})
    }


@rule(like="replicas", inline=True)
def _with_content(replicas: DataFrame) -> DataFrame:
    return replicas.where((F.col("folder") != HIERARCHY) & (F.col("standing") != ReplicaStatus.ERASED))


@rule("store string, count bigint")
def _per_store(rows: DataFrame) -> DataFrame:
    return rows.where("store is not null").groupBy("store").count()
