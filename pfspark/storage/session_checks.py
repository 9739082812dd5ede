"""Session settings under which a lake works at first but can lose its tables later, and the detection of Databricks."""

from __future__ import annotations

import os
from typing import TYPE_CHECKING

from pyspark.errors import PySparkException

from pfspark.spark.runtime.external_session import visible_setting
from pfspark.storage import locations

if TYPE_CHECKING:
    from collections.abc import Callable

    from pyspark.sql import SparkSession

DELTA_CATALOG = "org.apache.spark.sql.delta.catalog.DeltaCatalog"
"""The session catalog of open-source Delta. Another implementation may have its own metastore."""


def storage_risk(where: str, session: Callable[[], SparkSession]) -> str | None:
    """Return a warning about a lake's location, or None. The session is needed only for a schema."""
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


def is_databricks(spark: SparkSession) -> bool:
    """Return whether Databricks provides the session, also to a client on another machine."""
    if "DATABRICKS_RUNTIME_VERSION" in os.environ:
        return True
    try:
        return bool(spark.conf.get("spark.databricks.clusterUsageTags.sparkVersion", None))
    except PySparkException as error:
        if "CONFIG_NOT_AVAILABLE" not in str(error):
            raise
        return True  # only its serverless compute hides settings


def _is_in_memory(spark: SparkSession) -> bool:
    is_built_in = visible_setting(spark, f"spark.sql.catalog.{locations.SESSION_CATALOG}") == DELTA_CATALOG
    return is_built_in and visible_setting(spark, "spark.sql.catalogImplementation") in (None, "in-memory")
