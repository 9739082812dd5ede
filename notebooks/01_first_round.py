# Databricks notebook source
# MAGIC %md
# MAGIC # The first round
# MAGIC
# MAGIC You will learn how a disconnected store catches up, and how to inspect replication state. Three stores have writable
# MAGIC replicas of one folder: PFS1 and PFS2 in Redmond, and PFS3 in Paris. You import a mailbox while PFS3 is disconnected,
# MAGIC then watch it detect and fill the gap. Time is simulated, so rounds run without waiting. For the terminology, see
# MAGIC `pfspark docs concepts`.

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

from pfspark import cntext
from pfspark.config.resources import conf_folder
from pfspark.lake import Lake
from pfspark.query.reporting.plots import picture, show
from pfspark.spark.session import open_session

spark = open_session()
morning = datetime(2026, 1, 5, 8, tzinfo=UTC)
if "dbutils" in globals():  # on Databricks, drop and recreate a catalog schema
    dbutils.widgets.text("course", f"`{spark.catalog.currentCatalog()}`.pfspark_course")
    location = dbutils.widgets.get("course") + "_first_round"
    spark.sql(f"DROP SCHEMA IF EXISTS {location} CASCADE")
else:
    location = str(Path(tempfile.mkdtemp()) / "lake")
lake = Lake.create(location, spark)
lake.organization(profile="exchange_2007", start=morning)
lake.store("PFS1", "Redmond")
lake.store("PFS2", "Redmond")
lake.store("PFS3", "Paris")
lake.link("Redmond", "Paris", cost=10)

# COMMAND ----------
# MAGIC %md
# MAGIC ## Create a folder and import mail
# MAGIC
# MAGIC You can submit edits at any time; a round ingests them. A new folder reaches the other stores in a hierarchy message,
# MAGIC and its content replicates separately.

# COMMAND ----------

lake.folder_create("PFS1", "/Launch", ["PFS1", "PFS2", "PFS3"], at=morning)
lake.run(until=morning + timedelta(minutes=30))
mailbox = conf_folder() / "demo.mbox"
if "dbutils" in globals():  # on Databricks, import from a volume
    spark.sql(f"CREATE VOLUME {location}.mail")
    mailbox = shutil.copy(mailbox, Path("/Volumes", *location.replace("`", "").split("."), "mail"))
lake.import_mail([mailbox], "PFS1", "/Launch", at=morning + timedelta(hours=1))

# COMMAND ----------
# MAGIC %md
# MAGIC ## Disconnect PFS3
# MAGIC
# MAGIC PFS1 sends the items once to both peers. The delivery to PFS3 is lost, and no store notices because messages are not
# MAGIC acknowledged.
# MAGIC
# MAGIC The plot shows each store's change numbers after every round that changed them. Each bar is a range; 1-24 are the
# MAGIC imported items.

# COMMAND ----------

latest, snapshots, pictures = {}, {}, []


def record_state(result) -> None:
    """Record each store's applied and missing CNSets if the round changed them."""
    records = {record["store"]: record for record in lake.lines("state") if record["folder"] == "/Launch"}
    sets = {store: (cntext.parse(record["applied"]), cntext.parse(record["missing"])) for store, record in records.items()}
    if sets != latest:
        latest.update(sets)
        [at] = result.turns.values()
        snapshots[f"{at:%d %b %H:%M}"] = sets


def draw(title: str) -> None:
    """Plot the snapshots recorded since the previous plot."""
    rows = {f"{at}  {store}": both for at, stores in snapshots.items() for store, both in stores.items()}
    held, gaps = ({name: both[which] for name, both in rows.items()} for which in (0, 1))
    pictures.append(picture(held, gaps, title))
    snapshots.clear()
    show(pictures[-1])


lake.run(until=morning + timedelta(hours=2), disconnected=["PFS3"], progress=record_state)
last_disconnected_round = lake.rounds().orderBy("round", ascending=False).first()["round"]
draw("PFS3 disconnected: applied changes after each round")

# COMMAND ----------
# MAGIC %md
# MAGIC ## Detect the gap
# MAGIC
# MAGIC Post another item. Its message includes PFS1's set of change numbers (CNSet). PFS3 compares that with its own and adds
# MAGIC the missing range to its backfill array. The plot shows the gap in a second colour.

# COMMAND ----------

lake.post("PFS1", "/Launch", b"Subject: see you on Thursday\r\n\r\nBring the boxes.\r\n", at=morning + timedelta(hours=3))
lake.run(until=morning + timedelta(hours=4), progress=record_state)
draw("One more item: applied changes and known gaps")

# COMMAND ----------

lake.gaps().select("store", "origin", "cn_min", "cn_max", "heard", "due").toPandas()

# COMMAND ----------
# MAGIC %md
# MAGIC ## Backfill
# MAGIC
# MAGIC A store waits before requesting backfill, because the missing messages may still be in flight. PFS3 has only remote
# MAGIC sources, so its timeout is twelve hours. Once the response arrives, all stores are in sync.

# COMMAND ----------

lake.run(until=morning + timedelta(hours=20), progress=record_state)
draw("After backfill")
sets = {record["store"]: record["applied"] for record in lake.lines("state") if record["folder"] == "/Launch"}
equal = len(set(sets.values())) == 1
sets

# COMMAND ----------
# MAGIC %md
# MAGIC ## Query a past round
# MAGIC
# MAGIC Each round records the version of every table. Use `as_of` to read the state from before PFS3 reconnected.

# COMMAND ----------

then = {
    record["store"]: record["applied"]
    for record in lake.lines("state", as_of=last_disconnected_round)
    if record["folder"] == "/Launch"
}
lake.close()
then

# COMMAND ----------
# MAGIC %md
# MAGIC ## The stages of a round
# MAGIC
# MAGIC Each stage applies replication rules as Spark DataFrame transformations. `pfspark.replication.pipeline.picture()` generates this
# MAGIC dependency graph. See `pfspark docs architecture`.
# MAGIC
# MAGIC ```mermaid
# MAGIC flowchart TD
# MAGIC     deliver_messages --> receive_hierarchy
# MAGIC     receive_hierarchy --> validate_messages
# MAGIC     select_tasks --> apply_replica_lists
# MAGIC     ingest_folder_edits --> apply_replica_lists
# MAGIC     advance_replicas --> ingest_folder_edits
# MAGIC     validate_messages --> advance_replicas
# MAGIC     apply_replica_lists --> ingest_item_edits
# MAGIC     ingest_item_edits --> select_dirty_replicas
# MAGIC     select_dirty_replicas --> compare_cnsets
# MAGIC     compare_cnsets --> request_backfill
# MAGIC     request_backfill --> check_invariants
# MAGIC     request_backfill --> request_status
# MAGIC     plan_send_cycle --> report_status
# MAGIC     request_status --> schedule_tasks
# MAGIC     report_status --> schedule_tasks
# MAGIC     expire_items --> schedule_tasks
# MAGIC     compare_cnsets --> expire_items
# MAGIC     compare_cnsets --> plan_send_cycle
# MAGIC     expire_items --> build_state_rows
# MAGIC     plan_send_cycle --> build_state_rows
# MAGIC     ingest_item_edits --> build_receipts
# MAGIC     request_status --> send_messages
# MAGIC     report_status --> send_messages
# MAGIC     pack_changes --> send_messages
# MAGIC     plan_send_cycle --> answer_requests
# MAGIC     answer_requests --> pack_changes
# MAGIC ```

# COMMAND ----------
# MAGIC %md
# MAGIC ## Two exercises
# MAGIC
# MAGIC 1. Disconnect PFS2 too, so that only PFS1 has the items. Which source do PFS2 and PFS3 select, and how long does each
# MAGIC    wait?
# MAGIC 2. Skip the post after PFS3 reconnects. How and when does it detect the gap? Call `lake.why` before running more rounds.
