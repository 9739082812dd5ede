"""pfspark as a batch job on a cluster, run with the spark-submit that pip installs.

One job, `tests/support/batch_job.py`, serves all tests, because its driver and each executor are new JVMs.
"""

from __future__ import annotations

import json
import shutil
import subprocess
import sys
import venv
import zipfile
from importlib.metadata import distribution
from pathlib import Path
from typing import Any, NamedTuple

import pytest
from hatchling.builders.wheel import WheelBuilder
from packaging.requirements import Requirement
from pyspark.sql import SparkSession

from pfspark.lake import Lake
from pfspark.mail import discovery, processes
from pfspark.spark.runtime.tuning import SMALL_SETTINGS
from tests.support import batch_job, cluster
from tests.support.lakes import failed_checks
from tests.support.processes import ROOT, SHORT_LIVED, environment, spark_submit

pytestmark = pytest.mark.integration

LAUNCHER = f"""
import sys
sys.path.insert(0, {str(ROOT)!r})  # only for the driver
from tests.support import batch_job
batch_job.main()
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


class Job(NamedTuple):
    directory: Path
    process: subprocess.CompletedProcess[str]

    def result(self, step: str) -> Any:
        """Return the result of a step of `batch_job`."""
        file = self.directory / f"{step}.json"
        assert file.exists(), self.process.stdout[-5000:] + self.process.stderr[-3000:]
        return json.loads(file.read_text())


@pytest.fixture(scope="module")
def job(with_gaps: Path, tmp_path_factory: pytest.TempPathFactory, request: pytest.FixtureRequest) -> Job:
    """The finished job. Its executors have a Python without packages, and get an archive as the manual describes."""
    directory = tmp_path_factory.mktemp("job")
    shutil.copytree(with_gaps, directory / "lake")
    (directory / "job.py").write_text(LAUNCHER)
    venv.create(directory / "bare", symlinks=True)
    bare = str(directory / "bare/bin/python")
    env = environment(PYSPARK_PYTHON=bare, PYSPARK_DRIVER_PYTHON=sys.executable, **cluster.ENVIRONMENT)
    del env["PYTHONPATH"]
    for package in ("pfspark", "pyarrow"):
        assert subprocess.run([bare, "-c", f"import {package}"], env=env, cwd=directory, capture_output=True).returncode == 1

    settings = cluster.cluster_settings(directory / "events", executors=1)  # its replacement is the second
    settings |= SHORT_LIVED | {"spark.executorEnv.PYTHONPATH": "deps"}
    if not request.config.getoption("--exhaustive"):  # in CI, the job of test_readme.py has Spark's own settings for plans
        settings |= SMALL_SETTINGS
    steps = ["play"] * any(getattr(item, "function", None) is test_play_converges for item in request.session.items)
    command = spark_submit("--archives", f"{build_archive(directory)}#deps", "job.py", *steps, settings=settings)
    return Job(directory, subprocess.run(command, env=env, cwd=directory, capture_output=True, text=True))


@pytest.mark.data_loss
def test_backfill_survives_a_killed_executor(job: Job, backfilled: Path, spark: SparkSession) -> None:
    assert [record["kind"] for record in job.result("run_with_killed_executor")].count("round") == 1
    assert not any(job.directory.glob("lake/_scratch/*"))
    cluster.assert_same_lake(job.directory / "lake", backfilled, spark)
    assert failed_checks(Lake.open(job.directory / "lake", spark)) == set()


def test_round_ran_on_executors_and_lost_one_before_it_wrote(job: Job) -> None:
    events = job.directory / "events"
    jobs = cluster.logged(events, "JobStart")
    appends = [each for each in jobs if each["Properties"].get("spark.job.description", "").endswith("append: changes")]
    lost = cluster.logged(events, "ExecutorRemoved")[0]
    assert jobs[0]["Submission Time"] < lost["Timestamp"] < appends[0]["Submission Time"]
    workers = {task["Task Info"]["Executor ID"] for task in cluster.logged(events, "TaskEnd")}
    assert len(workers) >= 2 and "driver" not in workers


def test_event_log_has_an_sql_execution_for_each_step(job: Job) -> None:
    steps = [each["Properties"] for each in cluster.logged(job.directory / "events", "JobStart")]
    steps = [each for each in steps if each.get("spark.job.description", "").startswith("pfspark round")]
    assert steps and all("spark.sql.execution.id" in each for each in steps if "append" not in each["spark.job.description"])


def test_run_prints_its_rounds_and_messages(job: Job) -> None:
    assert {record["kind"] for record in job.result("run_with_killed_executor")} == {"round", "message"}


@pytest.mark.exhaustive
def test_play_converges(job: Job) -> None:
    [end] = [record for record in job.result("play") if record["kind"] == "end"]
    assert end["converged"] and end["missing"] == 0


def test_archive_ships_package_and_dependencies_to_workers(job: Job) -> None:
    assert job.result("parse_on_executors") == sum(map(len, processes.read_locally(discovery.discover([batch_job.MBOX]).sources)))


def test_plans_are_reused_and_are_released_with_their_context(job: Job) -> None:
    assert job.result("restart_context") == {"reused before": True, "reused after": True, "released": True}


def test_failing_command_writes_results(job: Job) -> None:
    """After an I/O or Spark error the handler checks the JVM, which is not a child process under spark-submit."""
    done, written = job.process, job.result("results")
    assert "Traceback" not in done.stdout + done.stderr
    assert (done.returncode, written["exit_code"], written["status"], written["message"]) == (1, 1, "error", "not writable")
