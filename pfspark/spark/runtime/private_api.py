"""Decides whether pfspark may use private API of PySpark, Py4J or the JVM to go faster.

`SETTING` turns off all such use: plan reuse (`plan_reuse`), the patches (`jvm_lookups`, `own_threads`) and the plan nodes for
Spark Connect (`connect`). The first two also require a tested runtime. The nodes patch nothing, and check themselves instead.

A few uses do not depend on it, because public API has no equivalent and correctness depends on them: detecting the kind of
session, its file system and its heap size, restoring the active session (`small`), and observing a peer's jobs (`watchdog`).
"""

from __future__ import annotations

import os
import re
from contextlib import suppress
from typing import TYPE_CHECKING
from weakref import WeakKeyDictionary

from pfspark.errors import SparkStartError
from pfspark.spark.runtime.external_session import is_classic

if TYPE_CHECKING:
    from pyspark.sql import SparkSession

SETTING = "spark.pfspark.planReuse.enabled"
SPARK_VERSION = "4.2."

_CONNECT_SETTINGS: WeakKeyDictionary[SparkSession, bool] = WeakKeyDictionary()


def is_enabled(spark: SparkSession) -> bool:
    """Return the user's setting, which can change at any time. Through Spark Connect that takes a request, so it is read once.

    Raises:
        SparkStartError: If it is neither true nor false.
    """
    if is_classic(spark):
        return _read_setting(spark)
    if spark not in _CONNECT_SETTINGS:
        _CONNECT_SETTINGS[spark] = _read_setting(spark)
    return _CONNECT_SETTINGS[spark]


def _read_setting(spark: SparkSession) -> bool:
    from pyspark.errors import PySparkException

    value = "true"
    with suppress(PySparkException):  # some sessions do not allow reading settings
        value = str(spark.conf.get(SETTING, value))
    if value.strip().lower() not in ("true", "false"):
        raise SparkStartError(f"The Spark session has {SETTING} set to {value!r}. Set it to true or false.")
    return value.strip().lower() == "true"


def untested_runtime(spark: SparkSession) -> str | None:
    """Name the runtime unless it is tested. A vendor's Spark has other internals, even if it reports the same version."""
    import pyspark

    if vendor_version := os.environ.get("DATABRICKS_RUNTIME_VERSION"):
        return f"Databricks Runtime {vendor_version}"
    version = spark.version if is_classic(spark) else pyspark.__version__  # of Spark Connect, only the client is patched
    return None if re.fullmatch(rf"{re.escape(SPARK_VERSION)}\d+", version) else f"Spark {version}"


def is_allowed(spark: SparkSession) -> bool:
    """Return whether the setting is on and the runtime is tested."""
    return is_enabled(spark) and untested_runtime(spark) is None
