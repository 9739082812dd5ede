"""Under `catch_up = at_once`, a new or restored replica does not wait for the backfill timeout. Other gaps do."""

from __future__ import annotations

import pytest

from pfspark.model.constants import HIERARCHY
from tests.sim import oracle
from tests.sim.oracle_comparison import first_difference
from tests.sim.organizations import listing, messages, organization, post

pytestmark = pytest.mark.integration

STORES = {"P1": "A", "P2": "B", "P3": "C"}
ADDED = [("0m", *post("P1", count=2)), ("30m", *listing("add", "P3", "P3"))]
CUT = [("0m", *post("P1", count=2)), ("25m", "cut", ["P1"]), ("30m", *listing("add", "P3", "P3"))]
LOST = [
    *ADDED,
    ("60m", "cut", ["P3"]),
    ("60m", *post("P1")),
    ("70m", "heal", ["P3"]),
    ("70m", *post("P1")),
]
RESTORED = [
    ("5m", "rename_folder", {"store": "P1", "folder": "/F", "name": "G"}),
    ("30m", "restore", {"store": "P2", "to": "0m"}),
]
CASES = {
    "a new replica": (ADDED, "at_once"),
    "a new replica that waits": (ADDED, "after_timeout"),
    "the best source is cut off": (CUT, "at_once"),
    "a later message is lost": (LOST, "at_once"),
    "a restored hierarchy": (RESTORED, "at_once"),
    "a restored hierarchy that waits": (RESTORED, "after_timeout"),
}
SCENARIOS = {
    name: organization(
        STORES, steps, name=name, folders={"/F": ["P1", "P2"]}, policy={"catch_up": when}, profile="modern", end="105m",
        interval="5m",
    )
    for name, (steps, when) in CASES.items()
}  # fmt: skip


def shared_run_scenarios(config: pytest.Config) -> list:
    return [*SCENARIOS.values()]


@pytest.mark.parametrize("name", CASES)
def test_engine_agrees_with_the_oracle(scenario_records, name):
    assert first_difference(scenario_records[name], list(oracle.play(SCENARIOS[name]))) is None


@pytest.mark.parametrize(
    ("name", "requests"),
    [
        ("a new replica", ["40m 0x8 P3>P1 P1:1-2"]),
        ("a new replica that waits", ["55m 0x8 P3>P1 P1:1-2"]),
        ("the best source is cut off", ["40m 0x8 P3>P2 P1:1-2"]),
        ("a later message is lost", ["40m 0x8 P3>P1 P1:1-2", "1h30m 0x8 P3>P1 P1:3"]),
    ],
)
def test_only_the_gaps_that_an_answer_reveals_are_requested_at_once(scenario_records, name, requests):
    assert messages(scenario_records[name], "0x8") == requests


@pytest.mark.parametrize(
    ("name", "sent"),
    [
        ("a restored hierarchy", ["35m 0x80000002 P1>P2 P1:2", "35m 0x80000002 P3>P2 P1:2"]),
        ("a restored hierarchy that waits", ["55m 0x8 P2>P1 P1:2", "1h 0x80000002 P1>P2 P1:2"]),
    ],
)
def test_hierarchy_comes_with_the_answer_to_a_status_request(scenario_records, name, sent):
    assert messages(scenario_records[name], "0x8", "0x80000002", folder=HIERARCHY) == sent
