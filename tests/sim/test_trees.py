"""The engine matches the oracle on deep, concurrently edited trees, whether it reads all folders or the branches in scope."""

from __future__ import annotations

import random
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import replace
from datetime import timedelta
from functools import cache
from typing import Any

import pytest
from pyspark.sql import functions as F

from pfspark.config.resources import conf_folder
from pfspark.replication import advance
from pfspark.rules import scope
from pfspark.sim.scenario import Scenario, parse, read
from pfspark.spark.execution.evaluator import Evaluator
from pfspark.spark.graph.dag import RULES
from tests.sim import oracle
from tests.sim.oracle_comparison import first_difference

pytestmark = pytest.mark.integration

SEEDS = range(20)
STORES = ("P1", "P2", "P3")
FOLDERS = ("/A", "/A/B", "/A/B/C", "/A/B/C/D", "/A/E", "/F", "/F/G", "/F/G/H", "/I", "/J", "/J/K")


def tree(seed: int) -> str:
    """Return a scenario with three stores and a four-level tree, in which concurrent edits outpace replication."""
    return "\n".join(_lines(random.Random(seed), seed))


def _lines(rng: random.Random, seed: int) -> Iterator[str]:
    yield f'name = "tree {seed}"\nprofile = "exchange_2007"\nstart = 2026-01-05T00:00:00Z\nend = "3h"\ninterval = "30m"'
    yield f'[policy]\nhierarchy_merge = "{rng.choice(["object", "property"])}"'
    for store in STORES:
        yield f'[stores.{store}]\nsite = "{rng.choice("RS")}"'
    for folder in FOLDERS:
        replicas = ", ".join(f'"{store}"' for store in rng.sample(STORES, rng.randint(1, 3)))
        yield f'[folders."{folder}"]\nreplicas = [{replicas}]'
    for index in range(30):
        yield f'[[steps]]\nat = "{rng.choice([0, 10, 30, 40, 60, 90])}m"'
        folder = rng.randrange(len(FOLDERS))
        target = f'store = "{rng.choice(STORES)}", folder = "P1:{folder + 1}"'
        match rng.choice(["move", "move", "move", "rename", "set", "delete", "create", "list", "list", "post", "post"]):
            case "move":
                parent = rng.choice(["/", *(f"P1:{nth + 1}" for nth in range(len(FOLDERS)))])
                yield f'move_folder = {{ {target}, to = "{parent}" }}'
            case "rename":
                yield f'rename_folder = {{ {target}, name = "R{index}" }}'
            case "set":
                yield f'set_folder = {{ {target}, size_limit = "{rng.choice([4, 8])}KB" }}'
            case "delete":
                yield f"delete_folder = {{ {target} }}"
            case "create":
                store = rng.choice(STORES)
                yield f'create_folder = {{ store = "{store}", path = "/N{index}", replicas = ["{rng.choice(STORES)}"] }}'
            case "list":
                yield f'{rng.choice(["add", "remove"])}_replica = {{ {target}, replica = "{rng.choice(STORES)}" }}'
            case "post":
                yield f"post = {{ {target}, count = 2 }}"
    for at in ("40m", "90m", "3h"):
        yield f'[[steps]]\nat = "{at}"\nshow = ["state", "items", "folders"]'


STORED_COUNTS: list[int] = []
"""The number of `folders` rows before each round."""
READ_COUNTS: list[int] = []
"""The number of `folders` rows that each round read."""
RETRIED_ORGS: set[str] = set()
"""The organizations for which a round was retried because its scope was too narrow."""
MISPREDICTED_ORG = "An answer to a leaver is not foreseen"
"""The organization whose scope misses the hierarchy change that a delete-pending response triggers."""


@cache
def scenario(seed: int) -> Scenario:
    return parse(tree(seed), f"tree {seed}", conf_folder())


@cache
def mispredicted_scenario() -> Scenario:
    """Return the removal scenario, truncated after the delete-pending replica receives its response."""
    [full] = read([conf_folder() / "scenarios" / "replica_removed.toml"], conf_folder())
    return replace(full, name=MISPREDICTED_ORG, end=full.start + timedelta(hours=1, minutes=45))


def shared_run_scenarios(config: pytest.Config) -> list[Scenario]:
    return [*map(scenario, SEEDS)]


def scoped_run_scenarios(config: pytest.Config) -> list[Scenario]:
    return [*map(scenario, SEEDS), mispredicted_scenario()]


@contextmanager
def scoped_run_context(config: pytest.Config) -> Iterator[None]:
    """Record the effect of each round's scope. Hide the flags of one organization's messages from it."""
    run_all = Evaluator.run_all

    def recording(evaluator, outputs, inputs=None):
        results = run_all(evaluator, outputs, inputs)
        if outputs is advance.find_scope():
            STORED_COUNTS.append(evaluator.run(inputs["hierarchy"].node).count)
        elif "unforeseen" in results:
            READ_COUNTS.append(inputs["hierarchy"].count)
            RETRIED_ORGS.update(evaluator.collect(results["unforeseen"])["org"].to_pylist())
        return results

    def without_flags(in_flight, agenda, edits, *, clock):
        hidden = in_flight.withColumn("flags", F.when(F.col("org") != MISPREDICTED_ORG, F.col("flags")))
        return scope.mentioned_folders(hidden, agenda, edits, clock=clock)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Evaluator, "run_all", recording)
        # Only the graph calls this rule, and its body is part of a plan's key, so the prepared plans stay valid.
        patch.setitem(vars(RULES["scope.mentioned_folders"]), "body", without_flags)
        yield


@pytest.mark.exhaustive
@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.data_loss
def test_engine_matches_oracle_on_deep_trees(scenario_records: Mapping[str, list[dict[str, Any]]], seed: int) -> None:
    assert first_difference(scenario_records[f"tree {seed}"], list(oracle.play(scenario(seed)))) is None


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.data_loss
def test_scoped_rounds_match_oracle_on_deep_trees(scoped_records: Mapping[str, list[dict[str, Any]]], seed: int) -> None:
    assert first_difference(scoped_records[f"tree {seed}"], list(oracle.play(scenario(seed)))) is None


def test_rounds_read_only_branches_in_scope(scoped_records: Mapping[str, list[dict[str, Any]]]) -> None:
    """The scope suffices for every organization but the mispredicted one, and is smaller than the whole hierarchy."""
    assert scoped_records and READ_COUNTS and {MISPREDICTED_ORG} >= RETRIED_ORGS
    assert sum(READ_COUNTS) < sum(STORED_COUNTS)


@pytest.mark.data_loss
def test_change_outside_scope_retries_round(scoped_records: Mapping[str, list[dict[str, Any]]]) -> None:
    """The retry reads the whole hierarchy and gives the same result as a correct scope."""
    assert first_difference(scoped_records[MISPREDICTED_ORG], list(oracle.play(mispredicted_scenario()))) is None
    assert MISPREDICTED_ORG in RETRIED_ORGS
