"""Check the sync's own write against what it intended, and confirm its records. `altered_rows` finds the rows that differ."""

from __future__ import annotations

import logging
from dataclasses import dataclass

from pfspark.spark.data.relation import Relation
from pfspark.spark.runtime.quiet_logging import suppress_error_logs
from pfspark.storage.failures import SPARK_ERRORS, is_inaccessible, is_process_failure, short_cause
from pfspark.sync.table.applying.altered_rows import compare_versions, concurrent_edits, tally_with
from pfspark.sync.table.applying.write_check import is_as_intended
from pfspark.sync.table.delta.fallbacks import try_read
from pfspark.sync.table.delta.history import Commit, LoggedCommit
from pfspark.sync.table.delta.view import TableView
from pfspark.sync.table.remedies import Commands
from pfspark.sync.table.rows.key_filter import KeyFilter
from pfspark.sync.table.state.parts import TablePosition
from pfspark.sync.table.state.pass_state import State
from pfspark.sync.table.state.records import Records

logger = logging.getLogger(__name__)


@dataclass(frozen=True)
class Confirmation:
    """The `state` that counts after a write, and the new records of the rows that the write has `altered`, if any."""

    state: State
    altered: Relation | None


def confirm(
    table: TableView, records: Records, intended: State, write: LoggedCommit, keys: KeyFilter, commands: Commands
) -> Confirmation:
    """Check the commit `write` that the sync has made to the table, and return the state to store for it. Nothing is written.

    The result is the `intended` state, marked as confirmed and moved past that commit, with corrected records for any altered
    rows. `keys` narrows the rows that are read for the check, and must accept all written keys.
    """
    # The properties were read before the write, unless it has created or replaced the table.
    others = [each for each in table.history.after((intended.table.commit or write.commit).version) if each != write]
    detail = table.detail if all(each.keeps_metadata for each in others) else None
    # Under WriteSerializable, the default on Databricks, an overwrite keeps the rows that are appended while it runs.
    has_hidden_edits = intended.table.commit is None and bool(concurrent_edits(table, intended, write.commit.version))
    state = intended.confirmed(write.commit, detail=detail, has_hidden_edits=has_hidden_edits)
    state = state.at_commit(table, _described_commit(table, intended.table, write))
    if any(each.may_change_layout for each in others):  # the next pass will not find it among the new commits
        state = state.with_unsent_layout()
    if (altered := _altered_records(table, records, intended, write, keys, commands)) is None:
        return Confirmation(state, None)
    return Confirmation(state.with_altered_rows(tally_with(records, intended, altered)), altered)


def _described_commit(table: TableView, intended: TablePosition, write: LoggedCommit) -> Commit:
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


def _altered_records(
    table: TableView, records: Records, intended: State, write: LoggedCommit, keys: KeyFilter, commands: Commands
) -> Relation | None:
    """Return corrected records for the rows that the write has stored with other values than intended.

    Return None if there are no such rows, or if the written version is gone for good, which is logged. A check of the commit
    against the intended checksums usually settles this. Otherwise all rows of the table are compared.

    The version before the write may be unreadable even if the written one is not. It is as old as the table's previous commit,
    and so can be beyond the retention. The written rows are then compared with the records alone.
    """
    intention = intended.intention
    assert intention is not None
    subject = f"Cannot compare version {write.commit.version} of {table.name.shown} with the one before"
    is_right = try_read(lambda: is_as_intended(records.evaluator, table, write, intention, intended.table.key, keys), subject)
    if is_right:
        return None
    logger.info("Comparing all rows of %s to check version %d", table.name.shown, write.commit.version)
    altered = None
    # If the earlier version has just failed, only concurrent edits are worth another attempt. Nothing else tells these apart.
    if is_right is not None or concurrent_edits(table, intended, write.commit.version):
        altered = try_read(lambda: compare_versions(table, records, intended, write.commit.version, reads_earlier=True), subject)
    try:
        with suppress_error_logs():
            altered = altered or compare_versions(table, records, intended, write.commit.version, reads_earlier=False)
    except SPARK_ERRORS as error:
        # Only a version that is gone for good is given up. These failures may pass, and the latest version cannot have expired.
        if is_process_failure(error) or is_inaccessible(error) or write.commit.version == table.commit.version:
            raise
        logger.warning(
            "Cannot check the last write to table %s: %s. The write stands. To compare its rows, %s.", table.name.shown,
            short_cause(error), commands.repeat("--verify"),
        )  # fmt: skip
        return None
    return None if altered.is_empty else altered
