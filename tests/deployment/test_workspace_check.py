"""The notebook that checks a Databricks workspace."""

import json
import runpy
import subprocess
import sys
from types import SimpleNamespace

import pytest

from pfspark.errors import LakeError
from pfspark.lake import Lake
from pfspark.spark.runtime.installation import jar_files
from tests.support import compute
from tests.support.connect import FOR_SMALL_LAKES
from tests.support.processes import ROOT, SHORT_LIVED, environment

NOTEBOOK = str(ROOT / "notebooks" / "08_databricks.py")
STEPS = ["create", "replicate", "backfill", "time travel", "stream", "table", "maintain", "audit", "clean up"]
SCRIPT = f"""
import runpy
seen = runpy.run_path({NOTEBOOK!r})
assert not any(map(seen["spark"].catalog.databaseExists, (seen["schema"], seen["published"])))
print(seen["report"].to_json(orient="records"))
if "calls" not in globals():  # otherwise tests.support.compute has started the session, and still needs it
    seen["spark"].stop()
"""


@pytest.mark.exhaustive
@pytest.mark.data_loss
@pytest.mark.parametrize("kind", ["connect", "dedicated", "serverless"])
def test_every_step_passes(kind, service, tmp_path):
    """`connect` is an ordinary Spark Connect session, which may be cloned and has the test session's settings."""
    (script := tmp_path / "check.py").write_text(SCRIPT)
    settings = SHORT_LIVED | FOR_SMALL_LAKES | {"spark.jars": ",".join(map(str, jar_files())), "spark.driver.memory": "3g"}
    command = compute.command(kind, service if kind == "serverless" else settings, script)
    env = environment(PYSPARK_PYTHON=sys.executable, SPARK_LOCAL_IP="127.0.0.1")
    if kind == "connect":
        command, env = [sys.executable, script], env | {"SPARK_REMOTE": service, "SPARK_CONNECT_MODE_ENABLED": "1"}
    done = subprocess.run(command, cwd=tmp_path, env=env, capture_output=True, text=True)
    assert done.returncode == 0, done.stderr[-9000:]
    report = json.loads(done.stdout.splitlines()[-1])
    print(report)
    assert [(row["step"], row["result"]) for row in report] == [(step, "passed") for step in STEPS]


@pytest.mark.integration
@pytest.mark.data_loss
def test_failed_check_raises_and_drops_only_its_own_schema(spark, monkeypatch):
    def refuse(*args):
        raise LakeError("No permission.")

    monkeypatch.setattr(Lake, "create", refuse)
    monkeypatch.chdir(ROOT / "notebooks")
    values = {}
    widgets = SimpleNamespace(text=values.setdefault, get=values.get)
    spark.sql("CREATE SCHEMA pfspark_course_check")
    before = spark.catalog.listDatabases()
    with pytest.raises(RuntimeError, match=r"(?s)create +failed: LakeError.*clean up +passed"):
        runpy.run_path(NOTEBOOK, {"dbutils": SimpleNamespace(widgets=widgets)})
    assert spark.catalog.listDatabases() == before
    spark.sql("DROP SCHEMA pfspark_course_check")
