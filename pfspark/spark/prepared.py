"""Prepared plans: plan a small step once, then run it on new rows in every round.

Most of the time of a small step goes into building, analyzing and optimizing its plan, and the plan does not depend on the rows.
Spark has no prepared statement with table parameters, so this module makes one: each input is an RDD with one partition, whose
content is replaced before the DataFrame is collected again. Every run is an ordinary Spark job.

This relies on private JVM API. It runs only in a local session that pfspark started, on the Spark version it is tested with.
"""

from __future__ import annotations

import re
from collections import OrderedDict
from collections.abc import Hashable
from threading import Lock
from typing import TYPE_CHECKING, Any

import pyarrow as pa

if TYPE_CHECKING:
    from pyspark.sql import DataFrame, SparkSession
    from pyspark.sql.types import StructType

    from pfspark.spark.step import Step

SPARK_VERSION = "4.2."
SETTINGS = {"spark.sql.execution.arrow.localRelationThreshold": "0"}
"""Makes every Arrow input an RDD, whose rows the optimizer cannot copy into the plan."""
CAPACITY = 300
"""Plans to keep, at up to about 2 MB of JVM heap each. The least recently used one is dropped first."""
CACHING_OPERATORS = re.compile("Broadcast|Subquery|InMemory")
"""Physical operators that keep the result of their first run."""


class PlanCache:
    """The prepared plans of one session."""

    def __init__(self, spark: SparkSession) -> None:
        """`spark` must have `SETTINGS` set and adaptive execution turned off."""
        self._jvm = _Jvm(spark)
        self._plans: OrderedDict[Hashable, _Plan] = OrderedDict()
        self._lock = Lock()

    def collect(self, step: Step) -> pa.Table:
        """Run a step, preparing its plan if necessary, and return its rows."""
        # Empty inputs are part of the key, so that the optimizer can remove the joins and unions that read them.
        key = (step.key, *((each.schema, each.rows.num_rows == 0) for each in step.inputs))
        # A plan leaves the cache while it runs: no other thread can rebind its inputs, and one that fails is never reused.
        with self._lock:
            cached = self._plans.pop(key, None)
        plan = cached or _Plan(self._jvm, step)
        rows = plan.collect(step)
        with self._lock:
            self._plans[key] = plan
            if len(self._plans) > CAPACITY:
                self._plans.popitem(last=False)
        return rows


class _Jvm:
    """JVM handles that are looked up once, because every lookup is a round trip."""

    def __init__(self, spark: SparkSession) -> None:
        jvm: Any = spark._jvm
        self.spark = spark
        self.empty_list = jvm.PythonUtils.toSeq([])
        self.from_arrow = jvm.PythonSQLUtils.toDataFrame
        self._empty: dict[tuple[StructType, int], DataFrame] = {}

    def empty(self, schema: StructType, position: int) -> DataFrame:
        """Return an empty relation. Each input position has its own, so that a join of two is not a self-join."""
        if (schema, position) not in self._empty:
            self._empty[schema, position] = _Parameter(self, schema).frame.limit(0)
        return self._empty[schema, position]


class _Parameter:
    """A DataFrame of one partition whose rows can be replaced."""

    def __init__(self, jvm: _Jvm, schema: StructType) -> None:
        from pyspark.sql import DataFrame

        from pfspark.spark.conversion import empty_table

        self._empty_list, self._arrow_schema = jvm.empty_list, empty_table(schema).schema
        placeholder = self._serialize(pa.RecordBatch.from_pylist([], self._arrow_schema))
        scan = jvm.from_arrow(placeholder.iterator(), schema.json(), jvm.spark._jsparkSession)
        # The Scala setter of the Arrow batches that the scan's only partition holds.
        self._set_batches = getattr(scan.logicalPlan().rdd().partitions()[0], "values_$eq")
        self.frame = DataFrame(scan, jvm.spark).coalesce(1)

    def bind(self, rows: pa.Table) -> None:
        [batch] = rows.cast(self._arrow_schema).combine_chunks().to_batches()
        self._set_batches(self._serialize(batch))

    def clear(self) -> None:
        self._set_batches(self._empty_list)

    def _serialize(self, batch: pa.RecordBatch) -> Any:
        return self._empty_list.prepended(batch.serialize().to_pybytes())


class _Plan:
    """The physical plan of a step, which holds no rows between runs."""

    def __init__(self, jvm: _Jvm, step: Step) -> None:
        inputs = [*enumerate(step.inputs)]
        self._parameters = {position: _Parameter(jvm, each.schema) for position, each in inputs if each.rows.num_rows}
        self._frame = step.build(
            [
                self._parameters[position].frame if position in self._parameters else jvm.empty(each.schema, position)
                for position, each in inputs
            ]
        )
        self._physical_plan = self._frame._jdf.queryExecution().executedPlan()
        operators = self._physical_plan.toString()
        self._keeps_first_result = CACHING_OPERATORS.search(operators) is not None
        self._has_shuffle = "Exchange" in operators

    def collect(self, step: Step) -> pa.Table:
        """Run the plan on the input rows of `step`."""
        for position, parameter in self._parameters.items():
            parameter.bind(step.inputs[position].rows)
        if self._keeps_first_result:
            result = self._frame.select("*").toArrow()  # a new physical plan from the analyzed one
        else:
            result = self._frame.toArrow()
            if self._has_shuffle:  # otherwise Spark would skip the map stages next time and read this run's output
                self._physical_plan.execute().cleanShuffleDependencies(True)
        for parameter in self._parameters.values():
            parameter.clear()
        return result
