# Databricks notebook source
# MAGIC %md
# MAGIC # Losing a site
# MAGIC
# MAGIC You will learn to replicate between separate lakes and to rebuild one that is lost. Stores in one lake share one copy of
# MAGIC each body. A *host* has a lake of its own, runs its own rounds, and pulls messages and bodies from the lakes of its peers.
# MAGIC See `pfspark docs hosts` and `pfspark docs recovery`.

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

import shutil
import tempfile
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pandas as pd

from pfspark import cntext
from pfspark.lake import Lake
from pfspark.query.reporting.plots import picture, show
from pfspark.spark.session import open_session

spark = open_session()
STORES = {"redmond": "PFS1", "paris": "PFS2"}
on_databricks = "dbutils" in globals()
if on_databricks:  # drop and recreate one catalog schema per host
    dbutils.widgets.text("course", f"`{spark.catalog.currentCatalog()}`.pfspark_course")
    locations = {host: dbutils.widgets.get("course") + f"_{host}" for host in STORES}
    for location in locations.values():
        spark.sql(f"DROP SCHEMA IF EXISTS {location} CASCADE")
else:
    directory = Path(tempfile.mkdtemp())
    locations = {host: str(directory / host) for host in STORES}

# COMMAND ----------
# MAGIC %md
# MAGIC ## Create two hosts
# MAGIC
# MAGIC Both lakes are created from the same declaration, which says where each lake is and which host runs each store. The host
# MAGIC of the first store creates the folders. The other receives them by replication.

# COMMAND ----------

now = datetime(2026, 1, 5, 8, tzinfo=UTC)
organization = {
    "profile": "modern",
    "start": now,
    "hosts": {host: {"lake": location} for host, location in locations.items()},
    "stores": {store: {"site": host.title(), "host": host} for host, store in STORES.items()},
    "folders": {"/Sales": {"replicas": ["PFS1", "PFS2"]}},
}
lakes = {host: Lake.create(location, spark) for host, location in locations.items()}
for host, lake in lakes.items():
    lake.apply(organization, host=host, at=now)

# COMMAND ----------
# MAGIC %md
# MAGIC ## Replicate
# MAGIC
# MAGIC Redmond's round writes messages to its own tables. Paris's round pulls them, copies the bodies and verifies their hashes.
# MAGIC `bodies` uses the tables of one lake only, so its result shows that Paris has a physical copy.

# COMMAND ----------


def cycle(*hosts: str) -> None:
    """Advance the clock by 15 minutes and run a round at each host."""
    global now
    now += timedelta(minutes=15)
    for host in hosts:
        lakes[host].round(now)


def bodies(host: str) -> dict[str, bytes]:
    """Return the body of each item in a host's lake, by name."""
    return {row["name"]: bytes(row["body"]) for row in lakes[host].items(STORES[host], "/Sales", bodies=True).collect()}


def replica(host: str) -> dict:
    """Return the state of a host's replica, or an empty dictionary if it has none yet."""
    return next((record for record in lakes[host].lines("state") if record["folder"] == "/Sales"), {})


lakes["redmond"].post("PFS1", "/Sales", b"Ten units at list price", name="offer", at=now)
lakes["redmond"].post("PFS1", "/Sales", b"Payable in 30 days", name="invoice", at=now)
cycle("redmond", "paris")
replicated = bodies("paris")
replicated

# COMMAND ----------
# MAGIC %md
# MAGIC ## Lose Redmond
# MAGIC
# MAGIC Redmond posts a third item, and its lake is destroyed before Paris pulls it. `Lake.hosts` shows Paris's view of the loss.

# COMMAND ----------

lakes["redmond"].post("PFS1", "/Sales", b"Never pulled", name="draft", at=now + timedelta(minutes=1))
cycle("redmond")
held = {"PFS1 before the loss": replica("redmond")["applied"]}
lakes.pop("redmond").close()
if on_databricks:
    spark.sql(f"DROP SCHEMA {locations['redmond']} CASCADE")
else:
    shutil.rmtree(locations["redmond"])
peers = pd.DataFrame(lakes["paris"].hosts())[["host", "reachable", "round_read", "error"]]
peers

# COMMAND ----------
# MAGIC %md
# MAGIC Paris keeps working. Its rounds log a warning about the unreachable peer, and it still accepts writes.

# COMMAND ----------

lakes["paris"].post("PFS2", "/Sales", b"We accept", name="reply", at=now)
cycle("paris")
surviving = bodies("paris")
surviving

# COMMAND ----------
# MAGIC %md
# MAGIC ## Rejoin
# MAGIC
# MAGIC An empty lake takes Redmond's place. It backfills the hierarchy and then the items. In the `modern` profile, a new
# MAGIC replica does not wait for the backfill timeout.

# COMMAND ----------

lakes["redmond"] = Lake.create(locations["redmond"], spark)
lakes["redmond"].apply(organization, host="redmond", rejoin=True, at=now)
for _ in range(20):
    cycle("redmond", "paris")
    if replica("redmond").get("applied") == replica("paris")["applied"]:
        break
rebuilt = bodies("redmond")
rebuilt

# COMMAND ----------
# MAGIC %md
# MAGIC Everything that Paris had is back. The draft, `PFS1:3`, is lost, because replication is asynchronous and no peer had pulled
# MAGIC it. Its number is never reused: the new replica is in its second incarnation and numbers changes as `PFS1~2`.

# COMMAND ----------

held |= {"PFS1 rebuilt": replica("redmond")["applied"], "PFS2": replica("paris")["applied"]}
incarnation = replica("redmond")["life"]
for lake in lakes.values():
    lake.close()
show(picture({name: cntext.parse(applied) for name, applied in held.items()}, title="/Sales before and after the loss"))

# COMMAND ----------
# MAGIC %md
# MAGIC ## Two exercises
# MAGIC
# MAGIC 1. Omit `rejoin=True`. Why is the new lake refused, and what could go wrong if it were accepted?
# MAGIC 2. Run `cycle("paris")` just before Redmond is destroyed. Which items does the new lake have, and which incarnation
# MAGIC    numbered them?
