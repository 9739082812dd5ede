"""Run work in a background thread, and cancel its Spark jobs when it stops making progress."""

from __future__ import annotations

import logging
import math
import threading
import time
from collections.abc import Callable, Hashable, Iterable, Iterator
from concurrent.futures import CancelledError, Future, wait
from concurrent.futures import thread as thread_pools
from contextlib import contextmanager, nullcontext
from contextvars import ContextVar, copy_context
from typing import Any
from uuid import uuid4

from py4j.protocol import Py4JError, Py4JJavaError
from pyspark import inheritable_thread_target
from pyspark.errors import PySparkException
from pyspark.sql import SparkSession

from pfspark.spark.runtime.external_session import is_classic
from pfspark.spark.scratch import scopes

logger = logging.getLogger(__name__)


CHECKS_PER_TIMEOUT = 10
"""How often progress is checked. Most work ends before the first check, and then costs no query of Spark's status."""

CURRENT: ContextVar[Watched[Any] | None] = ContextVar("CURRENT", default=None)


class Watched[T]:
    """Work that runs in a daemon thread, with a tag on its Spark jobs.

    Progress is a job that starts or ends, a task that finishes or reads data, or a call of `report_progress`.
    """

    def __init__(self, spark: SparkSession | None, work: Callable[[], T]) -> None:
        """Start the work. It inherits the caller's job group, tags and context variables. Without `spark`, no job is observed."""
        self._spark, self._tag = spark, f"pfspark-{uuid4().hex}"
        self._progressed_at, self._is_cancelled = time.monotonic(), False
        self._requests: set[object] = set()
        self._jobs: Hashable = (None, frozenset())
        self._operations: dict[str | None, Hashable] = {}
        """The last reported progress of each running Spark Connect operation."""
        context = copy_context()

        def run() -> T:
            return context.run(self._run, work)

        self.future: Future[T] = in_background(inheritable_thread_target(spark)(run) if spark else run)

    def wait(self, timeout_s: float) -> bool:
        """Wait until `future` is done, and return True. After `timeout_s` without progress, cancel the work and return False."""
        if not (is_done := self.follow(timeout_s)):
            self.cancel()
        return is_done

    def follow(self, timeout_s: float, request_timeout_s: float = math.inf) -> bool:
        """Wait until `future` is done, and return True. After `timeout_s` without progress, return False but do not cancel.

        While the work is `awaiting_response`, the limit is `request_timeout_s` if that is shorter.
        """
        shorter = min(timeout_s, request_timeout_s)
        try:
            while not wait([self.future], shorter / CHECKS_PER_TIMEOUT).done:
                report_progress()  # work that is itself watched has not stalled while it waits here
                if self.idle_s() >= (shorter if self._requests else timeout_s):
                    return False
        except BaseException:  # such as Ctrl-C
            self.cancel()
            raise
        return True

    def idle_s(self) -> float:
        """Return the seconds since progress was last seen."""
        if self._spark and is_classic(self._spark) and (jobs := self._job_progress(self._spark)) != self._jobs:
            self._jobs, self._progressed_at = jobs, time.monotonic()
        return time.monotonic() - self._progressed_at

    def cancel(self) -> None:
        """Cancel the running jobs. The thread ends when it notices that, which a blocked call can delay indefinitely."""
        self._is_cancelled = True
        try:
            if self._spark and is_classic(self._spark):
                self._spark.sparkContext.cancelJobsWithTag(self._tag)
            elif self._spark:
                self._spark.interruptTag(self._tag)
        except (PySparkException, Py4JError, OSError) as error:
            logger.info("Could not cancel the jobs with tag %s: %r", self._tag, error)

    def _run(self, work: Callable[[], T]) -> T:
        CURRENT.set(self)
        # The work may outlast the caller's scope, so it holds its scratch data itself while it runs.
        with self._tagging(self._spark) if self._spark else nullcontext(), scopes.recording():
            return work()

    @contextmanager
    def _tagging(self, spark: SparkSession) -> Iterator[None]:
        """Tag the jobs of this thread and of the pools that it starts. The tag ends with the thread."""
        if is_classic(spark):
            spark.sparkContext.addJobTag(self._tag)
            spark.sparkContext.setInterruptOnCancel(True)
            yield
            return
        spark.addTag(self._tag)
        spark.registerProgressHandler(self._on_progress)  # type: ignore[arg-type]  # any callable is accepted
        try:
            yield
        finally:
            spark.removeProgressHandler(self._on_progress)  # type: ignore[arg-type]

    def _on_progress(self, stages: Iterable[Any] | None, inflight_tasks: int, operation_id: str | None, done: bool) -> None:
        """Count a Spark Connect report if it differs from the last. It arrives in the thread that runs the operation."""
        if self._spark and self._tag in self._spark.getTags():
            current = tuple((each.stage_id, each.num_completed_tasks, each.num_bytes_read) for each in stages or ())
            if done or self._operations.get(operation_id) != current:
                self._progressed_at = time.monotonic()
            self._operations[operation_id] = current

    def _job_progress(self, spark: SparkSession) -> Hashable:
        """Return a value that changes whenever a job of a classic session makes progress."""
        context = spark.sparkContext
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
    if (watched := CURRENT.get()) is not None:
        if watched._is_cancelled:
            raise CancelledError
        watched._progressed_at = time.monotonic()


@contextmanager
def awaiting_response() -> Iterator[None]:
    """Mark a request to another machine, so that waiting for it can be told from computing. Its start and end are progress."""
    request, requests = object(), watched._requests if (watched := CURRENT.get()) else set()
    report_progress()
    requests.add(request)
    try:
        yield
    finally:
        requests.remove(request)
    report_progress()


def in_background[T](work: Callable[[], T]) -> Future[T]:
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
