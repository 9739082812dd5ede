"""Find out from a table's own history what its records lack, as after a loss or a restore of the lake.

The history shows which rows the table had after its last pass, and which keys users have edited since it last sent all edits.
Neither depends on versions that pruning may have removed from the folder. The rules are in `row_recovery`.
"""

from __future__ import annotations

from collections.abc import Sequence

from pyspark.sql import DataFrame

from pfspark.rules import row_instances, row_recovery
from pfspark.rules.row_decisions import ROWS
from pfspark.rules.row_instances import Candidates
from pfspark.spark.data.conversion import struct
from pfspark.spark.data.relation import Relation
from pfspark.sync.table.comparing.user_changes import changed_keys
from pfspark.sync.table.delta.fallbacks import try_read
from pfspark.sync.table.delta.keyless import read_multiset
from pfspark.sync.table.delta.view import TableView
from pfspark.sync.table.planning.plan import Plan
from pfspark.sync.table.planning.situation import NUMBERS_PER_COMMIT
from pfspark.sync.table.planning.unsent_commits import UnsentCommits, find_unsent_commits
from pfspark.sync.table.rows.sizing import NO_KEYS, lazy
from pfspark.sync.table.state.commit_notes import CommitNote

MAX_COMPARED_SPANS = 8
"""The most `UnsentCommits.spans` whose edits are found without the feed. Each costs two reads of the table."""


def without_withdrawn(plan: Plan, records: Relation, versions: Relation) -> Relation:
    """Return the records without the versions that may be from the withdrawn branch of a fork, so that they are compared anew."""
    observed = plan.observed
    if not (observed.state and (numbers := observed.listing.withdrawn_from(observed.cursors))):
        return records
    # The table's own writers. It can have several, because a reset or a refill gives it a new one.
    own = {observed.state.folder.writer, *(each.writer for each in observed.listing.complete if each.source == observed.source)}
    ranges = ({"origin": each, "above": above, "is_own": each in own} for each, above in numbers.items())
    withdrawn, has_key = Relation.of(ranges, row_recovery.WITHDRAWN).node, bool(plan.columns.key)
    return observed.lookup.evaluator.run(
        row_recovery.without_withdrawn(records.node, withdrawn=withdrawn, versions=versions.node, has_key=has_key)
    )


def rows_after_unrecorded_pass(plan: Plan, versions: Relation, records: Relation) -> Relation | None:
    """Return the key and the hash of each row that the table had after the last pass that is missing from the records.

    These rows show which replicated versions the table has already had. If that version of the table can no longer be read, they
    are derived from the cursors in its commit's note. Return None if there is no such pass, or if neither way works.
    """
    table, evaluator, version = plan.observed.table, plan.observed.lookup.evaluator, _version_after_unrecorded_pass(plan)
    if table is None or version is None:
        return None

    def read() -> Relation:
        if plan.columns.key:
            return evaluator.run(_rows_at(table, plan.columns.key, version))
        multiset = read_multiset(evaluator, table, plan.new_keys, version)
        return evaluator.run(multiset.keyed_hashes(records.node, versions.node, among=Candidates.ALL))

    if (rows := try_read(read, f"Cannot read version {version} of {table.name.shown}")) is not None:
        return rows
    write = plan.unrecorded_write
    # The note's cursors describe the rows only if that pass has written every winner, and the folder has all that it applied.
    note = CommitNote.of(write) if write and write.commit.version == version else None
    if not (note and note.is_all_written and plan.observed.listing.has_all_applied(note.received)):
        return None
    cursors = Relation.of(({"origin": each, "last": cn} for each, cn in note.cursors.items()), "origin string, last bigint")
    return evaluator.run(row_recovery.expected_rows(_with_insertions(plan, versions), cursors=cursors.node))


def _version_after_unrecorded_pass(plan: Plan) -> int | None:
    """Return the table's version after the last pass that is missing from the records, or None if no such version is known.

    Records can lack a pass after a restore of the lake, for example, but the table's history still shows its write. If it has
    none, a change set that has left no edit unsent counts. In a table without a key, any later change set does: equal rows are
    told apart only by how many there are, so they must be counted at a version that has all the rows which the table has sent.
    """
    table, written = plan.observed.table, plan.unrecorded_write.commit.version if plan.unrecorded_write else None
    if table is None or (written is not None and plan.columns.key) or (plan.observed.state and written is None):
        return written
    sent = [each.commit.version for each in plan.writer.change_sets if each.has_all_edits or not plan.columns.key]
    versions = sent + ([] if written is None else [written])
    return max(versions) if versions and table.history.at(max(versions)) else None  # a shorter history could hide a later write


def with_proven_versions(
    plan: Plan, records: Relation, versions: Relation, synchronized: Relation | None, settings: Relation
) -> Relation:
    """Add those of the incoming `versions` to the records that the table has had, so that they are not treated as new.

    These are the ones that it has sent itself, and those that equal the `synchronized` rows, which it had just after the missing
    pass.
    """
    version = None if synchronized is None else _version_after_unrecorded_pass(plan)
    # Convert the Delta version of the `synchronized` rows to the scale on which this table numbers its row versions.
    numbers = [] if version is None else [{"written_cn": version * NUMBERS_PER_COMMIT}]
    proven = row_recovery.proven_versions(
        _with_insertions(plan, versions),
        written=(Relation.empty(struct(ROWS)) if synchronized is None else synchronized).node,
        settings=settings.node,
        written_cn=Relation.of(numbers, "written_cn bigint").node,
    )
    return plan.observed.lookup.evaluator.run(row_recovery.with_proven(records.node, proven=proven))


def _with_insertions(plan: Plan, versions: Relation) -> DataFrame:
    """Return the `versions`. For a table without a key, add the insertion of each deleted row, if pruning may have removed it.

    The table may still have had such a row, and could not be matched with the deletion alone.
    """
    lacks_insertions = not plan.columns.key and any(each.superseded_by is not None for each in plan.incoming)
    return row_instances.with_implied_insertions(versions.node) if lacks_insertions else versions.node


def with_unedited_rows(plan: Plan, records: Relation, versions: Relation, rows: Relation) -> Relation:
    """In a recovery, record as synchronized those `rows` that no unsent commit has edited, so that they are not sent as edits.

    The records are unchanged if the history cannot tell. A table without a key needs no help: its deletions name the row's hash.
    """
    observed = plan.observed
    if not (observed.table and plan.columns.key and plan.situation.is_recovery) or versions.is_empty:
        return records
    unsent = find_unsent_commits(observed, observed.table)
    if unsent is None or (edited := _edited_keys(plan, unsent)) is None:
        return records
    return observed.lookup.evaluator.run(
        row_recovery.with_unedited_rows(records.node, rows=rows.node, edited=edited.node, versions=versions.node)
    )


def _edited_keys(plan: Plan, unsent: UnsentCommits) -> Relation | None:
    """Return the keys that the `unsent` commits have changed, from the feed or by comparing versions, or None if both fail."""
    evaluator, key, (table, commits) = plan.observed.lookup.evaluator, plan.columns.key, unsent
    consequence = f"Taking every differing row of {table.name.shown} for an edit, because its history cannot be read"
    if not commits:
        return NO_KEYS
    if not any(each.bypasses_feed for each in commits):
        listed = try_read(lambda: changed_keys(plan.observed, table, key, commits), consequence)
        if listed is not None:
            return listed.select(NO_KEYS.columns)

    def read() -> Relation:
        edited = NO_KEYS
        for span in unsent.spans:
            before, after = (_rows_at(table, key, each) for each in span)
            edited = edited.union(evaluator.run(row_recovery.changed_keys(after, before=before)))
        return edited

    return try_read(read, consequence) if len(unsent.spans) <= MAX_COMPARED_SPANS else None


def _rows_at(table: TableView, key: Sequence[str], version: int) -> DataFrame:
    """Return a graph node with the key and the hash of each row in a table version. A negative version has no rows."""
    rows = Relation.empty(struct(ROWS)) if version < 0 else lazy(table.hashed_rows(key, version), ROWS, table.estimated_rows)
    return rows.node
