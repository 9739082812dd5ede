# Databricks notebook source
# MAGIC %md
# MAGIC # Restore
# MAGIC
# MAGIC You will learn which changes a store recovers after a restore from backup, and which are permanently lost. A restored
# MAGIC store is older than its peers expect. It could reuse change numbers, bring back deleted folders or silently lose
# MAGIC content. This notebook shows how pfspark prevents the first two problems and reports the third.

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

import pandas as pd

from pfspark import cntext
from pfspark.config.resources import conf_folder
from pfspark.model.constants import MessageType
from pfspark.query.reporting.plots import picture, show
from pfspark.sim.player import play
from pfspark.sim.scenario import parse
from pfspark.spark.session import open_session

spark = open_session()
SCENARIO = """
name = "PFS2 is restored"
profile = "exchange_2007"
start = 2026-01-05T08:00:00Z
end = "12h"
interval = "15m"

[stores.PFS1]
site = "Redmond"
[stores.PFS2]
site = "Redmond"

[folders."/Sales"]
replicas = ["PFS1", "PFS2"]
[folders."/Old"]
replicas = ["PFS1", "PFS2"]
holds = "PFS1:1-3"

[[steps]]
at = "0m"
post = { store = "PFS2", folder = "/Sales", count = 2 }      # PFS2:1-2; at 1h a backup is made

[[steps]]
at = "2h"
post = { store = "PFS2", folder = "/Sales", count = 3 }      # PFS2:3-5 reach PFS1
[[steps]]
at = "2h"
delete_folder = { store = "PFS1", folder = "/Old" }

[[steps]]
at = "3h"
cut = ["PFS2"]
[[steps]]
at = "3h"
post = { store = "PFS2", folder = "/Sales", count = 2 }      # PFS2:6-7 are lost in transit
[[steps]]
at = "3h30m"
heal = ["PFS2"]
[[steps]]
at = "3h30m"
post = { store = "PFS2", folder = "/Sales" }                 # PFS2:8 reveals the gap to PFS1
[[steps]]
at = "3h45m"
show = ["state", "folders"]

[[steps]]
at = "4h"
restore = { store = "PFS2", to = "1h" }
[[steps]]
at = "4h"
show = ["state", "folders"]
[[steps]]
at = "4h30m"
show = ["state"]
[[steps]]
at = "5h"
post = { store = "PFS2", folder = "/Sales" }
[[steps]]
at = "12h"
show = ["state", "folders", "items"]
"""
MOMENTS = {"05T11:45": "before", "05T12:00": "restored", "05T12:30": "status received", "05T20:00": "final"}

# COMMAND ----------

records = list(play([parse(SCENARIO, "restore", conf_folder())], spark))
states = [record for record in records if record["kind"] == "state"]
sales = pd.DataFrame(
    {"moment": MOMENTS[record["at"][8:16]], **{key: record[key] for key in ("store", "life", "applied", "missing", "lost")}}
    for record in states
    if record["folder"] == "/Sales"
)
sales

# COMMAND ----------
# MAGIC %md
# MAGIC ## A new incarnation
# MAGIC
# MAGIC The backup contains changes 1 and 2, but continuing with 3 would collide with the `PFS2:3` that PFS1 already has. Each
# MAGIC restored replica therefore starts a new *incarnation* (the `life` column) and numbers from 1: the next post is
# MAGIC `PFS2~2:1`. Exchange assigns a new replica identity for the same reason.

# COMMAND ----------

posted = [
    (record["at"][11:16], record["carries"]) for record in records if record.get("type") == "0x4" and record["from"] == "PFS2"
]
pd.DataFrame(posted, columns=["at", "PFS2 posts"])

# COMMAND ----------
# MAGIC %md
# MAGIC ## Recover changes from peers
# MAGIC
# MAGIC PFS2 immediately requests status for the hierarchy and every folder. PFS1 responds wherever it is ahead. PFS2 adds the
# MAGIC missing changes, including its own earlier posts, to its backfill array and requests them six hours later.

# COMMAND ----------

messages = pd.DataFrame(
    {
        "at": record["at"][11:16],
        "message": MessageType(record["type"]).name.lower().replace("_", " "),
        "from": record["from"],
        "to": ", ".join(record["to"]),
        "folder": record["folder"],
        "changes sent or requested": record["carries"] or record["asks"],
    }
    for record in records
    if record["kind"] == "message" and record["at"] >= "2026-01-05T12"
)
messages

# COMMAND ----------
# MAGIC %md
# MAGIC The plots show each store's CNSet, with known gaps in a second colour.

# COMMAND ----------

pictures = []
for moment in MOMENTS.values():
    grid = sales[sales["moment"] == moment]
    held = {row.store: cntext.parse(row.applied) for row in grid.itertuples()}
    gaps = {row.store: cntext.parse(row.missing) for row in grid.itertuples()}
    pictures.append(picture(held, gaps, title=moment))
show(*pictures)

# COMMAND ----------
# MAGIC %md
# MAGIC ## Deleted folders stay deleted
# MAGIC
# MAGIC The backup predates the deletion of `/Old`, so PFS2 shows the folder until it backfills that hierarchy change. To
# MAGIC recover a deleted folder, copy it under a new name while the restored store still shows it. The copy has a new ID, so
# MAGIC messages for the original do not affect it.

# COMMAND ----------

folders = pd.DataFrame(
    {"moment": MOMENTS[record["at"][8:16]], "store": record["store"], "path": record["path"]}
    for record in records
    if record["kind"] == "folder"
)
visible_folders = folders.groupby(["store", "moment"])["path"].agg(", ".join).unstack()[["before", "restored", "final"]]
visible_folders

# COMMAND ----------
# MAGIC %md
# MAGIC ## Lost changes are reported
# MAGIC
# MAGIC The message with `PFS2:6-7` was lost, and the restore destroyed the only copy. PFS1 had detected the gap, but no store
# MAGIC advertises those changes now. It marks them as *lost* and does not request them.

# COMMAND ----------

lost = {record["at"][11:16]: record["lost"] for record in states if record["store"] == "PFS1" and record["folder"] == "/Sales"}
pd.Series(lost, name="reported lost by PFS1")

# COMMAND ----------
# MAGIC %md
# MAGIC The stores converge on a CNSet with changes from both incarnations of PFS2.

# COMMAND ----------

held_at_the_end = {
    record["store"]: record["applied"] for record in states if record["at"] == states[-1]["at"] and record["folder"] == "/Sales"
}
held_at_the_end, records[-1]["converged"]

# COMMAND ----------
# MAGIC %md
# MAGIC On a lake, `Lake.losses(store, to)` previews the changes that a restore would lose.
# MAGIC `Lake.restore(store, to, resubmit_lost=True)` restores the store and ingests those items again from the original edits, under
# MAGIC the new incarnation. See `pfspark docs recovery`.

# COMMAND ----------
# MAGIC %md
# MAGIC ## Two exercises
# MAGIC
# MAGIC 1. Let the lost messages arrive before the restore. Is anything lost now? Why does the new incarnation still start at 1?
# MAGIC 2. Restore the store twice to the same time. How many incarnations does it have, and which stores still advertise
# MAGIC    changes from the second?
