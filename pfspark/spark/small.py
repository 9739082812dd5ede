"""Execution of steps whose inputs fit into one partition.

Planning, code generation, broadcasts and shuffles cost such a step far more than its rows do. It therefore runs in a child
session that shares the SparkContext and has its own SQL settings. The settings of the caller's session do not change.
"""

from __future__ import annotations

import logging
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from threading import Lock
from typing import TYPE_CHECKING
from weakref import WeakKeyDictionary

if TYPE_CHECKING:
    import pyarrow as pa
    from pyspark.sql import SparkSession

    from pfspark.spark.prepared import PlanCache
    from pfspark.spark.step import Step

SKIPPED_RULES = (
    "catalyst.optimizer.BooleanSimplification", "catalyst.optimizer.FoldablePropagation",
    "catalyst.optimizer.LikeSimplification", "catalyst.optimizer.NullDownPropagation", "catalyst.optimizer.NullPropagation",
    "catalyst.optimizer.OptimizeCsvJsonExprs", "catalyst.optimizer.OptimizeOneRowRelationSubquery",
    "catalyst.optimizer.PruneFilters", "catalyst.optimizer.ReorderAssociativeOperator",
    "catalyst.optimizer.ReplaceNullWithFalseInPredicate", "catalyst.optimizer.SimplifyBinaryComparison",
    "catalyst.optimizer.SimplifyConditionals", "delta.metric.OptimizeConditionalIncrementMetric",
)  # fmt: skip
"""Optimizer rules that simplify expressions and cost more than they save on few rows.

The names are relative to `org.apache.spark.sql`. Rules that push filters down stay enabled, because a scanned table may be large.
So does `RemoveRedundantAliases`: Delta statements can fail without it when code generation is off.
"""
INTERPRETED = {
    "spark.sql.codegen.factoryMode": "NO_CODEGEN",
    "spark.sql.codegen.wholeStage": "false",
    "spark.sql.adaptive.enabled": "false",  # adaptive execution runs each stage as a separate job
    "spark.sql.leafNodeDefaultParallelism": "1",
    "spark.sql.optimizer.excludedRules": ",".join(f"org.apache.spark.sql.{rule}" for rule in SKIPPED_RULES),
}
"""Settings for plans that are cheaper to interpret than to compile."""
JOIN_PUSHDOWNS = ("catalyst.optimizer.PushDownLeftSemiAntiJoin", "catalyst.optimizer.PushLeftSemiLeftAntiThroughJoin")
"""Optimizer rules that move a join below the `coalesce(1)` of its input, where it needs a shuffle, or copy it into a union."""
SINGLE_PARTITION = {
    **INTERPRETED,
    # Every broadcast is an extra job, whereas two single partitions can be joined in place.
    "spark.sql.autoBroadcastJoinThreshold": "-1",
    "spark.sql.optimizer.disableHints": "true",
    # Joins multiply size estimates, and Spark shuffles a single partition that it estimates to be large.
    "spark.sql.defaultSizeInBytes": "1",
    "spark.sql.maxSinglePartitionBytes": str(2**63 - 1),
    "spark.sql.shuffle.partitions": "1",
    "spark.sql.optimizer.excludedRules": ",".join(f"org.apache.spark.sql.{rule}" for rule in SKIPPED_RULES + JOIN_PUSHDOWNS),
    "spark.sql.subexpressionElimination.enabled": "false",
    "spark.sql.constraintPropagation.enabled": "false",
    "spark.sql.optimizer.runtime.bloomFilter.enabled": "false",
    # The optimizer visits every row of a local relation many times. Larger inputs become RDDs.
    "spark.sql.execution.arrow.localRelationThreshold": "64k",
    "spark.sql.ui.explainMode": "simple",
    # A child session does not inherit what its parent set at run time, and the rules depend on these.
    "spark.sql.session.timeZone": "UTC",
    "spark.sql.timestampType": "TIMESTAMP_LTZ",
    "spark.sql.execution.arrow.useLargeVarTypes": "false",
}

_CHILDREN: WeakKeyDictionary[SparkSession, SparkSession] = WeakKeyDictionary()
_PLAN_CACHES: WeakKeyDictionary[SparkSession, PlanCache] = WeakKeyDictionary()
_LOCK = Lock()


def collect(spark: SparkSession, step: Step) -> pa.Table:
    """Run a small step as one Spark job and return its rows."""
    if spark in _PLAN_CACHES:
        return _PLAN_CACHES[spark].collect(step)
    session = _session_for_small_steps(spark)
    return step.build([each.frame(session) for each in step.inputs]).toArrow()


def enable_plan_cache(spark: SparkSession) -> None:
    """Reuse the physical plans of small steps. This uses private JVM API: call it only for a session that pfspark started."""
    from pfspark.spark import prepared  # imports PySpark, which `session` must be able to report as missing

    if spark.version.startswith(prepared.SPARK_VERSION):
        _PLAN_CACHES[spark] = prepared.PlanCache(child_session(spark, SINGLE_PARTITION | prepared.SETTINGS))
    else:
        logging.getLogger(__name__).info("Plans are not reused: Spark %s is not %sx.", spark.version, prepared.SPARK_VERSION)


def is_classic(spark: SparkSession) -> bool:
    """Return whether a session has its own JVM. A Spark Connect client has none, although it may offer `newSession`."""
    return getattr(spark, "_jsc", None) is not None


def child_session(spark: SparkSession, settings: Mapping[str, str]) -> SparkSession:
    """Create a session with the given SQL settings on the SparkContext of `spark`."""
    child = spark.newSession()
    for name, value in settings.items():
        child.conf.set(name, value)
    return child


@contextmanager
def keeping_active_session() -> Iterator[None]:
    """Restore the active session afterwards, because `createDataFrame` on a child session makes the child the active one."""
    from pyspark.sql import SparkSession

    active = SparkSession._activeSession
    try:
        yield
    finally:
        SparkSession._activeSession = active or SparkSession._instantiatedSession


def _session_for_small_steps(spark: SparkSession) -> SparkSession:
    if not is_classic(spark):
        return spark
    with _LOCK:
        if spark not in _CHILDREN:
            _CHILDREN[spark] = child_session(spark, SINGLE_PARTITION)
        return _CHILDREN[spark]
