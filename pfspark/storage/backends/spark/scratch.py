"""Keep intermediate results at a lake's location, for compute that refuses checkpoints."""

from __future__ import annotations

import logging
from abc import ABC, abstractmethod
from uuid import uuid4

from pyspark.sql import DataFrame
from pyspark.sql import functions as F

from pfspark.spark.data import row_groups
from pfspark.spark.runtime.quiet_logging import suppress_error_logs
from pfspark.spark.runtime.requirements import STRICT_READ
from pfspark.spark.scratch.checkpoint import Materialized
from pfspark.storage.backends.spark.location import Location
from pfspark.storage.failures import SPARK_ERRORS, is_missing, short_cause
from pfspark.storage.sidecars.sidecar_files import SCRATCH, SCRATCH_PREFIX

logger = logging.getLogger(__name__)


class ScratchStore(ABC):
    """Named results that any process can find and remove."""

    def __init__(self, location: Location) -> None:
        self._location = location

    def new_name(self) -> str:
        """Return an unused name."""
        return SCRATCH_PREFIX + uuid4().hex

    def try_to_share(self, frame: DataFrame) -> Materialized | None:
        """Compute a DataFrame into files that outlive an executor, or return None if a checkpoint is to be preferred."""
        return None

    @abstractmethod
    def write(self, frame: DataFrame, name: str) -> DataFrame:
        """Store the rows of a DataFrame under a new name, and return a DataFrame that reads them."""

    @abstractmethod
    def times(self) -> dict[str, float]:
        """Return the Unix time at which each result was last written. Those of unknown age are left out."""

    @abstractmethod
    def drop(self, name: str) -> None:
        """Remove a result."""


class TableScratch(ScratchStore):
    """Delta tables in the lake's schema."""

    def write(self, frame: DataFrame, name: str) -> DataFrame:
        """Store the rows of a DataFrame in a new table, and return that table."""
        frame.write.format("delta").saveAsTable(self._location.name(name))
        return frame.sparkSession.table(self._location.name(name))

    def times(self) -> dict[str, float]:
        """Return the Unix time of the last commit to each scratch table."""
        location, times = self._location, {}
        for name in location.list_tables(SCRATCH_PREFIX):
            try:
                with suppress_error_logs():
                    detail = location.spark.sql(f"DESCRIBE DETAIL {location.name(name)}")
                    [(millis,)] = detail.select(F.unix_millis("lastModified")).collect()
            except SPARK_ERRORS as error:
                report_unknown_age(location.name(name), error)
            else:
                if millis is not None:  # otherwise it has no commit
                    times[name] = millis / 1000
        return times

    def drop(self, name: str) -> None:
        """Drop a scratch table."""
        self._location.spark.sql(f"DROP TABLE IF EXISTS {self._location.name(name)}")


class FileScratch(ScratchStore):
    """Parquet files under `_scratch` in the lake."""

    def write(self, frame: DataFrame, name: str) -> DataFrame:
        """Store the rows of a DataFrame in a new directory, and return a DataFrame that reads its files."""
        # `drop` may leave an empty result in the parent directory, which an outdated DataFrame must not read.
        path = f"{self._path(name)}/rows"
        frame.write.options(**row_groups.parquet_settings(frame.schema)).parquet(path)
        return frame.sparkSession.read.options(**STRICT_READ).schema(frame.schema).parquet(path)

    def _path(self, name: str) -> str:
        return f"{self._location.address}/{SCRATCH}/{name}"


def report_unknown_age(location: object, error: Exception) -> None:
    """Log why a result is kept, as a warning unless it is gone."""
    is_gone = isinstance(error, FileNotFoundError) or is_missing(error)  # its process has removed it, or it never existed
    level = logging.INFO if is_gone else logging.WARNING
    logger.log(level, "Not removing the scratch data in %s, because its age is unknown: %s", location, short_cause(error))
