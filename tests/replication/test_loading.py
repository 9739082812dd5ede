"""The cached state, the state tables and the history tables agree."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

import pytest
from pyspark.sql import SparkSession

from pfspark.lake import Lake
from pfspark.lake.maintenance import apply_repairs, plan_repairs
from pfspark.replication import advance
from pfspark.spark.data import limits
from pfspark.storage.delta import delta_rs
from pfspark.storage.rounds import ledger_scans
from pfspark.storage.tables import Tables
from tests.support.arrow_tables import arrow_state
from tests.support.lakes import DAY, LakeCopier, assert_same_state, failed_checks, history_rows, in_scope, stored_state

pytestmark = pytest.mark.integration


@pytest.mark.exhaustive
@pytest.mark.data_loss
@pytest.mark.parametrize(
    "caps",
    [
        (limits.MAX_ROWS, limits.MAX_ROWS),
        (0, limits.MAX_ROWS),
        *(pytest.param(each, marks=pytest.mark.exhaustive) for each in ((0, 12), (12, 0))),
    ],
    ids=["cached", "uncached, then cached", "uncached, then partly cached", "partly cached, then uncached"],
)
def test_reloading_before_each_round_gives_the_same_tables(
    caps: tuple[int, int], copy_busy_lake: LakeCopier, reference_lake: Lake, spark: SparkSession, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The rounds read only their scope, whereas the undisturbed lake is small enough to cache and read all folders."""
    path = copy_busy_lake("lake")
    with monkeypatch.context() as patch:
        patch.setattr(advance, "UNSCOPED_ROWS", 0)
        for now, cap in zip((f"{DAY}00:20:00Z", f"{DAY}00:25:00Z"), caps, strict=True):
            patch.setenv(limits.CACHE_VARIABLE, str(cap))
            with Lake.open(path, spark) as lake:
                lake.round(now)
    assert history_rows(lake) == history_rows(reference_lake, now)
    assert_same_state(arrow_state(reference_lake._context.state(now)), stored_state(lake))


@pytest.mark.exhaustive
def test_uncached_tables_are_delta_scans_with_the_same_rows(
    busy_lake_path: Path, spark: SparkSession, monkeypatch: pytest.MonkeyPatch
) -> None:
    stored = stored_state(Lake.open(busy_lake_path, spark))
    cached = {name: stored[name] for name in ("replica_lists", "in_flight", "state")}
    monkeypatch.setenv(limits.CACHE_VARIABLE, "0")
    state = Lake.open(busy_lake_path, spark)._context.state()
    for name in cached:
        assert any(f"/lake/{name}/" in file for file in state.frame(name).inputFiles()), name
        assert_same_state(cached, {name: arrow_state(state)[name]})


@pytest.mark.exhaustive
def test_ledger_lookup_agrees_between_arrow_and_spark(copy_busy_lake: LakeCopier, spark: SparkSession, monkeypatch) -> None:
    path = copy_busy_lake("lake")
    with Lake.open(path, spark) as lake:
        lake.restore("PFS1", 5, now=f"{DAY}00:16:00Z")
    tables = Tables.open(spark, path)
    last = tables.snapshot().row.round

    def lookups():
        snapshots = [*map(tables.snapshot, (None, 1, 2, 3, last))]
        for each in snapshots:
            assert ledger_scans.summarize(tables, each.row.round) == replace(each.summary, lake="", abandoned=None)
        return [(each.row, each.summary) for each in snapshots], ledger_scans.list_opened_rounds(tables)

    from_arrow = lookups()
    monkeypatch.setattr(delta_rs, "IS_INSTALLED", False)
    assert lookups() == from_arrow and tables.snapshot().restores


@pytest.mark.exhaustive
def test_audit_accepts_a_new_store_but_reports_an_altered_state_table(copy_busy_lake: LakeCopier, spark: SparkSession) -> None:
    with Lake.open(copy_busy_lake("lake"), spark) as lake:
        lake.store("PFS9", "Paris")
        assert failed_checks(lake) == set()
        spark.sql(f"DELETE FROM {lake._context.tables.name('peer_contacts')}")
        assert "facts" in failed_checks(lake)
        in_scope(lake, apply_repairs, in_scope(lake, plan_repairs))
        assert failed_checks(lake) == set()


@pytest.mark.exhaustive
def test_round_commits_if_the_receipts_fit_the_cache_and_the_changes_do_not(copy_one_round_lake, spark):
    """A host is in this state after it has pulled many changes in a few messages."""
    with Lake.open(copy_one_round_lake("lake"), spark) as lake:
        lake.post("PFS1", "/Sales", b"second", name="second", at="2026-01-05T00:05:00Z")
        state = lake._context.head().state
        state.replace("changes", state.evaluator.move_to_executors(state.relation("changes")))
        assert lake.round("2026-01-05T00:05:00Z").counts["changes"] == 1
