"""Plan and apply the repairs of the optional tables. None loses an item, because they only describe other data."""

from __future__ import annotations

import shlex
from collections.abc import Collection, Iterator

from pyspark.sql import DataFrame

from pfspark.maintenance import mapping_rows
from pfspark.maintenance.repair.damaged_files import RESTORE_FILES
from pfspark.maintenance.repair.remedy import Remedy, repair_command
from pfspark.model.schemas import IMAP_MAPPING, MICRO_BATCHES, PENDING_PURGES, SYNC_REQUESTS, SYNC_VERIFICATIONS, TABLE_RECORDS
from pfspark.model.units import counted
from pfspark.spark.execution.evaluator import Evaluator
from pfspark.spark.scratch.checkpoint import Materializer
from pfspark.storage.backends.spark.recovery import Discardable
from pfspark.storage.delta import table_creation
from pfspark.storage.recovery import table_repair
from pfspark.storage.tables import Tables

DELETE_MAPPING_ROWS = "delete mapping rows"
CONSEQUENCE = "The next `pfspark sync` matches that mail by content again, and deletes nothing."
_DISCARDS = {
    IMAP_MAPPING: ("discard mapping", CONSEQUENCE),
    MICRO_BATCHES: (
        "discard micro-batches",
        "A sink then recognizes a replay by its edits, and may report an empty one as missing.",
    ),
    PENDING_PURGES: ("discard purges", "The next `pfspark maintain` finds the expired bodies again."),
    TABLE_RECORDS: ("discard table records", "The next sync of each table rebuilds its records from the folder."),
    SYNC_REQUESTS: ("discard sync requests", "Repeat any approval, rejection or reset that a sync has not carried out yet."),
    SYNC_VERIFICATIONS: ("discard verifications", "Verify the replicated tables again with `pfspark replicate --verify`."),
}
"""The repair of each table's files, and its consequence."""
_ACTIONS = {
    Discardable.WHOLE_TABLE: "Discard the table.",
    Discardable.LATEST_WRITES: "Discard the writes after its last intact version, if any.",
}


def plan(tables: Tables, materializer: Materializer) -> list[Remedy]:
    """Return the repair of each table's files, or else of its rows. This needs no other table."""
    return [each for name in table_creation.optional_tables(tables) for each in _plan(tables, materializer, name)]


def _plan(tables: Tables, materializer: Materializer, name: str) -> Iterator[Remedy]:
    command, (what, consequence) = repair_command(tables.where), _DISCARDS[name]
    if file := table_repair.damaged_file(tables, name):
        problem = f"{name}/{file} is missing or corrupt."
        if (part := tables.recovery.discardable(file)) is Discardable.NOTHING:
            command = shlex.join(("hadoop", "fs", "-rm", "-r", f"{tables.where}/{name}"))
            yield Remedy(RESTORE_FILES, name, f"{problem} Delete the table's directory. {consequence}", command)
        else:
            yield Remedy(what, name, f"{problem} {_ACTIONS[part]} {consequence}", command)
    elif name == IMAP_MAPPING and (count := Evaluator(tables.session, materializer).run(_inconsistent(tables)).count):
        says = f"Delete {counted(count, 'row')} of `{name}`: those of inconsistent keys. {consequence}"
        yield Remedy(DELETE_MAPPING_ROWS, name, says, command)


def apply(tables: Tables, materializer: Materializer, remedies: Collection[Remedy]) -> None:
    """Apply those of the remedies that concern these tables, as far as they are still needed."""
    actions = {each.what for each in remedies}
    for name, (what, _) in _DISCARDS.items():
        if what in actions and table_creation.has_optional(tables, name) and table_repair.damaged_file(tables, name):
            tables.recovery.discard(name)
    if DELETE_MAPPING_ROWS in actions:
        mapping_rows.delete(tables, Evaluator(tables.session, materializer), _inconsistent(tables))


def _inconsistent(tables: Tables) -> DataFrame:
    return mapping_rows.inconsistent(tables.reader.raw_relation(IMAP_MAPPING).node)
