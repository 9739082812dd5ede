"""Tests for the setup and aggregates of what-if variants that run no rounds."""

from __future__ import annotations

from dataclasses import replace
from datetime import timedelta

from pyspark.sql import SparkSession

from pfspark.config.files.topology import Link
from pfspark.config.resources import conf_folder
from pfspark.query.state import store_state
from pfspark.replication.state import ReplicationState
from pfspark.sim import comparison, initial_state, whatif
from pfspark.sim.scenario import parse
from pfspark.spark.data.conversion import schema_of
from pfspark.spark.data.relation import Relation
from tests.support.arrow_tables import arrow_state

TWO_SITES = """
name = "here"
profile = "exchange_2007"
start = 2026-01-05T00:00:00Z
end = "1h"
[stores.PFS1]
site = "Redmond"
[stores.PFS2]
site = "Paris"
[[links]]
sites = ["Redmond", "Paris"]
cost = 1
delay = "5m"
"""


def no_spark() -> SparkSession:
    raise AssertionError("Spark must not be started")


def test_each_variant_has_its_own_links() -> None:
    """A variant's link changes apply only to that variant, and its other links are unchanged."""
    baseline = parse(TWO_SITES, "here.toml", conf_folder())
    [outbound, inbound] = baseline.links
    slow = replace(
        baseline, links=(replace(outbound, cost=7, delay=timedelta(hours=2)), inbound, Link("Paris", "Rome", 3, timedelta(0)))
    )
    initial = ReplicationState(
        no_spark, {"links": [*initial_state.links(baseline), *initial_state.links(replace(slow, name="another's"))]}
    )
    state = whatif._copy_per_variant(initial, "here", {"as it is": baseline, "slow": slow})
    found = [
        (row["org"], row["from_site"], row["to_site"], row["cost"], row["delay_s"])
        for row in arrow_state(state)["links"].to_pylist()
    ]
    assert found == [
        ("as it is", "Redmond", "Paris", 1, 300), ("as it is", "Paris", "Redmond", 1, 300),
        ("slow", "Redmond", "Paris", 7, 7200), ("slow", "Paris", "Redmond", 1, 300), ("slow", "Paris", "Rome", 3, 0),
    ]  # fmt: skip


def test_traffic_omits_transport_duplicates_and_uses_the_site_of_a_retired_store(spark: SparkSession) -> None:
    sites = {"A": "Redmond", "B": "Paris"}
    state = ReplicationState(
        spark, {"stores": [{"org": "w", "store": each, "site": sites[each], "retired": each == "B"} for each in sites]}
    )
    message = {"org": "w", "store": "A", "type": "0x4", "recipients": [{"store": "B"}, {"store": "C"}], "bytes": 7}
    messages = Relation.of([{**message, "flags": flags} for flags in (["is_empty"], ["is_empty", "copy"])], schema_of("messages"))
    receipts = Relation.empty(schema_of("receipts"))
    totals = comparison.totals(messages.node, receipts.node, store_state.gaps(state), stores=state.node("stores"))
    assert [tuple(row.values())[1:] for row in state.evaluator.records(totals, ["measure", "key"])] == [
        ("link", "Redmond > C", 1, 7), ("link", "Redmond > Paris", 1, 7), ("received", "B", 1, 7), ("received", "C", 1, 7),
        ("sent", "A", 2, 14), ("type", "0x4", 1, 7),
    ]  # fmt: skip
