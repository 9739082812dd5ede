"""What stays the same in all passes of a table's sync."""

from __future__ import annotations

from dataclasses import dataclass

from pfspark.config.schema_specs import Period
from pfspark.query.syncs.call_limits import Grant
from pfspark.query.syncs.sync_health import TableFacts
from pfspark.sync.control.options import Options
from pfspark.sync.records import digest
from pfspark.sync.store import Store
from pfspark.sync.table.change_sets.generations import Generation
from pfspark.sync.table.change_sets.listing import Folder
from pfspark.sync.table.delta.history import MARKER_PREFIX
from pfspark.sync.table.delta.names import TableName
from pfspark.sync.table.remedies import Commands


@dataclass(frozen=True)
class Request:
    """What a call may do with one table, as resolved from its options and the limits of earlier calls.

    Attributes:
        key: The key columns for a table that is new to its folder or rebuilt, in lower case and sorted. They are empty for a
            table without a key, and None if the user has omitted them.
        usual: The options that were in force for the table before this call.
        commands: The user's call as a command line, for the remedies in messages.
        is_full: Whether all rows are compared.
        is_policy_exempt: Whether the user has declared that no row filter or column mask applies to this session.
        is_keyless: Whether the user has declared that the table has no key, so that equal updates of a row may all stay.
        insists_on_key: Whether the call is refused if it names another key than the replicated one, or if no key is known.
            Otherwise the replicated key holds, and a table that declares none has none.
        inherits_access: Whether the directory of a new copy gets the access of its parent, instead of being private.
        is_writer: Whether this site's file lets it send the table. Otherwise `options` only receive, whatever the call has said.
        has_one_writer: Whether that file names exactly one site that may send it.
        stray_periods: When that file has not let this site send it. The edits of those times are *stray*.
        asked: The options without the restrictions of earlier calls, or None if calls leave no restrictions.
    """

    store: Store
    name: TableName
    key: tuple[str, ...] | None
    options: Options
    usual: Grant
    commands: Commands
    is_full: bool = False
    is_policy_exempt: bool = False
    is_keyless: bool = False
    insists_on_key: bool = False
    inherits_access: bool = False
    is_writer: bool = True
    has_one_writer: bool = False
    stray_periods: tuple[Period, ...] = ()
    asked: Options | None = None

    @property
    def is_only_writer(self) -> bool:
        """Whether the file names this site, and no other, as the table's writer."""
        is_former_writer = bool(self.stray_periods) and self.stray_periods[-1].end is None
        return self.has_one_writer and not is_former_writer

    @property
    def pair(self) -> str:
        """The ID of this sync, under which its records are stored: a digest of the organization, store, folder and table.

        It depends only on names, so it is the same in a lake that was rebuilt from its peers.
        """
        return digest(self.store.org, self.store.name, self.store.root_name, self.name.sql)

    @property
    def marker_prefix(self) -> str:
        """The start of the markers by which this sync recognizes its own commits in the table's history."""
        return f"{MARKER_PREFIX}{self.pair[:12]}-"

    def first_facts(self, folder: Folder) -> TableFacts:
        """Return what `pfspark syncs list` shows about the table while it has applied nothing yet."""
        last_round = 0 if self.options.receives else None
        return TableFacts(pair=self.pair, folder=folder.id, name=self.name.shown, round=last_round, can_be_awaited=True)

    def source_of(self, table_id: str | None) -> str:
        """Return the ID that marks changes as sent by this sync from the table with the given Delta ID.

        A sync that has lost its records recognizes its earlier changes by it. A table that is dropped and created again gets
        another.
        """
        return digest(self.pair, table_id)

    def marker(self, step: int, generation: Generation | None) -> str:
        """Return the text with which to tag a commit to the table, so that a later pass can find it in the history.

        It consists of the sync's prefix, the `step` that numbers the pass's records, and the ID of the generation, if any. The
        history thus shows which generation the table has, even after the records are lost.
        """
        return f"{self.marker_prefix}{step}{f'-g{generation.id}' if generation else ''}"

    def is_own_marker(self, marker: str | None, generation: Generation | None) -> bool:
        """Return whether a commit with this marker was written by this sync in `generation` (None before the first reseed)."""
        if not (marker and marker.startswith(self.marker_prefix)):
            return False
        return marker.partition("-g")[2] == (generation.id if generation else "")
