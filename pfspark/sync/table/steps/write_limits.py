"""Leave out the rows that the table cannot take as they are, so that the others arrive."""

from __future__ import annotations

from dataclasses import replace

from pyspark.sql import DataFrame
from pyspark.sql import functions as F

from pfspark.rules.dataframe_ops import union_all
from pfspark.rules.row_decisions import REFUSED, RowAction
from pfspark.spark.graph.dag import rule
from pfspark.sync.table import constraints
from pfspark.sync.table.row_identity import RowIdentity
from pfspark.sync.table.sizing import lazy
from pfspark.sync.table.steps.decisions import Decisions, decide
from pfspark.sync.table.steps.values import Composed, readable_decisions, rows_to_write


def leave_out_unwritable(decisions: Decisions, composed: Composed | None) -> Decisions:
    """Return the decisions without the writes that Delta would refuse or alter. Those keys wait, and are reported."""
    decisions = readable_decisions(decisions)
    refusals = [*_unfit_for_partitions(decisions, composed), *_changes_of_rows(decisions)]
    if not refusals:
        return decisions
    table = decisions.plan.observed.written_table
    assert table is not None
    found = lazy(union_all(*refusals), REFUSED, max(table.estimated_rows, decisions.totals.keys))
    refused = decisions.evaluator.run(_one_per_key(found.node))
    if refused.is_empty:
        return decisions
    return readable_decisions(decide(decisions.plan, replace(decisions.inputs, refused=refused), decisions.mode))


def _unfit_for_partitions(decisions: Decisions, composed: Composed | None) -> list[DataFrame]:
    """Return the keys whose new row has a partition value that Delta alters, and those whose present row has one.

    Another engine can write such a row. Rewriting its file would alter all other rows in it.
    """
    plan, table, totals = decisions.plan, decisions.plan.observed.written_table, decisions.totals
    if not (
        table and (totals.written or totals.removed) and (is_unfit := constraints.unfit_partition(table, plan.columns.schema))
    ):
        return []
    writes = rows_to_write(decisions, composed)
    keys = [writes.where(f"NOT is_removal AND ({is_unfit})").select("key")]
    if (totals.overwritten or totals.removed) and (was_unfit := constraints.unfit_partition(table, table.schema)):
        present = table.rows().where(was_unfit).selectExpr(f"{RowIdentity(table.schema, plan.columns.key).key} AS key")
        keys.append(present.join(writes.select("key"), "key", "left_semi"))
    return [each.withColumn("refusal", F.lit(str(RowAction.UNFIT))) for each in keys]


def _changes_of_rows(decisions: Decisions) -> list[DataFrame]:
    """Return the keys to update or remove, if the pass can only insert."""
    plan, table, totals = decisions.plan, decisions.plan.observed.table, decisions.totals
    if not (table and (totals.overwritten or totals.removed) and (table.is_append_only or plan.only_appends)):
        return []
    refusal = RowAction.APPEND_ONLY if table.is_append_only else RowAction.CONTENDED
    rows = decisions.rows.frame(decisions.evaluator.spark)
    changes = rows.where(F.col("action").isin(RowAction.WRITE, RowAction.REMOVE) & F.col("current").isNotNull())
    return [changes.select("key", F.lit(str(refusal)).alias("refusal"))]


@rule(REFUSED)
def _one_per_key(refusals: DataFrame) -> DataFrame:
    return refusals.groupBy("key").agg(F.min("refusal").alias("refusal"))
