"""Check the sync's own write against what it intended, and confirm its records.

A row is *altered* if the table has stored other values than the sync wrote. It gets a corrected record, so that it is not sent as
a user's edit.
"""

from __future__ import annotations

import logging
from dataclasses import dataclass, replace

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
from pfspark.storage.failures import SPARK_ERRORS, is_inaccessible, is_process_failure, short_cause
from pfspark.sync.table.applying.write_check import is_as_intended
from pfspark.sync.table.delta.fallbacks import try_read
from pfspark.sync.table.delta.history import Commit, LoggedCommit
from pfspark.sync.table.delta.keyless import NewKeys
from pfspark.sync.table.delta.user_table import UserTable
from pfspark.sync.table.remedies import Commands
from pfspark.sync.table.rows.key_filter import KeyFilter
from pfspark.sync.table.rows.sizing import lazy
from pfspark.sync.table.state.pass_state import State, Tally
from pfspark.sync.table.state.records import Records, read_records

logger = logging.getLogger(__name__)


@dataclass(frozen=True)
class Confirmation:
    """The `state` that counts after a write, and the new records of the rows that the write has `altered`, if any."""

    state: State
    altered: Relation | None


def confirm(
    table: UserTable, records: Records, intended: State, write: LoggedCommit, keys: KeyFilter, commands: Commands
) -> Confirmation:
    """Check the commit `write` that the sync has made to the table, and return the state to store for it. Nothing is written.

    The result is the `intended` state, marked as confirmed and moved past that commit, with corrected records for any altered
    rows. `keys` narrows the rows that are read for the check, and must accept all written keys.
    """
    # The properties were read before the write, unless it has created or replaced the table.
    others = [each for each in table.history.after((intended.commit or write.commit).version) if each != write]
    detail = table.detail if all(each.keeps_metadata for each in others) else None
    # Under WriteSerializable, the default on Databricks, an overwrite keeps the rows that are appended while it runs.
    has_hidden_edits = intended.commit is None and bool(_concurrent_edits(table, intended, write))
    state = intended.confirmed(write.commit, detail=detail, has_hidden_edits=has_hidden_edits)
    state = state.at_commit(table, _described_commit(table, intended, write))
    if any(each.may_change_layout for each in others):  # the next pass will not find it among the new commits
        state = state.with_unsent_layout()
    if (altered := _altered_records(table, records, intended, write, keys, commands)) is None:
        return Confirmation(state, None)
    return Confirmation(state.with_altered_rows(_tally(records, intended, altered)), altered)


def _described_commit(table: UserTable, intended: State, write: LoggedCommit) -> Commit:
    """Return the latest commit of the table that the new records describe, after which the next pass looks for edits.

    Starting from the version that the pass has read, this skips the sync's own write and commits that change no rows, so that the
    next pass need not read them. It stops before the first commit in which a user has changed rows.
    """
    # `intended.commit` is None if the write has created or replaced the table. The `marker` tags the sync's own commit.
    commit = intended.commit or write.commit
    for each in reversed(table.history.after(commit.version)):
        if each.changes_rows and each.marker != intended.marker:
            break
        commit = each.commit
    return commit


def _concurrent_edits(table: UserTable, intended: State, write: LoggedCommit) -> list[LoggedCommit]:
    """Return the commits in which users have changed rows between the pass's read and its write."""
    # A pass that creates or replaces the table records no commit, but its intention has the version that the write follows.
    read = (
        intended.commit.version if intended.commit else intended.intention.after if intended.intention else write.commit.version
    )
    return [each for each in table.history.after(read) if each.changes_rows and each.commit.version < write.commit.version]


def _altered_records(
    table: UserTable, records: Records, intended: State, write: LoggedCommit, keys: KeyFilter, commands: Commands
) -> Relation | None:
    """Return corrected records for the rows that the write has stored with other values than intended.

    Return None if there are no such rows, or if the written version is gone for good, which is logged. A check of the commit
    against the intended checksums usually settles this. Otherwise all rows of the table are compared.

    The version before the write may be unreadable even if the written one is not. It is as old as the table's previous commit,
    and so can be beyond the retention. The written rows are then compared with the records alone.
    """
    intention, subject = (
        intended.intention,
        f"Cannot compare version {write.commit.version} of {table.name.shown} with the one before",
    )
    if intention and try_read(lambda: is_as_intended(records.evaluator, table, write, intention, intended.key, keys), subject):
        return None
    logger.info("Comparing all rows of %s to check version %d", table.name.shown, write.commit.version)
    altered = try_read(lambda: _compare_versions(table, records, intended, write, reads_earlier=True), subject)
    try:
        with suppress_error_logs():
            altered = altered or _compare_versions(table, records, intended, write, reads_earlier=False)
    except SPARK_ERRORS as error:
        if is_process_failure(error) or is_inaccessible(error) or write.commit.version == table.commit.version:
            raise
        logger.warning(
            "Cannot check the last write to table %s: %s. The write stands. To compare its rows, %s.", table.name.shown,
            short_cause(error), commands.repeat("--verify"),
        )  # fmt: skip
        return None
    return None if altered.is_empty else altered


def _compare_versions(
    table: UserTable, records: Records, intended: State, write: LoggedCommit, *, reads_earlier: bool
) -> Relation:
    """Compare all rows of the written version with the intended records, and return corrected records for the altered ones.

    Users may have changed rows between the pass's read and its write. With `reads_earlier`, the version that was read and the one
    before the write are read too, to tell these edits from altered rows. If there are such edits and that is not possible, the
    result is empty. The rows of a table without a key are first matched with the records, which gives them keys.
    """

    def rows_at(version: int | None) -> DataFrame:
        """Return the hash, and the key if there is one, of each row in a version of the table. None gives no rows."""
        names = ROWS if intended.key else HASHES
        if version is None:
            return Relation.empty(struct(names)).node
        rows = table.hashed_rows(intended.key, version) if intended.key else table.hashes(version)
        return lazy(rows, names, max(table.estimated_rows, intended.tally.rows)).node

    read = intended.commit.version if intended.commit else None
    if _concurrent_edits(table, intended, write) and (read is None or not reads_earlier):
        return Relation.empty(struct(ROWS))  # nothing tells these edits from altered rows, and an edit must not be lost
    stored = read_records(records.tables, records.evaluator, records.pair).of_state(intended)
    current, is_compared = row_decisions.current_records(stored.node), reads_earlier and read is not None
    as_read, before = (rows_at(version if is_compared else None) for version in (read, write.commit.version - 1))
    after = rows_at(write.commit.version)
    if not intended.key:
        after = row_instances.with_keys(
            row_instances.without_concurrent_edits(after, before=before, as_read=as_read),
            records=current,
            versions=Relation.empty(struct(VERSIONS)).node,
            prefix=NewKeys(intended.writer, intended.step).node,
            pairs=False,
        )
    if not intended.key or (read is not None and not reads_earlier):
        as_read = before = row_checks.written_rows(current) if intended.key else row_instances.recorded_rows(current)
    # The records that this pass has stored.
    updated = stored.where(lambda column: column("step") == intended.step).node
    return records.evaluator.run(
        row_checks.altered_records(current, updated=updated, as_read=as_read, before=before, after=after)
    )


def _tally(records: Records, intended: State, altered: Relation) -> Tally:
    """Return the running counts of the `intended` state, updated for the corrected records of the `altered` rows."""
    [counts], tally = records.evaluator.collect(_count_differences(altered.node)).to_pylist(), intended.tally
    # `stored` counts all records, and `recent` those that are not merged yet.
    return replace(
        tally,
        keys=tally.keys + counts["keys"],
        rows=tally.rows + counts["rows"],
        stored=tally.stored + altered.estimated_rows,
        recent=tally.recent + altered.estimated_rows,
        waiting=tally.waiting | {Wait.WRITE: tally.waiting.get(Wait.WRITE, 0) + counts["waiting"]},
    )


@rule("keys bigint, rows bigint, waiting bigint")
def _count_differences(altered: DataFrame) -> DataFrame:
    """Count what the `altered` records add to the totals: new keys, rows, and keys that now wait to be written.

    `recorded_row` says whether the key's former record had a row, and is null if there was no record. `waited_for` is null unless
    the key was waiting already. `hash` is null if the table has no row for the key.
    """
    return altered.agg(
        F.count_if(F.isnull("recorded_row")).alias("keys"),
        (F.count("hash") - F.count_if("recorded_row")).alias("rows"),
        F.count_if(F.isnull("waited_for")).alias("waiting"),
    )
