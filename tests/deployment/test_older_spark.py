"""A catalog lake replicates on earlier versions of Spark, such as those of Databricks' long-term support runtimes."""

from __future__ import annotations

import json
import subprocess
import sys
from pathlib import Path

import pytest

from pfspark.config.resources import conf_folder
from pfspark.sim.player import play
from pfspark.sim.scenario import read
from tests.support import table_story
from tests.support.processes import ROOT, SHORT_LIVED
from tests.support.releases import find_python, separate_environment, virtual_environment

OLDER_JAVA = next((each for release in (17, 21) for each in Path("/usr/lib/jvm").glob(f"*-{release}-*/bin/java")), None)
"""Spark 4.0 and 4.1 do not start on Java 25."""

pytestmark = [pytest.mark.older_spark, pytest.mark.skipif(OLDER_JAVA is None, reason="needs Java 17 or 21 in /usr/lib/jvm")]

SCENARIO = "hole_and_backfill.toml"
"""Its rounds run the reused plans on different rows."""
REPLICATE = f"""
import json, os, runpy
from pyspark.sql import SparkSession
from pfspark import Lake
from pfspark.config.resources import conf_folder
from pfspark.sim.player import play
from pfspark.sim.scenario import read
from pfspark.spark.execution import small
from pfspark.spark.runtime.installation import delta_jars, find_java

jars = os.pathsep.join(map(str, delta_jars(find_java().path)))
settings = {SHORT_LIVED!r} | {{"spark.driver.extraClassPath": jars, "spark.driver.memory": "2g"}}
spark = SparkSession.builder.master("local[2]").config(map=settings).getOrCreate()
with Lake.create("spark_catalog.mail", spark) as lake:
    lake.organization(profile="modern", start="2026-01-05T00:00:00Z")
    lake.store("PFS1", "Redmond")
    lake.store("PFS2", "Redmond")
    lake.folder_create("PFS1", "/Sales", ["PFS1", "PFS2"], at="2026-01-05T00:00:00Z")
    offers = spark.createDataFrame([("offer", "Ten units")], "name string, body string")
    lake.submit(offers, "PFS1", "/Sales", at="2026-01-05T00:00:00Z")
    lake.run("2026-01-05T00:05:00Z")
    [item] = lake.items("PFS2", "/Sales", bodies=True).selectExpr("item", "name", "string(body)").collect()
    story = runpy.run_path({table_story.__file__!r})
    assert story["replicate"](lake, spark, "mail.products", "mail.copy") == story["EXPECTED"]
records = list(play(read([conf_folder() / "scenarios" / {SCENARIO!r}], conf_folder()), spark))
print(json.dumps(records))
assert small._children(spark).reuse.cache is not None, "plans are not reused"
print(spark.version, *item, sep=", ")
"""


@pytest.mark.parametrize(("version", "delta"), [("4.0.1", "4.0.1"), ("4.1.0", "4.1.0"), ("4.2.0", "4.4.0")])
def test_catalog_lake_replicates_in_a_supplied_session(version: str, delta: str, spark, tmp_path: Path) -> None:
    """Like a cluster, the environment has no delta-rs. It has the Python of Databricks, if this machine does."""
    requirements = ROOT, f"pyspark=={version}", f"delta-spark=={delta}"
    python = virtual_environment(tmp_path / "venv", find_python("3.12") or sys.executable, *requirements)
    env = separate_environment()
    env |= {"PYSPARK_PYTHON": str(python), "SPARK_LOCAL_IP": "127.0.0.1", "JAVA_HOME": str(OLDER_JAVA.parents[1])}
    done = subprocess.run([python, "-c", REPLICATE], cwd=tmp_path, env=env, capture_output=True, text=True)
    assert done.returncode == 0, done.stdout + done.stderr
    assert done.stdout.splitlines()[-1] == f"{version}, PFS1:1, offer, Ten units"
    expected = list(play(read([conf_folder() / "scenarios" / SCENARIO], conf_folder()), spark))
    assert json.loads(done.stdout.splitlines()[-2]) == expected
