"""Read the inputs of `row_decisions.decide` for the keys in scope: the table's rows, the new versions and the records."""

from __future__ import annotations

import logging
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta

from pyspark.sql import DataFrame
from pyspark.sql import functions as F

from pfspark.rules import row_decisions, row_versions
from pfspark.rules.row_decisions import REFUSED, ROWS, SETTINGS, TARGETS, Situation
from pfspark.spark.data.conversion import struct
from pfspark.spark.data.relation import Relation
from pfspark.spark.graph.dag import rule
from pfspark.spark.runtime.quiet_logging import suppress_error_logs
from pfspark.storage.failures import SPARK_ERRORS, is_process_failure, short_cause
from pfspark.sync.table.batches import BatchReader, open_batches
from pfspark.sync.table.row_identity import RowIdentity
from pfspark.sync.table.sizing import for_join, lazy, reusable
from pfspark.sync.table.steps.plan import Plan
from pfspark.sync.table.steps.scope import Scope
from pfspark.sync.table.steps.situation import NUMBERS_PER_COMMIT

logger = logging.getLogger(__name__)

_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)


@dataclass(frozen=True)
class Inputs:
    """The arguments of `row_decisions.decide`, which describes them, and the `reader` of the incoming change sets.

    `targets`, `approved` and `refused` are empty until later steps fill them in.
    """

    scope: Scope
    reader: BatchReader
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
    stored, versions = observed.records.of_state(observed.state), reader.versions()
    has_proof = plan.unrecorded_write is not None or any(each.writer == plan.writer.label for each in plan.incoming)
    narrows = not (scope.is_full or stored.is_empty)
    versions = evaluator.run(versions.node) if narrows or has_proof else reusable(evaluator, versions)
    if narrows:
        stored = evaluator.run(_with_keys_of(stored.node, changed=scope.changed.node, versions=versions.node))
    records = evaluator.view(row_decisions.current_records(stored.node))
    if has_proof:
        records = evaluator.run(row_decisions.with_proven(records.node, proven=_proven_versions(plan, versions, settings)))
    incoming = evaluator.view(row_versions.by_key(versions.node, are_keys_unique=reader.are_keys_unique))
    return Inputs(scope, reader, settings, _table_rows(plan, scope), incoming, records)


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


def _table_rows(plan: Plan, scope: Scope) -> Relation:
    """Return the key and the hash of each row in scope."""
    table, evaluator = plan.observed.table, plan.observed.lookup.evaluator
    if table is None or (scope.changed.is_empty and not scope.is_full):
        return Relation.empty(struct(ROWS))
    identity = RowIdentity(table.schema, plan.columns.key)
    keyed = table.rows().withColumn("key", F.expr(identity.key))
    wanted = keyed if scope.is_full else keyed.join(for_join(table.spark, scope.changed), "key", "left_semi")
    rows = lazy(wanted.selectExpr("key", f"{identity.hash} AS hash"), ROWS, table.estimated_rows)
    return reusable(evaluator, rows) if scope.is_full else evaluator.run(rows.node)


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


@rule(like="records")
def _with_keys_of(records: DataFrame, *, changed: DataFrame, versions: DataFrame) -> DataFrame:
    return records.join(changed.select("key").union(versions.select("key")), "key", "left_semi").select(*records.columns)
