"""Small rounds in pfspark's own session, in a supplied one and through Spark Connect, warm and cold.

    pytest --bench -s tests/bench/test_sessions.py [--bench-baseline=CHECKOUT] [-k NAME]

Each contender runs in a new process. The cold measures need a baseline. In `test_twenty_changes`, that checkout runs its own copy
of `SCRIPT`, which matches its imports.

The supplied session has the settings of Delta's quick start. A new JVM spends about half of its CPU time on compiling, and most
of the rest on loading classes and planning.
"""

import json
import os
import subprocess
import sys
from functools import cache
from pathlib import Path
from statistics import median
from time import perf_counter

import pytest

from pfspark.spark.runtime.installation import delta_jars, find_java
from tests.support.processes import DELTA, ROOT, SPARK_HOME, environment, python, spark_submit

CYCLES, WARM_CYCLES = 6, 3
"""The last cycles count as warm. The first ones prepare plans and compile the JVM's code."""

SCRIPT = """
import json, sys
from pyspark.sql import SparkSession
from pfspark.spark.session import open_session
from tests.bench.test_bench import RoundDriver, scenario

settings = json.loads(sys.argv[1])
spark = SparkSession.builder.config(map=settings).getOrCreate() if settings else open_session()
jobs = spark.sparkContext._jsc.sc().dagScheduler().numTotalJobs
for repeat in range(5):
    driver = RoundDriver(spark, scenario(10, 20))
    for kind, table in (("send", "changes"), ("receive", "receipts")):
        before = jobs()
        seconds, rows = driver.round(edits=kind == "send")
        assert rows[table].num_rows >= 20
        if repeat >= 2:
            print(json.dumps({"kind": kind, "seconds": seconds, "jobs": jobs() - before}))
"""


def measure(checkout, settings):
    """Return the median seconds and jobs of three warm rounds of each kind."""
    done = python("from tests.bench.test_sessions import SCRIPT; exec(SCRIPT)", json.dumps(settings), cwd=checkout)
    assert done.returncode == 0, done.stderr[-3000:]
    runs = [json.loads(line) for line in done.stdout.splitlines()]
    return {
        kind: [median(run[key] for run in runs if run["kind"] == kind) for key in ("seconds", "jobs")]
        for kind in ("send", "receive")
    }


def test_twenty_changes(pytestconfig):
    supplied = DELTA | {
        "spark.driver.extraClassPath": os.pathsep.join(map(str, delta_jars(find_java().path))),
        "spark.driver.host": "127.0.0.1",
        "spark.ui.enabled": "false",
    }
    checkout = pytestconfig.getoption("--bench-baseline")
    results = {}
    for name, settings in (("own", {}), ("supplied", supplied)):
        results[name] = measure(ROOT, settings)
        peer, baseline = ("baseline", measure(checkout, settings)) if checkout else ("own session", results["own"])
        for kind, (seconds, jobs) in results[name].items():
            peer_seconds, peer_jobs = baseline[kind]
            print(f"\n{name} session, {kind}: {seconds:.2f} s, {jobs} jobs; {peer}: {peer_seconds:.2f} s, {peer_jobs} jobs")
            print(f"ratio: time {seconds / peer_seconds:.2f}, jobs {jobs / peer_jobs:.2f}")


def quick_start_settings():
    """Return the settings of Delta's quick start, in UTC. Everything else, including the Spark UI, has Spark's defaults."""
    return DELTA | {"spark.jars": ",".join(map(str, delta_jars(find_java().path)))}


def run_with(checkout, command, directory, **variables):
    """Run a command that imports pfspark from a checkout, and return its last line as JSON."""
    env = environment(PYTHONPATH=str(checkout), PYSPARK_PYTHON=sys.executable, SPARK_LOCAL_IP="127.0.0.1", **variables)
    done = subprocess.run(command, cwd=directory, env=env, capture_output=True, text=True)
    assert done.returncode == 0, done.stderr[-3000:]
    return json.loads(done.stdout.splitlines()[-1])


@pytest.fixture(scope="module")
def on_lake(tmp_path_factory):
    """A function that runs `small_rounds.py` once for each contender, and returns its measures and its lake."""

    @cache
    def run(checkout, session, cycles, remote=None):
        directory = tmp_path_factory.mktemp(session)
        where = "spark_catalog.bench" if remote else str(directory / "lake")
        settings = quick_start_settings() if session == "supplied" else {}
        command = [sys.executable, Path(__file__).with_name("small_rounds.py"), where, json.dumps(settings), str(cycles)]
        return run_with(checkout, command, directory, **({"SPARK_REMOTE": remote} if remote else {})) | {"lake": where}

    return run


@pytest.fixture
def baseline(pytestconfig):
    return pytestconfig.getoption("--bench-baseline") or pytest.skip("needs --bench-baseline")


def report(name, seconds, peer, peer_seconds):
    print(f"\n{name}: {seconds:.1f} s; {peer}: {peer_seconds:.1f} s; ratio {seconds / peer_seconds:.2f}")


@pytest.mark.parametrize("session", ["supplied", "connect"])
def test_warm_rounds(on_lake, request, session):
    own = on_lake(ROOT, "own", CYCLES)
    other = on_lake(ROOT, session, CYCLES, request.getfixturevalue("server") if session == "connect" else None)
    seconds, own_seconds = ({kind: median(run[kind][-WARM_CYCLES:]) for kind in ("send", "receive")} for run in (other, own))
    for kind in seconds:
        report(f"{session}, {kind}", seconds[kind], "own session", own_seconds[kind])
    report(f"{session}, both rounds", sum(seconds.values()), "own session", sum(own_seconds.values()))


@pytest.mark.parametrize("session", ["own", "supplied"])
def test_first_item(on_lake, baseline, session):
    [seconds], [before] = (on_lake(checkout, session, 0)["first item"] for checkout in (ROOT, baseline))
    report(f"{session} session, from starting Spark to the first replicated item", seconds, "baseline", before)


def test_cold_submit(on_lake, baseline, tmp_path):
    """A scheduled round in a new JVM with Spark's defaults, which sends one post of each store."""
    seconds = []
    for checkout in (ROOT, baseline):
        prepared = on_lake(checkout, "own", 0)
        arguments = "round", "--lake", prepared["lake"], "--now", prepared["due"], "--json"
        command = spark_submit(str(checkout / "conf/schedules/submit.py"), *arguments, settings=DELTA)
        started = perf_counter()
        result = run_with(checkout, command, tmp_path, SPARK_HOME=str(SPARK_HOME))
        seconds.append(perf_counter() - started)
        assert result["counts"]["changes"] >= 3
    report("cold spark-submit round", seconds[0], "baseline", seconds[1])
