"""Leave out the rows that the table cannot take as they are, so that the others arrive.

A key that is left out waits: it is reported to the user, and a later pass can still write it.
"""

from __future__ import annotations

from dataclasses import replace

from pyspark.sql import DataFrame
from pyspark.sql import functions as F

from pfspark.rules.row_decisions import REFUSED, RowAction
from pfspark.spark.data.relation import Relation
from pfspark.spark.graph.dag import rule
from pfspark.sync.table.comparing.decisions import Decisions, decide
from pfspark.sync.table.comparing.values import readable_decisions, rows_to_write
from pfspark.sync.table.delta import constraints
from pfspark.sync.table.delta.view import TableView
from pfspark.sync.table.rows.packed_rows import PackedRows
from pfspark.sync.table.rows.sizing import lazy


def leave_out_changes(decisions: Decisions, *, only_appends: bool) -> Decisions:
    """Return the decisions without updates and deletions of existing rows, if the table can only take insertions.

    That is so if it is append-only, or with `only_appends`, which is set when other writers keep aborting each MERGE. The keys
    that are left out wait, and are reported.
    """
    table, totals = decisions.subject.table, decisions.totals
    if not (table and (totals.overwritten or totals.removed) and (table.is_append_only or only_appends)):
        return decisions
    refusal = RowAction.APPEND_ONLY if table.is_append_only else RowAction.CONTENDED
    refused = decisions.evaluator.run(_changes_of_rows(decisions.materialized().rows.node, refusal=refusal))
    return decide_without(decisions, refused)


def leave_out_unfit_rows(decisions: Decisions, composed: PackedRows | None, table: TableView | None) -> Decisions:
    """Return the decisions without the rows whose partition value Delta would alter, such as an empty string.

    Those keys wait, and are reported. If another engine has stored such a value in this table, that row is neither updated nor
    deleted, because Delta would rewrite its file, and alter all rows in it.

    `table` has the partitioning with which the rows are written, and `composed` the values of rows that were looked up in earlier
    changes. The result is materialized if `rows_to_write` needs that.
    """
    decisions = readable_decisions(decisions)
    subject, totals = decisions.subject, decisions.totals
    if not (table and (totals.written or totals.removed) and (is_unfit := constraints.unfit_partition(table, subject.schema))):
        return decisions
    writes = rows_to_write(decisions, composed)
    keys = writes.where(f"NOT is_removal AND ({is_unfit})").select("key")
    if (totals.overwritten or totals.removed) and (was_unfit := constraints.unfit_partition(table, table.schema)):
        identity = table.identity(subject.key)
        # Without a key, a row is found by its hash, which a write has in the column `expected`.
        name, value = ("key", identity.key) if subject.key else ("expected", identity.hash)
        present = table.rows().where(was_unfit).selectExpr(f"{value} AS {name}")
        keys = keys.union(writes.join(present, name, "left_semi").select("key"))
    unfit = lazy(keys.distinct().withColumn("refusal", F.lit(str(RowAction.UNFIT))), REFUSED, totals.keys)
    return readable_decisions(decide_without(decisions, decisions.evaluator.run_few(unfit.node)))


def decide_without(decisions: Decisions, refused: Relation) -> Decisions:
    """Decide again, so that the `refused` keys wait. Each has a `refusal` that gives the reason."""
    if refused.is_empty:
        return decisions
    return decide(decisions.subject, replace(decisions.inputs, refused=decisions.inputs.refused.union(refused)), decisions.mode)


@rule(REFUSED)
def _changes_of_rows(decisions: DataFrame, *, refusal: RowAction) -> DataFrame:
    """Return the keys whose existing row would be updated or deleted, each with the `refusal` as the reason to leave it."""
    # `current` is the hash of the table's row, or null if it has none.
    changes = decisions.where(F.col("action").isin(RowAction.WRITE, RowAction.REMOVE) & F.col("current").isNotNull())
    return changes.select("key", F.lit(str(refusal)).alias("refusal"))
