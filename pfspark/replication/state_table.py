"""One table of the replication state, with its write-through cache.

The cache stores and replaces rows by key. Which rows change is decided by the rules in `rules.transitions`.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from functools import cache, reduce
from typing import NamedTuple

import pyarrow as pa
import pyarrow.compute as pc

from pfspark.model.keys import FOLDER_KEY
from pfspark.rules import transitions
from pfspark.rules.dataframe_ops import upsert
from pfspark.spark.data import limits
from pfspark.spark.data.arrow_keys import anti_join, semi_join
from pfspark.spark.data.relation import Relation
from pfspark.spark.execution.evaluator import Evaluator

MAX_LAYERS = 3
"""Maximum number of updates layered over an uncached table before it is materialized. Each one lengthens every plan."""


class WorkingSet(NamedTuple):
    """The cached part of a large table: all `rows` of the recently used `folders`."""

    folders: pa.Table
    rows: pa.Table


@dataclass
class StateTable:
    """An immutable table: stored rows, which are loaded on first use, plus the updates made since. Only its caches change.

    Attributes:
        evaluator: Runs the queries.
        key: The columns by which an update replaces rows. Without a key, updates only add rows.
        stored_rows: The rows before `updates`, or a function that loads them.
        updates: Updates that are not merged into `stored_rows`, oldest first.
        working_set: Current rows of some folders, if the table is too large to cache.
    """

    evaluator: Evaluator
    key: Sequence[str]
    stored_rows: Relation | Callable[[], Relation]
    updates: tuple[Relation, ...] = ()
    working_set: WorkingSet | None = None

    @property
    def is_cached(self) -> bool:
        """Whether all current rows are on the driver."""
        return isinstance(self.stored_rows, Relation) and self.stored_rows.is_cached and not self.updates

    def whole(self) -> Relation:
        """Return the current rows. A large table is returned as a query plan."""
        self.stored_rows = self.stored_rows() if callable(self.stored_rows) else self.stored_rows
        self._merge_cached()
        rows = reduce(self._apply_lazily, self.updates, self.stored_rows)
        if len(self.updates) > MAX_LAYERS:
            self.stored_rows, self.updates = self.evaluator.run(rows.node), ()
            return self.stored_rows
        return rows

    def materialized(self) -> Relation:
        """Return the current rows, computed once. A table that has shrunk below the limits returns to the cache."""
        rows = self.whole()
        self.stored_rows, self.updates = (self.evaluator.run(rows.node) if rows.count is None else rows), ()
        return self.stored_rows

    def in_folders(self, folders: Relation) -> Relation:
        """Return the current rows of some folders, materialized. A large result stays lazy if the table has no key."""
        whole, cached = self.whole(), self.working_set
        if cached and folders.rows is not None and not anti_join(folders.rows, cached.folders, FOLDER_KEY).num_rows:
            return Relation.of(semi_join(cached.rows, folders.rows, FOLDER_KEY), whole.columns)
        rows = self.evaluator.matching(whole, folders)
        if rows.count is None:
            rows = self.evaluator.run(rows.node) if self.key else self.evaluator.cache_if_small(rows)
            if rows.is_cached and folders.is_cached:
                self._add_to_working_set(WorkingSet(folders.rows, rows.rows))
        return rows

    def updated(self, update: Relation) -> StateTable:
        """Return the table after an update, without running a query."""
        cached = self.working_set if update.is_cached else None
        if cached:
            cached = cached._replace(rows=self._apply_cached(cached.rows, semi_join(update.rows, cached.folders, FOLDER_KEY)))
        updates = (*self.updates, update)
        if self.updates and _can_cache_both(*updates[-2:]):
            updates = (*updates[:-2], combine_updates(self.evaluator, updates[-2], update, self.key))
        table = replace(self, updates=updates, working_set=cached if cached and limits.can_cache(*cached) else None)
        table._merge_cached()
        return table

    def reloaded(self, load: Callable[[], Relation]) -> StateTable:
        """Return the table after its updates were committed. Cached rows stay, and everything else is read from storage."""
        return self if self.is_cached else replace(self, stored_rows=cache(load), updates=())

    def _add_to_working_set(self, fetched: WorkingSet) -> None:
        cached = self.working_set
        if cached and limits.can_cache(*cached, *fetched):
            pairs = zip(cached, fetched, strict=True)
            fetched = WorkingSet(*(pa.concat_tables([anti_join(old, fetched.folders, FOLDER_KEY), new]) for old, new in pairs))
        self.working_set = fetched

    def _merge_cached(self) -> None:
        while self.updates and isinstance(self.stored_rows, Relation) and _can_cache_both(self.stored_rows, self.updates[0]):
            self.stored_rows = Relation.of(
                self._apply_cached(self.stored_rows.rows, self.updates[0].rows), self.stored_rows.columns
            )
            self.updates = self.updates[1:]

    def _apply_cached(self, rows: pa.Table, update: pa.Table) -> pa.Table:
        return pa.concat_tables(
            [anti_join(rows, update, self.key) if self.key else rows, _without_tombstones(update)]
        ).combine_chunks()

    def _apply_lazily(self, rows: Relation, update: Relation) -> Relation:
        return (
            self.evaluator.plan(transitions.apply_update(rows.node, update.node, key=self.key))
            if self.key
            else rows.union(update)
        )


def combine_updates(evaluator: Evaluator, first: Relation, second: Relation, key: Sequence[str]) -> Relation:
    """Return one update that has the effect of two."""
    if not key:
        return first.union(second)
    if _can_cache_both(first, second):
        return Relation.of(anti_join(first.rows, second.rows, key), first.columns).union(second)
    return evaluator.run(upsert(first.node, second.node, key=key))


def without_needless_tombstones(update: Relation, rows: Relation, key: Sequence[str]) -> Relation:
    """Return an update of `rows` without the tombstones of keys that they lack, as far as the cache shows that."""
    if update.rows is None or rows.rows is None:
        return update
    needed = semi_join(update.rows.filter(pc.field("deleted")), rows.rows, key)
    return Relation.of(pa.concat_tables([update.rows.filter(~pc.field("deleted")), needed]), update.columns)


def current_rows(evaluator: Evaluator, log: Relation, key: Sequence[str]) -> Relation:
    """Return the latest row of each key in a stored table, unless it is marked as deleted.

    Cached rows are processed with Arrow, so that submitting an edit does not start a JVM.
    """
    if log.rows is None:
        return evaluator.plan(transitions.current_rows(log.node, key=key))
    latest = log.rows.group_by(list(key)).aggregate([("round", "max")]).rename_columns({"round_max": "round"})
    return Relation.of(semi_join(log.rows, latest, [*key, "round"]).filter(~pc.field("deleted")), log.columns)


def _can_cache_both(first: Relation, second: Relation) -> bool:
    return first.rows is not None and second.rows is not None and limits.can_cache(first.rows, second.rows)


def _without_tombstones(update: pa.Table) -> pa.Table:
    return update.filter(pc.invert(update["deleted"])).drop_columns("deleted")
