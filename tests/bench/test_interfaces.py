"""The tasks of a table's administrator, through each interface, on a small and a large table. No timing is asserted.

pytest --bench -s tests/bench/test_interfaces.py [-k "api | command | connect | s3"] [--bench-items 1000000]

Two sites share a table of orders with a key of two columns, and a column that stays at its site. Each interface gets a new
process, which a table of 1,000 rows warms up. `command` starts a process for each call, `connect` keeps the lakes and tables in
the catalog of a Spark Connect server, and `s3` needs what the S3 set needs. CPU time includes the Connect server, but not the
S3 server. The baseline is a `CREATE TABLE AS SELECT` in the same process.
"""

import json
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest
from pyspark.sql import SparkSession

from pfspark import Lake
from pfspark.lake.syncs import Syncs
from pfspark.spark.runtime.tuning import session_for_rows
from pfspark.spark.session import JIT_OPTIONS, open_session
from tests.support import s3
from tests.support.connect import FOR_SMALL_LAKES, running_server
from tests.support.cpu_time import cpu_seconds
from tests.support.processes import SMALL, python
from tests.support.s3 import s3_jars, s3_server

__all__ = ["s3_jars", "s3_server"]

SITES, SMALL_ROWS = ("eu", "us"), 1_000
JVM_OPTIONS = f"{JIT_OPTIONS} -XX:ReservedCodeCacheSize=512m -XX:+UseParallelGC"
SERVER_SETTINGS = SMALL | FOR_SMALL_LAKES | {"spark.driver.memory": "4g", "spark.driver.extraJavaOptions": JVM_OPTIONS}
SHARED = ["region", "number", "amount", "placed", "note"]
ORDERS = """
    SELECT concat('region ', id % 7) AS region, id AS number, CAST(id % 9973 / 7 AS DECIMAL(12, 2)) AS amount,
           timestamp_seconds(1767225600 + id) AS placed, sha2(string(id), 256) AS note, concat(id, '@example.org') AS email
    FROM range(0, {rows}, 1, 4)
"""


class ApiSite:
    """A site whose lake stays open."""

    def __init__(self, lake: Lake, schema: str, table: str) -> None:
        self.lake, self.schema, self.table = lake, schema, table

    def replicate(self, *, verify: bool = False) -> dict:
        return self.lake.replicate(self.schema, folder="/sales", verify=verify)["orders"]

    def tables(self) -> list[dict]:
        return Syncs(self.lake).tables()

    def conflicts(self) -> int:
        return len(self.lake.table_conflicts("orders").collect())

    def keep_winners(self) -> None:
        self.lake.settle_conflicts("orders", "winner")

    def approve(self) -> None:
        syncs = Syncs(self.lake)
        syncs.approve(next(iter(syncs.held()))["list"])

    def wait(self) -> list[dict]:
        return self.lake.wait_for_tables(at_most="0m")

    def maintain(self) -> None:
        self.lake.maintain()


class CommandSite:
    """A site that starts a process for each call."""

    def __init__(self, lake: str, schema: str, table: str) -> None:
        self.lake, self.schema, self.table = lake, schema, table

    def _run(self, *arguments: str, codes: tuple[int, ...] = (0,)) -> list[str]:
        done = python("from pfspark.__main__ import main; main()", *arguments, "--lake", self.lake)
        assert done.returncode in codes, done.stderr
        assert done.stdout or not done.returncode, done.stderr  # a crash also exits with 1, but prints no record
        return done.stdout.splitlines()

    def _records(self, *arguments: str, codes: tuple[int, ...] = (0,)) -> list[dict]:
        return [*map(json.loads, self._run(*arguments, "--json", codes=codes))]

    def replicate(self, *, verify: bool = False) -> dict:
        results = self._records("replicate", self.schema, *["--verify"] * verify, codes=(0, 1))  # 1 if deletions are held
        return results[0] if results else {"rows_written": 0, "conflicts": 0}  # an unchanged table is not printed

    def tables(self) -> list[dict]:
        return self._records("tables")

    def conflicts(self) -> int:
        return len(self._records("tables", "conflicts", "orders"))

    def keep_winners(self) -> None:
        self._run("tables", "conflicts", "orders", "--keep", "winner")

    def approve(self) -> None:
        self._run("syncs", "approve", self._records("syncs", "held")[0]["list"])

    def wait(self) -> list[dict]:
        return self._records("tables", "wait", "--at-most", "0m")

    def maintain(self) -> None:
        self._run("maintain")


def tasks(spark, eu, us, rows: int) -> Iterator[tuple[str, Callable[[], object], object]]:
    """Make the users' changes, and yield each task that follows with its name and its expected result."""

    def carry(count: str) -> int:
        eu.replicate()
        return us.replicate()[count]

    def copy_bare() -> None:
        statement = f"CREATE TABLE {eu.table.replace('sales', 'bare')} USING delta AS SELECT * FROM {eu.table}"
        session_for_rows(spark, rows).sql(statement)

    feed = "TBLPROPERTIES (delta.enableChangeDataFeed = true)"
    spark.sql(f"CREATE TABLE {eu.table} USING delta {feed} AS {ORDERS.format(rows=rows)}")
    yield "bare copy", copy_bare, None
    yield "first copy", lambda: carry("rows_written"), rows
    spark.sql(f"UPDATE {eu.table} SET amount = 0.5 WHERE number = 500")
    yield "one row", lambda: carry("rows_written"), 1
    yield "idle call", lambda: us.replicate()["rows_written"], 0
    for amount, site in enumerate((us, eu), start=1):
        spark.sql(f"UPDATE {site.table} SET amount = -{amount} WHERE number % 100 = 0")
    yield "conflicts in 1%", lambda: (us.replicate(), carry("conflicts"))[1], rows // 100
    yield "list tables", lambda: [each["rows"] for each in us.tables()], [rows]
    yield "list conflicts", us.conflicts, rows // 100
    yield "settle conflicts", lambda: (eu.keep_winners(), carry("conflicts"))[1], 0
    spark.sql(f"DELETE FROM {eu.table} WHERE number < {rows * 6 // 10}")
    yield "hold 60% deleted", lambda: bool(eu.replicate()["problem"]), True
    yield "approve them", lambda: (eu.approve(), carry("rows_removed"))[1], rows * 6 // 10
    yield "wait", lambda: [each["arrived"] for each in eu.wait()], [True]
    yield "verify", lambda: us.replicate(verify=True)["problem"], None
    yield "maintain", us.maintain, None
    here, there = (spark.table(each.table).select(*SHARED) for each in (eu, us))
    assert spark.table(us.table).columns == SHARED and there.count() == rows * 4 // 10 and here.exceptAll(there).isEmpty()


@contextmanager
def sites(spark, interface: str, name: str) -> Iterator[list]:
    """Yield two new sites, in places whose names include `name`."""
    in_catalog = interface == "connect"
    root = "spark_catalog." if in_catalog else "s3a://data/" if interface == "s3" else f"{Path.cwd()}/"

    def place(site: str, part: str) -> str:
        return root + ("_" if in_catalog else "/").join((name, site, part))

    organization = {
        "profile": "modern",
        "hosts": {site: {"lake": place(site, "lake")} for site in SITES},
        "schemas": {"sales": {"tables": {"orders": {"key": ["region", "number"], "columns": SHARED}}}},
    }
    with ExitStack() as stack:
        found = []
        for site in SITES:
            lake, schema = stack.enter_context(Lake.create(place(site, "lake"), spark)), place(site, "sales")
            lake.apply(organization, site=site)
            for part in ("sales", "bare") if in_catalog else ():
                spark.sql(f"CREATE SCHEMA {place(site, part)}")
            table = f"{schema}.orders" if in_catalog else f"delta.`{schema}/orders`"
            if interface == "command":
                lake.close()
                found.append(CommandSite(place(site, "lake"), schema, table))
            else:
                found.append(ApiSite(lake, schema, table))
        yield found


@contextmanager
def session_of(interface: str) -> Iterator[SparkSession]:
    if interface == "connect":
        with running_server(Path.cwd(), SERVER_SETTINGS) as url:
            spark = SparkSession.builder.remote(url).getOrCreate()
            try:
                yield spark
            finally:
                spark.stop()  # at exit, the client would keep trying to reach the server
        return
    spark = open_session(lasting=True)
    if interface == "s3":
        assert spark.conf.get("spark.hadoop.fs.s3a.endpoint").startswith("http://127.0.0.1:")  # otherwise the connector uses AWS
    yield spark


def main() -> None:
    interface, large, report = sys.argv[1], int(sys.argv[2]), Path(sys.argv[3])
    with session_of(interface) as spark, report.open("w", buffering=1) as lines:
        for rows in sorted({SMALL_ROWS, large}):
            with sites(spark, interface, f"rows{rows}") as (eu, us):
                for name, task, expected in tasks(spark, eu, us, rows):
                    started, cpu = time.perf_counter(), cpu_seconds()
                    result = task()
                    seconds, cpu = time.perf_counter() - started, cpu_seconds() - cpu
                    assert result == expected, (name, result)
                    print(f"{interface}, {rows:,} rows, {name}: {seconds:.1f} s, {cpu:.1f} CPU s", file=lines)


@pytest.mark.parametrize("interface", ["api", "command", "connect", "s3"])
def test_tasks(interface, request, tmp_path, pytestconfig):
    environment, report = {"PFSPARK_MEMORY": ""}, tmp_path / "report"
    if interface == "s3":
        (server := request.getfixturevalue("s3_server")).create_bucket("data")
        settings = s3.spark_settings(server.endpoint) | s3.FEWER_REQUESTS
        environment |= s3.session_environment(settings, request.getfixturevalue("s3_jars"), tmp_path)
    arguments = interface, str(pytestconfig.getoption("--bench-items")), str(report)
    done = python("from tests.bench.test_interfaces import main; main()", *arguments, cwd=tmp_path, **environment)
    assert done.returncode == 0, done.stdout + done.stderr[-5000:]
    print(f"\n{report.read_text()}")
