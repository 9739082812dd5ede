"""What-if analysis: simulate an organization and its variants in the same rounds, and compare the outcomes."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Callable, Iterator, Mapping
from dataclasses import replace
from datetime import datetime, timedelta
from functools import reduce

from pyspark.sql import DataFrame
from pyspark.sql import functions as F

from pfspark import cntext
from pfspark.model.constants import BackfillStep, MessageType, Outcome, ReplicaStatus
from pfspark.model.keys import REPLICA_KEY
from pfspark.model.output_schemas import JsonRecord
from pfspark.model.units import TICK
from pfspark.query import json_records
from pfspark.query.folders.folder_names import FolderNames
from pfspark.query.state import store_state
from pfspark.replication import recovery
from pfspark.replication.state import SCHEMAS, ReplicationState, organizations
from pfspark.rules.dataframe_ops import materialized
from pfspark.sim import comparison, initial_state, player
from pfspark.sim.baseline import Baseline
from pfspark.sim.run_state import ScenarioRun
from pfspark.sim.scenario import Scenario
from pfspark.sim.steps import Step
from pfspark.sim.why_steps import WhyHistory
from pfspark.spark.data.conversion import schema_of
from pfspark.spark.data.relation import Relation
from pfspark.spark.graph.dag import rule
from pfspark.spark.scratch.scopes import scoped

BASELINE_NAME = "as it is"
"""The name of the baseline."""
EDIT_PREFIX = "what if"
"""The prefix of simulated edit IDs. It differs from `step`, which a lake made from a scenario already uses."""
COMPARED_TABLES = ("receipts", "changes", "replicas", "backfill", "messages", "state")
"""The tables in which variants can differ, in the order in which a round writes them."""
SENDING_RULES = {
    MessageType.HIERARCHY: "R65", MessageType.CONTENT: "R66", MessageType.BACKFILL_REQUEST: "R67",
    MessageType.HIERARCHY_RESPONSE: "R68", MessageType.CONTENT_RESPONSE: "R68", MessageType.STATUS: "R69",
    MessageType.STATUS_REQUEST: "R70",
}  # fmt: skip
"""The ID of the rule that sends each message type."""


Progress = Callable[[timedelta, timedelta], object]
"""Called with the completed and the total simulated time."""


class History:
    """The outputs of simulated rounds.

    Attributes:
        state: The state after the last round.
        rounds: The number of rounds of each variant.
        peaks: The largest size of each variant's backfill arrays, and when it was first reached.
    """

    def __init__(self, state: ReplicationState) -> None:
        """Create an empty history."""
        self.state = state
        self.rounds: Counter[str] = Counter()
        self.peaks: dict[str, tuple[int, datetime | None]] = defaultdict(lambda: (0, None))
        self._parts = {name: [Relation.empty(schema_of(name, ("round", "status")))] for name in COMPARED_TABLES}

    @scoped
    def add(self, result: player.Played) -> None:
        """Record the round that was just applied to `state`."""
        evaluator, round_times = self.state.evaluator, result.turns
        for name, parts in self._parts.items():
            if (rows := result.outputs[name].select(parts[0].columns)).is_empty:
                continue
            # Merging parts of similar size keeps plans short, without rewriting the whole history in every round.
            while parts and parts[-1].estimated_rows <= 2 * rows.estimated_rows:
                rows = parts.pop().union(rows)
            parts.append(rows if rows.is_cached else evaluator.run(materialized(rows.node)))
        self.rounds.update(round_times.keys())
        for row in evaluator.collect(comparison.backlog(self.state.node("backfill_array"))).to_pylist():
            if row["org"] in round_times and row["size"] > self.peaks[row["org"]][0]:
                self.peaks[row["org"]] = row["size"], round_times[row["org"]]

    def node(self, name: str) -> DataFrame:
        """Return the rows that the rounds added to a table, as a graph input."""
        return reduce(Relation.union, self._parts[name]).node


def compare(
    state: ReplicationState, baseline: Baseline, variants: Mapping[str, Scenario], until: datetime, progress: Progress
) -> Iterator[JsonRecord]:
    """Simulate from `state` until a time, and yield a record for the baseline and for each variant."""
    scenarios = {BASELINE_NAME: baseline.scenario, **variants}
    history = _simulate(state, baseline, scenarios, until, progress)
    names = {name: FolderNames(history.state, name) for name in scenarios}
    differences = _first_differences(history, {name: names[name] for name in variants})
    for name, metrics in _metrics(history, names, baseline.now):
        yield {
            "org": baseline.scenario.name, "at": json_records.format_time(baseline.now), "kind": "whatif",
            "world": "as_is" if name == BASELINE_NAME else "what_if", "variant": None if name == BASELINE_NAME else name,
            "until": json_records.format_time(until), **metrics, "difference": differences.get(name),
        }  # fmt: skip


def erased_replicas(
    state: ReplicationState, baseline: Baseline, variant: Scenario, until: datetime, progress: Progress
) -> list[JsonRecord]:
    """Simulate one variant without the baseline, and return the replicas that it erases."""
    org = baseline.scenario.name
    history = _simulate(state, baseline, {org: variant}, until, progress)
    return _erased_by_variant(history, {org: FolderNames(history.state, org)})[org]


def _simulate(
    initial: ReplicationState, baseline: Baseline, scenarios: Mapping[str, Scenario], until: datetime, progress: Progress
) -> History:
    state = _copy_per_variant(initial, baseline.scenario.name, scenarios)
    reconfigured = [name for name, scenario in scenarios.items() if _configuration(scenario) != _configuration(baseline.scenario)]
    if reconfigured:
        recovery.review_replicas(state, dict.fromkeys(reconfigured, baseline.now))
    intake = _intake_steps(state, scenarios, baseline.now, until)
    runs = {}
    for name, scenario in scenarios.items():
        steps = sorted((*intake[name], *scenario.steps), key=lambda step: step.at)
        variant = replace(scenario, name=name, end=until, steps=tuple(steps), edits=EDIT_PREFIX)
        runs[name] = ScenarioRun(variant, baseline.last_round_at, suspended=baseline.suspended)
    history = History(state)
    for result in player.rounds(state, runs, WhyHistory(state, ())):
        history.add(result)
        elapsed = (max(run.now - baseline.now, timedelta(0)) for run in runs.values())
        progress(sum(elapsed, timedelta(0)), len(runs) * (until - baseline.now))
    return history


def _copy_per_variant(state: ReplicationState, org: str, scenarios: Mapping[str, Scenario]) -> ReplicationState:
    """Return a state with one copy of the organization for each scenario, under its name and with its links."""
    evaluator, org_state = state.evaluator, state.restricted(organizations([org]))
    variants = Relation.of(({"org": org, "variant": name} for name in scenarios), "org string, variant string").node
    copies = {name: _copy_for_variants(org_state.node(name), variants=variants) for name in SCHEMAS if name != "links"}
    changes = evaluator.run_or_plan(copies.pop("changes"))  # the largest table, of which rounds read only a few folders
    links = [row for name, scenario in scenarios.items() for row in initial_state.links(replace(scenario, name=name))]
    return ReplicationState(
        evaluator.session, {**evaluator.run_all(copies), "changes": changes, "links": links}, state.materializer
    )


@rule(like="rows")
def _copy_for_variants(rows: DataFrame, *, variants: DataFrame) -> DataFrame:
    return rows.join(variants, "org").withColumn("org", F.col("variant")).drop("variant")


def _configuration(scenario: Scenario) -> tuple[object, ...]:
    return scenario.policy, scenario.links, scenario.stores


def _intake_steps(
    state: ReplicationState, scenarios: Mapping[str, Scenario], now: datetime, until: datetime
) -> dict[str, list[Step]]:
    """Return no-op steps that force a round in each cycle in which a pending edit is due."""
    rows = (
        {"org": name, "start": each.start, "micros": each.interval // TICK, "now": now, "last": until}
        for name, each in scenarios.items()
    )
    grids = Relation.of(rows, "org string, start timestamp, micros bigint, now timestamp, last timestamp")
    steps: dict[str, list[Step]] = defaultdict(list)
    for row in state.evaluator.records(_intake_cycles(state.node("edits"), grids=grids.node), ["org", "at"]):
        steps[row["org"]].append(Step(0, row["at"], "look", {}))
    return steps


@rule("org string, at timestamp")
def _intake_cycles(edits: DataFrame, *, grids: DataFrame) -> DataFrame:
    due = F.unix_micros(F.greatest("at", "now"))
    cycle = F.timestamp_micros(due + F.pmod(F.unix_micros("start") - due, F.col("micros")))
    return edits.join(grids, "org").where(cycle <= F.col("last")).select("org", cycle.alias("at")).distinct()


def _metrics(history: History, names: Mapping[str, FolderNames], start: datetime) -> Iterator[tuple[str, JsonRecord]]:
    """Yield each variant's name and results."""
    state, evaluator = history.state, history.state.evaluator
    gaps = store_state.gaps(state)
    results = evaluator.run_all(
        {
            "summary": store_state.summary(state),
            "last": comparison.last_change(history.node("state"), history.node("replicas")),
            "totals": comparison.totals(history.node("messages"), history.node("receipts"), gaps, stores=state.node("stores")),
            "lost": comparison.lost(gaps),
        }
    )
    summaries = {row["org"]: row for row in evaluator.collect(results["summary"]).to_pylist()}
    last_change_at = {row["org"]: max(row["at"], start) for row in evaluator.collect(results["last"]).to_pylist()}
    counts, totals = ({name: defaultdict[str, Counter[str]](Counter) for name in names} for _ in range(2))
    for row in evaluator.records(results["totals"], ["org", "measure", "key"]):
        counts[row["org"]][row["measure"]][row["key"]] = row["count"]
        totals[row["org"]][row["measure"]][row["key"]] = row["total"]
    lost, erased = _by_variant(state, results["lost"].node, names), _erased_by_variant(history, names)
    for name, count in counts.items():
        summary, total, (peak, peak_at) = summaries.get(name, store_state.EMPTY_SUMMARY), totals[name], history.peaks[name]
        yield name, {
            "rounds": history.rounds[name], "converged": summary["converged"],
            "equal": json_records.format_time(last_change_at.get(name, start)) if summary["converged"] else None,
            "missing": summary["missing"], "most": peak, "most_at": json_records.format_optional_time(peak_at),
            "messages": count["type"].total(), "letters": count["sent"].total(), "bytes": total["sent"].total(),
            "types": {key: {"messages": count["type"][key], "bytes": size} for key, size in total["type"].items()},
            "links": {key: {"letters": count["link"][key], "bytes": size} for key, size in total["link"].items()},
            "lost": lost[name], "refused": dict(count["refused"]), "released": erased[name],
            "stores": {
                store: {
                    "sent": count["sent"][store], "received": count["received"][store], "bytes": total["sent"][store],
                    "missing": total["missing"][store],
                }
                for store in names[name].stores
            },
        }  # fmt: skip


def _erased_by_variant(history: History, names: Mapping[str, FolderNames]) -> dict[str, list[JsonRecord]]:
    """Return the replicas that each variant erased, in order of time."""
    return {
        name: [{**row, "at": json_records.format_time(row["at"])} for row in sorted(rows, key=lambda row: row["at"])]
        for name, rows in _by_variant(history.state, comparison.erased(history.node("replicas")), names).items()
    }


def _by_variant(state: ReplicationState, replicas: DataFrame, names: Mapping[str, FolderNames]) -> dict[str, list[JsonRecord]]:
    """Return rows about replicas with paths in place of folder IDs, sorted by store and path."""
    grouped: dict[str, list[JsonRecord]] = {name: [] for name in names}
    for row in state.evaluator.records(replicas, REPLICA_KEY):
        grouped[row.pop("org")].append(row)
    for name, rows in grouped.items():
        names[name].prefetch({row["folder"] for row in rows})
        for row in rows:
            row["folder"] = names[name].path(row["store"], row["folder"])
        rows.sort(key=lambda row: (row["store"], row["folder"]))
    return grouped


def _first_differences(history: History, names: Mapping[str, FolderNames]) -> dict[str, JsonRecord]:
    """Describe the first event in which each variant differs from the baseline."""
    evaluator, variants = history.state.evaluator, organizations(names).node
    queries = {
        table: comparison.first_difference(history.node(table), variants=variants, baseline=BASELINE_NAME)
        for table in COMPARED_TABLES
    }
    candidates = [
        (table, row) for table, rows in evaluator.run_all(queries).items() for row in evaluator.collect(rows).to_pylist()
    ]
    differences: dict[str, JsonRecord] = {}
    for table, row in sorted(candidates, key=lambda each: each[1]["at"]):
        if row["org"] not in differences:
            source, event = _describe(table, row, names[row["org"]])
            differences[row["org"]] = {
                "at": json_records.format_time(row["at"]), "store": row.get("store") or cntext.split_label(row["origin"])[0],
                "says": f"Only in {'the baseline' if row['in_baseline'] else 'this variant'}: {event}", "rule": source,
                "table": table,
            }  # fmt: skip
    return differences


def _describe(name: str, row: JsonRecord, names: FolderNames) -> tuple[str, str]:
    """Return the rule that wrote a row of a table, and a description of the event."""

    def folder(store: str) -> str:
        return names.path(store, row["folder"]) if row["folder"] else "a folder"

    match name:
        case "receipts" if row["edit_id"]:
            refused = row["outcome"] == Outcome.REFUSED
            action = f"refuses a {row['type']} edit ({row['reason']})" if refused else f"accepts a {row['type']} edit"
            return "R1" if refused else "R30", f"{row['store']} {action}"
        case "receipts":
            lost = row["outcome"] == Outcome.LOST
            message = f"a {row['type']} message for {folder(row['store'])}"
            action = f"does not receive {message} ({row['reason']})" if lost else f"receives {message}"
            return "R64" if lost else "R74", f"{row['store']} {action}"
        case "changes":
            store = cntext.split_label(row["origin"])[0]
            return "R30", f"{store} assigns change number {json_records.format_number(row)} in {folder(store)}"
        case "replicas":
            leaving = row["standing"] != ReplicaStatus.ACTIVE
            return "R142" if leaving else "R139", f"the replica of {folder(row['store'])} at {row['store']} is {row['standing']}"
        case "backfill":
            requested = row["step"] != BackfillStep.HEARD
            action = f"asks {row['of']} for" if requested else "detects"
            return "R94" if requested else "R76", f"{row['store']} {action} missing changes in {folder(row['store'])}"
        case "messages":
            to = ", ".join(sorted(each["store"] for each in row["recipients"]))
            message = f"a {row['type']} message for {folder(row['store'])}"
            return SENDING_RULES[MessageType(row["type"])], f"{row['store']} sends {message} to {to}"
    return "R75", f"{row['store']} updates its replication state for {folder(row['store'])}"
