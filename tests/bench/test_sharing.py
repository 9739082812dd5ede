"""TPC-H at three hosts whose file declares what goes where. No timing is asserted.

pytest --bench -s tests/bench/test_sharing.py [--bench-items 100000]

This needs `pip install tpchgen-cli`. The tables have about `--bench-items` rows together. Times include the calls at all hosts.
"""

import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from pfspark.spark.runtime.tuning import BULK_ROWS, session_for_rows
from tests.bench.test_queries import timed
from tests.bench.test_schemas import FEED, TPCH_KEYS
from tests.bench.test_tables import fingerprint
from tests.support.schemas import schemas

ROWS_AT_SCALE_ONE = 8_660_000
SHARED = ["c_custkey", "c_nationkey", "c_mktsegment"]
EVERYWHERE = ["eu", "us", "ap"]


@pytest.fixture
def generated(tmp_path, pytestconfig):
    generator = shutil.which("tpchgen-cli", path=Path(sys.executable).parent) or pytest.skip("Install tpchgen-cli.")
    scale = pytestconfig.getoption("--bench-items") / ROWS_AT_SCALE_ONE
    subprocess.run([generator, "parquet", "-s", f"{scale:.3f}", "--output-dir", tmp_path], check=True, capture_output=True)
    return tmp_path


def turn(*sites):
    """Make a call at each site, and return the seconds."""
    seconds, _ = timed(lambda: [each.replicate() for each in sites])
    return seconds


def test_sites_writers_and_columns_of_tpch(spark, generated):
    bulk, tables = session_for_rows(spark, BULK_ROWS), {name: {"key": key or False} for name, key in TPCH_KEYS.items()}
    tables["customer"]["columns"], tables["part"]["sites"] = SHARED, EVERYWHERE
    with schemas(spark, generated / "hosts", *EVERYWHERE) as sites:
        eu, us, ap = sites

        def declare(**settings):
            for each in sites:
                each.declare(**settings)

        def equal(name, other):
            return fingerprint(bulk, eu[name].name) == fingerprint(bulk, other[name].name)

        for name in TPCH_KEYS:
            bulk.sql(f"CREATE TABLE {eu[name].name} USING delta {FEED} AS SELECT * FROM parquet.`{generated}/{name}.parquet`")
        declare(sites=["eu", "us"], writers=["eu"], tables=tables)
        print(f"\nThe first copy: {turn(eu, us, ap):.0f} s")
        assert all(equal(name, us) for name in TPCH_KEYS if name != "customer") and equal("part", ap)
        assert spark.table(us["customer"].name).columns == SHARED and [each.name for each in ap.path.iterdir()] == ["part"]

        declare(tables={"orders": {"sites": EVERYWHERE}})
        print(f"Adding a site to the orders: {turn(eu, us) + sum(turn(ap, eu, us) for _ in range(3)):.0f} s")
        assert equal("orders", ap)
        declare(tables={"orders": {"sites": ["eu", "us"]}})
        print(f"Removing it: {sum(turn(eu, ap) for _ in range(2)):.0f} s")
        assert "orders" not in ap.status()

        turn(us), eu.lake.wait_for_tables(at_most="0s"), declare(writers=["us"])
        names = f"SELECT c_name, c_phone FROM {eu['customer'].name} WHERE c_custkey = 1"
        personal = spark.sql(names).collect()
        us["customer"].sql("UPDATE $t SET c_mktsegment = 'moved' WHERE c_custkey = 1")
        print(f"A change at the new writer: {turn(us, eu):.0f} s")
        assert spark.sql(f"{names} AND c_mktsegment = 'moved'").collect() == personal != []
        assert not any(each.problems or each.failed_check() for each in sites)


def test_column_list_costs_no_more_than_a_table_without_the_other_columns(spark, generated):
    """The first case only warms the session up."""
    bulk, listed, seconds = session_for_rows(spark, BULK_ROWS), ["o_orderkey", "o_custkey", "o_totalprice"], {}
    for case in "warm", "listed", "narrow":
        with schemas(spark, generated / case, "eu", "us") as (eu, us):
            rows = f"SELECT {', '.join(listed) if case == 'narrow' else '*'} FROM parquet.`{generated}/orders.parquet`"
            bulk.sql(f"CREATE TABLE {eu['t'].name} USING delta {FEED} AS {rows}")
            for each in eu, us:
                each.declare(tables={"t": {"key": "o_orderkey"} | ({} if case == "narrow" else {"columns": listed})})
            first = turn(eu, us)
            eu["t"].sql("UPDATE $t SET o_totalprice = 1 WHERE o_orderkey % 100 = 1")
            seconds[case] = first, turn(eu, us)
            assert spark.table(us["t"].name).columns == listed and not (eu.problems or us.problems)
    for step, with_list, narrow in zip(("The first copy", "An update"), seconds["listed"], seconds["narrow"], strict=True):
        print(f"\n{step}: {with_list:.1f} s, {with_list / narrow:.2f} times that of the narrow table")
