"""A table is replicated on two executors, and the same backfill without the cache and on S3 gives the same tables.

test_submit.py runs the backfill on separate executors, and test_connect.py through Spark Connect.
"""

import shutil

import pytest

from pfspark.lake import Lake
from tests.support import cluster, table_story
from tests.support.lakes import failed_checks
from tests.support.processes import ROOT, python
from tests.support.s3 import s3_jars, s3_server

__all__ = ["s3_jars", "s3_server"]


@pytest.mark.exhaustive
@pytest.mark.data_loss
def test_backfill_without_the_cache(with_gaps, backfilled, spark, tmp_path, monkeypatch):
    directory = shutil.copytree(with_gaps, tmp_path / "lake")
    with monkeypatch.context() as patch:
        patch.setenv("PFSPARK_CACHE_ROWS", "0")
        cluster.run_backfill(directory, spark, rounds=1)
    cluster.assert_same_lake(directory, backfilled, spark)


TABLE_ON_EXECUTORS = """
import sys
from pfspark import Lake
from tests.support import cluster, processes, table_story

root, lake = sys.argv[1:]
spark = cluster.start_cluster(f"{root}/events", settings=processes.SHORT_LIVED)
with Lake.open(lake, spark) as opened:
    print(table_story.replicate(opened, spark, f"delta.`{root}/source`", f"delta.`{root}/copy`"))
spark.stop()
"""


@pytest.mark.exhaustive
@pytest.mark.data_loss
def test_table_is_replicated_on_two_executors(idle_lake_path, tmp_path):
    done = python(TABLE_ON_EXECUTORS, str(tmp_path), str(idle_lake_path), cwd=ROOT)
    assert done.returncode == 0, done.stderr[-5000:]
    assert done.stdout.splitlines()[-1] == table_story.EXPECTED
    assert {task["Task Info"]["Executor ID"] for task in cluster.logged(tmp_path / "events", "TaskEnd")} == {"0", "1"}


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
def test_backfill_on_s3(s3_server, s3_jars, with_gaps, backfilled, spark, tmp_path):
    bucket = s3_server.create_bucket("mail")
    for file in with_gaps.glob("*/**/*.*"):
        bucket.upload_file(str(file), f"lake/{file.relative_to(with_gaps)}")
    args = map(str, (tmp_path / "events", s3_server.endpoint, *s3_jars))
    done = python(ON_S3, *args, cwd=ROOT, **cluster.SMALL_CACHE, AWS_EC2_METADATA_DISABLED="true")
    assert done.returncode == 0, done.stderr[-5000:]
    for key in (each.key for each in bucket.objects.all() if not each.key.endswith("/")):
        (tmp_path / key).parent.mkdir(parents=True, exist_ok=True)
        bucket.download_file(key, str(tmp_path / key))
    cluster.assert_same_lake(tmp_path / "lake", backfilled, spark)
    assert failed_checks(Lake.open(tmp_path / "lake", spark)) == set()
