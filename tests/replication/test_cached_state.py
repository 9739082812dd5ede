"""After each round of an eventful hour, the cached state equals the state tables and the state rebuilt from the history.

Four organizations go through the same rounds:

- `main` has a gap and its backfill, a conflict, folder edits, a replica removal, a new store and a duplicate edit.
- `old` runs the Exchange 2000 profile.
- In `switching` and `steady`, two stores change one folder concurrently. Then `switching` changes its merge policy, and back.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Callable, Iterator
from typing import NamedTuple

import pyarrow as pa
import pytest
from pyspark.sql import SparkSession

from pfspark.lake import Lake
from pfspark.lake.diagnostics import why_records
from pfspark.lake.editing.edits import check_accepted
from pfspark.storage.rounds.ledger import HISTORY_TABLES
from tests.support.arrow_tables import arrow_state
from tests.support.lakes import DAY, assert_same_state, in_scope, stored_state

pytestmark = pytest.mark.integration

START = f"{DAY}00:00:00Z"
SITES = {"PFS1": "Redmond", "PFS2": "Redmond", "PFS3": "Paris"}
MERGING = ("switching", "steady")
MAIN = {"org": "main"}


def found_organizations(lake: Lake) -> None:
    soon = ["5m", "5m", "5m"]
    lake.organization(profile="modern", options={"backfill_timeouts": {"local": soon, "remote": soon}}, start=START)
    lake.organization("old", profile="exchange_2000", start=START)
    for org in MERGING:
        lake.organization(org, profile="modern", start=START)
    for org in ("main", "old", *MERGING):
        stores = ["PFS1", "PFS2"] if org in MERGING else [*SITES]
        for store in stores:
            lake.store(store, SITES[store], org=org)
        lake.folder_create("PFS1", "/Sales", stores, org=org, at=START)
    for org in ("main", "old"):
        lake.post("PFS1", "/Sales", b"one", name="one", org=org, at=START, edit_id="the first")


def create_gap(lake: Lake) -> None:
    for nth in range(3):
        lake.post("PFS2", "/Sales", b"x" * nth, **MAIN, at=f"{DAY}00:10:00Z")


def change_folder_concurrently(lake: Lake) -> None:
    for org in MERGING:
        lake.folder_set("PFS1", "/Sales", age_limit="1h", org=org, at=f"{DAY}00:15:00Z")
        lake.folder_rename("PFS2", "/Sales", "Trade", org=org, at=f"{DAY}00:16:00Z")


def reveal_gap(lake: Lake) -> None:
    lake.post("PFS2", "/Sales", b"after", **MAIN, at=f"{DAY}00:20:00Z")
    lake.post("PFS1", "/Sales", b"one", **MAIN, at=f"{DAY}00:20:00Z", edit_id="the first")
    lake.post("PFS1", "/Sales", b"later", **MAIN, at=f"{DAY}09:00:00Z", edit_id="the last")


def conflict(lake: Lake) -> None:
    lake.modify("PFS1", "/Sales", "one", b"mine", **MAIN, at=f"{DAY}00:25:00Z")
    lake.modify("PFS2", "/Sales", "one", b"ours", **MAIN, at=f"{DAY}00:26:00Z")


def remove_replica(lake: Lake) -> None:
    lake.replica_remove("PFS1", "/Sales", "PFS3", **MAIN, at=f"{DAY}00:30:00Z")
    lake.folder_create("PFS2", "/Sales/West", ["PFS2", "PFS1"], **MAIN, at=f"{DAY}00:30:00Z", age_limit="1h")
    lake.folder_rename("PFS1", "/Sales", "Trade", **MAIN, at=f"{DAY}00:30:00Z")


def add_store(lake: Lake) -> None:
    lake.store("PFS4", "Paris", **MAIN)
    lake.replica_add("PFS1", "/Trade", "PFS4", **MAIN, at=f"{DAY}00:40:00Z")


def merge_by(policy: str) -> Callable[[Lake], None]:
    return lambda lake: lake.organization("switching", profile="modern", options={"hierarchy_merge": policy})


SCRIPT: dict[str, list[Callable[[Lake], None]]] = {
    "00:00": [found_organizations],
    "00:05": [],
    "00:10": [create_gap],
    "00:20": [reveal_gap, change_folder_concurrently],
    "00:30": [conflict],
    "00:35": [remove_replica],
    "00:40": [add_store],
    "00:45": [merge_by("object")],
    "00:50": [merge_by("property")],
}
"""The actions before each round."""
DISCONNECTED = {"00:10": ["PFS3"]}


class Round(NamedTuple):
    """The number of new rows per table, and the state afterwards from each of its three sources."""

    counts: dict[str, int]
    cached: dict[str, pa.Table]
    stored: dict[str, pa.Table]
    rebuilt: dict[str, pa.Table]


class Story(NamedTuple):
    """The lake after the last round of `SCRIPT`, and the rounds by their time."""

    lake: Lake
    rounds: dict[str, Round]


@pytest.fixture(scope="module")
def story(spark: SparkSession, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Story]:
    rounds = {}
    with Lake.create(tmp_path_factory.mktemp("eventful") / "lake", spark) as lake:
        for clock, actions in SCRIPT.items():
            for action in actions:
                action(lake)
            result = lake.round(f"{DAY}{clock}:00Z", disconnected=DISCONNECTED.get(clock, ()))
            assert result.round, clock
            states = (arrow_state(lake._context.state()), stored_state(lake), stored_state(lake, from_history=True))
            rounds[clock] = Round(dict(result.counts), *map(dict, states))
        yield Story(lake, rounds)


@pytest.mark.data_loss
@pytest.mark.parametrize("clock", SCRIPT)
def test_reloaded_state_equals_cached_state(story: Story, clock: str) -> None:
    _, cached, stored, rebuilt = story.rounds[clock]
    assert_same_state(cached, stored)
    assert_same_state(cached, rebuilt)


def test_rounds_write_every_history_table_and_run_a_backfill(story: Story) -> None:
    """Otherwise the comparison would be one of empty tables."""
    assert sum((Counter(each.counts) for each in story.rounds.values()), Counter()).keys() == {*HISTORY_TABLES}
    assert any(each.cached["backfill_array"].num_rows for each in story.rounds.values())
    assert {row["step"] for row in story.lake.table("backfill").select("step").collect()} >= {"heard", "asked", "named"}


@pytest.mark.data_loss
def test_duplicate_edit_is_refused_without_rejecting_the_original(story: Story) -> None:
    lake = story.lake
    refused = {(row["edit_id"], row["reason"]) for row in lake.table("receipts").where("outcome = 'refused'").collect()}
    assert ("the first", "already_taken_in") in refused
    check_accepted(lake._context, "the first", **MAIN)
    causes = in_scope(lake, why_records, "@the first", folder="/Trade", store="PFS1", **MAIN)
    assert {record["cause"] for record in causes if "PFS1:1" in record["item"]} == {"superseded"}


BOTH, LATER = {"age_limit": "3600", "name": "Trade"}, {"name": "Trade"}


@pytest.mark.parametrize(("clock", "expected"), [("00:40", BOTH), ("00:45", LATER), ("00:50", BOTH)])
def test_changing_the_merge_policy_rebuilds_the_trees(story: Story, clock: str, expected: dict[str, str]) -> None:
    """Merging by property keeps both concurrent changes; by object, only the later one."""
    properties: dict[str, dict[str, dict[str, str]]] = defaultdict(lambda: defaultdict(dict))
    for row in story.rounds[clock].cached["folder_properties"].to_pylist():
        if row["property"] in BOTH:
            properties[row["org"]][row["store"]][row["property"]] = row["value"]
    assert properties["switching"] == {"PFS1": expected, "PFS2": expected}
    assert properties["steady"] == {"PFS1": BOTH, "PFS2": BOTH}
