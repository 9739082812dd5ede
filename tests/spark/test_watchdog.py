"""Cancellation of background work that makes no progress."""

from __future__ import annotations

import subprocess
import sys
import time
from concurrent.futures import CancelledError

import pytest

from pfspark.spark.jobs.threads import inheriting_thread_pool
from pfspark.spark.jobs.watchdog import Watched, report_progress
from pfspark.storage.tables import Tables
from tests.support.connect import call_as_client
from tests.support.processes import ROOT

pytestmark = pytest.mark.integration


def sleeping(spark, tasks, milliseconds):
    return spark.range(0, tasks, 1, tasks).selectExpr(f"reflect('java.lang.Thread', 'sleep', id * 0 + {milliseconds})")


def check_cancellation(spark, timeout_s):
    def in_pool(frame):
        with inheriting_thread_pool(spark, 1) as pool:
            return pool.submit(frame.collect).result()

    stalled, slow = sleeping(spark, 1, 600_000), sleeping(spark, 3 * timeout_s, 1000)
    sleeping(spark, 1, 0).collect()  # the first query of a session takes seconds to plan
    watched = Watched(spark, lambda: in_pool(stalled))
    assert not watched.wait(timeout_s)
    assert "CANCEL" in str(watched.future.exception(60))
    watched = Watched(spark, lambda: in_pool(slow))
    assert watched.wait(timeout_s) and watched.future.result()


@pytest.mark.exhaustive
def test_stalled_job_is_cancelled_and_a_slow_one_is_not(spark):
    check_cancellation(spark, 5)


def cancel_a_query_of_a_lake(spark, schema):
    queries = []

    def query(snapshot):
        queries.append(snapshot.defers_reads)
        return sleeping(spark, 1, 600_000).collect()

    snapshot = Tables.create(spark, schema).snapshot()
    sleeping(spark, 1, 0).collect()
    watched = Watched(spark, lambda: snapshot.optimistically(query))
    assert not watched.wait(10)
    assert isinstance(watched.future.exception(60), CancelledError) and queries == [True]


@pytest.mark.exhaustive
def test_cancelled_query_through_spark_connect_is_not_repeated(service):
    call_as_client(service, cancel_a_query_of_a_lake, "spark_catalog.cancelled_lake")


def test_interrupt_cancels_the_work(spark, monkeypatch):
    def interrupt(*args):
        raise KeyboardInterrupt

    def work():
        while True:
            report_progress()
            time.sleep(0.01)

    watched = Watched(spark, work)
    monkeypatch.setattr("pfspark.spark.jobs.watchdog.wait", interrupt)
    with pytest.raises(KeyboardInterrupt):
        watched.wait(60)
    assert isinstance(watched.future.exception(60), CancelledError)


def test_process_exits_while_a_pool_of_background_work_is_blocked():
    script = """
from concurrent.futures import ThreadPoolExecutor
from threading import Event
from pfspark.spark.jobs.watchdog import in_background
in_background(lambda: ThreadPoolExecutor(1).submit(Event().wait)).result()
"""
    assert subprocess.run([sys.executable, "-c", script], cwd=ROOT, timeout=60).returncode == 0
