"""Decides whether the plans of small steps are reused (`prepared`), and falls back to ordinary queries if they cannot be."""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from threading import Lock
from typing import TYPE_CHECKING

import pyarrow as pa
from py4j.protocol import Py4JError
from pyspark.errors import PySparkException

from pfspark.spark.data.conversion import arrow, local_frame, struct
from pfspark.spark.execution import prepared
from pfspark.spark.graph.step import Input, Step
from pfspark.spark.jobs import labels
from pfspark.spark.runtime import private_api
from pfspark.spark.runtime.private_api import SETTING

if TYPE_CHECKING:
    from pyspark.sql import DataFrame, SparkSession

logger = logging.getLogger("pfspark.spark.plan_reuse")  # users configure it by this name

KNOWN_ROWS = (([1, 1, 2], [1, 3], [(1, 2)]), ([4, 5, 5, 5], [4, 5], [(4, 1), (5, 3)]))
"""The two inputs and the result of each run of the self-check."""
FAILURES = (Py4JError, PySparkException, pa.ArrowException, TypeError, AttributeError)
"""What private API raises if it has changed or is forbidden. Py4J reports a missing class as a package that cannot be called."""


class PlanReuse:
    """The plan reuse of one SparkContext.

    Attributes:
        cache: The prepared plans, or None before the self-check has passed and after a failure.
    """

    def __init__(self, session: Callable[[], SparkSession], ordinary: Callable[[Step], pa.Table]) -> None:
        """`session` returns a child session for `prepared.PlanCache`, and `ordinary` runs a step without reuse."""
        self._session, self._ordinary = session, ordinary
        self.cache: prepared.PlanCache | None = None
        self._is_checked = False
        self._logged_obstacle: str | None = None
        self._failure: str | None = None
        self._lock = Lock()

    def start(self, spark: SparkSession) -> prepared.PlanCache | None:
        """Return the prepared plans if the session may use them. The first such call runs the self-check."""
        obstacle = _obstacle(spark)
        with self._lock:
            if obstacle:
                if obstacle != self._logged_obstacle:
                    logger.info("Plans are not reused: %s.", obstacle)
                self._logged_obstacle = obstacle
                return None
            if not self._is_checked:
                with labels.labelled(spark, "pfspark: self-check of plan reuse"):
                    self._self_check()
                self._is_checked = True
            return self.cache

    def reason_off(self, spark: SparkSession) -> str | None:
        """Return why the session does not reuse plans, or None if it does. This runs the self-check if that is due."""
        return None if self.start(spark) else _obstacle(spark) or self._failure

    @contextmanager
    def guarding(self, *steps: Step) -> Iterator[None]:
        """Suppress a failure of the block and turn reuse off, if ordinary queries show that its steps are valid."""
        try:
            yield
        except FAILURES as error:
            cause = f"{type(error).__name__}: {error}"
            is_query_error = isinstance(error, PySparkException) and error.getCondition() not in (None, "INTERNAL_ERROR")
            if is_query_error or "[SPARK_JOB_CANCELLED]" in cause:  # PySpark drops the condition of a cancellation
                raise
            for step in steps:
                self._ordinary(step)
            self._turn_off(cause)

    def _self_check(self) -> None:
        """Run one plan on different rows, and turn reuse on if every result is right."""
        with self.guarding(_known_step(*KNOWN_ROWS[0][:2])):
            cache = prepared.PlanCache(self._session())
            for left, right, expected in KNOWN_ROWS:
                rows = cache.collect(_known_step(left, right))
                if (found := sorted(tuple(row.values()) for row in rows.to_pylist())) != expected:
                    self._turn_off(f"the self-check returned {found} instead of {expected}")
                    return
            self.cache = cache

    def _turn_off(self, cause: str) -> None:
        self.cache, self._failure = None, cause
        logger.warning(
            "Plans are not reused, so small rounds are slower. To skip the attempt, set %s to false. Cause: %s", SETTING, cause
        )


def _obstacle(spark: SparkSession) -> str | None:
    """Return why a session must not try to reuse plans, if there is a reason."""
    if (is_wanted := private_api.setting(spark)) is not None:
        return None if is_wanted else f"{SETTING} is false"
    untested = private_api.untested_runtime(spark)
    return untested and f"that is not tested on {untested}. To try it, set {SETTING} to true"


def _known_step(left: list[int], right: list[int]) -> Step:
    """Return a step that counts the rows of `left` for each value that is also in `right`. Its second join plans shuffles."""

    def build(frames: Sequence[DataFrame]) -> DataFrame:
        return frames[0].join(frames[1], "n").join(frames[1], "n").groupBy("n").count()

    schema = struct("n bigint")
    tables = (arrow(schema, [{"n": n} for n in values]) for values in (left, right))
    return Step(_known_step, [Input(rows, schema, partial(local_frame, table=rows, schema=schema)) for rows in tables], build)
