# Databricks notebook source
# MAGIC %md
# MAGIC # Check a Databricks workspace
# MAGIC
# MAGIC You will learn whether pfspark works on your compute, and how long it takes. The notebook creates a lake in a new
# MAGIC schema, then replicates, backfills, travels in time, streams, copies a table, maintains and audits. It ends with a table
# MAGIC of each step's result and time.
# MAGIC
# MAGIC Choose **Run all**. You need permission to create schemas in the current catalog. To use another catalog, change the
# MAGIC `course` widget. The notebook drops only the schemas that it has created. It also runs on any other Spark with Delta.

# COMMAND ----------

from os.path import abspath, isfile

checkout = abspath("..")  # %pip may run in another directory than the notebook
if "dbutils" in globals() and not isfile(f"{checkout}/pyproject.toml"):  # serverless compute may start in any directory
    notebook = dbutils.notebook.entry_point.getDbutils().notebook().getContext().notebookPath().get()
    checkout = abspath(f"/Workspace{notebook.removeprefix('/Workspace')}/../..")
requirement = f"{checkout}[pictures]"

# COMMAND ----------

# MAGIC %pip install -q "{requirement}"

# COMMAND ----------

# MAGIC %restart_python

# COMMAND ----------

import tempfile
import time
import traceback
from contextlib import contextmanager
from datetime import UTC, datetime, timedelta
from pathlib import Path
from uuid import uuid4

import pandas as pd

from pfspark import cntext
from pfspark.lake import Lake
from pfspark.query.reporting.plots import picture, show
from pfspark.spark.session import open_session

spark = open_session()
on_databricks = "dbutils" in globals()
course = f"`{spark.catalog.currentCatalog()}`.pfspark_course"
if on_databricks:
    dbutils.widgets.text("course", course)
    course = dbutils.widgets.get("course")


def create_schema(name: str) -> None:
    """Create a schema, or fail if its name is taken. pfspark refuses the temporary warehouse of a local session."""
    spark.sql(f"CREATE SCHEMA {name}" + ("" if on_databricks else f" LOCATION '{tempfile.mkdtemp()}'"))


create_schema(new_schema := f"{course}_check_{uuid4().hex[:8]}")
schema, published, created, results = new_schema, f"{new_schema}_published", [new_schema], []


@contextmanager
def step(name: str):
    """Record the result and the time of a block. After a failure, the notebook continues so that it can clean up."""
    started, result = time.monotonic(), "passed"
    try:
        yield
    except Exception as error:
        traceback.print_exc()
        result = f"failed: {error!r}"
    results.append({"step": name, "result": result, "seconds": round(time.monotonic() - started, 1)})


def expect(found, expected) -> None:
    if found != expected:
        raise AssertionError(f"Expected {expected}, but found {found}.")


def at(minutes: int) -> datetime:
    """Return a simulated time, so that timeouts expire without waiting."""
    return datetime(2026, 1, 5, 8, tzinfo=UTC) + timedelta(minutes=minutes)


def received(as_of: int | None = None) -> dict[str, str]:
    """Return the body of each item at PFS2, by name."""
    return dict(lake.items("PFS2", "/Sales", as_of=as_of, bodies=True).selectExpr("name", "string(body)").collect())


# COMMAND ----------
# MAGIC %md
# MAGIC ## Create a lake and replicate an item
# MAGIC
# MAGIC The lake consists of managed tables. Queries need read access to the schema, and edits also need permission to append to
# MAGIC `content` and `edits`. A single writer runs the rounds.

# COMMAND ----------

with step("create"):
    lake = Lake.create(schema, spark)
    stores = {"PFS1": {"site": "Redmond"}, "PFS2": {"site": "Redmond"}}
    folders = {"/Sales": {"replicas": [*stores]}}
    lake.apply({"profile": "modern", "start": at(0), "stores": stores, "folders": folders}, at=at(0))

# COMMAND ----------

with step("replicate"):
    lake.post("PFS1", "/Sales", "ten units", name="offer", at=at(0))
    lake.round(at(0))  # PFS1 sends
    first = lake.round(at(5)).round  # PFS2 receives
    expect(received(), {"offer": "ten units"})

# COMMAND ----------
# MAGIC %md
# MAGIC ## Lose a message and backfill it
# MAGIC
# MAGIC PFS2 is disconnected when the invoice is due to arrive. The next message shows it that a change is missing. After the
# MAGIC backfill timeout of five minutes, it requests that change from PFS1.

# COMMAND ----------

posted = {"offer": "ten units", "invoice": "30 days", "receipt": "paid"}
held = {}
with step("backfill"):
    lake.post("PFS1", "/Sales", posted["invoice"], name="invoice", at=at(10))
    lake.post("PFS1", "/Sales", posted["receipt"], name="receipt", at=at(15))
    lake.round(at(10))
    lake.round(at(15), disconnected=["PFS2"])
    lake.round(at(20))
    held = dict(lake.state().where("folder = '/Sales'").select("store", "applied").collect())
    expect(held, {"PFS1": "PFS1:1-3", "PFS2": "PFS1:1:3"})
    create_schema(published)
    created.append(published)
    lake.publish(published)
    lake.run(until=at(35))
    expect(received(), posted)
if held:
    show(picture({store: cntext.parse(applied) for store, applied in held.items()}, title="/Sales before the backfill"))

# COMMAND ----------
# MAGIC %md
# MAGIC ## Travel in time
# MAGIC
# MAGIC The `as_of` argument reads a past round. For plain SQL, `lake.publish` keeps ordinary tables in a second schema. The step
# MAGIC above has published the round with the gap, and its version of `gaps` still shows that. See `pfspark docs time-travel`.

# COMMAND ----------

with step("time travel"):
    expect(received(as_of=first), {"offer": "ten units"})
    expect(lake.publish(published)["publication"], 2)
    [(version,)] = spark.sql(f"SELECT versions['gaps'] FROM {published}.publications WHERE publication = 1").collect()
    then = spark.sql(f"SELECT store, folder, cn_min, cn_max FROM {published}.gaps VERSION AS OF {version}").collect()
    expect([tuple(row) for row in then], [("PFS2", "/Sales", 2, 2)])
    expect(spark.table(f"{published}.gaps").count(), 0)

# COMMAND ----------
# MAGIC %md
# MAGIC ## Stream a table into a store
# MAGIC
# MAGIC `lake.sink` submits each micro-batch once. On Databricks, the stream's checkpoint is in a volume of the new schema.

# COMMAND ----------

with step("stream"), tempfile.TemporaryDirectory() as files:
    if on_databricks:
        spark.sql(f"CREATE VOLUME {schema}.files")
        files = Path("/Volumes", *schema.replace("`", "").split("."), "files")
    spark.sql(f"CREATE TABLE {schema}.orders USING delta AS SELECT 'order' AS name, 'two desks' AS body")
    sink = lake.sink("PFS1", "/Sales", app_id="orders", at=at(40))
    writer = spark.readStream.table(f"{schema}.orders").writeStream.foreachBatch(sink)
    writer.option("checkpointLocation", f"{files}/checkpoint").trigger(availableNow=True).start().awaitTermination()
    posted["order"] = "two desks"
    lake.run(until=at(45))
    expect(received(), posted)

# COMMAND ----------
# MAGIC %md
# MAGIC ## Replicate a schema
# MAGIC
# MAGIC PFS1 sends the table of one schema, and PFS2 creates a copy with the same layout in another. An update and a deletion in the
# MAGIC copy then travel back. A pass recognizes its own `MERGE` by a marker in the table's history, which must therefore show it.
# MAGIC It dates its edits by the system clock, so the simulated time ends here.

# COMMAND ----------

with step("table"):
    schemas = {store: f"{schema}_{store.lower()}" for store in ("PFS1", "PFS2")}
    source, copy = (f"{each}.products" for each in schemas.values())
    for name in schemas.values():
        create_schema(name)
        created.append(name)

    def replicate(*stores: str, verify: bool = False) -> None:
        for store in stores:
            result = lake.replicate(schemas[store], keys={"products": "sku"}, store=store, folder="/Products", verify=verify)
            expect(result["products"]["problem"], None)

    spark.sql(f"CREATE TABLE {source} (sku STRING NOT NULL, price INT) USING delta CLUSTER BY (sku)")
    spark.sql(f"INSERT INTO {source} VALUES ('chair', 45), ('desk', 120)")
    replicate("PFS1", "PFS2")
    expect(spark.sql(f"DESCRIBE DETAIL {copy}").first()["clusteringColumns"], ["sku"])
    spark.sql(f"UPDATE {copy} SET price = 110 WHERE sku = 'desk'")
    spark.sql(f"DELETE FROM {copy} WHERE sku = 'chair'")
    replicate("PFS2", "PFS1")
    expect(dict(spark.table(source).collect()), {"desk": 110})
    replicate("PFS1", verify=True)
    merges = spark.sql(f"DESCRIBE HISTORY {source}").where("operation = 'MERGE'").collect()
    expect(["pfspark-sync-" in str(each["operationParameters"]) for each in merges], [True])

# COMMAND ----------
# MAGIC %md
# MAGIC ## Maintain and audit
# MAGIC
# MAGIC Maintenance compacts the tables and must not change any item. The audit checks the tables against the replication
# MAGIC invariants. The asset bundle `conf/databricks.yml` schedules both nightly, and rounds every 15 minutes. See
# MAGIC `pfspark docs databricks`.

# COMMAND ----------

with step("maintain"):
    lake.maintain()
    expect(received(), posted)

# COMMAND ----------

with step("audit"):
    expect([record for record in lake.audit() if record["kind"] == "check" and record["rows"] != 0], [])

# COMMAND ----------
# MAGIC %md
# MAGIC ## Clean up and report
# MAGIC
# MAGIC If a step has failed, the last cell raises an error with the table, so that a job fails too. Start with the first
# MAGIC failure, because each step builds on the ones before it. Its cell shows the traceback.

# COMMAND ----------

with step("clean up"):
    if "lake" in globals():
        lake.close()
    for name in created:
        spark.sql(f"DROP SCHEMA {name} CASCADE")
report = pd.DataFrame(results)
if (report["result"] != "passed").any():
    raise RuntimeError(f"The check has failed:\n{report.to_string(index=False)}")
report

# COMMAND ----------
# MAGIC %md
# MAGIC ## Two exercises
# MAGIC
# MAGIC 1. On dedicated compute, set `spark.pfspark.planReuse.enabled` to `true` and run the check again. Which steps get faster?
# MAGIC 2. Stop before the last cell. Grant a user only read access to the schema and permission to append to `content` and
# MAGIC    `edits`. Which of `post`, `round` and `why` can they run?
