"""Observe both sides without reading a row: the table's log, the state of the records and the folder's change sets."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace

from pfspark.query.lookup import Lookup
from pfspark.rules.change_sets import START
from pfspark.spark.execution.evaluator import Evaluator
from pfspark.spark.runtime.requirements import settings_for_table, validate_session
from pfspark.sync.control.options import Options
from pfspark.sync.table.attempt import Attempt
from pfspark.sync.table.change_sets.listing import Folder, Listing, Position, list_change_sets, open_folder
from pfspark.sync.table.change_sets.manifests import HeldDeletions
from pfspark.sync.table.delta.history import History, LoggedCommit, Match
from pfspark.sync.table.delta.layouts import Layout
from pfspark.sync.table.delta.names import NotDeltaError
from pfspark.sync.table.delta.view import TableView
from pfspark.sync.table.life import Action
from pfspark.sync.table.life.commit_times import true_times
from pfspark.sync.table.request import Request
from pfspark.sync.table.state.parts import Tally, UnsentRebuild
from pfspark.sync.table.state.pass_state import State
from pfspark.sync.table.state.records import Records, read_records

SEARCHED_COMMITS = 1_000
"""How much of its history shows whether a table without records has been synchronized before."""


@dataclass(frozen=True)
class Progress:
    """How far the earlier passes have come.

    Attributes:
        state: The last state that counts, or None in a first pass and in a reset.
        unconfirmed: The intended state of an interrupted pass whose write is in the table's history. Only a dry run goes on
            without confirming it, and takes it for the `state`.
        abandoned: The intended state of an interrupted pass whose write is missing from the table's history.
    """

    state: State | None
    unconfirmed: State | None = None
    abandoned: State | None = None


@dataclass(frozen=True)
class Rebuild:
    """A rebuild or an overwrite of the table that the other sites may lack.

    Attributes:
        micros: Its time.
        unsent: Its statement, if it has kept the table's log and no pass has sent it.
        is_sendable: Whether this pass may send its rows. Otherwise all edits of the table wait with it.
        is_counted: Whether its loss has been checked as a whole, so that the limit on deletions does not apply again.
        is_approved: Whether an administrator has approved that loss.
        is_load: Whether it only adds rows to those of the other sites, which need not know of it.
    """

    micros: int
    unsent: UnsentRebuild | None
    is_sendable: bool
    is_counted: bool
    is_approved: bool
    is_load: bool


@dataclass(frozen=True)
class Observation:
    """The two sides at the start of a pass.

    Attributes:
        table: The user's table, or None if it does not exist. Its history reaches back to the commit of the state.
        action: What the pass does with the table as a whole. `reseeding.enter_generation` sets it.
        former_state: The last state, if it no longer counts.
        outdated_table: The user's table, if it is to be replaced. `table` is then None, because no row of it counts.
        former_layout: The layout of the generation that a reseed replaces.
        rebuild: The rebuild that the ruling has found, if any.
        new_key: The key of the generation that the pass starts, if it does.
    """

    attempt: Attempt
    lookup: Lookup
    table: TableView | None
    records: Records
    progress: Progress
    listing: Listing
    action: Action = Action.SYNCHRONIZE
    former_state: State | None = None
    outdated_table: TableView | None = None
    former_layout: Layout | None = None
    rebuild: Rebuild | None = None
    new_key: tuple[str, ...] | None = None

    @property
    def request(self) -> Request:
        """What the call may do with the table."""
        return self.attempt.request

    @property
    def options(self) -> Options:
        """What this attempt may do."""
        return self.attempt.options

    @property
    def incarnation(self) -> int:
        """A number that starts at 1, and rises when this site recovers from a loss of the folder's data."""
        return self.listing.folder.incarnation

    @property
    def written_table(self) -> TableView | None:
        """The existing table that the pass would merge into or replace, or None if it must create one."""
        return self.table or self.outdated_table

    @property
    def source(self) -> str:
        """The ID that marks change sets as sent from this very table. It changes with the table's Delta ID."""
        return self.request.source_of(self.table.detail.id if self.table else None)

    @property
    def announcer(self) -> str:
        """The ID under which this sync tells the other sites how many deletions it holds back for approval.

        It is the ID of the sync, or its former one if the table has been renamed.
        """
        return next((each.folder.announcer for each in self.records.states if each.folder.announcer), self.request.pair)

    @property
    def announced_deletions(self) -> HeldDeletions | None:
        """The last count of held deletions that this sync has sent to the other sites, or None if it has sent none."""
        _, announced = self.listing.held_deletions.get(self.announcer, (None, None))
        return announced

    @property
    def state(self) -> State | None:
        """The checkpoint of the last pass that counts, or None if the table is synchronized for the first time or reset."""
        return self.progress.state

    @property
    def cursors(self) -> Mapping[str, int]:
        """For each writer, the number up to which the records have all its versions."""
        return self.state.folder.cursors if self.state else {}

    @property
    def tally(self) -> Tally:
        """The running counts of recorded keys and rows as of the last pass. They are zero without a state."""
        return self.state.tally if self.state else Tally()

    @property
    def new_commits(self) -> Sequence[LoggedCommit]:
        """The table's commits since the last pass, newest first. Without a state, these are all that were read."""
        if self.table is None:
            return []
        return self.table.history.after(self.state.table.commit.version if self.state and self.state.table.commit else -1)

    @property
    def user_commits(self) -> Sequence[LoggedCommit]:
        """The new commits that may have changed rows, other than the sync's last write."""
        own = self.state and self.state.table.marker
        return [each for each in self.new_commits if each.changes_rows and not (own and each.marker == own)]

    @property
    def new_rows(self) -> int | None:
        """An upper bound on the rows that the `user_commits` have inserted or updated, or None if the history gives none."""
        commits = [each for each in self.user_commits if each.operation != "DELETE"]
        are_counted = all((each.only_adds_rows or each.counts_changed_rows) and each.changed_rows is not None for each in commits)
        return sum(each.changed_rows or 0 for each in commits) if are_counted and self.shows_all_edits else None

    def time_of(self, version: int) -> int | None:
        """Return the time in microseconds at which a commit was really made, or None if the table's history does not have it."""
        commits = [each for each in self.table.history.commits if each.commit.version == version] if self.table else []
        return true_times(self.table, commits, self.state).get(version) if self.table else None

    @property
    def has_stray_commits(self) -> bool:
        """Whether users have changed rows since the last pass, at a time when this site was no writer."""
        table, state, periods = self.table, self.state, self.request.stray_periods
        if not (table and state and periods):
            return False
        # The versions of a table that was created again say nothing about what the last pass has seen.
        commits = self.user_commits if self.has_all_commits else table.history.commits
        times = true_times(table, [each for each in commits if each.changes_rows and not each.marker], state).values()
        since = 0 if self.has_all_commits else state.pass_step
        return any(each.contains(micros) for each in periods for micros in times if micros >= since)

    @property
    def is_repaired(self) -> bool:
        """Whether the table may have lost rows with its files, as after FSCK REPAIR, and that loss is neither sent nor undone."""
        return any(each.is_repair for each in self.user_commits) or bool(self.state and self.state.table.has_lost_rows)

    @property
    def has_all_commits(self) -> bool:
        """Whether the table's log still reaches back to the commit that the records describe."""
        commit = self.state and self.state.table.commit
        return bool(self.table and commit and self.table.history.match(commit) is Match.SAME)

    @property
    def shows_all_edits(self) -> bool:
        """Whether the `user_commits` account for every change since the last pass, so that not all rows need be compared.

        They do not if the log no longer reaches back to that pass, if its write may have hidden concurrent edits, or if a change
        of type has altered how CHAR values are padded.
        """
        table, state = self.table, self.state
        if not (table and state and self.has_all_commits) or state.table.has_hidden_edits:
            return False
        has_retyped = any(each.operation.startswith("CHANGE COLUMN") for each in self.new_commits)
        # A CHAR column pads its values when they are read, so a new length changes them without a write.
        return not has_retyped or state.table.padded_columns == table.padded_columns


def observe(attempt: Attempt, lookup: Lookup) -> Observation:
    """Read the table's log, the sync's last state and the list of the folder's change sets, without reading any rows.

    `lookup` is a recent view of the lake. If it lacks change sets that the state includes, it may be outdated, so the folder is
    listed again from the current one. Raise RefusedError if the store cannot synchronize the folder.
    """
    store = attempt.request.store
    records = read_records(store.tables, Evaluator(store.tables.session, store.runner.materializer), attempt.request.pair)
    table, progress = observe_table(attempt, records)
    listing = _list_folder(attempt, lookup, progress.state)
    if is_behind(listing, progress.state):
        with store.new_pass():
            listing = _list_folder(attempt, store.current(), progress.state)
    return Observation(attempt, listing.lookup, table, records, progress, listing)


def _list_folder(attempt: Attempt, lookup: Lookup, state: State | None) -> Listing:
    """List the change sets in the table's folder, starting from the position that `state` has reached.

    The listing is in the generation of the state if the folder shows no later one.
    """
    store = attempt.request.store
    folder = open_folder(lookup, store.org, store.name, store.root, store.root_path)
    return list_change_sets(lookup, position_of(attempt, state, folder)).at_least(state.folder.generation if state else None)


def is_behind(listing: Listing, state: State | None) -> bool:
    """Return whether a listing of the folder lacks change sets that an earlier pass has already processed.

    Either the listing is older than the `state`, or the folder has lost them. Different generations are not compared.
    """
    if state is None or state.folder.generation != listing.generation:
        return False
    last = {each.manifest.writer: each.manifest.number for each in sorted(listing.sets, key=lambda each: each.manifest.number)}
    # `START` is lower than every number, so a writer that the listing lacks counts as behind.
    return any(last.get(writer, START) < cursor for writer, cursor in state.folder.cursors.items())


def observe_table(attempt: Attempt, records: Records, history: History | None = None) -> tuple[TableView | None, Progress]:
    """Open the user's table, and find out from its history whether the last pass has completed its write.

    Return the table, or None if it does not exist, and the progress, which has the state from which this pass starts. The history
    is loaded back to that state, or for `SEARCHED_COMMITS` commits if there is none. Its latest commits are read unless the
    caller passes them as `history`.
    """
    spark, name = attempt.request.store.tables.spark, attempt.request.name
    try:
        table = TableView.find(spark, name, records.states[0].table.known_table if records.states else None, history)
    except NotDeltaError:
        if not records.states:
            raise
        table = None  # a view or a table of another format has taken the place of the replicated one
    validate_session(spark, settings_for_table(is_partitioned_by_time=bool(table and table.time_partitions)))
    # These are the last state and, if that is only intended, the one before it.
    for state in records.unsettled_states:
        table = table and _with_history_since(table, state)
    progress = _find_progress(records, table)
    if table and attempt.last_version is not None:
        table = table.with_history_from(attempt.last_version).as_of(attempt.last_version)
    if attempt.options.reset:
        progress = replace(progress, state=None)
    if table and progress.state is None:
        table = table.with_history_from(table.commit.version - SEARCHED_COMMITS)
    return table, progress


def position_of(attempt: Attempt, state: State | None, folder: Folder) -> Position:
    """Return where to start listing a folder, so that the changes which earlier passes have finished with are skipped.

    Without a state, everything is listed. A pass that compares all rows keeps the cursors, but reads those changes again.
    """
    if state is None:
        return Position(folder)
    return Position(folder, state.folder.cursors) if attempt.is_full else state.folder.position_in(folder)


def _with_history_since(table: TableView, state: State) -> TableView:
    """Return the table with the history that shows its commits since a state, including any intended write."""
    if state.table.commit:
        return table.with_history_of(state.table.commit)
    # The state's pass was about to create or replace the table. `after` is the version that its write was to follow.
    assert state.intention is not None
    return table.with_history_from(state.intention.after)


def _find_progress(records: Records, table: TableView | None) -> Progress:
    """Return the state from which the pass starts, given that the last one may have been interrupted.

    If the latest state is only intended, the table's history decides. If it has a commit with that state's marker, the write took
    place and only needs to be confirmed. Otherwise that state is abandoned, and the one before it counts.
    """
    [last, earlier, *_] = *records.states, None, None
    if last is None or not last.is_intended:
        return Progress(last)
    if table and (write := table.history.marked(last.table.marker)):
        return Progress(last.with_write_found(table, write.commit), unconfirmed=last)
    return Progress(earlier, abandoned=last)
