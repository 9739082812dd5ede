"""Create the directory or schema for new tables, so that it admits no other users. One that exists keeps its access.

Only the top directory is restricted. What is below it follows the umask, so one `chmod` can open it to another account.
"""

from __future__ import annotations

import logging
import os
from pathlib import Path

from pyspark.sql import SparkSession

from pfspark.config import file_modes, presence
from pfspark.storage import locations
from pfspark.storage.recovery import durability

logger = logging.getLogger(__name__)


def create_schema(spark: SparkSession, schema: str) -> None:
    """Create a schema that was found to be missing, by its quoted name. A catalog's grants do not protect a local directory."""
    spark.sql(f"CREATE SCHEMA IF NOT EXISTS {schema}")
    if directory := locations.schema_directory(spark, schema):
        file_modes.restrict_or_warn(directory)


def create_directory(spark: SparkSession, path: str) -> None:
    """Create the missing directory for a user's tables at an `absolute_path`, if it is on this machine.

    Other accounts work with such tables, so it inherits the access of a parent that was prepared for them.

    Raises:
        RefusedError: If its file system lets other users in.
    """
    if (directory := locations.listable_directory(spark, path)) is None or os.path.lexists(directory):
        return
    try:
        durability.make_directory(directory, 0o777 if _is_in_shared_directory(directory) else file_modes.OWNER)
    except OSError as error:  # a Spark Connect server may be able to create it, and otherwise Spark reports the cause
        logger.info("Leaving the creation of %s to Spark: %r", directory, error)
        return
    try:
        file_modes.require_private(directory)
    except BaseException:
        directory.rmdir()  # or the next call would take it for one that the user has prepared
        raise


def _is_in_shared_directory(directory: Path) -> bool:
    return file_modes.shares_new_entries(next(each for each in directory.parents if presence.exists(each)))
