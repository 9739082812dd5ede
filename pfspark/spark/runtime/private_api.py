"""Decides whether pfspark may use private API of PySpark, Py4J or the JVM to go faster.

`SETTING` turns off all such use: plan reuse (`plan_reuse`), the patches (`jvm_lookups`, `own_threads`) and the plan nodes for
Spark Connect (`connect`). Each of them checks itself first. Plan reuse depends on the internals of the JVM, so on an untested
runtime it also needs the setting to be true explicitly.

A few uses do not depend on it, because public API has no equivalent and correctness depends on them: detecting the kind of
session, its file system and its heap size, restoring the active session (`small`), observing a peer's jobs (`watchdog`), and
releasing a closed client (`connect_child`). Nor does `submit_logging`, which runs before there is a session.
"""

from __future__ import annotations

import os
import re
from typing import TYPE_CHECKING
from weakref import WeakKeyDictionary

from pfspark.errors import SparkStartError
from pfspark.spark.runtime.external_session import is_classic, visible_setting

if TYPE_CHECKING:
    from pyspark.sql import SparkSession

SETTING = "spark.pfspark.planReuse.enabled"
SPARK_VERSIONS = ("4.0", "4.1", "4.2", "4.3")
"""The versions of Apache Spark on which plan reuse is tested."""

_CONNECT_SETTINGS: WeakKeyDictionary[SparkSession, bool | None] = WeakKeyDictionary()


def setting(spark: SparkSession) -> bool | None:
    """Return the user's setting, or None if there is none.

    It can change at any time. Through Spark Connect, reading it takes a request, so it is read once.

    Raises:
        SparkStartError: If it is neither true nor false.
    """
    if is_classic(spark):
        return _read_setting(spark)
    if spark not in _CONNECT_SETTINGS:
        _CONNECT_SETTINGS[spark] = _read_setting(spark)
    return _CONNECT_SETTINGS[spark]


def is_enabled(spark: SparkSession) -> bool:
    """Return whether the user has left private API on."""
    return setting(spark) is not False


def _read_setting(spark: SparkSession) -> bool | None:
    value = visible_setting(spark, SETTING)
    if value is None:
        return None
    if value.strip().lower() not in ("true", "false"):
        raise SparkStartError(f"The Spark session has {SETTING} set to {value!r}. Set it to true or false.")
    return value.strip().lower() == "true"


def untested_runtime(spark: SparkSession) -> str | None:
    """Name the runtime of a classic session unless it is tested. A vendor's Spark has other internals, whatever its version."""
    if vendor_version := os.environ.get("DATABRICKS_RUNTIME_VERSION"):
        return f"Databricks Runtime {vendor_version}"
    release = re.fullmatch(r"(\d+\.\d+)\.\d+", version := spark.version)
    return None if release and release[1] in SPARK_VERSIONS else f"Spark {version}"


def is_allowed(spark: SparkSession) -> bool:
    """Return whether a classic session may use private API without a self-check: it is on, and the runtime is tested."""
    return is_enabled(spark) and untested_runtime(spark) is None
