"""The state that a pass leaves behind, and the transitions from one state to the next.

Only the methods here derive one state from another. `stored_states` has its JSON.

"This state" in a result has the same step. "The next state", or one that "follows", has a new step. To keep the files of records
few, the records of recent steps are *merged* from time to time: the latest of each key is copied to a new step.
"""

from __future__ import annotations

import time
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, replace
from typing import Annotated, Any

from pydantic import Field

from pfspark.rules.row_decisions import Wait
from pfspark.sync.table.change_sets.generations import Generation
from pfspark.sync.table.change_sets.manifests import Manifest, SharedVersion
from pfspark.sync.table.delta.details import Detail
from pfspark.sync.table.delta.history import Commit
from pfspark.sync.table.delta.layouts import Layout
from pfspark.sync.table.delta.view import TableView
from pfspark.sync.table.notices import Notice
from pfspark.sync.table.rows.checksums import Checksum
from pfspark.sync.table.state.bases import Base
from pfspark.sync.table.state.parts import FolderPosition, LayoutProgress, PassSummary, TablePosition, Tally, UnsentRebuild

UNMERGED_RECORDS = 50_000
"""If one step writes at least this many records, later merges leave them alone."""


@dataclass(frozen=True, kw_only=True)
class Intention:
    """A write that a pass is about to make.

    Attributes:
        after: The version of the table that it follows, or -1 if it creates the table.
        added: The checksum of the rows that it inserts, and of the new values of those that it updates, or None if unknown.
        removed: The checksum of the rows that it updates or deletes, or None if it replaces all.
        is_made: Whether the write has succeeded, although the table's history does not show its marker.
    """

    after: int
    added: Checksum | None
    removed: Checksum | None
    is_made: bool = False


@dataclass(frozen=True, kw_only=True)
class State:
    """What a pass has left behind.

    Attributes:
        step: The number under which the pass has appended its records.
        copied_step: The `pass_step` of the state whose records this one has only copied, as a merge or a sweep does.
        first_step: The step from which records count.
        merged_after: The last step that the next merge leaves alone. It copies only the records of later steps.
        intention: The write to the table that the pass was about to make, if any.
        confirms: The step of the intended state that this one confirms. It counts only while that step's rows exist.
        base: The first copy whose batches stand in for the records of its keys, until these get others.
        is_in_doubt: Whether a later pass may have written the table, although its records were discarded.
        has_erased_keys: Whether some records may have erased keys (`rules.erased_keys`).
    """

    table: TablePosition
    folder: FolderPosition
    layout: LayoutProgress = LayoutProgress()
    summary: PassSummary = PassSummary()
    tally: Tally = Tally()
    step: int = 0
    copied_step: int | None = None
    first_step: int = 0
    merged_after: Annotated[int, Field(alias="base_step")] = 0
    intention: Intention | None = None
    confirms: int | None = None
    base: Base | None = None
    is_in_doubt: bool = False
    has_erased_keys: bool = False

    @property
    def pass_step(self) -> int:
        """The step of the last pass, which identifies that pass and gives its time. Copying the records does not change it."""
        return self.copied_step or self.step

    @property
    def is_intended(self) -> bool:
        """Whether the state counts only if the table's history shows its write."""
        return self.intention is not None

    @property
    def is_retired(self) -> bool:
        """Whether the table's replication has ended with a drop, so that this state only remembers it."""
        return bool(self.folder.generation and self.folder.generation.is_dropped)

    @property
    def has_sent_all_edits(self) -> bool:
        """Whether the folder has got every edit that the table had at the `commit`."""
        has_unsent = self.tally.waiting.get(Wait.SEND) or self.table.unsent_rebuild or self.table.removed_edits
        return not (has_unsent or self.table.has_hidden_edits or self.is_in_doubt)

    def continuing(self, last: State | None, records: int) -> State:
        """Return this new state, in which the records of the `last` state still count. Its pass adds this many `records`.

        If `last` is None, only the records from this step on count.
        """
        if last is None:
            state = replace(self, first_step=self.step, merged_after=self.step - 1)
        else:
            state = replace(self, first_step=last.first_step, merged_after=last.merged_after, base=last.base)
            state = state.with_erased_keys() if last.has_erased_keys else state
        return state._left_out_of_merges() if records >= UNMERGED_RECORDS else state

    def with_first_copy(self, writer: str, number: int, version: SharedVersion, schema: dict[str, Any]) -> State:
        """Return this state of a pass that has sent or received a large first copy, which becomes its base."""
        base = Base(step=self.step, writer=writer, number=number, version=version, columns=schema, key=self.table.key)
        return replace(self, base=base)._left_out_of_merges()

    def with_base(self, base: Base) -> State:
        """Return this state with an updated `base`, whose `wide_reads` include those of this pass."""
        return replace(self, base=base)

    def with_erased_keys(self) -> State:
        """Return this state for records of which some may have erased keys."""
        return replace(self, has_erased_keys=True)

    def needs_only(self, change_sets: Iterable[Manifest]) -> bool:
        """Return whether the records depend on no change set other than these: the state has no base, or it is one of them."""
        return self.base is None or any(map(self.base.is_described_by, change_sets))

    def _left_out_of_merges(self) -> State:
        """Return this state with its step excluded from later merges of records, because copying so many would cost too much."""
        return replace(self, merged_after=self.step, tally=replace(self.tally, writes=0, recent=0))

    def _with_merged(self, records: int, *, stored: int) -> State:
        """Return this state with its tally after a merge that has written this many `records`, and leaves `stored` in all."""
        merged = replace(self, tally=replace(self.tally, stored=stored, writes=1, recent=records))
        return merged._left_out_of_merges() if records >= UNMERGED_RECORDS else merged

    def at_commit(self, table: TableView, commit: Commit) -> State:
        """Return this state moved to one of its table's commits."""
        return replace(self, table=self.table.at_commit(table, commit))

    def at_latest_commit(self, table: TableView) -> State:
        """Return this state moved to a table as it is now, whose rows the records must describe."""
        moved = replace(self.table, table_id=table.detail.id).at_commit(table, table.commit)
        return replace(self, table=moved).with_definition_of(table)

    def with_definition_of(self, table: TableView) -> State:
        """Return this state with a table's columns and properties."""
        return replace(self, table=self.table.with_definition_of(table))

    def before_any_commit(self) -> State:
        """Return this state for a new table, all of whose rows must be compared with the records."""
        return replace(self, table=replace(self.table, commit=None, marker=None, written=None))

    def with_unsent(self, rebuild: UnsentRebuild) -> State:
        """Return this state with the note that a later statement has rebuilt or overwritten the table."""
        return replace(self, table=replace(self.table, unsent_rebuild=rebuild))

    def in_generation(self, generation: Generation, writer: str) -> State:
        """Return a state that continues in `generation` under the label `writer`, with only the cursors that it inherits."""
        cursors = {each: number for each, number in self.folder.cursors.items() if each in generation.inherits}
        return replace(self, folder=replace(self.folder, generation=generation, writer=writer, cursors=cursors))

    def moved_from(self, pair: str) -> State:
        """Return this state for the table's new name. It goes on announcing held deletions under its first `pair`."""
        return replace(self, folder=replace(self.folder, announcer=self.folder.announcer or pair))

    def awaiting_layout(self, layout: Layout | None) -> State:
        """Return this state with the layout that ALTER statements must still give the table, if any."""
        return replace(self, layout=replace(self.layout, pending_layout=layout))

    def about_to_alter(self, inherited: Mapping[str, str], changes: Mapping[str, str]) -> State:
        """Return the state to store before ALTER statements, by which a later pass tells their effects from a user's changes.

        `inherited` has the digest of each layout part that the table has got from its source so far, and `changes` the digests
        that the statements are to give some parts. Without any `changes`, no statement is pending.
        """
        return replace(self, layout=replace(self.layout, inherited={**inherited}, altering={**changes}))

    def with_unsent_layout(self) -> State:
        """Return this state with the note that a commit before it may have changed the layout."""
        return replace(self, layout=replace(self.layout, has_unsent_layout=True))

    def revisiting_waiting_keys(self) -> State:
        """Return this state with an empty digest of `options`. That matches no pass, so the next retries all waiting keys."""
        return replace(self, summary=replace(self.summary, options=""))

    def intending(self, intention: Intention, marker: str) -> State:
        """Return the state to store before a write to the table, which will carry the `marker`."""
        return replace(self, intention=intention, table=replace(self.table, marker=marker))

    def with_write_found(self, table: TableView, write: Commit) -> State:
        """Return this intended state with the table's ID, after its `write` was found in the history. It is not confirmed yet.

        A state whose pass has created or replaced the table has no commit so far, and gets that of the write.
        """
        return replace(self, table=replace(self.table, table_id=table.detail.id, commit=self.table.commit or write))

    def with_write_unmarked(self) -> State:
        """Return this intended state after a write that has succeeded, but whose marker the table's history does not show."""
        assert self.intention is not None
        return replace(self, intention=replace(self.intention, is_made=True))

    def confirmed(self, write: Commit, *, detail: Detail | None, has_hidden_edits: bool) -> State:
        """Return the state that follows this intended one once its `write` has been checked, and that needs no marker to count.

        `detail` and `has_hidden_edits` replace these fields of its `TablePosition`.
        """
        written = replace(self.table, written=write.version, detail=detail, has_hidden_edits=has_hidden_edits)
        return replace(self._next(), confirms=self.step, intention=None, table=written)

    def with_altered_rows(self, tally: Tally) -> State:
        """Return this state after its write has stored some rows with other values than intended.

        The new `tally` counts them as waiting keys, which the next pass looks at and reports.
        """
        return replace(self, tally=tally).revisiting_waiting_keys()

    def with_damaged_rows(self, tally: Tally) -> State:
        """Return the state that follows this one once some of its rows are known to have changed without a commit."""
        return self._next().with_altered_rows(tally)

    def with_checksum(self, checksum: Checksum) -> State:
        """Return this state of a large first copy with the checksum of its batches, because no query has added up its rows."""
        return replace(self, tally=replace(self.tally, checksum=checksum))

    def in_doubt(self) -> State:
        """Return this state marked so that the next pass recovers, because a write without records may have followed it."""
        return replace(self, is_in_doubt=True)

    def with_layout_finished(self) -> State:
        """Return the state that follows the ALTER statements of its `pending_layout`, which have changed the properties."""
        return replace(self._next(), table=replace(self.table, detail=None)).awaiting_layout(None)

    def with_edits_repeated(self) -> State:
        """Return the next state after the `removed_edits` were made again. The next pass sends them like a user's edits."""
        return replace(self._next(), table=replace(self.table, removed_edits=[]))

    def with_source_followed(self, inherited: dict[str, str], notices: Iterable[Notice]) -> State:
        """Return the next state after the ALTER statements that follow the source's layout. `notices` describe failed ones."""
        summary = replace(self.summary, notices=[*self.summary.row_notices, *notices])
        return replace(self._next(), table=replace(self.table, detail=None), summary=summary).about_to_alter(inherited, {})

    def after_unrecorded_reseed(self, table: TableView, sent: Manifest) -> State:
        """Return this state moved to the version of a table that a reseed has `sent`, although it could not store its state."""
        moved = replace(self.table, table_id=table.detail.id, commit=sent.commit, columns=sent.columns, key=sent.key, stamp="")
        moved = replace(moved, listed=sent.listed)
        return replace(self, confirms=None, table=replace(moved, detail=None, marker=None, written=None, unsent_rebuild=None))

    def with_versions_checked(self) -> State:
        """Return this state with no `unchecked` versions, because its pass looks for superseded ones."""
        return replace(self, tally=replace(self.tally, unchecked=0))

    def with_records_rewritten(self) -> State:
        """Return the state that follows a copy of all current records. Only that copy counts, and no base stands in for any."""
        following = self._next_copy()
        rewritten = replace(following, first_step=following.step, merged_after=following.step - 1, base=None)
        return rewritten._with_merged(self.tally.keys, stored=self.tally.keys)

    def with_recent_records_merged(self, records: int) -> State:
        """Return the next state after the records of the steps above `merged_after` were merged into this many `records`."""
        return self._next_copy()._with_merged(records, stored=self.tally.stored - self.tally.recent + records)

    def retired(self, drop: Generation, *, incarnation: int, after_step: int) -> State:
        """Return a state without records that only identifies this table, whose replication has ended with a `drop`.

        `after_step` is the highest stored step. The new `first_step` lies above it, so that no stored record counts any more.
        """
        step, last = next_step(after_step), self.table
        table = TablePosition(
            key=last.key, columns=last.columns, listed=last.listed, table_id=last.table_id, commit=last.commit, stamp=last.stamp
        )
        folder = FolderPosition(generation=drop, writer=self.folder.writer, incarnation=incarnation)
        return State(table=table, folder=folder, step=step, first_step=step, merged_after=step - 1)

    def _next(self) -> State:
        """Return a copy of this state under a new step, which confirms no intended one."""
        return replace(self, step=next_step(self.step), copied_step=None, confirms=None)

    def _next_copy(self) -> State:
        """Return the next state for a copy of some records, which belongs to the same pass."""
        return replace(self._next(), copied_step=self.pass_step)


def next_step(after: int) -> int:
    """Return a step above `after`. It is the time in microseconds if possible, so that a restored lake repeats no marker."""
    return max(time.time_ns() // 1000, after + 1)
