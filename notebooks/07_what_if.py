# Databricks notebook source
# MAGIC %md
# MAGIC # What if?
# MAGIC
# MAGIC You will learn to predict the effect of an outage, a new replica or a policy change. `whatif` starts from the lake's
# MAGIC current state and simulates a baseline and each variant in the same rounds. It does not modify the tables. See
# MAGIC `pfspark docs troubleshooting`.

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
from plotly.graph_objects import Bar, Figure

from pfspark.lake import Lake
from pfspark.query.reporting.plots import show
from pfspark.spark.session import open_session

spark = open_session()
morning = datetime(2026, 1, 5, 8, tzinfo=UTC)
if "dbutils" in globals():  # on Databricks, drop and recreate a catalog schema
    dbutils.widgets.text("course", f"`{spark.catalog.currentCatalog()}`.pfspark_course")
    location = dbutils.widgets.get("course") + "_what_if"
    spark.sql(f"DROP SCHEMA IF EXISTS {location} CASCADE")
else:
    location = str(Path(tempfile.mkdtemp()) / "lake")
lake = Lake.create(location, spark)
lake.organization(profile="exchange_2007", start=morning)
lake.store("PFS1", "Redmond")
lake.store("PFS2", "Redmond")
lake.store("PFS3", "Paris")
lake.link("Redmond", "Paris", cost=10)
lake.folder_create("PFS1", "/Sales", ["PFS1", "PFS2"], at=morning)
lake.run(until=morning + timedelta(minutes=30))
lake.post("PFS1", "/Sales", b"lost on its way", name="lost", at=morning + timedelta(minutes=35))
lake.run(until=morning + timedelta(minutes=60), disconnected=["PFS2"])

# COMMAND ----------
# MAGIC %md
# MAGIC ## Compare three variants with the baseline
# MAGIC
# MAGIC A message to PFS2 has just been lost. The first variant posts another item, which reveals the gap. The second also takes
# MAGIC PFS1 down for twelve hours. The third combines the post with a backfill timeout of one hour instead of six. Steps use
# MAGIC the scenario file format, with times relative to the last round.

# COMMAND ----------

post = {"at": "15m", "post": {"store": "PFS1", "folder": "/Sales", "size": 2000}}
outage = [{"at": "1h", "down": ["PFS1"]}, {"at": "13h", "up": ["PFS1"]}]
variants = {
    "extra post": {"steps": [post]},
    "post and outage": {"steps": [post, *outage]},
    "post and 1h timeout": {"steps": [post], "policy": {"backfill_timeouts_local": ["1h", "2h", "4h"]}},
}
outcomes = lake.whatif(variants=variants, until=timedelta(days=2)).toPandas()
outcomes["variant"] = outcomes["variant"].fillna("baseline")
outcomes["hours"] = (outcomes["equal"] - pd.Timestamp(morning.replace(tzinfo=None))).dt.total_seconds() / 3600
outcomes[["variant", "equal", "most", "messages", "letters", "bytes"]]

# COMMAND ----------
# MAGIC %md
# MAGIC ## The first difference
# MAGIC
# MAGIC Each variant reports the first event that differs from the baseline, and the rule responsible.

# COMMAND ----------

first_differences = {
    variant: {"at": f"{first['at']:%d %b %H:%M}", "says": first["says"], "rule": first["rule"]}
    for variant, first in zip(outcomes["variant"], outcomes["difference"], strict=True)
    if first
}
pd.DataFrame(first_differences).T

# COMMAND ----------
# MAGIC %md
# MAGIC ## Time to converge

# COMMAND ----------

figure = Figure(Bar(x=outcomes["hours"], y=outcomes["variant"], orientation="h"))
figure.update_layout(title="Hours to converge", height=280)
figure.update_yaxes(autorange="reversed")
show(figure)

# COMMAND ----------
# MAGIC %md
# MAGIC ## Plan to decommission a store
# MAGIC
# MAGIC `drain` reports the steps needed to retire PFS1, how long they take, and which changes would be lost if it were shut
# MAGIC down now.

# COMMAND ----------

drained = lake.drain("PFS1")
lake.close()
drained["empty"], drained["lost_now"]

# COMMAND ----------
# MAGIC %md
# MAGIC ## Two exercises
# MAGIC
# MAGIC 1. Add a replica on PFS3 (`add_replica`) in two variants, one with `delay = "2h"` on the link. How much later does that
# MAGIC    one converge?
# MAGIC 2. Apply one variant to a copy of the lake. Do the resulting records match the prediction?
