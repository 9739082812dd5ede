"""Tests that a lake written from a simulation agrees with the simulation's records."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from pyspark.sql import SparkSession

from pfspark.config.resources import conf_folder
from pfspark.lake import Lake
from pfspark.lake.configuration.organizations import export_declaration
from pfspark.lake.diagnostics import why_records
from pfspark.sim.lake_writer import open_lake_writer
from pfspark.sim.player import play
from pfspark.sim.scenario import parse
from tests.support.lakes import in_scope

pytestmark = pytest.mark.exhaustive

SUSPENDED = """
start = 2026-01-05T00:00:00Z
end = "1h30m"
interval = "15m"
profile = "modern"
[stores]
A = {}
B = {}
[folders]
"/Sales" = { replicas = ["A", "B"] }
[[steps]]
at = "15m"
suspend = true
[[steps]]
at = "15m"
post = { store = "A", folder = "/Sales" }
[[steps]]
at = "45m"
why = { store = "B", folder = "/Sales" }
[[steps]]
at = "1h"
resume = true
"""


@pytest.fixture(scope="module")
def suspended_run(spark: SparkSession, tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[list[dict[str, Any]], Lake]]:
    """The records and the lake of a simulation that suspends content replication for a while."""
    path: Path = tmp_path_factory.mktemp("played") / "lake"
    scenarios = [parse(SUSPENDED, "held back", conf_folder())]
    with open_lake_writer(spark, str(path), scenarios) as record:
        records = [*play(scenarios, spark, record)]
    with Lake.open(path, spark) as lake:
        yield records, lake


def test_suspension_is_recorded_in_lake(suspended_run: tuple[list[dict[str, Any]], Lake]) -> None:
    records, lake = suspended_run
    [simulated] = [line for line in records if line["kind"] == "why"]
    [stored] = in_scope(lake, why_records, folder="/Sales", store="B", as_of="2026-01-05T00:45:00Z")
    assert simulated["cause"] == stored["cause"] == "suspended"
    assert (simulated["next"], stored["next"]) == (None, None)
    assert export_declaration(lake._context, as_of="2026-01-05T00:45:00Z")["suspended"] is True


def test_lake_keeps_round_interval_and_store_cycle(spark: SparkSession, tmp_path: Path) -> None:
    """As in the simulation, rounds follow the file's interval and stores send at the policy's."""
    text = SUSPENDED.split("[[steps]]")[0].replace('profile = "modern"', 'profile = "modern"\npolicy = { interval = "1h" }')
    scenarios = [parse(text, "paces", conf_folder())]
    with open_lake_writer(spark, str(tmp_path / "lake"), scenarios) as record:
        [*_] = play(scenarios, spark, record)
    with Lake.open(tmp_path / "lake", spark) as lake:
        assert export_declaration(lake._context)["policy"]["interval"] == "15m"
        assert {store["interval"] for store in export_declaration(lake._context)["stores"].values()} == {"1h"}
        lake.post("A", "/Sales", b"mail", at="2026-01-05T01:35:00Z")
        lake.run("2026-01-05T02:15:00Z")
        [sent] = [line["at"] for line in lake.lines("messages") if line["type"] == "0x4"]
    assert sent == "2026-01-05T02:00:00Z"


def test_resumption_is_recorded_in_lake(suspended_run: tuple[list[dict[str, Any]], Lake]) -> None:
    records, lake = suspended_run
    assert "suspended" not in export_declaration(lake._context)
    [end] = [line for line in records if line["kind"] == "end"]
    assert (end["converged"], lake.status()["missing"]) == (True, 0)


ENDS_DURING_OUTAGE = """
name = "outage"
profile = "exchange_2007"
start = 2026-01-05T00:00:00Z
end = "15m"
stores.PFS1.site = "Redmond"
folders."/Sales".replicas = ["PFS1"]
steps = [{ at = "0m", down = ["PFS1"] }, { at = "0m", post = { store = "PFS1", folder = "/Sales" } }]
"""


def test_lake_continues_the_work_of_a_store_that_was_down(spark, tmp_path):
    scenario = parse(ENDS_DURING_OUTAGE, "outage.toml", conf_folder())
    with open_lake_writer(spark, str(tmp_path), [scenario]) as record:
        list(play([scenario], spark, record))
    with Lake.open(tmp_path, spark) as lake:
        assert lake.round("2026-01-05T01:00:00Z").counts["changes"] == 1
