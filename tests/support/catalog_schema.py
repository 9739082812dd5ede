"""Copy and update a table between two hosts whose lakes are in a catalog. `compute.py` runs this, and it prints JSON."""

import json
from uuid import uuid4

from pyspark.sql import SparkSession

from pfspark import Lake

spark, prefix = SparkSession.builder.getOrCreate(), f"spark_catalog.schema_{uuid4().hex}"
lakes = {host: Lake.create(f"{prefix}_{host}", spark) for host in ("eu", "us")}
source, copy = (f"{prefix}_{host}_data.products" for host in lakes)


def replicate():
    results = [lake.replicate(f"{prefix}_{host}_data", folder="/sales")["products"] for host, lake in lakes.items()]
    return [{name: value for name, value in each.items() if value} for each in results]


for host, lake in lakes.items():
    spark.sql(f"CREATE SCHEMA {prefix}_{host}_data")
    lake.apply({"profile": "modern", "hosts": {each: {"lake": f"{prefix}_{each}"} for each in lakes}}, host=host)
# Without retention, old versions are as unreadable as after a quiet week.
spark.sql(f"""
    CREATE TABLE {source} USING delta TBLPROPERTIES (
        pfspark.key = 'id', delta.enableChangeDataFeed = true, delta.deletedFileRetentionDuration = 'interval 0 seconds'
    ) AS SELECT id, 'old' AS v, parse_json('[1]') AS details FROM range(0, 3, 1, 1)""")
results = replicate()
spark.sql(f"UPDATE {source} SET v = 'new' WHERE id = 1")
results += replicate()
rows = sorted(spark.table(copy).selectExpr("id", "v", "to_json(details)").collect())
print(json.dumps({"results": results, "rows": rows}))
