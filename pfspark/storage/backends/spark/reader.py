"""Read the rows of tables with Spark, whether the ledger has committed them or not."""

from __future__ import annotations

import logging
import sys
from collections.abc import Callable, Collection, Iterator, Sequence
from typing import cast

import pyarrow as pa
import pyarrow.compute as pc
from pyspark.errors import PySparkException
from pyspark.sql import DataFrame
from pyspark.sql import functions as F

from pfspark.model.schemas import ADDED_COLUMNS
from pfspark.spark import connect
from pfspark.spark.data import limits
from pfspark.spark.data.conversion import empty_frame, schema_of
from pfspark.spark.data.relation import Relation
from pfspark.spark.runtime.file_systems import executors_are_local
from pfspark.spark.runtime.quiet_logging import suppress_error_logs
from pfspark.spark.runtime.tuning import max_tasks
from pfspark.storage.backends.spark.location import Location
from pfspark.storage.backends.spark.log import LogChecks, SparkLog
from pfspark.storage.backends.table_rows import has_bodies, projection, with_added_columns
from pfspark.storage.delta.history import is_append_only
from pfspark.storage.failures import SPARK_ERRORS, RewrittenError, as_damage_error, read_error
from pfspark.storage.rounds.ledger import LEDGER

logger = logging.getLogger(__name__)


class DriverReader:
    """Reads a few rows without a Spark job. That needs a table's files, so this one reads none and leaves all to Spark."""

    @property
    def is_available(self) -> bool:
        """Whether small reads usually need no Spark."""
        return False

    def arrow(
        self, name: str, version: int | None = None, keep: pc.Expression | None = None, columns: Sequence[str] = ()
    ) -> pa.Table | None:
        """Return the rows that match `keep`, including uncommitted ones, or None if Spark is required."""
        return None

    def is_within(self, name: str, version: int | None, max_rows: int, max_bytes: int) -> bool:
        """Return whether a table's log shows, without Spark, that it is within these limits."""
        return False

    def with_fetch(self, relation: Relation, name: str, version: Callable[[], int | None], row_filter: pc.Expression) -> Relation:
        """Give a table's relation a `fetch` function, so that a few of its rows can be read without a Spark job.

        The relation is returned unchanged if the driver cannot open the table's files.

        Args:
            relation: The rows as Spark reads them.
            name: Their table.
            version: Returns their table version. It is called only if the driver can open the files.
            row_filter: Selects the same rows from that version.
        """
        return relation

    def bodies(self, hashes: Collection[str], version: Callable[[], int | None]) -> Iterator[bytes]:
        """Yield the bodies with these hashes that can be read without Spark, in the order of storage and without a check."""
        return iter(())

    def largest_body(self, name: str, version: int | None) -> int | None:
        """Return the highest `size` in a table, or None if that takes a query."""
        return None

    def row_count(self, name: str) -> int | None:
        """Return the number of rows in a table, or None if that takes a query."""
        return None

    def appended_edits(self, first: int, last: int) -> Relation | None:
        """Return the edits in the files that were added after version `first` up to `last`, or None if these are unknown."""
        return None

    def last_round(self) -> int | None:
        """Return the highest round number in the ledger, or None if Spark is required.

        The log has it twice, because the numbers have no gaps.
        """
        count, highest = self._ledger_statistics()
        if count and count == highest:
            return count
        numbers = self.arrow(LEDGER, columns=["round"])
        return None if numbers is None else cast(int | None, pc.max(numbers["round"]).as_py())

    def _ledger_statistics(self) -> tuple[int | None, int | None]:
        """Return the ledger's number of rows and its highest round, as far as the driver finds them in its log."""
        return None, None


class SparkReader:
    """Reads tables with Spark, unless the `DriverReader` has the answer."""

    def __init__(self, location: Location, log: SparkLog, checks: LogChecks, driver: DriverReader) -> None:
        self._location, self._log, self._checks, self._driver = location, log, checks, driver

    def read_raw(self, name: str, version: int | None = None) -> DataFrame:
        """Return all rows of a table, including uncommitted ones."""
        location = self._location
        location.sessions.check_read_settings()
        try:
            with suppress_error_logs():
                rows = location.spark.sql(f"SELECT * FROM {location.name(name, version)}")
        except SPARK_ERRORS as error:
            self._checks.explain_read_failure(name, error)
            if isinstance(error, PySparkException):
                raise
            raise as_damage_error(error) or read_error(location.where, name, error) from error  # such as unreachable storage
        if tasks := self.max_tasks(name, version):
            rows = rows.coalesce(tasks)
        return with_added_columns(name, rows)

    def read_deferred(self, name: str, version: int | None = None) -> DataFrame:
        """Return a table like `read_raw`, but without a request through Spark Connect. A failure then surfaces in an action."""
        if not self._can_defer():
            return self.read_raw(name, version)
        spark = self._location.spark
        rows = connect.statement(spark, f"SELECT * FROM {self._location.name(name, version)}")
        return empty_frame(spark, name).unionByName(rows, allowMissingColumns=True) if name in ADDED_COLUMNS else rows

    def read_ledger(self) -> DataFrame:
        """Return the ledger like `read_deferred`. It may lack the columns that later formats added."""
        if not self._can_defer():
            return self.read_raw(LEDGER)
        return connect.statement(self._location.spark, f"SELECT * FROM {self._location.name(LEDGER)}")

    def _can_defer(self) -> bool:
        return connect.saves_requests(self._location.spark)

    def raw_relation(
        self, name: str, columns: Sequence[str] = (), *, version: int | None = None, cache: bool = False
    ) -> Relation:
        """Return the rows of a table whether they are committed or not, for code that cannot rely on the ledger.

        `columns` and `cache` are as in `Snapshot.relation`. `version` defaults to the latest.
        """
        is_small = cache and self._driver.is_within(name, version, limits.cache_rows(), sys.maxsize)
        if is_small and (rows := self._driver.arrow(name, version, columns=columns)) is not None:
            return Relation.of(rows, projection(name, columns))
        frame = self.read_raw(name, version)
        return Relation(lambda _spark: frame, schema=schema_of(name)).select(projection(name, columns))

    def edits_between(self, first: int, last: int) -> Relation:
        """Return the edits appended after version `first` up to `last`. They are lazy unless they are known without Spark.

        Spark's error propagates if the retained history does not reach back to `first`.

        Raises:
            RewrittenError: If the range has a commit other than an append or maintenance. After a RESTORE, the change feed would
                report old rows as new.
        """
        location, schema = self._location, schema_of("edits")
        if (own_rows := self._log.memory.known_commits.appended("edits", first, last)) is not None:
            return Relation.of(own_rows, schema)
        for commit in self._log.commits("edits", first, last):
            if commit["version"] <= last and not is_append_only(commit):
                raise RewrittenError(
                    f"Version {commit['version']} of table `edits` in {location.where} was written by {commit['operation']}, not "
                    "by an append."
                )
        if (appended := self._driver.appended_edits(first, last)) is not None:
            return appended
        location.sessions.check_read_settings()
        reader = location.spark.read.options(readChangeFeed="true", startingVersion=str(first + 1), endingVersion=str(last))
        inserted = with_added_columns("edits", location.load(reader, "edits").where("_change_type = 'insert'"))
        from_feed = connect.declared(inserted.select(*schema.names), schema)
        return Relation(lambda _spark: from_feed, schema=schema)

    def count(self, name: str) -> int:
        """Count the rows of a table, including uncommitted ones."""
        count = self._driver.row_count(name)
        return self.read_raw(name).count() if count is None else count

    def last_round(self) -> int:
        """Return the highest round number in the ledger, whatever the kind of its row."""
        return self._driver.last_round() or int(self.read_raw(LEDGER).agg(F.max("round")).toArrow()[0][0].as_py())

    def max_tasks(self, name: str, version: int | None = None) -> int | None:
        """Return how many tasks may hold the table's bodies at once, or None for no limit. A cluster has its own memory."""
        location = self._location
        if not has_bodies(name) or not executors_are_local(location.spark):
            return None
        if (largest := self._driver.largest_body(name, version)) is None:
            try:
                with suppress_error_logs():
                    [(largest,)] = location.spark.sql(f"SELECT max(size) FROM {location.name(name, version)}").collect()
            except SPARK_ERRORS as error:  # the read that follows reports the damage
                logger.info("Cannot find the largest body in %s: %r", location.where, error)
        return max_tasks(location.spark, largest or 0)
