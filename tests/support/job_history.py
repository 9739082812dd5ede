"""Spark's own record of executed queries, which also feeds the SQL tab of the Spark UI."""

from contextlib import contextmanager
from typing import NamedTuple

import pytest

from tests.support.mutation import compute_every_step


class Query(NamedTuple):
    description: str
    plan: str
    jobs: int
    stages: int


@contextmanager
def executed_queries(spark):
    """Yield a list that holds the queries of the block once the block has ended."""
    store = spark._jsparkSession.sharedState().statusStore()

    def newest_first():
        spark.sparkContext._jsc.sc().listenerBus().waitUntilEmpty()
        records = store.executionsList().reverseIterator()
        while records.hasNext():
            yield records.next()

    last = next((record.executionId() for record in newest_first()), -1)
    queries = []
    with pytest.MonkeyPatch.context() as patch:
        compute_every_step(patch)
        yield queries
    for record in newest_first():
        if record.executionId() <= last:
            break
        queries.insert(
            0, Query(record.description(), record.physicalPlanDescription(), record.jobs().size(), record.stages().size())
        )
