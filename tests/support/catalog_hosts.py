"""Replicate a table between two hosts whose lakes are in a catalog, and print what was seen as JSON. `compute.py` runs this."""

import json
from uuid import uuid4

from pyspark.sql import SparkSession

from pfspark import Lake

calls = globals()["calls"]
spark, prefix, queries = SparkSession.builder.getOrCreate(), f"spark_catalog.hosts_{uuid4().hex}", {}
lakes = {host: Lake.create(f"{prefix}_{host}", spark) for host in ("eu", "us")}
tables = {host: f"{prefix}_{host}.products" for host in lakes}
organization = {
    "profile": "modern",
    "hosts": {host: {"lake": f"{prefix}_{host}"} for host in lakes},
    "stores": {host: {"site": host, "host": host} for host in lakes},
    "folders": {"/products": {"replicas": [*lakes]}},
}


def counted(step, action):
    before = len(calls)
    result = action()
    queries[step] = len(calls) - before
    return result


def sync(host):
    counts = lakes[host].sync_table(tables[host], host, "/products", key="id", direction="both", delete=True)["/products"]
    return {name: count for name, count in counts.items() if count}


def carry():
    sent = counted("sending pass", lambda: sync("eu"))
    counted("sending round", lambda: lakes["eu"].run(flush=True))
    counted("pulling round", lambda: lakes["us"].run(flush=True))
    return sent, counted("writing pass", lambda: sync("us"))


for host, lake in lakes.items():
    lake.apply(organization, host=host)
    lake.run(flush=True)
rows = "SELECT id, 'old' AS v, parse_json('[1]') AS details FROM range(0, 3, 1, 1)"
spark.sql(f"CREATE TABLE {tables['eu']} USING delta TBLPROPERTIES (delta.enableChangeDataFeed = true) AS {rows}")
counts = [*carry()]
spark.sql(f"UPDATE {tables['eu']} SET v = 'new' WHERE id = 1")
counts += *carry(), counted("idle pass", lambda: sync("us"))
copied = sorted(spark.table(tables["us"]).selectExpr("id", "v", "to_json(details)").collect())
print(json.dumps({"counts": counts, "rows": copied, "queries": queries}))
