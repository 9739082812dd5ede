"""The same backfill on separate executors, through Spark Connect, without the cache and on S3 gives the same tables."""

import shutil

import pytest

from pfspark.lake import Lake
from tests.support import cluster
from tests.support.lakes import failed_checks
from tests.support.processes import ROOT, python
from tests.support.s3 import s3_jars, s3_server

__all__ = ["s3_jars", "s3_server"]


@pytest.fixture(scope="module")
def with_gap(spark, tmp_path_factory):
    directory = tmp_path_factory.mktemp("gap") / "lake"
    cluster.create_lake_with_gap(directory, spark)
    return directory


@pytest.fixture(scope="module")
def expected(with_gap, spark):
    directory = shutil.copytree(with_gap, with_gap.with_name("expected"))
    cluster.run_backfill(directory, spark)
    return directory


@pytest.fixture
def directory(with_gap, tmp_path):
    return shutil.copytree(with_gap, tmp_path / "lake")


def run_script(script, *arguments, **environment):
    done = python(script, *map(str, arguments), cwd=ROOT, **cluster.SMALL_CACHE, **environment)
    assert done.returncode == 0, done.stderr[-5000:]


ON_CLUSTER = """
import gc, os, signal, sys, threading, time, weakref
from pathlib import Path
from pyspark.sql import SparkSession
from pfspark.spark import small
from tests.support import cluster, processes

lake = Path(sys.argv[1])
spark = cluster.start_cluster(sys.argv[2], settings=processes.SHORT_LIVED)

def kill_executor_in_first_round():
    while not any(lake.glob("_scratch/*/_SUCCESS")):
        time.sleep(0.1)
    os.kill(cluster.executor_pids(spark)[0], signal.SIGKILL)

threading.Thread(target=kill_executor_in_first_round, daemon=True).start()
cluster.run_backfill(lake, spark)
plans = weakref.ref(small._CHILDREN[spark].reuse.cache)  # None, which is an error, if plans are not reused
spark.stop()

restarted = SparkSession.builder.master("local[1]").config("spark.eventLog.enabled", "false").getOrCreate()
small.enable_plan_cache(restarted)
gc.collect()
assert small._CHILDREN[restarted].reuse.cache and plans() is None
restarted.stop()
"""


@pytest.mark.exhaustive
def test_backfill_on_two_executors_survives_a_killed_executor(directory, expected, spark, tmp_path):
    events = tmp_path / "events"
    run_script(ON_CLUSTER, directory, events)
    cluster.assert_same_lake(directory, expected, spark)
    assert failed_checks(Lake.open(directory, spark)) == set()

    jobs = cluster.logged(events, "JobStart")
    appends = [job for job in jobs if job["Properties"].get("spark.job.description", "").endswith("append: changes")]
    lost = cluster.logged(events, "ExecutorRemoved")[0]
    assert jobs[0]["Submission Time"] < lost["Timestamp"] < appends[0]["Submission Time"]
    workers = {task["Task Info"]["Executor ID"] for task in cluster.logged(events, "TaskEnd")}
    assert len(workers) >= 2 and "driver" not in workers
    assert not any(directory.glob("_scratch/*"))


THROUGH_CONNECT = """
import sys
from pfspark.spark.session import open_session
from tests.support import cluster

spark = open_session()
assert "connect" in type(spark).__module__
cluster.run_backfill(sys.argv[1], spark)
"""


@pytest.mark.exhaustive
def test_backfill_through_spark_connect(service, directory, expected, spark):
    run_script(THROUGH_CONNECT, directory, SPARK_REMOTE=service)
    cluster.assert_same_lake(directory, expected, spark)


@pytest.mark.exhaustive
def test_backfill_without_the_cache(directory, expected, spark, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setenv("PFSPARK_CACHE_ROWS", "0")
        cluster.run_backfill(directory, spark)
    cluster.assert_same_lake(directory, expected, spark)


ON_S3 = """
import sys
from pfspark import Lake
from tests.support import cluster, processes, s3

events, endpoint, *jars = sys.argv[1:]
spark = cluster.start_cluster(events, jars=jars, settings=processes.SHORT_LIVED | s3.spark_settings(endpoint))
cluster.run_backfill("s3a://mail/lake", spark)
assert Lake.open("s3a://mail/lake", spark).sql("SELECT * FROM backfill_array").count() == 0
spark.stop()
"""


@pytest.mark.s3
def test_backfill_on_s3(s3_server, s3_jars, with_gap, expected, spark, tmp_path):
    bucket = s3_server.create_bucket("mail")
    for file in with_gap.glob("*/**/*.*"):
        bucket.upload_file(str(file), f"lake/{file.relative_to(with_gap)}")
    run_script(ON_S3, tmp_path / "events", s3_server.endpoint, *s3_jars, AWS_EC2_METADATA_DISABLED="true")
    for key in (each.key for each in bucket.objects.all() if not each.key.endswith("/")):
        (tmp_path / key).parent.mkdir(parents=True, exist_ok=True)
        bucket.download_file(key, str(tmp_path / key))
    cluster.assert_same_lake(tmp_path / "lake", expected, spark)
    assert failed_checks(Lake.open(tmp_path / "lake", spark)) == set()
