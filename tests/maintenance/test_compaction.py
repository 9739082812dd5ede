"""Maintenance with concurrent readers and writers. No data is lost, however long a lake stays idle."""

from __future__ import annotations

import os
import shutil
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pyarrow.parquet as pq
import pytest
from pyspark.sql import SparkSession
from pyspark.sql import functions as F

from pfspark.errors import LakeError
from pfspark.lake import Lake
from pfspark.lake.maintenance import plan_repairs
from pfspark.maintenance import compaction, retention
from pfspark.maintenance.rounds import run_maintenance_round
from pfspark.replication.runner import Runner
from pfspark.spark.data.conversion import input_schema, rows_of
from pfspark.spark.data.relation import Relation
from pfspark.spark.execution.evaluator import Evaluator
from pfspark.storage.backends.spark import writer as spark_writer
from pfspark.storage.delta import delta_rs, table_creation
from pfspark.storage.rounds.ledger import HISTORY_TABLES, LEDGER
from pfspark.storage.tables import Tables
from tests.support.arrow_tables import arrow_state, new_rows
from tests.support.golden_lakes import golden_lake
from tests.support.lakes import (
    DAY,
    LakeCopier,
    SimulatedCrash,
    assert_same_state,
    crash_at,
    failed_checks,
    history_rows,
    in_scope,
    stored_state,
    vacuum_history,
    vacuum_local_history,
)

pytestmark = [pytest.mark.integration, pytest.mark.data_loss]


def compact(lake: Lake, *names: str) -> None:
    """Compact these tables in a maintenance round."""
    run_maintenance_round(
        lake._context.runner, lambda _: ([lake._context.tables.compactor.optimize_and_vacuum(name) for name in names], {})
    )


def has_uncommitted_rewrite(lake: Lake) -> bool:
    tables = lake._context.tables
    return tables.log.was_rewritten("state", tables.snapshot().row.versions["state"])


def pending_edit_ids(root: Path, spark: SparkSession) -> set[str]:
    return set(arrow_state(Runner(Tables.open(spark, root)).head().state)["edits"]["edit_id"].to_pylist())


def test_pending_edits_outlive_table_history(copy_new_lake: LakeCopier, spark: SparkSession) -> None:
    """The lake is idle until the files of the last round and of the edits have been vacuumed."""
    root = copy_new_lake("lake")
    lake = Lake.open(root, spark)
    waiting = pending_edit_ids(root, spark)
    head = lake._context.runner.head
    assert set(arrow_state(head().state)["edits"]["edit_id"].to_pylist()) == waiting
    lake.post("PFS1", "/Sales", b"late", name="late", at=f"{DAY}00:00:00Z", edit_id="late")
    vacuum_history(spark, lake, "edits")
    assert pending_edit_ids(root, spark) == waiting | {"late"}
    assert set(arrow_state(head().state)["edits"]["edit_id"].to_pylist()) == waiting | {"late"}  # a runner that stayed open


@pytest.mark.exhaustive
def test_lake_is_readable_after_external_optimize_and_vacuum(idle_lake_path: Path, spark: SparkSession) -> None:
    """The files of an idle lake's last round may be gone, with their rows in other files."""
    with Lake.open(idle_lake_path, spark) as lake:
        counts = {name: lake.table(name).count() for name in HISTORY_TABLES}
        state = [*lake.lines("state")]
    with Lake.open(idle_lake_path, spark) as lake:
        files = {*idle_lake_path.glob("state/*.parquet")}
        vacuum_history(spark, lake, "state")
        for name in {*HISTORY_TABLES} - {"state"}:
            vacuum_local_history(lake, name)
        assert files.isdisjoint(idle_lake_path.glob("state/*.parquet"))
    with Lake.open(idle_lake_path, spark) as lake:
        assert {name: lake.table(name).count() for name in HISTORY_TABLES} == counts
        assert [*lake.lines("state")] == state
        lake.post("PFS1", "/Sales", b"more", name="more")
        assert lake.run(until_quiet=True)
        assert lake.items().where("name = 'more'").count() == 2 and lake.status()["converged"]


@pytest.mark.exhaustive
def test_rolled_back_ledger_is_rejected(idle_lake_path: Path, spark: SparkSession) -> None:
    """Otherwise committed round numbers would be reused, with their rows still in place. Restoring the ledger fixes it."""
    with Lake.open(idle_lake_path, spark) as lake:
        ledger, last = lake._context.tables.name(LEDGER), lake._context.tables.log.version(LEDGER)
        spark.sql(f"RESTORE TABLE {ledger} TO VERSION AS OF {last - 2}")
    with Lake.open(idle_lake_path, spark) as lake:
        lake.post("PFS1", "/Sales", b"more", name="more")
        for operation in (lambda: lake.run(until_quiet=True), lake.maintain, lambda: in_scope(lake, plan_repairs)):
            with pytest.raises(LakeError, match=r"ends with round .* an external writer rolled it back"):
                operation()
        spark.sql(f"RESTORE TABLE {ledger} TO VERSION AS OF {last}")
    with Lake.open(idle_lake_path, spark) as lake:
        assert in_scope(lake, plan_repairs) == []
        assert lake.run(until_quiet=True) and lake.items().where("name = 'more'").count() == 2


def test_compaction_commits_are_not_read_as_user_changes(copy_new_lake: LakeCopier, spark: SparkSession) -> None:
    """Earlier changes by users are still read, and the compacted versions are recorded."""
    with Lake.open(copy_new_lake("lake"), spark) as lake:
        tables = lake._context.tables
        before = tables.snapshot().row.versions
        lake.round(f"{DAY}00:00:00Z")
        lake.store("PFS3", "Redmond")
        original = tables.log.versions(("edits", "links", "organizations"))
        compact(lake, "edits", "links", "organizations", "stores")
        after = tables.snapshot().row
        assert after.kind == "maintained"
        for name in original:
            assert after.versions[name] == tables.log.version(name), name
        assert tables.log.version("edits") > original["edits"], "its files were compacted"
        assert after.cursors["edits"] == after.versions["edits"]
        assert after.versions["stores"] == before["stores"] + 2 < tables.log.version("stores")  # the third store was added since
        assert "PFS3" in new_rows(lake.round(f"{DAY}00:05:00Z"))["replicas"]["store"].to_pylist()
        minutes = (f"{DAY}00:{minute:02}:00Z" for minute in range(6, 60))
        while lake.round(next(minutes)).turns:
            pass  # the new store receives its folders
        compact(lake, "edits", "stores")
        versions = tables.snapshot().row.versions
        assert lake._context.runner._lake_versions()[1].items() <= versions.items()
        assert not lake._context.runner.head().reconfigured
        assert lake.round(next(minutes)).turns == {}


@pytest.mark.exhaustive
def test_interrupted_maintenance_is_rolled_back_or_retried(
    copy_one_round_lake: LakeCopier, spark: SparkSession, as_shipped: None
) -> None:
    """A table was rewritten but the ledger does not record it. The next writer rolls the rewrite back.

    The lake had no writes for a month, so the committed version is also older than the history retention.
    """
    root = copy_one_round_lake("lake")
    then = (datetime.now(UTC) - timedelta(days=40)).timestamp()
    for file in (file for file in root.rglob("*") if file.is_file()):
        os.utime(file, (then, then))  # Delta takes the age of a commit from the file time
    with Lake.open(root, spark, hook=crash_at(("before agenda", 1))) as lake:
        before = history_rows(lake)
        with pytest.raises(SimulatedCrash):
            lake.maintain(f"{DAY}00:05:00Z")
        lake._context.tables.hook = lambda point: None
        copy = shutil.copytree(root, root.with_name("copy"))
        assert has_uncommitted_rewrite(lake)
        assert failed_checks(lake) == set()  # an audit reads the version that the ledger records
        assert lake.round(f"{DAY}00:05:00Z").round
        assert not has_uncommitted_rewrite(lake)
        after = history_rows(lake)
        assert {name for name, rows in before.items() if not {*rows} <= {*after[name]}} == set()
        assert failed_checks(lake) == set()
    with Lake.open(copy, spark) as retried:
        assert has_uncommitted_rewrite(retried) and history_rows(retried) == before
        retried.maintain(f"{DAY}00:05:00Z")
        assert not has_uncommitted_rewrite(retried)
        assert retried.round(f"{DAY}00:05:00Z").round
        assert_same_state(stored_state(lake), stored_state(retried))
        assert failed_checks(retried) == set()


def test_reader_sees_one_round_during_compaction(copy_one_round_lake: LakeCopier, spark: SparkSession) -> None:
    """Compaction raises rows to the highest round that they replace. An earlier snapshot must still see all of them."""
    with Lake.open(copy_one_round_lake("lake"), spark) as lake:
        tables, before = lake._context.tables, lake._context.tables.snapshot()
        expected = sorted(map(str, before.read("state").collect()))
        renumbered = before.read("state").withColumn("round", F.lit(before.row.round + 1).cast("bigint"))
        tables.writer.rewrite("state", renumbered, before.row.round + 1)
        assert expected and sorted(map(str, before.read("state").collect())) == expected
        assert sorted(map(str, tables.snapshot().read("state").collect())) == expected  # before the ledger records the rewrite


def test_rewrite_and_delete_work_in_bulk(
    copy_one_round_lake: LakeCopier, spark: SparkSession, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A rewritten table has one file unless it is large. Any number of bodies is deleted in one commit."""
    with Lake.open(copy_one_round_lake("lake"), spark) as lake:
        tables, round = lake._context.tables, lake._context.tables.snapshot().row.round
        expected = sorted(map(str, tables.reader.read_raw("state").collect()))
        for rows, files in ((len(expected), 1), ((len(expected) + 1) // 2, 2)):
            monkeypatch.setattr(spark_writer, "MAX_ROWS_PER_FILE", rows)
            tables.writer.rewrite("state", tables.reader.read_raw("state").coalesce(1), round + files)  # each as a later round
            assert len(tables.reader.read_raw("state").inputFiles()) == files
            assert sorted(map(str, tables.reader.read_raw("state").collect())) == expected
        before, bodies = tables.log.version("content"), tables.reader.count("content")
        hashes = tables.reader.read_raw("content").select("hash").distinct()
        assert tables.writer.delete_matching("content", hashes, "content.at < TIMESTAMP '2000-01-01'") == 0  # all are newer
        assert tables.reader.count("content") == bodies > 0
        assert tables.writer.delete_matching("content", hashes, "content.size > 0") == bodies
        assert (tables.reader.count("content"), tables.log.version("content")) == (0, before + 1)


def test_folder_retention_overrides_policy(spark: SparkSession) -> None:
    """The longest retention among live replicas applies. A replica without the property uses the policy."""
    now = datetime(2026, 1, 31, tzinfo=UTC)
    defaults = [{"org": org, "now": now, "retention_s": days * 86400} for org, days in (("o", 14), ("other", 3))]
    values = {("A", "P1"): 60, ("A", "P2"): 7, ("B", "P1"): 1, ("B", "P2"): 1, ("C", "P1"): 1, ("D", "P3"): 90}
    tree = [
        {"org": "o", "store": store, "folder": folder, "property": "deleted_item_retention", "value": str(days * 86400)}
        for (folder, store), days in values.items()
    ]
    tree.append({"org": "o", "store": "P1", "folder": "E", "property": "age_limit", "value": "60"})
    tree.append({"org": "o", "store": "P1", "folder": "F", "property": "deleted_item_retention", "value": "9" * 30})
    statuses = {"P1": "active", "P2": "delete pending", "P3": "erased"}
    replicas = [
        {"org": "o", "store": store, "folder": folder, "standing": standing, "life": 1, "at": now}
        for folder in "ABCDEF" for store, standing in statuses.items()
    ]  # fmt: skip
    expected = {("o", folder): days for folder, days in zip("ABCDEF", (60, 1, 14, 14, 14, 99), strict=True)}
    expected |= {("other", "A"): 3, ("unfit", "A"): 99}
    changes = [
        {"org": org, "folder": folder, "object": str(age), "hash": f"{org} {folder} {age}", "at": now - timedelta(days=age)}
        for org, folder in expected for age in range(100)
    ]  # fmt: skip
    nodes = {
        name: Relation.of(rows, input_schema(name)).node
        for name, rows in (("folder_properties", tree), ("replicas", replicas), ("changes", changes))
    }
    policies = Relation.of(defaults, retention.POLICIES).node
    folders = retention.folder_retention(nodes["folder_properties"], replicas=nodes["replicas"], policies=policies)
    kept = Evaluator(spark).collect(retention.retained(nodes["changes"], policies=policies, folders=folders))["hash"].to_pylist()
    assert {*kept} == {f"{org} {folder} {age}" for (org, folder), days in expected.items() for age in range(days + 1)}


@pytest.mark.data_loss
@pytest.mark.parametrize(("retention_days", "kept_weeks"), [(14, 5), (40, 6)])
def test_superseded_version_is_kept_from_its_first_successor(spark: SparkSession, retention_days: int, kept_weeks: int) -> None:
    """The retained history is 30 days. Each hash names the item and how many weeks ago its version was saved."""
    now, day_s = datetime(2026, 6, 1, tzinfo=UTC), 86400

    def change(item, weeks, origin, cn, action="modify", **predecessors):
        return {
            "org": "o", "folder": "f", "object": item, "origin": origin, "cn": cn, "action": action,
            "hash": None if action == "delete" else f"{item} {weeks}", "at": now - timedelta(weeks=weeks),
            "predecessors": [{"origin": origin, "cn": cn} for origin, cn in predecessors.items()],
        }  # fmt: skip

    changes = [
        *(change("weekly", weeks, "A", 20 - weeks, A=19 - weeks) for weeks in range(10)),
        change("dormant", 50, "A", 1), change("dormant", 4, "B", 1, A=1),
        change("skipped", 50, "A", 2), change("skipped", 40, "B", 2, A=3), change("skipped", 0, "B", 3, A=3, B=2),
        change("loser", 50, "A", 4), change("loser", 0, "B", 4),
        change("deleted", 50, "A", 5), change("deleted", 1, "A", 6, "delete", A=5),
        change("expired", 50, "A", 7), change("expired", 6, "A", 8, "delete", A=7),
    ]  # fmt: skip
    policy = {"org": "o", "now": now, "retention_s": retention_days * day_s, "history_s": 30 * day_s}
    retained = retention.retained(
        Relation.of(changes, input_schema("changes")).node, policies=Relation.of([policy], retention.POLICIES).node,
        folders=Relation.of([], "org string, folder string, folder_retention_s bigint").node,
    )  # fmt: skip
    assert {*Evaluator(spark).collect(retained)["hash"].to_pylist()} == {
        *(f"weekly {weeks}" for weeks in range(kept_weeks + 1)),
        *(["dormant 4"] if retention_days >= 28 else []),  # later, `in_use` keeps it for as long as a replica shows it
        "dormant 50", "skipped 40", "skipped 0", "loser 50", "loser 0", "deleted 50",
    }  # fmt: skip


@pytest.mark.data_loss
def test_refused_change_is_dated_when_it_was_applied(spark: SparkSession) -> None:
    key, start = {"org": "o", "folder": "f"}, datetime(2026, 1, 1, tzinfo=UTC)
    changes = Relation.of(({**key, "origin": "A", "cn": cn, "at": start} for cn in (1, 2, 3)), input_schema("changes")).node
    deliveries = [(1, 2, 3, "no_space"), (9, 1, 2, None), (20, 1, 2, None)]
    rows = (
        {**key, "at": start.replace(day=day), "recipients": [{"store": "B", "lost": lost}],
         "carries": [{"origin": "A", "cn_min": low, "cn_max": high}]}
        for day, low, high, lost in deliveries
    )  # fmt: skip
    messages = Relation.of(rows, input_schema("messages")).node
    dated = retention.dated_when_applied(changes, refused=retention.refused_ranges(messages), messages=messages)
    assert {row["cn"]: row["at"].day for row in Evaluator(spark).collect(dated).to_pylist()} == {1: 1, 2: 9, 3: 1}


def test_maintenance_compacts_sorts_and_cleans_up(spark: SparkSession, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    root = golden_lake(4, tmp_path)
    (root / "_base").mkdir()
    for name in ("_base.zip", "_base.zip.1.tmp", "_base/state.arrow"):
        (root / name).touch()
    monkeypatch.setattr(compaction, "MIN_SUPERSEDED", 12)
    monkeypatch.setattr(compaction, "MAX_ROWS_PER_FILE", 4)
    with Lake.open(root, spark) as lake:
        tables, delivered = lake._context.tables, lake._context.tables.reader.count("in_flight")
        tables.writer.append("hierarchy", rows_of("hierarchy", [{"org": "main"}], ["round"]), tables.last_round() + 1)
        removed = lake.maintain(f"{DAY}00:30:00Z", history=timedelta(days=7))
        assert table_creation.retained_history(tables) == timedelta(days=7)
        assert (removed["hierarchy"], removed["in_flight"]) == (1, delivered)
        assert "hierarchy" not in tables.snapshot().row.facts
        folders = [
            {*pq.read_table(file)["folder"].to_pylist()}
            for file in delta_rs.paths(root / "state", tables.log.version("state")) or ()
        ]
        assert sorted(filter(None, folders), key=min) == [{"1-1"}, {"PFS1:1"}]
        assert not [*root.glob("_base*")]
        assert failed_checks(lake) == set()


def test_deleted_bodies_are_kept_for_folder_retention_and_recovered_by_a_restore(spark: SparkSession, tmp_path: Path) -> None:
    """An export of a round before the deletion finds the removed bodies too."""
    folders = {"/Long": {"deleted_item_retention": "60d"}, "/Short": {"deleted_item_retention": "1h"}, "/Default": {}, "/New": {}}
    deletions = {f"{DAY}01:00:00Z": ("/Long", "/Default"), "2026-01-31T21:00:00Z": ("/Short", "/New")}
    with Lake.create(tmp_path / "lake", spark) as lake:
        lake.organization("main", profile="modern", start=f"{DAY}00:00:00Z")
        lake.store("PFS1", "A")
        for folder, props in folders.items():
            lake.folder_create("PFS1", folder, ["PFS1"], at=f"{DAY}00:00:00Z", **props)
            lake.post("PFS1", folder, folder.encode(), name="gone", at=f"{DAY}00:00:00Z")
        to = lake.round(f"{DAY}00:00:00Z").round
        for now, emptied in deletions.items():
            for folder in emptied:
                lake.delete("PFS1", folder, "gone", at=now)
            lake.round(now)
        spark.sql(f"UPDATE delta.`{lake._context.where}/content` SET at = at - INTERVAL 2 DAYS")  # as if written long ago
        assert lake.maintain("2026-02-01T00:00:00Z")["content"] == 2
        assert {bytes(row["body"]).decode() for row in lake.table("content").collect()} == {"/Long", "/New"}

        assert lake.export_mail("PFS1", "/Default", tmp_path / "then", "eml", as_of=to) == 1
        lake.restore("PFS1", to, now="2026-02-01T01:00:00Z", accepted_losses=lake.losses("PFS1", to))
        assert lake.export_mail("PFS1", "/Default", tmp_path / "now", "eml") == 1
        assert failed_checks(lake) == set()
        lake._context.tables.writer.delete("content", "length(body) = 8")
        with pytest.raises(LakeError, match="The body of PFS1:1 is missing"):
            lake.export_mail("PFS1", "/Default", tmp_path / "gone")
