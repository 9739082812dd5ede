"""`maintain` beside a service that keeps running rounds."""

import os
import time
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime, timedelta
from threading import Event

import pytest

from pfspark import Lake
from pfspark.errors import OtherWriterError
from pfspark.spark.data import limits
from pfspark.spark.data.conversion import rows_of
from pfspark.storage import content_batches
from pfspark.storage.delta import delta_rs
from pfspark.storage.rounds import round_commit
from pfspark.storage.rounds.round_commit import Purpose
from pfspark.storage.sidecars import locks, writer_lock
from pfspark.storage.tables import Tables
from tests.support.clocks import replaced_sleep
from tests.support.lakes import DAY, assert_same_state, failed_checks, registered, run_at, stored_state
from tests.support.selection import only


def wait_until(condition):
    deadline = time.monotonic() + 600
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.02)


def test_writers_wait_for_a_step_of_maintenance_and_say_so(tmp_path, monkeypatch, caplog):
    monkeypatch.setattr(locks, "LONG_WAIT_S", 0.05)
    tables = Tables.create(pytest.fail, f"file:{tmp_path}/lake")

    def claim():
        with tables.writing() as writer:
            return writer.open().row.round

    with tables.sidecars.announcing_maintenance() as give_way, ThreadPoolExecutor() as threads:
        with tables.writing(Purpose.MAINTENANCE), locks.append_lock(tables.location.path):
            waiting = threads.submit(claim), threads.submit(tables.writer.append, "edits", rows_of("edits", [{"org": "main"}]))
            wait_until(lambda: "waiting for maintenance" in caplog.text and "waiting for another process" in caplog.text)
            time.sleep(2 * writer_lock.LOCK_POLL_S)
        assert [each.result() for each in waiting] == [2, None]
        with replaced_sleep(locks, (pauses := []).append):
            give_way()
            give_way()
        assert pauses.count(locks.MAINTENANCE_PAUSE_S) == 1
        monkeypatch.setattr(round_commit, "MAX_WAIT", timedelta(0))
        with tables.writing(), pytest.raises(OtherWriterError, match="Another writer is running rounds"):
            claim()
    assert not tables.sidecars.maintenance_needs_lock()


@pytest.mark.integration
@pytest.mark.data_loss
@pytest.mark.parametrize("also_maintains", only(False, among=[False, True]))
def test_rounds_between_compaction_and_rewrite_are_kept(copy_busy_lake, reference_lake, spark, also_maintains):
    path = copy_busy_lake("lake")

    def run_rounds(step):
        if step == "compacting changes":
            with Lake.open(path, spark) as service:
                assert service.run(until=f"{DAY}00:45:00Z")
                if also_maintains:
                    service.maintain(f"{DAY}00:45:00Z")

    with Lake.open(path, spark) as lake:
        lake.maintain(f"{DAY}00:20:00Z", run_rounds)
    assert_same_state(stored_state(reference_lake), stored_state(lake))
    assert failed_checks(lake) == set()


@pytest.mark.exhaustive
def test_round_in_a_catalog_waits_for_the_rewrite_and_then_commits(copy_busy_lake, reference_lake, spark, monkeypatch, caplog):
    """The service believes that it is still the writer, so it first appends under the number that maintenance has claimed."""
    monkeypatch.setattr(locks, "LONG_WAIT_S", 0.05)
    path, rounds = copy_busy_lake("lake"), []
    with registered(spark, path, "spark_catalog.maintained") as schema, ThreadPoolExecutor() as threads:

        def start_round():
            rounds.append(threads.submit(service.round, f"{DAY}00:25:00Z"))
            wait_until(lambda: "waiting for maintenance" in caplog.text or rounds[0].done())

        with (
            Lake.open(schema, spark) as service,
            Lake.open(schema, spark, hook=run_at(("before agenda", 1), start_round)) as lake,
        ):
            assert service.round(f"{DAY}00:20:00Z").round
            lake.maintain(f"{DAY}00:20:00Z")
            assert rounds[0].result().round
    with Lake.open(path, spark) as lake:
        assert [record["what"] for record in lake.lines("rounds")][-3:] == ["maintained", "opened", "played"]
        assert lake._context.tables.snapshot().summary.abandoned
        lake.run(until=f"{DAY}00:45:00Z")
        assert_same_state(stored_state(reference_lake), stored_state(lake))
        assert failed_checks(lake) == set()
        lake.maintain(f"{DAY}00:45:00Z")
        assert lake._context.tables.snapshot().summary.abandoned == frozenset()


@pytest.mark.exhaustive
def test_failed_rewrite_in_a_catalog_keeps_no_writer_waiting(spark, tmp_path, monkeypatch):
    monkeypatch.setattr(locks, "reporting_long_wait", pytest.fail)
    with registered(spark, Tables.create(spark, tmp_path / "lake").location.path, "spark_catalog.failed_rewrite") as schema:
        tables = Tables.open(spark, schema)
        with tables.writing(Purpose.REWRITE) as maintenance:
            maintenance.open()
        with tables.writing() as service:
            assert service.open().row.round == 4


@pytest.mark.exhaustive
def test_continuous_run_lets_maintenance_take_the_lock(spark, tmp_path):
    is_idle, is_maintained = Event(), Event()

    def after_round(result):
        if is_maintained.is_set() and result.counts.get("changes"):
            raise InterruptedError

    with (
        Lake.create(tmp_path / "lake", spark) as lake,
        Lake.open(lake._context.where, spark) as service,
        ThreadPoolExecutor() as threads,
    ):
        lake.organization(profile="modern")
        lake.store("PFS1", "Redmond")
        running = threads.submit(service.run, progress=after_round, on_idle=lambda _: is_idle.set())
        wait_until(lambda: is_idle.is_set() or running.done())
        try:
            lake.maintain()
        finally:
            is_maintained.set()
            lake.folder_create("PFS1", "/Sales", ["PFS1"])
        with pytest.raises(InterruptedError):
            running.result()


@pytest.mark.exhaustive
@pytest.mark.parametrize("with_spark", [False, True])
def test_large_files_of_bodies_are_not_rewritten_and_are_purged_in_batches(spark, tmp_path, monkeypatch, with_spark):
    tables = Tables.create(spark, tmp_path / "lake")
    # delta-rs merges only files that were written one after the other.
    for day, size in enumerate([10, 10, delta_rs.LARGE_FILE_SIZE, delta_rs.LARGE_FILE_SIZE], 1):
        body = {"hash": str(day), "body": os.urandom(size), "size": size, "at": datetime(2026, 1, day, tzinfo=UTC)}
        tables.writer.append("content", rows_of("content", [body]))
    before = {*delta_rs.paths(tables.location.path / "content")}
    monkeypatch.setattr(limits, "MAX_BYTES", 1 if with_spark else limits.MAX_BYTES)
    tables.compactor.optimize_and_vacuum("content")
    after = {*delta_rs.paths(tables.location.path / "content")}
    assert [each.stat().st_size > delta_rs.LARGE_FILE_SIZE for each in before & after] == [True, True] and len(after) == 3

    monkeypatch.setattr(content_batches, "BATCH_BYTES", delta_rs.LARGE_FILE_SIZE)
    keys = spark.createDataFrame(tables.driver.arrow("content", columns=["hash", "at"])).where("hash != '2'")
    assert [tables.writer.delete_matching("content", keys, each) for each in content_batches.conditions(tables, keys)] == [2, 1]
    assert tables.driver.arrow("content")["hash"].to_pylist() == ["2"]
