"""Large bodies fit into the default heap: row groups stay small, few tasks hold bodies at once, and a long run keeps none."""

from __future__ import annotations

import hashlib
import json
import random
import shutil
import subprocess
import sys
from datetime import timedelta
from pathlib import Path
from statistics import median

import pyarrow.parquet as pq
import pytest

from pfspark.content.body_transfer import HASHES, copy_bodies
from pfspark.spark.data import limits
from pfspark.spark.data.conversion import arrow_schema_of, rows_of
from pfspark.spark.data.relation import Relation
from pfspark.spark.execution.evaluator import Evaluator
from pfspark.spark.runtime import tuning
from pfspark.spark.session import open_session
from pfspark.storage.delta import delta_rs
from pfspark.storage.tables import Tables
from tests.support.hosts import START, TWO, Sites, declaration
from tests.support.lakes import failed_checks
from tests.support.processes import environment

pytest.importorskip("deltalake")

MB = 1 << 20
SOAK_ROUNDS, SOAK_BODY_BYTES = 200, 30 * MB
BURSTS = {10: 11, 90: 11}
"""The number of bodies in the cycles that have more than one."""


def random_bodies(count, size):
    bodies = [random.Random(seed).randbytes(size) for seed in range(count)]
    return [{"hash": hashlib.sha256(body).hexdigest(), "body": body, "size": size, "at": START} for body in bodies]


def content_table(spark, lake_dir):
    """Return a lake that has only a `content` table, without the Parquet settings, as older releases created it."""
    schema = arrow_schema_of("content")
    delta_rs.create(lake_dir / "content", schema, dict.fromkeys(schema.names, ""), "", {})
    return Tables(spark, lake_dir)


def row_group_sizes(tables):
    files = map(pq.read_metadata, delta_rs.paths(tables.location.path / "content"))
    return [file.row_group(index).num_rows for file in files for index in range(file.num_row_groups)]


@pytest.mark.exhaustive
@pytest.mark.data_loss
def test_large_bodies_never_share_a_row_group(spark, tmp_path, monkeypatch):
    *intact, damaged = random_bodies(5, 5 * MB)
    monkeypatch.setattr(limits, "MAX_BYTES", 8 * MB)
    source, target = Tables.create(spark, tmp_path / "source"), Tables.create(spark, tmp_path / "target")
    source.writer.append("content", rows_of("content", [*intact, damaged | {"body": damaged["body"][::-1]}]))
    assert row_group_sizes(source) == [1] * 5

    evaluator, version = Evaluator(spark), target.log.version("content")
    failed = copy_bodies(evaluator, source.snapshot(), target.snapshot(), Relation.of([*intact, damaged], HASHES))
    assert evaluator.collect(failed)["hash"].to_pylist() == [damaged["hash"]]
    assert (row_group_sizes(target), target.log.version("content")) == ([1] * 4, version + 1)

    older = content_table(spark, tmp_path / "older")
    for row in intact:
        older.writer.append("content", rows_of("content", [row]))
    monkeypatch.setattr(delta_rs, "LARGE_FILE_SIZE", 8 * MB)  # otherwise these files would not be merged
    older.compactor.optimize_and_vacuum("content")
    assert (row_group_sizes(older), delta_rs.file_count(older.location.path / "content")) == ([1] * 4, 1)


@pytest.mark.integration
def test_tasks_are_limited_only_if_the_bodies_would_not_fit(spark, tmp_path):
    if tuning.max_tasks(spark, 1 << 40) is None:
        pytest.skip("the session has only one thread")
    tables = content_table(spark, tmp_path)
    small, large = random_bodies(2, 100)
    tables.writer.append("content", rows_of("content", [small]))
    tables.writer.append("content", rows_of("content", [large | {"size": 1 << 30}]))
    plans = [tables.reader.read_raw("content", version)._jdf.queryExecution().logical().toString() for version in (1, 2)]
    assert ["Repartition 1, false" in plan for plan in plans] == [False, True]

    def settings():
        return [spark.conf.get(name, None) for name in tuning.TASK_SETTINGS]

    before = settings()
    with tuning.limiting_tasks(spark, 1):
        assert settings() == ["1"] * len(before)
    assert settings() == before


def replicate(sites, posted, count):
    """Post large bodies at Redmond, add their hashes to `posted`, and run both hosts. Return the number of rounds."""
    for _ in range(count):
        body = random.Random(len(posted)).randbytes(SOAK_BODY_BYTES)
        sites["redmond"].post("PFS1", "/Sales", body, name=str(len(posted)), at=sites.now)
        posted.append(hashlib.sha256(body).hexdigest())
    return sites.step("redmond") + sites["paris"].run(until=sites.now + timedelta(minutes=1))


def live_heap_mb(spark):
    runtime = spark._jvm.Runtime.getRuntime()
    spark._jvm.System.gc()
    return (runtime.totalMemory() - runtime.freeMemory()) // MB


def hashes_at_paris(sites):
    """Return the hashes of the visible items, and those of the stored bodies."""
    paris = sites["paris"]
    return {
        "items": sorted(row["hash"] for row in paris.items("PFS2", "/Sales").select("hash").collect()),
        "stored": sorted(paris._context.tables.driver.arrow("content", columns=["hash"])["hash"].to_pylist()),
    }


@pytest.mark.exhaustive
@pytest.mark.data_loss
def test_heap_keeps_no_replicated_body(spark, two_hosts):
    """The first cycle prepares the plans. Keeping the bodies of the other two would add twice the allowed growth."""
    posted, heap = [], []
    for _ in range(3):
        replicate(two_hosts, posted, 1)
        heap.append(live_heap_mb(spark))
    expected = sorted([*posted, hashlib.sha256(b"old").hexdigest()])
    assert hashes_at_paris(two_hosts) == {"items": expected, "stored": expected}
    assert heap[-1] - heap[0] < SOAK_BODY_BYTES / MB, heap


def soak(root):
    """Replicate large bodies in a new session, audit and maintain the copies, and print the measurements as JSON."""
    spark = open_session(lasting=True)
    runtime, heap, posted, rounds = spark._jvm.Runtime.getRuntime(), [], [], 0
    with Sites.create(spark, declaration(Path(root), TWO, {"/Sales": ["PFS1", "PFS2"]})) as sites:
        sites.settle()
        while rounds < SOAK_ROUNDS:
            for _ in range(BURSTS.get(len(heap), 1)):
                body = random.Random(len(posted)).randbytes(SOAK_BODY_BYTES)
                sites["redmond"].post("PFS1", "/Sales", body, name=str(len(posted)), at=sites.now)
                posted.append(hashlib.sha256(body).hexdigest())
            rounds += sites.step("redmond")
            rounds += sites["paris"].run(until=sites.now + timedelta(minutes=1))
            spark._jvm.System.gc()
            heap.append((runtime.totalMemory() - runtime.freeMemory()) // MB)
            print(f"{rounds} rounds, {len(posted)} bodies, {heap[-1]} MB", flush=True)
        sites.settle()
        paris = sites["paris"]
        paris.maintain(sites.now)
        result = {
            "max_heap": spark.conf.get("spark.driver.memory"),
            "heap": heap,
            "posted": sorted(posted),
            "items": sorted(row["hash"] for row in paris.items("PFS2", "/Sales").select("hash").collect()),
            "stored": sorted(paris._context.tables.driver.arrow("content", columns=["hash"])["hash"].to_pylist()),
            "violations": sorted(failed_checks(paris)),  # the audit checks every body against its hash
        }
    print(json.dumps(result))


@pytest.mark.exhaustive
def test_heap_stays_flat_in_a_long_run_with_large_bodies(tmp_path):
    """This needs 11 GB of disk space. Its progress is in `soak.log` in the temporary directory."""
    script = "import runpy, sys; runpy.run_path(sys.argv[1])['soak'](sys.argv[2])"
    command, log = [sys.executable, "-c", script, __file__, tmp_path / "lakes"], tmp_path / "soak.log"
    try:
        with log.open("w") as output:
            done = subprocess.run(command, env=environment(PFSPARK_MEMORY=""), stdout=output, stderr=subprocess.PIPE, text=True)
    finally:
        shutil.rmtree(tmp_path / "lakes", ignore_errors=True)
    assert done.returncode == 0, log.read_text() + done.stderr
    result = json.loads(log.read_text().splitlines()[-1])
    heap = result["heap"]
    print(f"{len(result['posted'])} bodies; heap in MB after each cycle: {heap}")
    assert result["max_heap"] == "2g"
    assert result["items"] == result["stored"] == result["posted"]
    assert not result["violations"]
    # Spark's records of past jobs and the prepared plans fill up during the first cycles.
    quarter = len(heap) // 4
    assert median(heap[-quarter:]) - median(heap[quarter : 2 * quarter]) < SOAK_BODY_BYTES / MB
