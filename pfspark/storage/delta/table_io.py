"""Low-level reads and writes of a lake's Delta tables.

Rows on the driver are written to a local directory with delta-rs, and all others with Spark. Each reads the other's writes. The
`tables` module determines which rows are committed.
"""

from __future__ import annotations

import contextlib
import logging
import os
import sys
import threading
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import cached_property, partial
from pathlib import Path
from threading import Lock
from typing import Any, TypeVar, cast

import pyarrow as pa
import pyarrow.compute as pc
from pyspark.errors import PySparkException
from pyspark.sql import DataFrame, SparkSession
from pyspark.sql import functions as F
from pyspark.sql.types import StructType

from pfspark.aliases import WithAliases
from pfspark.errors import LakeError, OtherWriterError
from pfspark.model.schemas import ADDED_COLUMNS, STORED_TABLES, TABLE_RECORDS, TABLES
from pfspark.spark import connect
from pfspark.spark.data import limits, row_groups
from pfspark.spark.data.conversion import Session, arrow_schema_of, empty_frame, schema_of
from pfspark.spark.data.relation import Fetched, Relation
from pfspark.spark.jobs.threads import inheriting_thread_pool
from pfspark.spark.runtime.file_systems import PATTERN_CHARACTERS, executors_are_local, files_are_local
from pfspark.spark.runtime.installation import require_pyspark
from pfspark.spark.runtime.quiet_logging import suppress_error_logs
from pfspark.spark.runtime.requirements import (
    READ_SETTINGS,
    STRICT_READ,
    WRITE_SETTINGS,
    prepare_session,
    require_arrow,
    validate_session,
)
from pfspark.spark.runtime.tuning import limiting_tasks, max_tasks, optimizing_small_files
from pfspark.spark.scratch.spill import to_frame
from pfspark.storage import locations
from pfspark.storage.delta import bloom_filters, delta_log, delta_rs, delta_rs_cache, fetching, quoting
from pfspark.storage.delta.fallback import DeltaRsUnsupportedError, attempt, is_storage_error
from pfspark.storage.delta.history import Commit, HistoryReader, is_append_only, is_maintenance, overwrites
from pfspark.storage.delta.known_commits import KnownCommits
from pfspark.storage.failures import (
    SPARK_ERRORS,
    RewrittenError,
    as_damage_error,
    damage_error,
    is_blocked_by_catalog,
    is_disk_full,
    is_write_conflict,
    plain_path,
    read_error,
    short_cause,
    write_error,
)
from pfspark.storage.recovery import damage, durability
from pfspark.storage.remote.files import HadoopFiles
from pfspark.storage.remote.log import FollowedLog
from pfspark.storage.rounds.ledger import LEDGER, ROUND_TABLES, USER_TABLES
from pfspark.storage.sidecars.locks import UNKNOWN_VERSION, append_lock

logger = logging.getLogger(__name__)

TXN_APP_ID = "pfspark"
"""The `txnAppId` under which round numbers are recorded in the Delta logs."""
MAX_ROWS_PER_FILE = 500_000
"""Maximum number of rows in one file of a round table. A larger file would be read by a single task."""
MAX_LEDGER_FILES = 50
"""Count of small ledger files that triggers compaction. Compacting all tables takes half a second."""
REMOTE_COMPACTION_ROUNDS = 100
OPTIMIZED_FILE_SIZE = 64 << 20
"""The largest file that Spark's compaction writes. The deletion of one body rewrites its whole file."""
MAX_ATTEMPTS = 6
"""Attempts for a statement that conflicts with concurrent appends."""
THREADS = 4
"""Number of concurrent table operations. Commits are mostly I/O-bound."""

LOG_CLEANUP = "delta.enableExpiredLogCleanup"
"""The table property without which Spark and delta-rs delete expired log files after a commit."""

RECORD_STATISTICS = {"delta.dataSkippingStatsColumns": "pair,step,key,waits_for,state"}
"""The columns by which a pass selects from `table_records`. Statistics on more would slow its writing."""
RECORDS_PER_FILE = 250_000
"""The most rows in a file of `table_records`. A lookup of one key may read that many."""

POLLED_TABLES = {LEDGER, *USER_TABLES} - {"content"}
"""The tables in which a continuous run looks for new work."""

T = TypeVar("T")
Hook = Callable[[str], object]


def projection(name: str, columns: Sequence[str]) -> StructType:
    """Return the schema of some columns of a table, or of all if none is given."""
    return StructType([schema_of(name)[column] for column in columns]) if columns else schema_of(name)


def _has_bodies(name: str) -> bool:
    return name in TABLES and row_groups.has_bodies(schema_of(name))  # maintenance also handles a table of an older format


def _with_added_columns(name: str, rows: DataFrame) -> DataFrame:
    absent_columns = [column for column in ADDED_COLUMNS.get(name, ()) if column not in rows.columns]
    if not absent_columns:  # Spark Connect rejects withColumns({})
        return rows
    return rows.withColumns({column: F.lit(None).cast(schema_of(name)[column].dataType) for column in absent_columns})


class TableIO(WithAliases):
    """Reader and writer for the tables of one lake, in a directory or a catalog schema."""

    def __init__(self, spark: Session, where: str | os.PathLike[str], hook: Hook = lambda point: None) -> None:
        """Resolve the location of a lake.

        Args:
            spark: A session, or a function that starts one. The function is called now unless `where` can only be a local
                directory.
            where: A directory or `catalog.schema`. A dotted name is a schema if Spark knows the catalog and no such directory
                exists. A path without a scheme is on Spark's default file system (`fs.defaultFS`); if that is remote, a local
                directory needs the prefix `file:`.
            hook: Called before and after each commit, for example with `before changes` and `after changes`.

        Raises:
            SparkStartError: If the version of PyArrow or PySpark, or the session, is unsupported.
        """
        require_arrow()
        require_pyspark()
        self._spark = spark if callable(spark) else prepare_session(spark)
        self._updated_tables: set[str] = set()
        self._thread_locks: dict[str, threading.RLock] = {}
        self.creation_lock = threading.RLock()
        self._appends = Counter[str]()
        self._history = HistoryReader(self.name)
        self._last_commits: dict[str, Commit] = {}
        """The commit that `version` last found for each table that is not local."""
        self.known_commits = KnownCommits()
        self.whole_tables: dict[str, tuple[int, pa.Table]] = {}
        """The version and rows that `Snapshot.collect` last returned for each table."""
        self._polled_logs: dict[str, FollowedLog] = {}
        self._results: dict[tuple[str, str], tuple[object, object]] = {}
        self._log_checks = damage.LogChecks()
        self._session_lock, self._settings_lock = Lock(), Lock()
        self._checked_round: int | None = None
        self.hook = hook
        self.write_count = 0
        """Increases before the precondition of each append, and after each attempt to commit."""
        location = os.fspath(where)
        local = locations.unambiguous_local_folder(location) if callable(spark) else None
        local = local if local and delta_rs.can_access(local) else None
        self.local_dir, self._schema = (local, None) if local else locations.resolve(location, lambda: self.spark)
        self.where = str(self.local_dir or locations.normalize_path(location))

    @property
    def spark(self) -> SparkSession:
        """The session, started when it is first needed."""
        with self._session_lock:
            if callable(self._spark):
                self._spark = prepare_session(self._spark())
            return self._spark

    @property
    def session(self) -> Session:
        """The session, or a function that starts it if it has not been needed yet."""
        return (lambda: self.spark) if callable(self._spark) else self._spark

    def check_read_settings(self) -> None:
        """Raise SparkStartError if the session has started, and now has a setting that falsifies reads."""
        if not callable(self._spark):
            validate_session(self._spark, READ_SETTINGS)

    def _check_write_settings(self, spark: SparkSession, round: int | None = None) -> None:
        """Do the same for a write. To save requests, a round's appends share one check if the ledger's commit makes another."""
        with self._settings_lock:
            if round is None or round != self._checked_round or self.uses_delta_rs:
                validate_session(spark, WRITE_SETTINGS)
                self._checked_round = round

    @cached_property
    def _spark_path(self) -> str:
        """The lake's location as Spark must address it."""
        return f"file:{self.where}" if self.local_dir and not files_are_local(self.spark) else self.where

    @property
    def uses_delta_rs(self) -> bool:
        """Whether small reads, and writes of rows on the driver, use delta-rs instead of Spark."""
        return self.local_path(LEDGER) is not None

    @property
    def is_read_on_driver(self) -> bool:
        """Whether small reads usually need no Spark."""
        return self.uses_delta_rs

    @cached_property
    def url_files(self) -> HadoopFiles | None:
        """The files of a lake at a URL, if the driver can open them."""
        return None if self.local_dir or self._schema else HadoopFiles.of(self.where, self.spark)

    def change_marker(self, name: str) -> object:
        """Return a value that changes with each commit to a table that is polled, or None if that takes a query."""
        if table_dir := self.local_path(name):
            number = delta_log.latest_version(table_dir)
            return None if number is None else (number, delta_rs_cache.fingerprint(table_dir, number))
        if self.url_files is None or name not in POLLED_TABLES:
            return None
        try:
            version = self._polled_logs.setdefault(name, FollowedLog(self.url_files, name)).latest()
        except (LakeError, *SPARK_ERRORS) as error:
            logger.info("Querying table %s, because its log cannot be followed: %s", name, short_cause(error))
            return None
        # Some log stores publish a commit file after the write has returned.
        return version.status and (version, self.write_count)

    def unless_changed(self, name: str, subject: str, query: Callable[[], T]) -> T:
        """Run a query on a table, or return the last result for this `subject` if the table is known to be unchanged."""
        marker = self.change_marker(name)
        return query() if marker is None else self.cached(name, subject, marker, query)

    def cached(self, name: str, subject: str, marker: object, query: Callable[[], T]) -> T:
        """Run a query on a table, or return the last result for this `subject` if it had an equal `marker`."""
        if (known := self._results.get((name, subject))) is None or known[0] != marker:
            known = self._results[name, subject] = marker, query()
        return cast(T, known[1])

    def local_path(self, name: str) -> Path | None:
        """Return a table's directory if delta-rs can access it, otherwise None."""
        return self.local_dir / name if self.local_dir is not None and delta_rs.can_access(self.local_dir) else None

    @property
    def in_schema(self) -> bool:
        """Whether the lake is a schema of a catalog."""
        return self._schema is not None

    def list_tables(self, prefix: str) -> list[str]:
        """Return the schema's tables whose names start with `prefix`, or an empty list if they cannot be listed."""
        assert self._schema is not None
        with contextlib.suppress(*SPARK_ERRORS):
            listed = self.spark.sql(
                f"SHOW TABLES IN {quoting.identifier(*self._schema)} LIKE {quoting.literal(prefix + '*')}"
            ).collect()
            return sorted(row["tableName"] for row in listed if row["tableName"].startswith(prefix))
        return []

    def managed_locations(self) -> Iterator[str]:
        """Yield the directories of a catalog lake's tables, whose names need not show the schema or the table."""
        for name in TABLES if self.in_schema else ():
            try:
                [detail] = self.spark.sql(f"DESCRIBE DETAIL {self.name(name)}").collect()
            except SPARK_ERRORS as error:
                logger.info("Cannot find the location of table %s: %s", name, short_cause(error))
            else:
                yield plain_path(detail["location"]) + "/"

    def create_schema(self) -> None:
        """Create the lake's schema if the lake is in a catalog and the schema does not exist."""
        if self._schema is not None:
            schema = quoting.identifier(*self._schema)
            with contextlib.suppress(*SPARK_ERRORS), suppress_error_logs():  # a user may have access without the CREATE privilege
                self.spark.sql(f"DESCRIBE SCHEMA {schema}")
                return
            try:
                self.spark.sql(f"CREATE SCHEMA IF NOT EXISTS {schema}")
            except SPARK_ERRORS as error:
                raise LakeError(
                    f"Cannot create schema {self.where}: {short_cause(error)}. Check the name and your permissions."
                ) from error

    def default_collation(self) -> str | None:
        """Return the collation that new tables inherit from the lake's schema, or None if there is none or it is not shown."""
        if self._schema is None:
            return None
        try:
            with suppress_error_logs():
                described = self.spark.sql(f"DESCRIBE SCHEMA EXTENDED {quoting.identifier(*self._schema)}").collect()
        except SPARK_ERRORS as error:
            logger.info("Assuming that schema %s has no default collation: %s", self.where, short_cause(error))
            return None
        return next((str(row[1]) for row in described if row[0] == "Collation" and row[1]), None)

    def absolute_path(self) -> str | None:
        """Return the `locations.absolute_path` of the lake's directory, or None if the lake is a schema."""
        return None if self.in_schema else locations.absolute_path(self.spark, self.where)

    def name(self, table: str) -> str:
        """Return the quoted SQL identifier of a table."""
        return (
            quoting.identifier(*self._schema, table)
            if self._schema
            else quoting.identifier("delta", f"{self._spark_path}/{table}")
        )

    def version(self, table: str) -> int:
        """Return the latest version of a table.

        Raises:
            DamageError: If the table has no log.
        """
        if self.local_dir is None:
            return self.unless_changed(table, "version", lambda: self._query_versions([table])[table])
        newest = delta_log.latest_version(self.local_dir / table)
        if newest is None:
            raise damage_error(table, self.where, "_delta_log")
        return newest

    def last_seen_version(self, table: str) -> int:
        """Return the result of the last lookup of a table that is not local, or look it up if there was none."""
        return int(commit["version"]) if (commit := self._last_commits.get(table)) else self.version(table)

    def versions(self, names: Iterable[str]) -> dict[str, int]:
        """Return the latest version of each table."""
        table_names = list(names)
        if self.local_dir is None and table_names and connect.saves_requests(self.spark):
            return self._query_versions(table_names)
        with self.threads() as threads:
            return dict(zip(table_names, threads.map(self.version, table_names), strict=True))

    def _query_versions(self, names: Sequence[str]) -> dict[str, int]:
        def query() -> dict[str, int]:
            commits = {commit["name"]: commit for commit in self._history.last_commits(self.spark, names, 1)}
            self._last_commits.update(commits)
            return {name: commit["version"] for name, commit in commits.items()}

        return self.known_commits.observing(query)

    def properties(self, name: str) -> dict[str, str]:
        """Return the properties of a table.

        Raises:
            LakeError: If the table cannot be read.
        """
        if table_dir := self.local_path(name):
            with attempt("read the properties of", table_dir), delta_rs_cache.open_table(table_dir) as table:
                return dict(table.metadata().configuration)
        try:
            return {row["key"]: row["value"] for row in self.spark.sql(f"SHOW TBLPROPERTIES {self.name(name)}").collect()}
        except SPARK_ERRORS as error:
            raise read_error(self.where, name, error) from error

    def set_properties(self, name: str, properties: Mapping[str, str]) -> None:
        """Set table properties."""
        with self._append_lock(name), self._durable(name):
            if not ((table_dir := self.local_path(name)) and delta_rs.set_properties(table_dir, properties)):
                statement = f"ALTER TABLE {self.name(name)} SET {quoting.table_properties(properties)}"
                self._run_with_retry(name, lambda: self.spark.sql(statement))

    def _add_missing_properties(self, name: str) -> None:
        """Before Spark writes a table or delta-rs compacts it, set the properties that a table of an older release lacks."""
        if name in self._updated_tables or not (required := self.required_properties(name)):
            return
        try:
            present = self.properties(name)
            outdated = {
                key for key in required if key not in present or (key in RECORD_STATISTICS and present[key] != required[key])
            }
            if missing := {key: required[key] for key in sorted(outdated)}:
                self.set_properties(name, missing)
        except (LakeError, *SPARK_ERRORS) as error:  # a user may be allowed to write the table, but not to alter it
            logger.warning("Cannot set the properties %s of table `%s`: %s", ", ".join(required), name, short_cause(error))
        self._updated_tables.add(name)

    def required_properties(self, name: str) -> dict[str, str]:
        """Return the properties for bodies and file skipping, and that leave a local log to `log_files.remove_expired`."""
        for_bodies = row_groups.PARQUET_SETTINGS if _has_bodies(name) else {}
        return {
            **for_bodies,
            **bloom_filters.table_properties(name),
            **(RECORD_STATISTICS if name == TABLE_RECORDS else {}),
            **({} if self.local_dir is None else {LOG_CLEANUP: "false"}),
        }

    def _max_tasks(self, name: str, version: int | None = None) -> int | None:
        """Return how many tasks may hold the table's bodies at once, or None for no limit. A cluster has its own memory."""
        if not _has_bodies(name) or not executors_are_local(self.spark):
            return None
        largest = delta_rs.maximum(table_dir, version, "size") if (table_dir := self.local_path(name)) else None
        if largest is None:
            try:
                with suppress_error_logs():
                    [(largest,)] = self.spark.sql(f"SELECT max(size) FROM {self._name_at(name, version)}").collect()
            except SPARK_ERRORS as error:  # the read that follows reports the damage
                logger.info("Cannot find the largest body in %s: %r", self.where, error)
        return max_tasks(self.spark, largest or 0)

    def _name_at(self, name: str, version: int | None) -> str:
        return self.name(name) + ("" if version is None else f" VERSION AS OF {version}")

    def threads(self) -> ThreadPoolExecutor:
        """Return a thread pool for concurrent table operations. Spark jobs in it inherit the caller's properties."""
        return ThreadPoolExecutor(THREADS) if self.uses_delta_rs else inheriting_thread_pool(self.spark, THREADS)

    def last_equivalent_version(self, name: str, version: int) -> int:
        """Return the latest version that differs from this one only by maintenance commits."""
        return self._last_consecutive_version(name, version, is_maintenance)

    def last_append(self, name: str, version: int) -> int:
        """Return the newest version that differs from this one only by appends and compaction."""
        return self._last_consecutive_version(name, version, is_append_only)

    def _last_consecutive_version(self, name: str, version: int, accepts: Callable[[Commit], bool]) -> int:
        accepted = {commit["version"] for commit in self._commits(name, version) if accepts(commit)}
        while version + 1 in accepted:
            version += 1
        return version

    def maintenance_commits(self, name: str, after: int, last: int) -> int:
        """Count the commits after one version, up to another, that the history shows to leave the rows unchanged."""
        return sum(commit["version"] <= last and is_maintenance(commit) for commit in self._commits(name, after, last))

    def check_ledger_rollback(self) -> None:
        """Raise `LakeError` if the ledger's log records a later round than its rows, as after an external rollback."""
        committed = delta_rs.last_transaction(table_dir, TXN_APP_ID) if (table_dir := self.local_path(LEDGER)) else 0
        if committed and committed > (last := self.last_round()):
            raise LakeError(
                f"The ledger of {self.where} ends with round {last}, but round {committed} was committed: an external writer "
                "rolled it back. No round can run until it is restored. Find the last version before the rollback with "
                f"`DESCRIBE HISTORY {self.name(LEDGER)}`, then run `RESTORE TABLE {self.name(LEDGER)} TO VERSION AS OF` with "
                "that version."
            )

    def was_rewritten(self, name: str, since: int) -> bool:
        """Return whether a table was overwritten, as compaction does, after version `since`."""
        return any(map(overwrites, self._commits(name, since)))

    def _commits(self, name: str, since: int, latest: int | None = None) -> Sequence[Commit]:
        """Return the commits of a table after version `since`. `latest` is a version that the caller has just read."""
        count = (self.version(name) if latest is None else latest) - since
        if count == 1 and (last := self._last_commits.get(name)) and last["version"] == since + 1:
            return [last]
        while count > 0:
            logged = delta_rs.commits(table_dir, count) if (table_dir := self.local_path(name)) else None
            commits: Sequence[Commit] = self._history.last_commits(self.spark, [name], count) if logged is None else logged
            needed = max(commit["version"] for commit in commits) - since
            if needed <= count:  # otherwise concurrent commits have displaced the oldest ones
                return [commit for commit in commits if commit["version"] > since]
            count = 2 * needed
        return []

    def last_round(self) -> int:
        """Return the highest round number in the ledger, whatever the kind of its row."""
        return self.last_round_on_driver() or int(self.read_raw(LEDGER).agg(F.max("round")).toArrow()[0][0].as_py())

    def require_writer_role(self, round: int) -> None:
        """Raise `OtherWriterError` unless the ledger ends with this round. Unlike appends, replacements affect a successor."""
        if self.last_round() != round:
            raise OtherWriterError(f"Another writer has claimed round {round + 1} of {self.where}. Try again.")

    def last_round_on_driver(self) -> int | None:
        """Return `last_round`, or None if Spark is required. The log has it twice, because the numbers have no gaps."""
        count, highest = self._ledger_statistics()
        if count and count == highest:
            return count
        numbers = self.arrow(LEDGER, columns=["round"])
        return None if numbers is None else cast(int | None, pc.max(numbers["round"]).as_py())

    def _ledger_statistics(self) -> tuple[int | None, int | None]:
        """Return the ledger's number of rows and its highest round, as far as the driver finds them in its log."""
        if (table_dir := self.local_path(LEDGER)) is None:
            return None, None
        return delta_rs.count(table_dir), delta_rs.maximum(table_dir, None, "round")

    def arrow(
        self,
        name: str,
        version: int | None = None,
        keep: pc.Expression | None = None,
        columns: Sequence[str] = (),
    ) -> pa.Table | None:
        """Read the rows that match `keep` with delta-rs, including uncommitted ones. Return None if Spark is required."""
        table_dir = self.local_path(name)
        return None if table_dir is None else delta_rs.read(table_dir, arrow_schema_of(name, columns), version, keep)

    def is_within(self, name: str, version: int | None, max_rows: int, max_bytes: int) -> bool:
        """Return whether a table's log shows, without Spark, that it is within these limits."""
        return (table_dir := self.local_path(name)) is not None and delta_rs.is_within(table_dir, version, max_rows, max_bytes)

    def add_driver_reader(
        self, relation: Relation, name: str, version: Callable[[], int | None], row_filter: pc.Expression
    ) -> Relation:
        """Give a table's relation a `fetch` function, so that a few of its rows can be read without a Spark job.

        The relation is returned unchanged if the driver cannot open the table's files.

        Args:
            relation: The rows as Spark reads them.
            name: Their table.
            version: Returns their table version. It is called only when rows are fetched.
            row_filter: Selects the same rows from that version.
        """
        if (table_dir := self.local_path(name)) is None:
            return relation

        def fetch(wanted: pc.Expression, columns: Sequence[str]) -> Fetched:
            return fetching.fetch(table_dir, version(), wanted & row_filter, arrow_schema_of(name, columns))

        return Relation(relation.frame, schema=relation.schema, fetch=fetch)

    def raw_relation(
        self, name: str, columns: Sequence[str] = (), *, version: int | None = None, cache: bool = False
    ) -> Relation:
        """Return the rows of a table whether they are committed or not, for code that cannot rely on the ledger.

        `columns` and `cache` are as in `Snapshot.relation`. `version` defaults to the latest.
        """
        is_small = cache and self.is_within(name, version, limits.cache_rows(), sys.maxsize)
        if is_small and (rows := self.arrow(name, version, columns=columns)) is not None:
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
        schema = schema_of("edits")
        if (own_rows := self.known_commits.appended("edits", first, last)) is not None:
            return Relation.of(own_rows, schema)
        for commit in self._commits("edits", first, last):
            if commit["version"] <= last and not is_append_only(commit):
                raise RewrittenError(
                    f"Version {commit['version']} of table `edits` in {self.where} was written by {commit['operation']}, not "
                    "by an append."
                )
        if table_dir := self.local_path("edits"):
            appended = delta_rs.read_appended(table_dir, arrow_schema_of("edits"), first, last)
            if appended is not None:
                return Relation.of(appended, schema)
            # Spark converts each row of the change feed to objects and back, which makes every scan several times slower.
            count = delta_rs.count_appended(table_dir, first, last) or 0
            if (
                count > limits.cache_rows()
                and not PATTERN_CHARACTERS.search(self.where)
                and (files := delta_rs.appended_files(table_dir, first, last))
            ):
                paths = (f"{self._spark_path}/edits/{each}" for each in files)
                from_files = self.spark.read.options(**STRICT_READ).schema(schema).parquet(*paths)
                return Relation(lambda _spark: from_files, schema=schema, count=count)
        self.check_read_settings()
        reader = self.spark.read.option("readChangeFeed", "true").option("startingVersion", str(first + 1))
        reader = reader.option("endingVersion", str(last))
        feed = reader.table(self.name("edits")) if self._schema else reader.format("delta").load(f"{self._spark_path}/edits")
        inserted = _with_added_columns("edits", feed.where("_change_type = 'insert'"))
        from_feed = connect.declared(inserted.select(*schema.names), schema)
        return Relation(lambda _spark: from_feed, schema=schema)

    def append(
        self, name: str, rows: pa.Table | DataFrame, round: int | None = None, precondition: Callable[[], None] = lambda: None
    ) -> None:
        """Append the rows of a `round`, or rows of a user or optional table, to which several writers may append.

        `precondition` is called first, in a local directory under the append lock. If it raises, nothing is written.

        Raises:
            LakeError: If the rows cannot be written, in which case none are committed.
        """
        if isinstance(rows, DataFrame):
            with self.creation_lock:
                self._add_missing_properties(name)
        with self._append_lock(name), self._cleanup_on_failure(name):
            self.write_count += 1
            precondition()
            if self.uses_delta_rs and not isinstance(rows, DataFrame):
                try:
                    self.append_with_delta_rs(name, self.conform(name, rows, round), round)
                    return
                except DeltaRsUnsupportedError as error:
                    logger.info("Appending to %s with Spark, because delta-rs cannot write it: %s", name, error)
            options = {} if round is None else {"userMetadata": str(round), "maxRecordsPerFile": str(MAX_ROWS_PER_FILE)}
            if name == TABLE_RECORDS:  # an optimized write would shuffle the rows, which are in the order of their keys
                options |= {"maxRecordsPerFile": str(RECORDS_PER_FILE), "optimizeWrite": "false"}
            is_read_back = name in USER_TABLES and not _has_bodies(name) and not isinstance(rows, DataFrame)
            with self.known_commits.appending(name, self.conform(name, rows, None)) if is_read_back else contextlib.nullcontext():
                self.save(name, self.to_dataframe(name, rows, round), "append", options, round)

    def rewrite(self, name: str, rows: DataFrame, round: int) -> None:
        """Replace the rows up to a round, unless a writer of a later round has already rewritten the table.

        Each partition of `rows` becomes its own files, in the same order, so that Delta can skip files by key range.
        """
        transaction = {"userMetadata": str(round), "txnAppId": TXN_APP_ID, "txnVersion": str(round)}
        layout = {
            "optimizeWrite": "false",
            "maxRecordsPerFile": str(MAX_ROWS_PER_FILE),
        }  # an optimized write would shuffle the rows
        options = {"replaceWhere": f"round <= {round}", **transaction, **layout}
        self._add_missing_properties(name)
        save = partial(self.save, name, rows.select(*TABLES[name].names), "overwrite", options)
        try:
            save()
        except LakeError as error:
            if not (error.__cause__ and is_write_conflict(error.__cause__) and self.last_round() == round):
                raise
            logger.info("Rewriting %s again, because a superseded writer has appended to it: %s", name, error)
            save()

    def restore_version(self, name: str, version: int) -> None:
        """Restore a table to an earlier version. The versions in between remain in its history."""
        self.check_read_settings()
        try:
            with self._durable(name):
                self.spark.sql(f"RESTORE TABLE {self.name(name)} TO VERSION AS OF {version}")
        except SPARK_ERRORS as error:
            raise write_error(self.where, name, error) from error

    def delete(self, name: str, condition: str) -> None:
        """Delete the rows that match an SQL condition. Put stored values into it only through `quoting.in_list`."""
        self._add_missing_properties(name)
        with self._append_lock(name):
            self._modify(name, self.spark, f"DELETE FROM {self.name(name)} WHERE {condition}")

    def delete_matching(self, name: str, keys: DataFrame, condition: str, *, null_safe: bool = False) -> int:
        """Delete the rows that match a row of `keys` and satisfy `condition` in one commit, and return their number.

        A null matches a null only if `null_safe` is set.
        """
        view_name, equals = f"pfspark_{name}_to_delete", "<=>" if null_safe else "="
        join = " AND ".join(f"{name}.{column} {equals} {view_name}.{column}" for column in keys.columns)
        statement = f"MERGE INTO {self.name(name)} AS {name} USING {view_name} ON {join} AND {condition} WHEN MATCHED THEN DELETE"
        self._add_missing_properties(name)
        with self._append_lock(name):
            keys.createOrReplaceTempView(view_name)
            try:
                return int(self._modify(name, keys.sparkSession, statement).collect()[0]["num_deleted_rows"])
            finally:
                keys.sparkSession.catalog.dropTempView(view_name)

    def optimize_and_vacuum(self, name: str, *, optimize: bool = True) -> bool:
        """Compact and vacuum a table. Return False if a step was skipped because only the table's catalog may run it."""
        self._add_missing_properties(name)
        with self._append_lock(name), self._durable(name):
            table_dir, with_delta_rs = (
                self.local_path(name),
                partial(delta_rs.optimize_and_vacuum, before_vacuum=lambda: self.sync(name)),
            )
            if optimize and table_dir and self._fits_in_one_row_group(name) and with_delta_rs(table_dir):
                return True
            is_optimized = not optimize or self._optimize(name)
            is_vacuumed = (table_dir and with_delta_rs(table_dir, optimize=False)) or self._run_unless_managed("VACUUM", name)
            return is_optimized and is_vacuumed

    def _optimize(self, name: str) -> bool:
        with optimizing_small_files(self.spark, delta_rs.LARGE_FILE_SIZE, OPTIMIZED_FILE_SIZE):
            return self._run_unless_managed("OPTIMIZE", name)

    def _run_unless_managed(self, statement: str, name: str) -> bool:
        try:
            self._modify(name, self.spark, f"{statement} {self.name(name)}")
        except LakeError as error:
            if not is_blocked_by_catalog(error.__cause__):
                raise
            logger.info("Skipping %s of the catalog-managed table %s: %r", statement, name, error.__cause__)
            return False
        return True

    def _fits_in_one_row_group(self, name: str) -> bool:
        """Return whether Spark could still read the table if delta-rs compacted it, which merges row groups of any size."""
        if not _has_bodies(name):
            return True
        sizes = self.arrow(name, columns=["size"]) if self.is_within(name, None, sys.maxsize, 2 * limits.MAX_BYTES) else None
        return sizes is not None and pc.sum(sizes["size"], min_count=0).as_py() <= limits.MAX_BYTES

    def _modify(self, name: str, spark: SparkSession, statement: str) -> Any:
        """Run an SQL statement that rewrites files of a table, with no more tasks at once than its bodies allow."""
        self._check_write_settings(spark)
        with limiting_tasks(spark, self._max_tasks(name)):
            return self._run_with_retry(name, lambda: spark.sql(statement))

    def _run_with_retry(self, name: str, statement: Callable[[], Any]) -> Any:
        """Run a statement that modifies a table and return its result, retrying after conflicts with concurrent appends.

        Raises:
            DamageError: If a file is missing or corrupt.
            LakeError: If the statement fails for another reason.
        """
        for remaining in reversed(range(MAX_ATTEMPTS)):
            try:
                with self._durable(name):
                    return statement()
            except SPARK_ERRORS as error:
                if not remaining or not is_write_conflict(error):
                    raise as_damage_error(error) or write_error(self.where, name, error) from error
        raise AssertionError("the last attempt returns or raises")

    def compact_small_files(self) -> None:
        """Compact the local ledger, round tables and bodies once the ledger has many files. Rows and history are unchanged.

        Each round adds one file to the ledger and to most other tables, so the ledger's file count represents them all. A lookup
        across 2,000 files takes seconds, and every pull reads the bodies of a small lake.
        """
        if (table_dir := self.local_path(LEDGER)) and delta_rs.file_count(table_dir, delta_rs.SMALL_SIZE) > MAX_LEDGER_FILES:
            with self.threads() as threads:
                folders = [table_dir.parent / name for name in (LEDGER, *ROUND_TABLES, "content")]
                list(threads.map(self._compact, filter(Path.is_dir, folders)))  # older formats have fewer tables

    def compact_remote_ledger(self, round: int) -> None:
        """Compact a ledger that is not local every so many rounds. Each round adds a file to it."""
        is_due = round >= REMOTE_COMPACTION_ROUNDS and round % REMOTE_COMPACTION_ROUNDS < 2  # a new writer skips one number
        if self.local_dir is None and is_due:
            self._try_optimize(LEDGER)

    def compact_before_append(self, name: str) -> None:
        """Compact a table to which a sync makes many small appends, if that is due. Its readers open every file."""
        self._appends[name] += 1
        if table_dir := self.local_path(name):
            if delta_rs.file_count(table_dir, delta_rs.SMALL_SIZE) > MAX_LEDGER_FILES:
                self._compact(table_dir)
        elif self._appends[name] % REMOTE_COMPACTION_ROUNDS == 0:  # counting the files would take a query
            with self._append_lock(name):
                self._try_optimize(name)

    def _try_optimize(self, name: str) -> None:
        try:
            self._optimize(name)
        except LakeError as error:
            logger.info("Leaving the compaction of %s to maintenance: %s", name, error)

    def _compact(self, table_dir: Path) -> None:
        if not self._fits_in_one_row_group(table_dir.name):
            return
        self._add_missing_properties(table_dir.name)
        lock = contextlib.nullcontext() if table_dir.name == LEDGER else self._append_lock(table_dir.name)
        with lock, self._durable(table_dir.name):
            delta_rs.compact(table_dir)

    def count(self, name: str) -> int:
        """Count the rows of a table, including uncommitted ones."""
        if (table_dir := self.local_path(name)) and (count := delta_rs.count(table_dir)) is not None:
            return count
        return self.read_raw(name).count()

    def to_dataframe(self, name: str, rows: pa.Table | DataFrame, round: int | None) -> DataFrame:
        """Return the rows as a DataFrame with the table's columns. A small Arrow input becomes one partition."""
        if isinstance(rows, DataFrame):
            frame = rows if round is None else rows.withColumn("round", F.lit(round).cast("bigint"))
            return _with_added_columns(name, frame).select(*STORED_TABLES[name].names)
        frame = to_frame(self.spark, self.conform(name, rows, round), schema_of(name))
        return frame.coalesce(1) if rows.num_rows < limits.MAX_ROWS else frame

    def conform(self, name: str, rows: pa.Table, round: int | None) -> pa.Table:
        """Cast Arrow rows to the table's schema, adding the `round` column if a round is given."""
        if round is not None:
            rows = rows.append_column("round", pa.repeat(round, rows.num_rows))
        for column in ADDED_COLUMNS.get(name, ()):
            if column not in rows.column_names:
                rows = rows.append_column(column, pa.nulls(rows.num_rows))
        return rows.select(list(STORED_TABLES[name].names)).cast(arrow_schema_of(name))

    def append_with_delta_rs(self, name: str, rows: pa.Table, round: int | None) -> None:
        """Append rows to a local table with delta-rs. Raise `DeltaRsUnsupportedError` if Spark is required."""
        assert self.local_dir is not None
        with self._committing(name):
            delta_rs.append(self.local_dir / name, rows, None if round is None else str(round))

    def append_once(self, name: str, rows: pa.Table, app: str, number: int) -> bool:
        """Append rows like `append_with_delta_rs`, but return False if the transaction number is already committed."""
        assert self.local_dir is not None
        with self._committing(name):
            return delta_rs.append_once(self.local_dir / name, rows, str(number), app, number)

    def save(self, name: str, frame: DataFrame, mode: str, options: Mapping[str, str], round: int | None = None) -> None:
        """Write a DataFrame to a table with the given save mode and Delta options. `round` is as in `append`."""
        self._check_write_settings(frame.sparkSession, round)
        with self._committing(name):
            writer = frame.write.format("delta").mode(mode).options(**options).option("mergeSchema", name in ADDED_COLUMNS)
            writer = writer.option("partitionOverwriteMode", "static")  # a dynamic overwrite with no rows would remove nothing
            if self._schema:
                writer.saveAsTable(self.name(name))
            else:
                writer.save(f"{self._spark_path}/{name}")

    @contextlib.contextmanager
    def _committing(self, name: str) -> Iterator[None]:
        """Sync a commit, call the hook before and after it, and convert Spark and storage errors to `LakeError`."""
        self.hook(f"before {name}")
        try:
            with self._durable(name):
                yield
        except DeltaRsUnsupportedError:
            raise
        except Exception as error:
            if not (isinstance(error, SPARK_ERRORS) or is_storage_error(error)):
                raise
            raise write_error(self.where, name, error) from error
        self.hook(f"after {name}")

    @contextlib.contextmanager
    def _durable(self, name: str) -> Iterator[None]:
        """Sync a local table before and after a commit. A damaged log is refused, because a lost version would be used again."""
        if self.local_dir is not None:
            self.require_intact_log(name)
            durability.sync_if_behind(self.local_dir / name)
        try:
            yield
        finally:
            self.write_count += 1
        self.sync(name)

    def sync(self, name: str) -> None:
        """Sync the commits of a local table to disk."""
        if self.local_dir is not None:
            durability.sync_table(self.local_dir / name)

    def require_intact_log(self, name: str, pinned: int = UNKNOWN_VERSION) -> None:
        """Raise `DamageError` if a local table has lost a commit. Spark and delta-rs would read it without these rows."""
        if self.local_dir is not None and (file := self._log_checks.first_damaged_file(self.local_dir / name, pinned)):
            raise damage_error(name, self.where, file)

    def read_ledger(self) -> DataFrame:
        """Return the ledger like `read_raw`, but without a request through Spark Connect.

        It may then lack the columns that later formats added, and a failure surfaces only when rows are collected.
        """
        if self.local_dir is None and connect.saves_requests(self.spark):
            return connect.statement(self.spark, f"SELECT * FROM {self.name(LEDGER)}")
        return self.read_raw(LEDGER)

    def read_deferred(self, name: str, version: int | None = None) -> DataFrame:
        """Return a table like `read_raw`, but without a request through Spark Connect. A failure then surfaces in an action."""
        if self.local_dir is not None or _has_bodies(name) or not connect.saves_requests(self.spark):
            return self.read_raw(name, version)
        rows = connect.statement(self.spark, f"SELECT * FROM {self._name_at(name, version)}")
        if name not in ADDED_COLUMNS:
            return rows
        return empty_frame(self.spark, name).unionByName(rows, allowMissingColumns=True)

    def read_raw(self, name: str, version: int | None = None) -> DataFrame:
        """Return all rows of a table, including uncommitted ones."""
        self.check_read_settings()
        try:
            with suppress_error_logs():
                rows = self.spark.sql(f"SELECT * FROM {self._name_at(name, version)}")
        except SPARK_ERRORS as error:
            damaged_files = self.damaged_log_files(name)
            if damaged_files or (self.local_dir is not None and not isinstance(error, PySparkException)):
                raise damage_error(name, self.where, damaged_files[0] if damaged_files else "_delta_log") from error
            if isinstance(error, PySparkException):
                raise
            raise as_damage_error(error) or read_error(self.where, name, error) from error  # such as unreachable storage
        if tasks := self._max_tasks(name, version):
            rows = rows.coalesce(tasks)
        return _with_added_columns(name, rows)

    def damaged_log_files(self, name: str) -> list[str]:
        """Return the missing or corrupt log files of a local table. See `damage.damaged_log_files`."""
        return [] if self.local_dir is None else damage.damaged_log_files(delta_log.Log.tail(self.local_dir / name))

    def _append_lock(self, name: str) -> contextlib.AbstractContextManager[object]:
        """Serialize writes to user tables in a local directory, where Delta can lose one of two concurrent commits.

        Elsewhere, only the threads of this process wait for each other. Round tables have a single writer, and need no lock.
        """
        if name in ROUND_TABLES:
            return contextlib.nullcontext()
        return self._thread_locks.setdefault(name, threading.RLock()) if self.local_dir is None else append_lock(self.local_dir)

    @contextlib.contextmanager
    def _cleanup_on_failure(self, name: str) -> Iterator[None]:
        """Delete the uncommitted files of a failed append to a user table. The caller must hold the append lock."""
        if self.local_dir is None or name in ROUND_TABLES or not (self.local_dir / name / "_delta_log").is_dir():
            yield
            return
        table_dir, version = self.local_dir / name, self.version(name)
        before = delta_log.last_modified(table_dir)
        try:
            yield
        except LakeError as error:
            if self.version(name) != version:  # committed, and failed afterwards
                raise
            orphans = delta_log.uncommitted_files(table_dir, before)
            size = sum(file.stat().st_size for file in orphans)
            for file in orphans:
                with contextlib.suppress(OSError):
                    os.truncate(file, 0)  # frees the space even if the failed writer still has the file open
                file.unlink(missing_ok=True)
            if is_disk_full(error):
                hint = f"Removed {size / 2**20:.1f} MB of partial output. Free more than that amount at {self.where}."
                raise LakeError(f"{error} {hint}") from error
            raise
