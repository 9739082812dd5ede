"""A round gives the same rows in the bulk session as in the small one, and spreads a folder's edits over several tasks."""

from __future__ import annotations

from collections import Counter
from typing import TYPE_CHECKING, Any

import pytest

from pfspark.model.constants import MessageType
from pfspark.spark.data import limits
from pfspark.spark.data.relation import Relation
from pfspark.spark.execution.small import child_session
from pfspark.spark.graph import dag
from pfspark.spark.runtime import tuning
from pfspark.spark.scratch import spill
from pfspark.spark.scratch.checkpoint import Materializer
from tests.bench.test_bench import Outputs, RoundDriver, scenario
from tests.support.arrow_tables import arrow_state
from tests.support.mutation import forget_plans
from tests.support.task_metrics import executed_stages

if TYPE_CHECKING:
    from pyspark.sql import SparkSession

pytestmark = pytest.mark.integration

EDITS: list[dict[str, Any]] = [
    {"edit_id": "named", "action": "post", "name": "a letter", "size": 200_000},
    {"edit_id": "changed", "action": "post", "size": 200_000},
    {"edit_id": "alone", "action": "post", "size": 200_000},
    {"edit_id": "change", "action": "modify", "item": "@changed", "name": "called later", "size": 5},
    {"edit_id": "again", "action": "modify", "item": "@changed", "size": 400_000},
    {"edit_id": "gone", "action": "delete", "item": "@named"},
    {"edit_id": "too late", "action": "modify", "item": "@named", "size": 7},
    {"edit_id": "of nothing", "action": "modify", "item": "@never", "size": 7},
    {"edit_id": "alone", "action": "post", "name": "a repeat", "size": 1},
]


def run_rounds(spark: SparkSession) -> list[Outputs]:
    """Run three rounds, with `EDITS` made at one of three stores."""
    story = scenario(1)
    driver = RoundDriver(spark, story)
    [folder] = {row["folder"] for row in arrow_state(driver.state)["replicas"].to_pylist()} - {"1-1"}
    common = {"org": story.name, "store": "PFS1", "folder": folder, "at": story.start}
    driver.state.append("edits", [{**common, **row, "place": index} for index, row in enumerate(EDITS)])
    return [driver.round()[1] for _ in range(3)]


def row_multisets(outputs: Outputs) -> dict[str, Counter[str]]:
    return {name: Counter(map(repr, table.to_pylist())) for name, table in outputs.items()}


@pytest.mark.exhaustive
@pytest.mark.data_loss
def test_bulk_and_small_sessions_give_the_same_rows(spark: SparkSession, monkeypatch: pytest.MonkeyPatch) -> None:
    """Covers posts, modifications in the same round, deletions, rejections and the message size limit."""
    small = run_rounds(spark)
    monkeypatch.setattr(tuning, "BULK_ROWS", 1)
    monkeypatch.setattr(dag, "BLOCK_ROWS", 2)
    forget_plans(monkeypatch)
    bulk = run_rounds(spark)
    assert list(map(row_multisets, bulk)) == list(map(row_multisets, small))
    first = small[0]
    written = {row["edit_id"]: row for row in first["changes"].to_pylist()}
    assert {name: row["name"] for name, row in written.items() if name not in ("alone", "gone")} == {
        "named": "a letter", "changed": "called later", "change": "called later", "again": "called later",
    }  # fmt: skip
    assert written["alone"]["name"] == written["alone"]["object"]
    assert written["again"]["predecessors"] == [{"origin": "PFS1", "cn": written["change"]["cn"]}]
    assert written["alone"]["predecessors"] == written["named"]["predecessors"] == []
    refused = {(row["edit_id"], row["reason"]) for row in first["receipts"].to_pylist() if row["reason"]}
    assert refused == {("too late", "item_deleted"), ("of nothing", "unknown_item"), ("alone", "already_taken_in")}
    payloads = [row["carries"] for row in first["messages"].to_pylist() if row["type"] == MessageType.CONTENT]
    assert len(payloads) > 1  # an item above the limit is sent alone
    assert sum(span["cn_max"] - span["cn_min"] + 1 for carries in payloads for span in carries) == 6


@pytest.mark.exhaustive
def test_no_task_gets_most_edits_of_one_folder(spark: SparkSession, monkeypatch: pytest.MonkeyPatch) -> None:
    """The posts differ only in their IDs. Adaptive execution may change the joins, but not merge such small partitions."""
    posts = 4_000
    adaptive = {"spark.sql.adaptive.enabled": "true", "spark.sql.adaptive.coalescePartitions.enabled": "false"}
    session = child_session(spark, {**tuning.SMALL_SETTINGS, **adaptive, "spark.sql.shuffle.partitions": "8"})
    story = scenario(1)
    driver = RoundDriver(spark, story)
    [folder] = {row["folder"] for row in arrow_state(driver.state)["replicas"].to_pylist()} - {"1-1"}
    common = {"org": story.name, "store": "PFS1", "folder": folder, "at": story.start, "action": "post", "size": 1_000}
    post = Relation.of([common], driver.state.relation("edits").columns).frame(session).drop("edit_id")
    edits = session.range(0, posts, 1, 4).selectExpr("string(id) as edit_id").crossJoin(post.hint("broadcast"))
    driver.state.replace("edits", Relation.lazy(edits).select(driver.state.relation("edits").columns))
    monkeypatch.setenv(limits.CACHE_VARIABLE, "1000")
    monkeypatch.setattr(dag, "BLOCK_ROWS", 256)
    driver.state.evaluator.materializer = Materializer(lambda *_: session, spill.keep)
    with executed_stages(spark) as stages:
        _, outputs = driver.round()
    assert sorted(outputs["changes"]["cn"].to_pylist()) == [*range(11, posts + 11)]  # the store has assigned ten numbers
    sorting = {stage.step.rpartition(" ")[2] for stage in stages if sum(stage.shuffled_rows) >= posts}
    assert sorting >= {"item_edits.number", "packing.pack"}
    assert not [stage for stage in stages if max(stage.shuffled_rows, default=0) > posts / 2]
