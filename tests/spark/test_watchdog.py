"""Cancellation of background work that makes no progress."""

from __future__ import annotations

import subprocess
import sys
import time
from concurrent.futures import CancelledError

import pytest

from pfspark.spark.threads import inheriting_thread_pool
from pfspark.spark.watchdog import Watched, report_progress
from tests.support.processes import ROOT, python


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


@pytest.mark.exhaustive
def test_cancellation_and_read_errors_through_connect(service, tmp_path):
    script = """
import pathlib, sys
import pytest
from pfspark.spark.session import open_session
from pfspark.storage.failures import as_damage_error
from tests.spark.test_watchdog import check_cancellation
spark = open_session()
check_cancellation(spark, 8)
spark.range(0, 1000, 1, 1).write.parquet(sys.argv[1])
[file] = pathlib.Path(sys.argv[1]).glob("*.parquet")
file.write_bytes(b"PAR1" + bytes(100) + file.read_bytes()[104:])
with pytest.raises(Exception, match="NO_HINT") as raised:
    spark.read.schema("id bigint").parquet(sys.argv[1]).toArrow()
print(as_damage_error(raised.value).table)
"""
    done = python(script, str(tmp_path / "content"), cwd=ROOT, SPARK_REMOTE=service)
    assert (done.returncode, done.stdout.split()) == (0, ["content"]), done.stderr


def test_interrupt_cancels_the_work(spark, monkeypatch):
    def interrupt(*args):
        raise KeyboardInterrupt

    def work():
        while True:
            report_progress()
            time.sleep(0.01)

    watched = Watched(spark, work)
    monkeypatch.setattr("pfspark.spark.watchdog.wait", interrupt)
    with pytest.raises(KeyboardInterrupt):
        watched.wait(60)
    assert isinstance(watched.future.exception(60), CancelledError)


def test_process_exits_while_a_pool_of_background_work_is_blocked():
    script = """
from concurrent.futures import ThreadPoolExecutor
from threading import Event
from pfspark.spark.watchdog import in_background
in_background(lambda: ThreadPoolExecutor(1).submit(Event().wait)).result()
"""
    assert subprocess.run([sys.executable, "-c", script], cwd=ROOT, timeout=60).returncode == 0
