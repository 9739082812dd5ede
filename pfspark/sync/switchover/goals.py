"""Follow one table of this site until a pass has sent every commit that it had at the start."""

from __future__ import annotations

from collections.abc import Hashable

from pyspark.sql import SparkSession

from pfspark.model.units import counted
from pfspark.query.syncs import table_overview
from pfspark.query.syncs.sync_health import Health, Problem
from pfspark.rules.row_decisions import Wait
from pfspark.storage import locations
from pfspark.sync.switchover.sites import LakeView, Report
from pfspark.sync.table.change_sets import generations
from pfspark.sync.table.delta.history import Match
from pfspark.sync.table.delta.names import NotDeltaError, TableName
from pfspark.sync.table.delta.view import TableView
from pfspark.sync.table.life import Change
from pfspark.sync.table.life.identity import find_change
from pfspark.sync.table.state.parts import FolderPosition
from pfspark.sync.table.state.pass_state import State
from pfspark.sync.table.table_sync import reporting_failures

_CONTINUING_LOG = (Change.NONE, Change.OVERWRITTEN, Change.REBUILT, Change.INCOMPATIBLE)
"""The changes after which the table's log still has the commit of the state."""
_KEEP_REPLICATING = "Keep replicating at this site."


def lineage(position: FolderPosition) -> Hashable:
    """Return a key that is equal for states of which the later one only adds to the earlier.

    Another site may skip the states of one lineage altogether, as it does if the table is rebuilt twice while it is away.
    """
    return position.writer, generations.order_of(position.generation), frozenset(position.past_gaps)


class AwaitedTable:
    """A table of this site during a wait.

    Attributes:
        health: Its health at the start.
        start: The table with the commits that are awaited, or None if it does not exist.
        goals: The first state of each `lineage` that has sent these commits. It is enough to reach one.
        report: What this site has recorded about it at the last `update`.
    """

    def __init__(self, spark: SparkSession, health: Health, view: LakeView) -> None:
        """Note the table's latest commit."""
        self._spark, self.health, self.goals = spark, health, dict[Hashable, State]()
        self.report: Report = view.report(health.store, health, health.target)
        self._examined_step: int | None = None
        with reporting_failures(f"Table {self.name} cannot be read"):
            self.start = self._open()
            self._add_goal(self.start)

    @property
    def name(self) -> str:
        """The table's name as its user has written it."""
        return table_overview.name_of(self.health)

    @property
    def is_absent(self) -> bool:
        """Whether there is nothing to send: the table did not exist at the start, and no drop of it waits to be sent."""
        return self.start is None and (self.report.is_excluded or all(each.is_retired for each in self.report.states))

    def update(self, view: LakeView) -> None:
        """Take note of this site's latest pass. The table is read only if that may have given a new goal."""
        self.report = view.report(self.health.store, self.health, self.health.target)
        if self.start is None and self.report.health is None:  # it may have been moved, rather than dropped
            self.report = view.report(self.health.store, self.health)
            self.health = self.report.health or self.health
            with reporting_failures(f"Table {self.name} cannot be read"):
                self.start = self._open() if self.report.health else None
        if latest := self.report.confirmed:  # a recovery may have withdrawn what an earlier state had sent
            self.goals = {each: goal for each, goal in self.goals.items() if goal.folder.incarnation == latest.folder.incarnation}
        if self._candidate():
            with reporting_failures(f"Table {self.name} cannot be read"):
                self._add_goal(self._open())

    def unsent(self) -> str | None:
        """Return sentences about what this site has not sent and why, or None if there is a goal."""
        report, state = self.report, self.report.confirmed
        if any(each["problem"] == Problem.DIFFERS for each in report.problems):
            return f"This site's table may have changes that no pass finds. It is reported as {report.explanation}"
        if state and state.folder.generation and state.is_retired:
            site = generations.store_of(state.folder.generation.founder)
            return f"Site {site} has dropped it, so it is no longer replicated. Drop it here too, or name the other tables."
        if self.goals:
            return None
        remedy = _KEEP_REPLICATING
        if self.start is None:
            cause = "It does not exist at this site any more."
        elif state is None:
            cause = "This site has not replicated it yet."
        elif rows := state.tally.waiting.get(Wait.SEND):
            cause = f"This site has not sent its changes of {counted(rows, 'row')}."
            remedy = "Replicate here without --no-delete and --direction receive."
        else:
            cause = f"This site has not sent its commits up to version {self.start.commit.version}."
        if report.is_excluded:
            return f"{cause} This site excludes it. Replicate it, or name the other tables."
        return f"{cause} It is reported here as {report.explanation}" if report.problems else f"{cause} {remedy}"

    def _open(self) -> TableView | None:
        target, state = self.health.target, self.report.confirmed
        name = TableName(self.name, target, locations.resolve_table(self._spark, target)[1])
        name = name.with_columns(self.report.spec.columns)
        try:
            return TableView.find(self._spark, name, state.table.known_table if state else None)
        except NotDeltaError:  # a view or a table of another format has no commits
            return None

    def _candidate(self) -> State | None:
        """Return the last state if it has sent all edits up to its commit, is of a new lineage and was not examined before."""
        state = self.report.confirmed
        if state is None or state.step == self._examined_step or lineage(state.folder) in self.goals:
            return None
        return state if state.has_sent_all_edits and not state.is_retired else None

    def _add_goal(self, table: TableView | None) -> None:
        """Make the last state a goal if it includes the awaited commits. `table` must have been opened after it was read."""
        if table is None or (state := self._candidate()) is None or state.table.commit is None:
            return
        self._examined_step = state.step
        if self.start is None or not _continues(table, self.start):
            self.start = table  # the commits of a table that has been replaced can no longer be sent
        if is_state_of(table := table.with_history_of(state.table.commit), state):
            awaited = self.start.commit.version
            later = [each for each in table.history.after(state.table.commit.version) if each.commit.version <= awaited]
            # A pass stores no state for a few commits of maintenance. Any other commit gives it work.
            if len(later) >= awaited - state.table.commit.version and all(each.keeps_metadata for each in later):
                self.goals[lineage(state.folder)] = state


def is_state_of(table: TableView, state: State) -> bool:
    """Return whether a state describes a version in this table's log. The history must reach back to that version."""
    assert state.table.commit is not None
    return find_change(table, state, table.history.after(state.table.commit.version)).change in _CONTINUING_LOG


def _continues(table: TableView, earlier: TableView) -> bool:
    """Return whether a table has the log of an `earlier` one. CREATE OR REPLACE keeps the log, but can change the ID."""
    match = table.with_history_of(earlier.commit).history.match(earlier.commit)
    return match is Match.SAME or (match is Match.UNKNOWN and table.detail.id == earlier.detail.id)
