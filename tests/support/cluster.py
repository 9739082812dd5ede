"""A Spark cluster on this machine, with executors in processes of their own, and a backfill to run on it."""

import json
import os
import sys
from contextlib import suppress
from datetime import datetime
from pathlib import Path

from pyspark.sql import SparkSession

from pfspark.lake import Lake
from pfspark.spark.conversion import rows_of
from pfspark.spark.runtime.installation import jar_files
from tests.support.lakes import DAY, assert_same_state, history_rows, two_stores
from tests.support.processes import SMALL, SPARK_HOME

ITEMS = 150
SMALL_CACHE = {"PFSPARK_CACHE_ROWS": "100"}
"""Keeps the edits, changes and receipts of `ITEMS` items on the executors."""
BACKFILL_ROUNDS = [f"{DAY}{time}:00Z" for time in ("06:00", "06:05", "06:10")]
"""The request is sent, answered and received."""


def start_cluster(events, executors=2, jars=(), settings=None):
    """Start a session whose executors have one core each. Spark writes its event log to the directory `events`."""
    os.environ.update(
        SPARK_HOME=str(SPARK_HOME), SPARK_SCALA_VERSION="2.13", SPARK_LOCAL_IP="127.0.0.1", PYSPARK_PYTHON=sys.executable
    )
    Path(events).mkdir(exist_ok=True)
    class_path = os.pathsep.join(map(str, (*jar_files(), *jars)))
    config = {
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
    return SparkSession.builder.config(map=config | (settings or {})).getOrCreate()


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


def create_lake_with_gap(directory, spark):
    """Create a lake in which PFS2 has detected that it lacks `ITEMS` items, and has as many posts of its own pending."""
    with Lake.create(directory, spark) as lake:
        two_stores(lake)
        lake.run(f"{DAY}00:15:00Z")
        _post_many(lake, "PFS1", f"{DAY}00:20:00Z")
        lake.round(f"{DAY}00:20:00Z", cut=["PFS1"])
        lake.post("PFS1", "/Sales", b"reveals the gap", at=f"{DAY}00:25:00Z")
        lake.run(f"{DAY}00:30:00Z")
        assert lake.status()["missing"] == ITEMS
        _post_many(lake, "PFS2", BACKFILL_ROUNDS[0])


def _post_many(lake, store, time):
    at = datetime.fromisoformat(time)
    post = {"org": "main", "store": store, "folder": "PFS1:1", "action": "post", "size": 4, "at": at, "written": at}
    lake._context.tables.append(
        "edits", rows_of("edits", [{**post, "edit_id": f"{store} {n}", "place": n} for n in range(ITEMS)])
    )


def run_backfill(where, spark):
    with Lake.open(where, spark) as lake:
        for now in BACKFILL_ROUNDS:
            assert lake.round(now).round


def assert_same_lake(directory, expected, spark):
    with Lake.open(directory, spark) as lake, Lake.open(expected, spark) as undisturbed:
        assert history_rows(lake) == history_rows(undisturbed)
        assert_same_state(lake._context.state().tables, undisturbed._context.state().tables)
        assert lake.messages().where("type = '0x80000004'").count() > 0
        assert (lake.status()["converged"], lake.status()["missing"]) == (True, 0)
