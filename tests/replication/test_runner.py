"""Rounds on a lake: when they run, when the cached state is replaced, and that failures lose nothing."""

from __future__ import annotations

import os
import shutil
from collections.abc import Callable
from datetime import timedelta
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from pyspark.sql import SparkSession

from pfspark.errors import LakeError, OtherWriterError
from pfspark.lake import Lake
from pfspark.lake.reading.snapshots import open_reader
from pfspark.lake.rounds import round_records
from pfspark.replication import head, runner
from pfspark.replication.head import Head
from pfspark.replication.round_times import last_round_times
from pfspark.storage.delta import delta_rs
from tests.support.arrow_tables import arrow_state, new_rows
from tests.support.lakes import DAY, assert_state_is_consistent, in_scope, small_disk
from tests.support.selection import only

pytestmark = pytest.mark.integration


@pytest.mark.exhaustive
@pytest.mark.parametrize("reopened", [False, True])
def test_directory_change_stays_pending_until_its_organization_runs(spark: SparkSession, tmp_path: Path, reopened: bool) -> None:
    """The change survives rounds and restores of other organizations, and reopening the lake."""
    path = tmp_path / "lake"
    lake = Lake.create(path, spark)

    def opened() -> Lake:
        if not reopened:
            return lake
        lake.close()
        return Lake.open(path, spark)

    def admitted(org: str) -> set[str]:
        return {record["store"] for record in lake.lines("replicas", org=org) if record["folder"] == "1-1"}

    for org, start in (("first", "00"), ("second", "06")):
        lake.organization(org, "modern", start=f"{DAY}{start}:00:00Z")
        lake.store("S1", "X", org=org)
        lake.run(until_quiet=True)
    assert open_reader(lake._context).at["second"].hour == 6
    lake.store("S2", "X", org="second")
    lake.organization("third", "modern", start=f"{DAY}08:00:00Z")
    lake.store("S1", "X", org="third")
    lake.folder_create("S1", "/F", ["S1"], org="first", at=f"{DAY}01:00:00Z")
    lake = opened()
    lake.run(f"{DAY}02:00:00Z")
    lake = opened()
    lake.restore("S1", lake.status()["round"], org="first", now=f"{DAY}03:00:00Z")
    lake = opened()
    assert (admitted("second"), admitted("third")) == ({"S1"}, set())
    due = lake._context.runner.due()
    assert {org: due[org].hour for org in ("second", "third")} == {"second": 6, "third": 8}
    lake.run(f"{DAY}12:00:00Z")
    assert (admitted("second"), admitted("third")) == ({"S1", "S2"}, {"S1"})
    lake = opened()
    assert lake._context.runner.head().reconfigured == {} and lake.run(f"{DAY}12:00:00Z") == 0
    lake.close()


@pytest.mark.data_loss
def test_two_rounds_requested_at_one_time_get_distinct_times(copy_new_lake: Callable[[str], Path], spark: SparkSession) -> None:
    """The clock always advances, so the second round's messages get their own IDs and are delivered."""
    path, at = copy_new_lake("lake"), f"{DAY}00:05:00Z"
    for body in (b"second", b"third"):
        with Lake.open(path, spark) as lake:
            lake.round(f"{DAY}00:00:00Z")
            lake.post("PFS1", "/Sales", body, at=at)
            lake.round(at)
    with Lake.open(path, spark) as lake:
        lake.run(f"{DAY}00:30:00Z")
        applied = {record["store"]: record["applied"] for record in lake.lines("state") if record["folder"] == "/Sales"}
        assert applied == {"PFS1": "PFS1:1-3", "PFS2": "PFS1:1-3"}
        times = [turn["now"] for row in lake.rounds().orderBy("round").collect() for turn in row["turns"]]
    assert times == sorted(set(times))


def test_idle_round_writes_nothing(idle_lake_path: Path, spark: SparkSession) -> None:
    with Lake.open(idle_lake_path, spark) as lake:
        [last] = last_round_times(lake._context.tables.snapshot()).values()
    before = sorted(str(file) for file in idle_lake_path.rglob("*"))
    for now in (last + timedelta(seconds=1), last - timedelta(days=1)):  # idle whether the time is after or before the last round
        with Lake.open(idle_lake_path, spark) as reopened:
            assert reopened.round(now).turns == {}
    assert sorted(str(file) for file in idle_lake_path.rglob("*")) == before


@pytest.mark.exhaustive
def test_idle_polling_takes_no_lock_and_loads_state_once(
    spark: SparkSession, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Another process can therefore run rounds in the meantime."""
    path = tmp_path / "lake"
    with Lake.create(path, spark) as before:
        before.organization("first", "modern", start=f"{DAY}00:00:00Z")
        before.round()
    writers, loads, idle_calls = [], [], []

    def fake_sleep(_: float) -> None:
        writers.append(lake._context.runner._writer)
        if len(writers) == 5:
            raise KeyboardInterrupt

    def counting_head(*args: Any) -> Head:
        loads.append(args)
        return Head(*args)

    with Lake.open(path, spark) as lake:
        monkeypatch.setattr(runner, "Head", counting_head)
        # Patching `time.sleep` itself would let Py4J's finalizer thread take the interrupt, and the loop would never end.
        monkeypatch.setattr(runner, "time", SimpleNamespace(sleep=fake_sleep))
        with pytest.raises(KeyboardInterrupt):
            next(lake._context.runner.run(on_idle=idle_calls.append))
    assert writers == [None] * 5
    assert len(loads) == len(idle_calls) == 1


@pytest.mark.exhaustive
def test_cached_state_picks_up_rounds_of_other_writers(idle_lake_path: Path, spark: SparkSession) -> None:
    with Lake.open(idle_lake_path, spark) as one, Lake.open(idle_lake_path, spark) as other:
        assert one.run(until_quiet=True) == 0
        one.close()
        assert [*one.lines("state")]  # caches the state
        other.post("PFS1", "/Sales", b"news", at=f"{DAY}03:00:00Z")
        number = other.round(f"{DAY}03:00:00Z").round
        assert number is not None
        other.close()
        assert one.run(until_quiet=True) > 0, f"messages of round {number} are in flight"


@pytest.mark.data_loss
@pytest.mark.parametrize("first", only("round", among=["query", "round"]))
def test_cached_state_is_dropped_when_the_lake_is_replaced(
    copy_new_lake: Callable[[str], Path], spark: SparkSession, first: str
) -> None:
    """The replacement has the same number of rounds. The stale state is neither used nor written to it."""

    def diverged_copy(name: str) -> Path:
        path = copy_new_lake(name)
        with Lake.open(path, spark) as lake:
            lake.round(f"{DAY}00:00:00Z")
            lake.post("PFS1", "/Sales", name, name=name, at=f"{DAY}00:05:00Z")
            lake.round(f"{DAY}00:05:00Z")
        return path

    def names(lake: Lake) -> list[str]:
        return sorted(record["name"] for record in lake.lines("items", store="PFS1"))

    path, other = diverged_copy("mine"), diverged_copy("others")
    with Lake.open(path, spark) as lake:
        assert names(lake) == ["first", "mine"]
        shutil.rmtree(path)
        other.rename(path)
        if first == "query":
            assert names(lake) == ["first", "others"]
        assert lake.round(f"{DAY}00:10:00Z").round
        assert names(lake) == ["first", "others"]
    with Lake.open(path, spark) as lake:
        assert names(lake) == ["first", "others"]
        assert [record for record in lake.audit() if record["kind"] == "check" and record["rows"]] == []


@pytest.mark.data_loss
def test_missing_ledger_file_is_detected_despite_the_cache(idle_lake_path: Path, spark: SparkSession) -> None:
    with Lake.open(idle_lake_path, spark) as lake:
        assert list(lake.lines("state"))
        lake.post("PFS1", "/Sales", b"new", at=open_reader(lake._context).at["main"] + timedelta(minutes=5))
        (delta_rs.paths(idle_lake_path / "rounds") or [])[0].unlink()
        for operation in (lambda: lake.round(dry_run=True), lambda: [*lake.lines("rounds")]):
            with pytest.raises(LakeError, match="cannot be read: its file"):
                operation()


@pytest.mark.exhaustive
def test_dry_run_reports_results_and_writes_nothing(copy_new_lake: Callable[[str], Path], spark: SparkSession) -> None:
    path = copy_new_lake("lake")
    before = sorted(str(file) for file in path.rglob("*"))
    lake = Lake.open(path, spark)
    dry = lake.round(f"{DAY}00:00:00Z", dry_run=True)
    assert dry.round is None
    assert dry.counts["changes"] == 2
    assert [record["type"] for record in in_scope(lake, round_records, dry)] == ["0x2", "0x4", "0x20"]
    assert sorted(str(file) for file in path.rglob("*")) == before
    real = lake.round(f"{DAY}00:00:00Z")
    assert real.round == 3
    assert real.counts == dry.counts
    with pytest.raises(OtherWriterError, match="Another writer"):
        Lake.open(path, spark).round(f"{DAY}00:05:00Z")
    lake.close()


@pytest.mark.data_loss
def test_failed_catch_up_is_retried(
    copy_new_lake: Callable[[str], Path], spark: SparkSession, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A partially updated head must be discarded, or the edits that it missed would never be ingested."""

    def refused(*_arguments: object) -> None:
        raise LakeError("edits cannot be read")

    with Lake.open(copy_new_lake("lake"), spark) as lake:
        lake.run(f"{DAY}00:10:00Z")
        lake._context.runner.due()
        lake.post("PFS1", "/Sales", b"late", name="late", at=f"{DAY}00:12:00Z")
        with monkeypatch.context() as patch, pytest.raises(LakeError, match="cannot be read"):
            patch.setattr(head, "submitted_edits", refused)
            lake._context.runner.due()
        assert new_rows(lake.round(f"{DAY}00:15:00Z"))["changes"]["name"].to_pylist() == ["late"]


@pytest.mark.data_loss
def test_writer_refuses_a_lake_that_replaced_its_own(copy_new_lake: Callable[[str], Path], spark: SparkSession) -> None:
    """Writing to the backup would mix the rows of two histories and leave a gap in the round numbers."""
    path, backup = copy_new_lake("lake"), copy_new_lake("backup")
    with Lake.open(path, spark) as lake:
        lake.round(f"{DAY}00:00:00Z")
        path.rename(path.with_name("old"))
        backup.rename(path)
        before = sorted(str(file) for file in path.rglob("*"))
        with pytest.raises(OtherWriterError, match=r"no longer exists.* Nothing was written"):
            lake.round(f"{DAY}00:05:00Z")
        assert sorted(str(file) for file in path.rglob("*")) == before
    with Lake.open(path, spark) as lake:
        assert lake.round(f"{DAY}00:00:00Z").counts["changes"] == 2


@pytest.mark.data_loss
def test_full_disk_is_reported_and_loses_nothing(new_lake_path: Path, spark: SparkSession, tmp_path: Path) -> None:
    """Uses a separate file system that is only slightly larger than the lake."""
    size = sum(file.stat().st_blocks * 512 for file in new_lake_path.rglob("*") if file.is_file())
    with small_disk(tmp_path / "disk", size + 2 * 1024 * 1024) as disk:
        lake = Lake.open(shutil.copytree(new_lake_path, disk / "lake"), spark)
        ballast = disk / "ballast"
        stats = os.statvfs(disk)
        ballast.write_bytes(b"x" * (stats.f_bavail * stats.f_bsize - 48 * 1024))
        with pytest.raises(LakeError, match="No space left on device"):
            lake.round(f"{DAY}00:00:00Z")
        assert lake.table("changes").count() == 0
        ballast.unlink()
        assert lake.round(f"{DAY}00:00:00Z").counts["changes"] == 2
        lake.close()


@pytest.mark.exhaustive
def test_configuration_changes_take_effect_in_a_quiet_organization(
    copy_new_lake: Callable[[str], Path], spark: SparkSession, tmp_path: Path
) -> None:
    """A new age limit expires items, and a store back from retirement requests status (R131), also after reopening."""

    def agenda(lake: Lake) -> set[str]:
        return {*arrow_state(lake._context.state())["agenda"]["why"].to_pylist()}

    def stores_that_see_trade(lake: Lake) -> set[str]:
        return {record["store"] for record in lake.lines("folders") if record["path"] == "/Trade"}

    running = Lake.open(copy_new_lake("running"), spark)
    running.store("PFS3", "Redmond")
    running.run(until_quiet=True)
    assert agenda(running) == set()
    running.store("PFS3", retired=True)
    running.folder_create("PFS1", "/Trade", ["PFS1"], at=f"{DAY}06:00:00Z")
    running.run(until_quiet=True)
    assert stores_that_see_trade(running) == {"PFS1", "PFS2"}
    reopened = Lake.open(shutil.copytree(running._context.where, tmp_path / "reopened"), spark)
    for lake in (running, reopened):
        with lake:
            lake.store("PFS3", retired=False)
            lake.organization(profile="modern", options={"age_limit": "2d"}, start=f"{DAY}00:00:00Z")
            assert lake.run(until_quiet=True) < 20, lake
            assert agenda(lake) == {"expire"}, lake
            assert stores_that_see_trade(lake) == {"PFS1", "PFS2", "PFS3"}, lake
            assert_state_is_consistent(lake)
            assert [row["name"] for row in lake.items("PFS1").collect()] == ["first"], lake
            lake.round("2026-01-09T12:00:00Z")
            assert lake.items().count() == 0, lake
