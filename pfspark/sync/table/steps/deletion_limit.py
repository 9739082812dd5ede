"""Hold back the deletions that suggest a mistake, and carry out an administrator's verdict on them (`sync.holds`)."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field, replace
from typing import NamedTuple

from pyspark.sql import DataFrame
from pyspark.sql import functions as F

from pfspark.model.units import counted
from pfspark.rules.row_decisions import Allowed, Wait
from pfspark.rules.row_totals import CONDITIONS
from pfspark.spark.data.conversion import struct
from pfspark.spark.data.relation import Relation
from pfspark.spark.graph.dag import rule
from pfspark.sync.holds import HELD, STILL_HELD, Holds
from pfspark.sync.requests import Command
from pfspark.sync.table.manifests import Manifest
from pfspark.sync.table.row_identity import RowIdentity
from pfspark.sync.table.steps.decisions import Decisions, decide


class Hold(NamedTuple):
    """The number of deletions that are held in one direction, and the cause."""

    deletions: int
    cause: str


@dataclass(frozen=True)
class Held:
    """What the limit has done.

    Attributes:
        by_direction: The directions in which it holds deletions back.
        rows: These deletions, as `holds.HELD`.
        sends_approved: Whether an administrator has approved the deletions that the pass sends.
    """

    by_direction: Mapping[Wait, Hold] = field(default_factory=dict)
    rows: Relation = Relation.empty(struct(HELD))
    sends_approved: bool = False


def limit_deletions(decisions: Decisions, holds: Holds) -> tuple[Decisions, Held]:
    """Return the decisions without the held deletions. Only a verdict or a higher limit releases them."""
    held = Held()
    for direction in Wait:
        decisions, held = _limit_direction(decisions, held, direction, holds)
    return decisions, held


def _limit_direction(decisions: Decisions, held: Held, direction: Wait, holds: Holds) -> tuple[Decisions, Held]:
    is_pull, evaluator, plan = direction is Wait.PULL, decisions.evaluator, decisions.plan
    count = decisions.totals.deleted_rows if is_pull else decisions.totals.removed
    if not (_excess(decisions, direction, count) or (count and direction in holds.current)):
        return decisions, held
    decisions = decisions.materialized()
    deletions = _deletions(
        decisions.rows.node,
        approvals=_approvals(plan.observed.listing.complete).node,
        direction=direction,
        path=plan.observed.request.store.root_path,
        name=RowIdentity(plan.columns.schema, plan.columns.key).name,
    )
    reviewed = evaluator.run(holds.review(deletions))
    [totals] = evaluator.collect(_totals(reviewed.node)).to_pylist()
    if not ((cause := _excess(decisions, direction, totals["limited"])) or totals["were_held"]):
        return decisions, held
    undecided, approved, rejected = (
        evaluator.run(_with_verdict(reviewed.node, verdict=each)) for each in (None, Command.APPROVE, Command.REJECT)
    )
    hold = {} if undecided.is_empty else {direction: Hold(undecided.estimated_rows, cause or STILL_HELD)}
    held = Held(
        {**held.by_direction, **hold}, held.rows.union(undecided), held.sends_approved or (is_pull and not approved.is_empty)
    )
    return _decide_without_deletions(decisions, direction, approved, rejected), held


def _decide_without_deletions(decisions: Decisions, direction: Wait, approved: Relation, rejected: Relation) -> Decisions:
    """Decide again, so that only the `approved` deletions of one direction go ahead, and the `rejected` ones are undone."""
    inputs = replace(decisions.inputs, approved=decisions.inputs.approved.union(approved))
    if not rejected.is_empty:
        inputs = replace(
            inputs, records=decisions.evaluator.run(_undo_rejected_deletions(inputs.records.node, rejected=rejected.node))
        )
    mode = decisions.mode
    limited = replace(mode, sends=Allowed.ROWS) if direction is Wait.PULL else replace(mode, writes=Allowed.ROWS)
    return decide(decisions.plan, inputs, limited)


def _excess(decisions: Decisions, direction: Wait, count: int) -> str | None:
    """Return why this many deletions are too many, or None if they are not."""
    state, limit, totals = decisions.plan.observed.state, decisions.plan.observed.request.options.limit, decisions.totals
    rows, where = (totals.rows_before, "at the other sites") if direction is Wait.PULL else (totals.rows_in_table, "here")
    size = decisions.untouched_rows + rows
    if not decisions.plan.columns.key:  # an update is a deletion and an insertion
        count -= totals.sent_rows if direction is Wait.PULL else totals.written
    if count > limit and (2 * count > size or (state and direction in state.held)):
        return f"the limit is {limit:,}, and the pass would delete {count:,} of {counted(size, 'row')} {where}"
    return None


def _approvals(manifests: Iterable[Manifest]) -> Relation:
    """Return the ranges of numbers whose deletions were approved at their site."""
    rows = ({"writer": each.writer, "above": above, "last": last} for each in manifests for above, last in each.approved)
    return Relation.of(rows, "writer string, above bigint, last bigint")


@rule(f"key string, {HELD}, is_exempt boolean")
def _deletions(decisions: DataFrame, *, approvals: DataFrame, direction: Wait, path: str, name: str) -> DataFrame:
    """Return the deletions of one direction. One `is_exempt` from the limit if another site has approved it."""
    is_push = F.lit(direction is Wait.PUSH)
    covers = is_push & F.expr("winner.origin = writer and winner.cn > above and winner.cn <= last")
    is_deletion = CONDITIONS["removed" if direction is Wait.PUSH else "deleted_rows"]
    rows = decisions.where(is_deletion).join(F.broadcast(approvals.distinct()), covers, "left")
    version = F.when(is_push, F.concat_ws(":", "winner.origin", "winner.cn"))
    return rows.select(
        "key", F.concat_ws(" ", F.lit(str(direction)), "key", version).alias("deletion"),
        F.lit(str(direction)).alias("direction"), F.lit(path).alias("path"), F.expr(name).alias("name"),
        F.col("writer").isNotNull().alias("is_exempt"),
    )  # fmt: skip


@rule("limited bigint, were_held bigint")
def _totals(reviewed: DataFrame) -> DataFrame:
    """Count the deletions to which the limit applies."""
    return reviewed.where("not is_exempt").agg(F.count("*").alias("limited"), F.count_if("was_held").alias("were_held"))


@rule(like="reviewed")
def _with_verdict(reviewed: DataFrame, *, verdict: Command | None) -> DataFrame:
    """Return the deletions that have a verdict, or none."""
    return reviewed.where(F.when(F.col("is_exempt"), Command.APPROVE).otherwise(F.col("verdict")).eqNullSafe(F.lit(verdict)))


@rule(amends="records", needs=("records", "rejected"))
def _undo_rejected_deletions(records: DataFrame, *, rejected: DataFrame) -> DataFrame:
    """Clear the recorded hash of these keys, as if the table had never had their rows.

    A row that a user has deleted here is then written again. One that another site has deleted is sent as an insertion, which
    supersedes that deletion.
    """
    rows = records.join(rejected.select("key", "direction"), "key", "left")
    cleared = {
        "hash": F.when(F.col("direction").isNull(), F.col("hash")),
        "seen": F.when(~F.col("direction").eqNullSafe(Wait.PUSH), F.col("seen")),
    }
    return rows.withColumns(cleared).select(*records.columns)
