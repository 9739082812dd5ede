"""Read the replication state of a lake from its Delta tables, at the versions that the ledger pins."""

from __future__ import annotations

import logging
from collections.abc import Collection
from dataclasses import replace
from functools import partial
from threading import Lock

import pyarrow as pa
import pyarrow.compute as pc
from pyspark.sql import DataFrame
from pyspark.sql import functions as F

from pfspark.errors import LakeError
from pfspark.model.constants import MAX_TIME, MIN_TIME
from pfspark.model.schemas import STATE_TABLES
from pfspark.model.state_schemas import REPLACEMENT_KEYS
from pfspark.replication import state_rebuild
from pfspark.replication.directory import DIRECTORY, directory, object_merge_organizations
from pfspark.replication.hosts import topology
from pfspark.replication.restore_history import last_restores, undone
from pfspark.replication.state import SCHEMAS, ReplicationState
from pfspark.replication.state_table import current_rows
from pfspark.rules import intake, transitions
from pfspark.rules import state as state_rules
from pfspark.spark.data.conversion import struct
from pfspark.spark.data.relation import Relation
from pfspark.spark.execution.evaluator import Evaluator
from pfspark.spark.graph.dag import rule
from pfspark.spark.graph.traversal import steps
from pfspark.spark.runtime.quiet_logging import suppress_error_logs
from pfspark.spark.scratch.checkpoint import Materializer
from pfspark.storage.failures import SPARK_ERRORS, as_damage_error
from pfspark.storage.rounds import cursors
from pfspark.storage.snapshot import Snapshot

logger = logging.getLogger(__name__)

SCANNED = (*STATE_TABLES, "changes", "state", "replicas", "agenda")
"""The tables of the state that are read from the Delta tables of the same names."""
COMMITTED = (*SCANNED, "in_flight_statuses", "floors")
"""The tables of the state that only rounds change."""
INGESTED = struct("org string, edit_id string, at timestamp")
"""The columns of a receipt or a change that show when an edit was ingested."""


def load_state(snapshot: Snapshot, materializer: Materializer, *, from_history: bool = False) -> ReplicationState:
    """Return the state after the snapshot's round, with the edits submitted since. Each table is read on first use.

    Args:
        snapshot: The round, and the versions of the tables that users write.
        materializer: How large results are kept.
        from_history: Rebuild the state tables from the history tables instead of reading them. Rounds of formats 1 to 3 have no
            state tables and are always read this way.
    """
    state = ReplicationState(snapshot.tables.session, materializer=materializer)
    Loader(snapshot, state.evaluator, from_history=from_history).attach_to(state)
    return state


def rebuild(snapshot: Snapshot, evaluator: Evaluator, names: Collection[str]) -> dict[str, Relation]:
    """Compute tables of the state from the history tables. The cost grows with the history of the lake."""
    outputs = {name: state_rebuild.graph()[name] for name in names}
    entries = directory(snapshot)
    inputs = {
        "stores": Relation.of(entries["stores"], SCHEMAS["stores"]),
        "object_merge": Relation.of(object_merge_organizations(entries["organizations"]), "org string"),
        "remote": Relation.of(topology.remote_stores(topology.by_organization(entries)), SCHEMAS["remote"]),
        "restored": last_restores(snapshot),
        "undone": undone(snapshot),
    }
    sources = {step.name for step in steps(outputs.values()) if step.rule is None and not step.bindings}
    return evaluator.run_all(outputs, inputs | {name: snapshot.relation(name, cache=True) for name in sources - inputs.keys()})


def submitted_edits(snapshot: Snapshot, evaluator: Evaluator, after: int, last: int) -> Relation:
    """Return the well-formed edits that were appended to `edits` after version `after`, up to version `last`.

    Raises:
        PySparkException: If the change feed does not cover these versions.
    """
    if last <= after:
        return Relation.empty(SCHEMAS["edits"])
    feed = snapshot.tables.reader.edits_between(after, last)
    if feed.rows is None:
        # Edits with a known count are too many for the cache. The change feed must fail now if it was vacuumed.
        return _lazy_edits(feed) if feed.count else evaluator.cache_if_small(_lazy_edits(feed), expect_few=True)
    rows = feed.select(SCHEMAS["edits"])
    return rows if _is_well_formed(feed.rows) else evaluator.run(intake.well_formed(rows.node))


def _lazy_edits(feed: Relation) -> Relation:
    return Relation(lambda spark: intake.well_formed(feed.frame(spark)), schema=feed.schema).select(SCHEMAS["edits"])


def of_edits(receipts: Relation) -> Relation:
    """Return the `INGESTED` columns of the receipts that are for edits."""
    # Spark and Arrow have no common test for null. Every other string passes this comparison.
    return receipts.select(INGESTED).where(lambda column: column("edit_id") >= "")


def _is_well_formed(edits: pa.Table) -> bool:
    """Return whether `intake.well_formed` has nothing to do, so that Spark need not be started for it."""
    bounds = pc.min_max(edits["at"].cast(pa.int64())).as_py().values()
    in_range = all(each is not None and MIN_TIME.timestamp() < each / 10**6 < MAX_TIME.timestamp() for each in bounds)
    return not edits.num_rows or (in_range and not edits["org"].null_count and not edits["edit_id"].null_count)


def _new_versions(snapshot: Snapshot) -> tuple[int, int]:
    """Return the version of `edits` that the last round has read, and the latest."""
    return snapshot.row.cursors["edits"], snapshot.user_table_versions["edits"]


def _unread(snapshot: Snapshot, name: str) -> Relation | None:
    """Return an entry of `Loader._scans` as a plan, or None if it needs no query."""
    if (stored := snapshot.relation(name)).can_fetch:
        return None
    if name == "edits":
        after, last = _new_versions(snapshot)
        feed = snapshot.tables.reader.edits_between(after, last) if last > after else None
        return _lazy_edits(feed) if feed and feed.rows is None else None
    return of_edits(stored) if name == "receipts" else stored


@rule("at timestamp")
def _first_sent(in_flight: DataFrame) -> DataFrame:
    return in_flight.agg(F.min("at").alias("at"))


class Loader:
    """Reads the tables of the state at one snapshot, each at most once. It is safe to use from several threads."""

    def __init__(self, snapshot: Snapshot, evaluator: Evaluator, *, from_history: bool = False) -> None:
        """Pin the tables that users write, unless the snapshot already does."""
        # `edits` comes first, so that the directory has every store that an edit names.
        unpinned = {
            name: snapshot.tables.log.version(name) for name in ("edits", *DIRECTORY) if name not in snapshot.user_table_versions
        }
        self._snapshot = replace(snapshot, user_table_versions={**snapshot.user_table_versions, **unpinned})
        self._evaluator = evaluator
        self._from_history = from_history or not snapshot.row.has_state_tables
        self._loaded: dict[str, Relation] = {}
        self._locks = {name: Lock() for name in SCHEMAS}
        self._trees: dict[str, Relation] = {}
        self._trees_lock = Lock()
        self._scans: dict[str, Relation] = {}
        """The stored rows that have been requested. `edits` has only the new edits, and `receipts` only `of_edits`."""
        self._has_prefetched = False

    def attach_to(self, state: ReplicationState) -> None:
        """Make a state load each of its tables from here on first use."""
        for name in (*COMMITTED, "edits", "stores", "links", "remote"):
            state.load_from(name, partial(self.load, name))

    def prefetch(self, names: Collection[str]) -> None:
        """Read some of `SCANNED`, `edits` and `receipts` in shared queries. Only the first call does anything.

        A table that is empty or needs no query is skipped. After a failure, each table is read on first use, which reports
        the cause.
        """
        if self._has_prefetched or self._from_history:
            return
        self._has_prefetched = True
        deferred = replace(self._snapshot, defers_reads=True)
        try:
            with suppress_error_logs():
                sources = {name: _unread(deferred, name) for name in names if name not in self._scans}
                needed = {name: rows for name, rows in sources.items() if rows is not None}
                if needed:
                    self._snapshot.tables.location.sessions.check_read_settings()
                self._scans |= self._evaluator.cache_all_if_small(needed, expect_few=True)
        except (LakeError, *SPARK_ERRORS) as error:
            logger.info("Reading the state tables one by one, because their shared query has failed: %r", error)

    def edit_receipts(self) -> Relation:
        """Return `of_edits` for all receipts, cached if they are within the limits."""
        return self._scans.get("receipts") or self._evaluator.cache_if_small(
            of_edits(self._snapshot.relation("receipts", cache=True)), expect_few=True
        )

    def load(self, name: str) -> Relation:
        """Return the current rows of a table.

        Raises:
            DamageError: If a file is missing or corrupt.
        """
        with self._locks[name]:
            if name not in self._loaded:
                try:
                    self._loaded[name] = self._read(name).select(SCHEMAS[name])
                except SPARK_ERRORS as error:
                    if cause := as_damage_error(error):
                        raise cause from error
                    raise
            return self._loaded[name]

    def _read(self, name: str) -> Relation:
        if name in DIRECTORY:
            return Relation.of(directory(self._snapshot, [name])[name], SCHEMAS[name])
        if name in STATE_TABLES:
            if self._from_history:
                return self._rebuilt(name)
            return current_rows(self._evaluator, self._scan(name), REPLACEMENT_KEYS[name])
        match name:
            case "edits":
                return self._pending_edits()
            case "remote":
                entries = directory(self._snapshot, ["organizations", "stores"])
                return Relation.of(topology.remote_stores(topology.by_organization(entries)), SCHEMAS[name])
            case "floors":
                floors = cursors.by_organization(self._snapshot.row.cursors, cursors.LIFE_FLOOR)
                return Relation.of(({"org": org, "life": life} for org, life in floors.items()), SCHEMAS[name])
            case "in_flight_statuses":
                return self._in_flight_statuses()
            case "replicas":  # a restore writes a new row for each replica of its store
                return current_rows(self._evaluator, self._scan(name).with_constant("deleted", False), REPLACEMENT_KEYS[name])
            case "state":
                rows = state_rebuild.since_erased(self._since_restored(name), replicas=self._since_restored("replicas"))
                return self._evaluator.run_or_plan(state_rules.compacted(rows))
            case "agenda":
                return self._evaluator.run_or_plan(state_rebuild.pending_tasks(self._since_restored(name)))
        return self._scan(name)

    def _scan(self, name: str) -> Relation:
        if name not in self._scans:
            if (stored := self._snapshot.relation(name, cache=True)).can_fetch:
                return stored
            self._scans[name] = self._evaluator.cache_if_small(stored, expect_few=True)
        return self._scans[name]

    def _since_restored(self, name: str) -> DataFrame:
        return state_rebuild.since_restored(self._scan(name).node, restored=last_restores(self._snapshot).node)

    def _rebuilt(self, name: str) -> Relation:
        if name == "deferred_edits":
            return self._rebuilt_deferred()
        if name not in state_rebuild.HIERARCHY_TABLES:
            return rebuild(self._snapshot, self._evaluator, [name])[name]
        with self._trees_lock:
            self._trees = self._trees or rebuild(self._snapshot, self._evaluator, state_rebuild.HIERARCHY_TABLES)
        return self._trees[name]

    def _rebuilt_deferred(self) -> Relation:
        at_cursor = {**self._snapshot.user_table_versions, "edits": self._snapshot.row.cursors["edits"]}
        try:
            return self._without_receipts(replace(self._snapshot, user_table_versions=at_cursor))
        except (LakeError, *SPARK_ERRORS) as error:
            logger.info("Reading the latest version of `edits`, because the version of the cursor is unavailable: %r", error)
            return self._without_receipts(self._snapshot)

    def _pending_edits(self) -> Relation:
        snapshot = self._snapshot
        try:
            submitted = self._scans.get("edits") or submitted_edits(snapshot, self._evaluator, *_new_versions(snapshot))
        except SPARK_ERRORS as error:
            # Without the feed, duplicates cannot be distinguished from their originals. They get no receipt and are not ingested.
            logger.info("Comparing all edits with their receipts, because the change feed is unavailable: %r", error)
            return self._without_receipts(snapshot)
        return self._evaluator.cache_if_small(self.load("deferred_edits")).union(submitted)

    def _without_receipts(self, snapshot: Snapshot) -> Relation:
        return self._evaluator.run(
            state_rebuild.pending_edits(
                snapshot.relation("edits", cache=True).node, receipts=snapshot.relation("receipts", cache=True).node
            )
        )

    def _in_flight_statuses(self) -> Relation:
        in_flight = self._evaluator.run(self.load("in_flight").node)
        if in_flight.is_empty:
            return Relation.empty(SCHEMAS["in_flight_statuses"])
        messages = self._snapshot.relation("messages", cache=True)
        if not messages.is_cached:  # the predicate lets Delta skip the files of older rounds
            [first] = self._evaluator.collect(_first_sent(in_flight.node))["at"].to_pylist()
            messages = messages.where(lambda column: column("at") >= first)
        return self._evaluator.run(transitions.statuses_in_flight(messages.node, in_flight=in_flight.node))
