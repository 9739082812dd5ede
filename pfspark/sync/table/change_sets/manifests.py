"""The manifest, which describes a change set and is a property of each of its batches.

A change set has its writer's versions above `previous`, up to `number`.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from functools import cached_property
from typing import Any, Literal, NamedTuple

from pydantic import BaseModel, field_validator
from pyspark.sql import DataFrame
from pyspark.sql import functions as F
from pyspark.sql.types import StructType

from pfspark.rules import change_sets, predecessors
from pfspark.sync.table.change_sets import generations
from pfspark.sync.table.change_sets.generations import Generation
from pfspark.sync.table.delta.history import Commit
from pfspark.sync.table.delta.layouts import Layout
from pfspark.sync.table.delta.names import ColumnList
from pfspark.sync.table.rows import columns
from pfspark.sync.table.rows.bounds import Bounds


class Link(NamedTuple):
    """One pass in a writer's history: its change set's `number`, and a random `token` (empty if unknown) that reveals a fork."""

    number: int
    token: str


class HeldDeletions(BaseModel, frozen=True):
    """The number of deletions that one sync holds back. Of its announcements, the one with the highest `sequence` counts."""

    sync: str
    sequence: int
    count: int


class Overwrite(BaseModel, frozen=True):
    """A statement that has replaced all rows of a table, and whose net effect is sent as edits.

    Attributes:
        micros: The time of its commit.
        number: The number of the change set that has sent it. Compaction can merge that into one with a higher number.
        seen: The number up to which the table had the versions of each writer.
        redefines: Whether it has also defined the table again. Earlier releases do not say so.
        follows_omissions: Whether it may have removed edits that an earlier change set had left out. Earlier releases do
            not say so.
    """

    micros: int
    number: int
    seen: dict[str, int]
    redefines: bool = False
    follows_omissions: bool = False


class SharedVersion(BaseModel, frozen=True):
    """The fields that all versions of a first copy have in common. None of these is a deletion or has predecessors."""

    cn: int
    micros: int
    rank: int

    def add_to(self, rows: DataFrame, writer: str) -> DataFrame:
        """Turn rows that have a `key` and a `hash` into row versions of a `writer`, by adding the shared fields as columns."""
        fields = {
            "origin": F.lit(writer),
            "cn": F.lit(self.cn).cast("bigint"),
            "made_at": F.timestamp_micros(F.lit(self.micros)),
            "rank": F.lit(self.rank),
            "predecessors": F.lit(None).cast(predecessors.TYPE),
        }
        return rows.withColumns(fields)


class Manifest(BaseModel, frozen=True):
    """The description of a change set. See `rules.change_sets`.

    Attributes:
        format: See `format_for`. A reader refuses a folder with a format that it does not know.
        writer: A label such as `PFS1~8046121`: the store, and a random number.
        versions: How many versions its batches have.
        key: The names of the key columns, in lower case and sorted. A table without a key has none.
        columns: The portable schema of its batches, as JSON.
        source: Identifies the writer's table, so that a sync that has lost its records finds its writer again.
        commit: The version of that table at which the change set ends.
        is_mixed: Whether some of its versions lack some of its columns.
        approved: The ranges of numbers, each without its first, whose deletions an administrator has approved.
        generation: The reseed to which it belongs.
        held: What its sync holds back, if that has ever held deletions.
        layout: What a new copy of the table gets besides its columns, if this change set announces it.
        term: With a layout, how often the only writer has taken the definition over from another site in this generation.
        former_layout: In a reseed, the `Layout.digests` that the copies have inherited, for those whose records lack them.
        overwrite: The last overwrite that it includes.
        rows: How many rows the writer's table had, unless an earlier release has sent it.
        shared: What its versions have in common, if it is a large first copy. Each batch then has a `batches.Digest`.
        removed: If the table has no key, bounds that include every row that it deletes. Its other versions have new keys. An
            empty tuple means that it deletes nothing, and None that it may change any row.
        is_keyless: Whether a user has declared that the table has no key, as opposed to giving it none.
        has_updates: If the table has no key, whether some of its deletions and insertions may be updates. None means unknown.
        rewritten_by: The store that has posted it in place of other change sets, unless an earlier release has.
        has_all_edits: Whether the table had no unsent edit left at its `commit`. Earlier releases do not say so.
        chain: The `Link` of the change set that it follows, and those of the passes that it covers. See `forks`.
        erased_up_to: If some of its deletion marks have erased keys (`rules.erased_keys`), a number that none of them exceeds.
        withdrawn: The ranges of numbers, each without its ends, that its writer has used twice.
        altered_parts: The `Layout.digests` that some of the layouts which it replaces had, but not all.
        superseded_by: If versions were left out of it, the number up to which each writer's versions supersede these.
        listed: The columns that the file of its writer's site has listed.
        stubs_since: If it has `stubs` instead of versions, the number of the generation in which it was posted.
    """

    format: Literal[1, 2, 3, 4, 5, 6] = 1
    id: str
    writer: str
    previous: int
    number: int
    versions: int
    key: tuple[str, ...]
    columns: dict[str, Any]
    source: str
    commit: Commit
    is_mixed: bool = False
    approved: tuple[tuple[int, int], ...] = ()
    generation: Generation | None = None
    held: HeldDeletions | None = None
    layout: Layout | None = None
    term: int = 0
    former_layout: dict[str, str] | None = None
    overwrite: Overwrite | None = None
    rows: int | None = None
    shared: SharedVersion | None = None
    removed: tuple[Bounds, ...] | None = None
    is_keyless: bool = False
    has_updates: bool | None = None
    rewritten_by: str | None = None
    has_all_edits: bool = False
    chain: tuple[Link, ...] = ()
    erased_up_to: int | None = None
    withdrawn: tuple[tuple[int, int], ...] = ()
    altered_parts: tuple[tuple[str, str], ...] = ()
    superseded_by: dict[str, int] | None = None
    listed: ColumnList = None
    stubs_since: int | None = None

    @field_validator("columns")
    @classmethod
    def _require_valid(cls, schema: dict[str, Any]) -> dict[str, Any]:
        """Reject a manifest whose schema cannot be parsed safely, because it may come from another site."""
        columns.parsed(schema)
        return schema

    @property
    def store(self) -> str:
        """The writer's store."""
        return generations.store_of(self.writer)

    @property
    def keeper(self) -> str:
        """The store that is responsible for compacting this change set. Others first wait for it, so the work is done once."""
        return self.rewritten_by or self.store

    @property
    def has_had_versions(self) -> bool:
        """Whether its writer has sent versions in it, even if all were superseded and left out since."""
        return self.versions > 0 or self.superseded_by is not None

    @property
    def may_have_updates(self) -> bool:
        """Whether it may update rows of a table without a key. If `has_updates` is unknown, any two versions may be an update."""
        return self.has_updates if self.has_updates is not None else (self.versions > 1 or self.superseded_by is not None)

    @property
    def token(self) -> str:
        """The `Link.token` of the last pass that this change set covers, or an empty string if it has no chain."""
        return self.chain[-1].token if self.chain else ""

    @cached_property
    def table_schema(self) -> StructType:
        """The parsed `columns`."""
        return columns.parsed(self.columns)

    def has_stubs_in(self, generation: Generation | None) -> bool:
        """Return whether it has stubs that count in a generation. They outlast a reseed, but not a drop of the table."""
        if self.stubs_since is None:
            return False
        return generation is None or not (generation.is_dropped or generation.last_drop > self.stubs_since)

    def follows(self, cursors: Mapping[str, int]) -> bool:
        """Return whether a table with these cursors has yet to apply some of this change set."""
        return self.number > cursors.get(self.writer, change_sets.START)

    def with_marks_erased(self, *numbers: int | None) -> Manifest:
        """Return this manifest for batches whose deletion marks have erased keys up to the highest of some numbers, if any."""
        if not (given := [each for each in (self.erased_up_to, *numbers) if each is not None]):
            return self
        return self.model_copy(update={"erased_up_to": max(given), "format": 6})


def format_for(
    key: Sequence[str], generation: Generation | None, listed: ColumnList, overwrite: Overwrite | None = None
) -> Literal[1, 2, 3, 5]:
    """Return the lowest manifest format that can express a change set, so that older releases refuse only what they must.

    Format 2 adds generations and tables without a key. Format 3 adds generations that build on an earlier one or follow
    a drop of the table (`last_drop`), and the overwrites of tables without a key. Only a change set with `withdrawn` ranges needs
    format 4. Format 5 adds a list of columns, without which a site would send its local ones. Only a change set with
    erased keys needs format 6.
    """
    if listed is not None:
        return 5
    if (generation and (generation.full_copy is not None or generation.last_drop)) or (overwrite and not key):
        return 3
    return 2 if generation or not key else 1


def describe_key(key: Sequence[str]) -> str:
    """Return a phrase such as `the key (region, id)` or `no key`."""
    return f"the key ({', '.join(key)})" if key else "no key"
