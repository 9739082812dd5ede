"""Invariance properties of a round: variations that must not change the stores' state or messages.

One scenario runs as several organizations that each differ in one respect, and their output records must be equal. Its
busiest round is then replayed from the same inputs under different execution conditions.
"""

from __future__ import annotations

import json
import random
import subprocess
import sys
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass, field, fields
from datetime import datetime
from typing import TYPE_CHECKING, Any, cast

import pyarrow as pa
import pyarrow.compute as pc
import pytest

from pfspark.config.resources import conf_folder
from pfspark.model.constants import Entry
from pfspark.model.output_schemas import JsonRecord
from pfspark.model.round_data import RoundOutputs
from pfspark.replication.advance import advance, output_key
from pfspark.replication.pipeline import graph
from pfspark.replication.state import ROUND_INPUTS, SCHEMAS, ReplicationState
from pfspark.sim import player
from pfspark.sim.run_state import ScenarioRun
from pfspark.sim.scenario import Scenario, parse
from pfspark.spark.data import limits
from pfspark.spark.data.conversion import local_frame, schema_of
from pfspark.spark.data.relation import Relation
from pfspark.spark.execution.scheduler import MAX_CONCURRENT_STEPS, Execution
from pfspark.spark.graph.dag import Node
from pfspark.spark.graph.traversal import steps
from pfspark.spark.scratch.spill import FILE_MATERIALIZER
from tests.sim.oracle_comparison import without_org
from tests.support.arrow_tables import arrow_state, collected
from tests.support.selection import only

if TYPE_CHECKING:
    from pyspark.sql import SparkSession
    from pyspark.sql.types import StructType

pytestmark = pytest.mark.integration

PLAIN, EVERY_ROUND, ALL_DIRTY, DUPLICATED, REDELIVERED = "plain", "every round", "all dirty", "twice", "again"
STORES = ("PFS1", "PFS2", "PFS3")
TEXT = """
name = "{name}"
profile = "modern"
start = 2026-01-05T20:00:00Z
end = "8h"
interval = "30m"
policy = {{ interval = "30m" }}
[stores]
PFS1 = {{ site = "Redmond" }}
PFS2 = {{ site = "Redmond", interval = "1h" }}
PFS3 = {{ site = "Paris", size_limit = "3KB" }}
[[links]]
sites = ["Redmond", "Paris"]
cost = 10
delay = "20m"
[folders."/A"]
replicas = ["PFS1", "PFS2", "PFS3"]
holds = "PFS1:1-5,PFS2:1-5,PFS3:1-5"
[folders."/B"]
replicas = ["PFS1", "PFS2"]
holds = "PFS1:1-3"
{steps}
"""
STEPS = [
    ("0m", "post", '{ store = "PFS1", folder = "/A", item = "plan" }'),
    ("30m", "post", '{ store = "PFS1", folder = "/A", count = 4 }'),
    ("30m", "rename_folder", '{ store = "PFS2", folder = "/B", name = "Bee" }'),
    ("31m", "cut", '["PFS3"]'),
    ("1h", "modify", '{ store = "PFS2", folder = "/A", item = "plan" }'),
    ("1h", "modify", '{ store = "PFS3", folder = "/A", item = "plan" }'),
    ("1h30m", "heal", '["PFS3"]'),
    ("1h30m", "post", '{ store = "PFS1", folder = "/A", count = 2 }'),
    ("1h30m", "post", '{ store = "PFS3", folder = "/A", count = 3 }'),
    ("1h30m", "post", '{ store = "PFS3", folder = "/B" }'),  # refused
    ("1h30m", "add_replica", '{ store = "PFS1", folder = "/B", replica = "PFS3" }'),
    ("1h30m", "show", '["state", "items", "folders"]'),
    ("2h", "delete", '{ store = "PFS1", folder = "/A", item = "PFS2:1" }'),
    ("2h", "post", '{ store = "PFS2", folder = "/B", count = 2 }'),
    ("3h", "remove_replica", '{ store = "PFS2", folder = "/A", replica = "PFS1" }'),
    ("4h", "show", '["state", "items", "folders"]'),
    ("7h30m", "show", '["state", "items", "folders"]'),
]
SHOWN_LAST = "2026-01-06T03:30:00Z"
BUSY = datetime.fromisoformat("2026-01-05T22:00:00+00:00")
"""A round with messages of all types, edits at several stores, gaps and timers."""


def scenario(name: str) -> Scenario:
    steps = "\n".join(f'[[steps]]\nat = "{at}"\n{action} = {value}' for at, action, value in STEPS)
    return parse(TEXT.format(name=name, steps=steps), name, conf_folder())


@dataclass
class Run:
    """The output records of each variant, and the inputs and outputs of the busy round."""

    records: dict[str, list[JsonRecord]] = field(default_factory=dict)
    inputs: dict[str, pa.Table] = field(default_factory=dict)
    clocks: list[dict[str, Any]] = field(default_factory=list)
    outputs: dict[str, pa.Table] = field(default_factory=dict)
    rounds: Counter[str] = field(default_factory=Counter)


RUN = Run()


def shared_run_scenarios(config: pytest.Config) -> list[Scenario]:
    """Return the variants that this module adds to the shared run."""
    return [scenario(name) for name in (PLAIN, EVERY_ROUND, ALL_DIRTY, DUPLICATED, REDELIVERED)]


@contextmanager
def shared_run_context(config: pytest.Config) -> Iterator[None]:
    """Apply each variant's perturbation, and capture the busy round.

    One organization has all folders marked dirty, one gets every message twice, one gets every message again a round later, and
    one runs idle rounds too.
    """
    later: list[dict[str, Any]] = []
    next_round = ScenarioRun.next_round

    def due(state: ReplicationState, org: str, clocks: Mapping[str, Mapping[str, Any]]) -> list[dict[str, Any]]:
        in_flight = of_org(arrow_state(state)["in_flight"], org).to_pylist()
        return [row for row in in_flight if row["due"] <= clocks[org]["now"]]

    def play(state: ReplicationState, clocks: Mapping[str, Mapping[str, Any]]) -> dict[str, Relation]:
        RUN.rounds.update(clocks.keys())
        if ALL_DIRTY in clocks:
            replicas = of_org(arrow_state(state)["replicas"], ALL_DIRTY).to_pylist()
            state.append("agenda", [noop_task(row, clocks[ALL_DIRTY]["now"]) for row in replicas])
        if DUPLICATED in clocks:
            state.append("in_flight", due(state, DUPLICATED, clocks))
        if REDELIVERED in clocks:
            in_flight = due(state, REDELIVERED, clocks)
            unreachable = {row["store"] for row in of_org(arrow_state(state)["conditions"], REDELIVERED).to_pylist()}
            state.append("in_flight", later)
            later[:] = [row for row in in_flight if row["recipient"] not in unreachable]  # lost deliveries are not repeated
        busy = PLAIN in clocks and clocks[PLAIN]["now"] == BUSY
        if busy:
            RUN.inputs = {name: of_org(arrow_state(state)[name]) for name in ROUND_INPUTS}
            RUN.clocks = [{"org": PLAIN, **clocks[PLAIN]}]
        outputs = advance(state, clocks)
        if busy:
            RUN.outputs = {name: of_org(table) for name, table in rule_outputs(outputs, state).items()}
        keep = [kind != "look" for kind in arrow_state(state)["agenda"]["why"].to_pylist()]
        state.replace("agenda", arrow_state(state)["agenda"].filter(pa.array(keep, pa.bool_())))
        return outputs

    def grid(run_state: Any, due: datetime | None) -> int | None:
        return next_round(run_state, run_state.scenario.start if run_state.scenario.name == EVERY_ROUND else due)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(player, "advance", play)
        patch.setattr(ScenarioRun, "next_round", grid)
        yield


@pytest.fixture
def run(scenario_records: dict[str, list[JsonRecord]]) -> Run:
    """The results of the shared run."""
    RUN.records = scenario_records
    return RUN


def rule_outputs(results: Mapping[str, Relation], state: ReplicationState) -> dict[str, pa.Table]:
    """Return the fields of `RoundOutputs`. In the result of `advance`, the name of a state table selects its update instead."""
    return {each.name: collected(results[output_key(each.name)], state.spark) for each in fields(RoundOutputs)}


def noop_task(replica: Mapping[str, Any], now: datetime) -> dict[str, Any]:
    """Return a task that no rule handles, so that it only marks the folder as dirty."""
    key = {name: replica[name] for name in ("org", "store", "folder")}
    return {**key, "why": "look", "peer": "", "attempt": 0, "since": None, "due": now}


def of_org(table: pa.Table, org: str = PLAIN) -> pa.Table:
    return table.filter(pc.equal(table["org"], org))


# --- scenario variants ---


def test_scenario_covers_all_message_types_and_outputs(run: Run) -> None:
    """The other tests are meaningful only if the scenario has enough activity."""
    records = run.records[PLAIN]
    assert {"0x2", "0x4", "0x8", "0x80000004", "0x10", "0x20"} <= {record.get("type") for record in records}
    assert {"refused", "state", "item", "folder"} <= {record["kind"] for record in records}
    assert records[-1]["converged"]
    assert min(run.outputs[name].num_rows for name in ("changes", "messages", "receipts", "state", "backfill")) > 0
    assert len(set(run.inputs["in_flight"]["recipient"].to_pylist())) == len(STORES)


@pytest.mark.data_loss
def test_skipping_idle_rounds_equals_running_them(run: Run) -> None:
    assert run.rounds[EVERY_ROUND] == 17 > run.rounds[PLAIN]
    assert without_org(run.records[EVERY_ROUND]) == without_org(run.records[PLAIN])


@pytest.mark.data_loss
def test_processing_all_folders_equals_processing_dirty_ones(run: Run) -> None:
    assert without_org(run.records[ALL_DIRTY]) == without_org(run.records[PLAIN])


@pytest.mark.rule("R34")
@pytest.mark.data_loss
def test_duplicate_delivery_in_one_round_changes_nothing(run: Run) -> None:
    """A duplicated request is answered only once."""
    assert without_org(run.records[DUPLICATED]) == without_org(run.records[PLAIN])


@pytest.mark.data_loss
def test_redelivery_in_a_later_round_converges_to_the_same_state(run: Run) -> None:
    """A redelivered request may be answered again, but the final state is the same."""
    assert final_records(run.records[REDELIVERED]) == final_records(run.records[PLAIN])


def final_records(records: Sequence[JsonRecord]) -> list[JsonRecord]:
    """Return the last CNSet, item, folder and end records, without peer state, which depends on the messages sent."""
    last = [record for record in without_org(records, "state", "item", "folder", "end") if record["at"] >= SHOWN_LAST]
    return [{key: value for key, value in record.items() if key not in ("reported", "sent")} for record in last]


# --- replays of the busy round ---

NOT_COMPARED = ("dirty", "peer_incarnations")  # the processed keys, and a view that is passed on in full
DIRECTORY = ("stores", "links", "ingested_edit_ids")


def replay(spark: SparkSession, inputs: Mapping[str, pa.Table], clocks: Sequence[Mapping[str, Any]]) -> dict[str, pa.Table]:
    """Run one round on the given inputs, and return its outputs."""
    state = ReplicationState(spark, inputs)
    return rule_outputs(
        advance(state, {row["org"]: {name: value for name, value in row.items() if name != "org"} for row in clocks}), state
    )


class Exhaustive(Execution):
    """Runs every step, even if its inputs are empty."""

    def can_skip(self, step: Node) -> bool:
        return False


def step_results(spark: SparkSession, run: Run, execution_class: type[Execution]) -> Mapping[Node, Relation]:
    """Return the result of each step of the busy round."""
    sources = {name: Relation.of(table, SCHEMAS[name]) for name, table in run.inputs.items()}
    with ThreadPoolExecutor(MAX_CONCURRENT_STEPS) as threads:
        execution = execution_class(
            spark, sources | {"clock": Relation.of(run.clocks, schema_of("clock"))}, threads, FILE_MATERIALIZER
        )
        execution.execute(vars(graph()))
        return execution.results


def row_multiset(table: pa.Table) -> Counter[str]:
    """Return the rows as a multiset, ignoring the organization name and the order within lists."""
    return Counter(json.dumps(with_sorted_lists({**row, "org": ""}), default=str, sort_keys=True) for row in table.to_pylist())


def with_sorted_lists(row: Mapping[str, Any]) -> dict[str, Any]:
    return {
        key: sorted(value, key=lambda each: json.dumps(each, default=str)) if isinstance(value, list) else value
        for key, value in row.items()
    }


def differences(actual: Mapping[str, pa.Table], expected: Mapping[str, pa.Table]) -> dict[str, Any]:
    diffs = {}
    for name in expected.keys() - set(NOT_COMPARED):
        one, other = row_multiset(actual[name]), row_multiset(expected[name])
        if one != other:
            diffs[name] = {
                "too much": sorted((one - other).elements())[:3],
                "too little": sorted((other - one).elements())[:3],
            }
    return diffs


@pytest.mark.exhaustive
@pytest.mark.parametrize("partitions", only(2, among=[2, 8]))
@pytest.mark.data_loss
def test_order_and_partitions_do_not_matter(spark: SparkSession, run: Run, partitions: int) -> None:
    """Shuffle and repartition every input and intermediate result. No step is skipped, so every rule is planned."""
    rng = random.Random(partitions)

    class Shuffling(Exhaustive):
        def _small_step(self, step: Node) -> None:
            """A small step would read its inputs as one partition."""

        def complete(self, step: Node, result: Relation) -> None:
            if result.rows is not None:
                order = list(range(result.rows.num_rows))
                rng.shuffle(order)
                rows, schema = result.rows.take(pa.array(order, pa.int64())), result.columns
                result = Relation(lambda spark: local_frame(spark, rows, schema).repartition(partitions), rows, schema=schema)
            super().complete(step, result)

    results = step_results(spark, run, Shuffling)
    outputs = graph()
    rows = {each.name: to_arrow(spark, results[cast(Node, getattr(outputs, each.name))]) for each in fields(RoundOutputs)}
    assert not differences(rows, run.outputs)


@pytest.mark.exhaustive
@pytest.mark.data_loss
def test_uncached_execution_gives_the_same_rows(spark: SparkSession, run: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    """With the cache off, every non-empty result that Spark computes stays on the executors."""
    on_executors = []

    class Recording(Execution):
        def complete(self, step: Node, result: Relation) -> None:
            on_executors.append(bool(result.scratch))
            super().complete(step, result)

    monkeypatch.setenv(limits.CACHE_VARIABLE, "0")
    results = step_results(spark, run, Recording)
    outputs = graph()
    rows = {each.name: to_arrow(spark, results[cast(Node, getattr(outputs, each.name))]) for each in fields(RoundOutputs)}
    assert not differences(rows, run.outputs)
    assert sum(on_executors) > 30


def to_arrow(spark: SparkSession, relation: Relation) -> pa.Table:
    return relation.frame(spark).toArrow() if relation.rows is None else relation.rows


@pytest.mark.data_loss
def test_rules_match_their_declarations(spark: SparkSession, run: Run) -> None:
    """Each rule has its declared columns, and skipping it is safe.

    If its `drives` inputs or one of its `needs` inputs are empty, it returns no rows, or the input that it `amends` unchanged.
    """
    results = step_results(spark, run, Exhaustive)
    execution = Execution(spark, {}, cast(ThreadPoolExecutor, None))
    mismatches = []
    for step in {each.rule.name: each for each in results if each.rule}.values():
        rule = step.rule
        assert rule is not None
        like = step.inputs_for([rule.like])
        expected = results[like[0]].frame(spark).schema if like and not rule.returns else execution.schema(step)
        for empty in (rule.drives, *((name,) for name in rule.needs)):
            if not empty:
                continue
            emptied = set(step.inputs_for(empty))
            inputs = {each: results[each].frame(spark) for each in step.inputs}
            # The optimizer prunes the plan above `limit(0)`. The rule that would do so for a false filter is turned off.
            arguments = {each: rows.limit(0) if each in emptied else rows for each, rows in inputs.items()}
            actual = step.call(arguments.__getitem__)
            amended = [arguments[each] for each in step.inputs_for([rule.amends])]
            if columns(actual.schema) != columns(expected):
                mismatches.append((rule.name, columns(actual.schema) ^ columns(expected)))
            if row_multiset(actual.toArrow()) != (row_multiset(amended[0].toArrow()) if amended else Counter()):
                mismatches.append((rule.name, empty))
    assert not mismatches


def columns(schema: StructType) -> set[tuple[str, str]]:
    """Return the column names and types, ignoring order, because DataFrames are combined by name."""
    return {(each.name, each.dataType.simpleString()) for each in schema}


def test_graph_has_no_duplicate_steps() -> None:
    """No materialized rule is applied twice to the same arguments. Inline rules may be."""
    outputs = graph()
    number: dict[Node, int] = {}
    seen: dict[object, int] = {}

    def canonical(value: object) -> object:
        if isinstance(value, tuple):
            return tuple(map(canonical, value))
        return ("frame", number[value]) if isinstance(value, Node) else value

    duplicates = []
    for step in steps(getattr(outputs, each.name) for each in fields(RoundOutputs)):
        key = (step.rule or step.name, tuple((name, canonical(value)) for name, value in step.bindings.items()))
        if key in seen and step.rule and not step.rule.inline:
            duplicates.append(f"{step.phase}: {step.rule.name}")
        number[step] = seen.setdefault(key, len(seen))
    assert not duplicates


def test_building_the_graph_does_not_start_spark() -> None:
    script = (
        "from pfspark.replication.pipeline import graph; from pyspark.sql import SparkSession as S; "
        "graph(); print(S.getActiveSession())"
    )
    done = subprocess.run([sys.executable, "-c", script], capture_output=True, text=True, check=True)
    assert done.stdout == "None\n"


@pytest.mark.exhaustive
def test_each_store_in_isolation_gives_the_same_outputs(spark: SparkSession, run: Run) -> None:
    """Each store sees only its own rows, its inbox, the changes that it holds or receives, and the directory."""
    alone = [isolated_inputs(run.inputs, store) for store in STORES]
    inputs = {name: pa.concat_tables([each[name] for each in alone]) for name in run.inputs}
    clocks = [{**run.clocks[0], "org": f"{store} alone"} for store in STORES]
    outputs = replay(spark, inputs, clocks)
    assert {row for row in outputs["state"]["org"].to_pylist()} > {f"{STORES[0]} alone"}
    assert not differences(outputs, run.outputs)


def isolated_inputs(inputs: Mapping[str, pa.Table], store: str) -> dict[str, pa.Table]:
    isolated = {}
    held = numbers_at(inputs, store)
    for name, table in inputs.items():
        rows = table.to_pylist()
        if name == "in_flight":
            rows = [row for row in rows if row["recipient"] == store]
        elif name == "changes":
            rows = [row for row in rows if (row["folder"], row["origin"], row["cn"]) in held]
        elif name not in (*DIRECTORY, "in_flight_statuses"):
            rows = [row for row in rows if row["store"] == store]
        isolated[name] = pa.Table.from_pylist([{**row, "org": f"{store} alone"} for row in rows], schema=table.schema)
    return isolated


def numbers_at(inputs: Mapping[str, pa.Table], store: str) -> set[tuple[str, str, int]]:
    """Return the (folder, origin, number) of each change that a store has applied or is about to receive."""
    held = [
        (row["folder"], row) for row in inputs["state"].to_pylist() if row["store"] == store and row["entry"] == Entry.APPLIED
    ]
    incoming = [
        (row["folder"], span) for row in inputs["in_flight"].to_pylist() if row["recipient"] == store for span in row["carries"]
    ]
    return {
        (folder, span["origin"], cn) for folder, span in [*held, *incoming] for cn in range(span["cn_min"], span["cn_max"] + 1)
    }
