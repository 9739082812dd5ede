"""Which file systems a Spark session uses, and whether the driver can reach them."""

from __future__ import annotations

import os
import re
from collections.abc import Mapping
from typing import TYPE_CHECKING, Any

from pfspark.spark.runtime.external_session import is_classic, visible_setting

if TYPE_CHECKING:
    from pyspark.sql import SparkSession

PATTERN_CHARACTERS = re.compile(r"[*?\[\]{}\\]")
"""Spark reads a Parquet path that contains one of these as a glob pattern."""


def files_are_local(spark: SparkSession) -> bool:
    """Return whether Spark resolves a path without a scheme to the local file system."""
    return default_file_system(spark).startswith("file:")


def default_file_system(spark: SparkSession) -> str:
    """Return the URL of the file system to which Spark resolves a path without a scheme (`fs.defaultFS`).

    If the setting cannot be read, as with Spark Connect, assume the local one, except on Databricks.
    """
    default_fs = visible_setting(spark, "spark.hadoop.fs.defaultFS")
    if default_fs is None and (context := getattr(spark, "_jsc", None)) is not None:
        default_fs = context.hadoopConfiguration().get("fs.defaultFS")
    if default_fs is None and "DATABRICKS_RUNTIME_VERSION" in os.environ:
        default_fs = "dbfs:/"
    return default_fs or "file:"


def initial_settings(spark: SparkSession) -> Mapping[str, str]:
    """Return the settings with which the driver has started. A Spark Connect client can see only the current ones."""
    return dict(spark.sparkContext.getConf().getAll()) if is_classic(spark) else spark.conf.getAll


def executors_are_local(spark: SparkSession) -> bool:
    """Return whether the executors are threads of a local JVM, and can therefore read local files."""
    if getattr(spark, "_jsc", None) is None:  # Spark Connect
        return False
    return re.fullmatch(r"local(\[.*\])?", spark.sparkContext.master or "") is not None


def has_hadoop_access(spark: SparkSession) -> bool:
    """Return whether the driver can open a URL. Connect has no JVM, and Unity Catalog lends credentials only to queries."""
    return is_classic(spark) and "DATABRICKS_RUNTIME_VERSION" not in os.environ


class HadoopApi:
    """The file API of a session that `has_hadoop_access`. `path` converts a URL to a Hadoop path."""

    def __init__(self, spark: SparkSession) -> None:
        jvm: Any = spark._jvm
        self._jvm, self._session, self._apache = jvm, spark._jsparkSession, jvm.org.apache
        self.path = self._apache.hadoop.fs.Path

    def find_class(self, name: str) -> Any | None:
        """Return a class of the JVM, or None if the session lacks it."""
        from py4j.java_gateway import JavaClass  # this module must load without Spark

        return found if isinstance(found := getattr(self._jvm, name), JavaClass) else None

    def file_system(self, url: str) -> Any:
        """Return the file system of a URL, with the session's settings, including those that were set after its start."""
        return self.path(url).getFileSystem(self._session.sessionState().newHadoopConf())

    def open_up_to(self, file_system: Any, path: Any, length: int) -> Any:
        """Open the first `length` bytes of a file. Given a length, S3A does not request the object's status first."""
        opening = file_system.openFile(path).opt("fs.option.openfile.length", str(length)).build()
        return self._apache.hadoop.util.functional.FutureIO.awaitFuture(opening)  # `get` would wrap the connector's exception

    def put_empty(self, file_system: Any, path: Any) -> None:
        """Create or replace an empty file. S3A is told not to check first whether a directory has that path."""
        file_system.createFile(path).overwrite(True).recursive().opt("fs.s3a.create.performance", "true").build().close()

    def put_empty_if_absent(self, file_system: Any, path: Any) -> bool:
        """Create an empty object on S3 with a conditional request. Return False if the server refuses, because it has one."""
        from py4j.protocol import Py4JJavaError  # this module must load without Spark

        creation = file_system.createFile(path).overwrite(True).recursive()  # so that S3A does not look for the object itself
        try:
            creation.must("fs.option.create.conditional.overwrite", "true").build().close()
        except Py4JJavaError as error:
            if not error.java_exception.getClass().getName().endswith(".RemoteFileChangedException"):
                raise
            return False
        return True

    def delete_file(self, file_system: Any, path: Any) -> None:
        """Delete a file if it exists. With Hadoop's bulk deletion, S3A looks up neither the object nor its directory.

        Raises:
            PermissionError: If the file system reports that it has kept the file. Other failures are the JVM's.
        """
        path = file_system.makeQualified(path)  # S3A refuses a path without a scheme here
        for failure in self._apache.hadoop.io.wrappedio.WrappedIO.bulkDelete_delete(file_system, path.getParent(), [path]):
            raise PermissionError(failure.getValue())

    def names(self, statuses: Any) -> list[str]:
        """Return the names in the listing of a directory, without a call to the JVM for each. They must contain no comma."""
        listed = self._apache.commons.lang3.ArrayUtils.toString(self._apache.hadoop.fs.FileUtil.stat2Paths(statuses))
        return [each.rpartition("/")[2] for each in listed[1:-1].split(",") if each]
