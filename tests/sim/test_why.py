"""Tests that `why` explains simulated organizations correctly, and that its predictions come true."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from functools import cache
from itertools import product
from typing import Any

import pytest

from pfspark import cntext
from pfspark.config.resources import conf_folder
from pfspark.model.constants import HIERARCHY, Cause
from pfspark.model.output_schemas import JsonRecord
from pfspark.query.explain import causes, evidence, why_queries
from pfspark.query.json_records import set_of
from pfspark.sim.scenario import Scenario, parse
from pfspark.sim.steps import Step
from pfspark.spark.data.relation import Relation
from tests.sim import oracle
from tests.sim.mutations import Mutation, no_rows, set_column, with_inputs, with_mutations, with_output
from tests.sim.random_scenarios import random_scenario

pytestmark = pytest.mark.exhaustive

ReplicaKey = tuple[str, str, str]

ACTIVE_MINUTES = 5 * 60
"""The length of the period with edits and faults. Predictions are checked only after it."""
ACTIVE_QUERY_TIMES = ("2h", "4h")
QUIET_QUERY_TIMES = ("5h30m", "9h")
END = "40h"


def with_why_steps(seed: int) -> Scenario:
    """Return a random scenario with `why` steps for every replica, during and after the active period."""
    text = random_scenario(seed, restores=seed % 3 == 0, minutes=ACTIVE_MINUTES).splitlines()
    (index,) = (index for index, line in enumerate(text) if line.startswith("end = "))
    text[index] = f'end = "{END}"'
    shows = [f'[[steps]]\nat = "{at}"\nshow = ["state"]' for at in (*ACTIVE_QUERY_TIMES, *QUIET_QUERY_TIMES)]
    scenario = parse("\n".join([*text, *shows]), f"world {seed}", conf_folder())
    stores = [store.name for store in scenario.stores]
    folders = [("initial", index) for index in range(len(scenario.folders))] + [("id", HIERARCHY)]
    steps = [step for step in scenario.steps if step.verb != "clock"]  # clock skew would move rounds off the grid
    numbers = ",".join(f"{each}:1-99" for each in sorted(stores))
    moments = [step.at for step in scenario.steps if step.verb == "show"]
    for (query, at), (nth, (store, ref)) in product(enumerate(moments), enumerate(product(stores, folders))):
        item = None if (query + nth) % 2 else numbers  # each replica alternates between all its gaps and explicit numbers
        args = {"store": store, "folder": "", "folder_ref": ref, "item": item}
        steps.append(Step(len(steps) + 1, at, "why", args))
    # delayed messages would be overtaken by others
    undelayed = tuple(replace(fault, late=timedelta(0)) for fault in scenario.faults)
    return replace(scenario, faults=undelayed, steps=tuple(sorted(steps, key=lambda step: step.at)))


FILES = ("why_it_has_not_come", "why_another_is_shown", "why_it_waits_at_home", "why_it_does_not_come")
EXPECTED = """
00:15 PFS2 /Sales PFS1:1 not_sent       00:15 send      01:00 PFS1
01:00 PFS3 /Sales PFS1:1 on_its_way     01:00 arrive    01:15 PFS1
01:15 PFS3 /Sales PFS1:1 here           01:15
02:30 PFS2 /Sales PFS1:2 not_heard      01:30 hear      25:45 PFS1
03:15 PFS2 /Sales PFS1:2 waiting_to_ask 03:15 ask       04:15 PFS1
04:15 PFS2 /Sales PFS1:2 asked          04:15 ask_again 06:15 PFS1
06:15 PFS2 /Sales PFS1:2 asked          06:15 ask_again 10:15 PFS1
01:30 PFS1 /A     PFS2:1 here           01:15
01:30 PFS1 /A     PFS1:1 superseded     01:15
02:30 PFS1 /A     PFS1:2 loser          02:15
03:30 PFS2 /A     PFS1:1 deleted        03:15
03:30 PFS3 /A     PFS1:1 no_replica     00:00
30:00 PFS1 /Old   PFS1:1 expired        27:00
00:30 PFS2 /A     PFS1:1 suspended      00:15
01:15 PFS3 /A     stray  refused        01:00
02:30 PFS1 /A     late   not_taken_in   02:15 take_in   -     PFS2
03:00 PFS2 /B     PFS1:1 nobody_has_it  01:45
05:00 PFS3 /A     PFS2:1 no_replica     04:30
07:30 PFS3 /A     PFS2:1 refused_here   04:45
"""
"""The expected results, derived from the Exchange documentation: time, subject, cause, start time and next event."""
START = datetime(2026, 1, 5, tzinfo=UTC)


MUTATIONS = {  # mutations of `why`, each with a scenario file that exposes it
    Mutation("letters under way are overlooked", evidence, "in_flight_changes", with_output(no_rows)): "why_it_has_not_come",
    Mutation("what has expired is here", causes, "first_cause", with_inputs(empty=no_rows)): "why_another_is_shown",
    Mutation(
        "what comes next comes a round later",
        causes,
        "explain",
        with_output(set_column("next_at", "next_at + interval 15 minutes")),
    ): "why_it_has_not_come",
    Mutation(
        "it has been so since now", causes, "explain", with_output(set_column("since", "timestamp'2026-01-05T00:00:00Z'"))
    ): "why_it_does_not_come",
    Mutation(
        "the asker itself is asked", causes, "explain", with_output(set_column("next_store", "store"))
    ): "why_it_has_not_come",
    Mutation(
        "losers are superseded",
        evidence,
        "hidden_versions",
        with_output(set_column("cause", "replace(cause, 'loser', 'superseded')")),
    ): "why_another_is_shown",
}


DEFAULT_MUTATION_COUNT = 2
"""The number of mutations in the default test set. Each one lengthens the plan of every query."""


@cache
def selected_bugs(config: pytest.Config) -> dict[Mutation, str]:
    """Return the mutations of this run: all with `-m planted`, otherwise the first few."""
    bugs = list(MUTATIONS.items())
    if "planted" in (config.getoption("-m") or ""):
        return dict(bugs)
    return dict(bugs[:DEFAULT_MUTATION_COUNT])


def lost_post_scenario(settings: str, stores: str, query_time: str) -> str:
    """Return a scenario in which PFS2 misses PFS1:1, detects the gap through PFS1:2, and then has a `why` step."""
    return f"""
profile = "modern"
start = 2026-01-05T00:00:00Z
end = "3h"
interval = "15m"
{settings}
faults = [{{ to = "PFS2", since = "30m", until = "80m", lost = 1 }}]
[stores]
{stores}
[folders]
"/Sales" = {{ replicas = ["PFS1", "PFS2"] }}
[[steps]]
at = "30m"
post = {{ store = "PFS1", folder = "/Sales", item = "lost" }}
[[steps]]
at = "90m"
post = {{ store = "PFS1", folder = "/Sales", item = "heard" }}
[[steps]]
at = "{query_time}"
why = {{ store = "PFS2", folder = "/Sales" }}
"""


SLOW_LINK = lost_post_scenario(
    'links = [{ sites = ["Redmond", "Paris"], cost = 5, delay = "1h" }]',
    'PFS1 = { site = "Redmond" }\nPFS2 = { site = "Paris" }',
    query_time="2h30m",
)
"""A scenario in which the backfill request is due 15 minutes after the `why` step."""
SLOW_CYCLE = lost_post_scenario(
    'policy = { backfill_timeouts = { local = ["1h", "2h", "4h"], remote = ["1h", "2h", "4h"] } }',
    'PFS1 = { interval = "30m" }\nPFS2 = {}',
    query_time="1h45m",
)
"""A scenario in which the backfill request is due an hour after the `why` step."""
DELETION = """
[[steps]]
at = "1h45m"
delete_folder = { store = "PFS1", folder = "/Sales" }
"""
"""A folder deletion. It reaches PFS2 at 2:45 in `SLOW_LINK`, and is sent at 2:00 in `SLOW_CYCLE`."""
DELETION_CASES = {
    "folder lives": SLOW_LINK,
    "folder is deleted": SLOW_LINK + DELETION,
    "folder lives on": SLOW_CYCLE,
    "folder is deleted, and nobody told": SLOW_CYCLE + DELETION,
}


def file(name: str) -> Scenario:
    return parse((conf_folder() / "scenarios" / f"{name}.toml").read_text(), name, conf_folder())


def random_scenarios(config: pytest.Config) -> list[Scenario]:
    """Return this run's random scenarios with `why` steps."""
    first, count = config.getoption("--seed"), config.getoption("--why-orgs")
    return [replace(with_why_steps(seed), name=f"asked world {seed}") for seed in range(first, first + count)]


def shared_run_scenarios(config: pytest.Config) -> list[Scenario]:
    """Return the scenario files, their mutated copies, the deletion cases and the random scenarios."""
    mutated = [replace(file(name), name=f"{bug.name}: {name}") for bug, name in selected_bugs(config).items()]
    deletions = [parse(text, name, conf_folder()) for name, text in DELETION_CASES.items()]
    return [*map(file, FILES), *mutated, *deletions, *random_scenarios(config)]


RESULTS: list[tuple[datetime, JsonRecord]] = []
"""The result rows of the shared run, each with its organization's time."""


@contextmanager
def shared_run_context(config: pytest.Config) -> Iterator[None]:
    """Apply the mutations, and capture the raw result rows in `RESULTS`."""
    real = why_queries.explain

    def explain(context: why_queries.Context, *args: Relation) -> Relation:
        rows = real(context, *args)
        RESULTS.extend((context.at[row["org"]], row) for row in context.state.evaluator.collect(rows).to_pylist())
        return rows

    with with_mutations(selected_bugs(config)), pytest.MonkeyPatch.context() as patch:
        patch.setattr(why_queries, "explain", explain)
        yield


def hours(at: str | None) -> str:
    """Format a record's time as hours and minutes since the start."""
    if at is None:
        return "-"
    minutes = int((datetime.fromisoformat(at) - START).total_seconds()) // 60
    return f"{minutes // 60:02}:{minutes % 60:02}"


def summarize(records: Iterable[JsonRecord]) -> list[list[str]]:
    """Return the `why` records in the format of `EXPECTED`."""
    rows = []
    for record in (each for each in records if each["kind"] == "why"):
        fields = [hours(record["at"]), record["store"], record["folder"], record["item"], record["cause"], hours(record["since"])]
        upcoming = record["next"]
        rows.append(fields + ([upcoming["what"], hours(upcoming["at"]), upcoming["of"]] if upcoming else []))
    return sorted([each for each in fields if each] for fields in rows)


def test_every_cause_is_reported(scenario_records: Mapping[str, list[JsonRecord]]) -> None:
    records = [line for name in FILES for line in scenario_records[file(name).name] if line["kind"] == "why"]
    for line in records:
        assert line["here"] == (line["cause"] in ("here", "superseded", "deleted", "expired", "loser"))
        assert line["item"] in line["says"] or line["cause"] in ("refused", "not_taken_in", "no_replica")
        assert line["because"] and all(each["rule"] and each["says"] and each["table"] for each in line["because"])
    assert summarize(records) == sorted(line.split() for line in EXPECTED.strip().splitlines())
    assert {line["cause"] for line in records} == set(Cause)


@pytest.mark.parametrize(("case", "at"), list(zip(DELETION_CASES, ("02:45", None, "02:45", None), strict=True)))
def test_pending_folder_deletion_makes_request_time_unknown(
    scenario_records: Mapping[str, list[JsonRecord]], case: str, at: str | None
) -> None:
    """The deletion may be in flight or still unsent. Without one, the time is predicted correctly."""
    [record] = [record for record in scenario_records[case] if record["kind"] == "why"]
    assert (record["item"], record["cause"]) == ("PFS1:1", "waiting_to_ask")
    assert record["next"] == {"at": at and f"2026-01-05T{at}:00Z", "what": "ask", "of": "PFS1"}
    request_times = [
        record["at"]
        for record in scenario_records[case]
        if record["kind"] == "message" and record["asks"] and record["folder"] == "/Sales"
    ]
    assert request_times == ([record["next"]["at"]] if at else [])
    assert [each["rule"] for each in record["because"]] == ["R91"] + ["R140"] * (at is None)
    assert ("PFS2 may first learn that the folder was deleted" in record["says"]) == (at is None)


def pytest_generate_tests(metafunc: pytest.Metafunc) -> None:
    """Generate one test case per selected mutation."""
    if "bug" in metafunc.fixturenames:
        metafunc.parametrize("bug", selected_bugs(metafunc.config), ids=lambda bug: bug.name)


@pytest.mark.planted
def test_why_mutation_is_caught(scenario_records: Mapping[str, list[JsonRecord]], bug: Mutation) -> None:
    original, mutated = (
        summarize(scenario_records[name]) for name in (file(MUTATIONS[bug]).name, f"{bug.name}: {MUTATIONS[bug]}")
    )
    assert len(original) == len(mutated) and original != mutated


class Timeline:
    """The numbers that an organization's replicas sent, applied, requested and detected, with their times."""

    def __init__(self, tables: Mapping[str, Mapping[str, Sequence[JsonRecord]]], org: str) -> None:
        self.sent: dict[ReplicaKey, list[tuple[datetime, cntext.CnSet]]] = defaultdict(list)
        self.applied: dict[ReplicaKey, list[tuple[datetime, cntext.CnSet]]] = defaultdict(list)
        self.requested: dict[ReplicaKey, list[tuple[datetime, cntext.CnSet]]] = defaultdict(list)
        self.requested_from: dict[tuple[ReplicaKey, str], list[tuple[datetime, cntext.CnSet]]] = defaultdict(list)
        self.detected: dict[ReplicaKey, list[tuple[datetime, cntext.CnSet]]] = defaultdict(list)
        for row in tables["messages"][org]:
            if row["type"] in ("0x2", "0x4"):
                self.sent[replica_key(row)].append((row["at"], set_of(row["carries"])))
        for row in tables["state"][org]:
            if row["entry"] == "applied" and cntext.split_label(row["about"])[0] == row["store"]:
                self.applied[replica_key(row)].append((row["at"], set_of([row])))
        for row in tables["backfill"][org]:
            if row["step"] == "asked":
                self.requested[replica_key(row)].append((row["at"], set_of([row])))
                self.requested_from[replica_key(row), row["of"]].append((row["at"], set_of([row])))
            elif row["step"] == "heard":
                self.detected[replica_key(row)].append((row["at"], set_of([row])))


def replica_key(row: Mapping[str, Any]) -> ReplicaKey:
    return row["org"], row["store"], row["folder"]


def within(events: Sequence[tuple[datetime, cntext.CnSet]], since: datetime, until: datetime) -> cntext.CnSet:
    """Return the union of the numbers recorded after `since` and up to `until`."""
    union: cntext.CnSet = {}
    for at, numbers in events:
        if since < at <= until:
            union = cntext.union(union, numbers)
    return union


def check_prediction(row: JsonRecord, now: datetime, timeline: Timeline) -> str | None:
    """Return how a row's prediction failed, or None if it came true."""
    numbers = set_of([row])
    at, before, replica = row["next_at"], row["next_at"] - timedelta(microseconds=1), replica_key(row)

    def overlap(events: Sequence[tuple[datetime, cntext.CnSet]], since: datetime, until: datetime) -> cntext.CnSet:
        return cntext.intersect(within(events, since, until), numbers)

    def check(events: Sequence[tuple[datetime, cntext.CnSet]]) -> str | None:
        if overlap(events, now, before):
            return "too late"
        return None if overlap(events, before, at) == numbers else "did not happen"

    match row["next_action"]:
        case "send":
            return check(timeline.sent[row["org"], row["next_store"], row["folder"]])
        case "arrive":
            return check(timeline.applied[replica])
        case "ask":
            return check(timeline.requested[replica]) or (
                None if overlap(timeline.requested_from[replica, row["next_store"]], before, at) == numbers else "other source"
            )
        case "ask_again":
            if overlap(timeline.requested[replica], now, before):
                return "too late"
            applied = overlap(timeline.applied[replica], now, at)
            return (
                None if cntext.union(applied, overlap(timeline.requested[replica], before, at)) == numbers else "did not happen"
            )
        case "hear":
            detected = timeline.detected[replica] + timeline.applied[replica]
            return check(detected)
    return f"unknown: {row['next_action']}"


def test_predictions_come_true(
    pytestconfig: pytest.Config,
    scenario_records: Mapping[str, list[JsonRecord]],
    scenario_rows: Mapping[str, Mapping[str, list[JsonRecord]]],
) -> None:
    """Without further faults and edits, each predicted event happens in the predicted round and no earlier."""
    counts: Counter[tuple[str, str]] = Counter()
    failures: list[tuple[str, JsonRecord]] = []
    for scenario in random_scenarios(pytestconfig):
        timeline, after = Timeline(scenario_rows, scenario.name), scenario.start + timedelta(minutes=ACTIVE_MINUTES)
        for now, row in RESULTS:
            if row["org"] == scenario.name and now > after and row["next_at"] and row["next_at"] <= scenario.end:
                failure = check_prediction(row, now, timeline)
                counts[row["next_action"], failure or "true"] += 1
                if failure:
                    failures.append((failure, {**row, "now": now}))
    for each in failures:
        print(each[0], {name: str(value) for name, value in each[1].items() if value is not None and name != "standing"})
    print(counts)
    assert counts and not [each for each in failures if each[0] != "other source"]


def test_presence_matches_oracle(pytestconfig: pytest.Config, scenario_records: Mapping[str, list[JsonRecord]]) -> None:
    """`why` reports a number as present exactly where the oracle has applied it."""
    scenarios = random_scenarios(pytestconfig)
    results = [record for scenario in scenarios for record in scenario_records[scenario.name] if record["kind"] == "why"]
    truth = {
        (line["org"], line["at"], line["store"], line["folder"]): cntext.parse(line["applied"])
        for one in scenarios for line in oracle.play(one) if line["kind"] == "state"
    }  # fmt: skip
    print(Counter(line["cause"] for line in results))
    held: dict[Any, cntext.CnSet] = defaultdict(dict)
    lacked: dict[Any, cntext.CnSet] = defaultdict(dict)
    for line in results:
        if line["cause"] not in (Cause.NOT_TAKEN_IN, Cause.REFUSED):
            key = line["org"], line["at"], line["store"], line["folder"]
            side = held if line["here"] else lacked
            side[key] = cntext.union(side[key], cntext.parse(line["item"]))
    assert held and lacked
    for key, numbers in held.items():
        assert not cntext.subtract(numbers, truth[key]), key
    for key, numbers in lacked.items():
        assert not cntext.intersect(numbers, truth.get(key, {})), key
