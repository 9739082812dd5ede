"""Copy, change and erase rows of large tables between two hosts whose lakes are in a catalog. `compute.py` runs this."""

import json
from datetime import timedelta
from hashlib import sha256
from uuid import uuid4

from pyspark.sql import SparkSession

from pfspark import Lake
from tests.support.lake_contents import rows_of

spark, prefix = SparkSession.builder.getOrCreate(), f"spark_catalog.large_{uuid4().hex}"
lakes = {host: Lake.create(f"{prefix}_{host}", spark) for host in ("eu", "us")}
for host, lake in lakes.items():
    spark.sql(f"CREATE SCHEMA {prefix}_{host}_data")
    lake.apply({"profile": "modern", "hosts": {each: {"lake": f"{prefix}_{each}"} for each in lakes}}, host=host)


def replicate(**options):
    results = (
        lake.replicate(f"{prefix}_{host}_data", folder="/sales", keys={"keyed": "id"}, **options) for host, lake in lakes.items()
    )
    return [{name: {key: value for key, value in each.items() if value} for name, each in result.items()} for result in results]


tables = [f"{prefix}_eu_data.{name}" for name in ("keyed", "log")]
for table in tables:
    rows = "SELECT id, sha2(string(id), 256) AS v FROM range(0, 100000, 1, 4)"
    spark.sql(f"CREATE TABLE {table} USING delta TBLPROPERTIES (delta.enableChangeDataFeed = true) AS {rows}")
results = replicate(erase_within=False)  # the batches of `log` then have bounds
for table in tables:
    spark.sql(f"UPDATE {table} SET v = 'new' WHERE id = 60000")
results += replicate()
differing = [spark.table(each).exceptAll(spark.table(each.replace("_eu_data", "_us_data"))).count() for each in tables]
records = [lake.sql("SELECT * FROM table_records WHERE state IS NULL").count() for lake in lakes.values()]


def values_in_batches(host):
    """Return how often the store's batches have the overwritten value, and the one beside it."""
    items = (lakes[host].items(host, f"/sales/{name}").where("not deleted").select("hash").collect() for name in ("keyed", "log"))
    hashes, stored = (
        [each for found in items for (each,) in found],
        dict(lakes[host].sql("SELECT hash, body FROM content").collect()),
    )
    values = [value for each in hashes if stored[each] for value in rows_of(bytes(stored[each]))["c1"].to_pylist()]
    return [values.count(sha256(each).hexdigest()) for each in (b"60000", b"60001")]


erasure = [values_in_batches("us")]
for lake in lakes.values():
    lake.maintain(history=timedelta(days=7))
results += replicate(erase_within="30d") + replicate(verify=True)
erasure += map(values_in_batches, lakes)
print(json.dumps({"results": results, "differing": differing, "records": records, "erasure": erasure}))
