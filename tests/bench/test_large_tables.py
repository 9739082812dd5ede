"""The cost of copying a large table with `replicate`, and of changing and verifying its rows. No timing is asserted.

pytest --bench -s tests/bench/test_large_tables.py [-k "with_a_key | without_a_key | random | spread"] [--bench-items 100000]

The table has the rows of `test_tables` with an increasing `day`, and a change feed. Both hosts run in one new process with the
default heap, which a small table has warmed up. That table then stays idle. CPU time counts the driver, the JVM and its Python
workers, and the bytes are those of `test_table_changes`. The baselines run with code generation, and twice on tables of their
own. The faster run counts.

PostgreSQL (Debian's `postgresql`) has its default settings. A new subscription copies the same rows, and then applies the
update from its change stream.
"""

import json
import os
import shutil
import sys
import time
from contextlib import ExitStack
from functools import partial
from operator import attrgetter, itemgetter
from pathlib import Path

import pytest

from pfspark.spark.runtime.tuning import BULK_ROWS, session_for_rows
from pfspark.spark.session import open_session
from pfspark.sync.table.change_sets.batches import ROWS_PER_TASK
from pfspark.sync.table.rows.encoding import BATCH_BYTES
from tests.bench.test_hosts import live_heap, python_peak
from tests.bench.test_queries import timed
from tests.bench.test_table_changes import ROWS_PER_FILE, jvm_counters
from tests.bench.test_tables import WARM_UP_ROWS, fingerprint, rows_query
from tests.support import postgres, unprivileged
from tests.support.cpu_time import cpu_seconds
from tests.support.job_history import completed_stages
from tests.support.processes import ROOT, python
from tests.support.schemas import schemas

DAYS, BASELINE_RUNS = 100, 2
KEYS = {"ordered": "id", "random": "token", "none": None}
"""The key column of each kind of table."""


def cost(spark, action):
    def counters():
        return time.perf_counter(), cpu_seconds(), *jvm_counters(spark)

    before = counters()
    action()
    return {name: new - old for name, new, old in zip(("seconds", "cpu", "megabytes", "jobs"), counters(), before, strict=True)}


def create(table, rows, key):
    properties = "delta.enableChangeDataFeed = true" + (f", pfspark.key = '{key}'" if key else "")
    values = rows_query(f"range(0, {rows}, 1, {max(1, rows // ROWS_PER_FILE)})")
    token = ", md5(string(id)) AS token" if key == "token" else ""
    days = f"SELECT *{token}, date_add(DATE'2026-01-01', int(id * {DAYS} DIV {rows})) AS day FROM ({values})"
    session_for_rows(table.spark, BULK_ROWS).sql(f"CREATE TABLE {table.name} USING delta TBLPROPERTIES ({properties}) AS {days}")


def workloads(eu, us, name, rows, key):
    """Yield the name and the cost of each workload and each baseline."""
    spark, table = session_for_rows(eu.sites.spark, BULK_ROWS), eu[name].name

    def baseline(statement):
        copies = (f"delta.`{eu.path.with_name(f'{name} {run}')}`" for run in range(BASELINE_RUNS))
        return min((cost(spark, partial(spark.sql, statement.replace("$t", each))) for each in copies), key=itemgetter("cpu"))

    def replicate():
        sent = eu.replicate(erase_within=None if key else False)
        assert sent.keys() == us.replicate().keys() == {name} and not (eu.problems or us.problems)

    def verify():
        assert us.replicate(verify=True, tables=name)[name].keys() == {"checksum"} and not us.problems

    def after(statement):
        spark.sql(statement)
        return cost(spark, replicate)

    create(eu[name], rows, key)
    yield "bare copy", baseline(f"CREATE TABLE $t USING delta AS SELECT * FROM {table}")
    yield "first copy", cost(spark, replicate)
    change = f"UPDATE {table} SET quantity = quantity + 1" if key else f"DELETE FROM {table}"
    yield "first changed row", after(f"{change} WHERE id = {rows // 2}")
    yield "changed row", after(f"{change} WHERE id = {rows // 3}")
    if key == "id":
        yield "1% updated", after(f"{change} WHERE id % 100 = 0")
        feed = spark.read.format("delta").option("readChangeFeed", True).option("startingVersion", eu[name].version)
        feed.load(str(eu[name].path)).where("_change_type = 'update_postimage'").createOrReplaceTempView("feed")
        actions = "WHEN MATCHED THEN UPDATE SET * WHEN NOT MATCHED THEN INSERT *"
        yield "bare merge", baseline(f"MERGE INTO $t AS t USING feed ON t.id = feed.id {actions}")
    elif key is None:
        yield "oldest tenth deleted", after(f"{change} WHERE day < date_add(DATE'2026-01-01', {DAYS // 10})")
    if key != "token":
        yield "verification", cost(spark, verify)
    assert fingerprint(spark, table) == fingerprint(spark, us[name].name)


def run_workloads():
    root, rows, key = Path(sys.argv[1]), int(sys.argv[2]), KEYS[sys.argv[3]]
    with schemas(open_session(lasting=True), root, "eu", "us") as (eu, us):
        dict(workloads(eu, us, "warm", min(rows, WARM_UP_ROWS), key))
        print(json.dumps(dict(workloads(eu, us, "large", rows, key))))


def run_first_copies():
    root, rows, key, spark = Path(sys.argv[1]), int(sys.argv[2]), KEYS[sys.argv[3]], open_session(lasting=True)
    with schemas(spark, root, "eu", "us") as (eu, us):
        results = []
        for count in rows // 10, rows:
            create(eu[name := f"t{count}"], count, key)
            with completed_stages(spark) as stages:
                seconds, counts = timed(lambda: (eu.replicate(), us.replicate()))
            assert counts == ({name: {"rows_sent": count}}, {name: {"rows_written": count}})
            single = [each for each in stages if each.tasks == 1]
            largest = {each: max(map(attrgetter(each), single)) for each in ("most_rows", "most_bytes", "task_seconds")}
            largest["undivided"] = [
                each for each in single if each.most_rows > ROWS_PER_TASK or each.most_bytes > 2 * BATCH_BYTES
            ]
            results.append({"rows": count, "seconds": seconds, "python": python_peak(), "heap": live_heap(spark), **largest})
        print(json.dumps(results))


def postgres_seconds(programs, rows, *, has_key):
    """Return the time in which a subscriber copies the table and, if that has a key, applies an update of 1% of its rows."""
    columns = "quantity int, updated timestamptz, name text, payload bytea, day date"
    table = f"CREATE TABLE products (id bigint {'PRIMARY KEY' if has_key else ''}, {columns})"
    values = (
        "id, id % 1000, to_timestamp(1767225600 + id), 'product of the category ' || lpad((id % 5000)::text, 6, '0'), "
        f"substring(sha512(id::text::bytea) FOR 50), date '2026-01-01' + (id * {DAYS} / {rows})::int"
    )
    with ExitStack() as stack:
        home = stack.enter_context(unprivileged.temporary_home())
        publisher = stack.enter_context(postgres.running_cluster(programs, home / "publisher", wal_level="logical"))
        subscriber = stack.enter_context(postgres.running_cluster(programs, home / "subscriber"))

        def catch_up(wait):
            publisher.sql("CHECKPOINT"), os.sync()
            seconds, _ = timed(lambda: (subscriber.sql("ALTER SUBSCRIPTION subscriber ENABLE"), wait()))
            totals = "SELECT count(*), sum(quantity) FROM products"
            assert subscriber.sql(totals) == publisher.sql(totals)
            subscriber.sql("ALTER SUBSCRIPTION subscriber DISABLE")
            return seconds

        def wait_for_copy():
            while int(subscriber.sql("SELECT count(*) FROM pg_subscription_rel WHERE srsubstate NOT IN ('s', 'r')")):
                time.sleep(0.2)

        subscriber.sql(table)
        publisher.sql(table, f"INSERT INTO products SELECT {values} FROM generate_series(0::bigint, {rows - 1}) id")
        publisher.sql("CREATE PUBLICATION mail FOR TABLE mail, products")
        postgres.subscribe(publisher, [subscriber], copy_data=True)
        seconds = {"first copy": catch_up(wait_for_copy)}
        if has_key:
            publisher.sql("UPDATE products SET quantity = quantity + 1 WHERE id % 100 = 0")
            publisher.insert([(last := "0" * 64, b"")])
            seconds["1% updated"] = catch_up(lambda: subscriber.wait_for(last))
        return seconds


def in_new_process(function, root, rows, kind):
    code = f"from tests.bench.test_large_tables import {function.__name__}; {function.__name__}()"
    done = python(code, str(root), str(rows), kind, cwd=ROOT, PFSPARK_MEMORY="")
    assert done.returncode == 0, done.stdout + done.stderr
    shutil.rmtree(root)
    return json.loads(done.stdout.splitlines()[-1])


@pytest.fixture
def rows(pytestconfig):
    return 10 * pytestconfig.getoption("--bench-items")


def measure(root, rows, kind):
    costs = in_new_process(run_workloads, root / "hosts", rows, kind)
    for name, each in costs.items():
        print(f"{name}: {each['seconds']:.1f} s, {each['cpu']:.1f} CPU s, {each['megabytes']:,.0f} MB, {each['jobs']} jobs")
    print(f"The first copy takes {costs['first copy']['cpu'] / costs['bare copy']['cpu']:.1f} times the CPU time of a bare one")
    if "verification" in costs:
        ratio = costs["verification"]["cpu"] / costs["first copy"]["cpu"]
        print(f"A verification after the changes takes {ratio:.2f} times the CPU time of the first copy")
        assert costs["verification"]["megabytes"] < costs["first copy"]["megabytes"]
    assert costs["first copy"]["megabytes"] <= 12 * costs["bare copy"]["megabytes"]
    return costs


def compare_with_postgres(costs, rows, *, has_key):
    if (programs := postgres.find_programs()) is None:
        pytest.skip("Install PostgreSQL for the last comparison.")
    for name, seconds in postgres_seconds(programs, rows, has_key=has_key).items():
        print(f"{name}: {costs[name]['seconds'] / seconds:.1f} times PostgreSQL's {seconds:.1f} s")


def test_table_with_a_key(tmp_path, rows):
    costs = measure(tmp_path, rows, "ordered")
    print(f"1% updated: {costs['1% updated']['cpu'] / costs['bare merge']['cpu']:.1f} times the CPU time of a bare MERGE")
    assert max(costs["first changed row"]["megabytes"], costs["changed row"]["megabytes"]) <= 250
    assert costs["changed row"]["jobs"] <= 90
    compare_with_postgres(costs, rows, has_key=True)


def test_table_without_a_key(tmp_path, rows):
    costs = measure(tmp_path, rows, "none")
    ratio = costs["oldest tenth deleted"]["cpu"] / costs["first copy"]["cpu"]
    print(f"Deleting the oldest tenth takes {ratio:.2f} times the CPU time of the first copy")
    assert max(costs["first changed row"]["megabytes"], costs["changed row"]["megabytes"]) <= 250
    assert costs["oldest tenth deleted"]["megabytes"] <= 2000
    compare_with_postgres(costs, rows, has_key=False)


def test_random_keys_pay_for_their_records_once(tmp_path, rows):
    costs = measure(tmp_path, rows, "random")
    assert 5 * costs["changed row"]["megabytes"] < costs["first changed row"]["megabytes"]


@pytest.mark.parametrize("kind", ["ordered", "none"])
def test_first_copy_is_spread_over_the_executors(tmp_path, rows, kind):
    """The table has three times the usual rows. The heap is that of the driver and the executor, which share a JVM.

    Spark gives up to 64 MB of a shuffle to one task, so this needs the default size.
    """
    small, large = in_new_process(run_first_copies, tmp_path / "hosts", 3 * rows, kind)
    for each in small, large:
        print(
            "{rows:,} rows: {seconds:.0f} s, Python {python:.0f} MB, live heap {heap:.0f} MB. A stage with one task has up to "
            "{most_rows:,} rows and {most_bytes:,} bytes, and takes up to {task_seconds:.1f} s.".format(**each)
        )
    assert large["undivided"] == []
    assert large["python"] <= 1.5 * small["python"] and large["heap"] <= 1.5 * small["heap"]
