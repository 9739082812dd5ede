"""Find the rows that have changed although no user has edited them, and correct their records.

A row is *altered* if the table has stored other values than the sync wrote, or if its file was damaged later. Its record gets the
hash of the row that the table really has, so that this row is not sent as a user's edit.
"""

from __future__ import annotations

from dataclasses import replace

from pyspark.sql import DataFrame
from pyspark.sql import functions as F

from pfspark.rules import row_checks, row_decisions, row_instances, row_totals
from pfspark.rules.row_decisions import ROWS, Situation, Wait
from pfspark.rules.row_instances import HASHES, Candidates
from pfspark.rules.row_versions import VERSIONS
from pfspark.spark.data.conversion import struct
from pfspark.spark.data.relation import Relation
from pfspark.spark.graph.dag import rule
from pfspark.sync.table.comparing.decisions import Decisions
from pfspark.sync.table.delta.fallbacks import try_read
from pfspark.sync.table.delta.history import LoggedCommit
from pfspark.sync.table.delta.keyless import NewKeys
from pfspark.sync.table.delta.view import TableView
from pfspark.sync.table.planning.plan import Plan
from pfspark.sync.table.rows.checksums import Checksum
from pfspark.sync.table.rows.sizing import lazy
from pfspark.sync.table.state.parts import Tally
from pfspark.sync.table.state.pass_state import State
from pfspark.sync.table.state.records import Records, read_records


def find_damaged_rows(plan: Plan, decisions: Decisions) -> Relation | None:
    """Find the rows that have changed without a commit, as in a damaged file. Return corrected records for them, or None.

    Such rows differ from their records already in the version that the last pass saw. That version is read only if a comparison
    of all rows has found more edits than the commits since then have made. The search is skipped if the user has asked for that
    comparison (`attempt.is_full`), and so wants every difference sent.
    """
    observed, state, table = plan.observed, plan.observed.state, plan.observed.table
    if not (table and state and state.table.commit and decisions.mode.is_full):
        return None
    if observed.attempt.is_full or observed.options.dry_run:
        return None
    if not _describes_its_commit(plan) or observed.new_rows is None or decisions.totals.new_rows <= observed.new_rows:
        return None
    version = state.table.commit.version
    altered = try_read(
        lambda: compare_versions(table, observed.records, state, version, reads_earlier=False),
        f"Taking all differences for edits, because version {version} of {table.name.shown} cannot be read",
    )
    return None if altered is None or altered.is_empty else altered


def _describes_its_commit(plan: Plan) -> bool:
    """Return whether the stored records match the table version in their state, because no later pass has sent or written."""
    observed = plan.observed
    has_later_pass = any(each.marker for each in observed.new_commits) or plan.writer.has_sent_beyond(observed.cursors)
    is_stored = observed.state in observed.records.states and observed.progress.abandoned is None
    return plan.situation is Situation.ROUTINE and is_stored and not has_later_pass


def concurrent_edits(table: TableView, intended: State, written: int) -> list[LoggedCommit]:
    """Return the commits in which users have changed rows between the pass's read and the version that it has `written`."""
    if intended.table.commit:
        read = intended.table.commit.version
    else:  # a pass that creates or replaces the table records no commit, but the version that its write follows
        assert intended.intention is not None
        read = intended.intention.after
    return [each for each in table.history.after(read) if each.changes_rows and each.commit.version < written]


def compare_versions(table: TableView, records: Records, intended: State, written: int, *, reads_earlier: bool) -> Relation:
    """Compare all rows of the `written` version with the intended records, and return corrected records for the altered ones.

    Users may have changed rows between the pass's read and its write. With `reads_earlier`, the version that was read and the one
    before the write are read too, to tell these edits from altered rows. If there are such edits and that is not possible, the
    result is empty. The rows of a table without a key are first matched with the records, which gives them keys.
    """

    def rows_at(version: int | None) -> DataFrame:
        """Return the hash, and the key if there is one, of each row in a version of the table. None gives no rows."""
        names = ROWS if intended.table.key else HASHES
        if version is None:
            return Relation.empty(struct(names)).node
        rows = table.hashed_rows(intended.table.key, version) if intended.table.key else table.hashes(version)
        return lazy(rows, names, max(table.estimated_rows, intended.tally.rows)).node

    read = intended.table.commit.version if intended.table.commit else None
    if concurrent_edits(table, intended, written) and (read is None or not reads_earlier):
        return Relation.empty(struct(ROWS))  # nothing tells these edits from altered rows, and an edit must not be lost
    stored = read_records(records.tables, records.evaluator, records.pair).of_state(intended, rows=rows_at(written))
    current, is_compared = row_decisions.current_records(stored.node), reads_earlier and read is not None
    as_read, before = (rows_at(version if is_compared else None) for version in (read, written - 1))
    after = rows_at(written)
    if not intended.table.key:
        after = row_instances.with_keys(
            row_instances.without_concurrent_edits(after, before=before, as_read=as_read),
            records=current,
            versions=Relation.empty(struct(VERSIONS)).node,
            prefix=NewKeys(intended.folder.writer, intended.step).node,
            among=Candidates.PRESENT,
        )
    if not intended.table.key or (read is not None and not reads_earlier):
        # The earlier versions were not read, or their rows have no keys. The records stand in for both, as if nobody had edited.
        as_read = before = row_checks.written_rows(current) if intended.table.key else row_instances.recorded_rows(current)
    # The records that this pass has stored.
    updated = stored.where(lambda column: column("step") == intended.step).node
    return records.evaluator.run_few(
        row_checks.altered_records(current, updated=updated, as_read=as_read, before=before, after=after)
    )


def tally_with(records: Records, intended: State, altered: Relation) -> Tally:
    """Return the running counts of the `intended` state, updated for the corrected records of the `altered` rows."""
    [counts], tally = records.evaluator.collect(_count_differences(altered.node)).to_pylist(), intended.tally
    growth = Checksum(rows=counts["counted_rows"], hashes=int(counts["counted_hashes"]))
    # `stored` counts all records, and `recent` those that are not merged yet.
    return replace(
        tally,
        keys=tally.keys + counts["keys"],
        rows=tally.rows + counts["rows"],
        stored=tally.stored + altered.estimated_rows,
        recent=tally.recent + altered.estimated_rows,
        checksum=tally.checksum and tally.checksum + growth,
        waiting=tally.waiting | {Wait.WRITE: tally.waiting.get(Wait.WRITE, 0) + counts["waiting"]},
    )


@rule("keys bigint, rows bigint, waiting bigint, counted_rows bigint, counted_hashes string")
def _count_differences(altered: DataFrame) -> DataFrame:
    """Count what the `altered` records add to the totals: new keys, rows, keys that now wait to be written, and the checksum.

    `recorded_row` says whether the key's former record had a row, and is null if there was no record. `waited_for` is null unless
    the key was waiting already. `hash` is null if the table has no row for the key.
    """
    return altered.agg(
        F.count_if(F.isnull("recorded_row")).alias("keys"),
        (F.count("hash") - F.count_if("recorded_row")).alias("rows"),
        F.count_if(F.isnull("waited_for")).alias("waiting"),
        *row_totals.growth_of_checksum(),
    )
