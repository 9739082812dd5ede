"""Find and discard the damaged parts of a lake's tables, as far as its storage allows.

Only a local lake gives access to its files (`file_repair`). `plan` finds nothing in other lakes, so the functions that use a plan
require a local lake.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator
from contextlib import contextmanager
from enum import Enum, auto
from pathlib import Path

from pyspark.sql import functions as F

from pfspark.errors import DamageError, LakeError
from pfspark.spark.data.conversion import schema_of
from pfspark.spark.data.relation import Relation
from pfspark.spark.runtime.requirements import STRICT_READ
from pfspark.storage.delta import table_creation
from pfspark.storage.delta.delta_log import LOG, Log, commit_name
from pfspark.storage.delta.table_io import TableIO
from pfspark.storage.failures import SPARK_ERRORS, as_damage_error, is_missing
from pfspark.storage.recovery import file_repair, log_files
from pfspark.storage.recovery.file_repair import FileRepair
from pfspark.storage.rounds.ledger import LEDGER
from pfspark.storage.rounds.round_commit import LedgerWriter
from pfspark.storage.sidecars.locks import append_lock
from pfspark.storage.tables import Tables


class Discardable(Enum):
    """The part of a damaged optional table that `discard` removes."""

    LATEST_WRITES = auto()
    WHOLE_TABLE = auto()
    NOTHING = auto()


def plan(tables: TableIO) -> FileRepair | None:
    """Return the repair of the damaged files (`file_repair.plan`), or None if none is found."""
    return repair if tables.local_dir is not None and (repair := file_repair.plan(tables.local_dir)).damaged else None


@contextmanager
def rehearsal(tables: TableIO, repair: FileRepair) -> Iterator[Tables]:
    """Yield a temporary lake that shows the result of a repair."""
    with file_repair.rehearsal(_directory(tables), repair) as repaired:
        yield Tables(tables.session, f"file:{repaired}")


def apply(tables: TableIO, writer: LedgerWriter, is_accepted: Callable[[FileRepair], bool]) -> FileRepair:
    """Plan the repair again while no one can append, apply it and return it. Raise `LakeError` unless it `is_accepted`."""
    lake = _directory(tables)
    with append_lock(lake):
        repair = file_repair.plan(lake)
        if repair.row is None or not is_accepted(repair):
            raise LakeError(f"The lake at {tables.where} has changed since the repair was planned. Run `pfspark audit` again.")
        file_repair.apply(lake, repair)
        writer.forget_rounds(tables.version(LEDGER))
    return repair


def files_up_to(tables: TableIO, name: str, version: int) -> set[str]:
    """Return the data files of a version of a table, and the log files of the commits up to it."""
    return Log(_directory(tables) / name).data_files(version).keys() | {commit_name(each) for each in range(version + 1)}


def readable_rows(tables: TableIO, name: str) -> Relation:
    """Return the rows in the intact files of a table's latest version, committed or not."""
    log = Log(_directory(tables) / name)
    return _read(name, [path for file in log.data_files(log.latest) if file_repair.is_readable(path := log.table / file)])


def unused_rows(tables: TableIO, name: str) -> Relation:
    """Return the rows in the files that a table no longer uses (`file_repair.unused_files`)."""
    return _read(name, file_repair.unused_files(_directory(tables) / name))


def damaged_file(tables: TableIO, name: str) -> str | None:
    """Read a whole optional table, and return a file that is missing or corrupt, if any."""
    if tables.local_dir is not None and (damaged := file_repair.damaged_files(tables.local_dir, name)):
        return damaged[0].file
    try:
        rows = tables.read_raw(name)
        rows.agg(F.max(F.xxhash64(*rows.columns))).collect()  # decodes every column
    except (DamageError, *SPARK_ERRORS) as error:
        if damage := as_damage_error(error, name):
            return damage.file
        if is_missing(error):
            return LOG
        raise
    return None


def discardable(tables: TableIO, file: str) -> Discardable:
    """Return what `discard` can do about a damaged file."""
    if tables.local_dir is not None:
        return Discardable.LATEST_WRITES
    # Spark cannot drop a table that is only a path, and needs the log to delete its rows.
    return Discardable.NOTHING if not tables.in_schema and file.startswith(LOG) else Discardable.WHOLE_TABLE


def discard(tables: TableIO, name: str) -> None:
    """Roll a damaged optional table back to its last intact version if that is known, and otherwise drop or empty the table.

    Removing only the damaged commits could lose tombstones, which would bring deleted rows back.
    """
    if tables.in_schema:
        table_creation.drop(tables, name)
    elif tables.local_dir is None:
        tables.delete(name, "true")
    else:
        with append_lock(tables.local_dir):
            table = tables.local_dir / name
            # If only Spark finds the damage, as by a checksum, no version is known to be intact.
            is_located = file_repair.damaged_files(tables.local_dir, name)
            if is_located and (version := file_repair.last_intact_version(tables.local_dir, name)) is not None:
                log_files.truncate(table, version)
            else:
                log_files.set_aside(table, [table])


def _directory(tables: TableIO) -> Path:
    assert tables.local_dir is not None
    return tables.local_dir


def _read(name: str, files: Collection[Path]) -> Relation:
    schema = schema_of(name)
    if not files:
        return Relation.empty(schema)
    paths = [f"file:{path}" for path in files]
    return Relation(lambda spark: spark.read.options(**STRICT_READ).schema(schema).parquet(*paths), schema=schema)
