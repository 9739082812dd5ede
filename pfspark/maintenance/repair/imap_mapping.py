"""Plan and apply the repairs of `imap_mapping`. A sync matches mail by content where the table has no row, so none loses mail."""

from __future__ import annotations

import shlex
from collections.abc import Collection

from pyspark.sql import DataFrame

from pfspark.maintenance import mapping_rows
from pfspark.maintenance.repair.damaged_files import RESTORE_FILES
from pfspark.maintenance.repair.remedy import Remedy, repair_command
from pfspark.model.schemas import IMAP_MAPPING
from pfspark.model.units import counted
from pfspark.spark.checkpoint import Materializer
from pfspark.spark.evaluator import Evaluator
from pfspark.spark.relation import Relation
from pfspark.storage import table_creation, table_repair
from pfspark.storage.table_repair import Discardable
from pfspark.storage.tables import Tables

DISCARD_MAPPING, DELETE_MAPPING_ROWS = "discard mapping", "delete mapping rows"
CONSEQUENCE = "The next `pfspark sync` matches that mail by content again, and deletes nothing."
_ACTIONS = {
    Discardable.WHOLE_TABLE: "Discard the table.",
    Discardable.LATEST_WRITES: "Discard the writes after its last intact version, if any.",
}


def plan(tables: Tables, materializer: Materializer) -> list[Remedy]:
    """Return the repair of the table's files, or else of its rows. This needs no other table."""
    if not table_creation.has_optional(tables, IMAP_MAPPING):
        return []
    command = repair_command(tables.where)
    if file := table_repair.damaged_file(tables, IMAP_MAPPING):
        problem = f"{IMAP_MAPPING}/{file} is missing or corrupt."
        if (part := table_repair.discardable(tables, file)) is Discardable.NOTHING:
            command = shlex.join(("hadoop", "fs", "-rm", "-r", f"{tables.where}/{IMAP_MAPPING}"))
            return [Remedy(RESTORE_FILES, IMAP_MAPPING, f"{problem} Delete the table's directory. {CONSEQUENCE}", command)]
        action = _ACTIONS[part]
        return [Remedy(DISCARD_MAPPING, IMAP_MAPPING, f"{problem} {action} {CONSEQUENCE}", command)]
    if count := Evaluator(tables.session, materializer).run(_inconsistent(tables)).count:
        says = f"Delete {counted(count, 'row')} of `{IMAP_MAPPING}`: those of inconsistent keys. {CONSEQUENCE}"
        return [Remedy(DELETE_MAPPING_ROWS, IMAP_MAPPING, says, command)]
    return []


def apply(tables: Tables, materializer: Materializer, remedies: Collection[Remedy]) -> None:
    """Apply those of the remedies that concern the table, as far as they are still needed."""
    actions = {each.what for each in remedies}
    if (
        DISCARD_MAPPING in actions
        and table_creation.has_optional(tables, IMAP_MAPPING)
        and table_repair.damaged_file(tables, IMAP_MAPPING)
    ):
        table_repair.discard(tables, IMAP_MAPPING)
    if DELETE_MAPPING_ROWS in actions:
        mapping_rows.delete(tables, Evaluator(tables.session, materializer), _inconsistent(tables))


def _inconsistent(tables: Tables) -> DataFrame:
    return mapping_rows.inconsistent(Relation.lazy(tables.read_raw(IMAP_MAPPING)).node)
