"""Thread pools that inherit the caller's Spark properties."""

from __future__ import annotations

from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from typing import ParamSpec, TypeVar

from pyspark import inheritable_thread_target
from pyspark.sql import SparkSession

from pfspark.spark.conversion import Session

P = ParamSpec("P")
T = TypeVar("T")


def inheriting_thread_pool(spark: Session, max_workers: int) -> ThreadPoolExecutor:
    """Return a thread pool that inherits the caller's job group, tags and scheduler pool.

    Canceling the job group, as a notebook does, therefore also cancels the pool's jobs. A session that has not started yet has
    no properties to inherit.
    """
    session = SparkSession.getActiveSession() if callable(spark) else spark
    return ThreadPoolExecutor(max_workers) if session is None else _InheritingPool(session, max_workers)


class _InheritingPool(ThreadPoolExecutor):
    """Copies the properties when a task is submitted. A copy takes several calls to the JVM, and most pools start few threads."""

    def __init__(self, spark: SparkSession, max_workers: int) -> None:
        # Threads that share one wrapper share one mutable set of properties, and would overwrite each other's job labels.
        initializers: list[Callable[[], None]] = []
        super().__init__(max_workers, initializer=lambda: initializers.pop()())
        self._spark, self._initializers, self._unprepared = spark, initializers, max_workers

    def submit(self, fn: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs) -> Future[T]:
        if self._unprepared:
            self._unprepared -= 1
            self._initializers.append(inheritable_thread_target(self._spark)(lambda: None))
        return super().submit(fn, *args, **kwargs)
