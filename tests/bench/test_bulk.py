"""Bulk posts at one store and their replication to two others, timed from the first edit to the last receipt.

pytest --bench -s tests/bench/test_bulk.py [-k million] [--bench-items 10000000] [--bench-bytes 1500000]

All items go into one folder. The baseline is a bare Spark job that numbers the same edits and appends them to two tables.
Neither copies bodies, because all stores of a lake share the `content` table.

pytest --bench -s tests/bench/test_bulk.py -k task_time [--bench-items 250000] [--bench-baseline=CHECKOUT]

This profiles the round that numbers and sends a million mails at a host, and their pull by another, from Spark's task metrics.
Each checkout runs `bulk_rounds.py` in a new process with a supplied `local[2]` session. The bare copy checks the hashes.

The largest costs of the source's round are appending `changes` and `receipts`, numbering and packing. A step can take twice as
long until the JVM has compiled its code, so single steps vary widely between runs.
"""

from __future__ import annotations

import json
import os
import sys
import time
from contextlib import ExitStack
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest
from pyspark.sql import SparkSession

from pfspark.lake import Lake
from pfspark.lake.configuration.organizations import folder_records
from pfspark.model.constants import HIERARCHY
from pfspark.spark.runtime import tuning
from pfspark.spark.runtime.installation import delta_jars, find_java
from tests.bench.test_sessions import run_with
from tests.support.lakes import in_scope
from tests.support.processes import DELTA, ROOT

START = datetime(2026, 1, 5, tzinfo=UTC)
STORES = ("PFS1", "PFS2", "PFS3")
MAILS = 1_000_000
MAX_DOMINATED = 0.08
"""The highest share of a round's task time in stages that one task dominates. It limits the speed-up on a cluster."""


@pytest.mark.parametrize("items", [100_000, 300_000, 1_000_000, 10_000_000], ids=["100k", "300k", "million", "10 million"])
def test_items_posted_at_once(spark: SparkSession, tmp_path: Path, items: int, pytestconfig: pytest.Config) -> None:
    """Time the rounds until all three stores hold the items."""
    if items > pytestconfig.getoption("--bench-items"):
        pytest.skip(f"{items:,} items are more than --bench-items")
    with ExitStack() as stack:
        lake = stack.enter_context(Lake.create(tmp_path / "lake", spark=spark))
        post(spark, tmp_path / "lake", empty_folder(lake), items, pytestconfig.getoption("--bench-bytes"))
        began = time.perf_counter()
        for nth in range(2, 6):
            lake.round(now=START + timedelta(hours=nth))
            report(f"round {nth - 1}", time.perf_counter() - began)
            if item_counts(lake) == dict.fromkeys(STORES, items):
                break
        seconds = time.perf_counter() - began
        assert item_counts(lake) == dict.fromkeys(STORES, items)
        report(f"{items:,} items held at three stores", seconds, 3 * items)
        report_memory(spark)
    baseline = number_and_append(spark, tmp_path)
    print(f"{seconds / baseline:.1f} times the {baseline:.1f} s of a bare Spark job")


def test_task_time_of_source_and_pull(tmp_path: Path, pytestconfig: pytest.Config) -> None:
    """With all `MAILS`, also check the share of the source's task time that single tasks dominate."""
    mails, checkout = min(MAILS, pytestconfig.getoption("--bench-items")), pytestconfig.getoption("--bench-baseline")
    seconds = task_times(ROOT, tmp_path, mails)
    before = task_times(checkout, tmp_path, mails) if checkout else {}
    for name in ("source", "pull"):
        peers = {"a bare copy": seconds["bare copy"]} | ({"the baseline": before[name]} if before else {})
        for peer, peer_seconds in peers.items():
            print(f"{mails:,} mails, {name}: {seconds[name]:.1f} task seconds, {seconds[name] / peer_seconds:.2f} times {peer}")
    dominated = seconds["dominated"] / seconds["source"]
    print(f"{dominated:.1%} of the source's task time is in stages that one task dominates")
    assert mails < MAILS or dominated <= MAX_DOMINATED


def task_times(checkout: Path, directory: Path, mails: int) -> dict[str, float]:
    """Print the profiles of a checkout, and return its totals."""
    settings = DELTA | {
        "spark.master": "local[2]",
        "spark.sql.shuffle.partitions": "8",
        "spark.driver.extraClassPath": os.pathsep.join(map(str, delta_jars(find_java().path))),
        "spark.driver.host": "127.0.0.1",
        "spark.driver.memory": "2g",
        "spark.ui.enabled": "false",
        "spark.ui.showConsoleProgress": "false",
    }
    command = [sys.executable, Path(__file__).with_name("bulk_rounds.py"), directory, json.dumps(settings), str(mails)]
    measured = run_with(checkout, command, directory)
    print(f"\n{checkout}", *measured.pop("profiles"), sep="\n\n")
    return measured


def report(label: str, seconds: float, rows: int = 0) -> None:
    """Print a duration, and the throughput if `rows` is given."""
    print(f"\n{label}: {seconds:.1f} s" + (f", {rows / seconds:,.0f} row-replicas/s" if rows else ""))


def report_memory(spark: SparkSession) -> None:
    """Print the peak and the current anonymous memory of Python and of the JVM."""
    gateway = spark.sparkContext._gateway
    assert gateway is not None
    for name, process in {"Python": os.getpid(), "JVM": gateway.proc.pid}.items():
        status = dict(line.split(":", 1) for line in Path(f"/proc/{process}/status").read_text().splitlines())
        peak, anonymous = (int(status[key].split()[0]) // 1024 for key in ("VmHWM", "RssAnon"))
        print(f"{name}: peak {peak:,} MB; current anonymous memory {anonymous:,} MB")


def empty_folder(lake: Lake) -> str:
    """Create an empty folder with a replica at each store, and return its ID."""
    lake.organization(profile="modern", start=START)
    for name in STORES:
        lake.store(name, site="Redmond")
    lake.folder_create(STORES[0], "/Sales", replicas=list(STORES), at=START)
    for minutes in range(0, 60, 15):
        lake.round(now=START + timedelta(minutes=minutes))
    (folder_id,) = {str(record["id"]) for record in in_scope(lake, folder_records, "/Sales")}
    return folder_id


def post(spark: SparkSession, lake: Path, folder: str, items: int, size: int) -> None:
    """Submit posts that share one body."""
    rows = spark.range(0, items, 1, int(tuning.CORES)).selectExpr("concat('item ', id) as name", f"repeat('x', {size}) as body")
    with Lake.open(lake, spark) as opened:
        opened.submit(rows, STORES[0], folder, at=START + timedelta(hours=1))


def item_counts(lake: Lake) -> dict[str, int]:
    """Return the number of items that each store holds, according to its applied ranges."""
    counts = dict.fromkeys(STORES, 0)
    for row in lake.ranges().where(f"entry = 'applied' and folder != '{HIERARCHY}'").toLocalIterator():
        counts[row["store"]] += row["cn_max"] - row["cn_min"] + 1
    return counts


def number_and_append(spark: SparkSession, directory: Path) -> float:
    """Return the seconds that Spark takes to number the lake's edits and append a change and a receipt for each."""
    began = time.perf_counter()
    edits = tuning.session_for_rows(spark, tuning.BULK_ROWS).read.format("delta").load(str(directory / "lake" / "edits"))
    changes = edits.selectExpr("*", "row_number() over (partition by org, store, folder order by at, place) as cn")
    receipts = edits.select("org", "store", "edit_id", "action", "folder", "place", "at")
    for name, rows in (("changes", changes), ("receipts", receipts)):
        rows.write.format("delta").mode("append").save(str(directory / name))
    return time.perf_counter() - began
