# Databricks notebook source
# MAGIC %md
# MAGIC # DataFrames, streams and mail
# MAGIC
# MAGIC You will learn to stream the rows of a Delta table into one site, keep an ordinary Delta table current at another site,
# MAGIC edit rows by key, resolve a conflict, undo a deletion and query a mailbox as a table.
# MAGIC See `pfspark docs dataframes` and `pfspark docs mail-archives`.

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
from datetime import UTC, datetime
from pathlib import Path

import plotly.express as px
from pyspark.sql import functions as F

from pfspark.lake import Lake
from pfspark.query.reporting.plots import show
from pfspark.spark.session import open_session

spark = open_session()
on_databricks = "dbutils" in globals()
course = "spark_catalog.pfspark_course"
if on_databricks:
    dbutils.widgets.text("course", f"`{spark.catalog.currentCatalog()}`.pfspark_course")
    course = dbutils.widgets.get("course")
schema = course + "_dataframes"
spark.sql(f"DROP SCHEMA IF EXISTS {schema} CASCADE")
spark.sql(f"CREATE SCHEMA {schema}")
if on_databricks:  # the executors must be able to read the checkpoint and the mailbox
    spark.sql(f"CREATE VOLUME {schema}.files")
files = Path("/Volumes", *schema.replace("`", "").split("."), "files") if on_databricks else Path(tempfile.mkdtemp())

lake = Lake.create(schema if on_databricks else files / "lake", spark)
lake.organization(profile="modern")
lake.store("PFS1", "Redmond")
lake.store("PFS2", "Paris")
lake.link("Redmond", "Paris")
for path in ("/Orders", "/Support"):
    lake.folder_create("PFS1", path, ["PFS1", "PFS2"])

# COMMAND ----------
# MAGIC %md
# MAGIC ## Stream a table into Redmond
# MAGIC
# MAGIC Each order becomes an item with a JSON body. `lake.sink` submits every micro-batch once, even if the stream is restarted
# MAGIC between its write and its checkpoint. `lake.run(flush=True)` then sends and delivers the items at once, instead of in
# MAGIC the next cycle.

# COMMAND ----------

spark.sql(f"CREATE TABLE {schema}.orders (id INT, product STRING, units INT) USING delta")


def stream_orders() -> None:
    """Submit the orders that were added since the last call."""
    orders = spark.readStream.table(f"{schema}.orders")
    items = orders.select(F.format_string("order %d", "id").alias("name"), F.to_json(F.struct("*")).alias("body"))
    writer = items.writeStream.foreachBatch(lake.sink("PFS1", "/Orders", app_id="orders"))
    writer.option("checkpointLocation", str(files / "checkpoint")).trigger(availableNow=True).start().awaitTermination()


spark.sql(f"INSERT INTO {schema}.orders VALUES (1, 'desk', 2), (2, 'chair', 8), (3, 'lamp', 4)")
stream_orders()
lake.run(flush=True)
lake

# COMMAND ----------
# MAGIC %md
# MAGIC ## Keep a table current in Paris
# MAGIC
# MAGIC `lake.items(since=...)` returns only what changed at the store after a round, including deletions and late backfill.
# MAGIC Choose the last round first and pass it as `as_of`, so that a concurrent round is neither missed nor read twice.
# MAGIC
# MAGIC Remember the round by its *token*. A lake that was restored from a backup uses round numbers again, but it refuses a
# MAGIC token that it does not know.

# COMMAND ----------

spark.sql(f"CREATE TABLE {schema}.paris_orders (item STRING, id INT, product STRING, units INT) USING delta")


def refresh(previous: str | int) -> str:
    """Merge the changes after round `previous`, and return the token of the round that the table now shows."""
    last = lake.rounds().agg(F.max_by("token", "round")).first()[0]
    order = F.from_json(F.col("body").cast("string"), "id INT, product STRING, units INT").alias("order")
    changes = lake.items("PFS2", "/Orders", as_of=last, since=previous, bodies=True).select("item", "deleted", order)
    changes.select("item", "deleted", "order.*").createOrReplaceTempView("changed_orders")
    spark.sql(f"""
        MERGE INTO {schema}.paris_orders AS copy USING changed_orders AS change ON copy.item = change.item
        WHEN MATCHED AND change.deleted THEN DELETE
        WHEN MATCHED THEN UPDATE SET *
        WHEN NOT MATCHED AND NOT change.deleted THEN INSERT *""")
    return last


shown = refresh(0)
before = spark.table(f"{schema}.paris_orders").orderBy("id").toPandas()
before

# COMMAND ----------
# MAGIC %md
# MAGIC ## Edit rows by key
# MAGIC
# MAGIC A fourth order arrives. `lake.submit` changes the first and cancels the second in one batch, which is submitted whole or
# MAGIC not at all. An `upsert` and a `delete` find their item by its `name`. The next refresh reads three rows.

# COMMAND ----------

spark.sql(f"INSERT INTO {schema}.orders VALUES (4, 'shelf', 1)")
stream_orders()
corrections = spark.createDataFrame(
    [("order 1", "upsert", '{"id": 1, "product": "desk", "units": 3}'), ("order 2", "delete", None)],
    "name STRING, action STRING, body STRING",
)
result = lake.submit(corrections, "PFS1", "/Orders", batch_id="corrections")
lake.run(flush=True)
shown = refresh(shown)
changed = spark.table("changed_orders").count()
after = spark.table(f"{schema}.paris_orders").orderBy("id").toPandas()
after

# COMMAND ----------
# MAGIC %md
# MAGIC ## Resolve a conflict
# MAGIC
# MAGIC Both sites read order 3 and then change it. Each passes the version that it read as `base`, so that neither edit can
# MAGIC replace one that its author has not seen. Both stores show the same winner, and keep the other version in `losers`.

# COMMAND ----------


def third_order(store: str):
    return lake.items(store, "/Orders").where("name = 'order 3'").select("version", "conflict", "losers").first()


for store, units in (("PFS1", 5), ("PFS2", 6)):
    lake.modify(store, "/Orders", "order 3", f'{{"id": 3, "product": "lamp", "units": {units}}}', base=third_order(store).version)
lake.run(flush=True)
conflict = third_order("PFS2")
conflict

# COMMAND ----------
# MAGIC %md
# MAGIC `lake.resolve` keeps the version that you choose. Here that is the loser, Redmond's order of five lamps.

# COMMAND ----------

lake.resolve("PFS2", "/Orders", "order 3", keep=conflict.losers[0])

# COMMAND ----------
# MAGIC %md
# MAGIC ## Undo a deletion
# MAGIC
# MAGIC Order 2 was cancelled by mistake. `lake.undelete` brings back the items that a batch has deleted, and leaves its other
# MAGIC edits alone. This works for the retention of deleted items, which is 14 days in this profile.

# COMMAND ----------

lake.undelete("PFS1", "/Orders", batch="corrections")
lake.run(flush=True)
shown = refresh(shown)
final = spark.table(f"{schema}.paris_orders").orderBy("id").toPandas()
final

# COMMAND ----------
# MAGIC %md
# MAGIC ## Chart a mailbox
# MAGIC
# MAGIC Import a generated mailbox in Redmond. In Paris, `lake.mail` then has one row per mail, with its addresses, date, text
# MAGIC and attachments.

# COMMAND ----------

mails_by_month = {"billing": (2, 3, 6), "orders": (5, 4, 4), "returns": (1, 2, 5)}
(files / "support.mbox").write_text(
    "".join(
        f"From {team}@example.com {sent:%a %b %d %H:%M:%S %Y}\nFrom: {team}@example.com\nTo: support@example.com\n"
        f"Date: {sent:%a, %d %b %Y %H:%M:%S %z}\nSubject: Question about {team}\n\nPlease call back.\n\n"
        for team, counts in mails_by_month.items()
        for month, count in enumerate(counts, start=10)
        for sent in (datetime(2025, month, day + 1, 9, tzinfo=UTC) for day in range(count))
    )
)
lake.import_mail(files / "support.mbox", "PFS1", "/Support")
lake.run(flush=True)
mail = lake.mail("PFS2", "/Support")
chart = mail.groupBy(F.date_format("sent_at", "yyyy-MM").alias("month"), "sender").count().orderBy("month", "sender").toPandas()
lake.close()
show(px.bar(chart, x="month", y="count", color="sender", title="Mail in /Support at Paris").update_xaxes(type="category"))

# COMMAND ----------
# MAGIC %md
# MAGIC ## Two exercises
# MAGIC
# MAGIC 1. Submit the corrections again with the same `batch_id`. What are `result.submitted` and `result.known`?
# MAGIC 2. Add an order, delete the checkpoint directory and call `stream_orders`. Why does the stream fail, and what would it
# MAGIC    do with a new `app_id`?
