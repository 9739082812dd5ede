"""The work ahead is measured before Spark starts, and much work selects different JVM options."""

from __future__ import annotations

import sys
from collections.abc import Callable
from datetime import UTC, datetime
from itertools import repeat
from pathlib import Path
from typing import Any

import pytest
from pyspark.sql import SparkSession

import pfspark.lake
from pfspark import __main__, cli
from pfspark.cli import options
from pfspark.cli.daemon import client
from pfspark.lake import Lake
from pfspark.spark import session
from pfspark.spark.data.conversion import rows_of
from pfspark.storage import backlog
from pfspark.storage.tables import Tables
from tests.support.hosts import Sites
from tests.support.syncs import mail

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
    tables.writer.append("edits", rows_of("edits", rows))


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
    assert not backlog.is_large(where) and not backlog.is_large_lake(where)
    assert not backlog.is_large(tmp_path) and not backlog.is_large_lake(tmp_path)


class Started(BaseException):
    """Ends a command at the start of its JVM. The argument is `lasting`."""


@pytest.fixture
def no_jvm(monkeypatch: pytest.MonkeyPatch) -> None:
    def start(*, lasting: bool) -> None:
        raise Started(lasting)

    monkeypatch.setattr(session, "open_session", start)
    monkeypatch.setattr(session, "has_existing_session", lambda: False)
    monkeypatch.setattr(SparkSession, "getActiveSession", lambda: None)  # an active one is asked where the lake is


@pytest.fixture
def new_lake(no_jvm: None, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> str:
    """A lake in the working directory that has had no round. Opening it for a command starts Spark."""
    monkeypatch.chdir(tmp_path)
    with Lake.create(tmp_path / "lake", session.open_session) as lake:
        append_edits(lake._context.tables, "one")
    monkeypatch.setattr(Lake, "__enter__", lambda self: self._context.tables.spark)
    return "lake"


def is_lasting(start: Callable[..., object], *args: object) -> bool:
    with pytest.raises(Started) as started:
        start(*args)
    return started.value.args[0]


@pytest.mark.parametrize(
    "command", ["audit", "backup b", "export e --store A --folder /", "maintain", "search --store A", "sql q"]
)
def test_commands_that_scan_a_lake_choose_by_its_size(new_lake: str, command: str, monkeypatch: pytest.MonkeyPatch) -> None:
    args = [*command.split(), "--lake", new_lake]
    assert not is_lasting(cli.run, args)
    monkeypatch.setattr(backlog, "LARGE_BYTES", 100)
    assert is_lasting(cli.run, args) and not is_lasting(cli.run, ["status", "--lake", new_lake])


@pytest.mark.parametrize("kind", ["mail", "files"])
def test_import_chooses_by_the_size_of_its_files(new_lake: str, kind: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(backlog, "LARGE_BYTES", len(mail("a")) + 1)
    args = ["import", "in", "--as", kind, "--store", "A", "--folder", "/F", "--lake", new_lake]
    Path("in").mkdir()
    for name, expected in (("a", False), ("b", True)):
        Path(f"in/{name}.eml").write_bytes(mail(name))
        assert is_lasting(cli.run, args) is expected


def test_command_can_pass_the_size_of_its_input(new_lake: str) -> None:
    sizes = (0, backlog.LARGE_BYTES - 1, backlog.LARGE_BYTES, None)
    assert [is_lasting(options.open_lake(new_lake, input_bytes=size).__enter__) for size in sizes] == [False, False, True, True]


def test_walk_ends_once_the_files_are_many_or_large() -> None:
    assert backlog.input_bytes(repeat(0)) == backlog.input_bytes(repeat(10**8)) == backlog.LARGE_BYTES


def test_daemon_chooses_by_the_lake_of_its_first_command(new_lake: str, monkeypatch: pytest.MonkeyPatch) -> None:
    where = str(Path(new_lake).absolute())
    monkeypatch.setenv("PFSPARK_LAKE", "main.mail")
    commands = (["audit", "--lake", new_lake], ["audit", f"--lake={new_lake}"], ["audit"])
    assert [*map(client.lake_of, commands)] == [where, where, "main.mail"]
    monkeypatch.setenv("PFSPARK_LAKE", where)
    monkeypatch.setattr(sys, "argv", ["-c", "socket", "3"])
    assert not is_lasting(__main__.serve)
    monkeypatch.setattr(backlog, "LARGE_BYTES", 100)
    assert is_lasting(__main__.serve)


@pytest.mark.exhaustive
def test_round_chooses_by_the_size_of_its_pull(
    two_hosts: Sites, monkeypatch: pytest.MonkeyPatch, request: pytest.FixtureRequest
) -> None:
    two_hosts.post("PFS1", "/Sales", "12345", "67890")
    two_hosts["redmond"].run(until_quiet=True)
    two_hosts["paris"].close()
    request.getfixturevalue("no_jvm")
    for rows, size, expected in ((3, 11, False), (2, 11, True), (3, 10, True)):
        monkeypatch.setattr(backlog, "LARGE_BACKLOG", rows)
        monkeypatch.setattr(backlog, "LARGE_BYTES", size)
        assert is_lasting(cli.run, ["round", "--lake", str(two_hosts.path("paris"))]) is expected
