"""A consistent read view of a lake as of one round."""

from __future__ import annotations

import logging
import operator
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from datetime import datetime
from functools import partial, reduce

import pyarrow as pa
import pyarrow.compute as pc
from pyspark.errors import PySparkException
from pyspark.sql import DataFrame
from pyspark.sql import functions as F

from pfspark.errors import LakeError
from pfspark.model.schemas import OPTIONAL_TABLES, STORED_TABLES, TABLES
from pfspark.spark import connect
from pfspark.spark.data import limits
from pfspark.spark.data.conversion import empty_frame, local_frame, rows_of, schema_of, struct, to_arrow_together
from pfspark.spark.data.matches import Matches, arrow_filter, matches_nothing, matching_rows
from pfspark.spark.data.relation import Relation, Unfetched, conformed
from pfspark.spark.jobs.watchdog import report_progress
from pfspark.spark.runtime.quiet_logging import suppress_error_logs
from pfspark.storage.backends.backend import Backend
from pfspark.storage.backends.table_rows import projection
from pfspark.storage.delta import delta_log, delta_rs, table_creation
from pfspark.storage.failures import SPARK_ERRORS, as_damage_error, damage_error, is_missing, read_error, short_cause
from pfspark.storage.rounds import ledger_queries, ledger_scans
from pfspark.storage.rounds.ledger import LEDGER, ROUND_TABLES, USER_TABLES, LedgerRow, RestoredStore
from pfspark.storage.rounds.ledger_summary import LedgerSummary

logger = logging.getLogger(__name__)

COMPRESSION = 4
"""Assumed ratio of a table's size in memory to the size of its files."""
LEDGER_PAGE = 5_000
"""Ledger rows that `Snapshot.rounds` reads at a time."""
MAX_IN_LIST = 200
"""Maximum number of uncommitted rounds in a `NOT IN` list. Above that, an anti join is used.

Spark takes 18 s to parse a list of 100,000 numbers, and half a second to join it.
"""
INITIAL_VERSION = 0
"""The version of a table that has never been written to."""


@dataclass(frozen=True)
class Snapshot:
    """A lake as of one round. Round tables are read at the versions that the round's ledger row pins.

    A reader therefore sees exactly one round, even while rounds or maintenance run concurrently.
    """

    tables: Backend
    row: LedgerRow
    summary: LedgerSummary
    user_table_versions: Mapping[str, int] = field(default_factory=dict)
    """The pinned versions of user and optional tables. A table without an entry is read at its latest version."""
    reads_latest: bool = False
    """Whether round tables are read at their latest version too, including changes by external writers."""
    follows_compaction: bool = False
    """Whether a round table is read at the latest version that has the same rows as the pinned one.

    After an external OPTIMIZE and VACUUM, the files of the pinned version may be gone.
    """
    is_past: bool = False
    """Whether the round was selected by `as_of`. No round pins an optional table, so its rows are then selected by time."""
    defers_reads: bool = False
    """Whether `read` uses `SparkReader.read_deferred`. To learn why a read has failed, repeat it without this."""

    @property
    def restores(self) -> Mapping[int, tuple[RestoredStore, ...]]:
        """The rounds in which stores were restored."""
        return self.summary.restores

    @property
    def latest_round_time(self) -> datetime | None:
        """The latest round time of any organization, or None if no round has run."""
        return self.summary.latest_round_time

    @property
    def first_round(self) -> int:
        """The first round whose table versions are those of this lake. It is later than 1 in a backup that Spark wrote."""
        return self.summary.first_round

    @property
    def uncommitted_rounds(self) -> frozenset[int] | None:
        """The rounds whose rows a read must exclude, or None if that takes a join with the ledger."""
        if self.summary.abandoned is not None and not self.reads_latest:
            return self.summary.abandoned
        with ledger_queries.reporting_errors(self.tables):
            scan = partial(ledger_scans.list_opened_rounds, self.tables)
            return self.tables.log.memory.cached(LEDGER, "opened rounds", self.row.digest, scan)

    def as_committed(self) -> Snapshot:
        """Return the snapshot without the edits and directory changes since its round, so that no version is looked up."""
        return replace(self, user_table_versions={name: self.row.versions[name] for name in USER_TABLES if name != "content"})

    def arrow(self, name: str, keep: pc.Expression | None = None, columns: Sequence[str] = ()) -> pa.Table | None:
        """Read the committed rows that match the filter `keep` with delta-rs, or return None if Spark is required."""
        if self.is_unwritten(name):
            return rows_of(name, ()).select(list(columns or STORED_TABLES[name].names))
        if not self.tables.driver.is_available:  # checked first, because resolving the version may need Spark
            return None
        filters = [*([] if keep is None else [keep]), *self._commit_filters(name)]
        if name in ROUND_TABLES and self.uncommitted_rounds is None:
            return None
        return self.tables.driver.arrow(name, self.version(name), reduce(operator.and_, filters) if filters else None, columns)

    def collect(self, names: Iterable[str]) -> dict[str, pa.Table]:
        """Return all rows of some small tables that users write. Spark reads only those that do not follow from the last call."""
        known = {name: self._without_query(name) for name in names}
        unread = [name for name, rows in known.items() if rows is None]
        queried = dict(zip(unread, self._query_whole(unread), strict=True)) if unread else {}
        for name, rows in queried.items():
            if (version := self._reusable_version(name)) is not None:
                self.tables.log.memory.whole_tables[name] = version, rows
        return {name: queried[name] if rows is None else rows for name, rows in known.items()}

    def _reusable_version(self, name: str) -> int | None:
        """Return the version at which a table is read, if it identifies the rows."""
        return None if self.tables.log.reuses_versions else self.version(name)

    def _without_query(self, name: str) -> pa.Table | None:
        if (rows := self.arrow(name)) is not None or (version := self._reusable_version(name)) is None:
            return rows
        was_empty = self.row.versions.get(name) == INITIAL_VERSION
        known_version, rows = self.tables.log.memory.whole_tables.get(
            name, (INITIAL_VERSION if was_empty else -1, rows_of(name, ()))
        )
        if (appended := self.tables.log.memory.known_commits.appended(name, known_version, version)) is not None:
            rows = pa.concat_tables([rows, appended])
        elif version != known_version:
            return None
        self.tables.log.memory.whole_tables[name] = version, rows
        return rows

    def _query_whole(self, names: Sequence[str]) -> list[pa.Table]:
        def query(snapshot: Snapshot) -> list[pa.Table]:
            results = to_arrow_together([*map(snapshot.read, names)])
            return [conformed(rows, schema_of(name)) for name, rows in zip(names, results, strict=True)]

        return self.optimistically(query)

    def optimistically[T](self, query: Callable[[Snapshot], T]) -> T:
        """Run a function that reads tables, without first asking a Spark Connect server whether they exist and can be read.

        If it fails, it runs again on this snapshot, which treats an absent optional table as empty and explains any other cause.
        """
        if not self.tables.driver.is_available and connect.saves_requests(self.tables.spark):
            self.tables.location.sessions.check_read_settings()
            try:
                with suppress_error_logs():
                    return query(replace(self, defers_reads=True))
            except (LakeError, PySparkException) as error:
                report_progress()  # raises if the query has failed because it was cancelled, so that it is not repeated
                logger.info("Opening the tables of %s one by one, because their query has failed: %r", self.tables.where, error)
        return query(self)

    def _commit_filters(self, name: str) -> Iterator[pc.Expression]:
        """Yield the filters that select the committed rows, unless there are too many uncommitted rounds to list."""
        if name in (*ROUND_TABLES, LEDGER):
            yield pc.field("round") <= self.row.round
        if name in OPTIONAL_TABLES and self.is_past:
            yield pc.field("at") <= self.row.ended
        if name in ROUND_TABLES and self.uncommitted_rounds:
            yield ~pc.field("round").isin(sorted(self.uncommitted_rounds))

    def relation(
        self,
        name: str,
        columns: Sequence[str] = (),
        *,
        where: Matches | None = None,
        cache: bool = False,
        avoid_spark: bool = False,
    ) -> Relation:
        """Return the committed rows of a table of any size. This is how other packages read a lake, wherever it is stored.

        The call reads no rows with Spark. The result has its `rows` on the driver if `where` or `cache` asks for that and the
        storage allows it. Otherwise it is lazy, and the errors of `read` surface when its DataFrame is built.

        Args:
            name: The table.
            columns: The columns to return. Defaults to all.
            where: Look up only the rows that match. They should be few.
            cache: Read the whole table now if it fits into the driver cache.
            avoid_spark: Look up the rows on the driver even if the table is so large that Spark would be faster.
        """
        _require_table(name)
        if where:
            return self._look_up(name, columns, where, avoid_spark=avoid_spark)
        if self.is_unwritten(name):
            return Relation.empty(projection(name, columns))
        rows = self.arrow(name, columns=columns) if cache and self.fits_cache(name) else None
        if rows is not None and limits.can_cache(rows):
            return Relation.of(rows, projection(name, columns))
        return self._lazy_relation(name).select(projection(name, columns))

    def _lazy_relation(self, name: str) -> Relation:
        with_spark = self._spark_relation(name)
        if name in ROUND_TABLES and self.uncommitted_rounds is None:
            return with_spark
        committed = reduce(operator.and_, self._commit_filters(name), pc.scalar(True))
        return self.tables.driver.with_fetch(with_spark, name, lambda: self.version(name), committed)

    def _spark_relation(self, name: str) -> Relation:
        return Relation(lambda _spark: self.read(name), schema=schema_of(name))

    def _look_up(self, name: str, columns: Sequence[str], where: Matches, *, avoid_spark: bool) -> Relation:
        """Try the readers in order of cost: one pass over a table that fits in memory, a search of its row groups, and Spark."""
        schema = projection(name, columns)
        if matches_nothing(where) or self.is_unwritten(name):
            return Relation.empty(schema)
        row_filter = arrow_filter(where)
        if (avoid_spark or self.is_readable_on_driver(name)) and (rows := self.arrow(name, row_filter, columns)) is not None:
            return Relation.of(rows, schema)
        fetch = self._lazy_relation(name).fetch
        if fetch and not isinstance(fetched := fetch(row_filter, schema.names), Unfetched):
            return Relation.of(fetched, schema)
        return matching_rows(self._spark_relation(name), columns, where)

    def count_new_edits(self) -> int:
        """Return by how many rows `edits` has grown since this round read it. This needs neither its history nor its rows."""
        at_cursor = replace(self, user_table_versions={"edits": self.row.cursors["edits"]})
        before, now = to_arrow_together([each.read("edits").agg(F.count("*").alias("rows")) for each in (at_cursor, self)])
        return int(now["rows"][0].as_py() - before["rows"][0].as_py())

    def fetch_bodies(self, hashes: Collection[str]) -> Iterator[bytes]:
        """Yield the bodies with these hashes that can be read without Spark, in the order of storage and without a check."""
        return self.tables.driver.bodies(hashes, lambda: self.version("content"))

    def read_if_small(self, name: str) -> pa.Table | None:
        """Read the committed rows of a small table, or return None if it is large or Spark is required."""
        is_small = self._is_within(name, min(delta_rs.SMALL_ROWS, limits.cache_rows()), delta_rs.SMALL_SIZE)
        return self.arrow(name) if is_small else None

    def is_readable_on_driver(self, name: str) -> bool:
        """Return whether the driver can read a table and some of its columns fit in memory."""
        return self._is_within(name, delta_rs.IN_MEMORY_ROWS, delta_rs.IN_MEMORY_SIZE)

    def fits_cache(self, name: str) -> bool:
        """Return whether a table's log shows that the driver can read it within the limits of the cache."""
        return self._is_within(name, limits.cache_rows(), limits.MAX_BYTES // COMPRESSION)

    def _is_within(self, name: str, max_rows: int, max_bytes: int) -> bool:
        return self.tables.driver.is_available and self.tables.driver.is_within(name, self.version(name), max_rows, max_bytes)

    def version(self, name: str) -> int | None:
        """Return the version at which a table is read, or None for the latest.

        Raises:
            DamageError: If a local table has lost a commit.
        """
        if name in OPTIONAL_TABLES:
            self.tables.log_checks.require_intact(name)
            return self.user_table_versions.get(name)
        if name in self.row.versions:
            self.tables.log_checks.require_intact(name, self.row.versions[name])
        pinned = (
            self.user_table_versions if name in USER_TABLES else {} if self.reads_latest or name == LEDGER else self.row.versions
        )
        version = pinned.get(name)
        if version is not None and name in ROUND_TABLES and self.follows_compaction:
            with suppress(LakeError, *SPARK_ERRORS), suppress_error_logs():  # the read that follows reports the error
                return self.tables.log.last_equivalent_version(name, version)
        return version

    def is_unwritten(self, name: str) -> bool:
        """Return whether this is a round table that no round has written to, or an optional table that does not exist."""
        if name in OPTIONAL_TABLES:
            return not (self.defers_reads or name in self.user_table_versions) and not table_creation.has_optional(
                self.tables, name
            )
        pinned = self.row.versions.get(name)  # None if the table was added after this round
        return name in ROUND_TABLES and (pinned is None or (pinned == INITIAL_VERSION and not self.reads_latest))

    def after(self, row: LedgerRow) -> Snapshot:
        """Return the snapshot of the ledger row that follows this one, without reading the ledger."""
        return replace(self, row=row, summary=self.summary.after(row))

    def ledger_rows(self, rounds: Collection[int], columns: Sequence[str] = ()) -> pa.Table:
        """Return the ledger rows of those of the rounds that this snapshot has, with some or all columns."""
        with ledger_queries.reporting_errors(self.tables):
            return ledger_queries.rows_of_rounds(self.tables, [each for each in rounds if 1 <= each <= self.row.round], columns)

    def rounds(self) -> Iterator[LedgerRow]:
        """Yield the ledger rows up to this one in order, holding one page at a time.

        Raises:
            LakeError: If the ledger cannot be read.
        """
        try:
            page = self._ledger_page(None)
            while page.num_rows:
                yield from map(LedgerRow.read, page.to_pylist())
                if (last := page["round"][-1].as_py()) >= self.row.round:
                    return
                page = self._ledger_page(last)
        except SPARK_ERRORS as error:
            raise as_damage_error(error, LEDGER) or read_error(self.tables.where, LEDGER, error) from error

    def _ledger_page(self, after: int | None) -> pa.Table:
        """Return the next rows in order. A damaged ledger may skip or repeat numbers, so pages end at a stored number."""
        is_later = pc.scalar(True) if after is None else pc.field("round") > after
        if page := self.arrow(LEDGER, is_later & (pc.field("round") <= (after or 0) + LEDGER_PAGE)):
            return page.sort_by("round")
        rows = self.read(LEDGER).where("true" if after is None else f"round > {after}")
        page_rounds = rows.select("round").orderBy("round").limit(LEDGER_PAGE)
        return rows.join(F.broadcast(page_rounds), "round", "left_semi").toArrow().sort_by("round")

    def broken_links(self) -> int:
        """Count the ledger rows whose number or digest does not follow from the previous row."""
        broken, number, digest = 0, 0, ""
        for row in self.rounds():
            broken += row.round != number + 1 or row.sealed(digest).digest != row.digest
            number, digest = row.round, row.digest
        return broken

    def read(self, name: str) -> DataFrame:
        """Return the committed rows of a table.

        If files are vacuumed while the DataFrame is being read, Spark raises an error that `as_damage_error` can convert.

        Raises:
            LakeError: If the table is unknown or unreadable, or this round is older than its retained history.
        """
        _require_table(name)
        if self.is_unwritten(name):
            return empty_frame(self.tables.spark, name)
        version = self.version(name)
        if (small := self.read_if_small(name)) is not None:
            return local_frame(self.tables.spark, small, schema_of(name))
        try:
            rows = self._read_version(name, version)
        except PySparkException as error:
            if _is_unavailable_version(error):
                raise LakeError(
                    f"Round {self.row.round} of {self.tables.where} can no longer be read: it is older than the retained "
                    f"history of table `{name}`. Choose a later round."
                ) from error
            failure = (
                damage_error(name, self.tables.where, "_delta_log")
                if is_missing(error)
                else read_error(self.tables.where, name, error)
            )
            raise failure from error
        if name == LEDGER:
            return rows.where(f"round <= {self.row.round}")
        if name in OPTIONAL_TABLES and self.is_past:
            return rows.where(F.col("at") <= F.lit(self.row.ended))
        if name not in ROUND_TABLES:
            return rows
        return self._exclude_uncommitted(rows.where(f"round <= {self.row.round}"))

    def _read_version(self, name: str, version: int | None) -> DataFrame:
        """Read a pinned version. If it is too old for Delta, read a later version with the same committed rows.

        This happens when a table was last committed to a month ago and an interrupted round has since added a version. Delta's
        log cleanup may then have deleted the old one, and serverless compute forbids the setting that allows reading it
        (`requirements.TIME_TRAVEL_SETTINGS`).

        Raises:
            DamageError: If the table ends before that version.
        """
        try:
            return (
                self.tables.reader.read_deferred(name, version)
                if self.defers_reads
                else self.tables.reader.read_raw(name, version)
            )
        except PySparkException as error:
            if version is None or not _is_unavailable_version(error):
                raise
            try:
                latest = self.tables.log.version(name)
            except SPARK_ERRORS as refusal:  # a Delta Share has no history
                raise LakeError(
                    f"Version {version} of table `{name}` in {self.tables.where} has expired, and no later one can be looked up "
                    f"({short_cause(refusal)}). Run `pfspark maintain` on that lake."
                ) from refusal
            if latest < version:
                raise damage_error(name, self.tables.where, delta_log.commit_name(version)) from error
            later_version = (
                self.tables.log.last_append(name, version)
                if name in ROUND_TABLES
                else self.tables.log.last_equivalent_version(name, version)
            )
            logger.info("Reading version %d of %s, because version %d is past its retention", later_version, name, version)
            rows = self.tables.reader.read_raw(name, later_version)
            # The summary does not know what a superseded writer has appended after the pinned version.
            return replace(self, reads_latest=True)._exclude_uncommitted(rows) if name in ROUND_TABLES else rows

    def _exclude_uncommitted(self, rows: DataFrame) -> DataFrame:
        """Exclude the rows of uncommitted rounds."""
        numbers = self.uncommitted_rounds
        if numbers is None or len(numbers) > ledger_scans.MAX_OPENED:
            excluded = ledger_scans.opened_rounds(self.tables)
        elif len(numbers) > MAX_IN_LIST:
            excluded = F.broadcast(local_frame(self.tables.spark, pa.table({"round": sorted(numbers)}), struct("round bigint")))
        else:
            return rows.where(f"round NOT IN ({', '.join(map(str, sorted(numbers)))})") if numbers else rows
        return rows.join(excluded, "round", "left_anti").select(*rows.columns)


def _require_table(name: str) -> None:
    if name not in STORED_TABLES:
        raise LakeError(f"Unknown table {name!r}. Use one of: {', '.join(TABLES)}.")


def _is_unavailable_version(error: PySparkException) -> bool:
    # Delta 4.0 has no error condition for this case.
    return "VERSION_NOT_FOUND" in (error.getCondition() or "") or "Cannot time travel" in str(error)
