"""Checks for whether a Spark session uses the local file system."""

from __future__ import annotations

import contextlib
import os
import re
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from pyspark.sql import SparkSession

PATTERN_CHARACTERS = re.compile(r"[*?\[\]{}\\]")
"""Spark reads a Parquet path that contains one of these as a glob pattern."""


def files_are_local(spark: SparkSession) -> bool:
    """Return whether Spark resolves a path without a scheme to the local file system (`fs.defaultFS`).

    If the setting cannot be read, as with Spark Connect, assume that it does, except on Databricks.
    """
    from pyspark.errors import PySparkException

    default_fs = None
    with contextlib.suppress(PySparkException):  # some sessions do not allow reading settings
        default_fs = spark.conf.get("spark.hadoop.fs.defaultFS", None)
    if default_fs is None and (context := getattr(spark, "_jsc", None)) is not None:
        default_fs = context.hadoopConfiguration().get("fs.defaultFS")
    if default_fs is None and "DATABRICKS_RUNTIME_VERSION" in os.environ:
        default_fs = "dbfs:/"
    return (default_fs or "file:").startswith("file:")


def executors_are_local(spark: SparkSession) -> bool:
    """Return whether the executors are threads of a local JVM, and can therefore read local files."""
    if getattr(spark, "_jsc", None) is None:  # Spark Connect
        return False
    return re.fullmatch(r"local(\[.*\])?", spark.sparkContext.master or "") is not None
