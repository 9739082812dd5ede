# Databricks notebook source
# MAGIC %md
# MAGIC # Why is an item missing?
# MAGIC
# MAGIC You will learn to find out why an item is missing from a store, since when, and what will happen next. `why` derives its
# MAGIC explanation from the replication rules, so you do not have to search event logs. You then run more rounds to check its
# MAGIC prediction. See `pfspark docs troubleshooting`.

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
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pandas as pd

from pfspark import cntext
from pfspark.lake import Lake
from pfspark.query.reporting.plots import show, timeline
from pfspark.spark.session import open_session

spark = open_session()
morning = datetime(2026, 1, 5, 8, tzinfo=UTC)
if "dbutils" in globals():  # on Databricks, drop and recreate a catalog schema
    dbutils.widgets.text("course", f"`{spark.catalog.currentCatalog()}`.pfspark_course")
    location = dbutils.widgets.get("course") + "_why"
    spark.sql(f"DROP SCHEMA IF EXISTS {location} CASCADE")
else:
    location = str(Path(tempfile.mkdtemp()) / "lake")
lake = Lake.create(location, spark)
lake.organization(profile="exchange_2007", start=morning)
for store in ("PFS1", "PFS2"):
    lake.store(store, "Redmond")
lake.folder_create("PFS1", "/Sales", ["PFS1", "PFS2"], at=morning)
lake.run(until=morning + timedelta(minutes=30))

# COMMAND ----------
# MAGIC %md
# MAGIC ## An undetected gap
# MAGIC
# MAGIC Post an item named `offer` on PFS1 while PFS2 is disconnected. PFS2 does not know that the item exists.

# COMMAND ----------

lake.post("PFS1", "/Sales", b"the offer", name="offer", at=morning + timedelta(hours=1))
lake.run(until=morning + timedelta(hours=1, minutes=15), disconnected=["PFS2"])


def why() -> dict:
    """Explain the current status of the offer on PFS2."""
    [record] = lake.why("offer", folder="/Sales", store="PFS2").toArrow().to_pylist()
    return record


undetected = why()
undetected["says"]

# COMMAND ----------
# MAGIC %md
# MAGIC ## The next message reveals the gap
# MAGIC
# MAGIC Every message includes its sender's CNSet, so PFS2 detects the gap when a second item arrives. It waits six hours before
# MAGIC requesting backfill, in case the first message is only delayed.

# COMMAND ----------

lake.post("PFS1", "/Sales", b"one more", name="reminder", at=morning + timedelta(hours=2))
lake.run(until=morning + timedelta(hours=2, minutes=30))
waiting = why()
waiting["says"]

# COMMAND ----------
# MAGIC %md
# MAGIC Summarize the missing changes of the whole lake by cause:

# COMMAND ----------

missing = lake.why().toPandas()
missing["numbers"] = [cntext.size(cntext.parse(numbers)) for numbers in missing["item"]]
causes = missing.groupby("cause", as_index=False).agg({"numbers": "sum", "since": "min"})
causes

# COMMAND ----------
# MAGIC %md
# MAGIC ## Check the prediction
# MAGIC
# MAGIC `next.at` is the time of the round in which the next event will occur. One round earlier, PFS2 is still waiting. At that
# MAGIC time it sends the request, and the response follows shortly afterwards.

# COMMAND ----------

predicted = waiting["next"]["at"]
lake.run(until=predicted - timedelta(minutes=15))
before = why()
lake.run(until=predicted)
then = why()
lake.run(until=predicted + timedelta(hours=1))
afterwards = why()
records = (undetected, waiting, before, then, afterwards)
story = pd.DataFrame([{name: each[name] for name in ("at", "cause", "says")} for each in records])
story

# COMMAND ----------
# MAGIC %md
# MAGIC ## Trace the item
# MAGIC
# MAGIC `trace` lists each event: the lost delivery, the detection of the gap, the request and the response. Lines between
# MAGIC stores are deliveries, and the space between PFS2's markers is waiting time.

# COMMAND ----------

hops = lake.trace("offer", folder="/Sales").toPandas()
trace_plot = timeline(hops.to_dict("records"), "Delivery of the offer to PFS2")
show(trace_plot)

# COMMAND ----------
# MAGIC %md
# MAGIC The table shows the same events with their waiting times and rules.

# COMMAND ----------

hops[["at", "store", "says", "waited", "rule"]]

# COMMAND ----------
# MAGIC %md
# MAGIC ## Explain a past round
# MAGIC
# MAGIC Pass `as_of` to get the explanation at an earlier time, with the rules and rows that support it.

# COMMAND ----------

past_explanation = lake.why("offer", folder="/Sales", store="PFS2", as_of=morning + timedelta(hours=2, minutes=30)).toPandas()
lake.close()
past_explanation[["says", "because"]]

# COMMAND ----------
# MAGIC %md
# MAGIC ## Two exercises
# MAGIC
# MAGIC 1. Suspend content replication with `lake.organization(suspended=True)` before the second post. Which cause is reported,
# MAGIC    and what resolves it?
# MAGIC 2. Remove the replica that has the only copy of an item. How does the result of `why` on the remaining store change hour
# MAGIC    by hour?
