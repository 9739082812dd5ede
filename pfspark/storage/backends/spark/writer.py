"""Append, replace and delete the rows of tables. The ledger determines which of these rows are committed."""

from __future__ import annotations

import contextlib
import logging
from collections.abc import Callable, Mapping
from functools import partial
from threading import Lock

import pyarrow as pa
from pyspark.sql import DataFrame, SparkSession
from pyspark.sql import functions as F

from pfspark.errors import LakeError
from pfspark.model.schemas import ADDED_COLUMNS, STORED_TABLES, TABLE_RECORDS, TABLES
from pfspark.spark.data import limits
from pfspark.spark.data.conversion import schema_of
from pfspark.spark.runtime.requirements import WRITE_SETTINGS, validate_session
from pfspark.spark.runtime.tuning import limiting_tasks
from pfspark.spark.scratch.scopes import scoped
from pfspark.spark.scratch.spill import to_frame
from pfspark.storage.backends.memory import Memory
from pfspark.storage.backends.spark.commits import Commits
from pfspark.storage.backends.spark.location import Location
from pfspark.storage.backends.spark.reader import SparkReader
from pfspark.storage.backends.spark.settings import TableSettings
from pfspark.storage.backends.table_rows import conform, has_bodies, with_added_columns
from pfspark.storage.failures import SPARK_ERRORS, is_metadata_conflict, is_write_conflict, write_error
from pfspark.storage.rounds.ledger import TXN_APP_ID, USER_TABLES

logger = logging.getLogger(__name__)

MAX_ROWS_PER_FILE = 500_000
"""Maximum number of rows in one file of a round table. A larger file would be read by a single task."""
RECORDS_PER_FILE = 250_000
"""The most rows in a file of `table_records`. A lookup of one key may read that many."""


class SparkWriter:
    """Writes tables with Spark."""

    def __init__(
        self, location: Location, memory: Memory, reader: SparkReader, commits: Commits, settings: TableSettings
    ) -> None:
        self._location, self._memory, self._reader, self._commits, self._settings = location, memory, reader, commits, settings
        self._check_lock = Lock()
        self._checked_round: int | None = None

    @property
    def appends_without_spark(self) -> bool:
        """Whether rows on the driver are appended without a Spark job, so that they are best prepared there too."""
        return False

    @scoped
    def append(
        self, name: str, rows: pa.Table | DataFrame, round: int | None = None, precondition: Callable[[], None] = lambda: None
    ) -> None:
        """Append the rows of a `round`, or rows of a user or optional table, to which several writers may append.

        `precondition` is called first, under the table's lock. If it raises, nothing is written.

        Raises:
            LakeError: If the rows cannot be written, in which case none are committed.
        """
        commits, is_on_driver = self._commits, not isinstance(rows, DataFrame)
        if not is_on_driver:
            with commits.creation_lock:
                self._settings.add_missing(name)
        with commits.lock(name), commits.cleaning_up(name):
            self._memory.write_count += 1
            precondition()
            if is_on_driver and self.appends_without_spark and self.try_append(name, conform(name, rows, round), round):
                return
            options = {} if round is None else {"userMetadata": str(round), "maxRecordsPerFile": str(MAX_ROWS_PER_FILE)}
            if name == TABLE_RECORDS:  # an optimized write would shuffle the rows, which are in the order of their keys
                options |= {"maxRecordsPerFile": str(RECORDS_PER_FILE), "optimizeWrite": "false"}
            is_read_back = is_on_driver and name in USER_TABLES and not has_bodies(name)
            known_commits = self._memory.known_commits
            with known_commits.appending(name, conform(name, rows, None)) if is_read_back else contextlib.nullcontext():
                save = partial(self.save, name, self.to_dataframe(name, rows, round), "append", options, round)
                try:
                    save()
                except LakeError as error:
                    if not is_metadata_conflict(error.__cause__):
                        raise
                    logger.info("Appending to %s again, because another process has changed its properties: %s", name, error)
                    save()

    def try_append(self, name: str, rows: pa.Table, round: int | None) -> bool:
        """Append rows that have the table's schema without Spark. Return False if Spark is required."""
        return False

    def try_append_once(self, name: str, rows: pa.Table, round: int) -> bool | None:
        """Append rows as the transaction of a round, without Spark.

        Return False if that transaction is already committed, and None if Spark is required.
        """
        return None

    def try_create(self, name: str, properties: Mapping[str, str]) -> bool:
        """Create an empty table of the lake without Spark. Return False if Spark is required."""
        return False

    def to_dataframe(self, name: str, rows: pa.Table | DataFrame, round: int | None) -> DataFrame:
        """Return the rows as a DataFrame with the table's columns. A small Arrow input becomes one partition."""
        if isinstance(rows, DataFrame):
            frame = rows if round is None else rows.withColumn("round", F.lit(round).cast("bigint"))
            return with_added_columns(name, frame).select(*STORED_TABLES[name].names)
        frame = to_frame(self._location.spark, conform(name, rows, round), schema_of(name))
        return frame.coalesce(1) if rows.num_rows < limits.MAX_ROWS else frame

    def save(self, name: str, frame: DataFrame, mode: str, options: Mapping[str, str], round: int | None = None) -> None:
        """Write a DataFrame to a table with the given save mode and Delta options. `round` is as in `append`."""
        self._check_settings(frame.sparkSession, round)
        with self._commits.committing(name):
            writer = frame.write.format("delta").mode(mode).options(**options).option("mergeSchema", name in ADDED_COLUMNS)
            writer = writer.option("partitionOverwriteMode", "static")  # a dynamic overwrite with no rows would remove nothing
            self._location.save(writer, name)

    def rewrite(self, name: str, rows: DataFrame, round: int) -> None:
        """Replace the rows up to a round, unless a writer of a later round has already rewritten the table.

        Each partition of `rows` becomes its own files, in the same order, so that Delta can skip files by key range.
        """
        transaction = {"userMetadata": str(round), "txnAppId": TXN_APP_ID, "txnVersion": str(round)}
        # An optimized write would shuffle the rows.
        layout = {"optimizeWrite": "false", "maxRecordsPerFile": str(MAX_ROWS_PER_FILE)}
        options = {"replaceWhere": f"round <= {round}", **transaction, **layout}
        self._settings.add_missing(name)
        save = partial(self.save, name, rows.select(*TABLES[name].names), "overwrite", options)
        try:
            save()
        except LakeError as error:
            if not (error.__cause__ and is_write_conflict(error.__cause__) and self._reader.last_round() == round):
                raise
            logger.info("Rewriting %s again, because a superseded writer has appended to it: %s", name, error)
            save()

    def restore_version(self, name: str, version: int) -> None:
        """Restore a table to an earlier version. The versions in between remain in its history."""
        location = self._location
        location.sessions.check_read_settings()
        try:
            with self._commits.durable(name):
                location.spark.sql(f"RESTORE TABLE {location.name(name)} TO VERSION AS OF {version}")
        except SPARK_ERRORS as error:
            raise write_error(location.where, name, error) from error

    def delete(self, name: str, condition: str) -> None:
        """Delete the rows that match an SQL condition. Put stored values into it only through `quoting.in_list`."""
        self._settings.add_missing(name)
        with self._commits.lock(name):
            self.modify(name, self._location.spark, f"DELETE FROM {self._location.name(name)} WHERE {condition}")

    def delete_matching(self, name: str, keys: DataFrame, condition: str, *, null_safe: bool = False) -> int:
        """Delete the rows that match a row of `keys` and satisfy `condition` in one commit, and return their number.

        A null matches a null only if `null_safe` is set.
        """
        table, view_name, equals = self._location.name(name), f"pfspark_{name}_to_delete", "<=>" if null_safe else "="
        join = " AND ".join(f"{name}.{column} {equals} {view_name}.{column}" for column in keys.columns)
        statement = f"MERGE INTO {table} AS {name} USING {view_name} ON {join} AND {condition} WHEN MATCHED THEN DELETE"
        self._settings.add_missing(name)
        with self._commits.lock(name):
            keys.createOrReplaceTempView(view_name)
            try:
                return int(self.modify(name, keys.sparkSession, statement).collect()[0]["num_deleted_rows"])
            finally:
                keys.sparkSession.catalog.dropTempView(view_name)

    def modify(self, name: str, spark: SparkSession, statement: str) -> DataFrame:
        """Run an SQL statement that rewrites files of a table, with no more tasks at once than its bodies allow.

        The caller must keep other writers of the table out.
        """
        self._check_settings(spark)
        with limiting_tasks(spark, self._reader.max_tasks(name)):
            return self._commits.retrying(name, lambda: spark.sql(statement))

    def _check_settings(self, spark: SparkSession, round: int | None = None) -> None:
        """Raise `SparkStartError` if a session has a setting that falsifies writes.

        To save requests, the appends of a round share one check, provided that Spark checks again when it commits the ledger.
        """
        with self._check_lock:
            if round is None or round != self._checked_round or self.appends_without_spark:
                validate_session(spark, WRITE_SETTINGS)
                self._checked_round = round
