"""Shared lake fixtures, built once per run and copied by tests that modify them, and a fixture that runs CLI commands."""

from __future__ import annotations

import json
import shutil
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from pyspark.sql import SparkSession

from pfspark import cli
from pfspark.lake import Lake
from tests.support.hosts import THREE, TWO, Sites, settled_hosts
from tests.support.lakes import DAY, GOLDEN_LAKES, LakeCopier, copy_and_run, two_stores
from tests.support.output_validation import assert_declared
from tests.support.templates import built_once


@pytest.fixture
def run(spark: SparkSession, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch) -> Callable[..., str]:
    """Return a function that runs a command, checks its exit code and stderr, and returns its stdout.

    JSON output is also validated against its declared schema.
    """
    monkeypatch.delenv("COLUMNS", raising=False)  # use the default width, whatever terminal runs the tests

    def run(*args: str, code: int = 0, stderr: str = "") -> str:
        assert cli.run(args) == code
        captured = capsys.readouterr()
        assert stderr in captured.err and (stderr or captured.err == "")
        if "--json" in args:
            for line in captured.out.splitlines():
                assert_declared(json.loads(line))
        return captured.out

    return run


def _continued(
    tmp_path_factory: pytest.TempPathFactory, name: str, source: Path, spark: SparkSession, action: Callable[[Lake], object]
) -> Path:
    """Return the template that results from applying `action` to a copy of `source`."""
    return built_once(tmp_path_factory, name, lambda path: copy_and_run(source, path, spark, action))


@pytest.fixture(scope="session")
def new_lake_path(spark: SparkSession, tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A lake with two stores and pending edits, before its first round. Tests modify only copies."""
    return built_once(tmp_path_factory, "new", lambda path: two_stores(Lake.create(path, spark)))


@pytest.fixture
def copy_new_lake(new_lake_path: Path, tmp_path: Path) -> LakeCopier:
    """A function that copies `new_lake_path`."""
    return lambda name: Path(shutil.copytree(new_lake_path, tmp_path / name))


@pytest.fixture(scope="session")
def one_round_lake_path(new_lake_path: Path, spark: SparkSession, tmp_path_factory: pytest.TempPathFactory) -> Path:
    """`new_lake_path` after its first round, with one folder and one item."""
    return _continued(tmp_path_factory, "one round", new_lake_path, spark, lambda lake: lake.round(f"{DAY}00:00:00Z"))


@pytest.fixture
def copy_one_round_lake(one_round_lake_path: Path, tmp_path: Path) -> LakeCopier:
    """A function that copies `one_round_lake_path`."""
    return lambda name: Path(shutil.copytree(one_round_lake_path, tmp_path / name))


@pytest.fixture(scope="session")
def idle_lake_template(one_round_lake_path: Path, spark: SparkSession, tmp_path_factory: pytest.TempPathFactory) -> Path:
    """`one_round_lake_path` after running until no work is pending."""
    return _continued(tmp_path_factory, "idle", one_round_lake_path, spark, lambda lake: lake.run(until_quiet=True))


@pytest.fixture
def idle_lake_path(idle_lake_template: Path, tmp_path: Path) -> Path:
    """A private copy of `idle_lake_template`."""
    return Path(shutil.copytree(idle_lake_template, tmp_path / "lake"))


@pytest.fixture(scope="session")
def partitioned_lake_path(new_lake_path: Path, spark: SparkSession, tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A lake in which PFS1 replicated one item, then posted and modified another while it was disconnected."""

    def build(lake: Lake) -> None:
        lake.run(f"{DAY}00:30:00Z")
        lake.post("PFS1", "/Sales", b"mine", name="mine", at=f"{DAY}01:00:00Z")
        lake.post("PFS2", "/Sales", b"yours", name="yours", at=f"{DAY}01:00:00Z")
        lake.round(f"{DAY}01:00:00Z", disconnected=["PFS1"])
        lake.modify("PFS1", "/Sales", "mine", b"mine, better", at=f"{DAY}01:05:00Z")
        lake.round(f"{DAY}01:05:00Z", disconnected=["PFS1"])

    return _continued(tmp_path_factory, "partitioned", new_lake_path, spark, build)


@pytest.fixture
def lake(partitioned_lake_path: Path, spark: SparkSession, tmp_path: Path) -> Iterator[Lake]:
    """An open private copy of `partitioned_lake_path`."""
    with Lake.open(shutil.copytree(partitioned_lake_path, tmp_path / "lake"), spark) as opened:
        yield opened


@pytest.fixture
def gap_lake_path(tmp_path: Path) -> Path:
    """A private lake in which PFS1 has just detected that it lacks PFS2:1 (see `GOLDEN_LAKES`)."""
    shutil.unpack_archive(GOLDEN_LAKES[1], tmp_path / "lake")
    return tmp_path / "lake"


@pytest.fixture(scope="session")
def gap_lake(spark: SparkSession, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Lake]:
    """The same lake as `gap_lake_path`, open and shared. Tests must not modify it."""
    path = tmp_path_factory.mktemp("holed") / "lake"
    shutil.unpack_archive(GOLDEN_LAKES[1], path)
    with Lake.open(path, spark) as lake:
        yield lake


@pytest.fixture(scope="session")
def busy_lake_path(new_lake_path: Path, spark: SparkSession, tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A lake whose next round, at 00:20, writes to every table: PFS2 detects a missed item and creates a folder."""

    def build(lake: Lake) -> None:
        lake.run(f"{DAY}00:05:00Z")
        lake.post("PFS1", "/Sales", b"missed", name="missed", at=f"{DAY}00:10:00Z")
        lake.round(f"{DAY}00:10:00Z")
        lake.post("PFS1", "/Sales", b"heard", name="heard", at=f"{DAY}00:15:00Z")
        lake.round(f"{DAY}00:15:00Z", disconnected=["PFS2"])
        lake.post("PFS2", "/Sales", b"own", name="own", at=f"{DAY}00:20:00Z")
        lake.folder_create("PFS2", "/Sales/West", ["PFS1", "PFS2"], at=f"{DAY}00:20:00Z")

    return _continued(tmp_path_factory, "busy", new_lake_path, spark, build)


@pytest.fixture(scope="session")
def reference_lake(busy_lake_path: Path, spark: SparkSession, tmp_path_factory: pytest.TempPathFactory) -> Lake:
    """`busy_lake_path` run on without faults, as the expected result for any of its rounds."""
    path = _continued(tmp_path_factory, "undisturbed", busy_lake_path, spark, lambda lake: lake.run(until=f"{DAY}00:45:00Z"))
    return Lake.open(path, spark)


@pytest.fixture
def copy_busy_lake(busy_lake_path: Path, tmp_path: Path) -> LakeCopier:
    """A function that copies `busy_lake_path`."""
    return lambda name: Path(shutil.copytree(busy_lake_path, tmp_path / name))


@pytest.fixture(scope="session")
def two_hosts_template(spark: SparkSession, tmp_path_factory: pytest.TempPathFactory) -> Sites:
    """Redmond and Paris, which have replicated the item "old" in /Sales. Tests use only its `copy`."""
    return settled_hosts(spark, tmp_path_factory, TWO)


@pytest.fixture(scope="session")
def three_hosts_template(spark: SparkSession, tmp_path_factory: pytest.TempPathFactory) -> Sites:
    """The same as `two_hosts_template`, with Tokyo."""
    return settled_hosts(spark, tmp_path_factory, THREE)


@pytest.fixture
def two_hosts(two_hosts_template: Sites, tmp_path: Path) -> Iterator[Sites]:
    """A private copy of `two_hosts_template`."""
    with two_hosts_template.copy(tmp_path) as sites:
        yield sites
