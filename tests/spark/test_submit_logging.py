"""The launcher for spark-submit hides Spark's INFO lines, unless the user has made a choice."""

from __future__ import annotations

import subprocess
from pathlib import Path

import pytest
from pyspark import SparkContext

from pfspark.spark.runtime.submit_logging import GATEWAY_VARIABLE, log_only_warnings
from tests.support.processes import ROOT, environment, spark_submit

JOB = f"""
import runpy, sys
sys.path.insert(0, {str(ROOT)!r})
sys.argv[1:] = ["--version"]
runpy.run_path({str(ROOT / "conf/schedules/submit.py")!r})
from pyspark import SparkConf
log = SparkConf()._jconf.log()
log.info("a detail")
log.warn("a warning")
"""
LOG4J = """
rootLogger.level = info
rootLogger.appenderRef.console.ref = console
appender.console.type = Console
appender.console.name = console
"""


@pytest.mark.exhaustive
@pytest.mark.parametrize("choice", ["none", "level", "configuration"])
def test_launcher_logs_only_warnings_by_default(tmp_path: Path, choice: str) -> None:
    (job := tmp_path / "job.py").write_text(JOB)
    if choice == "configuration":
        (tmp_path / "log4j2.properties").write_text(LOG4J)
    settings = {"spark.log.level": "INFO"} if choice == "level" else {}
    command, variables = spark_submit(str(job), settings=settings), environment(SPARK_CONF_DIR=str(tmp_path))
    output = subprocess.check_output(command, env=variables, stderr=subprocess.STDOUT, text=True)
    assert ("a detail" in output, "a warning" in output) == (choice != "none", True), output


def test_started_session_keeps_its_level(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv(GATEWAY_VARIABLE, "")
    monkeypatch.setattr(SparkContext, "_active_spark_context", object())
    monkeypatch.setattr(SparkContext, "_ensure_initialized", lambda: pytest.fail("The JVM must be left alone."))
    log_only_warnings()
