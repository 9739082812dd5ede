"""Small rounds on a catalog lake, along the code paths of dedicated and serverless compute (`tests/support/compute.py`).

    pytest --bench -s tests/bench/test_databricks.py [--bench-baseline=CHECKOUT] [-k dedicated]

Each checkout gets a new JVM. The numbers of calls are asserted, and the times are reported.

The second pair of rounds is timed, without the optimizing compiler, with two shuffle partitions and with the manual's settings
for small lakes. Steps take half of that time on the dedicated path, and 62% on the serverless one, where code generation cannot
be turned off and takes half of each step. The rest goes into looking up versions, committing the ledger row, appends and digests.
"""

from contextlib import nullcontext
from pathlib import Path

import pytest

from tests.bench.test_sessions import quick_start_settings, run_with
from tests.support import compute
from tests.support.connect import FOR_SMALL_LAKES, running_server
from tests.support.processes import QUICK_JVM, ROOT, SMALL

SETTINGS = SMALL | FOR_SMALL_LAKES | {"spark.driver.memory": "3g", "spark.driver.extraJavaOptions": QUICK_JVM}
CYCLES = 2
"""The first cycle also carries the status replies of the new replicas. The second is measured."""
MAX_CALLS = {"dedicated": 25_000, "serverless": 48}
"""Py4J calls or Spark Connect queries of one sending and one receiving round."""
MAX_IDLE_QUERIES = 5
"""The check for Delta, the list of catalogs, two reads of the ledger, and the table versions."""
MAX_JOB_QUERIES = 45
"""A command that opens the lake, finds one post and sends it."""


def measure(checkout, kind, directory):
    settings = quick_start_settings() | SETTINGS
    with running_server(directory, SETTINGS) if kind == "serverless" else nullcontext(settings) as session:
        command = compute.command(
            kind, session, Path(__file__).with_name("small_rounds.py"), "spark_catalog.bench", "{}", str(CYCLES)
        )
        last = {name: values[-1] for name, values in run_with(checkout, command, directory).items() if name != "due"}
    return last | {"both": last["send"] + last["receive"], "both calls": last["send calls"] + last["receive calls"]}


@pytest.mark.parametrize("kind", MAX_CALLS)
def test_small_rounds(kind, tmp_path_factory, pytestconfig):
    measures = measure(ROOT, kind, tmp_path_factory.mktemp(kind))
    print(f"\n{kind}:", ", ".join(f"{name} {value:,.1f}" for name, value in measures.items()))
    if checkout := pytestconfig.getoption("--bench-baseline"):
        for name, before in measure(checkout, kind, tmp_path_factory.mktemp("baseline")).items():
            print(f"{name}: baseline {before:,.1f}; ratio {measures[name] / before:.2f}")
    assert 0 < measures["both calls"] <= MAX_CALLS[kind]
    assert kind != "serverless" or measures["idle job calls"] <= MAX_IDLE_QUERIES
    assert kind != "serverless" or 0 < measures["job calls"] <= MAX_JOB_QUERIES
