# Databricks notebook source
# MAGIC %md
# MAGIC # Three generations
# MAGIC
# MAGIC You will learn how the Exchange 2000, 2003 and 2007 profiles differ, and how that affects convergence time. They share
# MAGIC the same rules but differ in options such as status timing and backfill source selection. This notebook runs one
# MAGIC organization under all three profiles and the `modern` profile.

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

from datetime import datetime, timedelta
from pathlib import Path

import pandas as pd
from pyspark.sql import functions as F

from pfspark.config.policy import text_of
from pfspark.config.resources import conf_folder
from pfspark.model.units import show_duration
from pfspark.query.reporting.plots import show
from pfspark.sim.player import play
from pfspark.sim.scenario import read
from pfspark.spark.session import open_session

spark = open_session()
GENERATIONS = ["2000", "2003", "2007", "modern"]
files = [Path(conf_folder()) / "scenarios" / f"generations_{generation}.toml" for generation in GENERATIONS]
scenarios = dict(zip(GENERATIONS, read(files, conf_folder()), strict=True))

# COMMAND ----------
# MAGIC %md
# MAGIC ## The organization
# MAGIC
# MAGIC Four stores replicate one folder. ASKER and NEAR are in Paris, and NEAR runs an older Exchange version. FAR and PREF are
# MAGIC in other sites. PREF is configured as the *preferred source*.
# MAGIC
# MAGIC NEAR posts five items while ASKER is disconnected. FAR receives all five; PREF receives three before it is also
# MAGIC disconnected. Messages are not acknowledged and no posts follow, so the loss goes unnoticed at first.

# COMMAND ----------

reference = scenarios["2007"]
costs = {link.to_site: link.cost for link in reference.links if link.from_site == "Paris"}
stores = pd.DataFrame(
    {
        "site": [store.site for store in reference.stores],
        "version": [store.version for store in reference.stores],
        "preferred": [store.preferred for store in reference.stores],
        "cost from Paris": [costs.get(store.site, 0) for store in reference.stores],
        "changes held": ["", "NEAR:1-5", "NEAR:1-5", "NEAR:1-3"],
    },
    index=[store.name for store in reference.stores],
)
stores

# COMMAND ----------
# MAGIC %md
# MAGIC ## Compare the profiles
# MAGIC
# MAGIC A profile is a set of option values. This table lists those that differ. See `pfspark docs configuration`.

# COMMAND ----------

options = pd.DataFrame(
    {
        generation: {name: text_of(value) for name, value in scenario.policy.texts().items()}
        for generation, scenario in scenarios.items()
    }
)
options = options[options.nunique(axis="columns") > 1]
options

# COMMAND ----------
# MAGIC %md
# MAGIC Source order is configured as a list of sort keys. Exchange 2000 tries six groups in turn, each with one key. Later
# MAGIC versions sort all sources by five keys. The store name breaks ties.

# COMMAND ----------

orders = {generation: scenarios[generation].policy.source_keys for generation in ("2000", "2007")}
pd.DataFrame({generation: pd.Series(map(str, keys), range(1, len(keys) + 1)) for generation, keys in orders.items()}).fillna("")

# COMMAND ----------
# MAGIC %md
# MAGIC ## Run the scenarios
# MAGIC
# MAGIC The four organizations run in the same rounds. Load their message records into a DataFrame to list the backfill
# MAGIC requests.

# COMMAND ----------

records = list(play(list(scenarios.values()), spark))
generation_of = {scenario.name: generation for generation, scenario in scenarios.items()}
messages = spark.createDataFrame(
    pd.DataFrame(
        {
            "generation": generation_of[record["org"]],
            "minute": (datetime.fromisoformat(record["at"]) - reference.start) // timedelta(minutes=1),
            "type": record["type"],
            "sender": record["from"],
            "to": ",".join(record["to"]),
            "numbers": record["carries"] or record["asks"],
        }
        for record in records
        if record["kind"] == "message"
    )
)
messages.where("type = '0x8'").orderBy("generation", "minute", "to").toPandas()

# COMMAND ----------
# MAGIC %md
# MAGIC ## Source selection
# MAGIC
# MAGIC * **2000** looks for one store with all missing changes and ignores preferred sources. FAR's version ranks above that of
# MAGIC   the local NEAR, and PREF is incomplete, so ASKER requests all five changes from FAR.
# MAGIC * **2003, 2007 and modern** split the request. ASKER requests three changes from the preferred source, PREF, and two
# MAGIC   from the cheapest source, NEAR. Version matters only when costs are equal.
# MAGIC * **PREF** is missing two changes and has no local source. After the longer remote timeout, it requests them from FAR at
# MAGIC   cost 20.

# COMMAND ----------

asker_requests = messages.where("type = '0x8' AND sender = 'ASKER'")
requests = (
    asker_requests.groupBy("to").pivot("generation", GENERATIONS).agg(F.max("numbers")).toPandas().set_index("to").fillna("")
)
requests

# COMMAND ----------
# MAGIC %md
# MAGIC ## Time to converge
# MAGIC
# MAGIC Recovery has three phases:
# MAGIC
# MAGIC 1. The gaps are undetected until a status message is sent. Exchange 2007 sends it a day after the last change, 2000 and
# MAGIC    2003 at the next 00:15 or 12:15 after that, and `modern` after an hour.
# MAGIC 2. ASKER waits for the local backfill timeout: six hours from detection, or five minutes in `modern`.
# MAGIC 3. PREF waits for the remote timeout: twelve hours from detection, or fifteen minutes in `modern`.

# COMMAND ----------


def when(kind: str, sender: str):
    """Return the minute for messages of this type and sender, and null for other rows."""
    return F.when((F.col("type") == kind) & (F.col("sender") == sender), F.col("minute"))


ROUND = reference.interval // timedelta(minutes=1)  # messages arrive one round after they are sent
moments = (
    messages.groupBy("generation")
    .agg(
        F.max(when("0x4", "NEAR")).alias("lost"),
        F.min(when("0x10", "NEAR")).alias("status sent"),
        F.min(when("0x8", "ASKER")).alias("ASKER asks"),
        F.min(when("0x8", "PREF")).alias("PREF asks"),
        (F.max(F.when(F.col("type") == "0x80000004", F.col("minute"))) + ROUND).alias("equal"),
    )
    .toPandas()
    .set_index("generation")
    .sort_index()
)
moments.map(lambda minute: show_duration(timedelta(minutes=minute)))

# COMMAND ----------

from plotly.graph_objects import Bar, Figure

figure = Figure()
for name, begins, ends, colour in (
    ("gap undetected", "lost", "status sent", "#b8b8b8"),
    ("ASKER waits", "status sent", "ASKER asks", "#d9823b"),
    ("PREF waits", "ASKER asks", "equal", "#2f6f8f"),
):
    hours = (moments[ends] - moments[begins]) / 60
    figure.add_trace(Bar(y=moments.index, x=hours, base=moments[begins] / 60, orientation="h", name=name, marker_color=colour))
figure.update_layout(barmode="overlay", title="Hours to converge", height=280)
figure.update_yaxes(autorange="reversed", type="category")
show(figure)

# COMMAND ----------
# MAGIC %md
# MAGIC All four organizations eventually converge.

# COMMAND ----------

ends = {generation_of[record["org"]]: record for record in records if record["kind"] == "end"}
pd.DataFrame({generation: {key: record[key] for key in ("converged", "missing")} for generation, record in ends.items()})

# COMMAND ----------
# MAGIC %md
# MAGIC ## Two exercises
# MAGIC
# MAGIC 1. Give the 2003 organization the `source_order` of 2000. Which source is selected, and which sort key decides?
# MAGIC 2. Which `modern` option saves the most time? Apply one at a time to the other profiles and redraw the chart.
