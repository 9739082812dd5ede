"""Several small steps in one query, for Spark Connect, where the number of requests determines the time of a round."""

from __future__ import annotations

from collections.abc import Sequence

import pyarrow as pa
from pyspark.sql import SparkSession

from pfspark.spark import connect_child
from pfspark.spark.data.conversion import to_arrow_together
from pfspark.spark.graph.step import Step
from pfspark.spark.jobs import labels

MAX_STEPS = 16
"""Steps in one query. Each adds a column and a level of nesting to the plan."""
MAX_BYTES = 8 << 20
"""Total input of the steps in one query, unless a single step has more. The size of a request is limited."""


def fitting(steps: Sequence[Step]) -> int:
    """Return how many of the first steps fit into one query, which is at least one."""
    total = 0
    for position, step in enumerate(steps[:MAX_STEPS]):
        total += sum(each.rows.nbytes for each in step.inputs)
        if position and total > MAX_BYTES:
            return position
    return min(len(steps), MAX_STEPS)


def collect(spark: SparkSession, steps: Sequence[Step], label: str) -> list[pa.Table]:
    """Run independent steps as one query, and return the rows of each."""

    def query(session: SparkSession) -> list[pa.Table]:
        with labels.labelled(session, label):
            return to_arrow_together([step.build([each.frame(session) for each in step.inputs]) for step in steps])

    return connect_child.run(spark, query)
