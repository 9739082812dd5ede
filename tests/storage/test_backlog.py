"""The edit backlog is measured before Spark starts, and a large one selects different JVM options."""

from __future__ import annotations

from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import pytest
from pyspark.sql import SparkSession

import pfspark.lake
from pfspark.lake import Lake
from pfspark.spark.conversion import rows_of
from pfspark.storage import backlog
from pfspark.storage.tables import Tables

START = datetime(2026, 1, 5, tzinfo=UTC)


@pytest.fixture
def lake(spark: SparkSession, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """A lake with two ingested edits and three pending ones."""
    monkeypatch.setattr(backlog, "LARGE_BACKLOG", 3)
    with Lake.create(tmp_path / "lake", spark) as lake:
        lake.organization(profile="modern", start=START)
        lake.store("PFS1", site="Redmond")
        append_edits(lake._context.tables, "one", "two")
        assert not backlog.is_large(tmp_path / "lake")
        lake.round(now=START)
        append_edits(lake._context.tables, "three", "four")
        assert not backlog.is_large(tmp_path / "lake")
        append_edits(lake._context.tables, "five")
    return tmp_path / "lake"


def append_edits(tables: Tables, *edits: str) -> None:
    rows = [{"org": "main", "edit_id": each, "store": "PFS1", "at": START, "action": "post", "written": START} for each in edits]
    tables.append("edits", rows_of("edits", rows))


@pytest.mark.integration
def test_backlog_counts_only_pending_edits(lake: Path) -> None:
    assert backlog.is_large(lake)
    assert backlog.is_large(str(lake)) and backlog.is_large(lake.as_uri())


@pytest.mark.integration
def test_open_selects_jvm_options_by_backlog(lake: Path, spark: SparkSession, monkeypatch: pytest.MonkeyPatch) -> None:
    calls = []

    def fake_open_session(**kwargs: Any) -> SparkSession:
        calls.append(kwargs)
        return spark

    monkeypatch.setattr(pfspark.lake, "open_session", fake_open_session)
    with Lake.open(lake) as reopened:
        reopened.round(now=START.replace(hour=1))
    with Lake.open(lake):
        pass
    assert calls == [{"lasting": True}, {"lasting": False}]


@pytest.mark.parametrize("where", ["nowhere", "s3://bucket/lake", "main.mail"])
def test_backlog_is_not_large_without_a_local_lake(where: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    assert not backlog.is_large(where)
    assert not backlog.is_large(tmp_path)
