"""Replicate a table and a schema between two hosts whose lakes are in a catalog. `compute.py` runs this, and it prints JSON."""

import json
from datetime import timedelta
from uuid import uuid4

from pyspark.sql import SparkSession

from pfspark import Lake
from pfspark.lake.syncs import Syncs
from tests.support.share import shared

FOLDER = "/sales/products"
calls = globals()["calls"]
spark, prefix, queries = SparkSession.builder.getOrCreate(), f"spark_catalog.hosts_{uuid4().hex}", {}
lakes = {host: Lake.create(f"{prefix}_{host}", spark) for host in ("eu", "us")}
tables = {host: f"{prefix}_{host}_data.products" for host in lakes}
organization = {
    "profile": "modern",
    "hosts": {host: {"lake": f"{prefix}_{host}"} for host in lakes},
    "stores": {host: {"site": host, "host": host} for host in lakes},
    "folders": {"/sales": {"replicas": [*lakes]}, FOLDER: {"replicas": [*lakes]}},
}


def counted(step, action):
    before = len(calls)
    result = action()
    queries[step] = len(calls) - before
    return result


def sync(host):
    counts = lakes[host].sync_table(tables[host], host, FOLDER, key="id", direction="both", delete=True)[FOLDER]
    return {name: count for name, count in counts.items() if count}


def carry():
    sent = counted("sending pass", lambda: sync("eu"))
    counted("sending round", lambda: lakes["eu"].run(flush=True))
    counted("pulling round", lambda: lakes["us"].run(flush=True))
    return sent, counted("writing pass", lambda: sync("us"))


def replicate(host, **options):
    results = lakes[host].replicate(f"{prefix}_{host}_data", folder="/sales", **options)
    return {name: found for name, each in results.items() if (found := {key: value for key, value in each.items() if value})}


for host, lake in lakes.items():
    spark.sql(f"CREATE SCHEMA {prefix}_{host}_data")
    lake.apply(organization, host=host)
    lake.run(flush=True)
rows = "SELECT id, 'old' AS v, parse_json('[1]') AS details FROM range(0, 3, 1, 1)"
properties = (
    "delta.enableChangeDataFeed = true, delta.deletedFileRetentionDuration = 'interval 0 seconds'"  # as after a quiet week
)
spark.sql(f"CREATE TABLE {tables['eu']} USING delta TBLPROPERTIES ({properties}) AS {rows}")
counts = [*carry()]
spark.sql(f"UPDATE {tables['eu']} SET v = 'new' WHERE id = 1")
counts += *carry(), counted("idle pass", lambda: sync("us"))
copied = sorted(spark.table(tables["us"]).selectExpr("id", "v", "to_json(details)").collect())

spark.sql(
    f"CREATE TABLE {prefix}_us_data.events USING delta PARTITIONED BY (day) AS SELECT 'click' AS kind, 1 AS day FROM range(2)"
)
spark.sql(f"CREATE VIEW {prefix}_us_data.recent AS SELECT * FROM {tables['us']}")
results = [replicate("us"), replicate("eu")]
events = spark.table(f"{prefix}_eu_data.events").collect()
results.append(counted("idle call", lambda: replicate("eu")))
replicate("eu", exclude="events")  # this records the exclusion
results.append(counted("idle call without a table", lambda: replicate("eu", exclude="events")))


def conflict():
    """Make a conflict, and return what is seen as it is listed, awaited and settled."""
    for host in lakes:  # the second update wins
        spark.sql(f"UPDATE {tables[host]} SET v = '{host}' WHERE id = 0")
    replicate("eu", tables="products"), replicate("us", tables="products")
    overview = {
        "schema": f"{prefix}_us_data",
        "tables": [[each[name] for name in ("table", "key", "rows", "conflicts")] for each in Syncs(lakes["us"]).tables()],
        "conflicts": lakes["us"].table_conflicts("products").select("id", "v", "_store").collect(),
    }
    overview["lacking"] = [[each["site"], each["arrived"], each["lag_s"] is not None] for each in Syncs(lakes["us"]).peers()]
    replicate("eu", tables=["*", "events"])
    with shared(spark, f"{prefix}_eu"):
        overview["arrived"] = [[each["arrived"], each["conflicts"]] for each in lakes["us"].wait_for_tables(at_most=timedelta(0))]
    pairs = lakes["us"].table_conflicts("products", winners=True).select("v", "_winner.v", "_differs").collect()
    settled = lakes["us"].settle_conflicts("products", "loser", "id = 0")
    overview["settled"] = [*pairs, settled, replicate("us", tables="products")]
    return overview


overview = conflict()
print(json.dumps({"counts": counts, "rows": copied, "results": results, "events": events, "queries": queries, **overview}))
