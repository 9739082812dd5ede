"""What-if simulations predict what the lake does when the same rounds really run."""

from __future__ import annotations

import shutil
from collections.abc import Iterator, Mapping
from datetime import datetime, timedelta
from pathlib import Path
from typing import Any

import pyarrow as pa
import pyarrow.compute as pc
import pytest
from pyspark.sql import DataFrame, SparkSession

from pfspark.errors import ScenarioError, UsageError
from pfspark.lake import Lake
from pfspark.lake.reading.snapshots import open_reader
from pfspark.lake.whatif import editing_stores, whatif_records
from pfspark.model.constants import HIERARCHY
from pfspark.model.output_schemas import RECORD_SCHEMAS
from pfspark.sim import whatif
from pfspark.storage.rounds.ledger import HISTORY_TABLES, LEDGER
from tests.support.lakes import in_scope
from tests.support.output_validation import assert_declared

pytestmark = pytest.mark.integration

SPAN = timedelta(hours=3)
COMPARED_TABLES = ("receipts", "replicas", "backfill", "messages")
IGNORED_COLUMNS = ("org", "round", "edit_id", "place", "status")
"""Columns that differ between a simulated and a real edit. The other columns of a message must match."""


@pytest.fixture
def histories(monkeypatch: pytest.MonkeyPatch) -> Iterator[list[whatif.History]]:
    """The histories that simulations create during the test."""
    created: list[whatif.History] = []

    class RecordedHistory(whatif.History):
        def __init__(self, *args: Any) -> None:
            super().__init__(*args)
            created.append(self)

    monkeypatch.setattr(whatif, "History", RecordedHistory)
    yield created


def normalized(rows: pa.Table) -> list[str]:
    """Convert rows to sorted strings, without the ignored columns."""
    return sorted(str(sorted((k, v) for k, v in row.items() if k not in IGNORED_COLUMNS)) for row in rows.to_pylist())


def simulated(history: whatif.History, name: str, variant: str) -> pa.Table:
    return history.state.evaluator.collect(history.node(name)).filter(pc.field("org") == variant)


def real_rows(lake: Lake, since: datetime) -> Mapping[str, list[str]]:
    tables = {name: lake.table(name).toArrow() for name in COMPARED_TABLES}
    is_new_hierarchy = pc.and_(pc.equal(tables["replicas"]["store"], "PFS3"), pc.equal(tables["replicas"]["folder"], HIERARCHY))
    # a new store has the hierarchy before its first round
    assert tables["replicas"].filter(is_new_hierarchy)["standing"].to_pylist() == ["active"]
    tables["replicas"] = tables["replicas"].filter(pc.invert(is_new_hierarchy))
    return {name: normalized(rows.filter(pc.greater(rows["at"], pa.scalar(since)))) for name, rows in tables.items()}


@pytest.mark.exhaustive
@pytest.mark.parametrize("span", [timedelta(minutes=90), SPAN], ids=["90m", "3h"])
def test_simulation_matches_real_run(
    gap_lake_path: Path, histories: list[whatif.History], spark: SparkSession, span: timedelta
) -> None:
    """The baseline matches the real run row by row, and a variant matches a run in which its steps are real edits."""
    with Lake.open(gap_lake_path, spark) as lake:  # changes that no round has read yet
        now = open_reader(lake._context).at["main"]
        lake.store("PFS3", "Paris")
        lake.post("PFS1", "/Sales", b"waits", name="waits", at=now + timedelta(minutes=10))
    copy = shutil.copytree(gap_lake_path, gap_lake_path.parent / "twin")
    steps = {
        "steps": [
            {"at": "30m", "post": {"store": "PFS2", "folder": "/Sales", "item": "later", "size": 5}},
            {"at": "30m", "create_folder": {"store": "PFS1", "path": "/New", "replicas": ["PFS1", "PFS2"]}},
        ]
    }
    with Lake.open(gap_lake_path, spark) as lake:
        before = {name: lake._context.tables.log.version(name) for name in (*HISTORY_TABLES, LEDGER, "edits")}
        as_is, with_steps = in_scope(lake, whatif_records, steps, until=span)
        assert {name: lake._context.tables.log.version(name) for name in before} == before
        [history] = histories
        assert as_is["at"] == format_time(now)
        assert as_is["world"] == "as_is" and as_is["difference"] is None and as_is["until"] == format_time(now + span)
        lake.run(until=now + span)
        real = real_rows(lake, now)
        for name in COMPARED_TABLES:
            assert normalized(simulated(history, name, whatif.BASELINE_NAME)) == real[name], name
        assert real["messages"] and as_is["messages"] == len(real["messages"])
        assert as_is["converged"] and lake.status()["converged"]
        equal = datetime.fromisoformat(as_is["equal"])
        assert not any(record["lacks"] for record in lake.lines("replicas", equal))
        assert any(record["lacks"] for record in lake.lines("replicas", equal - timedelta(minutes=1)))
    with Lake.open(copy, spark) as lake:
        lake.post("PFS2", "/Sales", b"later", name="later", at=now + timedelta(minutes=30))
        lake.folder_create("PFS1", "/New", ["PFS1", "PFS2"], at=now + timedelta(minutes=30))
        lake.run(until=now + span)
        real = real_rows(lake, now)
        for name in COMPARED_TABLES:
            assert normalized(simulated(history, name, "with the steps")) == real[name], name
    first = with_steps["difference"]
    assert first["at"] == format_time(now + timedelta(minutes=30)) and (first["rule"], first["table"]) == ("R30", "receipts")
    assert with_steps["messages"] > as_is["messages"] and with_steps["bytes"] > as_is["bytes"]
    for record in (as_is, with_steps):
        assert_declared(record)
        assert sum(each["messages"] for each in record["types"].values()) == record["messages"]
        assert sum(each["letters"] for each in record["links"].values()) == record["letters"]
        assert sum(each["sent"] for each in record["stores"].values()) == record["letters"]


def format_time(at: datetime) -> str:
    return at.strftime("%Y-%m-%dT%H:%M:%SZ")


TIMEOUTS = ("5m", "15m", "2h")
VARIANTS: dict[str, Any] = {
    "cut": {"steps": [{"at": "0m", "cut": ["PFS2"]}]},
    "nothing": {"steps": []},
    "refused": {"steps": [{"at": "1m", "remove_replica": {"store": "PFS1", "folder": "/Sales", "replica": "PFS1"}},
                          {"at": "90m", "post": {"store": "PFS1", "folder": "/Sales"}}]},
    **{each: {"policy": {"backfill_timeouts_local": [each, "4h", "8h"]}} for each in TIMEOUTS},
}  # fmt: skip


@pytest.fixture(scope="module")
def outcomes(gap_lake: Lake) -> DataFrame:
    """The result of one simulation of all `VARIANTS`."""
    return gap_lake.whatif(variants=VARIANTS, until=SPAN)


@pytest.mark.integration
def test_variants_are_simulated_together(outcomes: DataFrame) -> None:
    """Variants run in the same rounds. Each reports its first difference from the baseline and the rule that caused it."""
    assert [field.name for field in outcomes.schema] == [key.name.removesuffix("?") for key in RECORD_SCHEMAS["whatif"].keys]
    rows = {row["variant"]: row for row in outcomes.toArrow().to_pylist()}
    assert list(rows) == [None, *VARIANTS]
    assert rows[None]["converged"] and rows[None]["missing"] == 0
    assert rows["nothing"]["difference"] is None and rows["nothing"]["messages"] == rows[None]["messages"]
    assert not rows["cut"]["converged"] and rows["cut"]["equal"] is None and rows["cut"]["missing"] == 1
    assert rows["cut"]["difference"]["rule"] == "R64" and "cut_off" in rows["cut"]["difference"]["says"]
    assert dict(rows["refused"]["refused"]) == {"no_replica_here": 1}


@pytest.mark.exhaustive
def test_variant_timeouts_apply_to_existing_gaps(outcomes: DataFrame) -> None:
    """PFS1's request is due in five minutes. The first difference is an event that happens, not one that is only scheduled."""
    rows = {row["variant"]: row for row in outcomes.toArrow().to_pylist()}
    assert [rows[each]["equal"].strftime("%H:%M") for each in (None, *TIMEOUTS)] == ["00:45", "00:45", "00:55", "02:40"]
    assert rows["5m"]["difference"] is None
    assert rows["15m"]["difference"]["says"] == "Only in the baseline: PFS1 asks PFS2 for missing changes in /Sales"


@pytest.mark.exhaustive
def test_variant_can_change_link_delay(gap_lake_path: Path, spark: SparkSession) -> None:
    """A post reaches the other site within the hour, except in the variant whose link has a two-hour delay."""
    with Lake.open(gap_lake_path, spark) as lake:
        for store, site in (("PFS1", "Redmond"), ("PFS2", "Paris")):
            lake.store(store, site)
        lake.link("Redmond", "Paris", cost=1, delay="5m")
        posting = {"at": "0m", "post": {"store": "PFS1", "folder": "/Sales"}}
        slow = {"sites": ["Redmond", "Paris"], "cost": 1, "delay": "2h"}
        variants = {"as now": {"steps": [posting]}, "slow": {"steps": [posting], "links": [slow]}}
        rows = {row["variant"]: row for row in lake.whatif(variants=variants, until=timedelta(hours=1)).toArrow().to_pylist()}
    assert rows["as now"]["converged"] and rows["as now"]["equal"] and not rows["slow"]["converged"]


def test_invalid_steps_are_rejected(gap_lake_path: Path, spark: SparkSession) -> None:
    with Lake.open(gap_lake_path, spark) as lake:
        wrong: dict[str, Any] = {
            "Unknown folder '/Sale'": {"at": "0m", "post": {"store": "PFS1", "folder": "/Sale"}},
            "Unknown store 'PFS9'": {"at": "0m", "cut": ["PFS9"]},
            "Remove this step": {"at": "0m", "show": ["state"]},
            "Unknown item 'fourth'": {"at": "0m", "delete": {"store": "PFS1", "folder": "/Sales", "item": "fourth"}},
            "The step starts after the simulation ends": {"at": "90d", "cut": ["PFS1"]},
            "Restore time is before the simulation starts": {
                "at": "1m",
                "restore": {"store": "PFS1", "to": "2026-01-01T00:00:00Z"},
            },
        }
        for text, step in wrong.items():
            with pytest.raises(ScenarioError, match=text):
                [*in_scope(lake, whatif_records, {"steps": [step]}, until=SPAN)]
        for since in ("90d", "3h"):
            with pytest.raises(
                ScenarioError, match=r"faults 1: since: The fault starts after the simulation ends at .*\. Remove it"
            ):
                [*in_scope(lake, whatif_records, {"faults": [{"since": since, "lost": 1}]}, until=SPAN)]
        with pytest.raises(ScenarioError, match="Unknown key 'stores'"):
            [*in_scope(lake, whatif_records, {"stores": {}}, until=SPAN)]
        with pytest.raises(UsageError, match="or a time after the last round"):
            [*in_scope(lake, whatif_records, until="2026-01-01T00:00:00Z")]


@pytest.mark.data_loss
def test_drain_reports_changes_that_only_the_store_has(gap_lake_path: Path, spark: SparkSession) -> None:
    """Only PFS2 has PFS2:1. Once removed, its replica waits until PFS1 has that change and is erased that night."""
    with Lake.open(gap_lake_path, spark) as lake:
        record = lake.drain("PFS2", until=timedelta(days=2))
        assert_declared(record)
        assert record["lost_now"] == [{"folder": "/Sales", "numbers": "PFS2:1"}] and record["needs_another"] == []
        assert [each["folder"] for each in record["released"]] == ["/Sales"] and record["replicas"] == 1
        assert record["empty"] == record["released"][0]["at"]
        assert in_scope(lake, editing_stores, folders=["Sales", "/Other"]) == {"/Sales": "PFS1"}
        first = min(row["round"] for row in lake.rounds(org="main").collect())
        assert lake.drain("PFS2", until=timedelta(minutes=1), as_of=first)["lost_now"] == []  # it had posted nothing yet
        with pytest.raises(UsageError, match="Unknown store 'PFS8'"):
            lake.drain("PFS8")
