"""The state that a pass leaves behind, and the transitions from one state to the next.

A state has three parts: how far the pass has come in the table, how far in the folder, and a summary of its result. It is stored
as one flat JSON object. Only the methods here derive one state from another.
"""

from __future__ import annotations

import json
import time
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field, replace
from typing import Annotated, Any, Self

from pydantic import Field, TypeAdapter
from pyspark.sql.types import StructType

from pfspark.rules.row_decisions import Wait
from pfspark.storage.delta import local_files
from pfspark.sync.records import digest
from pfspark.sync.table.change_sets.generations import Generation
from pfspark.sync.table.change_sets.listing import Folder, Position
from pfspark.sync.table.change_sets.manifests import Manifest, SharedVersion
from pfspark.sync.table.delta.details import Detail, Known
from pfspark.sync.table.delta.history import Commit
from pfspark.sync.table.delta.layouts import Layout
from pfspark.sync.table.delta.view import TableView
from pfspark.sync.table.notices import StoredNotice
from pfspark.sync.table.rows import columns
from pfspark.sync.table.rows.checksums import Checksum
from pfspark.sync.table.state.bases import Base

UNMERGED_RECORDS = 50_000
"""If one step writes at least this many records, later merges leave them alone."""
_WRITER_BESIDE_BASE = "writer_beside_base"
_OVERWRITTEN_AT = "overwritten_at"
"""The field in which earlier releases expect the time of the `unsent_rebuild`."""


@dataclass(frozen=True, kw_only=True)
class Tally:
    """Running counts, which save a scan of the records.

    Attributes:
        rows: The keys whose record has a `hash`.
        stored: The records, including superseded ones.
        writes: The passes that have written records since the `State.merged_after`.
        recent: The records that these have written.
        unchecked: The versions that have arrived or were sent since a pass last looked for superseded ones.
        waiting_rows: The waiting keys whose record has a `hash`.
        table_rows: The rows that the table has, including those that wait to be sent. A release that did not count them has
            not sorted its records either.
        conflicts: The losing versions, unless a release has not counted them.
        checksum: That of the `row_decisions.counted_hash` of all keys, unless a release has not kept it.
    """

    keys: int = 0
    rows: int = 0
    stored: int = 0
    writes: int = 0
    unchecked: int = 0
    waiting: dict[Wait, int] = field(default_factory=dict)
    recent: int = 0
    waiting_rows: int = 0
    table_rows: int | None = None
    conflicts: int | None = None
    checksum: Checksum | None = None

    @property
    def has_waiting_keys(self) -> bool:
        """Whether any key waits to be sent or written."""
        return any(self.waiting.values())


@dataclass(frozen=True, kw_only=True)
class UnsentRebuild:
    """The last statement that has discarded all rows of a table, as long as no pass has sent its result.

    Attributes:
        micros: The time of its commit.
        version: The version of that commit, unless an earlier release has found it.
        redefines: Whether it, or an unsent one before it, has defined the table again. Otherwise it is only an overwrite.
        first_version: The version of the first unsent one, unless an earlier release has found it.
        follows_edits: Whether the table may have had unsent edits before the first one.
    """

    micros: int
    version: int | None = None
    redefines: bool = False
    first_version: int | None = None
    follows_edits: bool = False


@dataclass(frozen=True, kw_only=True)
class TablePosition:
    """The version of the table that the records describe.

    Attributes:
        table_id: The Delta ID of the table, or None until it has been created.
        commit: That version, or None until then.
        columns: The portable schema that the table had in it, as JSON.
        key: The names of its key columns.
        marker: The text by which the last write of the sync is found in the table's history.
        detail: Its properties, unless the pass has changed them.
        stamp: The `local_files.commit_stamp` of that version.
        written: The version that has the `marker`, unless an earlier release has written it.
        padded_columns: Its `TableView.padded_columns`, unless an earlier release has left the state.
        inherited: The `Layout.digests` of what it has got from the replicated table, if they are known.
        altering: The digests that the sync is giving some parts of its layout. That of a part to remove is empty.
        is_copy: Whether it has its definition from the replicated table, or None until a pass needs to know.
        has_unsent_layout: Whether it may have a layout that it has yet to announce, or None if no pass has compared them.
        pending_layout: The layout that ALTER statements must still give it after a replacement.
        removed_edits: The versions before and after each series of unsent edits that a rejection must still bring back.
        has_hidden_edits: Whether it may have edits that no later commit shows, so that the next pass must compare all rows.
        has_lost_rows: Whether some unsent deletions may be damage, because no user's statement has made them.
        unsent_rebuild: A rebuild or an overwrite that waits. Later passes may no longer find its commit among the new ones.
    """

    table_id: str | None = None
    commit: Commit | None = None
    columns: dict[str, Any]
    key: tuple[str, ...]
    marker: str | None = None
    detail: Detail | None = None
    stamp: str = ""
    written: int | None = None
    padded_columns: dict[str, str] | None = None
    inherited: dict[str, str] | None = None
    altering: dict[str, str] = field(default_factory=dict)
    is_copy: bool | None = None
    has_unsent_layout: bool | None = None
    pending_layout: Layout | None = None
    removed_edits: list[tuple[int, int]] = field(default_factory=list)
    has_hidden_edits: bool = False
    has_lost_rows: bool = False
    unsent_rebuild: UnsentRebuild | None = None

    @property
    def known_table(self) -> Known | None:
        """The table's details and schema at `commit`, or None if not recorded. The next pass reuses them if nothing changed."""
        return Known(self.commit, self.detail, self.table_schema, self.stamp) if self.commit and self.detail else None

    @property
    def table_schema(self) -> StructType:
        """The parsed `columns`."""
        return columns.parsed(self.columns)

    def at_commit(self, table: TableView, commit: Commit) -> Self:
        """Return this position moved to one of its table's commits.

        It keeps any ID that it has, because a table that was replaced since that commit has another.
        """
        stamp = local_files.commit_stamp(table.detail.location, commit.version)
        return replace(self, table_id=self.table_id or table.detail.id, commit=commit, stamp=stamp)

    def with_definition_of(self, table: TableView) -> Self:
        """Return this position with a table's columns and properties."""
        return replace(self, columns=table.schema.jsonValue(), detail=table.detail)

    def at_latest_commit(self, table: TableView) -> Self:
        """Return this position moved to a table as it is now, whose rows the records must describe."""
        return replace(self, table_id=table.detail.id).at_commit(table, table.commit).with_definition_of(table)

    def before_any_commit(self) -> Self:
        """Return this position for a new table, all of whose rows must be compared with the records."""
        return replace(self, commit=None, marker=None, written=None)

    def with_unsent(self, rebuild: UnsentRebuild) -> Self:
        """Return this position with the note that a later statement has rebuilt or overwritten the table."""
        return replace(self, unsent_rebuild=rebuild)

    def awaiting_layout(self, layout: Layout | None) -> Self:
        """Return this position with the layout that ALTER statements must still give the table, if any."""
        return replace(self, pending_layout=layout)

    def about_to_alter(self, inherited: Mapping[str, str], changes: Mapping[str, str]) -> Self:
        """Return this position with the note that the sync is about to give some parts of the layout these digests."""
        return replace(self, inherited={**inherited}, altering={**changes})

    def inherited_by(self, current: Layout) -> dict[str, str] | None:
        """Return `inherited`, updated with the changes in `altering` that the table's `current` layout shows to be made."""
        if self.inherited is None:
            return None
        present = current.digests()
        made = {part for part, value in self.altering.items() if present.get(part) in (None, value)}
        kept = {part: value for part, value in self.inherited.items() if part not in made}
        return kept | {part: present[part] for part in made if part in present}

    def with_unsent_layout(self) -> Self:
        """Return this position with the note that a commit before it may have changed the layout."""
        return replace(self, has_unsent_layout=True)


@dataclass(frozen=True, kw_only=True)
class FolderPosition:
    """The change sets of the folder that the records include.

    Attributes:
        writer: The label of the table's own change sets.
        incarnation: The incarnation of the store's replica, which changes when the store recovers from a loss.
        cursors: For each writer, the number up to which the records have all its versions.
        tokens: The `Link.token` at each cursor, which tells the branches of a fork apart, if the change set had one.
        generation: The reseed to which these change sets belong.
        folder: The ID of the folder, and `settled_ranges` its changes that the next pass need not read. The field `settled` of
            earlier releases is ignored, because it could have a deletion without its post.
        summaries: The batches that it need not read either.
        past_gaps: The IDs of the change sets that were applied although earlier ones are lost.
        superseding: The cursors that some writers have yet to reach, because applied change sets lack rows which they supersede.
        announcer: The pair under which the table announces its held deletions, if it has had another name since then.
    """

    writer: str
    incarnation: int
    cursors: dict[str, int] = field(default_factory=dict)
    tokens: dict[str, str] = field(default_factory=dict)
    generation: Generation | None = None
    folder: str | None = None
    settled_ranges: list[tuple[str, int, int]] = field(default_factory=list)
    summaries: dict[str, tuple[str, int, int]] = field(default_factory=dict)
    past_gaps: list[str] = field(default_factory=list)
    superseding: dict[str, int] = field(default_factory=dict)
    announcer: str | None = None

    @property
    def applied(self) -> str:
        """A digest that is equal at all sites which have applied the same changes."""
        return digest(self.generation and self.generation.id, sorted(self.cursors.items()), sorted(self.past_gaps))

    def position_in(self, folder: Folder) -> Position:
        """Return the cursors with which to list the folder, and the ranges of changes that the listing may skip.

        The ranges are dropped if this is another folder, or if its replica was filled again after a loss, because the same
        numbers may then stand for other changes.
        """
        is_same = (folder.id, folder.incarnation) == (self.folder, self.incarnation)
        return Position(folder, self.cursors, self.settled_ranges, self.summaries) if is_same else Position(folder, self.cursors)

    def in_generation(self, generation: Generation, writer: str) -> Self:
        """Return a position that continues in `generation` under the label `writer`, with only the cursors that it inherits."""
        cursors = {each: number for each, number in self.cursors.items() if each in generation.inherits}
        return replace(self, generation=generation, writer=writer, cursors=cursors)

    def moved_from(self, pair: str) -> Self:
        """Return this position for the table's new name. It goes on announcing held deletions under its first `pair`."""
        return replace(self, announcer=self.announcer or pair)


@dataclass(frozen=True, kw_only=True)
class PassSummary:
    """What a pass without work needs to know about the last one, to repeat its result.

    Attributes:
        options: A digest of everything other than rows that can release a waiting key.
        searched_sets: The `Listing.digest` of the change sets that lacked the values of a winner, or nothing if none did.
        held: The directions in which the limit holds deletions back.
        rows_before_hold: How many rows the affected table had when a hold began, also in a direction that the pass has left to
            another call.
        sends_deletions: Whether this or any earlier pass was allowed to send deletions.
        is_feed_advised: Whether the user was told that a change feed would be faster.
        known: The number of rows that both sides have.
        notices: What the pass has left out.
        layout_notices: The changes of the source's layout that the table has refused.
    """

    options: str = ""
    searched_sets: str = ""
    held: list[Wait] = field(default_factory=list)
    rows_before_hold: dict[Wait, int] = field(default_factory=dict)
    sends_deletions: bool = False
    is_feed_advised: bool = False
    known: int = 0
    notices: list[StoredNotice] = field(default_factory=list)
    layout_notices: list[StoredNotice] = field(default_factory=list)

    def has_hold(self, direction: Wait) -> bool:
        """Return whether deletions are held in a direction, according to the last pass that has looked at them."""
        return direction in self.held or direction in self.rows_before_hold

    def revisiting_waiting_keys(self) -> Self:
        """Return a summary that no pass can repeat, so that the next one looks at all waiting keys again."""
        return replace(self, options="")


@dataclass(frozen=True, kw_only=True)
class Intention:
    """A write that a pass is about to make.

    Attributes:
        after: The version of the table that it follows, or -1 if it creates the table.
        added: The checksum of the rows that it inserts, and of the new values of those that it updates.
        removed: The checksum of the rows that it updates or deletes, or None if it replaces all.
        is_made: Whether the write has succeeded, although the table's history does not show its marker.
    """

    after: int
    added: Checksum
    removed: Checksum | None
    is_made: bool = False


@dataclass(frozen=True, kw_only=True)
class State(TablePosition, FolderPosition, PassSummary):
    """What a pass has left behind. It is stored as one JSON object.

    Attributes:
        step: The number under which the pass has appended its records.
        first_step: The step from which records count.
        merged_after: The step after which records are merged.
        is_intended: Whether the pass was about to write the table.
        intention: That write, unless a release that did not check its writes has left the state.
        confirms: The step of the intended state that this one confirms. It counts only while that step's rows exist.
        base: The first copy whose batches stand in for the records of its keys, until these get others.
        is_in_doubt: Whether a later pass may have written the table, although its records were discarded.
    """

    step: int = 0
    first_step: int = 0
    merged_after: Annotated[int, Field(alias="base_step")] = 0
    is_intended: bool = False
    intention: Intention | None = None
    confirms: int | None = None
    base: Base | None = None
    is_in_doubt: bool = False
    tally: Tally = Tally()

    @property
    def is_retired(self) -> bool:
        """Whether the table's replication has ended with a drop, so that this state only remembers it."""
        return bool(self.generation and self.generation.is_dropped)

    @property
    def has_sent_all_edits(self) -> bool:
        """Whether the folder has got every edit that the table had at the `commit`."""
        has_unsent = self.tally.waiting.get(Wait.SEND) or self.unsent_rebuild or self.removed_edits
        return not (has_unsent or self.has_hidden_edits or self.is_in_doubt)

    @staticmethod
    def from_json(text: str) -> State:
        """Parse the result of `to_json`, of this or any earlier release."""
        fields = json.loads(text)
        overwrite = {"micros": fields[_OVERWRITTEN_AT]} if fields.get(_OVERWRITTEN_AT) else None
        return _STORED.validate_python({"writer": fields.get(_WRITER_BESIDE_BASE), "unsent_rebuild": overwrite, **fields})

    def to_json(self) -> str:
        """Return the stored form.

        A release that knows no `base` would find no records, and send every row again. It requires the field `writer`, so a state
        with a base stores that under another name, and such a release fails before it has changed anything.
        """
        fields = _STORED.dump_python(self, mode="json", by_alias=True)
        fields[_OVERWRITTEN_AT] = self.unsent_rebuild and self.unsent_rebuild.micros
        if self.base:
            fields[_WRITER_BESIDE_BASE] = fields.pop("writer")
        return json.dumps(fields, separators=(",", ":"))

    def continuing(self, last: State | None, records: int) -> State:
        """Return this new state, in which the records of the `last` one count too. Its pass stores this many `records`."""
        if last is None:
            state = replace(self, first_step=self.step, merged_after=self.step - 1)
        else:
            state = replace(self, first_step=last.first_step, merged_after=last.merged_after, base=last.base)
        return state._left_out_of_merges() if records >= UNMERGED_RECORDS else state

    def with_first_copy(self, writer: str, number: int, version: SharedVersion, schema: dict[str, Any]) -> State:
        """Return this state of a pass that has sent or received a large first copy, which becomes its base."""
        base = Base(step=self.step, writer=writer, number=number, version=version, columns=schema, key=self.key)
        return replace(self, base=base)._left_out_of_merges()

    def with_base(self, base: Base) -> State:
        """Return this state with the costs that a pass has added to its `base`."""
        return replace(self, base=base)

    def needs_only(self, change_sets: Iterable[Manifest]) -> bool:
        """Return whether the records need the batches of no other change set than these."""
        return self.base is None or any(map(self.base.is_described_by, change_sets))

    def _left_out_of_merges(self) -> State:
        """Return this state, after which the next merge of records begins. Copying those of its step would cost too much."""
        return replace(self, merged_after=self.step, tally=replace(self.tally, writes=0, recent=0))

    def _with_merged(self, records: int, *, stored: int) -> State:
        """Return this state, whose step has merged all records after `merged_after` into this many, which leaves `stored`."""
        merged = replace(self, tally=replace(self.tally, stored=stored, writes=1, recent=records))
        return merged._left_out_of_merges() if records >= UNMERGED_RECORDS else merged

    def intending(self, intention: Intention, marker: str) -> State:
        """Return the state to store before a write to the table, which will carry the `marker`."""
        return replace(self, is_intended=True, intention=intention, marker=marker)

    def with_write_found(self, table: TableView, write: Commit) -> State:
        """Return this intended state as it counts now that the table's history shows its `write`, but before that is checked."""
        return replace(self, table_id=table.detail.id, commit=self.commit or write)

    def with_write_unmarked(self) -> State:
        """Return this intended state after a write that has succeeded, but whose marker the table's history does not show."""
        assert self.intention is not None
        return replace(self, intention=replace(self.intention, is_made=True))

    def confirmed(self, write: Commit, *, detail: Detail | None, has_hidden_edits: bool) -> State:
        """Return the state that follows this intended one once its `write` has been checked."""
        following = replace(self._next(), confirms=self.step, is_intended=False, intention=None)
        return replace(following, written=write.version, detail=detail, has_hidden_edits=has_hidden_edits)

    def with_altered_rows(self, tally: Tally) -> State:
        """Return this state with the counts that include the rows which its write has altered. The next pass reports these."""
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
        return replace(self._next(), pending_layout=None, detail=None)

    def with_edits_repeated(self) -> State:
        """Return the state that follows the statements for its `removed_edits`. The next pass takes them for a user's."""
        return replace(self._next(), removed_edits=[])

    def with_source_followed(self, inherited: dict[str, str], notices: list[StoredNotice]) -> State:
        """Return the state that follows the statements for the parts in `altering`. `notices` describe those that have failed."""
        return replace(self._next(), inherited=inherited, altering={}, layout_notices=notices, detail=None)

    def after_unrecorded_reseed(self, table: TableView, sent: Manifest) -> State:
        """Return this state moved to the version of a table that a reseed has `sent`, although it could not store its state."""
        moved = replace(self, table_id=table.detail.id, commit=sent.commit, columns=sent.columns, key=sent.key, stamp="")
        return replace(moved, detail=None, marker=None, written=None, confirms=None, unsent_rebuild=None)

    def with_versions_checked(self) -> State:
        """Return this state for a pass that counts the superseded versions, so that the wait for the next count starts again."""
        return replace(self, tally=replace(self.tally, unchecked=0))

    def with_records_rewritten(self) -> State:
        """Return the state that follows a copy of all current records. Only that copy counts, and no base stands in for any."""
        following = self._next()
        rewritten = replace(following, first_step=following.step, merged_after=following.step - 1, base=None)
        return rewritten._with_merged(self.tally.keys, stored=self.tally.keys)

    def with_recent_records_merged(self, records: int) -> State:
        """Return the state that follows a copy of the current `records` of the steps above `merged_after`."""
        return self._next()._with_merged(records, stored=self.tally.stored - self.tally.recent + records)

    def retired(self, drop: Generation, *, incarnation: int, after_step: int) -> State:
        """Return a state without records that only identifies this table, whose replication has ended with a `drop`."""
        step = next_step(after_step)
        return State(
            step=step, first_step=step, merged_after=step - 1, generation=drop, writer=self.writer, incarnation=incarnation,
            key=self.key, columns=self.columns, table_id=self.table_id, commit=self.commit, stamp=self.stamp,
        )  # fmt: skip

    def _next(self) -> State:
        return replace(self, step=next_step(self.step), confirms=None)


_STORED = TypeAdapter(State)


def next_step(after: int) -> int:
    """Return a new step. It is the system time if possible, so that a restored lake does not use a marker twice."""
    return max(time.time_ns() // 1000, after + 1)
