"""Randomized tests: many generated organizations, one per seed, run in the same rounds and are compared with the oracle.

    pytest -m campaign --campaign-orgs 100 --campaign-rounds 64 --seed 101
    pytest -m planted                               # all mutations, and the checks that caught each

All organizations run in scoped rounds, as in a large lake. A fifth of them also run in rounds that read all folders. With
`--exhaustive`, so do the regression seeds.

Every run applies `DEFAULT_BUGS`. Each bug runs in scenarios that expose it regardless of `--seed` and the number of scenarios.
"""

from __future__ import annotations

import random
from collections import Counter, defaultdict
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import replace
from datetime import timedelta
from functools import cache, partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

import pytest

from pfspark.config.resources import conf_folder
from pfspark.errors import ScenarioError
from pfspark.model.constants import HIERARCHY
from pfspark.model.output_schemas import JsonRecord
from pfspark.model.units import parse_duration, show_duration
from pfspark.replication import advance
from pfspark.sim import player
from pfspark.sim.scenario import Scenario, parse
from pfspark.sim.steps import Step
from pfspark.spark.scratch.spill import FILE_MATERIALIZER
from tests.sim import oracle
from tests.sim.mutations import MUTATIONS, Mutation, with_mutations
from tests.sim.oracle_comparison import by_org, first_difference, without_org
from tests.sim.random_scenarios import ACTIVE_MINUTES, conflict_scenario, expiry_scenario, random_scenario, revision_scenario
from tests.sim.shrink import shrink
from tests.sim.situations import count_situations
from tests.support.selection import COLLECTED, is_selected, only
from tests.support.shared_run import RECORDED_TABLES, RowRecorder

if TYPE_CHECKING:
    from pyspark.sql import SparkSession

pytestmark = pytest.mark.integration


INTERVAL = parse_duration("30m")  # the round interval of generated scenarios
CONVERGENCE_BOUND = timedelta(minutes=ACTIVE_MINUTES) + timedelta(hours=36 + 2 * (36 + 48)) + 2 * INTERVAL
"""The time from the start by which all replicas must have converged.

It is the active period, plus the longest clock stall, plus twice the sum of the longest wait for an unsolicited status (the
first status time a day after the last update: R136, R137) and the second remote backfill timeout. The wait occurs twice when a
store learns of changes only from a peer that had to backfill them itself.
"""
CONVERGENCE_PARTS = 20
"""The convergence test divides the seeds into this many parts, because each seed simulates nine days."""
POISON: tuple[tuple[str, dict[str, Any]], ...] = (
    *(("post", {"count": 2, "size": size, "item": None}) for size in (-1, 2**62)),
    ("post", {"count": 1, "size": 1, "item": None, "folder_ref": ("id", HIERARCHY)}),
    ("modify", {"item": "P1:1", "item_ref": "P1:1", "size": -5}),
    *(("set_folder", {"properties": {"size_limit": limit}}) for limit in (-1, 10**30)),
    *(("set_folder", {"properties": {"age_limit": timedelta(days=age)}}) for age in (0, -1)),
    ("set_folder", {"properties": {"conflict": 7}}),
    ("set_folder", {"properties": {"priority": "at once"}}),
    ("set_folder", {"properties": {"deleted": "true"}}),
    ("create_folder", {
        "path": "/X", "name": "X", "parent_ref": None, "replicas": ("P1",), "properties": {"size_limit": -1},
    }),
)  # fmt: skip
SHOW_TIMES = ("3h", "7h", "11h", "15h", "16h", "19h", "23h")
BUG_ROUNDS = 14
"""Length of the scenarios that `Mutation.seeds` refers to. A seed generates different events for a different length."""
DEFAULT_BUGS = ("the last source comes first", "the oldest version wins", "expired content goes out")
"""The mutations that the release set applies."""
BUGS_PER_RUN = 12
"""The number of mutations applied in one simulation. Each adds a query plan to every round."""


@cache
def scenario_text(seed: int, rounds: int) -> str:
    """Return a random scenario with periodic `show` steps. Every third seed also has restores.

    Events are confined to the first half, so that a short run has as many as a long one.
    """
    minutes = min(ACTIVE_MINUTES, rounds * INTERVAL // timedelta(minutes=1) // 2)
    end = show_duration((rounds - 1) * INTERVAL)
    lines = random_scenario(seed, restores=seed % 3 == 0, minutes=minutes).splitlines()
    (index,) = (index for index, line in enumerate(lines) if line.startswith("end = "))
    lines[index] = f'end = "{end}"'
    shows = [f'[[steps]]\nat = "{at}"\nshow = ["state", "items", "folders"]' for at in (*SHOW_TIMES, end)]
    return "\n".join([*lines, *shows])


def organization(seed: int, rounds: int) -> Scenario:
    return poisoned(parse(scenario_text(seed, rounds), f"world {seed}", conf_folder()))


def poisoned(scenario: Scenario) -> Scenario:
    """Add invalid edits to most scenarios. Scenario files reject them, but external writers can submit them."""
    rng = random.Random(f"{scenario.seed} poison")
    steps = list(scenario.steps)
    last = max(step.number for step in steps)
    for nth in range(1, rng.choice([0, 1, 3, 5]) + 1):
        target = {"store": rng.choice(scenario.stores).name, "folder": "", "folder_ref": ("initial", 0)}
        command, args = rng.choice(POISON)
        at = scenario.start + timedelta(minutes=rng.randrange(0, 240, 10))
        steps.append(Step(last + nth, at, command, target | args))
    return replace(scenario, steps=tuple(sorted(steps, key=lambda step: step.at)))


REGRESSION_SEEDS = (1177, 2248, 2293, 2700, 2919, 3408, 3920, 4208, 9236, 40827, 56184, 71214, 81078, 202941)
"""Seeds that once exposed a bug. They always run, and cover these cases:

- A delete-pending replica announces its own removal and is the last in its replica list.
- A replica is listed again in the round of its maintenance (two seeds).
- A request waits while content replication is suspended.
- A restored store's record of the sources that it had asked.
- The choice of the source with the most missing changes (two seeds).
- A delete-pending replica is released, re-added and removed in one round.
- A store holds only a folder's change that marks a replica as gone.
- A request is sent to a store, and then a message arrives from its previous incarnation.
- A store learns of changes from a peer that had to backfill them.
- A delete-pending replica obtains its proof before it has announced its removal.
- A delete-pending replica is restored while its store is down.
- A version is sent to peers after its successor was settled as empty.
"""


def seeds(config: pytest.Config, *, scoped: bool = True) -> list[int]:
    first = config.getoption("--seed")
    requested = range(first, first + config.getoption("--campaign-orgs"))
    chosen = requested if scoped else requested[::5]
    has_regressions = len(requested) > 1 and (scoped or config.getoption("--exhaustive"))
    return [*chosen, *(seed for seed in REGRESSION_SEEDS if has_regressions and seed not in chosen)]


@cache
def expected(seed: int, rounds: int) -> list[JsonRecord]:
    """Return the oracle's records for a seed."""
    return list(oracle.play(organization(seed, rounds)))


def difference(records: list[JsonRecord], seed: int, rounds: int) -> str | None:
    """Describe the first difference between the engine's records and the oracle's, ignoring the organization name."""
    return first_difference([{**record, "org": f"world {seed}"} for record in records], expected(seed, rounds))


def diverges(texts: Sequence[str], spark: SparkSession) -> list[bool]:
    """Return, for each scenario, whether the engine and the oracle disagree. An invalid scenario yields False."""
    valid = {}
    for index, text in enumerate(texts):
        with suppress(ScenarioError):
            valid[index] = replace(poisoned(parse(text, f"try {index}", conf_folder())), name=f"try {index}")
    actual = by_org(player.play(list(valid.values()), spark, materializer=FILE_MATERIALIZER))
    return [
        index in valid and first_difference(actual[f"try {index}"], list(oracle.play(valid[index]))) is not None
        for index in range(len(texts))
    ]


@cache
def selected_bugs(config: pytest.Config) -> list[Mutation]:
    """Return the bugs to plant: all with `-m planted`, `DEFAULT_BUGS` in the release set, and otherwise none."""
    if "planted" in (config.getoption("-m") or ""):
        return list(MUTATIONS)
    if not any(item.get_closest_marker("planted") and is_selected(item) for item in config.stash[COLLECTED]):
        return []
    by_name = {bug.name: bug for bug in MUTATIONS}
    return [by_name[name] for name in DEFAULT_BUGS]


def scenarios_for(bug: Mutation, config: pytest.Config) -> list[Scenario]:
    """Return the scenarios that expose a bug."""
    fixed = [replace(organization(seed, BUG_ROUNDS), name=f"fixed world {seed}") for seed in bug.seeds]
    generated = [parse(bug.generator(config.getoption("--seed")), bug.name, conf_folder())] if bug.generator else []
    return fixed + generated


def mutated_scenarios(bugs: Sequence[Mutation], config: pytest.Config) -> list[Scenario]:
    """Return each bug's scenarios, named so that `planted` applies the bug to them."""
    return [replace(scenario, name=f"{bug.name}: {scenario.name}") for bug in bugs for scenario in scenarios_for(bug, config)]


def shared_run_scenarios(config: pytest.Config) -> list[Scenario]:
    """Return the random scenarios, the mutations' scenarios as controls, and those with the first mutations applied."""
    rounds = config.getoption("--campaign-rounds")
    controls = [scenario for bug in selected_bugs(config) for scenario in scenarios_for(bug, config)]
    return (
        [organization(seed, rounds) for seed in seeds(config, scoped=False)]
        + controls
        + mutated_scenarios(selected_bugs(config)[:BUGS_PER_RUN], config)
    )


@contextmanager
def shared_run_context(config: pytest.Config) -> Iterator[None]:
    """Plant the first bugs."""
    with with_mutations(selected_bugs(config)[:BUGS_PER_RUN]):
        yield


def scoped_run_scenarios(config: pytest.Config) -> list[Scenario]:
    return [organization(seed, config.getoption("--campaign-rounds")) for seed in seeds(config)] + revision_scenarios(config)


def revision_scenarios(config: pytest.Config) -> list[Scenario]:
    first, count = config.getoption("--seed"), max(30, config.getoption("--campaign-orgs") // 5)
    return [parse(revision_scenario(seed), "revisions", conf_folder()) for seed in range(first, first + count)]


@pytest.fixture(scope="module")
def campaign_records(
    request: pytest.FixtureRequest, spark: SparkSession, scenario_records: Mapping[str, list[JsonRecord]]
) -> Mapping[str, list[JsonRecord]]:
    """The engine's records for all scenarios, including those with mutations.

    Mutations beyond the first `BUGS_PER_RUN` run in further batches, because each adds a query plan to every round.
    """
    records = dict(scenario_records)
    bugs = selected_bugs(request.config)
    for first in range(BUGS_PER_RUN, len(bugs), BUGS_PER_RUN):
        batch = bugs[first : first + BUGS_PER_RUN]
        with with_mutations(batch):
            records |= by_org(player.play(mutated_scenarios(batch, request.config), spark, materializer=FILE_MATERIALIZER))
    return records


def assert_matches_oracle(
    records: Mapping[str, list[JsonRecord]], played: Sequence[int], config: pytest.Config, spark: SparkSession, directory: Path
) -> None:
    """On failure, write the first diverging scenario to a file, shrunk with `--shrink`, and print how to rerun it."""
    rounds = config.getoption("--campaign-rounds")
    diverged = {seed: found for seed in played if (found := difference(records[f"world {seed}"], seed, rounds)) is not None}
    for seed in list(diverged)[:1]:
        file = directory / f"world_{seed}.toml"
        text = scenario_text(seed, rounds)
        file.write_text(shrink(text, partial(diverges, spark=spark)) if config.getoption("--shrink") else text)
        rerun = f"python -m pytest -m campaign --seed {seed} --campaign-orgs 1 --campaign-rounds {rounds} --shrink"
        pytest.fail(
            f"{len(diverged)} diverge: {sorted(diverged)}\nworld {seed}, {diverged[seed]}\n{rerun}\npfspark play {file} --json"
        )


def broken_invariants(records: Mapping[str, list[JsonRecord]], played: Sequence[int]) -> dict[int, object]:
    ends = {seed: records[f"world {seed}"][-1] for seed in played}
    return {seed: end["broken"] for seed, end in ends.items() if end["violations"]}


@pytest.mark.campaign
@pytest.mark.data_loss
def test_engine_matches_oracle_and_keeps_invariants(
    pytestconfig: pytest.Config, campaign_records: Mapping[str, list[JsonRecord]], spark: SparkSession, tmp_path: Path
) -> None:
    assert_matches_oracle(campaign_records, seeds(pytestconfig, scoped=False), pytestconfig, spark, tmp_path)
    assert not broken_invariants(campaign_records, seeds(pytestconfig, scoped=False))


@pytest.mark.campaign
@pytest.mark.data_loss
def test_scoped_rounds_match_oracle_and_keep_invariants(
    pytestconfig: pytest.Config, scoped_records: Mapping[str, list[JsonRecord]], spark: SparkSession, tmp_path: Path
) -> None:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(advance, "UNSCOPED_ROWS", 0)  # for `--shrink`
        assert_matches_oracle(scoped_records, seeds(pytestconfig), pytestconfig, spark, tmp_path)
    assert not broken_invariants(scoped_records, seeds(pytestconfig))


@pytest.mark.campaign
@pytest.mark.data_loss
def test_edits_with_a_base_or_by_name_match_oracle(
    pytestconfig: pytest.Config, scoped_run: tuple[Mapping[str, list[JsonRecord]], RowRecorder]
) -> None:
    scoped_records, recorder = scoped_run
    played = {scenario.name: scenario for scenario in revision_scenarios(pytestconfig)}
    differences = {name: first_difference(scoped_records[name], list(oracle.play(each))) for name, each in played.items()}
    assert {name: difference for name, difference in differences.items() if difference} == {}
    assert [name for name in played if scoped_records[name][-1]["violations"]] == []
    records = [record for name in played for record in scoped_records[name]]
    assert {record.get("reason") for record in records} >= {"stale_base", "unknown_base", "item_deleted"}
    assert any(record.get("conflict") for record in records)
    upserts = (row for name in played for row in recorder.rows["receipts"][name] if row["type"] == "upsert")
    assert {(row["outcome"], row["reason"]) for row in upserts} >= {("nothing_new", None), ("nothing_new", "late")}


@pytest.mark.campaign
def test_scenarios_cover_every_situation(
    pytestconfig: pytest.Config,
    scoped_run: tuple[Mapping[str, list[JsonRecord]], RowRecorder],
    capsys: pytest.CaptureFixture[str],
) -> None:
    """A situation that no scenario reaches is not tested."""
    records, recorder = scoped_run
    seen: Counter[str] = Counter()
    for name in (f"world {seed}" for seed in seeds(pytestconfig)):
        rows = {table: recorder.rows[table][name] for table in RECORDED_TABLES}
        seen.update({situation: count > 0 for situation, count in count_situations(rows, records[name]).items()})
    with capsys.disabled():
        print(f"\ncoverage in {len(seeds(pytestconfig))} scenarios")
        print("".join(f"{situation:50} {count}\n" for situation, count in seen.items()))
    assert not [situation for situation, count in seen.items() if not count]


@pytest.mark.campaign
@pytest.mark.parametrize("part", only(0, among=range(CONVERGENCE_PARTS)))
@pytest.mark.data_loss
def test_replicas_converge_in_time(pytestconfig: pytest.Config, part: int) -> None:
    """Replicas converge within a week and two rounds of healing, plus any clock stall, with Exchange's timeouts.

    This checks the oracle. It also holds for the engine if `--campaign-rounds` reaches that far.
    """
    assert not {seed: records for seed in seeds(pytestconfig)[part::CONVERGENCE_PARTS] if (records := unconverged_states(seed))}


def unconverged_states(seed: int) -> list[JsonRecord]:
    """Return the final state records if replicas differ or lack changes at `CONVERGENCE_BOUND`, or else an empty list."""
    rounds = CONVERGENCE_BOUND // INTERVAL + 1
    if restricts_schedule_after_healing(organization(seed, rounds)):
        return []
    records = [record for record in expected(seed, rounds) if record["kind"] == "state"]
    final = [record for record in records if record["at"] == records[-1]["at"] and record["standing"] == "active"]
    sets = {(record["folder"], record["applied"]) for record in final}
    equal = len(sets) == len({folder for folder, _ in sets}) and not any(record["missing"] for record in final)
    return [] if equal else final


def restricts_schedule_after_healing(scenario: Scenario) -> bool:
    """Return whether a skewed clock dates a schedule restriction after the healing, which resets all schedules.

    A store that is down ingests both edits in timestamp order, so the restriction wins and correctly holds back its changes.
    """
    skew, healing = timedelta(0), scenario.start + timedelta(minutes=ACTIVE_MINUTES)
    for step in scenario.steps:
        if step.verb == "clock":
            skew = step.args["wrong"]
        schedule = step.args["properties"].get("schedule", "always") if step.verb == "set_folder" else "always"
        if schedule != "always" and step.at + skew > healing:
            return True
    return False


def test_expiry_scenarios_expire_unsent_items_for_any_seed() -> None:
    """The only content message carries the last item, because all earlier ones have expired."""
    for seed in (*range(200), 122501):
        scenario = parse(expiry_scenario(seed), "expiry", conf_folder())
        posts = [step.args for step in scenario.steps if step.verb == "post"]
        sent = [record["carries"] for record in oracle.play(scenario) if record["kind"] == "message" and record["type"] == "0x4"]
        assert sent == [f"{posts[0]['store']}:{posts[0]['count'] + 1}"], seed


def test_conflict_scenarios_are_won_by_the_later_edit_for_any_seed() -> None:
    for seed in range(200):
        scenario = parse(conflict_scenario(seed), "conflict", conf_folder())
        earlier, later = (step.args["store"] for step in scenario.steps if step.verb == "modify")
        items = [(record["version"], record["losers"]) for record in oracle.play(scenario) if record["kind"] == "item"]
        assert items == [(f"{later}:1", [f"{earlier}:2"])] * len(scenario.stores), seed


def test_every_mutation_can_be_applied(spark: SparkSession) -> None:
    """Each bug's rule exists and has the inputs that the bug transforms."""
    with with_mutations(MUTATIONS):
        pass


@pytest.mark.exhaustive
@pytest.mark.planted
def test_mutations_are_detected(
    pytestconfig: pytest.Config, campaign_records: Mapping[str, list[JsonRecord]], capsys: pytest.CaptureFixture[str]
) -> None:
    """Each bug's scenarios agree with the oracle without the bug. With it, the oracle or an invariant must report a failure."""
    caught: dict[str, dict[str, int]] = {bug.name: defaultdict(int) for bug in selected_bugs(pytestconfig)}
    for bug in selected_bugs(pytestconfig):
        detections = caught[bug.name]
        for scenario in scenarios_for(bug, pytestconfig):
            correct = without_org(oracle.play(scenario))
            assert first_difference(without_org(campaign_records[scenario.name]), correct) is None, scenario.name
            records = campaign_records[f"{bug.name}: {scenario.name}"]
            detections["oracle"] += first_difference(without_org(records), correct) is not None
            for check in records[-1].get("broken", ()):
                detections[check] += 1
    with capsys.disabled():
        print(f"\n{'mutation':40} detected by (number of scenarios)")
        for name, detections in caught.items():
            print(f"{name:40} {', '.join(f'{check} {count}' for check, count in detections.items() if count) or 'none'}")
    assert not [name for name, by in caught.items() if not any(by.values())]
