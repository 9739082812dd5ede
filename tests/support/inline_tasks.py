"""Run the only task of a prepared plan in the calling thread, because shipping it to an executor costs more than its rows do.

Spark's own operators still compute every row. This applies only to the `spark` fixture, and not with `--exhaustive` or `--bench`.
A step remains a job if it has a job tag or group or calls Python, in `tests/spark` and within `scheduling_tasks`.
A step that fails is repeated as a job to get its usual error. If that job succeeds, the test fails.
"""

import itertools
import re
from contextlib import contextmanager
from contextvars import ContextVar
from functools import partial

import pyarrow as pa
import pytest

from pfspark.spark.plan_reuse import FAILURES
from pfspark.spark.prepared import PlanCache
from pfspark.spark.repeatable_query import QueryFactory
from pfspark.spark.step import Step

PYTHON_OPERATORS = re.compile("Python|InArrow|InPandas")
JOB_PROPERTIES = ("spark.job.tags", "spark.jobGroup.id")
"""The properties by which a caller watches or cancels its jobs."""

is_enabled = True
_IS_INLINE = ContextVar("_IS_INLINE", default=False)
_ATTEMPTS = itertools.count(1 << 40)
"""Task attempt IDs that the scheduler does not reach. The memory manager tells tasks apart by them."""


@contextmanager
def scheduling_tasks():
    """Run every step of the block as a job."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setitem(globals(), "is_enabled", False)
        yield


def run_tasks_inline(monkeypatch, spark):
    """Patch the plan cache of a session."""
    prepare, collect = QueryFactory.prepare, PlanCache.collect
    context, package = spark.sparkContext._jsc.sc(), spark._jvm.org.apache.spark
    memory_manager, metrics_system = context.env().memoryManager(), context.env().metricsSystem()
    current = getattr(getattr(package, "TaskContext$"), "MODULE$")
    no_resources, no_error = spark._jvm.PythonUtils.toScalaMap({}), spark._jvm.scala.Option.empty()

    def settings_of(factory):
        """Tasks read the session's SQL settings from their properties."""
        properties = spark._jvm.java.util.Properties()
        properties.putAll(spark._jvm.scala.jdk.javaapi.CollectionConverters.asJava(factory._session.conf().getAll()))
        return properties

    def run(rdd, partition, settings, schema):
        memory = package.memory.TaskMemoryManager(memory_manager, attempt := next(_ATTEMPTS))
        metrics = package.executor.TaskMetrics.empty()
        task = package.TaskContextImpl(0, 0, 0, attempt, 0, 1, memory, settings, metrics_system, metrics, 1, no_resources)
        current.setTaskContext(task)
        try:
            batches = rdd.iterator(partition, task).toVector()
        finally:
            try:
                task.markTaskCompleted(no_error)  # its listeners need the current task
            finally:
                current.unset()
                memory.cleanUpAllAllocatedMemory()
        return pa.Table.from_batches((pa.ipc.read_record_batch(batches.apply(n), schema) for n in range(batches.size())), schema)

    def prepare_inline(factory, frame):
        as_job = prepare(factory, frame)
        if not (_IS_INLINE.get() and isinstance(as_job, partial)):  # any other function plans its query again for each run
            return as_job
        query, rdd, _, schema = as_job.args
        if len(partitions := rdd.partitions()) != 1 or PYTHON_OPERATORS.search(query.executedPlan().toString()):
            return as_job
        return partial(run, rdd, partitions[0], settings_of(factory), schema)

    def collect_inline(cache, step):
        """A plan that has run inline can no longer be serialized, so jobs have plans of their own."""
        if not is_enabled or any(map(context.getLocalProperty, JOB_PROPERTIES)):
            return collect(cache, step)
        token = _IS_INLINE.set(True)
        try:
            return collect(cache, Step((run, step.key), step.inputs, step.build))
        except FAILURES as error:
            failure = error
        finally:
            _IS_INLINE.reset(token)
        collect(cache, step)  # raises the error as users see it
        # This is not an `Exception`, so no fallback of the package can catch it.
        raise pytest.fail.Exception("A step failed in the calling thread, but succeeded when it was repeated.") from failure

    monkeypatch.setattr(QueryFactory, "prepare", prepare_inline)
    monkeypatch.setattr(PlanCache, "collect", collect_inline)
