"""The records that a simulation prints after each round and at its end."""

from __future__ import annotations

import heapq
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence

from pyspark.sql import DataFrame
from pyspark.sql import functions as F

from pfspark.model.constants import Outcome
from pfspark.model.output_schemas import JsonRecord
from pfspark.query import json_records
from pfspark.query.state import store_state
from pfspark.replication.state import ReplicationState
from pfspark.rules import invariants
from pfspark.sim import initial_state
from pfspark.sim.run_state import ScenarioRun
from pfspark.spark.data.relation import Relation
from pfspark.spark.graph.dag import rule


def refusals(state: ReplicationState, receipts: Relation) -> Iterator[JsonRecord]:
    """Yield a record for each edit or message that a round rejected."""
    for row in state.evaluator.records(_refused(receipts.node), ("org", "place", "store", "message_id", "edit_id")):
        is_edit = row["edit_id"] is not None
        yield {
            "org": row["org"],
            "at": json_records.format_time(row["at"]),
            "kind": "refused",
            "store": row["store"],
            "what": "edit" if is_edit else "message",
            "step": initial_state.step_number(row["place"]) if is_edit else None,
            "reason": row["reason"],
        }


@rule(like="receipts")
def _refused(receipts: DataFrame) -> DataFrame:
    return receipts.where(F.col("outcome") == Outcome.REFUSED).fillna({"place": 0, "message_id": ""})


def show_records(state: ReplicationState, runs: Mapping[str, ScenarioRun]) -> Iterator[JsonRecord]:
    """Yield the results of a round's `show` steps, in the order of the organizations and their steps."""
    for batch in _ascending_batches(org for org, run in runs.items() if run.show_kinds):
        queries: dict[tuple[str, int], dict[str, int]] = defaultdict(dict)
        for org in batch:
            kinds = runs[org].show_kinds
            for position, kind in enumerate(kinds):
                queries[kind, kinds[:position].count(kind)][org] = position
        streams = [_show(state, runs, kind, positions) for (kind, _), positions in queries.items()]
        yield from (record for _, record in heapq.merge(*streams, key=lambda each: each[0]))


def _ascending_batches(names: Iterable[str]) -> Sequence[Sequence[str]]:
    """Split names into consecutive ascending batches.

    Query results are sorted by organization, so each batch can share one query without buffering.
    """
    batches: list[list[str]] = []
    for name in names:
        if not batches or name < batches[-1][-1]:
            batches.append([])
        batches[-1].append(name)
    return batches


def _show(
    state: ReplicationState, runs: Mapping[str, ScenarioRun], kind: str, positions: Mapping[str, int]
) -> Iterator[tuple[tuple[str, int], JsonRecord]]:
    """Return the records of one kind for the organizations in `positions`, each with its sort key."""
    at = {org: runs[org].now for org in positions}
    if kind == "items":
        records = json_records.items(state, at, {org: runs[org].scenario.policy.conflict for org in at})
    else:
        records = {"state": json_records.state, "folders": json_records.folders}[kind](state, at)
    return (((record["org"], positions[record["org"]]), record) for record in records)


def ends(world: ReplicationState, playing: Mapping[str, ScenarioRun]) -> Iterator[JsonRecord]:
    """Check the invariants, and yield the `end` record of each organization."""
    evaluator, inputs = world.evaluator, {name: world.relation(name) for name in invariants.AUDITED_TABLES}
    results = evaluator.run_all({"broken": invariants.graph(), "summary": store_state.summary(world)}, inputs)
    summaries = {row["org"]: row for row in evaluator.collect(results["summary"]).to_pylist()}
    violations = {org: run.violations.copy() for org, run in playing.items()}
    for row in evaluator.collect(results["broken"]).to_pylist():
        if row["org"] in violations:
            violations[row["org"]][invariants.CHECKS[int(row["check"])].id] += row["rows"]
    for org, run in playing.items():
        scenario, summary, violated = run.scenario, summaries.get(org, store_state.EMPTY_SUMMARY), violations[org]
        yield {
            "org": scenario.name,
            "at": json_records.format_time(run.end_time()),
            "kind": "end",
            "rounds": (scenario.end - scenario.start) // scenario.interval + 1,
            "converged": summary["converged"],
            "missing": summary["missing"],
            "violations": violated.total(),
            **({"broken": dict(sorted(violated.items()))} if violated else {}),
        }
