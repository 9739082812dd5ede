"""Create the tables of a new lake, add tables to an existing one, and set how much history they retain."""

from __future__ import annotations

import contextlib
import logging
from collections.abc import Iterable, Mapping
from datetime import timedelta

from pyspark.errors import PySparkException

from pfspark.errors import LakeError, UsageError
from pfspark.model.schemas import ADDED_COLUMNS, KEY_TABLES, OPTIONAL_TABLES, STATE_TABLES, STORED_TABLES, TABLES
from pfspark.model.table import Table
from pfspark.spark.runtime.quiet_logging import suppress_error_logs
from pfspark.storage import locations
from pfspark.storage.backends.backend import Backend
from pfspark.storage.backends.spark.files import Occupancy
from pfspark.storage.delta import collations, delta_log, quoting
from pfspark.storage.delta.fallback import is_storage_error
from pfspark.storage.failures import SPARK_ERRORS, write_error
from pfspark.storage.recovery import log_files
from pfspark.storage.rounds.ledger import LEDGER, USER_TABLES

logger = logging.getLogger(__name__)

RETENTION = ("delta.logRetentionDuration", "delta.deletedFileRetentionDuration")
"""The table properties that limit time travel."""
UNLIMITED = dict.fromkeys(RETENTION, "interval 5200 weeks")
DELTA_LOG_RETENTION = timedelta(days=30)
"""Delta's default."""
MIN_HISTORY, MAX_HISTORY = timedelta(days=2), timedelta(days=36_000)
"""The range of `set_history`. Readers rely on a round's files for a day, and VACUUM spares uncommitted files only for this time.

The maximum is below `UNLIMITED`, which marks the tables of a backup.
"""


def create(tables: Backend, name: str, history: timedelta) -> bool:
    """Create an empty table that retains `history` for time travel. Return False if an empty lake table is reused instead.

    Raises:
        LakeError: If a different table has that name, or the table cannot be written.
    """
    return _create(tables, name, _retention_for(history))


def set_history(tables: Backend, history: timedelta) -> None:
    """Change how long the tables of a lake retain past rounds. The next maintenance deletes what is older.

    The caller must hold the writer role. The ledger, from which the lake's history is read, changes last, so a repeated call
    completes an interrupted one. Two kinds of table are skipped: the `KEY_TABLES`, which always have the shortest history, and a
    backup's table that retains all versions. That one gets the new value when `reset_retention` is called.

    Raises:
        UsageError: If the history is out of range, in which case nothing is changed.
        LakeError: If a table cannot be altered.
    """
    validate_history(history)
    wanted = _retention_for(history)
    # Older formats have no state tables.
    names = [name for name in TABLES if name != LEDGER and (name not in STATE_TABLES or tables.log.exists(name))]
    optional = [name for name in optional_tables(tables) if name not in KEY_TABLES]
    for name in (*names, *optional, LEDGER):
        current = tables.log.properties(name).items()
        if not (wanted.items() <= current or (name in USER_TABLES and UNLIMITED.items() <= current)):
            tables.settings.update(name, wanted)


def shorten_history(tables: Backend, name: str) -> None:
    """Give one of the `KEY_TABLES` of an earlier release the `MIN_HISTORY` with which these tables are created.

    No query reads an old version of them. An erased key stays in their files for one history, and in their logs for another.
    `imap_mapping` also gets six commits for each saved file, and a delta-rs commit gets slower with each file in the log.

    Raises:
        LakeError: If the table cannot be altered.
    """
    if not (wanted := _retention_for(MIN_HISTORY)).items() <= tables.log.properties(name).items():
        tables.settings.update(name, wanted)


def validate_history(history: timedelta) -> None:
    """Raise `UsageError` for a history that `set_history` refuses."""
    if not MIN_HISTORY <= history <= MAX_HISTORY:
        raise UsageError(
            f"The history must be between {MIN_HISTORY.days} and {MAX_HISTORY.days:,} days. With less, maintenance could delete "
            "files that a peer, a query or a running import still needs. Choose a value in that range."
        )


def _retention_for(history: timedelta) -> dict[str, str]:
    return dict.fromkeys(RETENTION, f"interval {max(1, round(history.total_seconds() / 3600))} hours")


def create_like(tables: Backend, name: str, model: Backend, extra_properties: Mapping[str, str]) -> None:
    """Create an empty table with the history retention of the ledger of `model`."""
    _create(tables, name, {**retention(model), **extra_properties})
    tables.access.protect([name])


def retain_versions(tables: Backend, name: str) -> None:
    """Keep all versions of a table readable. Serverless compute refuses one that is older than the table's retention."""
    if not UNLIMITED.items() <= tables.log.properties(name).items():
        tables.settings.update(name, UNLIMITED)


def reset_retention(tables: Backend, name: str) -> None:
    """Undo `retain_versions`, so that maintenance frees the files that it replaces."""
    if UNLIMITED.items() <= tables.log.properties(name).items():
        tables.settings.update(name, retention(tables))


def retained_history(tables: Backend) -> timedelta:
    """Return how long a lake keeps its past rounds. A setting that cannot be parsed counts as unlimited."""
    intervals = [log_files.parse_interval(each) for each in retention(tables).values()]
    return max((timedelta.max if each is None else each for each in intervals), default=DELTA_LOG_RETENTION)


def file_retention(tables: Backend, name: str) -> timedelta:
    """Return how long a table keeps the files that it has replaced. A setting that cannot be parsed counts as unlimited."""
    interval = log_files.parse_interval(tables.log.properties(name).get("delta.deletedFileRetentionDuration", "1 week"))
    return timedelta.max if interval is None else interval


def retention(tables: Backend) -> dict[str, str]:
    """Return the `RETENTION` properties of a lake's ledger."""
    return {key: value for key, value in tables.log.properties(LEDGER).items() if key in RETENTION}


def definition(tables: Backend, table: Table, properties: Mapping[str, str]) -> str:
    """Return the part of `CREATE TABLE` that follows the name, with comments for the table and its columns.

    All strings get the binary collation. Another one would make different names equal, and keep the table out of a Delta Share.
    """
    columns = ", ".join(f"`{each.name}` {each.type} COMMENT {quoting.literal(each.description)}" for each in table.columns)
    collation = collations.binary_clause(tables.location.default_collation())
    comment = quoting.literal(table.row_description)
    return f"({columns}) USING DELTA {collation} COMMENT {comment} {quoting.table_properties(properties)}"


def _create(tables: Backend, name: str, properties: Mapping[str, str]) -> bool:
    """Create a lake table, with delta-rs if possible and otherwise with Spark. Return False if an existing table is reused."""
    table = STORED_TABLES[name]
    settings = {
        "delta.checkpointInterval": str(delta_log.CHECKPOINT_INTERVAL),
        **properties,
        **(_retention_for(MIN_HISTORY) if name in KEY_TABLES else {}),  # see `shorten_history`
        "delta.enableChangeDataFeed": str(name == "edits").lower(),
        **tables.settings.required(name),
    }
    try:
        is_new = tables.writer.try_create(name, settings) or _create_with_spark(tables, name, definition(tables, table, settings))
        tables.commits.sync(name)
        return is_new
    except Exception as error:
        if isinstance(error, LakeError) or not (isinstance(error, SPARK_ERRORS) or is_storage_error(error)):
            raise
        raise write_error(tables.where, name, error) from error


def add_tables(tables: Backend, names: Iterable[str]) -> None:
    """Add tables to a lake, with the history retention of its ledger. Tables left by an interrupted attempt are reused.

    Raises:
        LakeError: If a name is taken by something else, in which case nothing is created, or a table cannot be written.
    """
    wanted = list(names)
    tables.files.discard_torn_commits(wanted)
    # The round writer creates the other tables. Without the lock, one process could clear a table that another is creating.
    is_shared = not OPTIONAL_TABLES.keys().isdisjoint(wanted)
    with tables.commits.creation_lock, tables.sidecars.append_lock() if is_shared else contextlib.nullcontext():
        missing = [name for name in wanted if not _already_exists(tables, name)]
        properties = retention(tables)
        for name in missing:
            tables.hook(f"before creating {name}")
            _create(tables, name, properties)
        tables.access.protect(missing)


def name_taken(tables: Backend, name: str) -> LakeError:
    """Return the error for a table or directory that is in the way of an upgrade or of an optional table."""
    if name in OPTIONAL_TABLES:
        return LakeError(
            f"Cannot create table `{name}` in {tables.where}: that name is used by data that does not belong to the lake. Rename "
            "or move that data and try again."
        )
    return LakeError(
        f"Cannot upgrade the lake at {tables.where}: it needs a table named `{name}`, but that name is used by data that does "
        "not belong to the lake. Rename or move that data and try again. The lake can still be queried."
    )


def has_optional(tables: Backend, name: str) -> bool:
    """Return whether the lake has an optional table, even a damaged one. A table with other columns is not the lake's."""
    if tables.log_checks.was_never_written(name):
        return False
    if tables.log_checks.damaged_files(name):
        return True
    try:
        columns = tables.log.columns(name)
    except LakeError as error:  # the read that follows reports it
        logger.info("Cannot read the columns of table `%s`: %r", name, error)
        return True
    # A catalog still lists a table that has lost its files.
    return columns == OPTIONAL_TABLES[name].names if columns else name in tables.location.list_tables(name)


def optional_tables(tables: Backend) -> list[str]:
    """Return the optional tables that the lake has. In a catalog this takes queries, so rounds and edits must not call it."""
    return [name for name in OPTIONAL_TABLES if has_optional(tables, name)]


def _already_exists(tables: Backend, name: str) -> bool:
    """Return whether a lake table exists, after removing a half-created directory. Raise an error if other data has its name."""
    occupancy = tables.files.make_room(name)
    if occupancy is Occupancy.FREE:
        return False
    if occupancy is Occupancy.OTHER_DATA:
        raise name_taken(tables, name)
    columns = tables.log.columns(name)
    added = {*ADDED_COLUMNS.get(name, ())} - {*columns}  # an older release may have created the table
    if columns and columns != tuple(each for each in STORED_TABLES[name].names if each not in added):
        raise name_taken(tables, name)
    return bool(columns)


def _create_with_spark(tables: Backend, name: str, clauses: str) -> bool:
    """Run `CREATE TABLE`. Return False if the table exists and `_require_empty` allows its reuse."""
    try:
        with tables.commits.exclusive(name), suppress_error_logs():
            tables.spark.sql(f"CREATE TABLE {tables.name(name)} {clauses}")
    except PySparkException as error:
        _require_empty(tables, name, error)
        return False
    return True


def _require_empty(tables: Backend, name: str, create_error: PySparkException) -> None:
    """Raise `LakeError` unless an empty lake table of that name exists. If no table exists, report `create_error`.

    An optional table may have rows, because another process may have created it concurrently.
    """
    try:
        existing = tables.reader.read_raw(name)
    except PySparkException:
        raise write_error(tables.where, name, create_error) from create_error
    if tuple(existing.columns) != STORED_TABLES[name].names or (name in TABLES and existing.limit(1).collect()):
        raise LakeError(
            f"Table `{name}` already exists in {tables.where} and is not an empty pfspark table. Choose another location."
        )


def prepare_location(tables: Backend) -> None:
    """Create the directory or schema of a new lake. Raise `LakeError` if it holds a lake or other data, or is temporary."""
    if parts := tables.location.schema_parts:
        locations.require_persistent(tables.spark, parts)
    tables.files.discard_interrupted_init()
    if _has_ledger(tables):
        raise LakeError(f"A lake already exists at {tables.where}. Use it, or choose another location.")
    tables.files.prepare_for_lake(tables.location)


def _has_ledger(tables: Backend) -> bool:
    """Return whether the location has a ledger with at least one row."""
    if tables.files.lacks(LEDGER):
        return False
    rows = tables.driver.arrow(LEDGER)
    if rows is not None:
        return int(rows.num_rows) > 0
    with contextlib.suppress(PySparkException):
        return len(tables.reader.read_raw(LEDGER).limit(1).collect()) > 0
    return False
