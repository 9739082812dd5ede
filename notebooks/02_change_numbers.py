# Databricks notebook source
# MAGIC %md
# MAGIC # Change numbers
# MAGIC
# MAGIC You will learn to read sets of change numbers (CNSets), which describe the changes that a store has, lacks or has seen
# MAGIC its peers report. PFS1, PFS2 and PFS3 replicate one folder. Each store numbers its own changes and includes its CNSet in
# MAGIC every message. This notebook follows the example in the article "recovering public folders", part 2, through seven
# MAGIC points in time, T0 to T6.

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

from pathlib import Path

from pfspark import cntext
from pfspark.config.resources import conf_folder
from pfspark.query.reporting.plots import picture, show
from pfspark.sim.player import play
from pfspark.sim.scenario import read
from pfspark.spark.session import open_session

spark = open_session()
scenario = Path(conf_folder()) / "scenarios" / "walk_through.toml"

# COMMAND ----------
# MAGIC %md
# MAGIC A scenario file defines the stores, their initial content and a timeline. Running it returns records, including the
# MAGIC state of every store at each `show` step. See `pfspark docs scenarios`.

# COMMAND ----------

records = list(play(read([scenario], conf_folder()), spark))
states = [record for record in records if record["kind"] == "state" and record["folder"] != "1-1"]
moments = sorted({record["at"] for record in states})[:7]
grids = [{record["store"]: record for record in states if record["at"] == at} for at in moments]


def recorded_cnset(grid: dict[str, dict], viewer: str, about: str) -> str:
    """Return the CNSet that store `viewer` records for store `about`, which may be itself."""
    return grid[viewer]["applied"] if viewer == about else grid[viewer]["reported"].get(about, "")


# COMMAND ----------
# MAGIC %md
# MAGIC ## Replication state tables
# MAGIC
# MAGIC Each column is one store's state table, and each row is the store that the entry describes. A store updates its entries
# MAGIC for peers when it receives a message, never when it sends one.

# COMMAND ----------

import pandas as pd

STORES = ["PFS1", "PFS2", "PFS3"]
tables = {
    f"T{step}": pd.DataFrame({viewer: {about: recorded_cnset(grid, viewer, about) for about in STORES} for viewer in STORES})
    for step, grid in enumerate(grids)
}
pd.concat(tables, names=["at", "entry for"])

# COMMAND ----------
# MAGIC %md
# MAGIC ## Plot the CNSets
# MAGIC
# MAGIC Each bar is a range. At T6, PFS3 has reconnected and received change 17 from PFS1. That message reveals two gaps:
# MAGIC `PFS1:12-16` and `PFS2:21-28`.

# COMMAND ----------

pictures = []
for step, grid in enumerate(grids):
    held = {store: cntext.parse(grid[store]["applied"]) for store in STORES}
    gaps = {store: cntext.parse(grid[store]["missing"]) for store in STORES}
    pictures.append(picture(held, gaps, title=f"T{step}: applied changes and known gaps"))
show(*pictures)

# COMMAND ----------
# MAGIC %md
# MAGIC ## Select a backfill source
# MAGIC
# MAGIC PFS3 can use any store that is reported to have the missing changes. PFS1's message relayed PFS2's status along with its
# MAGIC own, so both are candidates. Without relaying, PFS1 would be the only one.

# COMMAND ----------

requests = [record for record in records if record["kind"] == "message" and record["type"] == "0x8"]
pd.DataFrame(
    {"at": record["at"], "from": record["from"], "to": ", ".join(record["to"]), "requested": record["asks"]}
    for record in requests
)

# COMMAND ----------
# MAGIC %md
# MAGIC After backfill, the stores have converged and no changes are missing.

# COMMAND ----------

end = records[-1]
end["converged"], end["missing"]

# COMMAND ----------
# MAGIC %md
# MAGIC ## Two exercises
# MAGIC
# MAGIC 1. Compute the gaps at T6 by subtracting PFS3's CNSet from the reported ones. Use `cntext.subtract` or
# MAGIC    `pfspark set subtract`.
# MAGIC 2. Set `relay_status = false` under `[policy]` and rerun the scenario. Which sources can PFS3 use, and how does the last
# MAGIC    table change?
