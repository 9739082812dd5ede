"""Formatting of folder IDs as the paths that each store sees."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterable
from functools import cached_property
from typing import Any

from pfspark.model import paths
from pfspark.model.constants import HIERARCHY, NAME, PARENT, ROOT
from pfspark.model.output_schemas import JsonRecord
from pfspark.query.lookup import Lookup
from pfspark.replication.state import ReplicationState
from pfspark.spark.data import limits
from pfspark.spark.data.matches import Contains, Match
from pfspark.spark.data.relation import Relation


class FolderNames:
    """The stores and folder paths of one organization.

    A hierarchy that fits the cache is read once. Otherwise folders are fetched on demand, so call `prefetch` for each page of
    results: every miss costs several Spark jobs.
    """

    def __init__(self, state: ReplicationState, org: str) -> None:
        """Copy `state`, so that later changes to it have no effect on this instance."""
        self._lookup, self._org = Lookup(state.copy()), org
        self._is_complete = False
        self._evict()

    def _evict(self) -> None:
        self._tree: dict[str, dict[str, dict[str, str]]] = defaultdict(dict)
        self._fetched = {ROOT, HIERARCHY}
        self._compared = {ROOT, HIERARCHY}
        self._ambiguous: set[tuple[str, str]] = set()

    @cached_property
    def _directory(self) -> list[dict[str, Any]]:
        return list(self._lookup.records("stores", org=self._org))

    @cached_property
    def stores(self) -> list[str]:
        """The sorted names of all stores."""
        return sorted(row["store"] for row in self._directory)

    @cached_property
    def active_stores(self) -> list[str]:
        """The sorted names of the stores that are not retired."""
        return sorted(row["store"] for row in self._directory if not row["retired"])

    def prefetch(self, folders: Iterable[str]) -> None:
        """Fetch folders and their ancestors together. This may evict folders that were fetched earlier."""
        if self._is_complete or (wanted := set(filter(None, folders))) <= self._fetched:
            return
        if sum(map(len, self._tree.values())) > limits.MAX_ROWS:
            self._evict()
        self._fetch(wanted)

    def ancestors(self, store: str, folder: str) -> list[str]:
        """Return a folder and its ancestors, as far as the store knows them."""
        self.prefetch([folder])
        tree = self._tree[store]
        return paths.ancestry(folder, tree, lambda each: tree[each].get(PARENT, ROOT))

    def path(self, store: str, folder: str) -> str:
        """Return the path of a folder at a store, or its ID if the store does not know it."""
        if not (chain := self.ancestors(store, folder)):
            return folder
        tree = self._tree[store]
        names = [tree[each].get(NAME, each) for each in chain]
        return paths.display_path(names, reaches_root=tree[chain[-1]].get(PARENT, ROOT) == ROOT)

    def json_fields(self, store: str, folder: str) -> JsonRecord:
        """Return the JSON key `folder` with the path, and `id` if several live folders have that path at the store."""
        path = self.path(store, folder)
        if folder in self._tree[store] and folder not in self._compared:
            self._find_ambiguous(self._fetched - self._compared)
        return {"folder": path, "id": folder} if (store, path) in self._ambiguous else {"folder": path}

    @property
    def _properties(self) -> Relation:
        columns = "store", "folder", "property", "value"
        return self._lookup.memoized("properties", lambda: self._lookup.where("folder_properties", *columns, org=self._org))

    def _fetch(self, folders: set[str]) -> None:
        """Load these folders and their ancestors level by level, or the whole hierarchy if it is cached on the driver."""
        if self._properties.rows is not None:
            self._load()
            self._is_complete = True
            return
        while folders := folders - self._fetched:
            parents = self._load(folder=folders)
            self._fetched |= folders
            folders = parents

    def _load(self, **matches: Match) -> set[str]:
        """Load the matching folders and return their parents."""
        parents = set()
        for row in self._lookup.records(self._properties, **matches):
            self._fetched.add(row["folder"])
            properties = self._tree[row["store"]].setdefault(row["folder"], {})
            if row["property"] in (NAME, PARENT):
                properties[row["property"]] = row["value"]
            if row["property"] == PARENT:
                parents.add(row["value"])
        return parents

    def _find_ambiguous(self, folders: set[str]) -> None:
        """Record which paths of these folders belong to several live folders at a store, so that `json_fields` adds the ID."""
        candidates = folders
        if not self._is_complete:
            # Equal paths end in the same name, unless a name contains a slash.
            trees = self._tree.values()
            names = {tree[each].get(NAME, each).rpartition("/")[2] for tree in trees for each in folders & tree.keys()}
            matches: tuple[Match, ...] = names, Contains("/")
            similar = (self._lookup.values(self._properties, "folder", property=NAME, value=match) for match in matches)
            candidates = folders.union(names, *similar)
            self._fetch(candidates)
        rows = self._lookup.records("replica_lists", "store", "folder", org=self._org, folder=candidates)
        live = {(row["store"], row["folder"]) for row in rows}
        counts = Counter((store, self.path(store, folder)) for store, folder in live)
        self._ambiguous |= {key for key, count in counts.items() if count > 1}
        self._compared |= folders
