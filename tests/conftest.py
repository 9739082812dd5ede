"""One Spark session for the whole run, and the options that select and size tests."""

from __future__ import annotations

import gc
import signal
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import TYPE_CHECKING

import pytest
from hypothesis import HealthCheck, settings

from pfspark.spark import session
from pfspark.spark.execution import prepared, scheduler
from pfspark.storage.delta import delta_rs
from tests.support.connect import server, service
from tests.support.cpu_time import CpuTimes
from tests.support.decoded_files import remember_decoded_files
from tests.support.hadoop_settings import trim_hadoop_configuration
from tests.support.inline_tasks import run_tasks_inline
from tests.support.job_history import stop_recording_queries
from tests.support.journal import Journal
from tests.support.lake_fixtures import (
    busy_lake_path,
    copy_busy_lake,
    copy_new_lake,
    copy_one_round_lake,
    gap_lake,
    gap_lake_path,
    idle_lake_path,
    idle_lake_template,
    lake,
    new_lake_path,
    one_round_lake_path,
    partitioned_lake_path,
    reference_lake,
    run,
    three_hosts_template,
    two_hosts,
    two_hosts_template,
)
from tests.support.plan_cache import enable_plan_cache
from tests.support.processes import HUGE_PAGES, TEST_HEAP
from tests.support.scheduling import FromBothEnds, position
from tests.support.scratch_files import scratch_files
from tests.support.selection import COLLECTED, RequiredGuards, is_selected
from tests.support.shared_run import scenario_records, scenario_rows, scenario_run, scoped_records, scoped_run
from tests.support.shortcuts import as_shipped
from tests.support.step_results import remember_results
from tests.support.timeline import Timeline

if TYPE_CHECKING:
    from pyspark.sql import SparkSession
    from xdist.remote import Producer

__all__ = [
    "as_shipped",
    "busy_lake_path",
    "copy_busy_lake",
    "copy_new_lake",
    "copy_one_round_lake",
    "gap_lake",
    "gap_lake_path",
    "idle_lake_path",
    "idle_lake_template",
    "lake",
    "new_lake_path",
    "one_round_lake_path",
    "partitioned_lake_path",
    "reference_lake",
    "run",
    "scenario_records",
    "scenario_rows",
    "scenario_run",
    "scoped_records",
    "scoped_run",
    "scratch_files",
    "server",
    "service",
    "three_hosts_template",
    "two_hosts",
    "two_hosts_template",
]  # fmt: skip
"""The shared fixtures, which are defined in `tests/support`."""

# The duration of an example depends on the machine's load, so there is no deadline.
settings.register_profile("reproducible", derandomize=True, deadline=None, suppress_health_check=[HealthCheck.too_slow])
settings.load_profile("reproducible")


def pytest_addoption(parser: pytest.Parser) -> None:
    group = parser.getgroup("pfspark", "pfspark test selection and size")
    group.addoption("--campaign-orgs", type=int, help="organizations per randomized test (default: 50, or 100 with --exhaustive)")
    group.addoption("--campaign-rounds", type=int, default=14, help="30-minute rounds per randomized test (default: 14)")
    group.addoption("--why-orgs", type=int, default=2, help="generated organizations in the `why` tests (default: 2)")
    group.addoption("--seed", type=int, default=1, help="seed of the first generated organization (default: 1)")
    group.addoption("--shrink", action="store_true", help="minimize the first failing case of a randomized test (slow)")
    group.addoption("--kills", type=int, default=1, help="number of times to kill a writer at random (default: 1)")
    group.addoption("--host-sequences", type=int, default=2, help="further random sequences of host failures (default: 2)")
    group.addoption("--writers", type=int, default=2, help="concurrent writer processes per lake (default: 2)")
    group.addoption("--integration", action="store_true", help="also run the CI set")
    group.addoption("--exhaustive", action="store_true", help="also run the CI set and the release set")
    group.addoption("--require-guards", action="store_true", help="fail a data_loss test that would be skipped")
    group.addoption("--timeline", action="store_true", help="print failures at once, and the time and rounds of each file")
    group.addoption("--only", type=Path, help="run only the selected tests whose node IDs are the lines of this file")
    group.addoption("--journal", type=Path, help="append the outcome and CPU time of each test to this file, as a line of JSON")
    group.addoption("--s3", action="store_true", help="also run the tests that start an S3 server on loopback")
    group.addoption("--older-spark", action="store_true", help="also run the tests that install Spark 4.0 to 4.2")
    group.addoption(
        "--without-native", action="store_true", help="access local tables only through Spark, as if deltalake were missing"
    )
    group.addoption("--outlook-samples", type=Path, help="directory of public .pst and .msg samples to convert")
    group.addoption("--notmuch-corpora", type=Path, help="the directory test/corpora of notmuch, to compare `search` with it")
    group.addoption("--bench-items", type=int, default=1_000_000, help="maximum items per benchmark batch (default: 1,000,000)")
    group.addoption("--bench-bytes", type=int, default=1000, help="bytes per benchmark item (default: 1,000)")
    group.addoption("--bench-bursts", type=int, default=3000, help="saves in the long run of a watching sync (default: 3,000)")
    group.addoption("--bench-folders", type=int, action="append", help="folders of the ten stores (default: 10,000 and 30,000)")
    group.addoption("--bench-baseline", type=Path, help="another checkout of pfspark to compare rounds with")
    group.addoption("--bench", action="store_true", help="also run the benchmarks in tests/bench (slow)")


def pytest_configure(config: pytest.Config) -> None:
    """Apply the options, and restore Ctrl-C, which xdist workers and their subprocesses would otherwise ignore."""
    if config.option.campaign_orgs is None:
        config.option.campaign_orgs = 100 if config.getoption("--exhaustive") else 50
    if sys.platform == "linux" and (config.getoption("--timeline") or config.getoption("--journal")):
        config.pluginmanager.register(CpuTimes())
    if config.getoption("--timeline"):
        config.pluginmanager.register(Timeline(config))
    if config.getoption("--journal") and not hasattr(config, "workerinput"):
        config.pluginmanager.register(Journal(config.getoption("--journal")))
    if config.getoption("--require-guards"):
        config.pluginmanager.register(RequiredGuards())
    if config.getoption("--without-native"):
        delta_rs.IS_INSTALLED = False  # subprocesses are not affected
    if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:
        signal.signal(signal.SIGINT, signal.default_int_handler)


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    return True if collection_path == Path(__file__).parent / "bench" and not config.getoption("--bench") else None


def pytest_itemcollected(item: pytest.Item) -> None:
    item.config.stash.setdefault(COLLECTED, []).append(item)


@pytest.hookimpl(trylast=True)  # after `-k` and `-m`, so the order depends only on the tests that run
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    """Deselect the test sets that were not requested, and order the remaining tests for xdist."""
    listed = {*file.read_text().splitlines()} if (file := config.getoption("--only")) else None
    runs = {item: is_selected(item) and (listed is None or item.nodeid in listed) for item in items}
    config.hook.pytest_deselected(items=[item for item in items if not runs[item]])
    items[:] = sorted(filter(runs.get, items), key=position)
    # The garbage collector would otherwise run after every 700 allocations, and keep visiting all modules and tests.
    gc.set_threshold(20_000)
    gc.freeze()


@pytest.hookimpl(optionalhook=True)
def pytest_xdist_make_scheduler(config: pytest.Config, log: Producer) -> FromBothEnds:
    return FromBothEnds(config, log)


@pytest.fixture(scope="session")
def spark(pytestconfig: pytest.Config, tmp_path_factory: pytest.TempPathFactory) -> Iterator[SparkSession]:
    """The session that ships for benchmarks, and one with shortcuts for other tests."""
    warehouse = tmp_path_factory.mktemp("warehouse")
    if pytestconfig.getoption("--bench"):
        started = _open_session(warehouse)
        yield started
        started.stop()
    else:
        yield from _session_for_tests(warehouse, is_release=pytestconfig.getoption("--exhaustive"))


def _open_session(warehouse: Path, memory: str | None = None) -> SparkSession:
    """Start a session with a warehouse that outlasts it, because pfspark refuses to store tables in its default one."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("PYSPARK_SUBMIT_ARGS", f"--conf spark.sql.warehouse.dir={warehouse.as_uri()} pyspark-shell")
        return session.open_session(lasting=True, memory=memory)


def _session_for_tests(warehouse: Path, *, is_release: bool) -> Iterator[SparkSession]:
    """Yield a session with room for more prepared plans, because the tests run more kinds of rounds than one lake does."""
    # The plans fill the old generation, and a heap or metaspace that starts small is collected in full whenever it grows.
    options = f"{session.JIT_OPTIONS} {HUGE_PAGES} -Xms{TEST_HEAP} -XX:NewRatio=4 -XX:MetaspaceSize=1g"
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(session, "JIT_OPTIONS", options)
        started = _open_session(warehouse, TEST_HEAP)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(prepared, "CAPACITY", 6 * prepared.CAPACITY)
        enable_plan_cache(started)  # so that no test counts the jobs of the self-check
        if not is_release:
            run_tasks_inline(patch, started)
            patch.setattr(scheduler, "MAX_CONCURRENT_STEPS", 2)  # the workers already occupy the cores, so threads only cost
            remember_results(patch, started)
            remember_decoded_files(patch)
        trim_hadoop_configuration(started)
        stop_recording_queries(started)
        yield started
        started.stop()
