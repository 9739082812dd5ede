# Databricks notebook source
# MAGIC %md
# MAGIC # On Databricks
# MAGIC
# MAGIC You will learn to create a lake in a catalog schema, query past rounds in SQL and schedule rounds as a job. On
# MAGIC Databricks, the `course` widget sets the catalog and schema prefix. Elsewhere, the notebook uses `spark_catalog` on any
# MAGIC Spark session with Delta. Each run drops and recreates its schema.

# COMMAND ----------

from os.path import abspath

requirement = abspath("..") + "[pictures]"  # %pip may run in another directory than the notebook

# COMMAND ----------

# MAGIC %pip install -q "{requirement}"

# COMMAND ----------

# MAGIC %restart_python

# COMMAND ----------

from datetime import UTC, datetime, timedelta

import pandas as pd

from pfspark import cntext
from pfspark.lake import Lake
from pfspark.query.reporting.plots import picture, show
from pfspark.spark.session import open_session

spark = open_session()
course = "spark_catalog.pfspark_course"
if "dbutils" in globals():
    dbutils.widgets.text("course", "main.pfspark_course")
    course = dbutils.widgets.get("course")
schema = course + "_databricks"
spark.sql(f"DROP SCHEMA IF EXISTS {schema} CASCADE")
lake = Lake.create(schema, spark)

# COMMAND ----------
# MAGIC %md
# MAGIC ## Create a lake in a schema
# MAGIC
# MAGIC The lake consists of managed tables. Queries need read access to the schema, and edits also need permission to append to
# MAGIC `content` and `edits`. A single writer runs the rounds.

# COMMAND ----------

morning = datetime(2026, 1, 5, 8, tzinfo=UTC)
lake.organization(profile="modern", start=morning)
for store in ("PFS1", "PFS2"):
    lake.store(store, "Redmond")
lake.folder_create("PFS1", "/Sales", ["PFS1", "PFS2"], at=morning)
lake.post("PFS1", "/Sales", "the offer", name="offer", at=morning + timedelta(minutes=5))
lake.run(until=morning + timedelta(minutes=30))
lake.post("PFS2", "/Sales", "the answer", name="answer", at=morning + timedelta(hours=1))
lake.run(until=morning + timedelta(hours=2))
lake

# COMMAND ----------
# MAGIC %md
# MAGIC ## Query the tables in SQL
# MAGIC
# MAGIC Rounds append rows tagged with a `round` number. The ledger (the `rounds` table) records each round's time and table
# MAGIC versions, so you can read a past round with Delta time travel. See `pfspark docs tables`.

# COMMAND ----------

rounds = spark.sql(
    f"SELECT round, turns[0].now AS round_time, versions FROM {schema}.rounds WHERE kind = 'played' ORDER BY round"
)
first, *_, last = rounds.collect()


def committed(row) -> str:
    """Select the committed rounds up to a ledger row. An interrupted round can leave rows with other numbers."""
    return f"SELECT round FROM {schema}.rounds WHERE round <= {row['round']} AND kind <> 'opened'"


def change_counts(row) -> dict[str, int]:
    """Count the content changes that each store had applied by the end of a round."""
    counts = spark.sql(f"""
        SELECT store, sum(cn_max - cn_min + 1) AS numbers
        FROM {schema}.state VERSION AS OF {row["versions"]["state"]}
        WHERE entry = 'applied' AND folder <> '1-1' AND startswith(about, store) AND round IN ({committed(row)})
        GROUP BY store""")
    return {each["store"]: each["numbers"] for each in counts.collect()}


then, now = change_counts(first), change_counts(last)
pd.DataFrame({"after the first round": then, "after the last": now}).fillna(0)

# COMMAND ----------
# MAGIC %md
# MAGIC With the `round` column, one query is enough to reconstruct the CNSets after every round.

# COMMAND ----------

written = spark.sql(f"""
    SELECT round, store, origin, cn_min, cn_max FROM {schema}.state
    WHERE entry = 'applied' AND folder <> '1-1' AND startswith(about, store) AND round IN ({committed(last)})
    ORDER BY round""").toPandas()
held = {}
for number in sorted(written["round"].unique()):
    so_far = written[written["round"] <= number]
    for store in ("PFS1", "PFS2"):
        by_origin = so_far[so_far["store"] == store].groupby("origin")
        ranges = {origin: cntext.canonical(zip(group["cn_min"], group["cn_max"], strict=True)) for origin, group in by_origin}
        held[f"round {number}  {store}"] = ranges
sets = picture(held, title="CNSets after each round that applied changes")
show(sets)

# COMMAND ----------
# MAGIC %md
# MAGIC ## Query a state table
# MAGIC
# MAGIC Replica lists, backfill arrays and messages in flight are state tables. A round appends new rows for each key that it
# MAGIC changes, so keep the latest committed round per key and then drop the tombstones.

# COMMAND ----------

plain_lists = spark.sql(f"""
    WITH versions AS (
        SELECT *, max(round) OVER (PARTITION BY org, store, folder) AS latest
        FROM {schema}.replica_lists VERSION AS OF {first["versions"]["replica_lists"]}
        WHERE round IN ({committed(first)})
    )
    SELECT * EXCEPT (deleted, round, latest) FROM versions
    WHERE round = latest AND NOT deleted
    ORDER BY store, folder, peer""").toPandas()
plain_lists

# COMMAND ----------
# MAGIC %md
# MAGIC ## Query through the Lake API
# MAGIC
# MAGIC The `as_of` argument selects the table versions for you and excludes uncommitted rounds. `Lake.sql` also
# MAGIC selects the current rows of state tables, so the next cell has the same result. See `pfspark docs sql`.

# COMMAND ----------

lists = lake.sql("SELECT * FROM replica_lists ORDER BY store, folder, peer", as_of=first["round"]).toPandas()
lists

# COMMAND ----------

states = lake.state(as_of=first["round"]).where("folder = '/Sales'")
states.select("store", "folder", "applied").toPandas()

# COMMAND ----------

diff = lake.diff(first["round"]).where("folder = '/Sales'").select("store", "what", "after").collect()
pd.DataFrame(diff, columns=["store", "what", "after"])

# COMMAND ----------
# MAGIC %md
# MAGIC ## Schedule rounds
# MAGIC
# MAGIC The asset bundle `conf/databricks.yml` deploys the wheel and three jobs on serverless or classic compute. One runs
# MAGIC rounds and checks for overdue work every 15 minutes, one runs nightly maintenance and an audit, and one runs these
# MAGIC notebooks. Concurrent writers are rejected. See `pfspark docs deployment`.
# MAGIC
# MAGIC The next cell runs a round, the check and the audit from Python.

# COMMAND ----------

result = lake.round()
late = lake.overdue(timedelta(hours=6), as_of=result.round)
audit = {record["id"]: record["rows"] for record in lake.audit() if record["kind"] == "check"}
lake.close()
{"round": result.round, "overdue": late, "violations": {id: rows for id, rows in audit.items() if rows}}

# COMMAND ----------
# MAGIC %md
# MAGIC ## Two exercises
# MAGIC
# MAGIC 1. Write a SQL view over `messages` and `receipts` that counts sent and lost deliveries per day and pair of stores.
# MAGIC 2. Grant a user only read access to the schema and permission to append to `content` and `edits`. Which of `post`,
# MAGIC    `round` and `why` can they run?
