# Databricks notebook source
# MAGIC %md
# MAGIC # Why is an item missing?
# MAGIC
# MAGIC You will learn to find out why an item is missing from a store, since when, and what will happen next. `why` derives its
# MAGIC explanation from the replication rules, so you do not have to search event logs. You then run more rounds to check its
# MAGIC prediction. Finally, you do the backfill steps of a round by hand, with a join and a window function on the lake's Delta
# MAGIC tables. See `pfspark docs troubleshooting` and `pfspark docs lake-tables`.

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
from pyspark.sql import DataFrame, Window
from pyspark.sql import functions as F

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
SITES = {"PFS1": "Redmond", "PFS2": "Redmond", "PFS3": "Paris", "PFS4": "Tokyo"}
for store, site in SITES.items():
    lake.store(store, site)
lake.link("Tokyo", "Paris", cost=5)
lake.link("Tokyo", "Redmond", cost=10)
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
# MAGIC Every message includes its sender's CNSet, so PFS2 detects the gap when a second item arrives. It waits before requesting
# MAGIC backfill, in case the first message is only delayed: six hours for a source in its own site, and twelve for any other.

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
past_explanation[["says", "because"]]

# COMMAND ----------
# MAGIC %md
# MAGIC ## A round by hand
# MAGIC
# MAGIC A round finds gaps and chooses their sources with ordinary DataFrame operations. To repeat them, make a larger gap in a
# MAGIC folder with four replicas. PFS4 misses changes 3 to 7 of PFS1, and PFS3 misses 6 and 7. Then the other three stores each
# MAGIC post an item, and so report their CNSets to PFS4.

# COMMAND ----------

evening = morning + timedelta(hours=10)
lake.folder_create("PFS1", "/Plans", list(SITES), at=evening)
steps = [(["PFS1"] * 2, []), (["PFS1"] * 3, ["PFS4"]), (["PFS1"] * 2, ["PFS3", "PFS4"]), (["PFS1", "PFS2", "PFS3"], [])]
lake.run(until=evening + timedelta(minutes=30))
for hour, (authors, disconnected) in enumerate(steps, 1):
    for number, author in enumerate(authors):
        lake.post(author, "/Plans", b"a plan", name=f"plan-{hour}-{number}", at=evening + timedelta(hours=hour))
    lake.run(until=evening + timedelta(hours=hour, minutes=30), disconnected=disconnected)
round_with_gap = lake.rounds().agg(F.max("round")).first()[0]
lake.run(until=evening + timedelta(hours=17))  # the timeout for a source in another site is 12 hours
round_after_backfill = lake.rounds().agg(F.max("round")).first()[0]
folder_id = lake.sql("SELECT folder FROM folder_paths WHERE path = '/Plans'").first()["folder"]
lake.close()

# COMMAND ----------
# MAGIC %md
# MAGIC ### Read the Delta tables
# MAGIC
# MAGIC The lake is closed, and the rest is plain Spark. The ledger, `rounds`, has the Delta version of each table as of each
# MAGIC round. In the table `state`, a CNSet is a set of rows, each with a range from `cn_min` to `cn_max`.

# COMMAND ----------


def table_name(table: str) -> str:
    return f"{location}.{table}" if "dbutils" in globals() else f"delta.`{location}/{table}`"


def read(table: str, as_of: int) -> DataFrame:
    """Read the committed rows of a table as of a round, by Delta time travel."""
    ledger = spark.table(table_name("rounds")).where(f"round <= {as_of} AND kind <> 'opened'")
    version = ledger.where(f"round = {as_of}").first()["versions"][table]
    rows = spark.sql(f"SELECT * FROM {table_name(table)} VERSION AS OF {version}")
    return rows.join(ledger, "round", "left_semi") if "round" in rows.columns else rows


RANGE = ["origin", "cn_min", "cn_max"]
at_pfs4 = (F.col("store") == "PFS4") & (F.col("folder") == folder_id)
state = read("state", round_with_gap).where(at_pfs4)
received = state.where("entry = 'applied'").select(*RANGE)  # a store applies each change when it receives it
reported = state.where("entry = 'reported'").select(F.col("about").alias("peer"), *RANGE)
received.orderBy(*RANGE).toPandas()

# COMMAND ----------
# MAGIC %md
# MAGIC ### Find the missing ranges with a join
# MAGIC
# MAGIC PFS4 expects every change that a peer has reported. It is missing the expected CNSet minus the received one. To subtract,
# MAGIC join the expected ranges with the spaces between the received ranges, and keep the overlaps. No range is expanded into
# MAGIC its numbers, so a gap of a million changes is one row too.

# COMMAND ----------


def merge(ranges: DataFrame, keys: list[str]) -> DataFrame:
    """Merge the overlapping and adjacent ranges of each key."""
    in_order = Window.partitionBy(*keys).orderBy("cn_min", "cn_max")
    previous_end = F.max("cn_max").over(in_order.rowsBetween(Window.unboundedPreceding, -1))
    marked = ranges.withColumn("is_start", F.when(F.col("cn_min") <= previous_end + 1, 0).otherwise(1))
    runs = marked.withColumn("run", F.sum("is_start").over(in_order)).groupBy(*keys, "run")
    return runs.agg(F.min("cn_min").alias("cn_min"), F.max("cn_max").alias("cn_max")).drop("run")


def intersect(left: DataFrame, right: DataFrame, keys: list[str]) -> DataFrame:
    """Return the overlaps of the ranges that have the same key."""
    pairs = left.join(right.withColumnsRenamed({"cn_min": "low", "cn_max": "high"}), keys)
    overlaps = pairs.withColumns({"cn_min": F.greatest("cn_min", "low"), "cn_max": F.least("cn_max", "high")})
    return overlaps.where("cn_min <= cn_max").drop("low", "high")


def subtract(left: DataFrame, right: DataFrame, keys: list[str]) -> DataFrame:
    """Return the parts of the `left` ranges that no `right` range covers."""
    # Change numbers start at 1. With a range 0-0 for each key, every space follows a range, and the last one is open-ended.
    zero = left.select(*keys, F.lit(0).alias("cn_min"), F.lit(0).alias("cn_max"))
    covered = merge(right.unionByName(zero), keys)
    covered = covered.withColumn("next", F.lead("cn_min", default=2**62).over(Window.partitionBy(*keys).orderBy("cn_min")))
    spaces = covered.select(*keys, (F.col("cn_max") + 1).alias("cn_min"), (F.col("next") - 1).alias("cn_max"))
    return intersect(left, spaces, keys)


def backfill_array(as_of: int) -> DataFrame:
    """Read the gaps that the engine has recorded for PFS4: the rows of the latest round, unless they are a tombstone."""
    rows = read("backfill_array", as_of).where(at_pfs4)
    latest = rows.withColumn("latest", F.max("round").over(Window.partitionBy("store", "folder")))
    return merge(latest.where("round = latest AND NOT deleted").select(*RANGE), ["origin"])


expected = merge(reported.select(*RANGE), ["origin"])
gaps = subtract(expected, received, ["origin"])
gaps_by_hand = sorted(gaps.select(*RANGE).collect())
assert gaps_by_hand == sorted(backfill_array(round_with_gap).collect())
gaps_by_hand

# COMMAND ----------
# MAGIC %md
# MAGIC ### Rank the sources with a window function
# MAGIC
# MAGIC A source is a peer that has reported some of the missing changes. Exchange 2007 sorts the sources by availability,
# MAGIC preference, cost, server version, the number of missing changes that they have, and name. Here all are available, none is
# MAGIC preferred and the versions are equal, which leaves three sort keys.

# COMMAND ----------

offers = intersect(merge(reported, ["peer", "origin"]), gaps, ["origin"])
sites = read("stores", round_with_gap).select(F.col("store").alias("peer"), "site")
costs = read("links", round_with_gap).where("from_site = 'Tokyo'").select(F.col("to_site").alias("site"), "cost")
sources = offers.groupBy("peer").agg(F.sum(F.col("cn_max") - F.col("cn_min") + 1).alias("offered"))
best_first = Window.partitionBy("store").orderBy("cost", F.desc("offered"), "peer")
sources = sources.join(sites, "peer").join(costs, "site").withColumn("store", F.lit("PFS4"))
ranking = sources.withColumn("rank", F.row_number().over(best_first)).orderBy("rank").toPandas()
ranking

# COMMAND ----------
# MAGIC %md
# MAGIC PFS3 is the cheapest source, but has only a part of the gap. Each source is asked for what it offers, minus what the
# MAGIC better-ranked sources offer. The result equals the requests that the engine has recorded in the table `backfill`.

# COMMAND ----------

ranks = spark.createDataFrame(ranking[["peer", "rank"]])
ranked_offers = offers.join(ranks, "peer").select(F.col("rank").alias("offer_rank"), *RANGE)
better_offers = ranks.join(ranked_offers, F.col("offer_rank") < F.col("rank")).select("peer", *RANGE)
requests_by_hand = sorted(subtract(offers, better_offers, ["peer", "origin"]).select("peer", *RANGE).collect())
requests = read("backfill", round_after_backfill).where(at_pfs4).where("step = 'asked'")
assert requests_by_hand == sorted(requests.select("of", *RANGE).collect())  # `of` is the peer that was asked
requests_by_hand

# COMMAND ----------
# MAGIC %md
# MAGIC ### See the gap before and after
# MAGIC
# MAGIC Two Delta versions of the same tables show the gap open and filled.

# COMMAND ----------


def as_text(ranges: DataFrame) -> str:
    return ",".join(f"{origin}:{low}-{high}" for origin, low, high in sorted(ranges.collect()))


moments = {"before backfill": round_with_gap, "after backfill": round_after_backfill}
gap_history = pd.DataFrame(
    {
        "when": when,
        "round": as_of,
        "received": as_text(merge(read("state", as_of).where(at_pfs4).where("entry = 'applied'"), ["origin"])),
        "missing": as_text(backfill_array(as_of)),
    }
    for when, as_of in moments.items()
)
gap_history

# COMMAND ----------
# MAGIC %md
# MAGIC ## Two exercises
# MAGIC
# MAGIC 1. Suspend content replication with `lake.organization(suspended=True)` before the second post. Which cause is reported,
# MAGIC    and what resolves it?
# MAGIC 2. Remove the replica that has the only copy of an item. How does the result of `why` on the remaining store change hour
# MAGIC    by hour?
