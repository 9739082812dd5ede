"""The parts of a `State`. Each stage of a pass gets only those that it needs."""

from __future__ import annotations

from dataclasses import dataclass, field, replace
from typing import Annotated, Any, Self

from pydantic import Field
from pyspark.sql.types import StructType

from pfspark.rules.row_decisions import Wait
from pfspark.sync.records import digest
from pfspark.sync.table.change_sets.generations import Generation, store_of
from pfspark.sync.table.change_sets.listing import Folder, Position
from pfspark.sync.table.delta.details import Detail, Known
from pfspark.sync.table.delta.history import Commit
from pfspark.sync.table.delta.layouts import Layout
from pfspark.sync.table.delta.names import ColumnList
from pfspark.sync.table.delta.view import TableView
from pfspark.sync.table.notices import Kind, Notice
from pfspark.sync.table.rows import columns
from pfspark.sync.table.rows.checksums import Checksum


@dataclass(frozen=True, kw_only=True)
class Tally:
    """Running counts, which save a scan of the records.

    Attributes:
        rows: The keys whose record has a `hash`.
        stored: The records, including superseded ones.
        writes: The passes that have written records since the step `State.merged_after`.
        recent: The records that these passes have written.
        unchecked: The versions that have arrived or were sent since a pass last looked for superseded ones.
        waiting_rows: The waiting keys whose record has a `hash`.
        table_rows: The rows that the table has, including those that wait to be sent. A release that did not count them has
            not sorted its records either.
        conflicts: The losing versions, or None if an earlier release has not counted them.
        checksum: That of the `row_decisions.counted_hash` of all keys, or None if an earlier release has not kept it.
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
        listed: The columns that this site's file listed then.
        unsent_columns: The columns that its users have added, if this site does not send. No other site has them.
        marker: The text by which the last write of the sync is found in the table's history.
        detail: Its properties, or None if the pass has changed them, so that the next one must read them.
        stamp: A hash of that version's file in the Delta log, or an empty string. See `TableView.stamp_of`.
        written: The version that has the `marker`, if the pass has made that write.
        padded_columns: Its `TableView.padded_columns`, unless an earlier release has left the state.
        removed_edits: The versions before and after each series of unsent edits that a rejection must still bring back.
        has_hidden_edits: Whether it may have edits that no later commit shows, so that the next pass must compare all rows.
        has_lost_rows: Whether some unsent deletions may be damage, because no user's statement has made them.
        unsent_rebuild: A rebuild or an overwrite that waits. Later passes may no longer find its commit among the new ones.
    """

    table_id: str | None = None
    commit: Commit | None = None
    columns: dict[str, Any]
    key: tuple[str, ...]
    listed: ColumnList = None
    unsent_columns: tuple[str, ...] = ()
    marker: str | None = None
    detail: Detail | None = None
    stamp: str = ""
    written: int | None = None
    padded_columns: dict[str, str] | None = None
    removed_edits: list[tuple[int, int]] = field(default_factory=list)
    has_hidden_edits: bool = False
    has_lost_rows: bool = False
    unsent_rebuild: UnsentRebuild | None = None

    @property
    def known_table(self) -> Known | None:
        """The table's details and schema at `commit`, or None if not recorded. The next pass reuses them if nothing changed."""
        if not (self.commit and self.detail):
            return None
        return Known(self.commit, self.detail, self.table_schema, self.stamp, self.listed)

    @property
    def table_schema(self) -> StructType:
        """The parsed `columns`."""
        return columns.parsed(self.columns)

    def as_read(self, table: TableView) -> Self:
        """Return this position at the version of `table` that a pass has read, with its columns, properties and CHAR lengths."""
        return replace(self, padded_columns=table.padded_columns).with_definition_of(table).at_commit(table, table.commit)

    def with_definition_of(self, table: TableView) -> Self:
        """Return this position with a table's columns and properties, which `known_table` gives to the next pass."""
        return replace(self, columns=table.schema.jsonValue(), listed=table.name.listed, detail=table.detail)

    def at_commit(self, table: TableView, commit: Commit) -> Self:
        """Return this position moved to one of its table's commits.

        A recorded table ID is kept, because `table` has another ID if it was replaced after that commit.
        """
        return replace(self, table_id=self.table_id or table.detail.id, commit=commit, stamp=table.stamp_of(commit))


@dataclass(frozen=True, kw_only=True)
class LayoutProgress:
    """How far the table has come in announcing its layout, or in following that of its source.

    Attributes:
        inherited: The `Layout.digests` of what it has got from the replicated table, if they are known.
        altering: The digests that the sync is giving some parts of its layout. That of a part to remove is empty.
        is_copy: Whether it has its definition from the replicated table, or None until a pass needs to know.
        has_unsent_layout: Whether it may have a layout that it has yet to announce, or None if no pass has compared them.
        pending_layout: The layout that ALTER statements must still give it after a replacement.
    """

    inherited: dict[str, str] | None = None
    altering: dict[str, str] = field(default_factory=dict)
    is_copy: bool | None = None
    has_unsent_layout: bool | None = None
    pending_layout: Layout | None = None

    def inherited_by(self, current: Layout) -> dict[str, str] | None:
        """Return the digests of the layout parts that the table has got from its source, or None if they are unknown.

        A pass may have been interrupted while `altering` some parts. Such a change counts as made if the table's `current` layout
        has the intended digest, or lacks the part.
        """
        if self.inherited is None:
            return None
        present = current.digests()
        made = {part for part, value in self.altering.items() if present.get(part) in (None, value)}
        kept = {part: value for part, value in self.inherited.items() if part not in made}
        return kept | {part: present[part] for part in made if part in present}


@dataclass(frozen=True, kw_only=True)
class FolderPosition:
    """The change sets of the folder that the records include.

    Attributes:
        writer: The label of the table's own change sets.
        incarnation: The incarnation of the store's replica, which changes when the store recovers from a loss.
        cursors: For each writer, the number up to which the records have all its versions.
        tokens: The `Link.token` at each cursor, which tells the branches of a fork apart, if the change set had one.
        generation: The reseed to which these change sets belong.
        id: The ID of the folder, and `settled_ranges` its changes that the next pass need not read.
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
    id: Annotated[str | None, Field(alias="folder")] = None
    settled_ranges: list[tuple[str, int, int]] = field(default_factory=list)
    summaries: dict[str, tuple[str, int, int]] = field(default_factory=dict)
    past_gaps: list[str] = field(default_factory=list)
    superseding: dict[str, int] = field(default_factory=dict)
    announcer: str | None = None

    @property
    def applied(self) -> str:
        """A digest that is equal at all sites which have applied the same changes."""
        return digest(self.generation and self.generation.id, sorted(self.cursors.items()), sorted(self.past_gaps))

    def has_sent(self, store: str) -> bool:
        """Return whether a store is known to have sent changes, in this generation or before it."""
        return store in map(store_of, (*self.cursors, *(self.generation.seen if self.generation else ())))

    def position_in(self, folder: Folder) -> Position:
        """Return the cursors with which to list the folder, and the ranges of changes that the listing may skip.

        The ranges are dropped if this is another folder, or if its replica was filled again after a loss, because the same
        numbers may then stand for other changes.
        """
        is_same = (folder.id, folder.incarnation) == (self.id, self.incarnation)
        return Position(folder, self.cursors, self.settled_ranges, self.summaries) if is_same else Position(folder, self.cursors)


@dataclass(frozen=True, kw_only=True)
class PassSummary:
    """What a pass without work needs to know about the last one, to repeat its result.

    Attributes:
        options: A digest of everything other than rows that can release a waiting key.
        searched_sets: The `Listing.digest` of the change sets that lacked the values of a winner, or nothing if none did.
        held: The directions in which the limit holds deletions back.
        rows_before_hold: For each direction with a hold, including one that the pass has left to another call, how many rows the
            affected table had when it began, or 0 if that is unknown.
        has_held_own_deletions: Whether a pass has begun the hold of this site's deletions. One that only receives can foresee it.
        needless_deletions: How many of the held deletions of this site other sites have made too, since the hold began.
        blocked: The number of other sites' edits that are not written, because this site has unsent edits of those rows.
        sends_deletions: Whether this or any earlier pass was allowed to send deletions.
        known: The number of rows that both sides have.
        unmet_requirement: The notice about local columns that would refuse the new rows of other sites, or nothing.
        notices: What the pass has left out, and the changes of the source's layout that the table has refused.
    """

    options: str = ""
    searched_sets: str = ""
    held: list[Wait] = field(default_factory=list)
    rows_before_hold: dict[Wait, int] = field(default_factory=dict)
    has_held_own_deletions: bool = False
    needless_deletions: int = 0
    blocked: int = 0
    sends_deletions: bool = False
    known: int = 0
    unmet_requirement: str = ""
    notices: list[Notice] = field(default_factory=list)

    @property
    def row_notices(self) -> list[Notice]:
        """The notices about rows that are left out or held."""
        return [each for each in self.notices if each.kind is not Kind.LAYOUT]

    @property
    def layout_notices(self) -> list[Notice]:
        """The notices about the layout."""
        return [each for each in self.notices if each.kind is Kind.LAYOUT]
