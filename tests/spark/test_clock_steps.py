"""A session outlasts a step of the system clock, such as the one after a suspension."""

import pytest

from tests.support.fake_time import MEND_SLEEP, needs_faketime, under_clock
from tests.support.processes import python

QUICK_EXPIRY = ("network.timeoutInterval=1s", "executor.heartbeatInterval=3s", "executor.heartbeat.maxFailures=3")
"""The settings with which Spark gives up on its executor within seconds, instead of ten minutes."""
SCRIPT = """
import pathlib, time
from pfspark.spark.session import open_session

spark = open_session()
for day in range(1, 7):
    pathlib.Path("clock").write_text(f"+{day}d")
    time.sleep(5)
print(spark.range(3).count())
"""


@pytest.mark.exhaustive
@needs_faketime
def test_session_runs_jobs_after_the_clock_has_jumped_ahead(tmp_path):
    (clock := tmp_path / "clock").write_text("+0d")
    arguments = " ".join([*(f"--conf spark.{each}" for each in QUICK_EXPIRY), "pyspark-shell"])
    done = python(MEND_SLEEP + SCRIPT, cwd=tmp_path, PYSPARK_SUBMIT_ARGS=arguments, **under_clock(clock))
    assert done.stdout.split() == ["3"], done.stderr[-3000:]
