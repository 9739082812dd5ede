# Databricks notebook source
# MAGIC %md
# MAGIC # Adding and removing replicas
# MAGIC
# MAGIC You will learn how to move a folder between stores without losing content. You add a replica on the new store, let it
# MAGIC backfill, and remove the old one. Even an early removal is safe: a replica is erased only after another confirms that it
# MAGIC has all the content.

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

import pandas as pd

from pfspark import cntext
from pfspark.config.resources import conf_folder
from pfspark.model.constants import MessageType
from pfspark.query.reporting.plots import picture, show
from pfspark.sim.player import play
from pfspark.sim.scenario import parse, read
from pfspark.spark.session import open_session

spark = open_session()
MOVE = """
name = "A folder moves"
profile = "exchange_2007"
start = 2026-01-05T08:00:00Z
end = "19h"
interval = "15m"

[stores.PFS1]
site = "Redmond"
[stores.PFS2]
site = "Redmond"

[folders."/Sales"]
replicas = ["PFS1"]
holds = "PFS1:1-40"

[[steps]]
at = "0m"
post = { store = "PFS2", folder = "/Sales" }                     # rejected: no local replica
[[steps]]
at = "0m"
add_replica = { store = "PFS2", folder = "/Sales", replica = "PFS2" }
[[steps]]
at = "30m"
show = ["state"]
[[steps]]
at = "7h"
show = ["state"]

[[steps]]
at = "8h"
cut = ["PFS2"]
[[steps]]
at = "8h"
post = { store = "PFS1", folder = "/Sales", count = 3 }          # lost in transit: only PFS1 has them
[[steps]]
at = "9h"
heal = ["PFS2"]
[[steps]]
at = "9h"
remove_replica = { store = "PFS1", folder = "/Sales", replica = "PFS1" }
[[steps]]
at = "9h15m"
post = { store = "PFS1", folder = "/Sales" }                     # rejected: delete pending
[[steps]]
at = "9h15m"
show = ["state"]
[[steps]]
at = "10h15m"
show = ["state"]
[[steps]]
at = "10h15m"
remove_replica = { store = "PFS2", folder = "/Sales", replica = "PFS2" }   # rejected: last replica
[[steps]]
at = "18h15m"
show = ["state", "folders"]
"""

# COMMAND ----------
# MAGIC %md
# MAGIC Run the move together with two bundled scenarios. One removes two replicas at once, and the other removes replicas and
# MAGIC adds them back.

# COMMAND ----------

shipped = [Path(conf_folder()) / "scenarios" / f"{name}.toml" for name in ("two_leave_at_once", "leaves_and_comes_back")]
scenarios = [parse(MOVE, "move", conf_folder()), *read(shipped, conf_folder())]
move, two_leave, comes_back = (scenario.name for scenario in scenarios)
records = list(play(scenarios, spark))


def messages(org: str, since: str = "", until: str = "~") -> pd.DataFrame:
    """Return an organization's messages in chronological order."""
    return pd.DataFrame(
        {
            "at": record["at"][8:16],
            "message": MessageType(record["type"]).name.lower().replace("_", " "),
            "from": record["from"],
            "to": ", ".join(record["to"]),
            "folder": record["folder"],
            "changes sent or requested": record["carries"] or record["asks"],
        }
        for record in records
        if record["org"] == org and record["kind"] == "message" and since <= record["at"] < until
    )


def states(org: str, folder: str, *keys: str) -> pd.DataFrame:
    """Return each store's state for a folder at every `show` step."""
    found = [record for record in records if record["org"] == org and record["kind"] == "state" and record["folder"] == folder]
    return pd.DataFrame(
        {"at": record["at"][8:16], "store": record["store"], **{key: record[key] for key in keys}} for record in found
    )


# COMMAND ----------
# MAGIC %md
# MAGIC ## Add a replica
# MAGIC
# MAGIC The replica list is a folder property, so adding PFS2 is a *hierarchy* change that reaches every store. PFS2 requests
# MAGIC status from the other replicas and learns from PFS1 that it is missing 40 changes. It backfills them after the usual
# MAGIC six-hour timeout.

# COMMAND ----------

messages(move, until="2026-01-05T16")

# COMMAND ----------
# MAGIC %md
# MAGIC ## Remove a replica
# MAGIC
# MAGIC At 17:00, PFS1's replica is removed while it has the only copy of three items. It becomes *delete pending*, which blocks
# MAGIC client access, and requests PFS2's status. PFS2 detects the gap and requests backfill after a shortened timeout of five
# MAGIC minutes. PFS1 sends the items and checks again. Once PFS2 confirms, the replica becomes *delete now*, and nightly
# MAGIC maintenance erases it.

# COMMAND ----------

messages(move, since="2026-01-05T16", until="2026-01-06")

# COMMAND ----------

sales = states(move, "/Sales", "standing", "applied", "missing")
sales

# COMMAND ----------
# MAGIC %md
# MAGIC Each bar is a range of change numbers, with known gaps in a second colour. PFS1 is absent from the last plot because its
# MAGIC replica has been erased.

# COMMAND ----------

pictures = []
for at, grid in sales.groupby("at"):
    held = {row.store: cntext.parse(row.applied) for row in grid.itertuples()}
    gaps = {row.store: cntext.parse(row.missing) for row in grid.itertuples()}
    pictures.append(picture(held, gaps, title=f"Day and time {at}"))
show(*pictures)

# COMMAND ----------
# MAGIC %md
# MAGIC ## Rejected edits
# MAGIC
# MAGIC Three edits were rejected: a post on a store without a replica, a post to a delete-pending replica, and the removal of
# MAGIC the last replica. The only way to remove the last replica is to delete the folder, which discards its content.

# COMMAND ----------

refusals = [
    (record["at"][8:16], record["store"], record["reason"])
    for record in records
    if record["kind"] == "refused" and record["org"] == move
]
pd.DataFrame(refusals, columns=["at", "store", "reason"])

# COMMAND ----------
# MAGIC %md
# MAGIC ## Remove two replicas at once
# MAGIC
# MAGIC Two delete-pending replicas must not rely on each other to keep the content. Only a store that is still on the replica
# MAGIC list can confirm a removal, so both wait for PFS3.

# COMMAND ----------

messages(two_leave).query("message == 'status request'")

# COMMAND ----------

states(two_leave, "/Sales", "standing", "applied")

# COMMAND ----------
# MAGIC %md
# MAGIC ## Add a replica back
# MAGIC
# MAGIC PFS1 removes two replicas. `/Plans` is added back before nightly maintenance, so it keeps its content and continues with
# MAGIC change number 4. `/Sales` is added back after erasure and starts a new *incarnation* (the `life` column). It numbers
# MAGIC changes from 1 as `PFS1~2`, so no change number is reused. Its earlier posts are backfilled from PFS2 with their
# MAGIC original numbers.

# COMMAND ----------

plans, sales_again = (states(comes_back, folder, "life", "standing", "applied", "missing") for folder in ("/Plans", "/Sales"))
pd.concat({"/Plans": plans, "/Sales": sales_again}, names=["folder", None])

# COMMAND ----------
# MAGIC %md
# MAGIC All three organizations have converged.

# COMMAND ----------

ends = {record["org"]: record["converged"] for record in records if record["kind"] == "end"}
ends

# COMMAND ----------
# MAGIC %md
# MAGIC ## Two exercises
# MAGIC
# MAGIC 1. Remove the old replica while the new one is disconnected. What does the delete-pending replica wait for, and for how
# MAGIC    long?
# MAGIC 2. Run `pfspark drain PFS1` on a lake in that state, before and after PFS2 backfills. Which changes would be lost?
