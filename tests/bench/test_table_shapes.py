"""How the cost of a table grows with the size of its rows, its columns and its partitions. No timing is asserted.

pytest --bench -s tests/bench/test_table_shapes.py [-k "large_rows | columns | partitions"]

Each shape runs in a new process with the default heap: at a hundredth of its size to warm up, at a tenth, and in full. The
baseline is one `CREATE TABLE AS SELECT`. Memory is the peak of the JVM's old generation and of the Python driver so far.
"""

import json
import sys
from pathlib import Path

import pytest

from pfspark.spark.runtime.tuning import BULK_ROWS, session_for_rows
from pfspark.spark.session import open_session
from tests.bench.test_hosts import python_peak
from tests.bench.test_large_tables import cost
from tests.support.processes import ROOT, python
from tests.support.schemas import schemas

SIZES = {"large_rows": 1_200, "columns": 1_500, "partitions": 3_000}


def definition(shape, size):
    """Return the partitioning and the query of a table."""
    if shape == "large_rows":
        return "", f"SELECT id, 0 AS n, rpad(string(id), 1000000, 'x') AS text FROM range(0, {size}, 1, {size // 30 + 1})"
    if shape == "columns":
        values = (f"string(id % {each}) AS c{each}" if each % 2 else f"id * {each} AS c{each}" for each in range(2, size))
        return "", f"SELECT id, 0 AS n, {', '.join(values)} FROM range(2000)"
    return "PARTITIONED BY (part)", f"SELECT id, 0 AS n, id DIV 10 AS part FROM range({10 * size})"


def measured(spark, action):
    pools = spark._jvm.java.lang.management.ManagementFactory.getMemoryPoolMXBeans()
    [old] = (each for each in pools if "Old" in each.getName())
    spark._jvm.System.gc(), old.resetPeakUsage()
    return cost(spark, action) | {"heap": old.getPeakUsage().getUsed() >> 20, "python": python_peak()}


def workloads(eu, us, shape, size):
    spark, name = session_for_rows(eu.sites.spark, BULK_ROWS), f"t{size}"
    (partitioning, query), table = definition(shape, size), eu[name].name
    properties = "TBLPROPERTIES (pfspark.key = 'id', delta.enableChangeDataFeed = true)"
    spark.sql(f"CREATE TABLE {table} USING delta {partitioning} {properties} AS {query}")

    def replicate():
        assert eu.replicate().keys() == us.replicate().keys() == {name} and not (eu.problems or us.problems)

    bare = f"CREATE TABLE delta.`{eu.path.with_name(name)}` USING delta {partitioning} AS SELECT * FROM {table}"
    yield "bare copy", measured(eu.sites.spark, lambda: spark.sql(bare))
    yield "first copy", measured(eu.sites.spark, replicate)
    spark.sql(f"UPDATE {table} SET n = 1 WHERE id = 1")
    yield "changed row", measured(eu.sites.spark, replicate)
    assert len({spark.sql(f"SELECT count(*), sum(n) FROM {each[name].name}").first() for each in (eu, us)}) == 1


def run_shape():
    root, shape, size = Path(sys.argv[1]), sys.argv[2], SIZES[sys.argv[2]]
    with schemas(open_session(lasting=True), root, "eu", "us") as (eu, us):
        print(json.dumps([dict(workloads(eu, us, shape, size // each)) for each in (100, 10, 1)][1:]))


@pytest.mark.parametrize("shape", SIZES)
def test_ten_times_the_size(shape, tmp_path):
    done = python("from tests.bench.test_table_shapes import run_shape; run_shape()", str(tmp_path), shape, cwd=ROOT)
    assert done.returncode == 0, done.stderr[-3000:]
    tenth, full = json.loads(done.stdout.splitlines()[-1])
    for name, each in full.items():
        figures = (f"{key} {tenth[name][key]:.0f} to {each[key]:.0f}" for key in ("seconds", "cpu", "heap", "python"))
        print(f"{shape}, {name}: {', '.join(figures)}; CPU time grows {each['cpu'] / tenth[name]['cpu']:.1f} times")
