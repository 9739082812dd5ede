"""Find with two requests, and without a Spark job, that a Delta table at a path has had no new commit."""

from __future__ import annotations

import logging
import time
from dataclasses import dataclass

from pyspark.sql import SparkSession

from pfspark.storage.delta.delta_log import commit_name
from pfspark.storage.failures import SPARK_ERRORS, short_cause
from pfspark.storage.remote.files import HadoopFiles, LakeFiles, Status
from pfspark.storage.remote.log import GAP_CHECK_INTERVAL_S

logger = logging.getLogger(__name__)


@dataclass(frozen=True)
class LogEnd:
    """The last commit file of a table. It `expires`, because a log store can hold back the file of a later commit."""

    files: LakeFiles
    version: int
    status: Status
    expires: float

    def is_current(self) -> bool:
        """Return whether the file is known to be unchanged, and still the last."""
        try:
            return (
                time.monotonic() < self.expires
                and self.files.status(commit_name(self.version)) == self.status
                and self.files.read_whole(commit_name(self.version + 1))[0] is None
            )
        except SPARK_ERRORS as error:
            logger.info("Cannot check the log in %s: %s", self.files.root, short_cause(error))
            return False


def find_log_end(spark: SparkSession, path: str, version: int) -> LogEnd | None:
    """Return the file of a version that was just found to be the latest, or None if the driver cannot see it."""
    files = HadoopFiles.of(path, spark)
    try:
        status = files and files.status(commit_name(version))
    except SPARK_ERRORS as error:
        logger.info("Cannot open the log in %s: %s", path, short_cause(error))
        return None
    return LogEnd(files, version, status, time.monotonic() + GAP_CHECK_INTERVAL_S) if files and status else None
