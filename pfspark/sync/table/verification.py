"""Compare every row of a table with the folder's versions, without relying on the change feed or on the records' hashes."""

from __future__ import annotations

import logging
from dataclasses import dataclass, replace
from datetime import UTC, datetime

from pyspark.sql import DataFrame
from pyspark.sql import functions as F

from pfspark.errors import RefusedError
from pfspark.model.units import counted
from pfspark.query.syncs import sync_health
from pfspark.rules import row_checks, row_decisions
from pfspark.rules.change_sets import START
from pfspark.rules.row_decisions import CHANGED, ROWS, Situation
from pfspark.spark.data.conversion import struct
from pfspark.spark.data.relation import Relation
from pfspark.sync.health import HealthRecorder, read_health
from pfspark.sync.table import generations
from pfspark.sync.table.checksums import Checksum, checksums
from pfspark.sync.table.listing import Position, list_change_sets
from pfspark.sync.table.request import Request
from pfspark.sync.table.row_identity import RowIdentity
from pfspark.sync.table.sizing import lazy
from pfspark.sync.table.steps.decisions import Decisions, decide
from pfspark.sync.table.steps.inputs import read_inputs
from pfspark.sync.table.steps.observation import Observation, Progress
from pfspark.sync.table.steps.plan import make_plan
from pfspark.sync.table.steps.scope import Scope
from pfspark.sync.table.steps.situation import Classification, Writer, classify
from pfspark.sync.table.steps.values import compose_rows
from pfspark.sync.table.user_table import UserTable

logger = logging.getLogger(__name__)

MAX_LISTED = 100


@dataclass(frozen=True)
class Verification:
    """The `checksum` of a table's rows, the number of keys that are `differing`, and the `names` of the first of these."""

    checksum: Checksum
    differing: int
    names: list[str]

    @property
    def problem(self) -> str | None:
        """A notice that lists the differences, if there are any."""
        if not self.differing:
            return None
        more = f" and {self.differing - len(self.names):,} more" if self.differing > len(self.names) else ""
        return (
            f"the table differs from the folder for {counted(self.differing, 'key')}, although no commit has changed them: "
            f"{'; '.join(self.names)}{more}. To take the folder's rows, use --reset. To send the table's, run `pfspark sync` for "
            "it with --full"
        )


def verify(observed: Observation) -> Verification:
    """Return what differs other than by edits and arrivals that are pending. Nothing is changed.

    Raises:
        RefusedError: If the records do not describe the table, so that nothing tells which changes are pending.
    """
    table, state, evaluator = observed.table, observed.state, observed.lookup.evaluator
    is_current = state and state.generation == observed.listing.generation and classify(observed).situation is Situation.ROUTINE
    if not (table and state and is_current):
        raise RefusedError(
            f"Table {observed.request.name.shown} cannot be verified yet, because a pass must first pair it with the folder. Run "
            "the same command without --verify."
        )
    cursors = Relation.of(
        ({"origin": writer, "cursor": cn} for writer, cn in state.cursors.items()), "origin string, cursor bigint"
    )
    earlier = observed.user_commits[-1].commit.version - 1 if observed.user_commits else None
    differences = row_checks.unexplained_differences(
        _compare_as_new(observed).materialized().rows.node,
        records=row_decisions.current_records(observed.records.of_state(state).node),
        edited=_edited_rows(table, state.key, earlier),
        cursors=cursors.node,
        has_key=bool(state.key),
    )
    keys = evaluator.run(differences)
    first = (
        evaluator.sized_dataframe(keys).orderBy("key").limit(MAX_LISTED).select(F.expr(RowIdentity(table.schema, state.key).name))
    )
    [checksum] = checksums(evaluator.sized_dataframe(lazy(table.hashes(), "hash bigint", table.estimated_rows)))
    return Verification(checksum, keys.estimated_rows, [name for (name,) in first.collect()] if not keys.is_empty else [])


def record_verification(request: Request, verification: Verification) -> None:
    """Add the checksum to the table's health. While a sync is watching, only it may write that, so the checksum is logged."""
    store, snapshot = request.store, request.store.runner.last_snapshot()
    if not ((health := read_health(store, request.name.sql)) and health.table):
        return
    if sync_health.is_watching(snapshot, health):
        logger.warning(
            "Table %s has the checksum %s. It is not recorded while the sync is watching.",
            request.name.shown,
            verification.checksum,
        )
        return
    facts = health.table.model_copy(update={"checksum": str(verification.checksum), "verified_at": datetime.now(UTC)})
    HealthRecorder(store.tables, health, request.options).update(table=facts)


def _compare_as_new(observed: Observation) -> Decisions:
    """Return the decisions of a pass that has no records, and reads all change sets."""
    request, listing = observed.request, observed.listing
    options = replace(request.options, direction="push", dry_run=True, watch=False, rounds=True)
    without_records = replace(
        observed,
        request=replace(request, options=options),
        progress=Progress(None),
        listing=list_change_sets(observed.lookup, Position(listing.folder)).at_least(listing.generation),
    )
    writer = Writer(generations.new_writer(request.store.name), (), previous=START, floor=START, number=0)
    plan = make_plan(without_records, Classification(Situation.RESET, writer, None))
    decisions, _ = compose_rows(decide(plan, read_inputs(plan, Scope(Relation.empty(struct(CHANGED)), is_full=True))))
    return decisions


def _edited_rows(table: UserTable, key: tuple[str, ...], earlier: int | None) -> DataFrame:
    """Return the `ROWS` that only one of an `earlier` version and the latest has. Without key columns, their `key` is null."""
    if earlier is None:
        return Relation.empty(struct(ROWS)).node
    old, new = (
        table.hashed_rows(key, version) if key else table.hashes(version).select(F.lit(None).cast("string").alias("key"), "hash")
        for version in (earlier, None)
    )
    return lazy(old.exceptAll(new).union(new.exceptAll(old)), ROWS, table.estimated_rows).node
