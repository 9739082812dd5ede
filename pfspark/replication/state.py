"""The replication state between two rounds: the inputs of a round, by name."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Mapping
from copy import copy
from dataclasses import fields
from datetime import datetime
from functools import cache, partial
from typing import Any, NamedTuple

import pyarrow as pa
from pyspark.sql import DataFrame, SparkSession
from pyspark.sql.types import BooleanType, StructField, StructType

from pfspark.model.intermediate_schemas import INTERMEDIATE_SCHEMAS
from pfspark.model.round_data import RoundInputs
from pfspark.model.schemas import STATE_TABLES, SUBMISSION_COLUMNS
from pfspark.model.state_schemas import REPLACEMENT_KEYS
from pfspark.replication.state_table import StateTable, combine_updates
from pfspark.rules import scheduling
from pfspark.spark.data.conversion import Session, input_schema, struct
from pfspark.spark.data.relation import Relation
from pfspark.spark.execution.evaluator import Evaluator
from pfspark.spark.scratch.checkpoint import CHECKPOINTS, Materializer

_UNUSED_COLUMNS = {
    "stores": ("at",),
    "links": ("at",),
    "edits": SUBMISSION_COLUMNS,
    "changes": ("round",),
    "replicas": ("round",),
    "state": ("round", "at"),
    "agenda": ("round", "at"),
}

ROUND_INPUTS = tuple(field.name for field in fields(RoundInputs))

SCHEMAS = {
    **{name: input_schema(name, _UNUSED_COLUMNS.get(name, ())) for name in ROUND_INPUTS if name != "ingested_edit_ids"},
    "ingested_edit_ids": struct(INTERMEDIATE_SCHEMAS["edit_ids"].ddl),
    "deferred_edits": input_schema("edits", _UNUSED_COLUMNS["edits"]),
}
"""The schema of each table of the state.

`deferred_edits` has the edits that the last round left pending; `edits` also has those submitted since.
`ingested_edit_ids` has the IDs of pending edits that were already ingested.
"""

BY_FOLDER = (
    "folder_properties", "hierarchy", "replica_lists", "replicas", "state", "backfill_array", "agenda", "peer_incarnations",
    "changes",
)  # fmt: skip
"""The tables of which a round reads only the folders in its scope."""

type Rows = Relation | pa.Table | Iterable[Mapping[str, Any]]
Clocks = Mapping[str, Mapping[str, Any]]
"""The columns of the `clock` input for each organization in a round."""


class Work(NamedTuple):
    """The pending messages and tasks of an organization; see `rules.scheduling.next_work`."""

    due: datetime | None
    busy: bool
    prompt: datetime | None = None
    erase: datetime | None = None
    send: datetime | None = None


class ReplicationState:
    """The state of all stores. A small table is cached on the driver; a large one stays in Delta or in scratch storage."""

    def __init__(self, spark: Session, rows: Mapping[str, Rows] | None = None, materializer: Materializer = CHECKPOINTS) -> None:
        """Create a state from rows by table name. Tables that are not given are empty."""
        self.evaluator = Evaluator(spark, materializer)
        self._tables: dict[str, StateTable] = {}
        self._unsaved: dict[str, Relation] = {}
        self._deferred: dict[str, tuple[StateTable, DataFrame]] = {}
        self.merge_policies: dict[str, str] = {}
        """The `hierarchy_merge` policy with which each organization's trees were built, where it is known."""
        for name in SCHEMAS:
            self.replace(name, (rows or {}).get(name, ()))

    @property
    def spark(self) -> SparkSession:
        """The session, started on first use."""
        return self.evaluator.spark

    @property
    def materializer(self) -> Materializer:
        """How large results are kept."""
        return self.evaluator.materializer

    def copy(self) -> ReplicationState:
        """Return an independent state with the same content. No rows are copied."""
        other = copy(self)
        other._tables, other._unsaved, other.merge_policies = dict(self._tables), dict(self._unsaved), dict(self.merge_policies)
        other._deferred = {}
        return other

    def table(self, name: str) -> StateTable:
        """Return a table with its caches."""
        return self._tables[name]

    def relation(self, name: str) -> Relation:
        """Return the current rows of a table."""
        return self.table(name).whole()

    def node(self, name: str) -> DataFrame:
        """Return a table as a graph input, to be passed to a rule and run by `evaluator`."""
        return self.relation(name).node

    def frame(self, name: str) -> DataFrame:
        """Return a table as a DataFrame."""
        return self.relation(name).frame(self.spark)

    def restricted(self, keys: Relation) -> ReplicationState:
        """Return the rows that match `keys`, such as (org) or (org, folder). Tables that lack a key column stay whole."""
        frozen, other = self.copy(), self.copy()
        for name, schema in SCHEMAS.items():
            if {*keys.columns.names} <= {*schema.names}:
                other.load_from(name, partial(frozen._matching, name, keys))
        return other

    def _matching(self, name: str, keys: Relation) -> Relation:
        return self.evaluator.matching(self.relation(name), keys)

    def load_from(self, name: str, load: Callable[[], Relation]) -> None:
        """Replace a table with rows that are loaded on first use."""
        self._tables[name] = StateTable(self.evaluator, REPLACEMENT_KEYS.get(name, ()), cache(load))

    def defer(self, name: str, rows: DataFrame) -> None:
        """Replace a table with a graph node. It is computed on first use, or together with the next `summarize`."""
        self.load_from(name, partial(self.evaluator.run, rows))
        self._deferred[name] = self._tables[name], rows

    def reload_from(self, name: str, load: Callable[[], Relation]) -> None:
        """Switch an uncached table to `load`, which must return the same rows, so that its scratch data can be released."""
        self._tables[name] = self.table(name).reloaded(load)

    def replace(self, name: str, rows: Rows) -> None:
        """Replace the content of a table in memory only. Unlike an `update`, the change is not written to the lake."""
        self._tables[name] = StateTable(self.evaluator, REPLACEMENT_KEYS.get(name, ()), self._relation(name, rows))

    def append(self, name: str, rows: Rows) -> None:
        """Add rows to a table in memory only. Unlike an `update`, the change is not written to the lake."""
        self.replace(name, self.relation(name).union(self._relation(name, rows)))

    def _relation(self, name: str, rows: Rows) -> Relation:
        if isinstance(rows, Relation):
            return rows.select(SCHEMAS[name])
        relation = Relation.of(rows, SCHEMAS[name])
        return relation if relation.is_cached else self.evaluator.move_to_executors(relation)

    def update(self, updates: Mapping[str, Relation]) -> None:
        """Apply materialized updates (`rules.transitions`). Rows without a `deleted` column replace the rows of their keys."""
        for name, rows in updates.items():
            if rows.is_empty:
                continue
            marked = rows if "deleted" in rows.columns.names else rows.with_constant("deleted", False)
            update = marked.select(StructType([*SCHEMAS[name], StructField("deleted", BooleanType())]))
            self._tables[name] = self._tables[name].updated(update)
            if name in STATE_TABLES:
                earlier = self._unsaved.get(name)
                self._unsaved[name] = (
                    combine_updates(self.evaluator, earlier, update, REPLACEMENT_KEYS[name]) if earlier else update
                )

    def take_unsaved(self) -> dict[str, Relation]:
        """Return the updates since the last call, which must be appended to the Delta tables of the same names."""
        unsaved, self._unsaved = self._unsaved, {}
        return unsaved

    def next_work(self, suspended: Collection[str]) -> dict[str, Work]:
        """Return the pending messages and tasks of each organization that has any."""
        return self.summarize(suspended, {})[0]

    def summarize(
        self, suspended: Collection[str], others: Mapping[str, DataFrame]
    ) -> tuple[dict[str, Work], dict[str, Relation]]:
        """Return `next_work` and the results of other nodes. They and the deferred tables share one execution."""
        work = scheduling.next_work(
            self.table("in_flight").materialized().node,
            self.node("agenda"),
            conditions=self.node("conditions"),
            suspended=organizations(suspended).node,
        )
        deferred = {name: rows for name, (table, rows) in self._deferred.items() if table is self._tables[name]}
        results = self.evaluator.run_all({"work": work, **deferred, **others})
        self._deferred = {}
        for name in deferred:
            self.replace(name, results.pop(name))
        return {row.pop("org"): Work(**row) for row in self.evaluator.collect(results.pop("work")).to_pylist()}, results


def organizations(names: Iterable[str]) -> Relation:
    """Return organization names as a relation."""
    return Relation.of(({"org": name} for name in sorted(names)), "org string")


def times(by_organization: Mapping[str, datetime]) -> Relation:
    """Return a time for each organization as a relation (org, now)."""
    return Relation.of(({"org": org, "now": now} for org, now in sorted(by_organization.items())), "org string, now timestamp")


def due_times(state: ReplicationState, *, suspended: Collection[str]) -> dict[str, datetime]:
    """Return when a message or task is next due in each organization that has one."""
    return {org: work.due for org, work in state.next_work(suspended).items() if work.due is not None}
