"""The restores that the ledger records, as inputs of the rules that read the history tables."""

from __future__ import annotations

from collections import defaultdict
from typing import Any

from pfspark.spark.data.relation import Relation
from pfspark.storage.snapshot import Snapshot

RESTORES = "org string, store string, restored bigint, to bigint"
"""In round `restored`, the store was reset to its state after round `to`."""


def last_restores(snapshot: Snapshot) -> Relation:
    """Return the latest restore of each store."""
    return Relation.of((restores[-1] for restores in _by_store(snapshot)), RESTORES)


def undone(snapshot: Snapshot) -> Relation:
    """Return the spans of rounds that restores undid. A restore to a point before an earlier restore undoes that one too."""
    effective = []
    for restores in _by_store(snapshot):
        last_effective_round = snapshot.row.round
        for each in reversed(restores):
            if each["restored"] <= last_effective_round:
                effective.append(each)
                last_effective_round = each["to"]
    return Relation.of(effective, RESTORES)


def _by_store(snapshot: Snapshot) -> list[list[dict[str, Any]]]:
    by_store = defaultdict(list)
    for number, restores in sorted(snapshot.restores.items()):
        for each in restores:
            by_store[each.org, each.store].append({"org": each.org, "store": each.store, "restored": number, "to": each.to})
    return [*by_store.values()]
