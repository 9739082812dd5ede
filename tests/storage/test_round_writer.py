"""A round's outputs are appended from where they are, and their digests cover exactly these rows."""

from __future__ import annotations

import gc
import shutil
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import pyarrow as pa
import pytest
from pyspark.errors import PySparkException
from pyspark.sql import DataFrame, SparkSession

from pfspark.lake import Lake
from pfspark.spark.data import limits
from pfspark.spark.data.conversion import rows_of, schema_of
from pfspark.spark.data.relation import Relation
from pfspark.spark.execution.evaluator import Evaluator
from pfspark.spark.runtime import file_systems
from pfspark.spark.scratch.scopes import scope
from pfspark.storage.backends.spark.writer import SparkWriter
from pfspark.storage.delta import delta_rs
from pfspark.storage.rounds.digests import table_digests
from pfspark.storage.rounds.ledger import ROUND_TABLES
from pfspark.storage.rounds.round_writer import append_round
from pfspark.storage.scratch import Scratch
from pfspark.storage.sidecars.sidecar_files import SCRATCH_PREFIX
from pfspark.storage.tables import Tables
from tests.support.lakes import failed_checks, registered

pytestmark = pytest.mark.integration

MONDAY = datetime(2026, 1, 5, tzinfo=UTC)
CHANGE: dict[str, Any] = {
    "org": "main", "folder": "1-1", "origin": "PFS1", "cn": 1, "object": "PFS1:1", "action": "post", "size": 0,
    "predecessors": [], "at": MONDAY,
}  # fmt: skip
MANY = 10
STORES = ["PFS1", "PFS2", "PFS3"]
SENT = 12
SCHEMA = "spark_catalog.recorded"


def changes(*numbers: int) -> Relation:
    return Relation.of([{**CHANGE, "cn": cn} for cn in numbers], schema_of("changes", ["round"]))


def test_digest_covers_the_appended_rows_and_their_round(new_lake_path: Path, spark: SparkSession, tmp_path: Path) -> None:
    tables, evaluator = Tables.open(spark, shutil.copytree(new_lake_path, tmp_path / "lake")), Evaluator(spark)
    appended = append_round(tables, evaluator, 3, {"changes": changes(2, 3)})
    assert appended.counts == {"changes": 2}
    assert appended.digests == table_digests(
        evaluator, {"changes": Relation.lazy(tables.reader.read_raw("changes").repartition(2))}
    )
    assert append_round(tables, evaluator, 4, {"changes": changes(2, 3)}).digests != appended.digests
    found = tables.driver.arrow("changes")
    assert found is not None
    assert sorted(zip(*(found[name].to_pylist() for name in ("round", "cn")), strict=True)) == [(3, 2), (3, 3), (4, 2), (4, 3)]


def test_spark_appends_inherit_callers_job_group(
    new_lake_path: Path, spark: SparkSession, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Cancelling the caller's jobs, as a notebook does, therefore cancels the appends too."""
    monkeypatch.setattr(delta_rs, "IS_INSTALLED", False)
    tables = Tables.open(spark, shutil.copytree(new_lake_path, tmp_path / "lake"))
    groups = []
    tables.hook = lambda _point: groups.append(spark.sparkContext.getLocalProperty("spark.jobGroup.id"))
    spark.sparkContext.setJobGroup("round of a test", "a round")
    try:
        append_round(tables, Evaluator(spark), 3, {"changes": changes(1)})
    finally:
        spark.sparkContext.setLocalProperty("spark.jobGroup.id", None)
    assert set(groups) == {"round of a test"}
    assert spark.sparkContext.statusTracker().getJobIdsForGroup("round of a test")


@pytest.fixture
def folder_edit_id(spark: SparkSession, tmp_path: Path) -> Iterator[str]:
    """Create a lake with three stores in `SCHEMA`, without a round, and yield the ID of the edit that creates a folder."""
    with Lake.create(tmp_path / "lake", spark) as lake:
        lake.organization(profile="modern", start=MONDAY)
        for store in STORES:
            lake.store(store, site="Redmond")
        edit_id = lake.folder_create("PFS1", "/Sales", replicas=STORES, at=MONDAY)
    with registered(spark, tmp_path / "lake", SCHEMA):
        yield edit_id


def as_on_serverless(spark: SparkSession, monkeypatch: pytest.MonkeyPatch) -> None:
    """Leave scratch tables as the only storage for large results."""

    def refused(_frame: DataFrame, *_args: Any, **_kwargs: Any) -> DataFrame:
        raise PySparkException("[NOT_SUPPORTED_WITH_SERVERLESS] PERSIST TABLE is not supported on serverless compute.")

    monkeypatch.setattr(file_systems, "executors_are_local", lambda spark: False)
    monkeypatch.setattr(type(spark.range(1)), "localCheckpoint", refused)


@pytest.mark.data_loss
@pytest.mark.usefixtures("folder_edit_id")
def test_output_in_a_scratch_table_is_appended_with_its_digest(spark: SparkSession, monkeypatch: pytest.MonkeyPatch) -> None:
    tables, numbers = Tables.open(spark, SCHEMA), range(1, SENT + 1)
    evaluator = Evaluator(spark, Scratch(tables).materializer)
    with monkeypatch.context() as patch, scope():
        as_on_serverless(spark, patch)
        patch.setenv(limits.CACHE_VARIABLE, str(MANY - 1))
        outputs = {"changes": evaluator.run(Relation.lazy(changes(*numbers).frame(spark)).node)}
        assert outputs["changes"].rows is None and tables.location.list_tables(SCRATCH_PREFIX)
        appended = append_round(tables, evaluator, 3, outputs)
        outputs.clear()
        gc.collect()
    assert tables.location.list_tables(SCRATCH_PREFIX) == []
    stored = tables.reader.read_raw("changes")
    assert sorted(map(tuple, stored.select("round", "cn").collect())) == [(3, cn) for cn in numbers]
    assert appended.counts == {"changes": SENT}
    assert appended.digests == table_digests(Evaluator(spark), {"changes": Relation.lazy(stored)})


@pytest.mark.exhaustive
@pytest.mark.data_loss
def test_large_outputs_are_appended_from_executors(
    folder_edit_id: str, spark: SparkSession, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    """Covers spill files and scratch tables. No large output passes through the driver, and no scratch table remains."""
    appends: list[tuple[str, str, int]] = []
    scratch_tables: dict[str, set[str]] = {}
    frame_of = SparkWriter.to_dataframe

    def watched(writer: SparkWriter, name: str, rows: pa.Table | DataFrame, round: int | None) -> DataFrame:
        is_distributed = isinstance(rows, DataFrame)
        if name in ROUND_TABLES:
            appends.append((name, "there" if is_distributed else "here", rows.count() if is_distributed else rows.num_rows))
            scratch_tables[mode].update(writer._location.list_tables(SCRATCH_PREFIX))
        return frame_of(writer, name, rows, round)

    monkeypatch.setattr(SparkWriter, "to_dataframe", watched)
    monkeypatch.setenv(limits.CACHE_VARIABLE, str(MANY - 1))
    with Lake.open(SCHEMA, spark) as lake:
        for nth, mode in enumerate(("files", "tables")):
            if mode == "tables":
                as_on_serverless(spark, monkeypatch)
            scratch_tables[mode] = set()
            at = MONDAY + timedelta(minutes=1 + 5 * nth)
            lake._context.tables.writer.append("edits", posts(folder_edit_id, nth, at))
            assert lake.round(now=at).counts["changes"] >= SENT
            gc.collect()
            lake.close()
            assert lake._context.tables.location.list_tables(SCRATCH_PREFIX) == []
    monkeypatch.undo()
    with Lake.open(tmp_path / "lake", spark) as lake:
        assert failed_checks(lake) == set()
        held = {line["store"]: line["applied"] for line in lake.lines("state") if line["folder"] == "/Sales"}
    assert held == {"PFS1": f"PFS1:1-{2 * SENT}"}
    assert [rows for name, where, rows in appends if (name, where) == ("changes", "there")] == [SENT + 1, SENT]
    assert [each for each in appends if each[1] == "here" and each[2] >= MANY] == []
    assert [mode for mode, tables in scratch_tables.items() if tables] == ["tables"]


def posts(folder: str, nth: int, at: datetime) -> pa.Table:
    """Return `SENT` post edits."""
    common = {"org": "main", "store": "PFS1", "folder": f"@{folder}", "action": "post", "size": 4, "at": at, "written": at}
    return rows_of("edits", ({**common, "edit_id": f"{nth}.{position}", "place": position} for position in range(SENT)))
