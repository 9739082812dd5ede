"""Run the only task of a prepared plan in the calling thread, because shipping it to an executor costs more than its rows do.

Spark's own operators still compute every row. This applies only to the `spark` fixture, and not with `--exhaustive` or `--bench`.
A step remains a job if it has a job tag or group or calls Python, in `tests/spark` and within `scheduling_tasks`.
A step that fails is repeated as a job to get its usual error. If that job succeeds, the test fails.
"""

import itertools
import re
from contextlib import contextmanager
from contextvars import ContextVar
from functools import cache, partial

import pyarrow as pa
import pytest

from pfspark.spark.execution.plan_reuse import FAILURES
from pfspark.spark.execution.prepared import PlanCache
from pfspark.spark.execution.repeatable_query import QueryFactory, RddQuery
from tests.support.spark_env import part_of_env

PYTHON_OPERATORS = re.compile("Python|InArrow|InPandas")
JOB_PROPERTIES = ("spark.job.tags", "spark.jobGroup.id")
"""The properties by which a caller watches or cancels its jobs."""

is_enabled = True
_IS_INLINE = ContextVar("_IS_INLINE", default=False)
_REWRITTEN_PLAN = ContextVar("_REWRITTEN_PLAN")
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
    prepare, without_shuffles, collect = QueryFactory.prepare, QueryFactory._without_shuffles, PlanCache.collect
    can_share_job, run_job = PlanCache.can_share_job, RddQuery.__call__
    context, jvm, package = spark.sparkContext._jsc.sc(), spark._jvm, spark._jvm.org.apache.spark
    memory_manager = part_of_env(spark, "memoryManager", "memory.MemoryManager")
    metrics_system = part_of_env(spark, "metricsSystem", "metrics.MetricsSystem")
    current = getattr(getattr(package, "TaskContext$"), "MODULE$")
    no_resources, no_error = jvm.PythonUtils.toScalaMap({}), jvm.scala.Option.empty()
    as_java, iterables = jvm.scala.jdk.javaapi.CollectionConverters.asJava, jvm.com.google.common.collect.Iterables
    identity, sort_class = getattr(jvm.scala.Predef, "$conforms")(), package.sql.execution.SortExec._java_lang_class

    @cache
    def settings_of(factory):
        """Tasks read the session's SQL settings from their properties."""
        properties = jvm.java.util.Properties()
        properties.putAll(as_java(factory._session.conf().getAll()))
        return properties

    def remember_rewritten(factory, plan):
        _REWRITTEN_PLAN.set(without_shuffles(factory, plan))  # the call for the root returns last
        return _REWRITTEN_PLAN.get()

    def prepare_with_plan(factory, frame):
        _REWRITTEN_PLAN.set(None)
        if isinstance(query := prepare(factory, frame), RddQuery):  # any other function plans its query again for each run
            vars(query)["plan"] = _REWRITTEN_PLAN.get() or query.execution.executedPlan()
        return query

    def run(rdd, partition, settings, schema, sorter_setters):
        memory = package.memory.TaskMemoryManager(memory_manager, attempt := next(_ATTEMPTS))
        metrics = package.executor.TaskMetrics.empty()
        cpus = None  # Py4J cannot pass a Scala BigDecimal, and only Python operators read it
        task = package.TaskContextImpl(0, 0, 0, attempt, 0, 1, memory, settings, metrics_system, metrics, cpus, no_resources)
        current.setTaskContext(task)
        try:
            batches = rdd.iterator(partition, task).toVector()
        finally:
            try:
                task.markTaskCompleted(no_error)  # its listeners need the current task
            finally:
                current.unset()
                memory.cleanUpAllAllocatedMemory()
        for set_sorter in sorter_setters:  # each sort would keep its last page, or over 2 MB in an average plan
            set_sorter(None)
        return pa.Table.from_batches((pa.ipc.read_record_batch(batches.apply(n), schema) for n in range(batches.size())), schema)

    def inline_runner(query):
        """A plan that has run can no longer be serialized for a job. So run a copy, as an executor does, but keep that."""
        if len(partitions := query.rdd.partitions()) != 1 or PYTHON_OPERATORS.search(query.plan.toString()):
            return partial(run_job, query)
        sorts = iterables.toArray(iterables.filter(as_java(query.plan.map(identity)), sort_class), sort_class)
        copy = jvm.org.apache.commons.lang3.SerializationUtils.clone(jvm.scala.Tuple2(query.rdd, sorts))
        copied_sorts = copy._2()
        setters = [getattr(copied_sorts[index], "rowSorter_$eq") for index in range(len(copied_sorts))]
        return partial(run, copy._1(), partitions[0], settings_of(query.factory), query.schema, setters)

    def run_query(query):
        if not _IS_INLINE.get():
            return run_job(query)
        if "run_inline" not in vars(query):
            vars(query)["run_inline"] = inline_runner(query)
        return query.run_inline()

    def collect_inline(plans, step):
        if not is_enabled or any(map(context.getLocalProperty, JOB_PROPERTIES)):
            return collect(plans, step)
        token = _IS_INLINE.set(True)
        try:
            return collect(plans, step)
        except FAILURES as error:
            failure = error
        finally:
            _IS_INLINE.reset(token)
        collect(plans, step)  # raises the error as users see it
        # This is not an `Exception`, so no fallback of the package can catch it.
        raise pytest.fail.Exception("A step failed in the calling thread, but succeeded when it was repeated.") from failure

    monkeypatch.setattr(QueryFactory, "prepare", prepare_with_plan)
    monkeypatch.setattr(QueryFactory, "_without_shuffles", remember_rewritten)
    monkeypatch.setattr(RddQuery, "__call__", run_query)
    monkeypatch.setattr(PlanCache, "can_share_job", lambda *given: not is_enabled and can_share_job(*given))
    monkeypatch.setattr(PlanCache, "collect", collect_inline)
