"""Detection of an externally managed Spark session: Databricks, spark-submit or Spark Connect. It may hide its settings."""

from __future__ import annotations

import os
from contextlib import suppress
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from pyspark.sql import SparkSession

EXTERNAL_SESSION_VARIABLES = ("DATABRICKS_RUNTIME_VERSION", "PYSPARK_GATEWAY_PORT", "SPARK_REMOTE")
"""Environment variables that indicate an external session. As in Spark, any value counts, even an empty one."""


def external_session_variable() -> str | None:
    """Return the name of the variable that indicates an external session, or None if none is set."""
    return next((name for name in EXTERNAL_SESSION_VARIABLES if name in os.environ), None)


def is_classic(spark: SparkSession) -> bool:
    """Return whether a session has its own JVM. A Spark Connect client has none, although it may offer `newSession`."""
    return getattr(spark, "_jsc", None) is not None


def visible_setting(spark: SparkSession, name: str) -> str | None:
    """Return a setting, or None if it is unset or the session does not allow reading it."""
    from pyspark.errors import PySparkException

    with suppress(PySparkException):
        return spark.conf.get(name, None)
    return None
