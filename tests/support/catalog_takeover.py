"""Copy a table with a length, a default, a required field and time partitions between catalog lakes. `compute.py` runs this."""

import json
from uuid import uuid4

from pyspark.errors import PySparkException
from pyspark.sql import SparkSession

from pfspark import Lake

spark, prefix = SparkSession.builder.getOrCreate(), f"spark_catalog.takeover_{uuid4().hex}"
lakes = {host: Lake.create(f"{prefix}_{host}", spark) for host in ("eu", "us")}
source, copy = (f"{prefix}_{host}_data.orders" for host in lakes)


def replicate():
    return [lake.replicate(f"{prefix}_{host}_data", folder="/sales")["orders"]["problem"] for host, lake in lakes.items()]


def is_refused(statement):
    try:
        spark.sql(statement).collect()
    except PySparkException:
        return True
    return False


for host, lake in lakes.items():
    spark.sql(f"CREATE SCHEMA {prefix}_{host}_data")
    lake.apply({"profile": "modern", "hosts": {each: {"lake": f"{prefix}_{each}"} for each in lakes}}, host=host)
spark.sql(f"""
    CREATE TABLE {source} (code CHAR(4), at TIMESTAMP, n INT DEFAULT 7, place STRUCT<city: STRING NOT NULL>) USING delta
    PARTITIONED BY (at) TBLPROPERTIES (pfspark.key = 'code', delta.feature.allowColumnDefaults = 'supported')""")
insertion = "INSERT INTO {} (code, at, place) VALUES ('{}', TIMESTAMP '2026-01-05 12:00:00', struct(string({}) AS city))"
spark.sql(insertion.format(source, "AB", "'a'"))
problems = replicate()
refused = [is_refused(insertion.format(copy, *each)) for each in (("ABCDE", "'a'"), ("CD", "NULL"), ("CD", "'a'"))]
rows = spark.sql(f"SELECT code, string(at), n FROM {copy} WHERE code IN ('AB', 'CD') ORDER BY code").collect()
print(json.dumps({"problems": problems, "refused": refused, "rows": rows}))
