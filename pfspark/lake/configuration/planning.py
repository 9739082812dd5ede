"""Compare an organization with its declaration (an organization file), and plan the rows that make them match.

Folder edits are made at one store, the editing store. If another store has created, renamed or moved a folder and that change has
not arrived yet, the folder is neither recreated nor removed.

Nothing is removed without `prune`, and pruning does not retire a store that has replicas, which may be the only copies. A folder
property can be changed but not unset, so properties that the file omits are ignored.
"""

from __future__ import annotations

import uuid
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime
from functools import cache
from typing import TYPE_CHECKING, Any

from pfspark.config.files.properties import DEFAULT_SITE, STORE_DEFAULTS, format_property
from pfspark.config.files.values import expect_parent
from pfspark.config.policy import OPTIONS, differences, differences_text, expand_groups, load_profile, override, text_of
from pfspark.config.resources import conf_folder
from pfspark.config.schema_specs import specs_text
from pfspark.errors import RefusedError, UsageError
from pfspark.lake.configuration.changes import Change, compared, kept, with_defaults
from pfspark.lake.configuration.host_planning import Hosting
from pfspark.lake.configuration.schema_planning import Sites, plan_schemas
from pfspark.model.constants import NAME, PARENT, ROOT, Action, Listing, PlanAction
from pfspark.model.edit_rows import edit_row
from pfspark.query.folders.store_view import Folder, StoreView, replica_entries
from pfspark.replication.directory import policy_of

if TYPE_CHECKING:
    from pfspark.config.files.organization import OrganizationSpec

Row = Mapping[str, Any]

_RETIRING = "nothing waits for it any more, and rows that `replicate` has not sent stay only in its tables"
_IN_SERVICE = "it is in service; to remove it, first apply a file that declares it with `retired = true`"


@dataclass(frozen=True)
class OrganizationState:
    """The current state of an organization in a lake."""

    name: str
    entry: Row | None
    """The organization's directory row, or None if it does not exist yet."""
    stores: Mapping[str, Row]
    links: Mapping[tuple[str, str], Row]
    view: StoreView
    """The hierarchy at the editing store, including its pending edits."""
    needed: Callable[[], Mapping[str, str]]
    """Returns the stores that should not be retired yet, each with the reason. This may start Spark."""
    converged_view: Callable[[], StoreView]
    """Returns the hierarchy after all stores have ingested their pending edits and exchanged their changes."""
    hosting: Hosting = field(default_factory=Hosting)
    """The hosts that the organization will have."""
    replicated: Collection[str] = ()
    """The folders of `replicate`, which no file needs to declare."""


@dataclass(frozen=True)
class Plan:
    """The changes that make an organization match its declaration."""

    org: str
    store: str | None
    """The store at which folders are edited, or None if there are no stores."""
    changes: tuple[Change, ...]
    rows: Mapping[str, Sequence[dict[str, Any]]]
    """The rows to write, by table."""
    unlinked: tuple[str, ...]
    """The sites of a multi-site organization that have no link. Messages to them have no cost or delay."""
    paths: Collection[str]
    """The folder paths at the editing store when the plan was created."""
    made_of: tuple[int, ...] = ()
    """The table versions on which the plan is based."""
    left_out: tuple[str, ...] = ()
    """The keys of the file that were ignored because they do not describe an organization."""
    has_implied_stores: bool = False
    """Whether the declaration names only hosts, each of which is a site with one store."""

    @property
    def is_empty(self) -> bool:
        """Whether the plan writes no rows."""
        return not any(self.rows.values())

    def count(self, what: PlanAction) -> int:
        """Count the changes with the given action."""
        return sum(change.what == what for change in self.changes)

    def as_declared(self) -> Plan:
        """Return the plan for display, without the defaults of new objects and the stores that only follow from hosts.

        Sites that follow from hosts count as unlinked only if there are links.
        """
        sites = {each.name for each in self.changes if each.of == "host" and self.has_implied_stores}
        changes = tuple(
            replace(each, after={name: value for name, value in each.after.items() if name not in each.defaults})
            for each in self.changes
            if not (each.of == "store" and each.name in sites)
            or (each.what == PlanAction.CHANGE and {*each.before, *each.after} != {"retired"})
        )
        needs_links = not self.has_implied_stores or any(each.of == "link" for each in changes)
        return replace(self, changes=changes, unlinked=self.unlinked if needs_links else ())

    def lines(self) -> Iterator[dict[str, Any]]:
        """Yield the changes as JSON records."""
        for each in self.changes:
            yield {
                "org": self.org, "kind": "plan", "what": str(each.what), "of": each.of, "name": each.name,
                "before": as_strings(each.before), "after": as_strings(each.after), "says": each.says,
            }  # fmt: skip


def plan(declared: OrganizationSpec, existing: OrganizationState, *, prune: bool, at: datetime, place: int) -> Plan:
    """Plan the changes that make an organization match a declaration.

    The edits get the time `at` and consecutive values of `place`, the column that orders edits with equal times. With `prune`,
    undeclared objects are removed.

    Raise UsageError for an unknown profile or option, and RefusedError for an edit that the store would refuse.
    """
    declared = replace(declared, stores=existing.hosting.with_hosts(declared.stores))
    store_changes, stores = _plan_stores(declared, existing, prune)
    link_changes, links = _plan_links(declared, existing, prune)
    all_stores = {**existing.stores, **{row["store"]: row for row in stores}}
    in_service = {name for name, row in all_stores.items() if not row["retired"]}
    local = {*filter(existing.hosting.is_local, in_service)}
    sites = Sites(local, in_service - local)
    schema_changes, schemas = plan_schemas(declared.schemas, existing.entry, sites, prune=prune, nanos=place)
    today = at.replace(hour=0, minute=0, second=0, microsecond=0)
    changes, entry = _plan_organization(declared, existing, prune, today, specs_text(schemas))
    default_replicas = [
        name for name, row in all_stores.items() if not row["retired"] and (name in declared.stores or not declared.stores)
    ]
    folders, paths = _FolderPlanner(existing, at, place), [*existing.view.paths()]
    if reason := existing.hosting.skips_folders:
        folders.changes += (kept("folder", path, {}, reason) for path in declared.folders)
    else:
        folders.declare(declared, default_replicas, {name for name, row in all_stores.items() if row["retired"]}, prune)
        if prune and existing.hosting.hosts:
            folders.remove_replicas(existing.hosting.hosts.removed_stores)
    all_links = {**existing.links, **{(row["from_site"], row["to_site"]): row for row in links}}
    return Plan(
        org=existing.name,
        store=existing.view.store or None,
        changes=(
            *changes,
            *_plan_hosts(declared, existing, all_stores),
            *store_changes,
            *link_changes,
            *folders.changes,
            *schema_changes,
        ),
        rows={"organizations": entry, "stores": stores, "links": links, "edits": folders.rows},
        unlinked=unlinked(all_stores.values(), (pair for pair, row in all_links.items() if row["cost"] is not None)),
        paths=paths,
        left_out=declared.ignored_keys,
        has_implied_stores=declared.has_implied_stores,
    )


def validate_new(declared: OrganizationSpec, name: str, hosting: Hosting | None = None) -> None:
    """Raise the errors that `plan` would raise for a new organization, without needing a lake."""
    view = StoreView({}, next(iter(declared.stores), ""))
    empty = OrganizationState(name, entry=None, stores={}, links={}, view=view, needed=dict, converged_view=lambda: view)
    plan(declared, replace(empty, hosting=hosting or Hosting()), prune=False, at=datetime.now(UTC), place=0)


def unlinked(stores: Iterable[Row], links: Iterable[tuple[str, str]]) -> tuple[str, ...]:
    """Return the sites of active stores that have no link, if there is more than one site."""
    sites = {row["site"] for row in stores if not row["retired"]}
    return tuple(sorted(sites - {site for pair in links for site in pair})) if len(sites) > 1 else ()


# --- the directory ----------------------------------------------------------------------------------------------------


def _plan_organization(
    declared: OrganizationSpec, existing: OrganizationState, prune: bool, today: datetime, schemas: str | None
) -> tuple[list[Change], list[dict[str, Any]]]:
    """Plan the changes to the profile, start time, suspension state and options. The row also gets the `schemas`."""
    entry, overrides, is_valid = existing.entry, {}, False
    if entry is not None:
        with suppress(UsageError):  # an invalid policy is replaced
            overrides = differences(policy_of(entry), load_profile(entry["profile"], conf_folder()))
            is_valid = True
    defaults = load_profile(declared.profile or (entry or {}).get("profile") or existing.hosting.default_profile, conf_folder())
    policy = override(defaults, ({} if prune else overrides) | dict(expand_groups(declared.options)))
    options = differences(policy, defaults)
    settings = {
        "profile": policy.profile,
        "start": declared.start or (entry or {}).get("start") or today,
        "suspended": bool((entry or {}).get("suspended")) if declared.suspended is None else declared.suspended,
    }
    before = {name: entry[name] for name in settings} if entry else {}
    change = compared("organization", existing.name, _format_settings(before), _format_settings(settings), is_new=entry is None)
    changes = [with_defaults(change, [name for name in settings if getattr(declared, name) is not None])]
    declared_options = dict(expand_groups(declared.options))
    old_texts, new_texts = ({name: text_of(value) for name, value in each.items()} for each in (overrides, options))
    for name in (each for each in OPTIONS if each in overrides or each in options):
        if name in overrides and name in options and overrides[name] == options[name] and name not in declared_options:
            changes.append(kept("option", name, {"value": old_texts[name]}))
        else:
            old_values, new_values = ({"value": each[name]} if name in each else {} for each in (old_texts, new_texts))
            changes.append(compared("option", name, old_values, new_values, is_new=not old_values))
    row = {**(entry or {}), "org": existing.name, **settings, "options": differences_text(policy, defaults)}
    columns = existing.hosting.columns() | {"schemas": schemas}
    if is_valid and (before, overrides) == (settings, options) and columns.items() <= row.items():
        return changes, []
    return changes, [row | columns]


def _plan_hosts(declared: OrganizationSpec, existing: OrganizationState, stores: Mapping[str, Row]) -> Iterator[Change]:
    """Yield the changes to hosts, given the `stores` after the plan."""
    before, hosts = existing.hosting.before, existing.hosting.hosts
    after = hosts.lakes if hosts else {}
    for name in {**after, **before}:
        old_values, new_values = _format_host(name, before, existing.stores), _format_host(name, after, stores)
        note, was_retired, is_retired = existing.hosting.removal_notes.get(name), "retired" in old_values, "retired" in new_values
        if name not in after:
            yield Change(PlanAction.REMOVE, "host", name, old_values, says=note)
        elif name in before and was_retired != is_retired:
            change = compared(
                "host", name, old_values | {"retired": was_retired}, new_values | {"retired": is_retired}, is_new=False
            )
            yield replace(change, says=_RETIRING if is_retired else None)
        elif name not in declared.hosts:
            is_in_service = hosts is not None and name in hosts.stores.values() and not is_retired
            is_local = hosts is not None and name == hosts.local
            yield kept("host", name, old_values, "it is this lake" if is_local else _IN_SERVICE if is_in_service else note)
        elif is_retired and old_values == new_values and declared.has_implied_stores and name not in declared.retired_hosts:
            yield kept("host", name, old_values, "it is retired; to bring it back, set `retired = false`")
        else:
            yield compared("host", name, old_values, new_values, is_new=name not in before)


def _format_host(name: str, lakes: Mapping[str, str], stores: Mapping[str, Row]) -> dict[str, Any]:
    """Convert a host to configuration syntax. It is retired if it has stores, and all of them are."""
    if name not in lakes:
        return {}
    flags = [row["retired"] for row in stores.values() if row.get("host") == name]
    return {"lake": lakes[name], "retired": True} if flags and all(flags) else {"lake": lakes[name]}


def _plan_stores(
    declared: OrganizationSpec, existing: OrganizationState, prune: bool
) -> tuple[list[Change], list[dict[str, Any]]]:
    """Return the planned changes to stores, and the `stores` rows that make them.

    With `prune`, omitted settings return to their defaults, and undeclared stores are retired unless they are still needed.
    """
    changes, rows = [], []
    for name, settings in declared.stores.items():
        entry = existing.stores.get(name)
        defaults = {"site": DEFAULT_SITE, **STORE_DEFAULTS} if entry is None or prune else {}
        row = {**(entry or {}), **defaults, "retired": False, **settings, "org": existing.name, "store": name}
        old_values, new_values = (format_store(each) for each in (entry or {}, row))
        change = with_defaults(compared("store", name, old_values, new_values, is_new=entry is None), format_store(settings))
        retires = row["retired"] and entry is not None and not entry["retired"]
        changes.append(replace(change, says=existing.needed().get(name)) if retires else change)
        if old_values != new_values:
            rows.append(row)
    for name, entry in existing.stores.items():
        if name in declared.stores or entry["retired"]:
            continue
        if not prune or name in existing.needed():
            changes.append(kept("store", name, format_store(entry), existing.needed().get(name) if prune else None))
        else:
            changes.append(Change(PlanAction.REMOVE, "store", name, format_store(entry), {"retired": True}))
            rows.append({**entry, "retired": True})
    return changes, rows


def format_store(row: Row) -> dict[str, Any]:
    """Convert a store row to configuration syntax, omitting settings that use the policy default."""
    optional: dict[str, Any] = {
        name.removesuffix("_s"): format_property(name.removesuffix("_s"), str(row[name]))
        for name in ("interval_s", "size_limit", "schedule")
        if row.get(name) is not None
    }
    return {name: row[name] for name in ("site", "host", "version", "preferred", "retired") if row.get(name)} | optional


def _plan_links(
    declared: OrganizationSpec, existing: OrganizationState, prune: bool
) -> tuple[list[Change], list[dict[str, Any]]]:
    """Return the planned changes to links, and the `links` rows that make them. A row without cost and delay removes a link."""
    changes, rows = [], []
    for pair, settings in declared.links.items():
        entry = existing.links.get(pair, {})
        row = {**entry, "org": existing.name, "from_site": pair[0], "to_site": pair[1], **settings}
        old_values, new_values = (_format_link(each) for each in (entry, row))
        changes.append(compared("link", _link_name(pair), old_values, new_values, is_new=not entry))
        if old_values != new_values:
            rows.append(row)
    for pair, entry in existing.links.items():
        if pair not in declared.links and prune:
            changes.append(Change(PlanAction.REMOVE, "link", _link_name(pair), _format_link(entry)))
            rows.append({**entry, "cost": None, "delay_s": None})
        elif pair not in declared.links:
            changes.append(kept("link", _link_name(pair), _format_link(entry)))
    return changes, rows


def format_links(links: Mapping[tuple[str, ...], Row]) -> list[dict[str, Any]]:
    """Convert link rows to configuration syntax, with one entry for a link that is equal in both directions."""
    entries: list[dict[str, Any]] = []
    for pair, row in sorted(links.items()):
        is_symmetric = _format_link(links.get(pair[::-1], {})) == _format_link(row)
        if is_symmetric and pair < pair[::-1]:
            entries.append({"sites": list(pair), **_format_link(row)})
        elif not is_symmetric:
            entries.append({"from": pair[0], "to": pair[1], **_format_link(row)})
    return entries


def _format_link(row: Row) -> dict[str, Any]:
    return {"cost": row["cost"], "delay": format_property("delay", str(row["delay_s"]))} if row else {}


def _link_name(pair: tuple[str, str]) -> str:
    return " → ".join(pair)


# --- folders ----------------------------------------------------------------------------------------------------------


class _FolderPlanner:
    """The planner of the edits that make a store's hierarchy match the declared folders."""

    def __init__(self, existing: OrganizationState, at: datetime, first_place: int) -> None:
        """The planned edits get the time `at`, and consecutive values of the `place` column from `first_place`."""
        self.org, self.view, self.at, self.first_place = existing.name, existing.view, at, first_place
        self.refs_by_path, self.replicated = existing.view.paths(), existing.replicated
        self.converged_view = cache(existing.converged_view)
        self.converged_paths = cache(lambda: self.converged_view().paths())
        self.deleted: set[str] = set()
        self.changes: list[Change] = []
        self.rows: list[dict[str, Any]] = []

    def declare(self, declared: OrganizationSpec, default_replicas: Sequence[str], retired: Collection[str], prune: bool) -> None:
        """Plan folder creations, updates and, with `prune`, deletions.

        `default_replicas` applies to folders that declare none. No new replica is placed at a `retired` store. Raise RefusedError
        if a folder lists only retired stores, or if `_check_no_remote_change` fails.
        """
        known_paths = declared.folders if prune else {**self.refs_by_path, **declared.folders}
        for path, entry in declared.folders.items():
            expect_parent(path, known_paths)
            refs = self.refs_by_path.get(path, [])
            listed = {each for ref in refs for each in self.view.folders[ref].listed}
            replicas = [each for each in entry.replicas or () if each in listed or each not in retired]
            if skipped := [each for each in entry.replicas or () if each not in replicas]:
                reason = "a retired store cannot take new replicas"
                if not replicas:
                    raise RefusedError(
                        f"Folder {path!r} lists only retired stores as replicas: {', '.join(skipped)}. Add an active store."
                    )
                self.changes.append(kept("replica", path, {"replicas": skipped}, reason))
            if not refs:
                self._check_no_remote_change(path)
                self._create(path, replicas or tuple(default_replicas), entry.properties)
            else:
                target_replicas = replicas or (tuple(default_replicas) if prune else ())
                self._change(path, unique_folder(self.view, path, refs), target_replicas, entry.properties, prune)
        self._plan_undeclared(set(declared.folders), prune)

    def remove_replicas(self, stores: set[str]) -> None:
        """Take the stores of removed hosts off the remaining replica lists, such as those of `replicate`'s folders."""
        for path, refs in sorted(self.view.paths().items()):
            for ref in refs:
                if removed := sorted(stores.intersection(self.view.folders[ref].listed)):
                    self._edit(path, Action.SET_FOLDER, ref, replica_entries(removed, Listing.REMOVED))
                    self.changes.append(Change(PlanAction.REMOVE, "replica", path, {"replicas": removed}))

    def _check_no_remote_change(self, path: str) -> None:
        """Raise RefusedError if another store has given a folder this path and the change has not arrived yet.

        Creating the folder would duplicate it, and `prune` would delete a folder that was only renamed or moved.
        """
        for ref in self.converged_paths().get(path, ()):
            action = "renamed or moved" if ref in self.view.folders else "created"
            raise RefusedError(
                f"Folder {path!r} ({ref}) was {action} at another store, and the change has not reached {self.view.store}. "
                "Run more rounds, or use --store to select a store that has the change."
            )

    def _create(self, path: str, replicas: Sequence[str], properties: Mapping[str, str]) -> None:
        """Plan the creation of a folder, and record its `@EDIT_ID` so that subfolders can name it as their parent."""
        if not replicas:
            raise UsageError(f"Folder {path!r} has no replicas. List its replicas or declare a store.")
        parent_path, _, name = path.rpartition("/")
        parent = self.refs_by_path[parent_path][0] if parent_path else ROOT
        values = {NAME: name, PARENT: parent, **replica_entries(replicas, Listing.LISTED), **properties}
        self.refs_by_path[path] = [f"@{self._edit(path, Action.CREATE_FOLDER, None, values)}"]
        self.changes.append(Change(PlanAction.ADD, "folder", path, {}, _folder_settings(replicas, properties)))

    def _change(self, path: str, ref: str, replicas: Sequence[str], properties: Mapping[str, str], prune: bool) -> None:
        """Plan the update of a folder.

        Replicas are added and removed in separate edits, so that the folder always keeps a replica and its content (R142).
        """
        folder = self.view.folders[ref]
        listed, old_properties = set(folder.listed), dict(folder.properties)
        changed = {name: value for name, value in properties.items() if old_properties.get(name) != value}
        added, removed = [each for each in replicas if each not in listed], sorted(listed - set(replicas)) if replicas else []
        if added and folder.is_fallback:  # it would drop off the list as soon as another store is on it
            added += listed
        if changed or added:
            self._edit(path, Action.SET_FOLDER, ref, {**changed, **replica_entries(added, Listing.LISTED)})
        if removed and prune:
            self._edit(path, Action.SET_FOLDER, ref, replica_entries(removed, Listing.REMOVED))
        old_values, new_values = (
            _folder_settings(sorted(listed), old_properties),
            _folder_settings(sorted(folder.listed), folder.properties),
        )
        self.changes.append(compared("folder", path, old_values, new_values, is_new=False))
        if removed and not prune:
            self.changes.append(kept("replica", path, {"replicas": removed}))

    def _plan_undeclared(self, declared: set[str], prune: bool) -> None:
        """Keep or prune the folders that are not declared. Deleting a folder also deletes its descendants."""
        for path, refs in sorted(self.refs_by_path.items()):
            for ref in (each for each in refs if path not in declared and each not in self.replicated):
                folder = self.view.folders[ref]
                settings = format_folder(folder)
                if any(each in self.replicated and not self.view.folders[each].dead for each in self.view.descendants(ref)):
                    self.changes.append(kept("folder", path, settings, "it has replicated tables"))
                    continue
                if not prune:
                    self.changes.append(kept("folder", path, settings))
                    continue
                if self._has_unseen_descendants(ref):
                    reason = f"another store added a subfolder, and the change has not reached {self.view.store}"
                    self.changes.append(kept("folder", path, settings, reason))
                    continue
                if not folder.dead:
                    self._edit(path, Action.DELETE_FOLDER, ref, {})
                    self.deleted.add(ref)
                elif self.deleted.isdisjoint(self.converged_view().ancestors(ref)):
                    reason = f"another store moved the folder, and the change has not reached {self.view.store}"
                    self.changes.append(kept("folder", path, settings, reason))
                    continue
                self.changes.append(Change(PlanAction.REMOVE, "folder", path, settings))

    def _has_unseen_descendants(self, ref: str) -> bool:
        """Return whether a folder has undeleted descendants that the editing store has not received yet."""
        converged = self.converged_view()
        return any(
            not converged.folders[each].dead for each in converged.descendants(ref).keys() - self.view.descendants(ref).keys()
        )

    def _edit(self, path: str, action: Action, folder: str | None, values: Mapping[str, str]) -> str:
        edit, place = f"{action}:{uuid.uuid4().hex}", self.first_place + len(self.rows)
        row = edit_row(self.org, self.view.store, action, folder, edit, self.at, place) | {"properties": list(values.items())}
        self.view.add_edit(row, path)
        self.rows.append(row)
        return str(row["edit_id"])


def unique_folder(view: StoreView, path: str, refs: Sequence[str]) -> str:
    """Return the single folder with a path, or raise RefusedError if the store has several (R149)."""
    if len(refs) > 1:
        raise RefusedError(
            f"Path {path!r} matches {len(refs)} folders at {view.store}: {' and '.join(refs)}. Rename all but one first."
        )
    return refs[0]


def format_folder(folder: Folder, without: Collection[str] = ()) -> dict[str, Any]:
    """Convert a folder to configuration syntax, leaving the stores in `without` off its replica list."""
    return _folder_settings(sorted({*folder.listed}.difference(without)), folder.properties)


def format_properties(properties: Mapping[str, str]) -> dict[str, Any]:
    """Convert a folder's properties, other than its name, parent and replicas, to configuration syntax."""
    return {name: format_property(name, value) for name, value in sorted(properties.items())}


def _folder_settings(replicas: Sequence[str], properties: Mapping[str, str]) -> dict[str, Any]:
    """Convert a replica list and properties to configuration syntax."""
    return {"replicas": list(replicas)} | format_properties(properties)


# --- formats ----------------------------------------------------------------------------------------------------------


def as_strings(settings: Row) -> dict[str, str]:
    """Convert each value of a mapping in configuration syntax to a string."""
    return {name: ", ".join(value) if isinstance(value, list) else text_of(value) for name, value in settings.items()}


def _format_settings(settings: Row) -> dict[str, Any]:
    return {
        name: value.strftime("%Y-%m-%dT%H:%M:%SZ") if isinstance(value, datetime) else value
        for name, value in settings.items()
        if value is not None and value is not False
    }
