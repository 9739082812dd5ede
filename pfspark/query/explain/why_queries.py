"""The inputs of `why`, from a lake or a simulation, and the queries that compute its results."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from datetime import datetime

import pyarrow as pa
from pyspark.sql import DataFrame

from pfspark.config.schedules import RoundGrid
from pfspark.query.explain import causes, pending_deletions, reasons, subjects
from pfspark.query.folders.remote_paths import paths_at_all_stores
from pfspark.query.state import store_state
from pfspark.replication import resubmission
from pfspark.replication.state import ReplicationState, times
from pfspark.rules import scope
from pfspark.rules.dataframe_ops import outside_folders, union_all
from pfspark.spark.data.conversion import schema_of
from pfspark.spark.data.relation import Relation

GRID = "org string, now timestamp, anchor timestamp, every_s bigint"
"""The time of each organization's last round, and the times at which it runs rounds."""
ROUNDS = "org string, now timestamp, round bigint"
"""The round that an organization ran at each time."""


@dataclass(frozen=True)
class Context:
    """The inputs of `why`.

    Attributes:
        state: The state after the round in question.
        history: Returns the past rows of `state`, `backfill`, `receipts`, `messages` or `edits`.
        rounds: A node with the columns of `ROUNDS`.
        clock: The policy of each organization, and the time after which its next round runs.
        grids: The round times of each organization in question.
        at: The time to report for each organization.
    """

    state: ReplicationState
    history: Callable[[str], Relation]
    rounds: DataFrame
    clock: pa.Table
    grids: Mapping[str, RoundGrid]
    at: Mapping[str, datetime]

    @property
    def grid(self) -> Relation:
        """The grids as rows of `GRID`."""
        now = {row["org"]: row["now"] for row in self.clock.select(["org", "now"]).to_pylist()}
        return Relation.of(({"org": org, "now": now[org], **each.columns()} for org, each in self.grids.items()), GRID)


def compute_findings(context: Context, questions: Relation, *, all_refusals: bool = False) -> Relation:
    """Compute and materialize the findings of `why`, which `reasons.describe` formats as text.

    Args:
        context: The state and history to read.
        questions: Rows of `subjects.QUESTIONS`.
        all_refusals: Also report the refused edits of an item that has change numbers.
    """
    state, evaluator = context.state, context.state.evaluator
    folders = evaluator.run(scope.distinct_folders(questions.node))
    items = evaluator.run(subjects.with_item(questions.node))
    ranges = evaluator.run(subjects.item_ranges(items.node, changes=state.restricted(folders).node("changes")))
    unnumbered_items = items if all_refusals else evaluator.run(outside_folders(items.node, ranges.node))
    findings = reasons.findings(
        explain(context, questions, ranges, folders).node,
        _unnumbered_edits(context, questions, unnumbered_items),
        conditions=state.node("conditions"),
        grid=context.grid.node,
    )
    return evaluator.run(
        reasons.annotated(
            findings,
            paths=paths_at_all_stores(state),
            folder_properties=state.node("folder_properties"),
            stores=state.node("stores"),
            rounds=context.rounds,
            times=times(context.at).node,
        )
    )


def explain(context: Context, questions: Relation, ranges: Relation, folders: Relation) -> Relation:
    """Explain the `ranges`, and all missing changes for questions without an item.

    See `pending_deletions.preempt` for the columns. Only the state and history of `folders` are read. Numbers that were never
    assigned have no row.
    """
    evaluator, restricted, grid = context.state.evaluator, context.state.restricted(folders), context.grid

    def history(name: str) -> DataFrame:
        return evaluator.matching(context.history(name), folders).node

    queried, clock = subjects.without_item(questions.node), Relation.of(context.clock, schema_of("clock")).node
    graph = causes.graph(restricted, history, item_ranges=ranges.node, queried_replicas=queried, grid=grid.node, clock=clock)
    notices = pending_deletions.deletion_notices(pending_deletions.acting_replicas(graph), context.state, grid.node)
    return evaluator.run(pending_deletions.preempt(graph, notices=notices))


def _unnumbered_edits(context: Context, questions: Relation, refusal_questions: Relation) -> DataFrame:
    """Return the pending edits that match `questions`, and the refused edits that match the subset `refusal_questions`."""
    changes = context.state.node("changes")
    parts = [subjects.matching_edits(store_state.pending_edits(context.state), questions=questions.node)]
    if not refusal_questions.is_empty:
        refusals = resubmission.refused(context.history("receipts").node)
        refused = subjects.refused_edits(context.history("edits").node, refusals=refusals, questions=refusal_questions.node)
        parts.append(
            subjects.matching_edits(subjects.resolve_folder_refs(refused, changes=changes), questions=refusal_questions.node)
        )
    return subjects.distinct_edits(union_all(*parts))
