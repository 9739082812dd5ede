"""Copy and update a table between two hosts whose lakes are in a catalog. `compute.py` runs this, and it prints JSON.

With the argument `orders`, the same calls also copy a table with a length, a default, a required field and time partitions.
"""

import json
import sys
from uuid import uuid4

from pyspark.errors import PySparkException
from pyspark.sql import SparkSession

from pfspark import Lake

spark, prefix = SparkSession.builder.getOrCreate(), f"spark_catalog.schema_{uuid4().hex}"
lakes = {host: Lake.create(f"{prefix}_{host}", spark) for host in ("eu", "us")}
source, copy = (f"{prefix}_{host}_data" for host in lakes)
has_orders = "orders" in sys.argv[1:]


def replicate():
    return [lake.replicate(f"{prefix}_{host}_data", folder="/sales") for host, lake in lakes.items()]


def insert_order(schema, code, city):
    values = f"'{code}', TIMESTAMP '2026-01-05 12:00:00', struct(string({city}) AS city)"
    spark.sql(f"INSERT INTO {schema}.orders (code, at, place) VALUES ({values})").collect()


def is_refused_by_copy(code, city):
    try:
        insert_order(copy, code, city)
    except PySparkException:
        return True
    return False


for host, lake in lakes.items():
    spark.sql(f"CREATE SCHEMA {prefix}_{host}_data")
    lake.apply({"profile": "modern", "hosts": {each: {"lake": f"{prefix}_{each}"} for each in lakes}}, host=host)
# Without retention, old versions are as unreadable as after a quiet week.
spark.sql(f"""
    CREATE TABLE {source}.products USING delta TBLPROPERTIES (
        pfspark.key = 'id', delta.enableChangeDataFeed = true, delta.deletedFileRetentionDuration = 'interval 0 seconds'
    ) AS SELECT id, 'old' AS v, parse_json('[1]') AS details FROM range(0, 3, 1, 1)""")
if has_orders:
    spark.sql(f"""
        CREATE TABLE {source}.orders (code CHAR(4), at TIMESTAMP, n INT DEFAULT 7, place STRUCT<city: STRING NOT NULL>)
        USING delta PARTITIONED BY (at) TBLPROPERTIES (pfspark.key = 'code', delta.feature.allowColumnDefaults = 'supported')""")
    insert_order(source, "AB", "'a'")
results = replicate()
spark.sql(f"UPDATE {source}.products SET v = 'new' WHERE id = 1")
results += replicate()
seen = {
    "results": [{name: value for name, value in each["products"].items() if value} for each in results],
    "rows": sorted(spark.table(f"{copy}.products").selectExpr("id", "v", "to_json(details)").collect()),
}
if has_orders:
    seen["orders"] = {
        "problems": [each["orders"]["problem"] for each in results],
        "refused": [is_refused_by_copy(*each) for each in (("ABCDE", "'a'"), ("CD", "NULL"), ("CD", "'a'"))],
        "rows": spark.sql(f"SELECT code, string(at), n FROM {copy}.orders WHERE code IN ('AB', 'CD') ORDER BY code").collect(),
    }
print(json.dumps(seen))
