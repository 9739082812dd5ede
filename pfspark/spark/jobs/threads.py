"""Thread pools that inherit the caller's Spark properties."""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import contextmanager
from contextvars import ContextVar
from functools import cached_property

from py4j.protocol import Py4JError
from pyspark import inheritable_thread_target
from pyspark.sql import SparkSession

from pfspark.spark.data.conversion import Session
from pfspark.spark.jobs import round_progress, watchdog
from pfspark.spark.runtime import private_api
from pfspark.spark.runtime.external_session import is_classic
from pfspark.spark.runtime.jvm_lookups import cache_lookups_in_own_threads
from pfspark.spark.runtime.own_threads import adopt_thread
from pfspark.spark.scratch import scopes

_FORBIDS_THREADS: ContextVar[bool] = ContextVar("_FORBIDS_THREADS", default=False)


@contextmanager
def without_threads() -> Iterator[None]:
    """Make the pools that this thread creates within the block run their tasks in the thread itself."""
    token = _FORBIDS_THREADS.set(True)
    try:
        yield
    finally:
        _FORBIDS_THREADS.reset(token)


def inheriting_thread_pool(spark: Session, max_workers: int) -> ThreadPoolExecutor:
    """Return a thread pool that inherits the caller's job group, tags, scheduler pool, reports of progress and scratch scope.

    Canceling the job group, as a notebook does, therefore also cancels the pool's jobs. A session that has not started yet has
    no properties to inherit. If the session allows private API, the threads build plans faster (`own_threads`).
    """
    if _FORBIDS_THREADS.get():
        return _CallingThread()
    session = SparkSession.getActiveSession() if callable(spark) else spark
    display, watched = round_progress.CURRENT.get(), watchdog.CURRENT.get()

    def start_thread() -> None:
        round_progress.CURRENT.set(display)
        watchdog.CURRENT.set(watched)

    if session is None:
        return _ScopedPool(max_workers, initializer=start_thread)
    return _InheritingPool(session, max_workers, start_thread)


class _CallingThread(ThreadPoolExecutor):
    """Runs each task when it is submitted. An error is raised at once."""

    def submit[**P, T](self, fn: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs) -> Future[T]:
        future: Future[T] = Future()
        future.set_result(fn(*args, **kwargs))
        return future


class _ScopedPool(ThreadPoolExecutor):
    """Runs each task in the scope of scratch data in which it was submitted."""

    def submit[**P, T](self, fn: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs) -> Future[T]:
        return super().submit(scopes.in_current_scope(fn), *args, **kwargs)


class _InheritingPool(_ScopedPool):
    """A thread pool that gives each thread its own copy of the caller's Spark properties.

    A copy is made only when a task is submitted, because it takes several calls to the JVM and most pools start few threads.
    """

    def __init__(self, spark: SparkSession, max_workers: int, start_thread: Callable[[], object]) -> None:
        # Threads that share one wrapper share one mutable set of properties, and would overwrite each other's job labels.
        initializers: list[Callable[[], None]] = []
        super().__init__(max_workers, initializer=lambda: _initialize(start_thread, initializers.pop()))
        self._spark, self._initializers, self._unprepared = spark, initializers, max_workers

    @cached_property
    def _is_patched(self) -> bool:
        if (is_enabled := private_api.is_enabled(self._spark)) and is_classic(self._spark):
            cache_lookups_in_own_threads(self._spark._jvm)
        return is_enabled

    def submit[**P, T](self, fn: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs) -> Future[T]:
        if self._unprepared:
            self._unprepared -= 1
            self._initializers.append(inheritable_thread_target(self._spark)(adopt_thread if self._is_patched else lambda: None))
        return super().submit(fn, *args, **kwargs)


def _initialize(start_thread: Callable[[], object], set_properties: Callable[[], None]) -> None:
    """Prepare a new thread. If the JVM has exited, leave the error to the thread's task, which needs the JVM too.

    A pool whose initializer fails empties its queue, including the signal to shut down, and then waits for its threads forever.
    """
    start_thread()
    try:
        set_properties()
    except (Py4JError, OSError) as error:
        logging.getLogger(__name__).info("Could not set the Spark properties of a thread: %r", error)
