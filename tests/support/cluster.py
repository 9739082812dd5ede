"""A Spark cluster on this machine, with executors in processes of their own, and a backfill to run on it."""

import json
import os
import sys
from contextlib import suppress
from datetime import datetime
from pathlib import Path

from pyspark.sql import SparkSession

from pfspark.lake import Lake
from pfspark.spark.data.conversion import rows_of
from pfspark.spark.runtime.installation import jar_files
from tests.support.arrow_tables import arrow_state
from tests.support.lakes import DAY, assert_same_state, history_rows, two_stores
from tests.support.processes import SMALL, SPARK_HOME

ENVIRONMENT = {"SPARK_HOME": str(SPARK_HOME), "SPARK_SCALA_VERSION": "2.13", "SPARK_LOCAL_IP": "127.0.0.1"}
ITEMS = 150
SMALL_CACHE = {"PFSPARK_CACHE_ROWS": "100"}
"""Keeps the edits, changes and receipts of `ITEMS` items on the executors."""
FOLDERS = ("/Sales", "/Answered", "/Requested")
BACKFILL_ROUNDS = [f"{DAY}00:{minute}:00Z" for minute in (45, 50, 55)]
"""The first has every stage of a backfill: it receives the items of /Sales, answers one request and sends another."""


def cluster_settings(events, executors=2, jars=()):
    """Return the settings for executors with one core each. Spark writes its event log to the directory `events`."""
    Path(events).mkdir(exist_ok=True)
    class_path = os.pathsep.join(map(str, (*jar_files(), *jars)))
    return {
        **SMALL,
        "spark.master": f"local-cluster[{executors},1,2048]",
        "spark.executor.memory": "2g",
        "spark.driver.memory": "2g",
        "spark.driver.host": "127.0.0.1",
        "spark.driver.extraClassPath": class_path,
        "spark.executor.extraClassPath": class_path,
        "spark.databricks.delta.snapshotPartitions": "1",
        "spark.sql.warehouse.dir": Path(events).with_name("warehouse").as_uri(),
        "spark.ui.showConsoleProgress": "false",
        "spark.eventLog.enabled": "true",
        "spark.eventLog.dir": Path(events).as_uri(),
        "spark.eventLog.compress": "false",
        "spark.eventLog.rolling.enabled": "false",
    }


def start_cluster(events, executors=2, jars=(), settings=None):
    """Start a session with `cluster_settings`."""
    os.environ.update(ENVIRONMENT, PYSPARK_PYTHON=sys.executable)
    return SparkSession.builder.config(map=cluster_settings(events, executors, jars) | (settings or {})).getOrCreate()


def logged(events, kind):
    """Return the events of one kind, such as `TaskEnd`, from Spark's event log."""
    [file] = Path(events).glob("app-*")
    with file.open() as lines:
        return [json.loads(line) for line in lines if f'SparkListener{kind}"' in line[:120]]


def executor_pids(spark):
    """Return the executor processes that this session's JVM started."""
    pids = []
    for child in spark._jvm.ProcessHandle.current().children().toArray():
        pid = int(spark._jvm.String.valueOf(child))
        with suppress(FileNotFoundError):
            if b"CoarseGrainedExecutorBackend" in Path(f"/proc/{pid}/cmdline").read_bytes():
                pids.append(pid)
    return pids


def create_lake_with_gaps(directory, spark):
    """Create a lake in which PFS2 lacks `ITEMS` items in each of `FOLDERS`, and has as many posts of its own pending.

    It has detected the gaps one round apart. The folder /Mail is empty.
    """
    with Lake.create(directory, spark) as lake:
        two_stores(lake)
        for folder in (*FOLDERS[1:], "/Mail"):
            lake.folder_create("PFS1", folder, ["PFS1", "PFS2"], at=f"{DAY}00:00:00Z")
        lake.run(f"{DAY}00:15:00Z")
        for folder, minute in zip(FOLDERS, (25, 30, 35), strict=True):
            _post_many(lake, "PFS1", folder, f"{DAY}00:20:00Z")
            lake.post("PFS1", folder, b"reveals the gap", at=f"{DAY}00:{minute}:00Z")
        lake.round(f"{DAY}00:20:00Z", disconnected=["PFS1"])
        lake.run(f"{DAY}00:40:00Z")
        assert lake.status()["missing"] == len(FOLDERS) * ITEMS
        _post_many(lake, "PFS2", "/Sales", BACKFILL_ROUNDS[0])


def _post_many(lake, store, path, time):
    at, folder = datetime.fromisoformat(time), lake._context.resolve_folder("main", store, path)
    post = {"org": "main", "store": store, "folder": folder, "action": "post", "size": 4, "at": at, "written": at}
    edits = [{**post, "edit_id": f"{store} {path} {n}", "place": n} for n in range(ITEMS)]
    lake._context.tables.writer.append("edits", rows_of("edits", edits))


def run_backfill(where, spark, rounds=None):
    """Run this many of `BACKFILL_ROUNDS`, by default all."""
    with Lake.open(where, spark) as lake:
        for now in BACKFILL_ROUNDS[:rounds]:
            assert lake.round(now).round


def assert_same_lake(directory, expected, spark):
    """Run the remaining rounds of the backfill, and compare the lake with an undisturbed one."""
    with Lake.open(directory, spark) as lake, Lake.open(expected, spark) as undisturbed:
        lake.run(BACKFILL_ROUNDS[-1])
        assert history_rows(lake) == history_rows(undisturbed)
        assert_same_state(arrow_state(lake._context.state()), arrow_state(undisturbed._context.state()))
        assert (lake.status()["converged"], lake.status()["missing"]) == (True, 0)
