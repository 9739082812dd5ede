"""Resolution of folder references: a path at a store, an ID, or `@` and the edit that creates the folder."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence
from functools import partial

import pyarrow.compute as pc
from pyspark.sql import functions as F

from pfspark import cntext
from pfspark.errors import RefusedError, UsageError
from pfspark.model.constants import HIERARCHY, NAME
from pfspark.model.paths import slash_path
from pfspark.model.units import unknown_name
from pfspark.query.folders.related_folders import PATH_TABLES, RelatedFolders
from pfspark.query.folders.store_view import HierarchyRows, StoreView
from pfspark.query.lookup import Lookup
from pfspark.replication.state import ReplicationState
from pfspark.spark.data.relation import Relation

Source = ReplicationState | Lookup
"""A state, or a `Lookup` of it, which shares intermediate results between calls."""


def stores_of(state: Source, org: str) -> list[str]:
    """Return the sorted names of the stores that are not retired."""
    return sorted(row["store"] for row in Lookup.of(state).records("stores", "store", "retired", org=org) if not row["retired"])


def all_paths(state: Source, org: str, store: str) -> dict[str, list[str]]:
    """Return all current and pending folders of a store by path (R149). This reads the store's whole hierarchy."""
    return _paths(RelatedFolders(Lookup.of(state), org, store).whole(PATH_TABLES), store)


def paths_of(state: Source, org: str, store: str, folders: Sequence[str]) -> dict[str, list[str]]:
    """Return the part of `all_paths` that has these folders and their ancestors."""
    return _paths(RelatedFolders(Lookup.of(state), org, store).of_folders(folders, PATH_TABLES), store)


def similar_paths(state: Source, org: str, store: str, folder: str) -> dict[str, list[str]]:
    """Return a bounded part of `all_paths` from which to suggest a correction for `folder`."""
    return _paths(RelatedFolders(Lookup.of(state), org, store).near_path(normalize(folder)), store)


def _paths(hierarchy: HierarchyRows, store: str) -> dict[str, list[str]]:
    """Index folder IDs by path. A folder's path after a pending rename or move is included unless it is in use now."""
    current = StoreView({name: hierarchy[name] for name in PATH_TABLES}, store)
    by_path = {path: sorted(folders, key=id_sort_key) for path, folders in current.paths().items()}
    if hierarchy["edits"].num_rows:
        for path, folders in StoreView(hierarchy, store).paths().items():
            by_path.setdefault(path, folders)
    return by_path


def resolve_folder(state: Source, org: str, store: str, folder: str) -> str | None:
    """Resolve a folder reference at a store. Return None for an unknown path or the hierarchy.

    An ID or `@edit` is returned unchanged. A folder whose name looks like an ID or the hierarchy needs a leading slash.

    Raises:
        RefusedError: If the path matches several folders at the store.
    """
    if folder == HIERARCHY:
        return None
    if folder.startswith("@") or cntext.is_number(folder):
        return folder
    matches = folders_at_path(state, org, store, folder)
    if len(matches) > 1:
        raise RefusedError(
            f"Path {folder!r} matches {len(matches)} folders at {store}. Specify one by ID: {' or '.join(matches)}."
        )
    return matches[0] if matches else None


def folders_at_path(state: Source, org: str, store: str, folder: str) -> Sequence[str]:
    """Return the IDs of the folders with this path at a store, possibly several. Only related folders are read."""
    path = "/" + slash_path(folder).strip("/")
    return _paths(RelatedFolders(Lookup.of(state), org, store).of_path(path), store).get(path, ())


def resolve_folders(state: Source, org: str, store: str | None, folder: str) -> set[str]:
    """Return the folders that a path or ID refers to at a store, or at any store if `store` is None.

    Raises:
        UsageError: If there is no such folder.
    """
    state = Lookup.of(state)
    viewers = [store] if store is not None else stores_of(state, org)
    matches = {each for viewer in viewers if (each := resolve_folder(state, org, viewer, folder)) is not None}
    if not matches or not any(map(partial(_exists, state, org), matches)):
        paths = sorted({path for viewer in viewers for path in similar_paths(state, org, viewer, folder)})
        raise unknown_folder(state, [org], folder, paths, "" if store is None else f" at {store}")
    return matches


def unknown_folder(state: Source, orgs: Sequence[str], folder: str, known: Sequence[str], where: str = "") -> UsageError:
    """Build the error for an unknown folder, with the nearest known path.

    It also lists the folders that once had this name: their current paths, or the IDs by which deleted ones can be queried.
    """
    hints = [each for org in orgs for each in _former_name_hints(Lookup.of(state), org, folder)]
    return unknown_name(
        "folder", slash_path(folder), known, where + "".join(f". A folder with this name {each}" for each in hints)
    )


def _ever_named(lookup: Lookup, org: str, name: str) -> set[str]:
    """Return the IDs of the folders that have ever had this name, under any parent."""
    changes = lookup.where("changes", "object", "properties", org=org, folder=HIERARCHY)
    if changes.rows is None:
        properties = Relation.lazy(changes.frame(lookup.evaluator.spark).select("object", F.inline("properties")))
        return lookup.values(properties, "object", name=NAME, value=name)
    lists = changes.rows["properties"].combine_chunks()
    entries = pc.list_flatten(lists)
    matches = pc.and_(pc.equal(entries.field("name"), NAME), pc.equal(entries.field("value"), name))
    return set(changes.rows["object"].take(pc.list_parent_indices(lists).filter(matches)).to_pylist())


def _former_name_hints(lookup: Lookup, org: str, folder: str) -> list[str]:
    """Describe what became of each folder that was once named like the last segment of the path `folder`."""
    matches = _ever_named(lookup, org, slash_path(folder).strip("/").rpartition("/")[2])
    paths_by_id: dict[str, set[str]] = defaultdict(set)
    for store in stores_of(lookup, org) if matches else ():
        for path, ids in _paths(RelatedFolders(lookup, org, store).of_folders(matches, PATH_TABLES), store).items():
            for each in ids:
                paths_by_id[each].add(path)

    def describe(each: str) -> str:
        if each not in paths_by_id:
            return f"was deleted and can be queried by its ID, {each}"
        if normalize(folder) in paths_by_id[each]:
            return "exists at other stores"
        return f"is now at {' or '.join(sorted(paths_by_id[each]))}"

    return [describe(each) for each in sorted(matches, key=id_sort_key)]


def resolve_query_folders(state: Source, org: str, store: str | None, folder: str) -> set[str]:
    """Resolve the folder filter of a query. Unlike `resolve_folders`, this accepts the hierarchy."""
    return {HIERARCHY} if folder == HIERARCHY else resolve_folders(state, org, store, folder)


def _exists(state: Source, org: str, folder: str) -> bool:
    """Return whether a folder with this ID is in any store's hierarchy or has a pending creation."""
    name, value, column = ("edits", folder[1:], "edit_id") if folder.startswith("@") else ("folder_properties", folder, "folder")
    return Lookup.of(state).exists(name, org=org, **{column: value})


def normalize(folder: str) -> str:
    """Normalize a reference to its form in JSON records. Paths get one leading slash and no trailing one."""
    folder = slash_path(folder)
    return folder if folder == HIERARCHY or folder.startswith("@") or cntext.is_number(folder) else "/" + folder.strip("/")


def id_sort_key(item: str) -> tuple[tuple[bytes, int], int]:
    """Return the sort key of an item or folder ID: its origin label, then its number."""
    label, _, number = item.rpartition(":")
    return cntext.label_key(label), int(number)
