"""Session settings for small and large inputs, and scoped persistence of DataFrames."""

from __future__ import annotations

import contextlib
import logging
import os
import re
from collections.abc import Iterator, Mapping
from typing import TYPE_CHECKING, Any

from pfspark.spark.execution.small import INTERPRETED, following_child_session, shared_child_session
from pfspark.spark.runtime.external_session import is_classic, visible_setting
from pfspark.spark.runtime.file_systems import executors_are_local
from pfspark.spark.runtime.private_api import untested_runtime

if TYPE_CHECKING:
    from pyspark.sql import DataFrame, Row, SparkSession

SMALL_SETTINGS = {**INTERPRETED, "spark.sql.shuffle.partitions": "2"}
CORES = str(os.cpu_count() or 2)
BULK_SETTINGS = {
    "spark.sql.codegen.factoryMode": "FALLBACK",
    "spark.sql.codegen.wholeStage": "true",
    "spark.sql.adaptive.enabled": "true",
    "spark.sql.leafNodeDefaultParallelism": CORES,
    "spark.sql.optimizer.excludedRules": "",
    "spark.sql.shuffle.partitions": CORES,
}
"""Spark's defaults for the keys of `SMALL_SETTINGS`, with one partition per core."""
BULK_ROWS = 30_000
"""The row count from which `BULK_SETTINGS` are faster.

Measured on whole rounds, not on single steps. Small versus bulk settings: 7.5 s versus 8.1 s for 10,000 edits, 7.2 s versus
5.9 s for 30,000, and 16 s versus 9.7 s for 100,000.
"""
PLAN_DEFAULTS = {
    "spark.databricks.delta.snapshotPartitions": "1",  # each of the default 50 tasks generates the same large class again
    "spark.sql.maxConcurrentOutputFileWriters": "3",  # with fewer, Spark sorts all written rows to separate the change feed
    "spark.sql.parquet.outputTimestampType": "TIMESTAMP_MICROS",  # INT96 is slower to write and to read
}
"""Settings for the plans that read tables or large inputs, unless the user has set them."""
HEAP_PER_BODY_BYTE = 32
"""The heap to allow a task for each byte of its largest body. Its buffers were measured at 12 to 25 times the body."""
TASK_SETTINGS = ("spark.sql.files.maxPartitionNum", "spark.sql.shuffle.partitions", "spark.databricks.delta.optimize.maxThreads")
"""The settings that limit the concurrent tasks of MERGE, DELETE and OPTIMIZE, which take no options."""


@contextlib.contextmanager
def persisted(frame: DataFrame) -> Iterator[DataFrame]:
    """Persist a DataFrame within the block. If the session forbids that (serverless), it is recomputed on each use."""
    from pyspark.errors import PySparkException

    try:
        cached = frame.persist()
    except PySparkException:
        yield frame
        return
    try:
        yield cached
    finally:
        cached.unpersist()


def local_iterator(frame: DataFrame) -> Iterator[Row]:
    """Stream rows to the driver, one partition at a time.

    In a classic session, the JVM keeps every partition that `DataFrame.toLocalIterator` has served. The RDD method does not.
    """
    return frame.rdd.toLocalIterator() if is_classic(frame.sparkSession) else frame.toLocalIterator()


def max_tasks(spark: SparkSession, largest_body: int) -> int | None:
    """Return how many tasks with bodies of this size fit into the heap of a local master, or None if all its threads do.

    Other executors have their own memory, so they get no limit.
    """
    if not executors_are_local(spark):
        return None
    jvm: Any = spark._jvm
    runtime = jvm.java.lang.Runtime.getRuntime()
    threads = re.match(r"local\[(\d+)", spark.sparkContext.master or "")
    tasks = max(1, int(runtime.maxMemory()) // (HEAP_PER_BODY_BYTE * max(1, largest_body)))
    return tasks if tasks < int(threads[1] if threads else runtime.availableProcessors()) else None


def limiting_tasks(spark: SparkSession, tasks: int | None) -> contextlib.AbstractContextManager[None]:
    """Limit the concurrent tasks of the Delta statements in the block, and restore the session's settings afterwards."""
    return _with_settings(spark, {} if tasks is None else dict.fromkeys(TASK_SETTINGS, str(tasks)))


def optimizing_small_files(spark: SparkSession, below: int, target: int) -> contextlib.AbstractContextManager[None]:
    """Make an OPTIMIZE in the block merge only the files `below` a size. By default, it rewrites all files under 1 GB."""
    prefix = "spark.databricks.delta.optimize"
    return _with_file_sizes(spark, {f"{prefix}.minFileSize": str(below), f"{prefix}.maxFileSize": str(target)})


def limiting_file_rows(spark: SparkSession, rows: int) -> contextlib.AbstractContextManager[None]:
    """Limit the rows in each file that a statement in the block writes."""
    return _with_file_sizes(spark, {"spark.sql.files.maxRecordsPerFile": str(rows)})


@contextlib.contextmanager
def _with_file_sizes(spark: SparkSession, settings: Mapping[str, str]) -> Iterator[None]:
    from pyspark.errors import PySparkException

    with contextlib.ExitStack() as stack:
        try:
            stack.enter_context(_with_settings(spark, settings))
        except PySparkException as error:
            logging.getLogger(__name__).info("Delta chooses its file sizes, because the session refuses them: %r", error)
        yield


def without_char_padding(spark: SparkSession) -> contextlib.AbstractContextManager[None]:
    """Let a MERGE in the block refer to CHAR columns, which Delta cannot resolve if Spark pads them on reading."""
    return _with_settings(spark, {"spark.sql.readSideCharPadding": "false"})


@contextlib.contextmanager
def _with_settings(spark: SparkSession, settings: Mapping[str, str]) -> Iterator[None]:
    previous = {name: spark.conf.get(name, None) for name in settings}
    for name, setting in settings.items():
        spark.conf.set(name, setting)
    try:
        yield
    finally:
        for name, value in previous.items():
            if value is None:
                spark.conf.unset(name)
            else:
                spark.conf.set(name, value)


def session_for_rows(spark: SparkSession, rows: int) -> SparkSession:
    """Return the session for a plan that reads the given number of rows.

    From `BULK_ROWS` on, a session tuned for small data is replaced by a child session with code generation. Any other session
    with a local master is replaced by a child with the same settings and `PLAN_DEFAULTS`. That of a cluster is unchanged,
    and so is that of an untested runtime, whose sessions may have state other than their settings.
    """
    if is_classic(spark) and _has_small_settings(spark):
        return shared_child_session(spark, BULK_SETTINGS | PLAN_DEFAULTS) if rows >= BULK_ROWS else spark
    if not executors_are_local(spark) or untested_runtime(spark):
        return spark
    settings = spark.conf.getAll
    return spark if PLAN_DEFAULTS.keys() <= settings.keys() else following_child_session(spark, PLAN_DEFAULTS | settings)


def describe_tuning(spark: SparkSession) -> str:
    """Describe the data size for which a session is tuned."""
    return (
        f"tuned for small rounds (bulk settings apply from {BULK_ROWS:,} rows)"
        if _has_small_settings(spark)
        else "using its existing settings"
    )


def _has_small_settings(spark: SparkSession) -> bool:
    return visible_setting(spark, "spark.sql.codegen.factoryMode") == SMALL_SETTINGS["spark.sql.codegen.factoryMode"]
