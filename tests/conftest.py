"""One Spark session for the whole run, and the options that select and size tests."""

from __future__ import annotations

import os
import signal
from collections import Counter
from collections.abc import Iterator, Mapping
from functools import cache, partial
from pathlib import Path
from typing import TYPE_CHECKING

import pytest
from hypothesis import HealthCheck, settings

from pfspark.spark import prepared, small
from pfspark.spark.session import open_session
from pfspark.storage import delta_rs
from tests.support.connect import server, service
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
from tests.support.selection import COLLECTED, is_selected
from tests.support.shared_run import scenario_records, scenario_rows, scenario_run, scoped_records, scoped_run
from tests.support.step_results import no_result_cache, remember_results
from tests.support.timeline import Timeline

if TYPE_CHECKING:
    from pyspark.sql import SparkSession
    from xdist.remote import Producer
    from xdist.scheduler import LoadScopeScheduling

__all__ = [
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
    "no_result_cache",
    "one_round_lake_path",
    "partitioned_lake_path",
    "reference_lake",
    "run",
    "scenario_records",
    "scenario_rows",
    "scenario_run",
    "scoped_records",
    "scoped_run",
    "server",
    "service",
    "three_hosts_template",
    "two_hosts",
    "two_hosts_template",
]  # fmt: skip
"""The shared fixtures, which are defined in `tests/support`."""

LONG = (
    "test_connect_features", "test_restore", "test_lost_lakes", "test_crash_recovery", "test_catalog", "test_submit",
    "test_random_organizations", "test_mixed_writers", "test_two_commands", "test_processes", "test_faults", "test_maintenance",
    "test_class_archive", "test_round_writer", "test_whatif", "test_lost_executors", "test_locations", "test_loading",
    "test_new_store", "test_repair", "test_mailbox_through_an_outage", "test_unnoticed_rollback", "test_rounds_run_on_spark",
    "test_demo", "test_sites", "test_random_failures", "test_sink",
)  # fmt: skip
"""Files with few but slow tests. They start early, in this order, so the first two go to different xdist workers."""
INDEPENDENT = ("test_notebooks", "test_formats")
"""Files whose slow tests share no module fixture. They run last and are distributed test by test, to balance the workers."""

# The duration of an example depends on the machine's load, so there is no deadline.
settings.register_profile("reproducible", derandomize=True, deadline=None, suppress_health_check=[HealthCheck.too_slow])
settings.load_profile("reproducible")


def pytest_addoption(parser: pytest.Parser) -> None:
    group = parser.getgroup("pfspark", "pfspark test selection and size")
    group.addoption("--campaign-orgs", type=int, default=100, help="organizations per randomized test (default: 100)")
    group.addoption("--campaign-rounds", type=int, default=14, help="30-minute rounds per randomized test (default: 14)")
    group.addoption("--why-orgs", type=int, default=2, help="generated organizations in the `why` tests (default: 2)")
    group.addoption("--seed", type=int, default=1, help="seed of the first generated organization (default: 1)")
    group.addoption("--shrink", action="store_true", help="minimize the first failing case of a randomized test (slow)")
    group.addoption("--kills", type=int, default=1, help="number of times to kill a writer at random (default: 1)")
    group.addoption("--host-sequences", type=int, default=2, help="optional random sequences of host failures (default: 2)")
    group.addoption("--writers", type=int, default=2, help="concurrent writer processes per lake (default: 2)")
    group.addoption("--integration", action="store_true", help="also run the integration set")
    group.addoption("--exhaustive", action="store_true", help="also run the integration set and the campaigns")
    group.addoption("--timeline", action="store_true", help="print failures at once, and the time and rounds of each file")
    group.addoption("--s3", action="store_true", help="also run the tests that start an S3 server on loopback")
    group.addoption("--older-spark", action="store_true", help="also run the tests that install Spark 4.0 and 4.1")
    group.addoption(
        "--without-native", action="store_true", help="access local tables only through Spark, as if deltalake were missing"
    )
    group.addoption("--outlook-samples", type=Path, help="directory of public .pst and .msg samples to convert")
    group.addoption("--notmuch-corpora", type=Path, help="the directory test/corpora of notmuch, to compare `search` with it")
    group.addoption("--bench-items", type=int, default=1_000_000, help="maximum items per benchmark batch (default: 1,000,000)")
    group.addoption("--bench-bytes", type=int, default=1000, help="bytes per benchmark item (default: 1,000)")
    group.addoption("--bench-baseline", type=Path, help="another checkout of pfspark to compare small rounds with")
    group.addoption("--bench", action="store_true", help="also run the benchmarks in tests/bench (slow)")


def pytest_configure(config: pytest.Config) -> None:
    """Apply the options, and restore Ctrl-C, which xdist workers and their subprocesses would otherwise ignore."""
    if config.getoption("--timeline"):
        config.pluginmanager.register(Timeline(config))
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
    config.hook.pytest_deselected(items=[item for item in items if not is_selected(item)])
    selected = [item for item in items if is_selected(item)]
    items[:] = sorted(selected, key=partial(_order, tests=Counter(item.path for item in selected)))


def _order(item: pytest.Item, tests: Mapping[Path, int]) -> tuple[object, ...]:
    """Return the sort key: files of the shared run, then `LONG`, then the others by test count, then `INDEPENDENT`."""
    shared = hasattr(getattr(item, "module", None), "shared_run_scenarios")
    name = item.path.stem
    return not shared, LONG.index(name) if name in LONG else len(LONG), name in INDEPENDENT, -tests[item.path], item.path


@pytest.hookimpl(optionalhook=True)
def pytest_xdist_make_scheduler(config: pytest.Config, log: Producer) -> LoadScopeScheduling:
    """Send all tests of the shared run to one worker, and distribute the others file by file."""
    from xdist.scheduler import LoadScopeScheduling

    config.option.loadscopereorder = False  # `_order` has sorted them

    @cache
    def scope(file: str) -> str:
        return scenario_run.__name__ if "def shared_run_scenarios(" in (config.rootpath / file).read_text() else file

    class ByFile(LoadScopeScheduling):
        def _split_scope(self, nodeid: str) -> str:
            file = nodeid.partition("::")[0]
            return nodeid if Path(file).stem in INDEPENDENT else scope(file)

    return ByFile(config, log)


@pytest.fixture(scope="session")
def spark() -> Iterator[SparkSession]:
    """A session with room for more prepared plans, because the tests run more kinds of rounds than one lake does."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(prepared, "CAPACITY", 6 * prepared.CAPACITY)
        session = open_session(lasting=True, memory=os.environ.get("PFSPARK_MEMORY") or "5g")
        small.enable_plan_cache(session)  # so that no test counts the jobs of the self-check
        remember_results(patch, session)
        yield session
        session.stop()
