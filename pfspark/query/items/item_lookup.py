"""Lookup of single items in one replica."""

from __future__ import annotations

from collections.abc import Collection
from typing import Any

from pyspark.sql import DataFrame, Window
from pyspark.sql import functions as F

from pfspark.model.keys import ITEM_KEY
from pfspark.query.folders.folder_refs import id_sort_key
from pfspark.query.lookup import Lookup
from pfspark.query.state import store_state
from pfspark.replication.state import ReplicationState
from pfspark.rules import items, undeletions
from pfspark.spark.data.relation import Relation
from pfspark.spark.graph.dag import rule

SUGGESTED_NAMES = 10_000
"""The maximum number of item names that are compared with a misspelled one."""


class ItemLookup:
    """The items that clients see in one folder at one store."""

    def __init__(self, lookup: Lookup, org: str, store: str, folder: str) -> None:
        self._lookup, self._replica = lookup, {"org": org, "store": store, "folder": folder}
        self._changes = lookup.where("changes", org=org, folder=() if folder.startswith("@") else folder)

    def find(self, item: str) -> list[dict[str, Any]]:
        """Return the winning version of each item that has this ID, or this name in any version, in ID order."""
        ids = {item, *self._lookup.values(self._changes, "object", name=item)}
        rows = self._lookup.records(self._visible(ids), "object", "name", "deleted", "hash")
        return sorted(rows, key=lambda row: id_sort_key(row["object"]))

    def names(self) -> dict[str, str | None]:
        """Return the names of up to `SUGGESTED_NAMES` live items, by ID."""
        ids = self._lookup.first(SUGGESTED_NAMES, self._changes, "object")["object"].to_pylist()
        rows = self._lookup.records(self._visible(ids), "object", "name", "deleted")
        return {row["object"]: row["name"] for row in rows if not row["deleted"]}

    def conflicting(self, item: str) -> list[dict[str, Any]]:
        """Return the versions of an item that no later version supersedes, the winner first."""
        return list(self._lookup.evaluator.records(_ranked(store_state.item_versions(self._state([item]))), ["rank"]))

    def _visible(self, ids: Collection[str]) -> Relation:
        return self._lookup.evaluator.run(store_state.visible_items(self._state(ids)))

    def _state(self, ids: Collection[str]) -> ReplicationState:
        state, changes = self._lookup.state.copy(), self._lookup.where(self._changes, object=ids)
        state.replace("changes", changes)
        for name in ("state", "replicas"):  # loading `state` starts Spark
            state.replace(name, () if changes.is_empty else self._lookup.where(name, **self._replica))
        return state


@rule(like="versions", adds="rank int")
def _ranked(versions: DataFrame) -> DataFrame:
    """Rank each item's undominated versions, the winner first. Drop the losers that are equal to the winner."""
    order = Window.partitionBy(*ITEM_KEY).orderBy(*items.winners_first())
    version = F.struct("action", "hash")
    ranked = versions.where("not dominated").withColumns(
        {"rank": F.row_number().over(order), "winner": F.first(version).over(order)}
    )
    return ranked.where((F.col("rank") == 1) | ~undeletions.are_equal(version, F.col("winner")))
