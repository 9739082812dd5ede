"""`replicate` between two hosts, with many tables, a large log and TPC-H. No timing is asserted.

pytest --bench -s tests/bench/test_schemas.py [-k "small_tables | append | rolling | tpch | memory"] [--bench-items 100000]

Each case runs in a new process with the default heap, in which a small schema has been replicated. Times include the calls at
both hosts. TPC-H needs `pip install tpchgen-cli` (version 4), and its scale is a millionth of `--bench-items`. PostgreSQL
(Debian's `postgresql`) has default settings, and its subscriber copies the tables of a publication.

On two Xeon cores of 2 GHz, allow 15 minutes for each case, and an hour for `-k memory`. An append to the log takes about 90 jobs
at each host, where the baseline is one write. An unchanged table takes one job, for its `DESCRIBE HISTORY`.
"""

import json
import os
import shutil
import statistics
import subprocess
import sys
import time
from contextlib import ExitStack
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

from pfspark.maintenance import compaction
from pfspark.spark.runtime.tuning import BULK_ROWS, session_for_rows
from pfspark.spark.session import open_session
from tests.bench import resources
from tests.bench.test_hosts import python_peak
from tests.bench.test_queries import timed
from tests.bench.test_table_changes import jvm_counters
from tests.bench.test_tables import fingerprint, rows_query, size_of
from tests.support import postgres, unprivileged
from tests.support.processes import ROOT, python
from tests.support.schemas import schemas

FEED = "TBLPROPERTIES (delta.enableChangeDataFeed = true)"
KEPT_DAYS, COMPARED_DAY, LAST_DAY = 10, 30, 60
TPCH_KEYS = {
    "customer": ["c_custkey"], "lineitem": [], "nation": ["n_nationkey"], "orders": ["o_orderkey"], "part": ["p_partkey"],
    "partsupp": ["ps_partkey", "ps_suppkey"], "region": ["r_regionkey"], "supplier": ["s_suppkey"],
}  # fmt: skip


def carry(eu, us, **options):
    """Return the seconds of a call at each host, and the number of rows that have arrived."""
    seconds, (_, written) = timed(lambda: (eu.replicate(**options), us.replicate()))
    assert not (eu.problems or us.problems), (eu.problems, us.problems)
    return seconds, sum(each.get("rows_written", 0) for each in written.values())


def add_small_tables(schema, names):
    """Create a table of 1,000 rows, and copy its files to the other names."""
    first, *others = names
    schema[first].create(rows_query("range(0, 1000, 1, 1)"), {"delta.enableChangeDataFeed": "true", "pfspark.key": "id"})
    for name in others:
        shutil.copytree(schema[first].path, schema[name].path)


def small_tables(spark, eu, us, root, _size):
    names = [f"table_{number}" for number in range(100)]
    add_small_tables(eu, names[:20])
    shutil.copytree(eu.path, root / "bare")
    carry(eu, us)
    ratios = []
    for _ in range(3):
        for name in names[:20]:
            eu[name].sql("UPDATE $t SET quantity = quantity + 1 WHERE id = 500")
        baseline, _ = timed(lambda: [merge_feed(spark, eu[name], root / "bare" / name) for name in names[:20]])
        seconds, rows = carry(eu, us)
        assert rows == 20
        ratios.append((seconds / baseline, seconds, baseline))
    add_small_tables(eu, names[20:])
    carry(eu, us), carry(eu, us)
    jobs = jvm_counters(spark)[1]
    idle_s, _ = carry(eu, us)
    return {"changed": sorted(ratios)[1], "idle_s": idle_s, "idle_jobs": jvm_counters(spark)[1] - jobs}


def merge_feed(spark, source, target):
    feed = spark.read.format("delta").option("readChangeFeed", True).option("startingVersion", source.version)
    feed.load(str(source.path)).where("_change_type = 'update_postimage'").createOrReplaceTempView("feed")
    actions = "WHEN MATCHED THEN UPDATE SET * WHEN NOT MATCHED THEN INSERT *"
    spark.sql(f"MERGE INTO delta.`{target}` AS t USING feed ON t.id = feed.id {actions}").collect()


def log(spark, eu, us, root, size):
    """The same appends go to a short log, and again after it has grown to a hundred times their size. It has no change feed."""
    bulk, table, batch = session_for_rows(spark, BULK_ROWS), eu["log"], size // 10
    bulk.sql(f"CREATE TABLE {table.name} USING delta AS {rows_query(f'range({2 * batch})')}")
    carry(eu, us)
    short = appends(spark, eu, us, root, range(2 * batch, 5 * batch, batch))
    bulk.sql(f"INSERT INTO {table.name} {rows_query(f'range({5 * batch}, {100 * batch})')}")
    carry(eu, us)
    long = appends(spark, eu, us, root, range(100 * batch, 103 * batch, batch))
    assert fingerprint(bulk, table.name) == fingerprint(bulk, us["log"].name)
    return {"short": short, "long": long, "appended_rows": batch, "table_mb": size_of(table.path) / 1e6}


def appends(spark, eu, us, root, starts):
    """Return the median seconds, baseline and megabytes read. The baseline appends the same rows to another table."""
    bulk, costs = session_for_rows(spark, BULK_ROWS), []
    for first in starts:
        new = str(root / f"new {first}")
        bulk.sql(rows_query(f"range({first}, {first + starts.step})")).write.format("delta").save(new)
        appender = bulk.read.format("delta").load(new).write.format("delta").mode("append")
        appender.save(str(eu["log"].path))
        baseline, _ = timed(lambda appender=appender: appender.save(str(root / "bare")))
        before = jvm_counters(spark)[0]
        seconds, written = carry(eu, us)
        assert written == starts.step
        costs.append((seconds, baseline, jvm_counters(spark)[0] - before))
    return [*map(statistics.median, zip(*costs, strict=True))]


def rolling_log(spark, eu, us, _root, size):
    """Each day appends a fiftieth of `size` rows to a log without a key. From day 11 on, it also deletes the oldest day."""
    table, rows, costs, others_mb = eu["log"], size // 50, {}, live_megabytes(spark, eu.lake)
    for day in range(1, LAST_DAY + 1):
        new = f"SELECT *, {day} AS day FROM ({rows_query(f'range({day * rows}, {(day + 1) * rows}, 1, 1)')})"
        if day == 1:
            table.create(new)
        else:
            table.sql(f"INSERT INTO $t {new}", f"DELETE FROM $t WHERE day <= {day - KEPT_DAYS}")
        before = jvm_counters(spark)[0]
        seconds, written = carry(eu, us)
        assert written == rows
        costs[day] = {"seconds": seconds, "read_mb": jvm_counters(spark)[0] - before}
        if day in (KEPT_DAYS + 1, COMPARED_DAY, LAST_DAY):
            costs[day]["lake_mb"] = maintained_megabytes(spark, eu, us) - others_mb
    assert fingerprint(spark, table.name) == fingerprint(spark, us["log"].name)
    return {"days": costs}


def maintained_megabytes(spark, eu, us):
    """Return the `live_megabytes` of the sender once maintenance has deleted the bodies whose retention has ended."""
    carry(eu, us), eu.replicate()  # the sender learns that its peer has pulled everything
    eu.lake._context.allow_ahead = True
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(compaction, "BODY_GRACE", timedelta(0))  # it is measured by the system clock
        eu.lake.maintain(datetime.now(UTC) + timedelta(days=31))
    return live_megabytes(spark, eu.lake)


def live_megabytes(spark, lake):
    """Return the size of the files that the latest versions of a lake's batches and records have."""
    details = (
        spark.sql(f"DESCRIBE DETAIL delta.`{lake._context.where}/{name}`").first() for name in ("content", "table_records")
    )
    return sum(each["sizeInBytes"] for each in details) / 1e6


def tpch(spark, eu, us, root, _size):
    bulk = session_for_rows(spark, BULK_ROWS)
    for name in TPCH_KEYS:
        bulk.sql(f"CREATE TABLE {eu[name].name} USING delta {FEED} AS SELECT * FROM parquet.`{root.parent}/{name}.parquet`")
    copies = [f"CREATE TABLE delta.`{root}/bare/{name}` USING delta AS SELECT * FROM {eu[name].name}" for name in TPCH_KEYS]
    baseline, _ = timed(lambda: [*map(bulk.sql, copies)])
    seconds, rows = carry(eu, us, keys={name: key or False for name, key in TPCH_KEYS.items()})
    assert all(fingerprint(bulk, eu[name].name) == fingerprint(bulk, us[name].name) for name in TPCH_KEYS)
    columns = {name: bulk.table(eu[name].name).dtypes for name in TPCH_KEYS}
    return {"seconds": seconds, "baseline": baseline, "rows": rows, "columns": columns}


def memory(spark, eu, _us, _root, size):
    """One host sends a tenth of the tables, and then all. Each sample follows an idle call."""
    names, samples = [f"table_{number}" for number in range(size // 1000)], []
    for new in names[: len(names) // 10], names[len(names) // 10 :]:
        add_small_tables(eu, new)
        assert len(eu.replicate()) == len(new)
        seconds, changed = timed(eu.replicate)
        assert not (changed or eu.problems)
        samples.append(resources.sample(spark)._asdict() | {"idle_s": seconds})
    return {"tables": len(names), "samples": samples}


def main():
    case, root, size = globals()[sys.argv[1]], Path(sys.argv[2]), int(sys.argv[3])
    with schemas(spark := open_session(lasting=True), root, "eu", "us") as (eu, us):
        eu["warm"].create(rows_query("range(200000)")), add_small_tables(eu, ["small"])
        carry(eu, us)
        print(json.dumps(case(spark, eu, us, root, size) | {"peak_mb": python_peak()}))


@pytest.fixture
def measure(tmp_path, pytestconfig):
    def measure(case):
        arguments = case.__name__, str(tmp_path / "hosts"), str(pytestconfig.getoption("--bench-items"))
        done = python("from tests.bench.test_schemas import main; main()", *arguments, cwd=ROOT, PFSPARK_MEMORY="")
        assert done.returncode == 0, done.stdout + done.stderr
        shutil.rmtree(tmp_path / "hosts")
        result = json.loads(done.stdout.splitlines()[-1])
        print(f"\nPython peaks at {result['peak_mb']:.0f} MB.")
        return result

    return measure


def test_small_tables(measure):
    result = measure(small_tables)
    print("One row in each of 20 tables: {:.1f} times the baseline, {:.1f} s and {:.1f} s".format(*result["changed"]))
    print(f"Idle calls over 102 tables at both hosts: {result['idle_s']:.1f} s, {result['idle_jobs']} jobs")


def test_append_to_a_log_reads_only_the_new_rows(measure):
    """An append of 100,000 rows reads about 200 MB, most of it scratch data of those rows. The limit allows 3 KB for each."""
    result = measure(log)
    for length in "short", "long":
        seconds, baseline, megabytes = result[length]
        print(
            f"An append to the {length} log: {megabytes:.0f} MB read, {seconds:.1f} s, {seconds / baseline:.1f} times the "
            "baseline"
        )
    assert max(result["short"][2], result["long"][2]) < 50 + 0.003 * result["appended_rows"]
    assert result["long"][2] - result["short"][2] < max(10, result["table_mb"] / 50)


def test_rolling_log_reads_no_more_than_in_proportion_to_its_history(measure):
    """A deleted row keeps a deletion mark and a record, so the cost of a day may grow, but not faster than their number."""
    result = measure(rolling_log)
    for day, cost in result["days"].items():
        print("Day {}: {seconds:.1f} s, {read_mb:.0f} MB read".format(day, **cost))
    first, later, last = (result["days"][str(day)] for day in (KEPT_DAYS + 1, COMPARED_DAY, LAST_DAY))
    sizes = ", ".join(f"{each['lake_mb']:.1f} MB" for each in (first, later, last))
    print(f"The maintained lake on days 11, 30 and 60: {sizes}, or {last['lake_mb'] / first['lake_mb']:.2f} times the first")
    usual_mb = statistics.median(result["days"][str(day)]["read_mb"] for day in range(COMPARED_DAY - 2, COMPARED_DAY + 3))
    assert usual_mb / first["read_mb"] <= COMPARED_DAY / (KEPT_DAYS + 1)


def test_memory_is_bounded_with_many_tables(measure):
    result = measure(memory)
    for tables, sample in zip((result["tables"] // 10, result["tables"]), result["samples"], strict=True):
        print(
            f"{tables} tables: heap {sample['heap']:.0f} MiB, Python {sample['resident']:.0f} MiB, idle call "
            f"{sample['idle_s']:.0f} s"
        )
    few, many = result["samples"]
    assert many["resident"] < 2 * few["resident"] and many["heap"] < 3 * few["heap"]


def test_first_copy_of_tpch(measure, tmp_path, pytestconfig):
    generator = shutil.which("tpchgen-cli", path=Path(sys.executable).parent) or pytest.skip("Install tpchgen-cli.")
    scale = str(pytestconfig.getoption("--bench-items") / 1e6)
    for form in "parquet", "csv":
        subprocess.run([generator, form, "-s", scale, "--output-dir", tmp_path], check=True, capture_output=True)
    result = measure(tpch)
    seconds, baseline = result["seconds"], result["baseline"]
    print(f"{result['rows']:,} rows: {seconds:.0f} s, {seconds / baseline:.1f} times the baseline's {baseline:.1f} s")
    programs = postgres.find_programs() or pytest.skip("Install PostgreSQL for the last comparison.")
    peer = postgres_seconds(programs, tmp_path, result["columns"], result["rows"])
    print(f"That is {seconds / peer:.2f} times PostgreSQL's {peer:.0f} s")


def postgres_seconds(programs, directory, columns, rows):
    definitions = []
    for name, key in TPCH_KEYS.items():
        parts = [f"{column} {kind.replace('string', 'text')}" for column, kind in columns[name]]
        definitions.append(
            f"CREATE TABLE {name} ({', '.join(parts + [f'PRIMARY KEY ({each})' for each in [', '.join(key)] if key])})"
        )
    with ExitStack() as stack:
        home = stack.enter_context(unprivileged.temporary_home())
        publisher = stack.enter_context(postgres.running_cluster(programs, home / "publisher", wal_level="logical"))
        subscriber = stack.enter_context(postgres.running_cluster(programs, home / "subscriber"))
        subscriber.sql(*definitions), publisher.sql(*definitions, "CREATE PUBLICATION mail FOR ALL TABLES")
        for name in TPCH_KEYS:
            publisher.sql(f"COPY {name} FROM STDIN (FORMAT csv, HEADER)", stdin=(directory / f"{name}.csv").read_bytes())
        postgres.subscribe(publisher, [subscriber], copy_data=True)
        publisher.sql("CHECKPOINT"), os.sync()
        began = time.perf_counter()
        subscriber.sql("ALTER SUBSCRIPTION subscriber ENABLE")
        while subscriber.sql("SELECT count(*) FROM pg_subscription_rel WHERE srsubstate NOT IN ('s', 'r')").strip() != "0":
            time.sleep(0.2)
        seconds = time.perf_counter() - began
        assert sum(int(subscriber.sql(f"SELECT count(*) FROM {name}")) for name in TPCH_KEYS) == rows
        return seconds
