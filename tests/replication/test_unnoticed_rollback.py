"""A store that was silently rolled back detects this from a peer's status, and starts a new incarnation."""

from __future__ import annotations

from collections.abc import Iterator
from datetime import timedelta
from typing import Any

import pyarrow.compute as pc
import pytest
from pyspark.sql import SparkSession

from pfspark import cntext
from pfspark.config.resources import conf_folder
from pfspark.model.constants import Entry
from pfspark.query.state import store_state
from pfspark.replication.advance import advance
from pfspark.replication.state import ReplicationState
from pfspark.sim import initial_state
from pfspark.sim.scenario import parse
from tests.support.arrow_tables import arrow_state
from tests.support.frames import values

TEXT = """
name = "forgetful"
profile = "modern"
start = 2026-01-05T00:00:00Z
end = "8h"
interval = "5m"
[stores]
PFS1 = { site = "Redmond" }
PFS2 = { site = "Redmond" }
[folders."/Sales"]
replicas = ["PFS1", "PFS2"]
holds = "PFS1:1-5,PFS2:1-2"
[[steps]]
at = "0m"
post = { store = "PFS2", folder = "/Sales" }
[[steps]]
at = "0m"
post = { store = "PFS1", folder = "/Sales" }
"""


def run_rounds(state: ReplicationState, scenario: Any, numbers: range) -> Iterator[ReplicationState]:
    for number in numbers:
        advance(
            state,
            {"forgetful": initial_state.clock_row(scenario, scenario.start + number * timedelta(minutes=5), suspended=False)},
        )
        yield state.copy()


def replica(state: ReplicationState, store: str, folder: str) -> tuple[int, str]:
    """Return a replica's incarnation and its applied CNSet."""
    own = (pc.field("store") == store) & (pc.field("folder") == folder)
    [incarnation] = arrow_state(state)["replicas"].filter(own)["life"].to_pylist()
    ranges = state.evaluator.collect(store_state.held(state, Entry.APPLIED)).filter(own).to_pylist()
    return incarnation, cntext.show(cntext.parse(",".join("{origin}:{cn_min}-{cn_max}".format_map(row) for row in ranges)))


@pytest.mark.integration
@pytest.mark.data_loss
@pytest.mark.rule("R31")
def test_rolled_back_store_starts_a_new_incarnation(spark: SparkSession) -> None:
    scenario = parse(TEXT, "forgetful.toml", conf_folder())
    state = ReplicationState(spark, initial_state.build(scenario))
    table, folder = arrow_state(state)["state"], "PFS1:1"
    is_own_range = pc.and_(
        pc.and_(pc.equal(table["store"], "PFS1"), pc.equal(table["folder"], folder)),
        pc.and_(pc.equal(table["about"], "PFS1"), pc.equal(table["origin"], "PFS1")),
    )
    state.replace("state", table.filter(pc.invert(is_own_range)))
    rolled_back = [{**row, "cn_max": 3} for row in table.filter(is_own_range).to_pylist()]
    state.append("state", rolled_back)  # drops 4 and 5, and the record that they were sent
    by_peer, own = initial_state.edits(scenario, scenario.steps)

    state.append("edits", [by_peer])
    before, after = run_rounds(state, scenario, range(2))
    assert replica(before, "PFS1", folder) == (1, "PFS1:1-3,PFS2:1-2")
    # PFS2 reported PFS1:5, so PFS1 starts a new incarnation and keeps its applied changes.
    assert replica(after, "PFS1", folder) == (2, "PFS1:1-3,PFS2:1-3")
    assert replica(after, "PFS2", folder)[0] == 1

    state.append("edits", [own])
    *_, last = run_rounds(state, scenario, range(2, 8))
    for store in ("PFS1", "PFS2"):  # the dropped changes are backfilled, and the post has the new incarnation
        assert replica(last, store, folder)[1] == "PFS1:1-5,PFS1~2:1,PFS2:1-3", store
    assert values(spark, store_state.summary(last), "converged") == [(True,)]
