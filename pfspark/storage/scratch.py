"""Scratch storage for the intermediate results of a lake's rounds and queries.

| Session and lake | Storage |
|---|---|
| local master | temporary files |
| cluster, while writing to a lake in a shared directory | files under `_scratch` in the lake |
| any other | local checkpoints |
| compute that refuses checkpoints (serverless) | Delta tables in the lake's schema, or files under `_scratch` |

Scratch data is removed when it is no longer referenced. Maintenance cannot tell the data of a killed process from that of a
running one, so it removes only data that was last written `MAX_AGE` ago.
"""

from __future__ import annotations

import logging
import os
import re
import shutil
from datetime import UTC, datetime, timedelta
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING
from uuid import uuid4
from weakref import ref

from pyspark.errors import PySparkException
from pyspark.sql import functions as F

from pfspark.spark.data import row_groups
from pfspark.spark.runtime import file_systems, tuning
from pfspark.spark.runtime.quiet_logging import suppress_error_logs
from pfspark.spark.runtime.requirements import STRICT_READ
from pfspark.spark.scratch import spill
from pfspark.spark.scratch.checkpoint import Materialized, Materializer, fetch_if_small, unpersist_released
from pfspark.storage.delta.table_io import TableIO
from pfspark.storage.failures import SPARK_ERRORS, is_missing, short_cause
from pfspark.storage.sidecars.sidecar_files import SCRATCH

if TYPE_CHECKING:
    from pyspark.sql import DataFrame

logger = logging.getLogger(__name__)

PREFIX = "pfspark_scratch_"
MAX_AGE = timedelta(days=2)
"""The age from which scratch data counts as abandoned."""

UNSUPPORTED = re.compile("NOT_SUPPORTED|UNSUPPORTED|NOT_IMPLEMENTED|not supported")
"""Matches the errors of compute that offers no checkpoints or caching."""


class Scratch:
    """The scratch data of one `Runner`. Leaving the context removes unreferenced data."""

    def __init__(self, tables: TableIO) -> None:
        """Nothing is created until a result is materialized."""
        self._tables = tables
        self._stored: dict[str, ref[Materialized]] = {}
        self._supports_checkpoints = True
        self.is_writer = False
        """Whether this process holds the lake's writer role. A reader may lack the permission to create files in the lake."""
        self.materializer = Materializer(tuning.session_for_rows, self._materialize)

    def __enter__(self) -> Scratch:
        return self

    def __exit__(self, *_error: object) -> None:
        self.release()

    def release(self) -> None:
        """Remove the scratch tables and checkpoints that are no longer referenced. Threads may call this concurrently."""
        for name, materialized in self._stored.copy().items():
            if materialized() is None and self._stored.pop(name, None) is not None:
                _drop(self._tables, name)
        if not callable(session := self._tables.session):
            try:
                unpersist_released(session)
            except (*SPARK_ERRORS, OSError) as error:  # OSError: the JVM has exited
                logger.info("Leaving a checkpoint until the session ends: %r", error)

    def _materialize(self, frame: DataFrame) -> Materialized:
        """Compute a DataFrame into the scratch storage that suits the session and the lake; see the module's table."""
        lake_dir = self._tables.local_dir
        is_usable = self.is_writer and not file_systems.PATTERN_CHARACTERS.search(str(lake_dir))
        if lake_dir is not None and is_usable and not file_systems.executors_are_local(frame.sparkSession):
            return spill.materialize_in_files(frame, lake_dir / SCRATCH)
        if self._supports_checkpoints:
            try:
                return spill.keep(frame)
            except PySparkException as error:
                if not UNSUPPORTED.search(str(error)):
                    raise
                logger.info("Using scratch tables because the session refuses checkpoints: %r", error)
                self._supports_checkpoints = False
        return self._write_scratch_data(frame)

    def _write_scratch_data(self, frame: DataFrame) -> Materialized:
        """Materialize a DataFrame without a checkpoint: as a Delta table in the lake's schema, or else as Parquet files."""
        self.release()  # a process that only queries ends no round
        name, tables = _new_name(self._tables), self._tables
        if tables.in_schema:
            frame.write.format("delta").saveAsTable(tables.name(name))
            stored = frame.sparkSession.table(tables.name(name))
        else:
            # `_drop` may leave an empty result in the parent directory, which an outdated DataFrame must not read.
            path = f"{_path(tables, name)}/rows"
            frame.write.options(**row_groups.parquet_settings(frame.schema)).parquet(path)
            stored = frame.sparkSession.read.options(**STRICT_READ).schema(frame.schema).parquet(path)
        materialized = Materialized(stored, stored.count(), partial(fetch_if_small, stored))
        self._stored[name] = ref(materialized)
        return materialized


def _new_name(tables: TableIO) -> str:
    """Return an unused name. At a URL, where `_drop` leaves a directory behind, those of a day share one that `sweep` empties."""
    name = PREFIX + uuid4().hex
    return name if tables.in_schema or tables.local_dir else f"{PREFIX}{datetime.now(UTC):%Y%m%d}/{name}"


def sweep(tables: TableIO, before: datetime) -> None:
    """Remove the scratch data of any process that was last written before a time. Data of unknown age is kept."""
    if tables.in_schema:
        written = _table_times(tables)
    elif tables.local_dir is not None:
        written = _directory_times(tables.local_dir / SCRATCH)
    else:
        written = _url_times(tables)
    for name, timestamp in written.items():
        if timestamp < before.timestamp():
            _drop(tables, name)


def _table_times(tables: TableIO) -> dict[str, float]:
    """Return the Unix time of the last commit to each scratch table."""
    times = {}
    for name in tables.list_tables(PREFIX):
        try:
            with suppress_error_logs():
                detail = tables.spark.sql(f"DESCRIBE DETAIL {tables.name(name)}")
                [(millis,)] = detail.select(F.unix_millis("lastModified")).collect()
        except SPARK_ERRORS as error:
            _report_unknown_age(tables.name(name), error)
        else:
            if millis is not None:  # otherwise it has no commit
                times[name] = millis / 1000
    return times


def _directory_times(root: Path) -> dict[str, float]:
    """Return the Unix time of the last change within each subdirectory."""
    times = {}
    for name in next(os.walk(root), (root, [], []))[1]:
        try:
            times[name] = max(each.lstat().st_mtime for each in (root / name, *(root / name).rglob("*")))
        except OSError as error:
            _report_unknown_age(root / name, error)
    return times


def _url_times(tables: TableIO) -> dict[str, float]:
    """Return the Unix time of the newest file in each scratch directory, except for those that `_drop` has emptied."""
    # The file that `_drop` leaves is directly in the directory, and all others are in subdirectories.
    name = F.regexp_extract("path", rf".*/{SCRATCH}/({PREFIX}\w+)/[^/]+/", 1).alias("name")
    try:
        reader = tables.spark.read.format("binaryFile").options(recursiveFileLookup="true", ignoreMissingFiles="true")
        with suppress_error_logs():
            newest = reader.load(_path(tables, "")).groupBy(name).agg(F.unix_millis(F.max("modificationTime"))).collect()
    except SPARK_ERRORS as error:
        _report_unknown_age(_path(tables, ""), error)
        return {}
    return {directory: millis / 1000 for directory, millis in newest if directory}


def _report_unknown_age(location: object, error: Exception) -> None:
    is_gone = isinstance(error, FileNotFoundError) or is_missing(error)  # its process has removed it, or it never existed
    level = logging.INFO if is_gone else logging.WARNING
    logger.log(level, "Not removing the scratch data in %s, because its age is unknown: %s", location, short_cause(error))


def _path(tables: TableIO, name: str) -> str:
    return f"{'file:' if tables.local_dir else ''}{tables.where}/{SCRATCH}/{name}"


def _drop(tables: TableIO, name: str) -> None:
    """Remove a scratch table or directory. A failure is not raised, because maintenance retries the removal."""
    try:
        if tables.in_schema:
            tables.spark.sql(f"DROP TABLE IF EXISTS {tables.name(name)}")
        elif tables.local_dir is not None:
            shutil.rmtree(tables.local_dir / SCRATCH / name, ignore_errors=True)
        else:  # Spark Connect cannot delete files, but an overwrite does.
            tables.spark.range(0).write.mode("overwrite").parquet(_path(tables, name))
    except SPARK_ERRORS as error:
        logger.warning("Cannot remove scratch data in %s; `pfspark maintain` will retry: %r", tables.where, error)
