"""Declare what goes where for three hosts whose lakes are in a catalog. `compute.py` runs this, and it prints JSON."""

import json
from uuid import uuid4

from pyspark.sql import SparkSession

from pfspark import Lake

spark, prefix = SparkSession.builder.getOrCreate(), f"spark_catalog.sharing_{uuid4().hex}"
lakes = {host: Lake.create(f"{prefix}_{host}", spark) for host in ("eu", "us", "ap")}
tables = {host: f"{prefix}_{host}_data.customers" for host in lakes}


def declare(**settings):
    schemas = {"sales": {"tables": {"customers": {"key": "id", "columns": ["id", "country"], **settings}}}}
    for host, lake in lakes.items():
        lake.apply({"hosts": {each: {"lake": f"{prefix}_{each}"} for each in lakes}, "schemas": schemas}, site=host)


def replicate(host):
    result = lakes[host].replicate(f"{prefix}_{host}_data", folder="/sales").get("customers", {})
    return {key: value for key, value in result.items() if value}


declare(sites=["eu", "us"], writers=["eu"])
spark.sql(f"CREATE SCHEMA {prefix}_eu_data")
spark.sql(f"CREATE TABLE {tables['eu']} USING delta AS SELECT 1 AS id, 'FR' AS country, 'secret' AS name")
results = [replicate("eu"), replicate("us"), replicate("ap")]
declare(writers=["us"])
spark.sql(f"UPDATE {tables['us']} SET country = 'DE'")
results += [replicate("us"), replicate("eu")]
rows = {host: spark.table(table).collect() for host, table in tables.items() if spark.catalog.tableExists(table)}
declare(sites=["us"])
results += [replicate("us"), replicate("eu"), replicate("us"), replicate("eu")]
records = spark.table(f"{prefix}_eu.table_records").count()
print(json.dumps({"results": results, "rows": rows, "records": records}))
