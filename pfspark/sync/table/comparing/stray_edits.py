"""Hold the edits that users have made while this site was no writer. Becoming one again must not send them unasked."""

from __future__ import annotations

from dataclasses import replace

from pyspark.sql import DataFrame
from pyspark.sql import functions as F

from pfspark.model.units import counted
from pfspark.rules.row_decisions import YIELDING, Edit, Wait
from pfspark.spark.data.conversion import struct
from pfspark.spark.data.relation import Relation
from pfspark.spark.graph.dag import rule
from pfspark.sync.control.holds import HELD, Holds
from pfspark.sync.table.comparing.decisions import Decisions, decide
from pfspark.sync.table.comparing.reviews import Review, Write, review
from pfspark.sync.table.life import Action
from pfspark.sync.table.planning.plan import Plan


def review_stray_edits(plan: Plan, decisions: Decisions, holds: Holds) -> Decisions | Review:
    """Return the review that holds the stray edits, or else the decisions, in which any rejected ones are undone."""
    observed, evaluator = plan.observed, decisions.evaluator
    table, state, periods = observed.table, observed.state, observed.request.stray_periods
    if not (periods and table and state and decisions.totals.sent and observed.action is Action.SYNCHRONIZE):
        return decisions
    has_stray_commits, is_approved = observed.has_stray_commits, observed.rebuild is not None and observed.rebuild.is_approved
    if is_approved or not (has_stray_commits or state.tally.waiting.get(Wait.SEND)):
        return decisions
    # Only a feed with keys tells which of several commits has made an edit. Otherwise the pass ends with the stray ones.
    is_any_stray = has_stray_commits and (decisions.mode.is_full or not plan.columns.key)
    bounds = [{"start": 0, "end": None}] if is_any_stray else [each._asdict() for each in periods]
    decisions = decisions.materialized()
    entries = evaluator.run(
        _stray_edits(
            decisions.rows.node,
            periods=Relation.of(bounds, "start bigint, end bigint").node,
            path=observed.request.store.root_path,
            name=decisions.subject.identity.name,
        )
    )
    subject = f"the changes of {counted(entries.estimated_rows, 'row')} from a time when this site was no writer"
    found = review(observed, Write.STRAY_EDITS, entries, subject, holds)
    if found is None or found.hold:
        return found or decisions
    return decide(decisions.subject, replace(decisions.inputs, discarded=entries.select(struct("key string"))), decisions.mode)


@rule(f"key string, {HELD}")
def _stray_edits(decisions: DataFrame, *, periods: DataFrame, path: str, name: str) -> DataFrame:
    """Return an entry for each edit that was made in one of the `periods`. Its ID has the hash, and so covers no later edit."""
    made_at = F.unix_micros("sent.made_at")
    is_within = (made_at >= F.col("start")) & (F.isnull("end") | (made_at < F.col("end")))
    is_undated = F.col("waited_for").isin(Wait.SEND, YIELDING)  # an earlier release has withheld it
    edits = decisions.where(F.col("edit") == Edit.SENT).join(F.broadcast(periods), is_within | is_undated, "left_semi")
    return edits.select(
        "key",
        F.concat_ws(" ", F.lit("stray"), "key", "current").alias("deletion"),
        F.lit(Write.STRAY_EDITS.direction).alias("direction"),
        F.lit(path).alias("path"),
        F.expr(name).alias("name"),
    )
