"""Job labels, which show the round, phase and rule of each job in the Spark UI."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager, nullcontext
from contextvars import ContextVar
from typing import TYPE_CHECKING

from pfspark.spark.jobs import round_progress

if TYPE_CHECKING:
    from pyspark.sql import SparkSession

DESCRIPTION = "spark.job.description"
CALL_SITE = ("callSite.short", "callSite.long")
"""Local properties that name the call site of a job in the Spark UI.

If they are unset, Spark walks the stack for each of a plan's dozens of RDDs, which is 5% of the JVM's work in a small round.
"""

_PREFIX: ContextVar[str] = ContextVar("_PREFIX", default="pfspark")


@contextmanager
def in_round(number: int) -> Iterator[None]:
    """Put the round number into the labels that are created in this block."""
    token = _PREFIX.set(f"pfspark round {number}")
    try:
        yield
    finally:
        _PREFIX.reset(token)


def prefix() -> str:
    """Return the start of a label. Worker threads do not inherit it, so read it in the thread that runs the round."""
    return _PREFIX.get()


def streaming_query_id(spark: SparkSession) -> str | None:
    """Return the ID with which a streaming query labels this thread's jobs. Spark Connect does not provide it."""
    return spark.sparkContext.getLocalProperty("sql.streaming.queryId") if hasattr(spark, "sparkContext") else None


def execution_id(spark: SparkSession) -> str | None:
    """Return the ID of this thread's SQL execution. In a classic session, each call of a `foreachBatch` function has its own."""
    return spark.sparkContext.getLocalProperty("spark.sql.execution.id") if hasattr(spark, "sparkContext") else None


@contextmanager
def labelled(spark: SparkSession, label: str) -> Iterator[None]:
    """Label the jobs that this thread starts, and report them to the progress display of the round, if it has one."""
    progress = round_progress.CURRENT.get()
    with progress.step(label) if progress else nullcontext(), _describing_jobs(spark, label):
        yield


@contextmanager
def _describing_jobs(spark: SparkSession, label: str) -> Iterator[None]:
    """Set the description of the jobs that start in the block. Spark Connect has no job descriptions, so use a job tag there."""
    if hasattr(spark, "sparkContext"):
        with _local_property(spark, DESCRIPTION, label):
            yield
    else:
        spark.addTag(label)
        try:
            yield
        finally:
            spark.removeTag(label)


@contextmanager
def fixed_call_site(spark: SparkSession) -> Iterator[None]:
    """Give the RDDs that this thread creates in a classic session a call site, so that Spark does not walk the stack for each."""
    with _local_property(spark, CALL_SITE[0], "pfspark"), _local_property(spark, CALL_SITE[1], "pfspark"):
        yield


@contextmanager
def _local_property(spark: SparkSession, name: str, value: str) -> Iterator[None]:
    """Set a thread-local Spark property for the duration of the block."""
    context = spark.sparkContext
    previous = context.getLocalProperty(name)
    context.setLocalProperty(name, value)
    try:
        yield
    finally:
        context.setLocalProperty(name, previous)  # type: ignore[arg-type]  # None removes the property
