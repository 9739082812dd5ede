"""Selection of the few folders that decide what a path refers to or whether an edit is valid.

Names and parents are followed both before and after the pending edits, so a `StoreView` of the selection gives the same answer
as a `StoreView` of the whole hierarchy. The exception is a pending move that the round will refuse because of a subfolder's
depth: it counts as applied unless that subfolder is selected.
"""

from __future__ import annotations

import heapq
from collections.abc import Collection, Iterator, Mapping
from difflib import SequenceMatcher
from functools import partial
from typing import Any

import pyarrow as pa
import pyarrow.compute as pc
from pyspark.sql import DataFrame
from pyspark.sql import functions as F

from pfspark.model.constants import NAME, PARENT, ROOT, Action
from pfspark.model.paths import MAX_NAME_LENGTH, fold_name
from pfspark.query import pending
from pfspark.query.folders.store_view import HierarchyRows
from pfspark.query.lookup import Lookup
from pfspark.spark.data.matches import Contains, Match
from pfspark.spark.data.relation import Relation
from pfspark.spark.graph.dag import rule

PATH_TABLES = ("folder_properties", "hierarchy")
ALL_TABLES = (*PATH_TABLES, "replica_lists", "replicas")
SUGGESTIONS = 20

_INDEX = "folder string, property string, value string"


class RelatedFolders:
    """Lookups in the hierarchy of one store and in its pending edits."""

    def __init__(self, lookup: Lookup, org: str, store: str) -> None:
        self._lookup, self._org, self._store = lookup, org, store
        self._edits = lookup.where(pending.hierarchy_edits(lookup, org), store=store)

    def whole(self, tables: Collection[str] = ALL_TABLES) -> HierarchyRows:
        """Select every folder, for requests that are about all of them."""
        return self._rows(tables, self._edits)

    def of_folders(self, folders: Collection[str], tables: Collection[str] = ALL_TABLES) -> HierarchyRows:
        """Select folders and their ancestors."""
        reached = self._closure(folders, "folder", "value")
        creating = [each[1:] for each in reached if each.startswith("@")]
        created = self._lookup.where(self._edits, action=Action.CREATE_FOLDER, edit_id=creating)
        changed = self._lookup.where(self._edits, action=(Action.SET_FOLDER, Action.DELETE_FOLDER), folder=reached)
        return self._rows(tables, created.union(changed), folder=reached)

    def of_subtrees(self, roots: Collection[str]) -> HierarchyRows:
        """Select folders with their descendants and ancestors."""
        return self.whole() if ROOT in roots else self.of_folders(self.with_descendants(roots))

    def with_descendants(self, roots: Collection[str]) -> set[str]:
        """Return the IDs of some folders and of those that may be below them."""
        return self._closure(roots, "value", "folder")

    def of_path(self, path: str) -> HierarchyRows:
        """Select the folders that may be at this path, with their ancestors."""
        segments = path.split("/")[1:]
        with_slashes = {name for name in self._find(NAME, "value", value=Contains("/")) if name in path}
        # A folder that cannot reach the root is shown at the top level, whatever its parent.
        top = self._named({segments[0], *with_slashes})
        lower = self._named(set(segments[1:]))
        return self.of_folders(top | self._children_among(lower, top | lower), PATH_TABLES)

    def near_path(self, path: str) -> HierarchyRows:
        """Select candidates for correcting a misspelled path: all of a cached hierarchy, or else the most similar names."""
        if self._index.is_cached:
            return self.whole(PATH_TABLES)
        matcher = SequenceMatcher(b=path.rpartition("/")[2][:MAX_NAME_LENGTH])

        def similarity(entry: tuple[str, str]) -> tuple[float, str]:
            matcher.set_seq1(entry[1])
            return matcher.ratio(), entry[0]

        return self.of_folders([folder for folder, _ in heapq.nlargest(SUGGESTIONS, self._names(), similarity)], PATH_TABLES)

    def of_edit(self, row: Mapping[str, Any]) -> HierarchyRows:
        """Select the folders needed to validate a row of `edits`."""
        target, properties = {row["folder"]} if row["folder"] else set(), dict(row["properties"] or ())
        if row["action"] != Action.CREATE_FOLDER and NAME not in properties and PARENT not in properties:
            return self.of_folders(target)
        names = (
            target | self._find(NAME, "value", folder=target) if target and NAME not in properties else {properties.get(NAME, "")}
        )
        parents = {properties[PARENT]} if PARENT in properties else {ROOT, *self._find(PARENT, "value", folder=target)}
        keys = set(map(fold_name, names))
        similar = names | {folder for folder, name in self._names() if fold_name(name) in keys}
        return self.of_folders(parents | self._children_among(similar, parents) | self._closure(target, "value", "folder"))

    @property
    def _index(self) -> Relation:
        """Every current or pending name and parent."""
        return self._lookup.memoized(("folder index", self._org, self._store), self._build_index)

    def _build_index(self) -> Relation:
        """Return the (folder, property, value) rows of `_index`. A folder pending creation appears as `@EDIT_ID`."""
        lookup, edits = self._lookup, self._edits.rows
        index = lookup.where(
            "folder_properties", "folder", "property", "value", org=self._org, store=self._store, property=(NAME, PARENT)
        )
        if edits is None:
            return index.union(lookup.evaluator.plan(_index_entries(self._edits.node)))
        edits = edits.combine_chunks()  # see `requirements.MIN_ARROW_VERSION`
        created = pc.binary_join_element_wise("@", edits["edit_id"], "")
        targets = pc.if_else(pc.equal(edits["action"], str(Action.CREATE_FOLDER)), created, edits["folder"])
        for name in (NAME, PARENT):
            values = pc.map_lookup(edits["properties"].combine_chunks(), name, "last")
            entries = pa.table({"folder": targets, "property": pa.repeat(name, edits.num_rows), "value": values})
            index = index.union(Relation.of(entries.drop_null(), _INDEX))
        return index

    def _rows(self, tables: Collection[str], edits: Relation, **matches: Match) -> dict[str, pa.Table]:
        read = partial(self._lookup.table, org=self._org, store=self._store)
        rows = {name: read(name, **matches) for name in tables} | {"edits": self._lookup.table(edits)}
        if "replica_lists" not in rows and (edited := rows["edits"]["folder"].drop_null().unique().to_pylist()):
            # They decide whether an edit that removes a replica applies.
            rows["replica_lists"] = read("replica_lists", folder=edited)
        return rows

    def _find(self, name: str, column: str, **matches: Match) -> set[str]:
        return self._lookup.values(self._index, column, property=name, **matches)

    def _names(self) -> Iterator[tuple[str, str]]:
        """Stream folder IDs with their names, for comparisons that Spark has no function for."""
        return (
            (row["folder"], row["value"] or "") for row in self._lookup.records(self._index, "folder", "value", property=NAME)
        )

    def _named(self, names: set[str]) -> set[str]:
        """Return the folders that may have one of these names. A folder without a name is shown by its ID."""
        return names | self._find(NAME, "folder", value=names)

    def _children_among(self, folders: set[str], parents: set[str]) -> set[str]:
        """Keep the folders that may have one of these parents. A folder without a parent is at the top level."""
        children = self._find(PARENT, "folder", folder=folders, value=parents)
        return children | (folders - self._find(PARENT, "folder", folder=folders)) if ROOT in parents else children

    def _closure(self, folders: Collection[str], source: str, target: str) -> set[str]:
        """Return the folders with all their ancestors (`source="folder"`) or descendants (`source="value"`)."""
        reached, frontier = set[str](), set(folders)
        while frontier := frontier - reached - {ROOT}:
            reached |= frontier
            frontier = self._find(PARENT, target, **{source: frontier})
        return reached


@rule(_INDEX)
def _index_entries(edits: DataFrame) -> DataFrame:
    target = F.when(F.col("action") == Action.CREATE_FOLDER, F.concat(F.lit("@"), "edit_id")).otherwise(F.col("folder"))
    entries = edits.select(target.alias("folder"), F.explode("properties").alias("property", "value"))
    return entries.where(F.col("property").isin(NAME, PARENT)).dropna()
