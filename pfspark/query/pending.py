"""Pending edits as the next round will read them: without duplicates of ingested edits, and with `@edit` resolved."""

from __future__ import annotations

from collections.abc import Collection

import pyarrow as pa
import pyarrow.compute as pc

from pfspark.model.constants import HIERARCHY_ACTIONS, PARENT
from pfspark.model.keys import EDIT_KEY
from pfspark.query.lookup import Lookup
from pfspark.query.state import store_state
from pfspark.rules import intake, rollback, scheduling
from pfspark.spark.data.matches import Match
from pfspark.spark.data.relation import Relation


def edits(lookup: Lookup, org: str, **matches: Match) -> Relation:
    """Return the matching pending edits, with `@edit` references resolved. `matches` apply to the unresolved values.

    For cached edits, Spark runs only if one of them repeats or refers to an ingested edit.
    """
    matching = lookup.evaluator.cache_if_small(lookup.where("edits", org=org, **matches))
    if matching.is_empty:
        return matching
    rows, node = matching.rows, matching.node
    if lookup.snapshot is not None:
        if rows is None:
            receipts = lookup.snapshot.relation("receipts", cache=True)
        else:
            receipts = lookup.history("receipts", *EDIT_KEY, "at", org=org, edit_id=rows["edit_id"].to_pylist())
        ingested = scheduling.remembered_edit_ids(receipts.node, memory=lookup.edit_memory.node)
        node = rollback.except_by(node, others=ingested, key=EDIT_KEY)
    changes = lookup.state.relation("changes") if rows is None else _changes(lookup, org, _referenced(rows))
    return lookup.evaluator.run(store_state.with_ids(node, names=intake.referenced_ids(changes.node, edits=matching.node)))


def hierarchy_edits(lookup: Lookup, org: str) -> Relation:
    """Return the pending edits that create, change or delete folders."""
    return lookup.memoized(("hierarchy edits", org), lambda: edits(lookup, org, action=HIERARCHY_ACTIONS))


def resolve(lookup: Lookup, org: str, reference: str) -> str:
    """Return the ID of the object that `@edit` created, or the reference itself if the edit has not been ingested."""
    edit = Relation.of([{"org": org, "item": reference}], "org string, folder string, item string, properties map<string,string>")
    names = lookup.evaluator.collect(intake.referenced_ids(_changes(lookup, org, [reference[1:]]).node, edits=edit.node))
    return str(names["object"][0]) if names.num_rows else reference


def _changes(lookup: Lookup, org: str, edit_ids: Collection[str]) -> Relation:
    if not edit_ids:
        return Relation.of((), "org string, edit_id string, object string, at timestamp, action string")
    find = lookup.where if lookup.snapshot is None or lookup.state.table("changes").is_cached else lookup.history
    return find("changes", *EDIT_KEY, "object", "at", "action", org=org, edit_id=edit_ids)


def _referenced(rows: pa.Table) -> set[str]:
    columns = rows["folder"], rows["item"], pc.map_lookup(rows["properties"].combine_chunks(), PARENT, "last")
    return {value[1:] for column in columns for value in column.unique().drop_null().to_pylist() if value.startswith("@")}
