"""A copy compares strings as its source does, whatever the default collation of its schema."""

from uuid import uuid4

import pytest
from deltalake import DeltaTable

from tests.support.table_sync import FEED, session_setting

pytestmark = pytest.mark.exhaustive

ROWS = "SELECT int(id), IF(id = 0, 'a', 'A') AS v FROM range(0, 2, 1, 1)"


def test_copies_have_binary_strings_when_they_are_created_extended_and_replaced(spark, hosts):
    """`bare` has no layout. `earlier` has the schema's default, like a copy of an earlier release, and `chosen` its own."""
    eu, us = hosts
    schema = f"spark_catalog.collated_{uuid4().hex}"

    def replicate():
        eu.replicate(keys={"bare": "v"})
        problems = {name: each["problem"] for name, each in us.lake.replicate(schema, folder="/sales").items() if each["problem"]}
        for name in {"bare", "keyed", "earlier"}:
            [detail] = spark.sql(f"DESCRIBE DETAIL {schema}.{name}").collect()
            assert "UTF8_" not in DeltaTable(detail["location"]).schema().to_json(), problems
            assert sorted(map(tuple, spark.table(f"{schema}.{name}").collect()), key=str) == eu[name].rows(), problems
        assert [spark.table(f"{schema}.{name}").where("v = 'a'").count() for name in ("bare", "keyed")] == [1, 1]
        return problems

    with session_setting(spark, "spark.sql.collation.schemaLevel.enabled", "true"):
        spark.sql(f"CREATE SCHEMA {schema} DEFAULT COLLATION UTF8_LCASE")
        eu["bare"].create(ROWS), eu["keyed"].create(ROWS, FEED | {"pfspark.key": "id"})
        for name in "earlier", "chosen":
            eu[name].create("SELECT 1 AS id", FEED | {"pfspark.key": "id"})
        assert replicate() == {}
        spark.sql(f"ALTER TABLE {schema}.earlier DEFAULT COLLATION UTF8_LCASE")
        spark.sql(f"ALTER TABLE {schema}.chosen DEFAULT COLLATION UNICODE")
        eu.rebuild("bare", f"SELECT v, named_struct('s', v) AS nested FROM ({ROWS})")
        for name in "keyed", "earlier", "chosen":
            eu[name].sql("ALTER TABLE $t ADD COLUMN note STRING")
        problems = replicate()
        assert problems.keys() == {"chosen"} and "UNICODE" in problems["chosen"]  # open-source Delta stores no collation
        spark.sql(f"DROP SCHEMA {schema} CASCADE")
