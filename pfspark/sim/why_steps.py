"""The `why` steps of scenarios, answered from a history like the one that a lake keeps."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from datetime import datetime

import pyarrow as pa
from pyspark.sql import DataFrame

from pfspark.config.schedules import RoundGrid
from pfspark.model.keys import STORE_KEY
from pfspark.model.output_schemas import JsonRecord
from pfspark.query.explain import reasons, subjects, why_queries
from pfspark.query.json_records import of_row
from pfspark.replication.state import SCHEMAS, ReplicationState, organizations, times
from pfspark.rules.dataframe_ops import materialized
from pfspark.sim import initial_state
from pfspark.sim.scenario import Scenario
from pfspark.sim.steps import Step
from pfspark.spark.data.conversion import schema_of
from pfspark.spark.data.relation import Relation
from pfspark.spark.graph.dag import rule

TABLES = ("state", "backfill", "receipts", "messages")
"""The outputs of a round that `why` reads later."""
_STEPS = "org string, store string, folder string, item string, properties map<string,string>, place bigint"
"""`why` steps in the columns that `subjects.resolve_folder_refs` reads."""

Replica = tuple[str, str, str]


class WhyHistory:
    """The history of the organizations whose scenario has a `why` step."""

    def __init__(self, world: ReplicationState, scenarios: Sequence[Scenario]) -> None:
        """Record the initial state, timestamped at the start of each scenario."""
        self._scenarios = {each.name: each for each in scenarios if any(step.verb == "why" for step in each.steps)}
        self._state, self._evaluator = world, world.evaluator
        self._orgs = organizations(self._scenarios)
        self._history = {name: Relation.empty(schema_of(name, ("round",))) for name in TABLES}
        self._history["edits"] = Relation.empty(SCHEMAS["edits"])
        self._rounds: dict[tuple[str, datetime], int] = {}
        if self._scenarios:
            self._record_state(self._orgs, {name: each.start for name, each in self._scenarios.items()})

    def record_round(
        self,
        outputs: Mapping[str, Relation],
        edits: Sequence[JsonRecord],
        round_times: Mapping[str, datetime],
        round_indexes: Mapping[str, int],
    ) -> None:
        """Record a round's outputs and new edits. `round_indexes` counts the earlier rounds of each organization."""
        if self._scenarios:
            for name in TABLES:
                self._append(name, self._evaluator.matching(outputs[name], self._orgs))
            self._append("edits", Relation.of((row for row in edits if row["org"] in self._scenarios), SCHEMAS["edits"]))
            self._rounds |= {(org, now): round_indexes[org] + 1 for org, now in round_times.items() if org in self._scenarios}

    def restored(self, org: str, store: str, now: datetime) -> None:
        """Replace the history of a store's state with what it has after a restore."""
        if org in self._scenarios:
            key = Relation.of([{"org": org, "store": store}], "org string, store string")
            self._history["state"] = self._evaluator.run(_without_stores(self._history["state"].node, stores=key.node))
            self._record_state(key, {org: now})

    def _record_state(self, keys: Relation, at: Mapping[str, datetime]) -> None:
        rows = self._state.restricted(keys).node("state")
        self._append("state", self._evaluator.run(_with_time(rows, times=times(at).node)))

    def _append(self, name: str, rows: Relation) -> None:
        if not rows.is_empty:
            both = self._history[name].union(rows)
            self._history[name] = both if both.is_cached else self._evaluator.run(materialized(both.node))

    def answer_steps(
        self, due_steps: Mapping[str, Sequence[Step]], clock: pa.Table, at: Mapping[str, datetime]
    ) -> Iterator[JsonRecord]:
        """Yield the records of the `why` steps that are due, by organization and step."""
        state = self._state.restricted(organizations(due_steps))
        rounds = ({"org": org, "now": now, "round": number} for (org, now), number in self._rounds.items() if org in due_steps)
        grids = {org: RoundGrid(at[org], self._scenarios[org].interval) for org in due_steps}
        context = why_queries.Context(
            state, self._history.__getitem__, Relation.of(rounds, why_queries.ROUNDS).node, clock, grids, at
        )
        records = defaultdict(list)
        for batch in self._batches(due_steps, state):
            targets = subjects.relation((*replica, step["item"]) for replica, step in batch.items())
            results = why_queries.compute_findings(context, targets, all_refusals=True)
            for row in self._evaluator.records(reasons.describe(results.node), reasons.SORT):
                records[batch[row["org"], row["store"], row["folder_id"]]["place"]].append(of_row("why", row))
        for position in sorted(records):
            yield from records[position]

    def _batches(self, due_steps: Mapping[str, Sequence[Step]], state: ReplicationState) -> list[dict[Replica, JsonRecord]]:
        """Split the steps into as few batches as possible, each with at most one step per replica."""
        steps = ((org, step.args) for org, org_steps in due_steps.items() for step in org_steps)
        rows = (
            {
                "org": org, "store": args["store"], "item": args["item"], "place": position,
                "folder": str(initial_state.resolve_folder(self._scenarios[org], args["folder_ref"])),
            }
            for position, (org, args) in enumerate(steps)
        )  # fmt: skip
        resolved = subjects.resolve_folder_refs(Relation.of(rows, _STEPS).node, changes=state.node("changes"))
        batches: list[dict[Replica, JsonRecord]] = []
        for step in self._evaluator.records(resolved, ["place"]):
            replica = step["org"], step["store"], step["folder"]
            open_batch = next((batch for batch in batches if replica not in batch), None)
            if open_batch is None:
                batches.append(open_batch := {})
            open_batch[replica] = step
        return batches


@rule(like="rows", adds="at timestamp")
def _with_time(rows: DataFrame, *, times: DataFrame) -> DataFrame:
    return rows.join(times.withColumnRenamed("now", "at"), "org")


@rule(like="rows")
def _without_stores(rows: DataFrame, *, stores: DataFrame) -> DataFrame:
    return rows.join(stores, list(STORE_KEY), "left_anti")
