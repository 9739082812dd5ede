"""pfspark as a batch job, run with the spark-submit that pip installs."""

from __future__ import annotations

import json
import os
import subprocess
import sys
import venv
import zipfile
from importlib.metadata import distribution
from pathlib import Path

import pytest
from hatchling.builders.wheel import WheelBuilder
from packaging.requirements import Requirement
from pyspark.sql import SparkSession

from pfspark.lake import Lake
from pfspark.mail import discovery, processes
from pfspark.spark.runtime.installation import jar_files
from tests.support.lakes import DAY, LakeCopier
from tests.support.processes import PFSPARK, ROOT, SHORT_LIVED, SPARK_HOME, environment, spark_submit

pytestmark = pytest.mark.integration

SCENARIO = ROOT / "conf" / "scenarios" / "post_and_replicate.toml"
SEPARATOR = "end of a command"


def submit(script: Path, *args: str) -> subprocess.CompletedProcess[str]:
    """Run a script with spark-submit, in the script's directory."""
    env = environment(PYSPARK_PYTHON=sys.executable, SPARK_HOME=str(SPARK_HOME))
    return subprocess.run(spark_submit(str(script), *args), env=env, cwd=script.parent, capture_output=True, text=True)


def test_round_as_a_batch_job(copy_new_lake: LakeCopier, spark: SparkSession, tmp_path: Path) -> None:
    path, script = copy_new_lake("lake"), tmp_path / "submit.py"
    script.write_text(PFSPARK)
    done = submit(script, "round", "--now", f"{DAY}00:00:00Z", "--lake", str(path))
    assert done.returncode == 0, done.stdout[-3000:] + done.stderr[-3000:]
    with Lake.open(path, spark) as lake:
        assert [(item["store"], item["name"]) for item in lake.lines("items")] == [("PFS1", "first")]


@pytest.mark.exhaustive
def test_play_round_and_run_as_batch_jobs(spark: object, tmp_path: Path) -> None:
    """The commands share one job, to start one JVM. Depends on `spark`, which downloads the Delta jars."""
    lake = ("--lake", str(tmp_path / "lake"), "--json")
    earlier = [["play", str(SCENARIO), *lake], ["round", "--now", "2026-02-01", *lake]]
    script = tmp_path / "submit.py"
    script.write_text(f"""
from pfspark import cli
for args in {earlier!r}:
    assert cli.run(args) == 0
    print({SEPARATOR!r}, flush=True)
{PFSPARK}
""")
    done = submit(script, "run", "--until", "2026-02-03", *lake)
    assert done.returncode == 0, done.stdout[-3000:] + done.stderr[-3000:]
    played, one_round, run = (
        [json.loads(line) for line in output.splitlines() if line.startswith("{")] for output in done.stdout.split(SEPARATOR)
    )
    [end] = [record for record in played if record["kind"] == "end"]
    assert end["converged"] and end["missing"] == 0
    assert one_round[-1]["kind"] == "round"
    assert {record["kind"] for record in run} <= {"round", "message"}


@pytest.mark.exhaustive
@pytest.mark.usefixtures("spark")  # downloads the Delta jars
def test_failing_command_writes_results(tmp_path: Path) -> None:
    """After an I/O or Spark error the handler checks the JVM, which is not a child process under spark-submit."""
    with Lake.create(tmp_path / "lake") as lake:
        lake.organization(profile="modern")
    script, results = tmp_path / "submit.py", tmp_path / "results.json"
    script.write_text(f"""
import os, sys
from pyspark.sql import SparkSession
SparkSession.builder.getOrCreate()
sys.stdout = open(os.devnull)  # read-only, so printing the round raises an OSError
{PFSPARK}
""")
    done = submit(script, "round", "--json", "--lake", str(tmp_path / "lake"), "--results", str(results))
    assert "Traceback" not in done.stdout + done.stderr
    written = json.loads(results.read_text())
    assert (done.returncode, written["exit_code"], written["status"], written["message"]) == (1, 1, "error", "not writable")


PARSE_ON_EXECUTORS = """
import sys
from pathlib import Path
from pfspark.mail import discovery, executors
from pfspark.spark.session import open_session

print("parsed", executors.read(open_session(), discovery.find([Path(sys.argv[1])])).where("sha256 is not null").count())
"""


def dependencies(package: str) -> set[str]:
    required = map(Requirement, distribution(package).requires or ())
    direct = {distribution(each.name).name for each in required if not each.marker or each.marker.evaluate({"extra": ""})}
    return direct.union(*map(dependencies, direct))


def build_archive(directory: Path) -> Path:
    """Zip what `pip install --target` would install, using this environment instead of the network."""
    [wheel] = WheelBuilder(str(ROOT)).build(directory=str(directory), versions=["standard"])
    path = Path(wheel).rename(directory / "deps.zip")
    with zipfile.ZipFile(path, "a", strict_timestamps=False) as archive:
        for package in dependencies("pfspark"):
            for file in distribution(package).files:
                if file.suffix != ".pyc" and ".." not in file.parts:
                    archive.write(file.locate(), str(file))
    return path


@pytest.mark.exhaustive
@pytest.mark.usefixtures("spark")  # downloads the Delta jars
def test_archive_ships_package_and_dependencies_to_workers(tmp_path: Path) -> None:
    """The recipe of the manual, on an executor process whose Python has no packages."""
    venv.create(tmp_path / "bare", symlinks=True)
    bare, script, mbox = str(tmp_path / "bare/bin/python"), tmp_path / "job.py", ROOT / "conf" / "demo.mbox"
    script.write_text(PARSE_ON_EXECUTORS)
    env = environment(PYSPARK_PYTHON=bare, PYSPARK_DRIVER_PYTHON=sys.executable, SPARK_HOME=str(SPARK_HOME))
    env |= {"SPARK_SCALA_VERSION": "2.13", "SPARK_LOCAL_IP": "127.0.0.1"}
    del env["PYTHONPATH"]
    for package in ("pfspark", "pyarrow"):
        assert subprocess.run([bare, "-c", f"import {package}"], env=env, cwd=tmp_path, capture_output=True).returncode == 1

    settings = SHORT_LIVED | {
        "spark.master": "local-cluster[1,1,1024]",
        "spark.executor.extraClassPath": os.pathsep.join(map(str, jar_files())),
        "spark.executorEnv.PYTHONPATH": "deps",
    }
    command = spark_submit("--archives", f"{build_archive(tmp_path)}#deps", str(script), str(mbox), settings=settings)
    done = subprocess.run(command, env=env, cwd=tmp_path, capture_output=True, text=True)
    assert done.returncode == 0, done.stdout[-3000:] + done.stderr[-3000:]
    assert f"parsed {sum(map(len, processes.read_locally(discovery.find([mbox]))))}" in done.stdout.splitlines()
