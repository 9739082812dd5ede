"""Find out what has happened to a table since its records were written, from its log alone.

The state has the Delta ID, the version and the schema that the table had at the last pass.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import replace
from typing import NamedTuple

from pyspark.sql.types import StructType

from pfspark.rules.row_decisions import Wait
from pfspark.sync.table.delta.details import CREATED_BY
from pfspark.sync.table.delta.history import LoggedCommit, Match
from pfspark.sync.table.delta.view import TableView
from pfspark.sync.table.life import Change
from pfspark.sync.table.rows import columns
from pfspark.sync.table.state.parts import TablePosition, UnsentRebuild
from pfspark.sync.table.state.pass_state import State


class Finding(NamedTuple):
    """A `change`, a clause that describes it for a refusal, and any unsent `rebuild` that has kept the table's log."""

    change: Change
    cause: str = ""
    rebuild: UnsentRebuild | None = None


RECREATED = Finding(Change.RECREATED, "was dropped and created again")
_OCCUPIED = Finding(Change.OCCUPIED, "has got other rows after the sync had created it again, and before the sync could fill it")


def creator_after(state: State | None) -> str:
    """Return the value of the table property that marks a table as created by the sync.

    If an earlier table was synchronized under this name, the value includes the step number of its last `state`. After an
    interruption, the next pass can thereby tell the sync's new table from one that a user has created.
    """
    return f"pfspark after {state.pass_step}" if state else "pfspark"


def find_change(table: TableView | None, state: State, commits: Sequence[LoggedCommit]) -> Finding:
    """Return what has happened to the table as a whole since `state` was stored, such as a drop, a rebuild or a lost column.

    Ordinary edits and added columns count as no change. `commits` are those that followed the state, newest first.
    """
    if table is None:
        return Finding(Change.DROPPED)
    if finding := _other_log(table, state, commits):
        return finding
    if _has_lost_write(table, state.table):
        return Finding(Change.TORN, "has lost the last commit of the sync, as after a power failure")
    rebuild = _unsent_rebuild(table, state, commits)
    if problem := _lost_column(table, state.table, commits):
        return Finding(Change.INCOMPATIBLE, problem, rebuild)
    if rebuild is None:
        return Finding(Change.NONE)
    return Finding(Change.REBUILT, "was rebuilt", rebuild) if rebuild.redefines else Finding(Change.OVERWRITTEN, rebuild=rebuild)


def _unsent_rebuild(table: TableView, state: State, commits: Sequence[LoggedCommit]) -> UnsentRebuild | None:
    """Return the table's latest rebuild or overwrite that no pass has sent, or None if there is none.

    That is the last of the `commits` (newest first) to discard all rows, or else the rebuild that `state` has left unsent.
    Several unsent ones count as one, which `redefines` the table if any of them does.
    """
    earlier = state.table.unsent_rebuild
    if not (overwrites := overwriting_commits(table, state.table, commits)):
        return earlier
    recorded = state.table.detail
    has_other_partitions = recorded is not None and recorded.partition_columns != table.detail.partition_columns
    has_other_columns = state.table.listed == table.name.listed and table.schema != state.table.table_schema
    has_other_shape = has_other_partitions or has_other_columns
    redefines = has_other_shape or any(each.replaces_table for each in overwrites) or bool(earlier and earlier.redefines)
    last, first = overwrites[0].commit, overwrites[-1].commit
    if earlier and earlier.first_version is not None:
        return replace(earlier, micros=last.micros, version=last.version, redefines=redefines)
    has_edits = any(each.changes_rows and not each.marker and each.commit.version < first.version for each in commits)
    # An `earlier` rebuild here was stored by a release whose waiting keys may be the overwrite's own, so they prove no edits.
    follows_edits = earlier is None and (has_edits or bool(state.tally.waiting.get(Wait.SEND)))
    return UnsentRebuild(
        micros=last.micros, version=last.version, redefines=redefines, first_version=first.version, follows_edits=follows_edits
    )


def overwriting_commits(table: TableView, last: TablePosition, commits: Iterable[LoggedCommit]) -> list[LoggedCommit]:
    """Return the commits in which a user has discarded all rows, as with TRUNCATE. The sync's last write does not count."""
    return [each for each in commits if table.is_overwritten_by(each) and not (each.marker and each.marker == last.marker)]


def _other_log(table: TableView, state: State, commits: Sequence[LoggedCommit]) -> Finding | None:
    """Return how the table's Delta log was replaced since the last pass, or None if it continues the log that the pass saw.

    Another Delta ID normally means a new table. The same ID with an earlier or a different history means that the table's files
    were replaced with an older copy.
    """
    recorded = state.table.commit
    assert recorded is not None
    if table.detail.id != state.table.table_id:
        if table.detail.properties.get(CREATED_BY) == creator_after(state):
            return Finding(Change.UNFILLED) if table.is_unwritten else _OCCUPIED
        # In open-source Delta, CREATE OR REPLACE continues the log under a new ID, and a RESTORE can bring the old one back.
        explains_id = any(each.replaces_table or each.operation == "RESTORE" for each in commits)
        return None if explains_id and _match(table, state.table) is Match.SAME else RECREATED
    if table.commit.version < recorded.version:
        symptom = f"is at version {table.commit.version}, but was at version {recorded.version}"
    elif _match(table, state.table) is Match.OTHER and not _has_lost_write(table, state.table):
        symptom = f"has another commit of version {recorded.version} than the last pass found"
    elif any(each.commit.version == state.table.written and each.operation and not each.marker for each in commits):
        return Finding(
            Change.REWOUND, f"has lost version {state.table.written}, which the sync wrote, to another writer's commit"
        )
    else:
        return None
    return Finding(Change.REWOUND, f"{symptom}, so its files were replaced")


def _match(table: TableView, last: TablePosition) -> Match:
    """Return whether the table's log has the commit that the last pass has recorded (SAME), or another one of that version.

    The first of three checks that applies decides:

    1. The *stamp*, which is a hash of the commit's log file. It is the best evidence, but this process must be able to read that
       file without Spark, both then and now.
    2. If the table has moved, the *digest* alone, which is a hash of the commit's operation and metrics in the history. Different
       commits can have the same one, so it does not suffice otherwise.
    3. The digest and the time of the commit together. The result is UNKNOWN if the history cannot tell.
    """
    recorded = last.commit
    assert recorded is not None
    if (has_same_file := table.has_same_file(recorded, last.stamp)) is not None:
        return Match.SAME if has_same_file else Match.OTHER
    # A commit's time is usually that of its file, which a move changes. The third check would take it for another commit.
    has_moved = table.detail.id == last.table_id and last.detail and last.detail.location != table.detail.location
    if has_moved and (found := table.history.at(recorded.version)) and found.digest == recorded.digest:
        return Match.SAME
    return table.history.match(recorded)


def _has_lost_write(table: TableView, last: TablePosition) -> bool:
    """Return whether the commit file of the sync's last write is empty, as it can be after a power failure.

    Delta reads such a file as a commit without an operation or changes, so the table lacks rows that the records say it has.
    """
    return any(each.commit.version == last.written and not each.operation for each in table.history.commits)


def _lost_column(table: TableView, last: TablePosition, commits: Sequence[LoggedCommit]) -> str | None:
    """Return a clause about a column that was dropped, renamed or given an unsuitable type since the last pass, or None.

    A column that is missing only because of a RESTORE or a new list does not count. One that was dropped and added again does.
    """
    former = table.name.selected(last.table_schema)
    try:
        # The former columns that the table no longer has (flagged `is_added`), or has with a narrower type.
        lost = columns.lacking(table.schema, former)
    except columns.IncompatibleError as error:
        return f"{error}, now and before"
    if lost and not _is_rolled_back(table, last, commits):
        return f"column {'.'.join(lost[0].path)} was {'dropped or renamed' if lost[0].is_added else 'narrowed'}"
    return _dropped_and_added(former, commits)


def _is_rolled_back(table: TableView, last: TablePosition, commits: Iterable[LoggedCommit]) -> bool:
    """Return whether the table lacks columns only because of a RESTORE to a version before they were added or widened.

    That undoes their values like any other edit, and the next pass that writes the table brings the columns back.
    """
    assert last.commit is not None
    # Find the latest commit that has discarded all rows, or may have changed rows without the change feed showing it.
    rewrite = next((each for each in commits if each.bypasses_feed or table.is_overwritten_by(each)), None)
    # If the table also has a column or a type that it lacked at the last pass, the RESTORE is not the only change.
    if rewrite is None or rewrite.operation != "RESTORE" or columns.lacking(last.table_schema, table.schema):
        return False
    version = rewrite.parameters.get("version", "")  # a RESTORE to a time logs none
    return version.isdigit() and int(version) < last.commit.version


def _dropped_and_added(schema: StructType, commits: Iterable[LoggedCommit]) -> str | None:
    """Return a clause about a column of the former `schema` that one of the `commits` has dropped or renamed, or None.

    This finds a column that was added again under the same name, which a comparison of schemas misses. The commits are newest
    first, and those before a RESTORE are ignored.
    """
    for commit in commits:
        if commit.operation == "RESTORE":
            return None
        for name in commit.dropped_columns:
            if columns.field_named(schema, name.strip("`")) or columns.field_named(schema, name.partition(".")[0].strip("`")):
                return f"column {name} was dropped or renamed"
    return None
