"""Observe both sides without reading a row: the table's log, the state of the records and the folder's change sets."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from pfspark.query.lookup import Lookup
from pfspark.sync.table.history import LoggedCommit
from pfspark.sync.table.manifests import Listing, list_change_sets
from pfspark.sync.table.records import Records, State, Tally, read_records
from pfspark.sync.table.request import Request
from pfspark.sync.table.user_table import UserTable, open_table

SEARCHED_COMMITS = 1_000
"""How much of its history shows whether a table without records has been synchronized before."""


@dataclass(frozen=True)
class Progress:
    """How far the earlier passes have come.

    Attributes:
        state: The last state that counts, or None in a first pass and in a reset.
        confirmed: The state of an interrupted pass whose write is in the table's history.
        abandoned: The state of an interrupted pass whose write is not.
    """

    state: State | None
    confirmed: State | None = None
    abandoned: State | None = None


@dataclass(frozen=True)
class Observation:
    """The two sides at the start of a pass.

    Attributes:
        incarnation: The incarnation of the store's replica, which changes when the store recovers from a loss.
        table: The user's table, or None if it does not exist. Its history reaches back to the commit of the state.
    """

    request: Request
    lookup: Lookup
    incarnation: int
    table: UserTable | None
    records: Records
    progress: Progress
    listing: Listing

    @property
    def state(self) -> State | None:
        """The last state that counts, or None in a first pass and in a reset."""
        return self.progress.state

    @property
    def cursors(self) -> Mapping[str, int]:
        """For each writer, the number up to which the records have all its versions."""
        return self.state.cursors if self.state else {}

    @property
    def tally(self) -> Tally:
        """The counts of the records."""
        return self.state.tally if self.state else Tally()

    @property
    def new_commits(self) -> Sequence[LoggedCommit]:
        """The table's commits that the records do not describe, newest first."""
        if self.table is None:
            return []
        return self.table.history.after(self.state.commit.version if self.state and self.state.commit else -1)

    @property
    def user_commits(self) -> Sequence[LoggedCommit]:
        """The new commits that may have changed rows, other than the sync's last write."""
        own = self.state and self.state.marker
        return [each for each in self.new_commits if each.changes_rows and not (own and each.marker == own)]

    @property
    def has_all_commits(self) -> bool:
        """Whether the table's log still reaches back to the commit that the records describe."""
        return bool(self.table and self.state and self.state.commit and self.table.history.has_commit(self.state.commit))


def observe(request: Request) -> Observation:
    """Return the two sides as they are now. Raise RefusedError if the folder cannot be synchronized at this store."""
    store, lookup = request.store, request.store.current()
    records = read_records(store.tables, lookup.evaluator, request.pair)
    table = open_table(store.tables.spark, request.name)
    if table and records.states:
        table = table.with_history_from(min(each.commit.version if each.commit else 0 for each in records.unsettled_states))
    progress = _find_progress(records, table)
    if request.options.reset:
        progress = Progress(None, progress.confirmed, progress.abandoned)
    if table and progress.state is None:
        table = table.with_history_from(table.commit.version - SEARCHED_COMMITS)
    cursors = progress.state.cursors if progress.state else {}
    listing = list_change_sets(lookup, store.org, store.name, store.root, store.root_path, cursors)
    lives = lookup.table("replicas", "life", org=store.org, store=store.name, folder=listing.folder)["life"].to_pylist()
    incarnation = max(lives, default=1)  # a folder whose creation is pending will have the first
    return Observation(request, lookup, incarnation, table, records, progress, listing)


def _find_progress(records: Records, table: UserTable | None) -> Progress:
    """Return which state counts. One that was only intended does if the table's history has its marker."""
    [last, earlier, *_] = *records.states, None, None
    if last is None or not last.is_intended:
        return Progress(last)
    if table and (write := next((each for each in table.history.commits if each.marker == last.marker), None)):
        confirmed = last.model_copy(update={"is_intended": False, "table_id": table.id, "commit": last.commit or write.commit})
        return Progress(confirmed, confirmed=confirmed)
    return Progress(earlier, abandoned=last)
