# Databricks notebook source
# MAGIC %md
# MAGIC # Replicating a table
# MAGIC
# MAGIC You will learn to keep a Delta table equal at two sites that both write to it: through an outage and its backfill, a
# MAGIC conflict, and a mistake that `RESTORE` undoes. Each site has its own schema and its own lake. See `pfspark docs replicate`.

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
import time
from pathlib import Path

from pfspark import cntext
from pfspark.lake import Lake
from pfspark.query.reporting.plots import picture, show
from pfspark.spark.session import open_session

spark = open_session()
SITES = ("redmond", "paris")
if "dbutils" in globals():  # drop and recreate two catalog schemas per site
    dbutils.widgets.text("course", f"`{spark.catalog.currentCatalog()}`.pfspark_course")
    locations = {site: dbutils.widgets.get("course") + f"_table_{site}" for site in SITES}
    schemas = {site: f"{location}_sales" for site, location in locations.items()}
    tables = {site: f"{schema}.products" for site, schema in schemas.items()}
    for name in *locations.values(), *schemas.values():
        spark.sql(f"DROP SCHEMA IF EXISTS {name} CASCADE")
    spark.sql(f"CREATE SCHEMA {schemas['redmond']}")
else:
    directory = Path(tempfile.mkdtemp())
    locations = {site: str(directory / site / "lake") for site in SITES}
    schemas = {site: str(directory / site / "sales") for site in SITES}
    tables = {site: f"delta.`{schema}/products`" for site, schema in schemas.items()}

# COMMAND ----------
# MAGIC %md
# MAGIC ## Make the first copy
# MAGIC
# MAGIC A call of `replicate` receives what the other site has sent, makes a *pass* over each table of the schema, and sends. A pass
# MAGIC turns a table's changes into batches of rows, and writes those of the other site. Paris has no table yet, so it gets one.
# MAGIC
# MAGIC A site waits some minutes before it requests a missing batch. This notebook shortens that timeout to a second.

# COMMAND ----------

organization = {
    "profile": "modern",
    "policy": {"backfill_timeouts_local": ["1s", "15m", "1h"], "backfill_timeouts_remote": ["1s", "1h", "4h"]},
    "hosts": {site: {"lake": location} for site, location in locations.items()},
}
lakes = {site: Lake.create(location, spark) for site, location in locations.items()}
for site, lake in lakes.items():
    lake.apply(organization, site=site)


def replicate(*sites: str, rounds: bool = True) -> None:
    """Make a call at each site in turn. Without rounds, it neither receives nor sends."""
    for site in sites:
        lakes[site].replicate(schemas[site], keys={"products": "sku"}, folder="/sales", rounds=rounds)


def prices() -> dict[str, dict[str, int]]:
    return {site: dict(spark.table(table).orderBy("sku").collect()) for site, table in tables.items()}


rows = "VALUES ('chair', 45), ('desk', 120), ('lamp', 30) AS products(sku, price)"
spark.sql(f"CREATE TABLE {tables['redmond']} USING delta TBLPROPERTIES (delta.enableChangeDataFeed = true) AS {rows}")
replicate("redmond", "paris")
copied = prices()
copied

# COMMAND ----------
# MAGIC %md
# MAGIC ## Write at both sites during an outage
# MAGIC
# MAGIC While the link is down, neither site receives from the other. Both keep working, and both change the price of the desk.
# MAGIC
# MAGIC A site that merely cannot read its peer gets the waiting messages later. This outage is worse: Paris runs a round as
# MAGIC `disconnected`, so Redmond's message is lost.

# COMMAND ----------

spark.sql(f"UPDATE {tables['redmond']} SET price = 130 WHERE sku = 'desk'")
spark.sql(f"UPDATE {tables['paris']} SET price = 110 WHERE sku = 'desk'")
spark.sql(f"DELETE FROM {tables['paris']} WHERE sku = 'lamp'")
replicate("redmond")
lakes["paris"].run(flush=True, disconnected=["paris"])
replicate("paris", rounds=False)
apart = prices()
apart

# COMMAND ----------
# MAGIC %md
# MAGIC ## See the outage as a gap
# MAGIC
# MAGIC A table replicates like any public folder: each batch has a change number, and each message includes its sender's set of
# MAGIC change numbers (CNSet). When the link is back, Redmond adds a shelf. That message shows Paris that it lacks an earlier
# MAGIC batch, and Paris records the gap in its backfill array.

# COMMAND ----------


def cnsets(title: str) -> dict[str, dict[str, str]]:
    """Plot and return the batches that each site has applied, and those that it knows to be missing."""
    states = {site: lake.state(folder="/sales/products").first() for site, lake in lakes.items()}
    applied, missing = ({site: cntext.parse(state[name]) for site, state in states.items()} for name in ("applied", "missing"))
    show(picture(applied, missing, title=title))
    return {site: {"applied": state["applied"], "missing": state["missing"]} for site, state in states.items()}


spark.sql(f"INSERT INTO {tables['redmond']} VALUES ('shelf', 80)")
replicate("redmond")
lakes["paris"].run(flush=True)
with_gap = cnsets("The batches of the table after the outage")
with_gap

# COMMAND ----------
# MAGIC %md
# MAGIC ## Backfill the gap
# MAGIC
# MAGIC After the timeout, Paris requests the missing range, Redmond responds, and Paris applies the batch. The table is not
# MAGIC copied again. Paris's `backfill` table records the detection of the gap (`heard`) and the request (`asked`).

# COMMAND ----------

time.sleep(2)  # let the timeout expire
replicate("paris", "redmond", "paris")
backfilled = cnsets("The batches of the table after backfill")
backfill = lakes["paris"].sql("""
    SELECT step, origin, cn_min, cn_max, of AS source
    FROM backfill JOIN folder_paths USING (org, store, folder)
    WHERE path = '/sales/products' ORDER BY round, attempt
""")
backfill_steps = backfill.toPandas()
backfill_steps

# COMMAND ----------
# MAGIC %md
# MAGIC ## Settle the conflict
# MAGIC
# MAGIC The new shelf and the deleted lamp merge. For the desk, the later commit wins at both sites. The other version is listed until
# MAGIC somebody changes that row again, or keeps one of the two versions.

# COMMAND ----------

merged = prices()
conflicts = lakes["redmond"].table_conflicts("products").toPandas()
conflicts

# COMMAND ----------

lakes["redmond"].settle_conflicts("products", keep="winner")
replicate("redmond", "paris")
unsettled = lakes["paris"].table_conflicts("products").count()
unsettled

# COMMAND ----------
# MAGIC %md
# MAGIC ## Undo a mistake
# MAGIC
# MAGIC An update without a `WHERE` clause replicates like any other. So does Delta's `RESTORE`, which undoes it at both sites.

# COMMAND ----------

good_version = spark.sql(f"DESCRIBE HISTORY {tables['paris']} LIMIT 1").first()["version"]
spark.sql(f"UPDATE {tables['paris']} SET price = 0")
replicate("paris", "redmond")
mistaken = prices()
spark.sql(f"RESTORE TABLE {tables['paris']} TO VERSION AS OF {good_version}")
replicate("paris", "redmond")
restored = prices()
restored

# COMMAND ----------
# MAGIC %md
# MAGIC ## Keep a column at one site
# MAGIC
# MAGIC The customers' names must stay in Redmond. Both sites declare which columns replicate and who may write, before the table
# MAGIC exists. The names then enter no lake. See `pfspark docs sharing`.

# COMMAND ----------

declared = {"sales": {"tables": {"customers": {"key": "id", "columns": ["id", "country"], "writers": ["redmond"]}}}}
for lake in lakes.values():
    lake.apply(organization | {"schemas": declared})
customers = {site: "customers".join(table.rsplit("products", 1)) for site, table in tables.items()}
spark.sql(f"CREATE TABLE {customers['redmond']} USING delta AS SELECT 1 AS id, 'FR' AS country, 'first customer' AS name")
replicate("redmond", "paris")
shared_columns = {site: spark.table(table).columns for site, table in customers.items()}
for lake in lakes.values():
    lake.close()
shared_columns

# COMMAND ----------
# MAGIC %md
# MAGIC ## Two exercises
# MAGIC
# MAGIC 1. Let Paris delete the desk in the outage, instead of changing its price. Which version wins, and what is listed?
# MAGIC 2. Add a column at Redmond in the outage, and fill it for the desk. What does the winning row have in that column?
