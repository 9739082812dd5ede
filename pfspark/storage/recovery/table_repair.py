"""Carry out the repair that `Recovery.plan_repair` has found, and read what is left of damaged tables.

Only a backend with access to the files finds a repair, so the functions that use one may rely on `Recovery.directory`.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator
from contextlib import contextmanager
from pathlib import Path

from pyspark.sql import functions as F

from pfspark.errors import DamageError, LakeError
from pfspark.model.command_lines import run
from pfspark.spark.data.conversion import schema_of
from pfspark.spark.data.relation import Relation
from pfspark.spark.runtime.requirements import STRICT_READ
from pfspark.storage.backends.backend import Backend
from pfspark.storage.delta.delta_log import LOG, Log, commit_name
from pfspark.storage.failures import SPARK_ERRORS, as_damage_error, is_missing
from pfspark.storage.recovery import file_repair
from pfspark.storage.recovery.file_repair import FileRepair
from pfspark.storage.rounds.ledger import LEDGER
from pfspark.storage.rounds.round_commit import LedgerWriter
from pfspark.storage.sidecars.locks import append_lock
from pfspark.storage.tables import Tables


@contextmanager
def rehearsal(tables: Backend, repair: FileRepair) -> Iterator[Tables]:
    """Yield a temporary lake that shows the result of a repair."""
    with file_repair.rehearsal(tables.recovery.directory, repair) as repaired:
        yield Tables(tables.session, f"file:{repaired}")


def apply(tables: Backend, writer: LedgerWriter, is_accepted: Callable[[FileRepair], bool]) -> FileRepair:
    """Plan the repair again while no one can append, apply it and return it. Raise `LakeError` unless it `is_accepted`."""
    lake = tables.recovery.directory
    with append_lock(lake):
        repair = file_repair.plan(lake)
        if repair.row is None or not is_accepted(repair):
            audit = run("audit", "--lake", tables.where)
            raise LakeError(f"The lake at {tables.where} has changed since the repair was planned. To check it again, {audit}.")
        file_repair.apply(lake, repair)
        writer.forget_rounds(tables.log.version(LEDGER))
    return repair


def files_up_to(tables: Backend, name: str, version: int) -> set[str]:
    """Return the data files of a version of a table, and the log files of the commits up to it."""
    return Log(tables.recovery.directory / name).data_files(version).keys() | {commit_name(each) for each in range(version + 1)}


def readable_rows(tables: Backend, name: str) -> Relation:
    """Return the rows in the intact files of a table's latest version, committed or not."""
    log = Log(tables.recovery.directory / name)
    return _read(name, [path for file in log.data_files(log.latest) if file_repair.is_readable(path := log.table / file)])


def unused_rows(tables: Backend, name: str) -> Relation:
    """Return the rows in the files that a table no longer uses (`file_repair.unused_files`)."""
    return _read(name, file_repair.unused_files(tables.recovery.directory / name))


def damaged_file(tables: Backend, name: str) -> str | None:
    """Read a whole optional table, and return a file that is missing or corrupt, if any."""
    if file := tables.recovery.first_damaged_file(name):
        return file
    try:
        rows = tables.reader.read_raw(name)
        rows.agg(F.max(F.xxhash64(*rows.columns))).collect()  # decodes every column
    except (DamageError, *SPARK_ERRORS) as error:
        if damage := as_damage_error(error, name):
            return damage.file
        if is_missing(error):
            return LOG
        raise
    return None


def _read(name: str, files: Collection[Path]) -> Relation:
    schema = schema_of(name)
    if not files:
        return Relation.empty(schema)
    paths = [f"file:{path}" for path in files]
    return Relation(lambda spark: spark.read.options(**STRICT_READ).schema(schema).parquet(*paths), schema=schema)
