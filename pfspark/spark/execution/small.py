"""Execution of steps whose inputs fit into one partition.

Planning, code generation, broadcasts and shuffles cost such a step far more than its rows do. It therefore runs in a child
session that shares the SparkContext and has its own SQL settings. The settings of the caller's session do not change.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from threading import Lock
from typing import TYPE_CHECKING
from weakref import WeakKeyDictionary

from pfspark.spark.runtime.external_session import is_classic
from pfspark.spark.runtime.requirements import WRITE_SETTINGS, invalid_settings

if TYPE_CHECKING:
    import pyarrow as pa
    from pyspark.sql import DataFrame, SparkSession

    from pfspark.spark.graph.step import Input, Step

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


class _Children:
    """The child sessions and prepared plans of a SparkContext. Its sessions share them, because a child has its own settings."""

    def __init__(self, spark: SparkSession) -> None:
        from pfspark.spark.execution import (  # import PySpark, which `session` must be able to report as missing
            plan_reuse,
            prepared,
        )

        self.context = spark.sparkContext
        # Holds no reference to `spark`, which would keep its key in `_CHILDREN` alive.
        self.ordinary = child_session(spark, SINGLE_PARTITION)
        self._others: dict[frozenset[tuple[str, str]], SparkSession] = {}
        self._empty: dict[tuple[str, int], DataFrame] = {}
        self.reuse = plan_reuse.PlanReuse(lambda: self.session(SINGLE_PARTITION | prepared.SETTINGS), self.collect)

    def collect(self, step: Step) -> pa.Table:
        """Run a step as an ordinary query."""
        return step.build([self._frame(each, position) for position, each in enumerate(step.inputs)]).toArrow()

    def _frame(self, source: Input, position: int) -> DataFrame:
        """Empty inputs are common, so they are kept. Each position has its own, so that a join of two is not a self-join."""
        from pfspark.spark.data.conversion import local_frame

        if source.rows.num_rows:
            return source.frame(self.ordinary)
        if (key := (source.schema.json(), position)) not in self._empty:
            self._empty[key] = local_frame(self.ordinary, source.rows, source.schema)
        return self._empty[key]

    def session(self, settings: Mapping[str, str]) -> SparkSession:
        with _LOCK:
            if (key := frozenset(settings.items())) not in self._others:
                self._others[key] = child_session(self.ordinary, settings)
            return self._others[key]


_CHILDREN: WeakKeyDictionary[SparkSession, _Children] = WeakKeyDictionary()
_FOLLOWERS: WeakKeyDictionary[SparkSession, tuple[SparkSession, Mapping[str, str]]] = WeakKeyDictionary()
_ACTIVE_AT_ENTRY: list[SparkSession | None] = []
"""One entry for each open `keeping_active_session` block: the session that was active before the earliest of them."""
_LOCK = Lock()


def collect(spark: SparkSession, step: Step) -> pa.Table:
    """Run a small step as one Spark job and return its rows."""
    if not is_classic(spark):
        return step.build([each.frame(spark) for each in step.inputs]).toArrow()
    children = _children(spark)
    if cache := children.reuse.start(spark):
        with children.reuse.guarding(step):
            return cache.collect(step)
    return children.collect(step)


def reason_for_no_reuse(spark: SparkSession) -> str | None:
    """Return why a session plans each small step again, or None if it reuses the plans."""
    if not is_classic(spark):
        return "a Spark Connect client cannot keep plans"
    with keeping_active_session():
        return _children(spark).reuse.reason_off(spark)


def can_share_job(spark: SparkSession, step: Step) -> bool:
    """Return whether a step of a classic session has a prepared plan that `collect_together` can run in one job with others."""
    cache = _children(spark).reuse.cache
    return cache is not None and cache.can_share_job(step)


def collect_together(spark: SparkSession, steps: Sequence[Step]) -> list[pa.Table]:
    """Run independent small steps of a classic session, in one job if their plans are reused, and return the rows of each."""
    reuse = _children(spark).reuse
    if len(steps) > 1 and (cache := reuse.start(spark)):
        with reuse.guarding(*steps):
            return cache.collect_together(steps)
    return [collect(spark, step) for step in steps]


def child_session(spark: SparkSession, settings: Mapping[str, str]) -> SparkSession:
    """Create a session with the given SQL settings on the SparkContext of `spark`."""
    from pyspark import RDD

    to_frame = RDD.toDF
    child = spark.newSession()
    RDD.toDF = to_frame  # type: ignore[method-assign]  # PySpark binds it to the newest session
    _configure(child, {}, settings)
    return child


def _configure(child: SparkSession, previous: Mapping[str, str], settings: Mapping[str, str]) -> None:
    from pyspark.errors import AnalysisException

    for name in {**previous, **settings}:
        try:
            if name not in settings:
                child.conf.unset(name)
            elif settings[name] != previous.get(name):
                child.conf.set(name, settings[name])
        except AnalysisException as error:  # all sessions share the static settings and those of the SparkContext
            if not (error.getCondition() or "").startswith("CANNOT_MODIFY"):
                raise
    # A new session starts with the settings of the SparkContext, even those that the user has since corrected in the parent.
    for name in invalid_settings(child, WRITE_SETTINGS):
        child.conf.unset(name)


def shared_child_session(spark: SparkSession, settings: Mapping[str, str]) -> SparkSession:
    """Return the child session with the given SQL settings, which must be constants: it is kept as long as the context."""
    return _children(spark).session(settings)


def following_child_session(spark: SparkSession, settings: Mapping[str, str]) -> SparkSession:
    """Return a session's own child, after changing its SQL settings to the given ones. It is released with the session."""
    with _LOCK:
        child, previous = _FOLLOWERS.get(spark) or (child_session(spark, settings), settings)
        if settings != previous:
            del _FOLLOWERS[spark]  # a failure would leave its settings unknown
            _configure(child, previous, settings)
        _FOLLOWERS[spark] = child, settings
        return child


@contextmanager
def keeping_active_session() -> Iterator[None]:
    """Restore the active session afterwards, because `createDataFrame` on a child session makes the child the active one."""
    from pyspark.sql import SparkSession

    with _LOCK:  # while another thread is in such a block, the active session may be a child
        _ACTIVE_AT_ENTRY.append(_ACTIVE_AT_ENTRY[0] if _ACTIVE_AT_ENTRY else SparkSession._activeSession)
    try:
        yield
    finally:
        with _LOCK:
            SparkSession._activeSession = _ACTIVE_AT_ENTRY.pop() or SparkSession._instantiatedSession


def _children(spark: SparkSession) -> _Children:
    with _LOCK:
        if spark not in _CHILDREN:
            shared = next((each for each in _CHILDREN.values() if each.context is spark.sparkContext), None)
            if shared is None:  # only one context runs at a time, but users may still hold sessions of stopped ones
                _CHILDREN.clear()
            _CHILDREN[spark] = shared or _Children(spark)
        return _CHILDREN[spark]
