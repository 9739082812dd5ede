"""Whether a session's log store keeps the commits of several Spark drivers apart, and the declaration that there is only one.

On S3, the log stores in Delta's own JAR do not coordinate drivers. All but one look for a version's file and then write it, so
the later of two drivers replaces the commit of the earlier one. For the exception, see `conditional_commits`.
"""

from __future__ import annotations

import re
from typing import TYPE_CHECKING

from pfspark.spark.runtime.file_systems import default_file_system, initial_settings
from pfspark.storage import locations
from pfspark.storage.session_checks import is_databricks

if TYPE_CHECKING:
    from pyspark.sql import SparkSession

S3_SCHEMES = ("s3", "s3a", "s3n")
OTHER_WRITERS = "pfspark.otherWriters"
"""The table property that declares how others write. With the prefix `spark.`, it is a setting for all tables of a session."""
SAME_DRIVER, NEVER_OVERLAP = "same-driver", "never-overlap"
CATALOG_FEATURES = frozenset({"catalogManaged", "catalogOwned-preview"})
"""The table features with which a catalog, and not the log store, decides between two commits."""
CONDITIONAL_STORE = "io.delta.storage.S3LogStore"
_BUILT_IN = re.compile(r"[\w.]*\.delta\.storage\.(?:S3|S3SingleDriver|Azure|Delegating|GCS|HDFS|Local)LogStore")


def needs_single_driver(spark: SparkSession, location: str) -> bool:
    """Return whether two drivers can lose a commit in an object store at this location, unless both commit conditionally."""
    scheme = scheme_of(spark, location)
    if scheme == "file" or is_databricks(spark):
        return False
    store = _configured_log_store(spark, scheme)
    if scheme in S3_SCHEMES:
        return store is None or _BUILT_IN.fullmatch(store) is not None
    return store is not None and store.endswith("S3SingleDriverLogStore")  # the usual choice for a store that imitates S3


def may_use_conditional_store(spark: SparkSession, scheme: str) -> bool:
    """Return whether the settings leave the log store for an S3 scheme to Delta, or name the one that commits conditionally."""
    store = _configured_log_store(spark, scheme)
    return scheme in S3_SCHEMES and (store in (None, CONDITIONAL_STORE) or str(store).endswith(".storage.DelegatingLogStore"))


def may_publish_commits_late(spark: SparkSession, location: str) -> bool:
    """Return whether a write can return before its commit file exists, as it can with a log store that uses a database."""
    store = _configured_log_store(spark, scheme_of(spark, location))
    return store is not None and _BUILT_IN.fullmatch(store) is None


def declares_single_driver(spark: SparkSession) -> bool:
    """Return whether the session declares that all other writers share its driver, or never write at the same time."""
    return (spark.conf.get(f"spark.{OTHER_WRITERS}", None) or "").strip().lower() in (SAME_DRIVER, NEVER_OVERLAP)


def scheme_of(spark: SparkSession, location: str) -> str:
    """Return the scheme of the file system that has a URL or a path."""
    return url_of(spark, location).partition(":")[0].lower()


def url_of(spark: SparkSession, location: str) -> str:
    """Return a URL as it is, and for a path the URL of the file system that has it."""
    return location if locations.REMOTE.match(location) else default_file_system(spark)


def _configured_log_store(spark: SparkSession, scheme: str) -> str | None:
    """Return the class that the user has chosen. Delta ignores a choice that is made after the driver has started."""
    settings = initial_settings(spark)
    names = (f"{prefix}delta.logStore.{key}" for key in ("class", f"{scheme}.impl") for prefix in ("spark.", ""))
    return next(filter(None, map(settings.get, names)), None)
