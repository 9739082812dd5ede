"""Check the sync's own write against what it intended, and confirm its records."""

from __future__ import annotations

import logging
from dataclasses import dataclass

from pyspark.sql import DataFrame
from pyspark.sql import functions as F

from pfspark.rules import row_checks, row_decisions, row_instances
from pfspark.rules.row_decisions import ROWS, Wait
from pfspark.rules.row_instances import HASHES
from pfspark.rules.row_versions import VERSIONS
from pfspark.spark.data.conversion import struct
from pfspark.spark.data.relation import Relation
from pfspark.spark.graph.dag import rule
from pfspark.spark.runtime.quiet_logging import suppress_error_logs
from pfspark.storage.failures import SPARK_ERRORS, is_process_failure, short_cause
from pfspark.sync.table.history import Commit, LoggedCommit
from pfspark.sync.table.key_filter import KeyFilter
from pfspark.sync.table.keyless import NewKeys
from pfspark.sync.table.records import Records, State, Tally, next_step, read_records
from pfspark.sync.table.sizing import lazy
from pfspark.sync.table.user_table import UserTable
from pfspark.sync.table.write_check import is_as_intended

logger = logging.getLogger(__name__)


@dataclass(frozen=True)
class Confirmation:
    """The `state` that counts after a write, and the new records of the rows that the write has `altered`, if any."""

    state: State
    altered: Relation | None


def confirm(table: UserTable, records: Records, intended: State, write: LoggedCommit, keys: KeyFilter) -> Confirmation:
    """Return the confirmation of an intended state, given its commit in the table's history. Nothing is written.

    The filter `keys` must accept the written keys.
    """
    commit = _described_commit(table, intended, write)
    # The properties were read before the write, unless it has created or replaced the table.
    others = (each for each in table.history.after((intended.commit or write.commit).version) if each != write)
    changes = {
        "detail": table.detail if all(each.keeps_metadata for each in others) else None,
        "step": next_step(intended.step),
        "confirms": intended.step,
        "is_intended": False,
        "intention": None,
        "table_id": intended.table_id or table.detail.id,
        "commit": commit,
    }
    if (altered := _altered_records(table, records, intended, write, keys)) is None:
        return Confirmation(intended.model_copy(update=changes), None)
    # Without its digest of the options, the next pass looks at the waiting keys, and so reports these.
    return Confirmation(
        intended.model_copy(update=changes | {"tally": _tally(records, intended, altered), "options": ""}), altered
    )


def _described_commit(table: UserTable, intended: State, write: LoggedCommit) -> Commit:
    """Return the last commit before any of a user that the records lack, so that the next pass need not read the sync's own."""
    commit = intended.commit or write.commit
    for each in reversed(table.history.after(commit.version)):
        if each.changes_rows and each.marker != intended.marker:
            break
        commit = each.commit
    return commit


def _altered_records(
    table: UserTable, records: Records, intended: State, write: LoggedCommit, keys: KeyFilter
) -> Relation | None:
    """Return the `row_checks.altered_records`, or None if there are none or the table no longer has these versions."""
    try:
        with suppress_error_logs():
            if intended.intention and is_as_intended(records.evaluator, table, write, intended.intention, intended.key, keys):
                return None
            logger.info("Comparing all rows of %s, because version %d is not as intended", table.name.shown, write.commit.version)
            altered = _compare_versions(table, records, intended, write)
    except SPARK_ERRORS as error:
        if is_process_failure(error) or write.commit.version == table.commit.version:
            raise
        logger.warning("Cannot check the last write of the sync to %s: %s", table.name.shown, short_cause(error))
        return None
    return None if altered.is_empty else altered


def _compare_versions(table: UserTable, records: Records, intended: State, write: LoggedCommit) -> Relation:
    def rows_at(version: int | None) -> DataFrame:
        names = ROWS if intended.key else HASHES
        if version is None:
            return Relation.empty(struct(names)).node
        rows = table.hashed_rows(intended.key, version) if intended.key else table.hashes(version)
        return lazy(rows, names, max(table.estimated_rows, intended.tally.rows)).node

    stored = read_records(records.tables, records.evaluator, records.pair).of_state(intended)
    current = row_decisions.current_records(stored.node)
    base = rows_at(intended.commit.version if intended.commit else None)
    before, after = rows_at(write.commit.version - 1 if intended.commit else None), rows_at(write.commit.version)
    if not intended.key:
        after = row_instances.with_keys(
            row_instances.without_concurrent_edits(after, before=before, base=base),
            records=current,
            versions=Relation.empty(struct(VERSIONS)).node,
            prefix=NewKeys(intended.writer, intended.step).node,
            pairs=False,
        )
        base = before = row_instances.recorded_rows(current)
    updated = stored.where(lambda column: column("step") == intended.step).node
    return records.evaluator.run(row_checks.altered_records(current, updated=updated, base=base, before=before, after=after))


def _tally(records: Records, intended: State, altered: Relation) -> Tally:
    """Return the counts of the records once the `altered` ones are added."""
    [counts], tally = records.evaluator.collect(_count_differences(altered.node)).to_pylist(), intended.tally
    changes = {
        "keys": tally.keys + counts["keys"],
        "rows": tally.rows + counts["rows"],
        "stored": tally.stored + altered.estimated_rows,
        "recent": tally.recent + altered.estimated_rows,
        "waiting": tally.waiting | {Wait.PUSH: tally.waiting.get(Wait.PUSH, 0) + counts["waiting"]},
    }
    return tally.model_copy(update=changes)


@rule("keys bigint, rows bigint, waiting bigint")
def _count_differences(altered: DataFrame) -> DataFrame:
    return altered.agg(
        F.count_if(F.isnull("recorded_row")).alias("keys"),
        (F.count("hash") - F.count_if("recorded_row")).alias("rows"),
        F.count_if(F.isnull("waited_for")).alias("waiting"),
    )
