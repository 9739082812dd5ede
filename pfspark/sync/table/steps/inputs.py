"""Read the inputs of `row_decisions.decide` for the keys in scope: the table's rows, the new versions and the records."""

from __future__ import annotations

import logging
from dataclasses import dataclass, replace
from datetime import UTC, datetime, timedelta

from pyspark.sql import DataFrame

from pfspark.rules import row_decisions, row_versions
from pfspark.rules.row_decisions import CHANGED, REFUSED, ROWS, SETTINGS, TARGETS, Situation, Wait
from pfspark.spark.data.conversion import struct
from pfspark.spark.data.relation import Relation
from pfspark.spark.graph.dag import rule
from pfspark.spark.runtime.quiet_logging import suppress_error_logs
from pfspark.storage.failures import SPARK_ERRORS, is_process_failure, short_cause
from pfspark.sync.table.batches import BatchReader, open_batches
from pfspark.sync.table.key_filter import KeyFilter, key_filter
from pfspark.sync.table.packed_rows import PackedRows
from pfspark.sync.table.row_identity import RowIdentity
from pfspark.sync.table.row_lookup import look_up_rows
from pfspark.sync.table.sizing import is_bulk, lazy, materialized, reusable
from pfspark.sync.table.steps.plan import Plan
from pfspark.sync.table.steps.scope import Scope
from pfspark.sync.table.steps.situation import NUMBERS_PER_COMMIT

logger = logging.getLogger(__name__)

_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)


@dataclass(frozen=True)
class Inputs:
    """The arguments of `row_decisions.decide`, which describes them. Later steps fill in `targets`, `approved` and `refused`.

    Attributes:
        reader: The incoming change sets.
        keys: A filter that accepts every key in scope, and every incoming one.
        packed: The table's rows in scope with their values, unless all rows are compared or there are none.
    """

    scope: Scope
    reader: BatchReader
    keys: KeyFilter
    packed: PackedRows | None
    settings: Relation
    rows: Relation
    incoming: Relation
    records: Relation
    targets: Relation = Relation.empty(struct(TARGETS))
    approved: Relation = Relation.empty(struct("key string"))
    refused: Relation = Relation.empty(struct(REFUSED))


def read_inputs(plan: Plan, scope: Scope) -> Inputs:
    """Return the inputs. Few rows are materialized, and many are left to be computed as the decisions read them."""
    observed, evaluator = plan.observed, plan.observed.lookup.evaluator
    reader, settings = open_batches(observed.listing, plan.incoming, plan.columns.schema), _settings(plan)
    stored, versions, keys, packed = observed.records.of_state(observed.state), reader.versions(), KeyFilter(), None
    has_proof = plan.unrecorded_write is not None or any(each.writer == plan.writer.label for each in plan.incoming)
    narrows = not (scope.is_full or stored.is_empty)
    versions = materialized(evaluator, versions.node, reader.count) if narrows or has_proof else reusable(evaluator, versions)
    if narrows:
        keys = _key_filter(plan, scope.changed, versions)
        records = observed.records.current(keys.of_records(stored), scope.changed, versions)
        scope = _with_unsent_edits(plan, scope, records)
    else:
        records = evaluator.view(row_decisions.current_records(stored.node))
    if has_proof:
        records = evaluator.run(row_decisions.with_proven(records.node, proven=_proven_versions(plan, versions, settings)))
    if observed.table and not (scope.is_full or scope.changed.is_empty):
        packed = look_up_rows(evaluator, observed.table, plan.columns.key, scope.changed, keys)
    incoming = evaluator.view(row_versions.by_key(versions.node, are_keys_unique=reader.are_keys_unique))
    return Inputs(scope, reader, keys, packed, settings, _table_rows(plan, scope, packed), incoming, records)


def _key_filter(plan: Plan, changed: Relation, versions: Relation) -> KeyFilter:
    """Return a filter for the keys of the pass, unless reading the whole table and its records costs less than computing one."""
    observed = plan.observed
    if not is_bulk(observed.tally.keys) or (changed.is_empty and versions.is_empty):
        return KeyFilter()
    return key_filter(observed.lookup.evaluator, RowIdentity(plan.columns.schema, plan.columns.key), changed, versions)


def _with_unsent_edits(plan: Plan, scope: Scope, records: Relation) -> Scope:
    """Add the incoming keys whose rows differ from their records, because an earlier pass has left an edit unsent."""
    if scope.has_waiting_keys or not (plan.incoming and plan.observed.tally.waiting.get(Wait.PULL)):
        return scope
    return replace(scope, changed=plan.observed.lookup.evaluator.run(_with_waiting(scope.changed.node, records=records.node)))


def _settings(plan: Plan) -> Relation:
    """Return the one row of `row_decisions.SETTINGS`."""
    observed, writer = plan.observed, plan.writer
    latest = observed.user_commits[0].commit if observed.user_commits else observed.table and observed.table.commit
    settings = {
        "writer": writer.label,
        "floor": writer.floor,
        "number": writer.number,
        "latest_at": latest and _EPOCH + timedelta(microseconds=latest.micros),
        "resend_above": writer.previous if plan.situation is Situation.RESEND else None,
    }
    return Relation.of([settings], SETTINGS)


def _table_rows(plan: Plan, scope: Scope, packed: PackedRows | None) -> Relation:
    """Return the key and the hash of each row in scope."""
    table, evaluator = plan.observed.table, plan.observed.lookup.evaluator
    if packed:
        return evaluator.run(packed.hashes())
    if table is None or not scope.is_full:
        return Relation.empty(struct(ROWS))
    return reusable(evaluator, lazy(table.hashed_rows(plan.columns.key), ROWS, table.estimated_rows))


def _proven_versions(plan: Plan, versions: Relation, settings: Relation) -> DataFrame:
    """Return those of the incoming `versions` that the table has had, although the records do not show it."""
    written, numbers = Relation.empty(struct(ROWS)), []
    if (table := plan.observed.table) and (write := plan.unrecorded_write):
        try:
            with suppress_error_logs():
                hashed = table.hashed_rows(plan.columns.key, write.commit.version)
                written = plan.observed.lookup.evaluator.run(lazy(hashed, ROWS, table.estimated_rows).node)
            numbers = [{"written_cn": write.commit.version * NUMBERS_PER_COMMIT}]
        except SPARK_ERRORS as error:
            if is_process_failure(error):
                raise
            logger.info("Pairing rows by content, because the sync's last write cannot be read: %s", short_cause(error))
    written_cn = Relation.of(numbers, "written_cn bigint")
    return row_decisions.proven_versions(versions.node, written=written.node, settings=settings.node, written_cn=written_cn.node)


@rule(CHANGED, drives=("changed", "records"))
def _with_waiting(changed: DataFrame, *, records: DataFrame) -> DataFrame:
    return changed.join(records.where(row_decisions.is_waiting(Wait.PULL)).select("key"), "key", "full")
