"""Runs scenarios. All organizations share the same rounds.

Each organization advances to its own next event: a step, a scheduled task or a message delivery. Idle rounds are skipped,
which does not affect the results.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime
from itertools import count
from typing import TYPE_CHECKING, Any

from pyspark.sql import DataFrame, SparkSession

from pfspark.model.output_schemas import JsonRecord
from pfspark.query import json_records
from pfspark.query.folders.folder_names import FolderNames
from pfspark.replication import recovery
from pfspark.replication.advance import advance
from pfspark.replication.state import SCHEMAS, ReplicationState, due_times
from pfspark.sim import initial_state, output
from pfspark.sim.run_state import ScenarioRun
from pfspark.sim.scenario import Scenario
from pfspark.sim.steps import Step
from pfspark.sim.why_steps import WhyHistory
from pfspark.spark.data.conversion import rows_of
from pfspark.spark.data.relation import Relation
from pfspark.spark.graph.dag import rule
from pfspark.spark.jobs import labels
from pfspark.spark.scratch.checkpoint import CHECKPOINTS, Materializer
from pfspark.spark.scratch.scopes import scoped

if TYPE_CHECKING:
    from pfspark.sim.lake_writer import LakeWriter


def play(
    scenarios: Sequence[Scenario], spark: SparkSession, record: LakeWriter | None = None, materializer: Materializer = CHECKPOINTS
) -> Iterator[JsonRecord]:
    """Run the scenarios and yield their records. Each organization's records are in time order, with `end` last."""
    rows: dict[str, list[Any]] = defaultdict(list)
    for scenario in scenarios:
        for name, table_rows in initial_state.build(scenario).items():
            rows[name] += table_rows
    state = ReplicationState(spark, rows, materializer)
    if record:
        record.begin({name: rows[name] for name in SCHEMAS})
    yield from play_on(state, {scenario.name: ScenarioRun(scenario) for scenario in scenarios}, record)


@scoped
def play_on(state: ReplicationState, runs: Mapping[str, ScenarioRun], record: LakeWriter | None = None) -> Iterator[JsonRecord]:
    """Continue the organizations in `runs` from `state`, and yield their records."""
    history = WhyHistory(state, [run.scenario for run in runs.values()])
    names = _NameCache(state, runs)
    for result in rounds(state, runs, history, record):
        yield from _records(state, runs, history, result, names.current())
    yield from output.ends(state, runs)


@dataclass(frozen=True)
class Played:
    """The result of a round: each organization's `clock` row, without `org`, and the new rows of every table."""

    clock: Mapping[str, Mapping[str, Any]]
    outputs: Mapping[str, Relation]

    @property
    def turns(self) -> dict[str, datetime]:
        """The round time of each organization that took part."""
        return {org: columns["now"] for org, columns in self.clock.items()}


@scoped
def rounds(
    state: ReplicationState, runs: Mapping[str, ScenarioRun], history: WhyHistory, record: LakeWriter | None = None
) -> Iterator[Played]:
    """Run rounds lazily and yield their results, without producing output records."""
    for run in runs.values():
        run.save_backup(state)
    numbers = count(1)
    due = due_times(state, suspended=_suspended(runs))
    while indexes := _next_rounds(runs, due):
        with labels.in_round(next(numbers)):
            result, due = _round(state, runs, indexes, history, record)
        yield result


class _NameCache:
    """A cache of each organization's folder paths, valid until a hierarchy changes."""

    def __init__(self, state: ReplicationState, orgs: Collection[str]) -> None:
        self._state, self._orgs = state, orgs
        self._reset()

    def current(self) -> Mapping[str, FolderNames]:
        if any(self._state.table(name) is not table for name, table in self._sources.items()):  # an update replaces the object
            self._reset()
        return self._names

    def _reset(self) -> None:
        self._sources = {name: self._state.table(name) for name in ("stores", "folder_properties", "replica_lists")}
        self._names = {org: FolderNames(self._state, org) for org in self._orgs}


def _suspended(runs: Mapping[str, ScenarioRun]) -> set[str]:
    return {org for org, run in runs.items() if run.suspended}


def _next_rounds(runs: Mapping[str, ScenarioRun], due: Mapping[str, datetime]) -> dict[str, int]:
    indexes = {org: run.next_round(due.get(org)) for org, run in runs.items()}
    return {org: index for org, index in indexes.items() if index is not None}


@scoped
def _round(
    state: ReplicationState,
    runs: Mapping[str, ScenarioRun],
    indexes: Mapping[str, int],
    history: WhyHistory,
    record: LakeWriter | None,
) -> tuple[Played, dict[str, datetime]]:
    """Run a round. Return it, and when each organization's next message or task is due."""
    edits: list[Any] = []
    for org, index in indexes.items():
        steps = runs[org].advance_to(index)
        edits += initial_state.edits(runs[org].scenario, steps)
        _restore_and_restart(state, runs[org], steps, history, record)
    round_times = {org: runs[org].now for org in indexes}
    if edits:
        state.append("edits", edits)
    state.replace(
        "conditions",
        [
            {"org": org, "store": store, "cut": store in run.disconnected, "down": store in run.down}
            for org, run in runs.items()
            for store in sorted(run.disconnected | run.down)
        ],
    )
    state.replace("faults", [row for org in round_times for row in initial_state.faults(runs[org].scenario, runs[org].time)])
    clock = {org: runs[org].clock_row() for org in round_times}
    outputs = advance(state, clock)
    history.record_round(outputs, edits, round_times, indexes)
    for row in state.evaluator.collect(_violation_counts(outputs["violations"].node)).to_pylist():
        runs[row["org"]].violations[row["check"]] += row["count"]
    for org in round_times:
        runs[org].save_backup(state)
    suspended = _suspended(runs)
    due = due_times(state, suspended=suspended)
    if record:
        record.round(round_times, edits, outputs, due, suspended)
    return Played(clock, outputs), due


@scoped
def _records(
    state: ReplicationState,
    runs: Mapping[str, ScenarioRun],
    history: WhyHistory,
    result: Played,
    names: Mapping[str, FolderNames],
) -> Iterator[JsonRecord]:
    """Yield a round's refusals and messages, and then the results of its `show` and `why` steps."""
    outputs, round_times = result.outputs, result.turns
    yield from output.refusals(state, outputs["receipts"])
    yield from json_records.messages(state, outputs["messages"], names)
    yield from output.show_records(state, {org: runs[org] for org in round_times})
    if why_steps := {org: runs[org].why_steps for org in round_times if runs[org].why_steps}:
        now = rows_of("clock", ({"org": org, **columns} for org, columns in result.clock.items()))
        yield from history.answer_steps(why_steps, now, round_times)


def _restore_and_restart(
    state: ReplicationState, run: ScenarioRun, steps: Sequence[Step], history: WhyHistory, record: LakeWriter | None
) -> None:
    """Apply `restore` steps, and make restarted stores request status if the policy requires it."""
    org = run.scenario.name
    for step in steps:
        if step.verb == "restore":
            backup_time, backup = run.backup_at(step.args["to"])
            recovery.restore_store(state, org, step.args["store"], backup, run.now)
            history.restored(org, step.args["store"], run.now)
            if record:
                record.restored(org, step.args["store"], backup_time, run.now, state)
            state.take_unsaved()  # otherwise, without a lake, these rows would become outputs of the next round
    mode = run.scenario.policy.startup_status
    if run.restarted and mode != "off":
        recovery.restart(state, org, sorted(run.restarted), run.now, only_gaps=mode == "seeming_gaps")


@rule("org string, check string, count bigint")
def _violation_counts(violations: DataFrame) -> DataFrame:
    return violations.groupBy("org", "check").count()
