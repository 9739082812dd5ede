"""Rounds on a lake: the cached state equals the state loaded from the tables, and interruptions lose nothing."""

from __future__ import annotations

import os
import shutil
from collections import defaultdict
from collections.abc import Callable
from datetime import timedelta
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from pyspark.sql import SparkSession

from pfspark.errors import LakeError, OtherWriterError
from pfspark.lake import Lake
from pfspark.replication import head, runner
from pfspark.replication.head import Head
from pfspark.replication.round_times import last_round_times
from pfspark.storage import delta_rs
from pfspark.storage.ledger import HISTORY_TABLES
from tests.support.lakes import DAY, assert_state_is_consistent, small_disk, two_stores

pytestmark = pytest.mark.integration


@pytest.mark.exhaustive
def test_reloaded_state_equals_cached_state(spark: SparkSession, tmp_path: Path) -> None:
    """Covers messages, backfill, conflicts, folder edits, replica removal, a new store and duplicate edits."""
    lake = Lake.create(tmp_path / "lake", spark)
    soon = ["5m", "5m", "5m"]
    options = {"backfill_timeouts": {"local": soon, "remote": soon}}
    lake.organization(profile="modern", options=options, start=f"{DAY}00:00:00Z")
    lake.organization("old", profile="exchange_2000", start=f"{DAY}00:00:00Z")
    for org in ("main", "old"):
        for name, site in (("PFS1", "Redmond"), ("PFS2", "Redmond"), ("PFS3", "Paris")):
            lake.store(name, site, org=org)
        lake.folder_create("PFS1", "/Sales", ["PFS1", "PFS2", "PFS3"], org=org, at=f"{DAY}00:00:00Z")
        lake.post("PFS1", "/Sales", b"one", name="one", org=org, at=f"{DAY}00:00:00Z", edit_id="the first")
    main = {"org": "main"}

    def create_gap() -> None:
        for nth in range(3):
            lake.post("PFS2", "/Sales", b"x" * nth, **main, at=f"{DAY}00:10:00Z")

    def reveal_gap() -> None:
        lake.post("PFS2", "/Sales", b"after", **main, at=f"{DAY}00:20:00Z")
        lake.post("PFS1", "/Sales", b"one", **main, at=f"{DAY}00:20:00Z", edit_id="the first")
        lake.post("PFS1", "/Sales", b"later", **main, at=f"{DAY}09:00:00Z", edit_id="the last")

    def conflict() -> None:
        lake.modify("PFS1", "/Sales", "one", b"mine", **main, at=f"{DAY}00:25:00Z")
        lake.modify("PFS2", "/Sales", "one", b"ours", **main, at=f"{DAY}00:26:00Z")

    def remove_replica() -> None:
        lake.replica_remove("PFS1", "/Sales", "PFS3", **main, at=f"{DAY}00:30:00Z")
        lake.folder_create("PFS2", "/Sales/West", ["PFS2", "PFS1"], **main, at=f"{DAY}00:30:00Z", age_limit="1h")
        lake.folder_rename("PFS1", "/Sales", "Trade", **main, at=f"{DAY}00:30:00Z")

    def add_store() -> None:
        lake.store("PFS4", "Paris", org="main")
        lake.replica_add("PFS1", "/Trade", "PFS4", **main, at=f"{DAY}00:40:00Z")

    script: dict[str, tuple[Callable[[], object], list[str]]] = {
        "00:00": (lambda: None, []), "00:05": (lambda: None, []), "00:10": (create_gap, ["PFS3"]), "00:20": (reveal_gap, []),
        "00:30": (conflict, []), "00:35": (remove_replica, []), "00:40": (add_store, []), "00:45": (lambda: None, []),
        "00:50": (lambda: None, []),
    }  # fmt: skip
    row_totals: dict[str, int] = defaultdict(int)
    for clock, (action, cut) in script.items():
        action()
        result = lake.round(f"{DAY}{clock}:00Z", cut=cut)
        assert result.round, clock
        for name, count in result.counts.items():
            row_totals[name] += count
        row_totals["backfill_array"] += result.world["backfill_array"].num_rows
        assert_state_is_consistent(lake)
    assert set(row_totals) == {*HISTORY_TABLES, "backfill_array"}
    assert all(row_totals.values())
    steps = {row["step"] for row in lake.table("backfill").select("step").collect()}
    assert steps >= {"heard", "asked", "named"}
    refused = {(row["edit_id"], row["reason"]) for row in lake.table("receipts").where("outcome = 'refused'").collect()}
    assert ("the first", "already_taken_in") in refused
    lake.accepted("the first", **main)  # the original was ingested, so its duplicate does not make it a rejected edit
    causes = lake.why_lines("@the first", folder="/Trade", store="PFS1", **main)
    assert {record["cause"] for record in causes if "PFS1:1" in record["item"]} == {"superseded"}
    lake.close()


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
    assert lake.answers().at["second"].hour == 6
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
@pytest.mark.parametrize("first", ["query", "round"])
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
        lake.post("PFS1", "/Sales", b"new", at=lake.answers().at["main"] + timedelta(minutes=5))
        (delta_rs.paths(idle_lake_path / "rounds") or [])[0].unlink()
        for operation in (lambda: lake.round(dry_run=True), lambda: [*lake.lines("rounds")]):
            with pytest.raises(LakeError, match="cannot be read: its file"):
                operation()


def test_dry_run_reports_results_and_writes_nothing(copy_new_lake: Callable[[str], Path], spark: SparkSession) -> None:
    path = copy_new_lake("lake")
    before = sorted(str(file) for file in path.rglob("*"))
    lake = Lake.open(path, spark)
    dry = lake.round(f"{DAY}00:00:00Z", dry_run=True)
    assert dry.round is None
    assert dry.counts["changes"] == 2
    assert [record["type"] for record in lake.said(dry)] == ["0x2", "0x4", "0x20"]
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
        assert lake.round(f"{DAY}00:15:00Z").made["changes"]["name"].to_pylist() == ["late"]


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
def test_changing_the_merge_policy_rebuilds_the_trees(spark: SparkSession, tmp_path: Path) -> None:
    """Two stores change one folder concurrently. Merging by property keeps both changes; by object, only the later one."""
    with Lake.create(tmp_path / "lake", spark) as lake:
        lake.organization(profile="modern", start=f"{DAY}00:00:00Z")
        lake.organization("other", profile="modern", start=f"{DAY}00:00:00Z")
        for org in ("main", "other"):
            for name in ("PFS1", "PFS2"):
                lake.store(name, "Redmond", org=org)
            lake.folder_create("PFS1", "/Sales", ["PFS1", "PFS2"], org=org, at=f"{DAY}00:00:00Z")
        lake.round(f"{DAY}00:00:00Z")
        lake.round(f"{DAY}00:15:00Z")
        for org in ("main", "other"):
            lake.folder_set("PFS1", "/Sales", age_limit="1h", org=org, at=f"{DAY}00:20:00Z")
            lake.folder_rename("PFS2", "/Sales", "Trade", org=org, at=f"{DAY}00:21:00Z")
        for moment in ("00:30", "00:45"):
            lake.round(f"{DAY}{moment}:00Z")
        both, later = {"age_limit": "3600", "name": "Trade"}, {"name": "Trade"}
        assert [folder_properties(lake, org) for org in ("main", "other")] == [{"PFS1": both, "PFS2": both}] * 2
        for merge, expected, moment in (("object", later, "01:00"), ("property", both, "01:15")):
            lake.organization(profile="modern", options={"hierarchy_merge": merge}, start=f"{DAY}00:00:00Z")
            assert lake.round(f"{DAY}{moment}:00Z").round
            assert folder_properties(lake, "main") == {"PFS1": expected, "PFS2": expected}
            assert folder_properties(lake, "other") == {"PFS1": both, "PFS2": both}
            assert_state_is_consistent(lake)


@pytest.mark.exhaustive
@pytest.mark.parametrize("reopened", [False, True])
def test_configuration_changes_take_effect_in_a_quiet_organization(spark: SparkSession, tmp_path: Path, reopened: bool) -> None:
    """A new age limit expires items, and a store back from retirement requests status (R131), also after reopening."""
    path = tmp_path / "lake"
    lake = Lake.create(path, spark)
    two_stores(lake)
    lake.store("PFS3", "Redmond")
    lake.run(until_quiet=True)

    def agenda() -> set[str]:
        return {*lake._context.state().tables["agenda"]["why"].to_pylist()}

    assert agenda() == set()
    lake.store("PFS3", retired=True)
    lake.folder_create("PFS1", "/Trade", ["PFS1"], at=f"{DAY}06:00:00Z")
    lake.run(until_quiet=True)
    assert {record["store"] for record in lake.lines("folders") if record["path"] == "/Trade"} == {"PFS1", "PFS2"}
    if reopened:
        lake.close()
        lake = Lake.open(path, spark)
    lake.store("PFS3", retired=False)
    lake.organization(profile="modern", options={"age_limit": "2d"}, start=f"{DAY}00:00:00Z")
    assert lake.run(until_quiet=True) < 20
    assert agenda() == {"expire"}
    assert {record["store"] for record in lake.lines("folders") if record["path"] == "/Trade"} == {"PFS1", "PFS2", "PFS3"}
    assert_state_is_consistent(lake)
    assert [row["name"] for row in lake.items("PFS1").collect()] == ["first"]
    lake.run("2026-01-09T12:00:00Z")
    assert lake.items().count() == 0
    lake.close()


def folder_properties(lake: Lake, org: str) -> dict[str, dict[str, str]]:
    """Return the name and age limit of the only folder at each store, from the cached state."""
    properties: dict[str, dict[str, str]] = defaultdict(dict)
    for row in lake._context.state().tables["folder_properties"].to_pylist():
        if row["org"] == org and row["property"] in ("age_limit", "name"):
            properties[row["store"]][row["property"]] = row["value"]
    return dict(properties)
