"""The operations of the `Lake` API that `replicate` uses: a store, and the folders of a schema's tables."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Mapping, Sequence
from datetime import timedelta
from functools import cache, partial

from pfspark.config.files.properties import encode_properties
from pfspark.config.schema_specs import SchemaSpec, name_of_folder, specs_of, specs_text
from pfspark.errors import UsageError
from pfspark.lake.context import LakeContext
from pfspark.lake.editing.folder_batch import FolderBatch
from pfspark.lake.editing.sync_store import LakeAccess, LakeStore
from pfspark.lake.importing.mail_history import stable_names
from pfspark.lake.submission.bulk import writable_org
from pfspark.model.constants import ERASE_WITHIN, HIERARCHY, MAX_TIME, NAME, OF_REPLICATE, PARENT, ROOT, Action, Listing
from pfspark.model.paths import escape_name, unescape_name
from pfspark.query.folders import folder_refs
from pfspark.query.folders.related_folders import RelatedFolders
from pfspark.query.folders.store_view import StoreView, replica_entries
from pfspark.query.lookup import Lookup
from pfspark.sync.store import SchemaFolders, Site, TableFolder
from pfspark.sync.table.change_sets.listing import creator_of, open_folders, shortest_erasure_limit


def open_site(context: LakeContext, org: str | None, store: str | None, folder: str) -> Site:
    """Return a store that accepts edits, by default the lake's only one, with the path of a schema's folder.

    Raises:
        UsageError: If the store is unknown or must be named, or the folder is not a path.
        RefusedError: If the store is retired or belongs to another host.
    """
    path = folder_refs.normalize(folder)
    if not path.startswith("/") or path == "/":
        raise UsageError(f"Invalid folder {folder!r}. Specify a path that is the same at all sites, such as /sales.")
    with context.pinned():
        if store is None:
            store = _only_store(context, context.resolve_org(org))
        return _LakeSite(context, writable_org(context, org, store), store, path, path)


def _only_store(context: LakeContext, org: str) -> str:
    hosts, active = context.hosts(org), folder_refs.stores_of(context.current(), org)
    local = [each for each in active if hosts is None or each in hosts.stores_of(hosts.local)]
    if len(local) != 1:
        found = f"the stores {', '.join(local)}. Name one with --store" if local else "no store. Add one with `pfspark store add`"
        raise UsageError(f"This lake has {found}.")
    return local[0]


def _limits_property(store: str) -> str:
    """Return the name of the property in which a schema's folder has the limits of a store."""
    return f"{OF_REPLICATE}:{store}"


class _LakeSite(LakeAccess):
    def at(self, path: str) -> Site:
        return _LakeSite(self._context, self.org, self.name, path, path)

    def read_folders(self) -> SchemaFolders:
        with self._context.pinned():
            lookup = self.current()
            view, by_name = self._subfolders(lookup)
            chosen = {name: self._oldest_first(lookup, ids) for name, ids in by_name.items()}
            paths = {ids[0]: f"{self.root_path}/{view.folders[ids[0]].name}" for ids in chosen.values()}
            root_names = stable_names(self._context, self.org, [*paths]) if paths else {}
        replicated = {each: path for each, path in paths.items() if view.folders[each].is_open}
        opened = {each.id: each for each in open_folders(lookup, self.org, view, replicated)}
        is_rolled_back = cache(partial(self.runner.is_rolled_back, self.org))  # the peers are read once for all tables
        tables = {
            name: TableFolder(
                LakeStore(self._context, self.org, self.name, first, paths[first], root_names[first], is_rolled_back),
                opened.get(first),
                creator_of(first, self.name),
                frozenset(view.folders[first].listed),
                {each: creator_of(each, self.name) for each in later if len(view.descendants(each)) == 1},
            )
            for name, (first, *later) in chosen.items()
        }
        roots = {each: folder.of_replicate for each, folder in view.folders.items() if view.path(each) == self.root_path}
        limits = {
            store: sorted(each[name] for each in roots.values() if name in each)
            for store, name in ((store, _limits_property(store)) for store in folder_refs.stores_of(lookup, self.org))
        }
        return SchemaFolders(tables, limits, exists=bool(roots), erase_within=shortest_erasure_limit(view, roots))

    def former_folders(self) -> dict[str, str]:
        with self._context.pinned():
            view = StoreView(RelatedFolders(self.current(), self.org, self.name).of_path(self.root_path), self.name)
            roots = [ROOT]
            for name in self.root_path.split("/")[1:]:  # the schema's folder may be deleted too
                roots = [each for parent in roots for each in view.named(parent, name)]
            view = StoreView(RelatedFolders(self.current(), self.org, self.name).of_subtrees(roots) if roots else {}, self.name)
        closed = {each: folder for each, folder in view.folders.items() if view.path(each) is None or not folder.is_open}
        return {each: unescape_name(folder.name).lower() for each, folder in closed.items() if folder.parent in roots}

    def limits_of_other_folders(self) -> dict[str, str]:
        with self._context.pinned():
            lookup, of_store = self.current(), {"org": self.org, "store": self.name}
            folders = lookup.values("folder_properties", "folder", **of_store, property=_limits_property(self.name))
            view = StoreView(RelatedFolders(lookup, self.org, self.name).of_folders([*folders]) if folders else {}, self.name)
        paths = {each: path for each in folders if (path := view.path(each)) not in (None, self.root_path)}
        return {str(path): view.folders[each].of_replicate[_limits_property(self.name)] for each, path in paths.items()}

    def set_limits(self, limits: str) -> bool:
        with self._context.pinned():
            roots = folder_refs.folders_at_path(self.current(), self.org, self.name, self.root_path)
        if not roots:
            return False
        batch = FolderBatch(self._context, self.org, self.name, roots)
        for root in (each for each in roots if batch.view.folders[each].of_replicate.get(_limits_property(self.name)) != limits):
            batch.add(Action.SET_FOLDER, root, {_limits_property(self.name): limits})
        batch.submit()
        return bool(batch.rows)

    def _subfolders(self, lookup: Lookup) -> tuple[StoreView, dict[str, list[str]]]:
        """Return the subfolders of all folders that have the schema's path, by the names of their tables."""
        roots = folder_refs.folders_at_path(lookup, self.org, self.name, self.root_path)
        view = StoreView(RelatedFolders(lookup, self.org, self.name).of_subtrees(roots) if roots else {}, self.name)
        by_name = defaultdict[str, list[str]](list)
        for each, folder in view.folders.items():
            if folder.parent in roots and not folder.dead:
                by_name[unescape_name(folder.name).lower()].append(each)
        return view, by_name

    def _oldest_first(self, lookup: Lookup, folders: Sequence[str]) -> list[str]:
        """Order folders by the times of their creation, on which all sites agree."""
        if len(folders) == 1:
            return [*folders]
        created = lookup.history(
            "changes", "object", "made_at", org=self.org, folder=HIERARCHY, action=Action.CREATE_FOLDER, object=folders
        )
        times = {row["object"]: row["made_at"] for row in lookup.records(created)}
        return sorted(folders, key=lambda each: (times.get(each, MAX_TIME), each))

    def declare_schema(self, spec: SchemaSpec) -> None:
        entry = self._context.organization_entry(self.org)
        specs, name = specs_of(entry), name_of_folder(self.root_path)
        if name not in specs or specs[name].revision < spec.revision:
            self._context.write_directory("organizations", {**entry, "schemas": specs_text(specs | {name: spec})})

    def create_folder(self) -> None:
        batch = FolderBatch(self._context, self.org, self.name)
        self._root_in(batch)
        batch.submit()

    def may_be_first(self) -> bool:
        hosts = self._context.hosts(self.org)
        return hosts is not None and not (hosts.rejoined or self.runner.has_peer_with_folders(self.org))

    def add_folders(self, replicas: Mapping[str, Collection[str]], unreplicated: Collection[str]) -> None:
        batch = FolderBatch(self._context, self.org, self.name)
        parent = self._root_in(batch) if replicas else ROOT
        for name, stores in replicas.items():
            batch.add(Action.CREATE_FOLDER, None, _new_folder(escape_name(name), parent, stores))
        for folder in unreplicated:
            batch.add(Action.SET_FOLDER, folder, replica_entries([self.name], Listing.LISTED))
        batch.submit()

    def remove_replicas(self, stores: Mapping[str, Collection[str]]) -> None:
        batch = FolderBatch(self._context, self.org, self.name, [*stores])
        for folder, removed in stores.items():
            batch.add(Action.SET_FOLDER, folder, replica_entries(removed, Listing.REMOVED))
        batch.submit()

    def _root_in(self, batch: FolderBatch) -> str:
        """Return the oldest folder that has the schema's path. If there is none, add its creation to a batch."""
        parent = ROOT
        for name in self.root_path.split("/")[1:]:
            if existing := batch.view.live_named(parent, name):
                parent = self._oldest_first(self.current(), existing)[0]
            else:
                everywhere = folder_refs.stores_of(self.current(), self.org)
                parent = "@" + batch.add(Action.CREATE_FOLDER, None, _new_folder(name, parent, everywhere))
        return parent

    def set_erase_within(self, limit: timedelta | None) -> bool:
        batch, wanted = FolderBatch(self._context, self.org, self.name), encode_properties({ERASE_WITHIN: limit})
        roots = batch.view.paths().get(self.root_path) or [self._root_in(batch)]
        for root in roots:
            if batch.view.folders[root].properties.get(ERASE_WITHIN) != wanted[ERASE_WITHIN]:
                batch.add(Action.SET_FOLDER, root, wanted)
        batch.submit()
        return bool(batch.rows)

    def delete_folders(self, folders: Collection[str]) -> None:
        batch = FolderBatch(self._context, self.org, self.name, [*folders])
        for folder in folders:
            batch.add(Action.DELETE_FOLDER, folder, {})
        batch.submit()


def _new_folder(name: str, parent: str, replicas: Collection[str]) -> dict[str, str]:
    """Return the properties of a new folder, including the one that keeps `apply` from pruning it."""
    return {NAME: name, PARENT: parent, **replica_entries(sorted(replicas), Listing.LISTED), OF_REPLICATE: "true"}
