"""Lakes of every earlier storage format can be read, migrated and continued."""

from __future__ import annotations

import shutil
from collections import Counter
from collections.abc import Sequence
from dataclasses import replace
from datetime import timedelta
from pathlib import Path

import pytest
from deltalake import DeltaTable, write_deltalake
from pyspark.sql import SparkSession

from pfspark.errors import LakeError
from pfspark.lake import Lake
from pfspark.lake.maintenance import apply_repairs, plan_repairs
from pfspark.maintenance.integrity import mismatches
from pfspark.maintenance.rounds import run_maintenance_round
from pfspark.maintenance.state_comparison import disagreements
from pfspark.model.schemas import STATE_TABLES, TABLES
from pfspark.spark.data.conversion import rows_of
from pfspark.spark.execution.evaluator import Evaluator
from pfspark.storage.delta import delta_rs, table_creation
from pfspark.storage.recovery import content_files
from pfspark.storage.rounds.ledger import FORMAT
from pfspark.storage.rounds.legacy_digests import digests_by_round
from pfspark.storage.tables import Tables
from tests.support.arrow_tables import arrow_state
from tests.support.golden_lakes import MAIL, golden_lake
from tests.support.lakes import DAY, GOLDEN_LAKES, CommitPoint, SimulatedCrash, crash_at, failed_checks
from tests.support.selection import only
from tests.support.shortcuts import without_shortcuts

KILL_POINTS = (
    ("after rounds", 1), ("before creating in_flight", 1), ("before hierarchy", 1), ("after replica_lists", 1),
    ("before rounds", 2),
)  # fmt: skip
"""After fencing, with some tables created, with all empty, with some filled, and with all filled."""


def migrate(lake: Lake) -> None:
    """Write an empty maintenance round."""
    run_maintenance_round(lake._context.runner, lambda _head: (None, {}))


def test_every_format_has_a_golden_lake() -> None:
    """A change to a table requires a new format and a new golden lake."""
    assert sorted(GOLDEN_LAKES) == list(range(1, FORMAT + 1))


@pytest.mark.parametrize("format", GOLDEN_LAKES)
def test_only_the_corrupt_content_file_of_each_format_counts_as_damaged(spark: SparkSession, tmp_path: Path, format: int) -> None:
    path = golden_lake(format, tmp_path)
    corrupt, *others = sorted(delta_rs.paths(path / "content"))
    corrupt.write_bytes(b"corrupt")
    assert others and content_files.damaged(Tables(spark, path), "") == [corrupt.name]


@pytest.mark.data_loss
@pytest.mark.integration
@pytest.mark.parametrize("format", GOLDEN_LAKES)
def test_lake_of_each_format_completes_its_backfill(spark: SparkSession, tmp_path: Path, format: int) -> None:
    shutil.unpack_archive(GOLDEN_LAKES[format], tmp_path / "lake")
    with Lake.open(tmp_path / "lake", spark) as lake:
        if format == FORMAT:
            assert {name: tuple(lake.table(name).columns) for name in TABLES} == {
                name: table.names for name, table in TABLES.items()
            }
        gap = {"store": "PFS1", "folder": "/Sales", "origin": "PFS2", "cn_min": 1, "cn_max": 1, "asked": None}
        [seen] = lake.lines("gaps")
        assert gap.items() <= seen.items()
        assert lake.state(as_of=4).count() > 0
        lake.run(until=f"{DAY}00:45:00Z")
        assert failed_checks(lake) == set()
        held = {line["store"]: line["applied"] for line in lake.lines("state") if line["folder"] == "/Sales"}
        assert held == dict.fromkeys(("PFS1", "PFS2"), "PFS1:1,PFS2:1-2")
        assert lake.export_mail("PFS1", "/Sales", tmp_path / "eml", form="eml") == 3
    assert (tmp_path / "eml" / "one.eml").read_bytes() == MAIL.partition(b"\n")[2][:-1]


@pytest.mark.integration
@pytest.mark.parametrize("use_delta_rs", [True, False])
def test_column_of_later_format_is_added_on_next_append(
    spark: SparkSession, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, use_delta_rs: bool
) -> None:
    """Both readers return null for older rows, and the digests in the old ledger remain valid."""
    shutil.unpack_archive(GOLDEN_LAKES[2], tmp_path / "lake")
    tables, before = Tables.open(spark, tmp_path / "lake"), Tables.open(spark, tmp_path / "lake").log.version("receipts")
    recorded = {row.round: row.facts["receipts"] for row in tables.snapshot().rounds() if "receipts" in row.facts}
    monkeypatch.setattr(delta_rs, "IS_INSTALLED", use_delta_rs)
    receipt = {"org": "main", "store": "PFS1", "message_id": "m", "outcome": "applied", "counts": {"carried": 2, "new": 1}}
    assert tables.reader.read_raw("receipts").columns[-1] == "counts"
    tables.writer.append(
        "receipts", rows_of("receipts", [receipt, {**receipt, "store": "PFS2", "counts": None}]).drop(["round"]), 10
    )
    for native_reads in (True, False):
        monkeypatch.setattr(delta_rs, "IS_INSTALLED", native_reads)
        rows = tables.reader.read_raw("receipts").toArrow() if not native_reads else tables.driver.arrow("receipts")
        assert rows is not None
        counts = Counter((row["round"] == 10, str(row["counts"])) for row in rows.to_pylist())
        assert counts == {(False, "None"): 14, (True, str(receipt["counts"])): 1, (True, "None"): 1}
        assert {number: digest for number, digest in digests_by_round("receipts", [rows]).items() if number < 10} == recorded
        assert tables.reader.read_raw("receipts", before).columns[-1] == "counts"


@pytest.mark.data_loss
@pytest.mark.integration
@pytest.mark.parametrize(
    ("format", "points"),
    [
        pytest.param(3, KILL_POINTS[1::3], id="3, two points"),
        *(pytest.param(each, KILL_POINTS, id=str(each), marks=pytest.mark.exhaustive) for each in (1, 2, 3)),
    ],
)
def test_migration_survives_kills(spark: SparkSession, tmp_path: Path, format: int, points: Sequence[CommitPoint]) -> None:
    path = golden_lake(format, tmp_path)
    with Lake.open(path, spark) as lake:
        gaps, past, last = [*lake.lines("gaps")], [*lake.lines("state", 4)], lake._context.tables.last_round()
        *_, certificate = lake.audit()
        assert {*certificate["checks"].values()} == {0}
        assert lake._context.tables.last_round() == last and not any((path / name).exists() for name in STATE_TABLES)
    for point in points:
        with Lake.open(path, spark, hook=crash_at(point)) as lake:
            with without_shortcuts(), pytest.raises(SimulatedCrash):
                migrate(lake)
            assert lake._context.tables.snapshot().row.format == format
            assert [*lake.lines("gaps")] == gaps
    with Lake.open(shutil.copytree(path, tmp_path / "copy"), spark, hook=crash_at(("after rounds", 2))) as lake:
        assert failed_checks(lake) == set()
        with without_shortcuts(), pytest.raises(SimulatedCrash):
            migrate(lake)
        assert lake._context.tables.snapshot().row.format == FORMAT
        assert ([*lake.lines("gaps")], [*lake.lines("state", 4)]) == (gaps, past)
        assert [*lake.audit()][-1]["checks"] == certificate["checks"] | {"base": 0}
        assert [*lake.audit(last)][-1] == certificate | {"lake": lake._context.where}


@pytest.mark.exhaustive
def test_migration_replaces_half_created_tables_and_inherits_retention(spark: SparkSession, tmp_path: Path) -> None:
    path, retention = golden_lake(3, tmp_path), dict.fromkeys(table_creation.RETENTION, "interval 2400 hours")
    DeltaTable(path / "rounds").alter.set_table_properties(retention)
    (path / "hierarchy").mkdir()
    (path / "in_flight" / "_delta_log").mkdir(parents=True)
    (path / "in_flight" / "_delta_log" / f"{0:020}.json#1").write_text("{")
    with Lake.open(path, spark) as lake:
        migrate(lake)
        assert disagreements(lake._context.tables.snapshot(), lake._context.runner.materializer) == []
    assert all(retention.items() <= DeltaTable(path / name).metadata().configuration.items() for name in STATE_TABLES)


@pytest.mark.integration
@pytest.mark.data_loss
@pytest.mark.parametrize("columns", ["hierarchy", "links", None], ids=["same columns", "other columns", "no table"])
def test_migration_refuses_foreign_data(spark: SparkSession, tmp_path: Path, columns: str | None) -> None:
    foreign = golden_lake(3, tmp_path) / "hierarchy"
    foreign.mkdir()
    (foreign / "notes.txt").touch()
    if columns:
        write_deltalake(foreign, rows_of(columns, [{"org": "other", "round": 3}]))
    files = {*foreign.rglob("*")}
    with Lake.open(foreign.parent, spark) as lake, pytest.raises(LakeError, match=r"needs a table named `hierarchy`.*Rename"):
        migrate(lake)
    assert {*foreign.rglob("*")} == files


@pytest.mark.integration
def test_adding_tables_to_a_schema(spark: SparkSession, tmp_path: Path) -> None:
    spark.sql(f"CREATE SCHEMA upgraded LOCATION '{tmp_path}'")
    try:
        tables = Tables(spark, "spark_catalog.upgraded")
        table_creation.create(tables, "rounds", timedelta(days=100))
        spark.sql("CREATE TABLE upgraded.hierarchy (manager string) USING parquet")
        with pytest.raises(LakeError, match="needs a table named `hierarchy`"):
            table_creation.add_tables(tables, STATE_TABLES)
        for _ in range(2):
            table_creation.add_tables(tables, ["in_flight"])
        assert (table_creation.RETENTION[0], "interval 2400 hours") in spark.sql(
            "SHOW TBLPROPERTIES upgraded.in_flight"
        ).collect()
    finally:
        spark.sql("DROP SCHEMA upgraded CASCADE")


@pytest.mark.integration
@pytest.mark.parametrize("format", [3, 4])
def test_each_round_is_verified_by_its_format(spark: SparkSession, tmp_path: Path, format: int) -> None:
    with Lake.open(golden_lake(format, tmp_path), spark) as lake:
        migrate(lake)
        snapshot = replace(lake._context.tables.snapshot(), reads_latest=True)
        assert mismatches(snapshot, Evaluator(spark)) == []
        last = snapshot.row.round
        forged = [("changes", 3, 1), ("changes", last, 1), ("hierarchy", last - 1 if format == 3 else 3, 1)]
        for name, number, _ in forged:
            lake._context.tables.writer.append(name, rows_of(name, [{"org": "main"}], ["round"]), number)
        assert mismatches(snapshot, Evaluator(spark)) == forged


@pytest.mark.exhaustive
@pytest.mark.data_loss
@pytest.mark.usefixtures("as_shipped")
def test_upgrade_from_format_4_survives_kills(spark: SparkSession, tmp_path: Path) -> None:
    path, now = golden_lake(4, tmp_path), f"{DAY}00:35:00Z"
    with Lake.open(path, spark) as lake:
        last, (*_, certificate) = lake._context.tables.last_round(), lake.audit()
        lake.post("PFS1", "/Sales", b"third", name="third", at=now)
    for point, format in ((("after changes", 1), 4), (("before rounds", 2), 4), (("after rounds", 2), FORMAT)):
        with Lake.open(path, spark, hook=crash_at(point)) as lake:
            with pytest.raises(SimulatedCrash):
                lake.round(now)
            assert lake._context.tables.snapshot().row.format == format
    with Lake.open(path, spark) as lake:
        assert lake.items("PFS1", "/Sales").where("name = 'third'").count() == 1
        assert failed_checks(lake) == set()
        assert [*lake.audit(last)][-1]["tables"] == certificate["tables"]


@pytest.mark.data_loss
@pytest.mark.integration
@pytest.mark.parametrize("use_delta_rs", only(True, among=[True, False]))
def test_lake_of_format_5_gains_the_bases_of_pending_and_deferred_edits(
    spark: SparkSession, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, use_delta_rs: bool
) -> None:
    path = golden_lake(5, tmp_path)
    table_creation.add_tables(Tables(spark, path), TABLES)  # as a repeated backup does with its older target
    monkeypatch.setattr(delta_rs, "IS_INSTALLED", use_delta_rs)
    with Lake.open(path, spark) as lake:
        lake.modify("PFS1", "/Sales", "first", b"later", at=f"{DAY}09:00:00Z", base="PFS1:1")
        lake.round(f"{DAY}00:35:00Z")
        assert lake._context.tables.snapshot().row.format == FORMAT
        lake.apply({"schemas": {"tables": {"exclude": "tmp_*"}}})  # a table gains its later columns with its next write
    assert arrow_state(Lake.open(path, spark)._context.state())["edits"]["base"].to_pylist() == ["PFS1:1"]
    assert all(tuple(each.name for each in DeltaTable(path / name).schema().fields) == TABLES[name].names for name in TABLES)


@pytest.mark.exhaustive
@pytest.mark.data_loss
@pytest.mark.parametrize("format", range(2, FORMAT))
def test_older_rounds_pass_the_audit_after_each_kind_of_maintenance(spark: SparkSession, tmp_path: Path, format: int) -> None:
    with Lake.open(golden_lake(format, tmp_path), spark) as lake:
        tables = lake._context.tables
        last = tables.last_round()
        lake.backup(tmp_path / "files")
        lake.run(until=f"{DAY}00:45:00Z")
        lake.restore("PFS1", last, now=f"{DAY}00:50:00Z")
        tables.writer.append("changes", rows_of("changes", [{"org": "main"}], ["round"]), 3)
        assert "facts" in failed_checks(lake)
        apply_repairs(lake._context, plan_repairs(lake._context))
        lake.maintain(f"{DAY}00:55:00Z")
        assert failed_checks(lake) == set()
        assert mismatches(tables.snapshot(last), Evaluator(spark)) == []
        assert {row.format for row in tables.snapshot().rounds()} == {format, FORMAT}
        assert lake.backup(tmp_path / "files")["verified"]
