"""Prometheus metrics, parsed with the official client and compared with the lake's queries."""

from __future__ import annotations

import json
import re
import shutil
import socket
import urllib.request
from collections.abc import Iterable
from datetime import UTC, datetime, timedelta
from operator import itemgetter
from pathlib import Path
from typing import Any

import pytest
import yaml
from prometheus_client.parser import text_string_to_metric_families
from pyspark.sql import SparkSession

from pfspark import cntext
from pfspark.errors import UsageError
from pfspark.lake import Lake
from pfspark.lake.reading.snapshots import open_reader
from pfspark.query.reporting import overview
from pfspark.query.reporting.metrics import (
    GAUGES,
    PEER_GAUGES,
    STALE_AFTER,
    SYNC_GAUGES,
    SYNC_LABELS,
    TABLE_GAUGES,
    TABLE_LABELS,
    Metrics,
    samples,
)
from pfspark.replication.state import ReplicationState, times
from tests.support.output_validation import assert_declared

ROOT = Path(__file__).parents[3]
PANELS = json.loads((ROOT / "conf/grafana.json").read_text())["panels"]
ALERTS = yaml.safe_load((ROOT / "conf/alerts.yml").read_text())["groups"][0]["rules"]
LABELS = {
    **{name: labels for name, (_, labels) in GAUGES.items()},
    **dict.fromkeys(PEER_GAUGES, ("org", "peer")),
    **dict.fromkeys(SYNC_GAUGES, SYNC_LABELS),
    **dict.fromkeys(TABLE_GAUGES, TABLE_LABELS),
}
Samples = dict[tuple[str, tuple[tuple[str, str], ...]], float]


@pytest.fixture(scope="module")
def lake(gap_lake: Lake) -> Lake:
    return gap_lake


def parse_samples(text: str) -> Samples:
    samples = (sample for family in text_string_to_metric_families(text) for sample in family.samples)
    return {(sample.name, tuple(sorted(sample.labels.items()))): sample.value for sample in samples}


@pytest.mark.integration
def test_metrics_match_lake_queries(lake: Lake) -> None:
    metrics = Metrics()
    metrics.update(open_reader(lake._context))
    values = parse_samples(metrics.text())
    org_label = (("org", "main"),)
    [gap] = lake.lines("gaps")
    states = [*lake.lines("state")]
    for store in ("PFS1", "PFS2"):
        missing = sum(cntext.size(cntext.parse(record["missing"])) for record in states if record["store"] == store)
        assert values["pfspark_missing_numbers", (*org_label, ("store", store))] == missing == (store == "PFS1")
        assert values["pfspark_lost_numbers", (*org_label, ("store", store))] == 0
    assert values["pfspark_replicas", org_label] == len(states)
    assert gap["heard"] == gap["at"] and values["pfspark_oldest_hole_seconds", org_label] == 0
    status = lake.status()
    assert (
        values["pfspark_mail_in_flight", org_label] == status["in_flight"]
        and values["pfspark_edits_waiting", org_label] == status["edits"]
    )
    assert values["pfspark_rounds", ()] == status["round"]
    assert values["pfspark_due_seconds", org_label] > values["pfspark_clock_seconds", org_label]
    assert {name.removeprefix("pfspark_") for name, _ in values} == set(GAUGES)


@pytest.mark.exhaustive
def test_update_replaces_old_values(lake: Lake) -> None:
    """After later rounds the same gauges have only the new values."""
    metrics = Metrics()
    metrics.update(open_reader(lake._context))
    before = parse_samples(metrics.text())
    with Lake.open(
        shutil.copytree(lake._context.where, Path(lake._context.where).parent / "later"), lake.table("rounds").sparkSession
    ) as later:
        later.run(until_quiet=True)
        metrics.update(open_reader(later._context))
    after = parse_samples(metrics.text())
    key = ("pfspark_missing_numbers", (("org", "main"), ("store", "PFS1")))
    assert (before[key], after[key]) == (1, 0)
    assert after["pfspark_rounds", ()] > before["pfspark_rounds", ()]


@pytest.mark.exhaustive
def test_json_records_match_prometheus_text(lake: Lake) -> None:
    metrics = Metrics()
    metrics.update(open_reader(lake._context))
    records = [*samples(open_reader(lake._context))]
    for record in records:
        assert_declared(record)
    named = {
        (record["name"], tuple((key, record[key]) for key in ("org", "store") if record[key])): record["value"]
        for record in records
    }
    assert named == parse_samples(metrics.text())


@pytest.mark.exhaustive
def test_metrics_are_served_on_localhost(lake: Lake) -> None:
    with socket.socket() as free:
        free.bind(("127.0.0.1", 0))
        port = free.getsockname()[1]
    metrics = Metrics()
    metrics.update(open_reader(lake._context))
    metrics.serve(port)
    with urllib.request.urlopen(f"http://127.0.0.1:{port}/metrics") as answer:
        assert parse_samples(answer.read().decode()) == parse_samples(metrics.text())
    with pytest.raises(UsageError, match=f"Cannot serve metrics on port {port}"):
        metrics.serve(port)


def gauges_in(expression: str) -> list[str]:
    return re.findall(r"pfspark_(\w+)", expression)


def assert_gauges_have(labels: Iterable[str], expression: str) -> None:
    """Check that the gauges of a PromQL expression exist, and have these labels and those by which it selects or groups."""
    groups = (name for names in re.findall(r"\bby \((.+?)\)", expression) for name in names.split(", "))
    wanted = {*labels, *groups, *re.findall(r'(\w+)="', expression)}
    assert gauges_in(expression), expression
    assert all(wanted <= {*LABELS[name]} for name in gauges_in(expression)), expression


@pytest.mark.parametrize("panel", PANELS, ids=itemgetter("title"))
def test_panel_uses_existing_gauges_and_labels(panel: dict[str, Any]) -> None:
    assert panel["targets"]
    for target in panel["targets"]:
        assert_gauges_have(re.findall(r"{{(\w+)}}", target["legendFormat"]), target["expr"])


@pytest.mark.parametrize("alert", ALERTS, ids=itemgetter("alert"))
def test_alert_uses_existing_gauges_and_labels(alert: dict[str, Any]) -> None:
    assert_gauges_have(re.findall(r"\$labels\.(\w+)", alert["annotations"]["summary"]), alert["expr"])


def test_dashboard_shows_each_gauge_of_a_table_by_its_folder() -> None:
    targets = (target for panel in PANELS for target in panel["targets"] if "{{folder}}" in target["legendFormat"])
    assert {name for target in targets for name in gauges_in(target["expr"])} >= {*TABLE_GAUGES, "sync_problems"}


@pytest.mark.exhaustive
def test_peer_that_never_answered_counts_as_stale(spark: SparkSession) -> None:
    """The age runs from the first request, regardless of retries. Organizations are counted separately."""
    at = datetime(2026, 1, 10, tzinfo=UTC)
    young, old = at - timedelta(hours=23), at - timedelta(hours=25)
    rows = [
        ("o", young, old, old), ("o", old, young, None),
        ("o", None, old, young), ("o", None, young, old), ("o", None, young, young), ("o", None, None, None),
        ("p", old, old, None),
    ]  # fmt: skip
    contacts = [dict(zip(("org", "heard", "asked", "silent"), row, strict=True)) for row in rows]
    state, cutoffs = ReplicationState(spark, {"peer_contacts": contacts}), times(dict.fromkeys("opq", at - STALE_AFTER))
    stale = overview.stale_contacts(state.node("peer_contacts"), stores=state.node("stores"), cutoffs=cutoffs.node)
    assert {row["org"]: row["count"] for row in state.evaluator.collect(stale).to_pylist()} == {"o": 3, "p": 1}
