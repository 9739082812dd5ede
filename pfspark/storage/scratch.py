"""Scratch storage for the intermediate results of a lake's rounds and queries.

| Session and lake | Storage |
|---|---|
| local master | temporary files |
| cluster, while writing to a lake in a shared directory | files under `_scratch` in the lake |
| any other | local checkpoints |
| compute that refuses checkpoints (serverless) | Delta tables in the lake's schema, or files under `_scratch` |

Scratch data is removed when it is no longer referenced. Maintenance removes what a killed process left behind.
"""

from __future__ import annotations

import logging
import re
import shutil
from collections.abc import Iterable
from functools import partial
from typing import TYPE_CHECKING
from uuid import uuid4
from weakref import ref

from pyspark.errors import PySparkException

from pfspark.spark.data import row_groups
from pfspark.spark.runtime import file_systems, tuning
from pfspark.spark.runtime.requirements import STRICT_READ
from pfspark.spark.scratch import spill
from pfspark.spark.scratch.checkpoint import Materialized, Materializer, fetch_if_small, unpersist_released
from pfspark.storage.delta.table_io import TableIO
from pfspark.storage.failures import SPARK_ERRORS
from pfspark.storage.sidecars.sidecar_files import SCRATCH

if TYPE_CHECKING:
    from pyspark.sql import DataFrame

logger = logging.getLogger(__name__)

PREFIX = "pfspark_scratch_"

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
        name, tables = PREFIX + uuid4().hex, self._tables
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


def existing(tables: TableIO) -> list[str]:
    """Return the names of a schema's scratch tables, or the empty name, which stands for the scratch directory."""
    return tables.list_tables(PREFIX) if tables.in_schema else [""]


def sweep(tables: TableIO, names: Iterable[str]) -> None:
    """Remove `existing` scratch data. The caller must be the lake's writer, and must not use earlier results afterwards."""
    for name in names:
        _drop(tables, name)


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
