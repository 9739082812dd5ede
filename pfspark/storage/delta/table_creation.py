"""Create the tables of a new lake, add tables to an existing one, and set how much history they retain."""

from __future__ import annotations

import contextlib
import logging
import os
import shutil
from collections.abc import Iterable, Mapping
from datetime import timedelta
from pathlib import Path

from pyspark.errors import PySparkException

from pfspark.errors import LakeError, UsageError
from pfspark.model.schemas import ADDED_COLUMNS, IMAP_MAPPING, OPTIONAL_TABLES, STATE_TABLES, STORED_TABLES, TABLES
from pfspark.model.table import Table
from pfspark.spark.data.conversion import arrow_schema_of
from pfspark.spark.runtime.quiet_logging import suppress_error_logs
from pfspark.storage.delta import delta_log, delta_rs, delta_rs_cache, quoting
from pfspark.storage.delta.fallback import DeltaRsUnsupportedError, attempt, is_storage_error
from pfspark.storage.delta.table_io import TableIO
from pfspark.storage.failures import SPARK_ERRORS, damage_error, is_missing, read_error, write_error
from pfspark.storage.recovery import durability, log_files, torn_commits
from pfspark.storage.rounds.ledger import LEDGER, USER_TABLES
from pfspark.storage.sidecars import sidecar_files
from pfspark.storage.sidecars.locks import append_lock

logger = logging.getLogger(__name__)

BINARY_COLLATION = "UTF8_BINARY"
RETENTION = ("delta.logRetentionDuration", "delta.deletedFileRetentionDuration")
"""The table properties that limit time travel."""
UNLIMITED = dict.fromkeys(RETENTION, "interval 5200 weeks")
DELTA_LOG_RETENTION = timedelta(days=30)
"""Delta's default."""
MIN_HISTORY, MAX_HISTORY = timedelta(days=2), timedelta(days=36_000)
"""The range of `set_history`. Readers rely on a round's files for a day, and VACUUM spares uncommitted files only for this time.

The maximum is below `UNLIMITED`, which marks the tables of a backup.
"""


def create(tables: TableIO, name: str, history: timedelta) -> bool:
    """Create an empty table that retains `history` for time travel. Return False if an empty lake table is reused instead.

    Raises:
        LakeError: If a different table has that name, or the table cannot be written.
    """
    return _create(tables, name, _retention_for(history))


def set_history(tables: TableIO, history: timedelta) -> None:
    """Change how long the tables of a lake retain past rounds. The next maintenance deletes what is older.

    The caller must hold the writer role. The ledger changes last, and a repeated call completes an interrupted one. A table under
    `retain_versions` gets the new value from `reset_retention`. `imap_mapping` is left to `shorten_mapping_history`.

    Raises:
        UsageError: If the history is out of range, in which case nothing is changed.
        LakeError: If a table cannot be altered.
    """
    validate_history(history)
    wanted = _retention_for(history)
    # Older formats have no state tables.
    names = [name for name in TABLES if name != LEDGER and (name not in STATE_TABLES or exists(tables, name))]
    optional = [name for name in optional_tables(tables) if name != IMAP_MAPPING]
    for name in (*names, *optional, LEDGER):
        current = tables.properties(name).items()
        if not (wanted.items() <= current or (name in USER_TABLES and UNLIMITED.items() <= current)):
            tables.set_properties(name, wanted)


def shorten_mapping_history(tables: TableIO) -> None:
    """Give an `imap_mapping` of an earlier release the `MIN_HISTORY` with which that table is created.

    Queries of past rounds select its rows by time, so none reads an old version. It also gets six commits for each saved file,
    and the time of a delta-rs commit grows with the number of files in the log.

    Raises:
        LakeError: If the table cannot be altered.
    """
    if not (wanted := _retention_for(MIN_HISTORY)).items() <= tables.properties(IMAP_MAPPING).items():
        tables.set_properties(IMAP_MAPPING, wanted)


def validate_history(history: timedelta) -> None:
    """Raise `UsageError` for a history that `set_history` refuses."""
    if not MIN_HISTORY <= history <= MAX_HISTORY:
        raise UsageError(
            f"The history must be between {MIN_HISTORY.days} and {MAX_HISTORY.days:,} days. With less, maintenance could delete "
            "files that a peer, a query or a running import still needs. Choose a value in that range."
        )


def _retention_for(history: timedelta) -> dict[str, str]:
    return dict.fromkeys(RETENTION, f"interval {max(1, round(history.total_seconds() / 3600))} hours")


def create_like(tables: TableIO, name: str, model: TableIO, extra_properties: Mapping[str, str]) -> None:
    """Create an empty table with the history retention of the ledger of `model`."""
    _create(tables, name, {**retention(model), **extra_properties})


def retain_versions(tables: TableIO, name: str) -> None:
    """Keep all versions of a table readable. Serverless compute refuses one that is older than the table's retention."""
    if not UNLIMITED.items() <= tables.properties(name).items():
        tables.set_properties(name, UNLIMITED)


def reset_retention(tables: TableIO, name: str) -> None:
    """Undo `retain_versions`, so that maintenance frees the files that it replaces."""
    if UNLIMITED.items() <= tables.properties(name).items():
        tables.set_properties(name, retention(tables))


def retained_history(tables: TableIO) -> timedelta:
    """Return how long a lake keeps its past rounds. A setting that cannot be parsed counts as unlimited."""
    intervals = [log_files.parse_interval(each) for each in retention(tables).values()]
    return max((timedelta.max if each is None else each for each in intervals), default=DELTA_LOG_RETENTION)


def retention(tables: TableIO) -> dict[str, str]:
    """Return the `RETENTION` properties of a lake's ledger."""
    return {key: value for key, value in tables.properties(LEDGER).items() if key in RETENTION}


def definition(tables: TableIO, table: Table, properties: Mapping[str, str]) -> str:
    """Return the part of `CREATE TABLE` that follows the name, with comments for the table and its columns.

    All strings get the binary collation. Another one would make different names equal, and keep the table out of a Delta Share.
    """
    columns = ", ".join(f"`{each.name}` {each.type} COMMENT {quoting.literal(each.description)}" for each in table.columns)
    # Delta stores the clause as a table property, so it is given only where it is needed. With `COLLATE` on each column, Delta
    # would store the type `string collate UTF8_BINARY`, which other readers do not know.
    is_binary = (tables.default_collation() or BINARY_COLLATION).upper() == BINARY_COLLATION
    collation = "" if is_binary else f" DEFAULT COLLATION {BINARY_COLLATION}"
    comment = quoting.literal(table.row_description)
    return f"({columns}) USING DELTA{collation} COMMENT {comment} {quoting.table_properties(properties)}"


def _create(tables: TableIO, name: str, properties: Mapping[str, str]) -> bool:
    """Create a lake table, with delta-rs if possible and otherwise with Spark. Return False if an existing table is reused."""
    table = STORED_TABLES[name]
    settings = {
        "delta.checkpointInterval": str(delta_log.CHECKPOINT_INTERVAL),
        **properties,
        **(_retention_for(MIN_HISTORY) if name == IMAP_MAPPING else {}),  # see `shorten_mapping_history`
        "delta.enableChangeDataFeed": str(name == "edits").lower(),
        **tables.required_properties(name),
    }
    try:
        if (table_dir := tables.local_path(name)) and not table_dir.exists():
            comments = {each.name: each.description for each in table.columns}
            try:
                delta_rs.create(table_dir, arrow_schema_of(name), comments, table.row_description, settings)
                tables.sync(name)
                return True
            except DeltaRsUnsupportedError as error:
                logger.info("Creating %s with Spark, because delta-rs cannot: %s", name, error)
        is_new = _create_with_spark(tables, name, definition(tables, table, settings))
        tables.sync(name)
        return is_new
    except Exception as error:
        if isinstance(error, LakeError) or not (isinstance(error, SPARK_ERRORS) or is_storage_error(error)):
            raise
        raise write_error(tables.where, name, error) from error


def add_tables(tables: TableIO, names: Iterable[str]) -> None:
    """Add tables to a lake, with the history retention of its ledger. Tables left by an interrupted attempt are reused.

    Raises:
        LakeError: If a name is taken by something else, in which case nothing is created, or a table cannot be written.
    """
    wanted = list(names)
    if tables.local_dir is not None:
        torn_commits.discard(tables.local_dir, wanted)
    # The round writer creates the other tables. Without the lock, one process could clear a table that another is creating.
    is_shared = not OPTIONAL_TABLES.keys().isdisjoint(wanted)
    with tables.creation_lock, append_lock(tables.local_dir) if tables.local_dir and is_shared else contextlib.nullcontext():
        missing = [name for name in wanted if not _already_exists(tables, name)]
        properties = retention(tables)
        for name in missing:
            tables.hook(f"before creating {name}")
            _create(tables, name, properties)


def name_taken(tables: TableIO, name: str) -> LakeError:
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


def exists(tables: TableIO, name: str) -> bool:
    """Return whether a table of this name exists, whatever its columns."""
    if tables.local_dir is not None:
        return delta_log.latest_version(tables.local_dir / name) is not None
    return bool(existing_columns(tables, name))


def has_optional(tables: TableIO, name: str) -> bool:
    """Return whether the lake has an optional table, even a damaged one. A table with other columns is not the lake's."""
    if tables.local_dir is not None and delta_log.Log.tail(tables.local_dir / name).expected < 0:
        return False
    if tables.damaged_log_files(name):
        return True
    try:
        columns = existing_columns(tables, name)
    except LakeError as error:  # the read that follows reports it
        logger.info("Cannot read the columns of table `%s`: %r", name, error)
        return True
    # A catalog still lists a table that has lost its files.
    return columns == OPTIONAL_TABLES[name].names if columns else tables.in_schema and name in tables.list_tables(name)


def optional_tables(tables: TableIO) -> list[str]:
    """Return the optional tables that the lake has. In a catalog this takes queries, so rounds and edits must not call it."""
    return [name for name in OPTIONAL_TABLES if has_optional(tables, name)]


def existing_columns(tables: TableIO, name: str) -> tuple[str, ...]:
    """Return the columns of a table, or nothing if it does not exist."""
    if table_dir := tables.local_path(name):
        with attempt("read the schema of", table_dir), delta_rs_cache.open_table(table_dir) as table:
            return tuple(field.name for field in table.schema().fields)
    try:
        with suppress_error_logs():
            return tuple(tables.spark.sql(f"SELECT * FROM {tables.name(name)}").columns)
    except SPARK_ERRORS as error:
        if is_missing(error):
            return ()
        raise read_error(tables.where, name, error) from error


def drop(tables: TableIO, name: str) -> None:
    """Drop a table of a lake in a catalog."""
    try:
        tables.spark.sql(f"DROP TABLE IF EXISTS {tables.name(name)}")
    except SPARK_ERRORS as error:
        raise write_error(tables.where, name, error) from error


def _already_exists(tables: TableIO, name: str) -> bool:
    """Return whether a lake table exists, after removing a half-created directory. Raise an error if other data has its name."""
    if tables.local_dir is not None:
        table_dir = tables.local_dir / name
        _clear_half_created(table_dir)
        if not table_dir.exists():
            return False
        if not (table_dir / "_delta_log").is_dir():
            raise name_taken(tables, name)
    columns = existing_columns(tables, name)
    added = {*ADDED_COLUMNS.get(name, ())} - {*columns}  # an older release may have created the table
    if columns and columns != tuple(each for each in STORED_TABLES[name].names if each not in added):
        raise name_taken(tables, name)
    return bool(columns)


def _create_with_spark(tables: TableIO, name: str, clauses: str) -> bool:
    """Run `CREATE TABLE`. Return False if the table exists and `_require_empty` allows its reuse."""
    try:
        with suppress_error_logs():
            tables.spark.sql(f"CREATE TABLE {tables.name(name)} {clauses}")
    except PySparkException as error:
        _require_empty(tables, name, error)
        return False
    return True


def _require_empty(tables: TableIO, name: str, create_error: PySparkException) -> None:
    """Raise `LakeError` unless an empty lake table of that name exists. If no table exists, report `create_error`.

    An optional table may have rows, because another process may have created it concurrently.
    """
    try:
        existing = tables.read_raw(name)
    except PySparkException:
        raise write_error(tables.where, name, create_error) from create_error
    if tuple(existing.columns) != STORED_TABLES[name].names or (name in TABLES and existing.limit(1).collect()):
        raise LakeError(
            f"Table `{name}` already exists in {tables.where} and is not an empty pfspark table. Choose another location."
        )


def prepare_location(tables: TableIO) -> None:
    """Create the directory or schema of a new lake. Raise `LakeError` if it holds a lake or other data."""
    if tables.local_dir:
        torn_commits.discard(tables.local_dir, TABLES if _is_unused(tables.local_dir) else ())
        for name in TABLES:
            _clear_half_created(tables.local_dir / name)
    if _has_ledger(tables):
        raise LakeError(f"A lake already exists at {tables.where}. Use it, or choose another location.")
    if tables.local_dir and not _is_unused(tables.local_dir):
        raise damage_error(LEDGER, tables.where, "_delta_log")
    tables.create_schema()
    if tables.local_dir:
        try:
            durability.make_directory(tables.local_dir)
            foreign_files = sorted({*os.listdir(tables.local_dir)} - {*TABLES} - sidecar_files.NAMES)
        except OSError as error:
            raise LakeError(f"Cannot create a lake at {tables.where}: {error.strerror}. Choose a writable directory.") from error
        if foreign_files:
            raise LakeError(
                f"Directory {tables.where} is not empty (it contains {foreign_files[0]!r}). Choose a new or empty directory."
            )


def _is_unused(lake: Path) -> bool:
    """Return whether no table has data. Uncommitted data of the ledger only means an interrupted `init`."""
    return not any(any(lake.glob(f"{name}/*.parquet")) for name in TABLES if name != LEDGER)


def _has_ledger(tables: TableIO) -> bool:
    """Return whether the location has a ledger with at least one row."""
    if tables.local_dir and not (tables.local_dir / LEDGER).exists():
        return False
    rows = tables.arrow(LEDGER)
    if rows is not None:
        return int(rows.num_rows) > 0
    with contextlib.suppress(PySparkException):
        return len(tables.read_raw(LEDGER).limit(1).collect()) > 0
    return False


def _clear_half_created(table_dir: Path) -> None:
    """Remove a table directory that has neither a commit nor data. delta-rs stages a commit as `NAME.json#N`."""
    if delta_log.synced_version(table_dir) >= 0:  # saves listing a table that is in use
        return
    files = (file for file in table_dir.rglob("*") if not file.is_dir())
    if table_dir.is_dir() and all(
        file.parent.name == "_delta_log" and (delta_log.is_ignorable(file) or "#" in file.suffix) for file in files
    ):
        shutil.rmtree(table_dir)
