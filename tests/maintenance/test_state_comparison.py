"""The comparison of the state tables with the history, and their repair."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import pytest
from pyspark.sql import SparkSession

from pfspark.lake import Lake
from pfspark.lake.configuration.organizations import update_options
from pfspark.lake.maintenance import apply_repairs, plan_repairs
from pfspark.maintenance.compaction import rewrite
from pfspark.maintenance.rounds import run_maintenance_round
from pfspark.maintenance.state_comparison import Disagreement, compare, disagreements
from pfspark.replication.state import ReplicationState
from pfspark.spark.data.conversion import schema_of
from pfspark.spark.data.relation import Relation
from pfspark.storage.rounds.ledger import FORMAT
from tests.support.golden_lakes import golden_lake
from tests.support.lakes import DAY, failed_checks, in_scope

pytestmark = pytest.mark.integration

GAP = {"org": "main", "store": "A", "folder": "A:1", "origin": "B", "attempt": 0}
ROWS: dict[str, list[dict[str, Any]]] = {
    "backfill_array": [GAP | {"cn_min": 1, "cn_max": 9}, GAP | {"cn_min": 20, "cn_max": 29}],
    "peer_incarnations": [{"org": "main", "store": "A", "folder": "A:1", "peer": peer, "life": 2} for peer in "BC"],
    "peer_contacts": [{"org": "main", "store": "A", "peer": peer} for peer in "BC"],
}


def compared(spark: SparkSession, *sides: dict[str, list[dict[str, Any]]]) -> list[Disagreement]:
    states = [ReplicationState(spark, ROWS | changes) for changes in sides]
    return compare(states[0].evaluator, *({name: state.node(name) for name in ROWS} for state in states))


def test_order_splits_and_duplicates_are_ignored(spark: SparkSession) -> None:
    split = [GAP | {"cn_min": low, "cn_max": high} for low, high in ((20, 22), (1, 4), (5, 9), (23, 29), (21, 24))]
    other = {
        "backfill_array": split,
        "peer_incarnations": ROWS["peer_incarnations"] * 2,
        "peer_contacts": ROWS["peer_contacts"][::-1],
    }
    assert compared(spark, other, {}) == compared(spark, {}, other) == []


@pytest.mark.parametrize("name", ROWS)
def test_extra_and_missing_rows_are_reported(name: str, spark: SparkSession) -> None:
    fewer = {name: ROWS[name][:-1]}
    assert compared(spark, {}, fewer) == [(name, 1, {"table": name, "row": ROWS[name][-1], "kept": True})]
    assert compared(spark, fewer, {}) == [(name, 1, {"table": name, "row": ROWS[name][-1], "kept": False})]


def test_shorter_range_is_reported_on_both_sides(spark: SparkSession) -> None:
    [found] = compared(spark, {"backfill_array": [ROWS["backfill_array"][0], GAP | {"cn_min": 20, "cn_max": 28}]}, {})
    assert (found.rows, found.sample["row"]["cn_max"], found.sample["kept"]) == (2, 28, True)


@pytest.mark.exhaustive
def test_pending_directory_changes_and_edits_are_not_reported(spark: SparkSession, tmp_path: Path) -> None:
    with Lake.open(golden_lake(FORMAT, tmp_path), spark) as lake:
        assert disagreements(lake._context.tables.snapshot(), lake._context.runner.materializer) == []
        lake.store("PFS3", "Redmond")
        lake.post("PFS1", "/Sales", b"later", at=f"{DAY}09:00:00Z")
        for policy in ("object", "property"):
            update_options(lake._context, {"hierarchy_merge": policy})
            assert disagreements(lake._context.tables.snapshot(), lake._context.runner.materializer) == []


@pytest.mark.exhaustive
def test_wrong_state_table_with_valid_digest_is_rebuilt(spark: SparkSession, tmp_path: Path) -> None:
    with Lake.open(golden_lake(FORMAT, tmp_path), spark) as lake:
        emptied = {"peer_contacts": Relation.empty(schema_of("peer_contacts"))}
        run_maintenance_round(lake._context.runner, lambda head: (None, rewrite(head.snapshot, head.state.evaluator, emptied)))
        [finding] = (record for record in lake.audit() if record.get("rows"))
        assert (finding["id"], finding["rows"], json.loads(finding["sample"])["table"]) == ("base", 2, "peer_contacts")
        [remedy] = in_scope(lake, plan_repairs)
        assert (remedy.what, remedy.target) == ("read anew", "peer_contacts")
        in_scope(lake, apply_repairs, [remedy])
        assert failed_checks(lake) == set()
        assert in_scope(lake, plan_repairs) == []
