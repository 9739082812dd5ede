"""The driver program of tests/deployment/test_submit.py. Each step writes its result to `STEP.json` in the working directory."""

import gc
import io
import json
import os
import runpy
import signal
import sys
import threading
import time
import traceback
import weakref
from contextlib import redirect_stdout
from pathlib import Path
from unittest import mock

from pyspark.sql import SparkSession

from pfspark import cli
from pfspark.lake import Lake
from pfspark.mail import discovery, executors
from pfspark.spark.execution import small
from pfspark.spark.session import open_session
from tests.support import cluster
from tests.support.hadoop_settings import trim_hadoop_configuration
from tests.support.plan_cache import enable_plan_cache
from tests.support.processes import ROOT

MBOX = ROOT / "conf" / "demo.mbox"
SCENARIO = """
name = "A post reaches the other store"
profile = "exchange_2007"
start = 2026-01-05T00:00:00Z
end = "15m"
stores = { PFS1 = { site = "Redmond" }, PFS2 = { site = "Redmond" } }
folders = { "/Sales" = { replicas = ["PFS1", "PFS2"] } }
steps = [{ at = "0m", post = { store = "PFS1", folder = "/Sales" } }]
"""


def _records(*args):
    with redirect_stdout(io.StringIO()) as stdout:
        assert cli.run([*args, "--json"]) == 0
    return [*map(json.loads, stdout.getvalue().splitlines())]


def run_with_killed_executor():
    def kill_executor():
        while not any(Path("lake").glob("_scratch/*/_SUCCESS")):
            time.sleep(0.1)
        os.kill(cluster.executor_pids(open_session())[0], signal.SIGKILL)

    threading.Thread(target=kill_executor, daemon=True).start()
    with mock.patch.dict(os.environ, cluster.SMALL_CACHE):
        return _records("run", "--until", cluster.BACKFILL_ROUNDS[0], "--lake", "lake")


def play():
    Path("story.toml").write_text(SCENARIO)
    return _records("play", "story.toml", "--lake", "played")


def parse_on_executors():
    [mails] = executors.read_batches(open_session(), discovery.discover([MBOX]).sources)
    return mails.where("sha256 is not null").count()


def restart_context():
    spark = open_session()
    was_reused = small._CHILDREN[spark].reuse.cache is not None
    plans = weakref.ref(small._CHILDREN[spark].reuse.cache)
    spark.stop()
    settings = {"spark.master": "local[1]", "spark.eventLog.enabled": "false", "spark.archives": ""}
    restarted = SparkSession.builder.config(map=settings).getOrCreate()
    enable_plan_cache(restarted)
    gc.collect()
    is_reused = small._CHILDREN[restarted].reuse.cache is not None
    return {"reused before": was_reused, "reused after": is_reused, "released": plans() is None}


def failing_command():
    """Run the launcher of the manual, which exits."""
    with Lake.create("empty") as lake:
        lake.organization(profile="modern")
    sys.argv[1:] = ["round", "--json", "--lake", "empty", "--results", "results.json"]
    sys.stdout = open(os.devnull)  # noqa: SIM115  # read-only, so printing the round raises an OSError
    runpy.run_path(str(ROOT / "conf" / "schedules" / "submit.py"))


def main():
    """Run the steps. `play` runs only if it is named on the command line."""
    trim_hadoop_configuration(open_session())
    for step in (run_with_killed_executor, *[play] * ("play" in sys.argv), parse_on_executors, restart_context):
        try:
            Path(f"{step.__name__}.json").write_text(json.dumps(step()))
        except Exception:  # only the tests of this step need to fail
            traceback.print_exc()
    failing_command()
