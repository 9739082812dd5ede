"""Session settings under which a lake works at first but can lose tables or commits later."""

from __future__ import annotations

import logging
import os
from typing import TYPE_CHECKING

from pyspark.errors import PySparkException

from pfspark.storage import locations

if TYPE_CHECKING:
    from collections.abc import Callable

    from pyspark.sql import SparkSession

logger = logging.getLogger(__name__)

S3_SCHEMES = ("s3", "s3a", "s3n")
DELTA_CATALOG = "org.apache.spark.sql.delta.catalog.DeltaCatalog"
"""The session catalog of open-source Delta. Another implementation may have its own metastore."""


def storage_risk(where: str, session: Callable[[], SparkSession]) -> str | None:
    """Return a warning about a lake's location, or None. The session is needed only for a schema or an S3 path."""
    if remedy := single_driver_remedy(where, session):
        return (
            f"Delta can lose commits if several Spark drivers write to {where} at once. Submit all edits and rounds from one "
            f"driver at a time, or {remedy}."
        )
    if (
        locations.SCHEMA.fullmatch(where)
        and locations.split_schema(where)[0].casefold() == locations.SESSION_CATALOG
        and _is_in_memory(session())
    ):
        return (
            f"Schema {where} is in an in-memory catalog, so other Spark applications will not find the lake. Use a path, or "
            "configure a persistent metastore."
        )
    return None


def single_driver_remedy(location: str, session: Callable[[], SparkSession]) -> str | None:
    """Return how to make a location safe for several writers, as a clause, or None if it is. Only S3 needs the session."""
    scheme = location.partition("://")[0].lower()
    if not ("://" in location and scheme in S3_SCHEMES and _has_single_driver_log_store(session(), scheme)):
        return None
    setting = f"spark.delta.logStore.{scheme}.impl"
    return (
        f"set {setting} to io.delta.storage.S3DynamoDBLogStore, which needs the jars "
        "io.delta:delta-storage-s3-dynamodb and com.amazonaws:aws-java-sdk-bundle, and write access to DynamoDB and the Delta "
        "log even in readers (see `pfspark docs deployment`)"
    )


def may_publish_commits_late(spark: SparkSession, location: str) -> bool:
    """Return whether a write can return before its commit file exists, as it can with a log store that uses a database."""
    return _custom_log_store(spark, location.partition("://")[0].lower()) is not None


def _has_single_driver_log_store(spark: SparkSession, scheme: str) -> bool:
    return not is_databricks(spark) and _custom_log_store(spark, scheme) is None


def _custom_log_store(spark: SparkSession, scheme: str) -> str | None:
    names = (f"{prefix}delta.logStore.{key}" for key in (f"{scheme}.impl", "class") for prefix in ("spark.", "", "spark.hadoop."))
    store = next(filter(None, (_setting(spark, name) for name in names)), None)
    return None if store is None or store.endswith("S3SingleDriverLogStore") else store


def is_databricks(spark: SparkSession) -> bool:
    """Return whether Databricks provides the session. It coordinates commits on S3 itself."""
    return "DATABRICKS_RUNTIME_VERSION" in os.environ or bool(_setting(spark, "spark.databricks.clusterUsageTags.sparkVersion"))


def _is_in_memory(spark: SparkSession) -> bool:
    is_built_in = _setting(spark, f"spark.sql.catalog.{locations.SESSION_CATALOG}") == DELTA_CATALOG
    return is_built_in and _setting(spark, "spark.sql.catalogImplementation") in (None, "in-memory")


def _setting(spark: SparkSession, name: str) -> str | None:
    try:
        return spark.conf.get(name, None)
    except PySparkException as error:
        logger.info("The session does not allow reading %s: %r", name, error)
        return None
