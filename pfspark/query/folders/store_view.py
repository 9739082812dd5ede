"""A store's view of its folders after its pending edits, and the validation of a new edit against that view.

During a round, `rules.folder_edits`, `rules.placement` and `rules.item_edits` validate every edit and record the outcome in
`receipts`. This module predicts that outcome without Spark, so that an invalid edit is rejected on submission and `apply` can
plan a series of edits. `tests/query/test_folder_validation.py` compares the two.

Duplicate paths and cycles are rejected only on submission. The rules accept them, because concurrent edits at two stores can
produce both.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any

import pyarrow as pa

from pfspark.documents.privacy import Privacy
from pfspark.errors import RefusedError
from pfspark.model import paths
from pfspark.model.constants import (
    HIERARCHY_ACTIONS,
    MAX_FOLDER_DEPTH,
    NAME,
    OF_REPLICATE,
    PARENT,
    PARENT_UMASK,
    REMOVED,
    REPLICA_PREFIX,
    ROOT,
    UMASK,
    WHOLE_OBJECT,
    Action,
    Listing,
    ReplicaStatus,
)
from pfspark.query import pending
from pfspark.query.lookup import Lookup
from pfspark.rules.hierarchy import merged_views

Row = Mapping[str, Any]
HierarchyRows = Mapping[str, pa.Table]
"""Rows of `edits` and of `related_folders.ALL_TABLES` for some folders of one store; see `RelatedFolders`."""
ALL_STORES = "all"
"""The store name of a view that merges all stores."""


@dataclass
class Folder:
    """A folder as a store sees it after its pending edits."""

    name: str
    parent: str
    dead: bool = False
    listed: set[str] = field(default_factory=set)
    is_open: bool = False
    """Whether the store accepts content: its replica is active, or a pending edit will activate it."""
    properties: dict[str, str] = field(default_factory=dict)
    """The properties other than name, parent and replica list."""
    is_fallback: bool = False
    """Whether concurrent removals emptied the replica list, so that `listed` has only the store that `hierarchy.lists` keeps."""
    is_removed: bool = False
    """Whether a sync has marked it as removed."""
    of_replicate: dict[str, str] = field(default_factory=dict)
    """The properties that `replicate` has given it for its own use."""
    privacy: Privacy = field(default_factory=Privacy)
    """Whom its directory keeps out at some site."""

    def listed_after(self, properties: Mapping[str, str]) -> set[str]:
        """Return the stores that are listed after an edit. A fallback does not stay listed beside another store."""
        listed = (set() if self.is_fallback else self.listed) | stores_with_listing(properties, Listing.LISTED)
        return listed - stores_with_listing(properties, Listing.REMOVED)


class StoreView:
    """A store's folders by ID, with its pending edits applied. A folder pending creation has the ID `@<edit_id>`."""

    def __init__(self, hierarchy: HierarchyRows, store: str) -> None:
        """Build the view. Tables that `hierarchy` omits are treated as empty."""
        self.store = store

        def rows_of(table: str, *columns: str) -> Iterable[tuple[Any, ...]]:
            """Return some columns of a table as tuples. Converting the unneeded times and nested values too would be slow."""
            rows = hierarchy.get(table)
            return zip(*(rows[name].to_pylist() for name in columns), strict=True) if rows else ()

        properties: dict[str, dict[str, str]] = {}
        for each, name, value in rows_of("folder_properties", "folder", "property", "value"):
            properties.setdefault(each, {})[name] = value
        self.folders = {
            each: Folder(
                properties[each].get(NAME, each),
                properties[each].get(PARENT, ROOT),
                is_dead,
                properties=properties_of(properties[each]),
                is_removed=properties[each].get(REMOVED) == "true",
                of_replicate=_of_replicate(properties[each]),
                privacy=Privacy.of(properties[each]),
            )
            for each, is_dead in rows_of("hierarchy", "folder", "dead")
        }
        self._children: dict[str, dict[str, dict[str, Folder]]] = {}
        """The subfolders of each folder, by name and ID."""
        for each, folder in self.folders.items():
            self._put(each, folder)
        for each, peer, listing in rows_of("replica_lists", "folder", "peer", "listing"):
            if listing == Listing.LISTED and each in self.folders:
                self.folders[each].listed.add(peer)
                self.folders[each].is_fallback |= properties[each].get(REPLICA_PREFIX + peer) not in (None, Listing.LISTED)
        for each, status in rows_of("replicas", "folder", "standing"):
            if status == ReplicaStatus.ACTIVE and each in self.folders:
                self.folders[each].is_open = True
        edits = hierarchy["edits"].to_pylist() if "edits" in hierarchy else []
        dated = (row for row in edits if row["at"] is not None)  # an undated edit will be refused
        for row in sorted(dated, key=lambda row: (row["at"], row["place"] or 0, row["edit_id"])):
            if row["action"] in HIERARCHY_ACTIONS:
                self._apply_pending(row)

    def _apply_pending(self, row: Row) -> None:
        """Apply a pending edit, unless the round will refuse it, for example after a backdated deletion of its new parent."""
        with suppress(RefusedError):
            if self.store != ALL_STORES:  # an edit is judged by its own store's hierarchy, not by the merged one
                self._check(row, "", is_new=False)
            self.apply_edit(row)

    def paths(self) -> dict[str, list[str]]:
        """Return the IDs of the live folders by path, sorted if several share a path (R149).

        A folder that cannot reach the root is shown directly below it, as in JSON records.
        """
        by_path: dict[str, list[str]] = {}
        for each in sorted(self.folders):
            if (path := self.path(each)) is not None:
                by_path.setdefault(path, []).append(each)
        return by_path

    def path(self, folder: str) -> str | None:
        """Return the path of a folder, or None if it is unknown or deleted."""
        chain = [self.folders[each] for each in self.ancestors(folder)]
        if not chain or any(each.dead for each in chain):
            return None
        return paths.display_path([each.name for each in chain], reaches_root=chain[-1].parent == ROOT)

    def ancestors(self, folder: str) -> list[str]:
        """Return a folder and its ancestors, as far as the store knows them; see `paths.ancestry`."""
        return paths.ancestry(folder, self.folders, lambda each: self.folders[each].parent)

    def descendants(self, folder: str) -> dict[str, int]:
        """Return a folder and its descendants, each with its depth below the folder."""
        depths, stack = {folder: 0}, [folder]
        while stack:
            parent = stack.pop()
            children = {each for named in self._children.get(parent, {}).values() for each in named if each not in depths}
            depths |= dict.fromkeys(children, depths[parent] + 1)
            stack += children
        return depths

    def named(self, parent: str, name: str) -> Mapping[str, Folder]:
        """Return the subfolders of `parent` that have this name, including deleted ones, by ID."""
        return self._children.get(parent, {}).get(name, {})

    def live_named(self, parent: str, name: str) -> list[str]:
        """Return the IDs of the undeleted subfolders of `parent` that have this name."""
        return [each for each, folder in self.named(parent, name).items() if not folder.dead]

    def _put(self, folder: str, entry: Folder) -> None:
        self._children.setdefault(entry.parent, {}).setdefault(entry.name, {})[folder] = entry

    def validate(self, row: Row, label: str, referral_hint: Callable[[], str] = lambda: "") -> None:
        """Raise RefusedError if a new edit is invalid in this view.

        `label` is the folder as the caller specified it. `referral_hint` returns the end of the message for an item edit at a
        store without a replica.
        """
        self._check(row, label, is_new=True)
        if row["action"] not in HIERARCHY_ACTIONS and row["folder"] and not self.folders[row["folder"]].is_open:
            raise RefusedError(f"{self.store} has no replica of {label}{referral_hint()}")

    def _check(self, row: Row, label: str, *, is_new: bool) -> None:
        """Raise RefusedError if the rules would refuse an edit, or if a new edit would create a cycle or a duplicate path."""
        action, properties = row["action"], dict(row["properties"] or ())
        folder = self.folders.get(row["folder"]) if row["folder"] else None
        if row["folder"]:
            if folder is None:
                raise RefusedError(
                    f"Unknown folder {label} at {self.store}. Check the path, or wait for the hierarchy to replicate."
                )
            if folder.dead:
                raise RefusedError(f"Folder {label} is deleted at {self.store}. Run `pfspark folder recover` to recover a copy.")
        if action not in HIERARCHY_ACTIONS:
            return
        self._check_removal(label, folder, properties)
        if action == Action.CREATE_FOLDER or NAME in properties or PARENT in properties:
            self._check_location(row["folder"], folder, properties, is_new=is_new)

    def _check_removal(self, label: str, folder: Folder | None, properties: Mapping[str, str]) -> None:
        """Raise RefusedError if an edit removes only unlisted replicas, or would leave the replica list empty."""
        if not (removed := stores_with_listing(properties, Listing.REMOVED)):
            return
        if folder is None or not folder.listed & removed:
            names = ", ".join(sorted(folder.listed if folder else ())) or "no stores"
            raise RefusedError(
                f"{', '.join(sorted(removed))} is not on the replica list of {label}. The list at {self.store} contains {names}."
            )
        if not folder.listed_after(properties):
            raise RefusedError(
                f"{', '.join(sorted(removed))} has the last replica of {label}. Add another replica before removing it."
            )

    def _check_location(self, ref: str | None, folder: Folder | None, properties: Mapping[str, str], *, is_new: bool) -> None:
        """Raise RefusedError if an edit puts a folder under a deleted or unknown parent, or makes the hierarchy too deep.

        `is_new` means that the edit is being submitted. Only then are cycles and duplicate names refused too.
        """
        name = properties.get(NAME, folder.name if folder else "")
        parent = properties.get(PARENT, folder.parent if folder else ROOT)
        # A rename is valid even if the parent has not arrived, or if merging left the folder too deep or on a cycle.
        is_placed = folder is None or PARENT in properties
        ancestors = self.ancestors(parent) if is_placed else []
        if is_placed and parent != ROOT and (parent not in self.folders or any(self.folders[each].dead for each in ancestors)):
            raise RefusedError(f"The parent folder is deleted or unknown at {self.store}. Choose another parent.")
        if is_new and ref in ancestors:
            raise RefusedError(f"Cannot move folder {name!r} into itself or one of its subfolders. Choose another parent.")
        siblings = [each for each in self.live_named(parent, name) if each != ref]
        if is_new and siblings:
            raise RefusedError(
                f"Folder {name!r} already exists in this location at {self.store} ({siblings[0]}). Choose another name."
            )
        subtree = self.descendants(ref) if ref and is_placed else {}
        depth = len(ancestors) + 1 + max((levels for each, levels in subtree.items() if not self.folders[each].dead), default=0)
        if depth > MAX_FOLDER_DEPTH:
            raise RefusedError(
                f"Folder {name!r} would make the hierarchy {depth} levels deep, but the limit is {MAX_FOLDER_DEPTH}. "
                "Choose a parent closer to the root."
            )

    def add_edit(self, row: Row, label: str) -> None:
        """Validate a new hierarchy edit and apply it to the view."""
        self.validate(row, label)
        self.apply_edit(row)

    def apply_edit(self, row: Row) -> None:
        """Apply a hierarchy edit to the view."""
        properties, target = dict(row["properties"] or ()), row["folder"]
        if row["action"] == Action.CREATE_FOLDER:
            target = f"@{row['edit_id']}"
            if target in self.folders:  # a duplicate edit: the first one wins
                return
            self.folders[target] = Folder(properties.get(NAME, target), properties.get(PARENT, ROOT))
            self._put(target, self.folders[target])
        elif target not in self.folders:
            return
        if row["action"] == Action.DELETE_FOLDER:
            for each in self.descendants(target):
                self.folders[each].dead = True
            return
        folder = self.folders[target]
        del self._children[folder.parent][folder.name][target]
        folder.name, folder.parent = properties.get(NAME, folder.name), properties.get(PARENT, folder.parent)
        self._put(target, folder)
        folder.properties |= properties_of(properties)
        folder.of_replicate |= _of_replicate(properties)
        folder.is_removed = properties[REMOVED] == "true" if REMOVED in properties else folder.is_removed
        folder.privacy = Privacy.of({**folder.privacy.properties(), **properties})
        if listed := folder.listed_after(properties):
            folder.listed, folder.is_fallback = listed, False
        folder.is_open = self.store in folder.listed


def converged_view(lookup: Lookup, org: str, stores: Sequence[str]) -> StoreView:
    """Predict the names and parents after these stores have exchanged their changes and ingested their pending edits.

    Spark is needed only where the stores disagree.
    """
    folder_properties = lookup.where("folder_properties", org=org, store=stores)
    values: dict[tuple[str, str], str] = {}
    disputed = set()
    for row in lookup.records(folder_properties, "folder", "property", "value", property=(NAME, PARENT)):
        if values.setdefault((row["folder"], row["property"]), row["value"]) != row["value"]:
            disputed.add(row["folder"])
    merged = lookup.evaluator.run(merged_views(lookup.where(folder_properties, folder=disputed).node))
    values |= {(row["folder"], row["property"]): row["value"] for row in lookup.records(merged, property=(NAME, PARENT))}
    dead = defaultdict[str, bool](bool)
    for row in lookup.records("hierarchy", "folder", "dead", org=org, store=stores):
        dead[row["folder"]] |= bool(row["dead"])
    hierarchy = {
        "folder_properties": pa.table(
            {"folder": [key[0] for key in values], "property": [key[1] for key in values], "value": [*values.values()]}
        ),
        "hierarchy": pa.table({"folder": [*dead], "dead": [*dead.values()]}),
        "edits": lookup.table(pending.hierarchy_edits(lookup, org), store=stores),
    }
    return StoreView(hierarchy, ALL_STORES)


def replica_entries(stores: Iterable[str], listing: Listing) -> dict[str, str]:
    """Return the properties of an edit that sets the replica list entries of some stores to `listing`."""
    return {f"{REPLICA_PREFIX}{store}": str(listing) for store in stores}


def stores_with_listing(properties: Mapping[str, str], listing: Listing) -> set[str]:
    """Return the stores whose replica list entry is set to `listing` in an edit's properties."""
    return {
        name.removeprefix(REPLICA_PREFIX)
        for name, value in properties.items()
        if name.startswith(REPLICA_PREFIX) and value == listing
    }


def properties_of(properties: Mapping[str, str]) -> dict[str, str]:
    """Return a folder's properties without its name, parent, replica list, and the bookkeeping of merges and syncs."""
    return {
        name: value
        for name, value in properties.items()
        if name not in (NAME, PARENT, REMOVED, UMASK, PARENT_UMASK)
        and not name.startswith((REPLICA_PREFIX, WHOLE_OBJECT, OF_REPLICATE))
    }


def _of_replicate(properties: Mapping[str, str]) -> dict[str, str]:
    return {name: value for name, value in properties.items() if name.startswith(OF_REPLICATE)}
