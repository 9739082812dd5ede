"""Plan and apply the repairs of `imap_mapping`. A sync matches mail by content where the table has no row, so none loses mail."""

from __future__ import annotations

import shlex
from collections.abc import Collection

from pyspark.sql import DataFrame
from pyspark.sql import functions as F

from pfspark.errors import DamageError
from pfspark.maintenance import mapping_rows
from pfspark.maintenance.repair.damaged_files import RESTORE_FILES
from pfspark.maintenance.repair.remedy import Remedy, repair_command
from pfspark.model.schemas import IMAP_MAPPING
from pfspark.model.units import counted
from pfspark.spark.checkpoint import Materializer
from pfspark.spark.evaluator import Evaluator
from pfspark.spark.relation import Relation
from pfspark.storage import file_repair, log_files, table_creation
from pfspark.storage.delta_log import LOG
from pfspark.storage.failures import SPARK_ERRORS, as_damage_error, is_missing
from pfspark.storage.locks import append_lock
from pfspark.storage.tables import Tables

DISCARD_MAPPING, DELETE_MAPPING_ROWS = "discard mapping", "delete mapping rows"
CONSEQUENCE = "The next `pfspark sync` matches that mail by content again, and deletes nothing."


def plan(tables: Tables, materializer: Materializer) -> list[Remedy]:
    """Return the repair of the table's files, or else of its rows. This needs no other table."""
    if not table_creation.has_optional(tables, IMAP_MAPPING):
        return []
    command = repair_command(tables.where)
    if file := _damaged_file(tables):
        problem = f"{IMAP_MAPPING}/{file} is missing or corrupt."
        if tables.local_dir is None and not tables.in_schema and file.startswith(LOG):  # Spark cannot drop a path
            command = shlex.join(("hadoop", "fs", "-rm", "-r", f"{tables.where}/{IMAP_MAPPING}"))
            return [Remedy(RESTORE_FILES, IMAP_MAPPING, f"{problem} Delete the table's directory. {CONSEQUENCE}", command)]
        action = "Discard the table." if tables.local_dir is None else "Discard the writes after its last intact version, if any."
        return [Remedy(DISCARD_MAPPING, IMAP_MAPPING, f"{problem} {action} {CONSEQUENCE}", command)]
    if count := Evaluator(tables.session, materializer).run(_inconsistent(tables)).count:
        says = f"Delete {counted(count, 'row')} of `{IMAP_MAPPING}`: those of inconsistent keys. {CONSEQUENCE}"
        return [Remedy(DELETE_MAPPING_ROWS, IMAP_MAPPING, says, command)]
    return []


def apply(tables: Tables, materializer: Materializer, remedies: Collection[Remedy]) -> None:
    """Apply those of the remedies that concern the table, as far as they are still needed."""
    actions = {each.what for each in remedies}
    if DISCARD_MAPPING in actions and table_creation.has_optional(tables, IMAP_MAPPING) and _damaged_file(tables):
        _discard(tables)
    if DELETE_MAPPING_ROWS in actions:
        mapping_rows.delete(tables, Evaluator(tables.session, materializer), _inconsistent(tables))


def _inconsistent(tables: Tables) -> DataFrame:
    return mapping_rows.inconsistent(Relation.lazy(tables.read_raw(IMAP_MAPPING)).node)


def _damaged_file(tables: Tables) -> str | None:
    if tables.local_dir is not None and (damaged := file_repair.damaged_files(tables.local_dir, IMAP_MAPPING)):
        return damaged[0].file
    try:
        rows = tables.read_raw(IMAP_MAPPING)
        rows.agg(F.max(F.xxhash64(*rows.columns))).collect()  # decodes every column
    except (DamageError, *SPARK_ERRORS) as error:
        if damage := as_damage_error(error, IMAP_MAPPING):
            return damage.file
        if is_missing(error):
            return LOG
        raise
    return None


def _discard(tables: Tables) -> None:
    """Return to an earlier state of the whole table. Without only some commits, it could lack tombstones or mailboxes."""
    if tables.in_schema:
        table_creation.drop(tables, IMAP_MAPPING)
    elif tables.local_dir is None:
        tables.delete(IMAP_MAPPING, "true")
    else:
        with append_lock(tables.local_dir):
            table = tables.local_dir / IMAP_MAPPING
            # If only Spark finds the damage, as by a checksum, no version is known to be intact.
            is_located = file_repair.damaged_files(tables.local_dir, IMAP_MAPPING)
            if is_located and (version := file_repair.last_intact_version(tables.local_dir, IMAP_MAPPING)) is not None:
                log_files.truncate(table, version)
            else:
                log_files.set_aside(table, [table])
