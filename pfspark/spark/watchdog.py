"""Run work in a background thread, and cancel its Spark jobs when it stops making progress."""

from __future__ import annotations

import logging
import threading
import time
from collections.abc import Callable, Hashable, Iterable, Iterator
from concurrent.futures import CancelledError, Future, wait
from concurrent.futures import thread as thread_pools
from contextlib import contextmanager
from contextvars import ContextVar, copy_context
from typing import Any, Generic, TypeVar
from uuid import uuid4

from py4j.protocol import Py4JError, Py4JJavaError
from pyspark import inheritable_thread_target
from pyspark.errors import PySparkException
from pyspark.sql import SparkSession

from pfspark.spark.runtime.external_session import is_classic

logger = logging.getLogger(__name__)

T = TypeVar("T")

CHECKS_PER_TIMEOUT = 10
"""How often progress is checked. Most work ends before the first check, and then costs no query of Spark's status."""

_CURRENT: ContextVar[Watched[Any] | None] = ContextVar("_CURRENT", default=None)


class Watched(Generic[T]):
    """Work that runs in a daemon thread, with a tag on its Spark jobs.

    Progress is a job that starts or ends, a task that finishes or reads data, or a call of `report_progress`.
    """

    def __init__(self, spark: SparkSession, work: Callable[[], T]) -> None:
        """Start the work. It inherits the caller's job group, tags and context variables."""
        self._spark, self._tag, self._is_classic = spark, f"pfspark-{uuid4().hex}", is_classic(spark)
        self._reports, self._is_cancelled = 0, False
        self._operations: dict[str | None, Hashable] = {}
        """The last reported progress of each running Spark Connect operation."""
        context, inherit = copy_context(), inheritable_thread_target(spark)
        self.future: Future[T] = in_background(inherit(lambda: context.run(self._run, work)))

    def wait(self, timeout_s: float) -> bool:
        """Wait until `future` is done, and return True. After `timeout_s` without progress, cancel the work and return False."""
        try:
            last: Hashable = None
            since = time.monotonic()
            while not wait([self.future], timeout_s / CHECKS_PER_TIMEOUT).done:
                report_progress()  # work that is itself watched has not stalled while it waits here
                if (current := self._progress()) != last:
                    last, since = current, time.monotonic()
                elif time.monotonic() - since >= timeout_s:
                    return False
            return True
        finally:  # also after Ctrl-C
            if not self.future.done():
                self.cancel()

    def cancel(self) -> None:
        """Cancel the running jobs. The thread ends when it notices that, which a blocked call can delay indefinitely."""
        self._is_cancelled = True
        try:
            if self._is_classic:
                self._spark.sparkContext.cancelJobsWithTag(self._tag)
            else:
                self._spark.interruptTag(self._tag)
        except (PySparkException, Py4JError, OSError) as error:
            logger.info("Could not cancel the jobs with tag %s: %r", self._tag, error)

    def _run(self, work: Callable[[], T]) -> T:
        _CURRENT.set(self)
        with self._tagging():
            return work()

    @contextmanager
    def _tagging(self) -> Iterator[None]:
        """Tag the jobs of this thread and of the pools that it starts. The tag ends with the thread."""
        if self._is_classic:
            self._spark.sparkContext.addJobTag(self._tag)
            self._spark.sparkContext.setInterruptOnCancel(True)
            yield
            return
        self._spark.addTag(self._tag)
        self._spark.registerProgressHandler(self._on_progress)  # type: ignore[arg-type]  # any callable is accepted
        try:
            yield
        finally:
            self._spark.removeProgressHandler(self._on_progress)  # type: ignore[arg-type]

    def _on_progress(self, stages: Iterable[Any] | None, inflight_tasks: int, operation_id: str | None, done: bool) -> None:
        """Count a Spark Connect report if it differs from the last. It arrives in the thread that runs the operation."""
        if self._tag in self._spark.getTags():
            current = tuple((each.stage_id, each.num_completed_tasks, each.num_bytes_read) for each in stages or ())
            self._reports += done or self._operations.get(operation_id) != current
            self._operations[operation_id] = current

    def _progress(self) -> Hashable:
        """Return a value that changes whenever the work makes progress."""
        return self._reports, self._job_progress() if self._is_classic else None

    def _job_progress(self) -> Hashable:
        context = self._spark.sparkContext
        tracker, jvm_context = context.statusTracker(), context._jsc.sc()
        tagged = {*jvm_context.statusTracker().getJobIdsForTag(self._tag)}
        running = (tracker.getJobInfo(job) for job in tagged.intersection(tracker.getActiveJobsIds()))
        stages = {stage for job in running if job for stage in job.stageIds}
        return max(tagged, default=None), frozenset(_stage_progress(jvm_context, stage) for stage in stages)


def _stage_progress(jvm_context: Any, stage: int) -> Hashable:
    """Return the finished tasks of a stage and the data that it has moved. Executors report the latter every ten seconds."""
    try:
        data = jvm_context.statusStore().lastStageAttempt(stage)
    except Py4JJavaError as error:
        logger.info("Spark no longer has the status of stage %d: %s", stage, error.errmsg)
        return stage
    return stage, data.numCompleteTasks(), data.inputBytes(), data.shuffleReadBytes(), data.outputBytes()


def report_progress() -> None:
    """Report progress that involves no Spark job. Outside watched work, this does nothing.

    Raises:
        CancelledError: If the work was cancelled.
    """
    if (watched := _CURRENT.get()) is not None:
        if watched._is_cancelled:
            raise CancelledError
        watched._reports += 1


def in_background(work: Callable[[], T]) -> Future[T]:
    """Run work in a daemon thread. A thread pool would block the exit of the process while a dead mount blocks the work."""
    future: Future[T] = Future()

    def run() -> None:
        try:
            future.set_result(work())
        except BaseException as error:  # raised again by `Future.result`
            future.set_exception(error)

    threading.Thread(target=run, name="pfspark-background", daemon=True).start()
    return future


def _abandon_daemon_pools() -> None:
    """Let the process exit while a pool that background work started is blocked.

    The threads of such a pool are daemon threads too, but `concurrent.futures` joins them at exit, and has no public opt-out.
    """
    workers: Any = thread_pools._threads_queues
    for worker in [each for each in list(workers) if each.daemon]:
        workers.pop(worker, None)


# These handlers run in reverse order, so this one precedes that of `concurrent.futures`. `atexit` would be too late.
threading._register_atexit(_abandon_daemon_pools)  # type: ignore[attr-defined]
