"""Compare another site's table with the goals of this site's."""

from __future__ import annotations

from collections.abc import Iterator
from datetime import UTC, datetime

from pfspark.model.output_schemas import JsonRecord
from pfspark.model.units import counted
from pfspark.rules.change_sets import START
from pfspark.rules.row_decisions import Wait
from pfspark.storage.rounds.cursors import from_micros
from pfspark.sync.switchover.goals import AwaitedTable, is_state_of
from pfspark.sync.switchover.sites import LakeView, Report
from pfspark.sync.table.change_sets.generations import order_of, store_of
from pfspark.sync.table.life.observation import SEARCHED_COMMITS
from pfspark.sync.table.planning.situation import NUMBERS_PER_COMMIT
from pfspark.sync.table.state.parts import FolderPosition
from pfspark.sync.table.state.pass_state import State
from pfspark.sync.table.table_sync import reporting_failures

_KEEP_REPLICATING = "Keep replicating at all sites."


class Arrival:
    """An awaited `table` at another `site`.

    Attributes:
        missing: What the site lacked at the last `update` and why, or None if all had arrived.
    """

    def __init__(self, table: AwaitedTable, site: str) -> None:
        """Nothing has arrived until `update` finds so."""
        self.table, self.site = table, site
        self.missing: str | None = "The site has not been read."
        self._report: Report | None = None

    def update(self, view: LakeView | str) -> None:
        """Compare the table with the site's lake, which must have been read before this lake. A text is the error of that read.

        An earlier success does not count, because the site may have lost the table since.
        """
        obstacle: str | None
        if isinstance(view, str):
            self._report, obstacle = None, view
        else:
            self._report = view.report(self.site, self.table.health)
            obstacle = self._obstacle(self._report)
        if not self.table.report.spec.lists(self.site):
            obstacle = f"The organization's file does not list site {self.site} for it. Name the other tables or sites."
        causes = [each for each in (self.table.unsent(), obstacle) if each]
        if self._report and self.table.goals and not causes:
            causes = [*filter(None, [self._unapplied(self._report)])]
        self.missing = " ".join(causes) or None

    @property
    def is_unwanted(self) -> bool:
        """Whether the site is not meant to have the table, according to this site's file or to the other site's last call."""
        return not self.table.report.spec.lists(self.site) or bool(self._report and self._report.is_excluded)

    def _obstacle(self, report: Report) -> str | None:
        """Return why the site's table cannot count, whatever its cursors are, or None."""
        if report.is_older_release:
            return f"Site {self.site} runs an older release of pfspark. Upgrade it there."
        if report.is_excluded:
            return f"Site {self.site} excludes it. Replicate it there, or name the other tables or sites."
        if any(each.is_retired for each in report.states):
            return f"Site {self.site} no longer replicates it, because it was dropped."
        # A pass that fails or waits leaves the state as it was, even if the table has lost its rows.
        if report.problems:
            return f"At site {self.site}, it is reported as {report.explanation}"
        if report.confirmed is None:
            return f"Site {self.site} has no copy yet. {_KEEP_REPLICATING}"
        if (ours := self.table.report.sum) and (theirs := report.sum) and ours.contradicts(theirs):
            return f"It differs from the table of site {self.site}, which has applied the same changes. Verify it at both sites."
        return next((cause for state in report.states for cause in self._waiting_rows(state)), None)

    def _waiting_rows(self, state: State) -> Iterator[str]:
        """Yield why a table may lack versions below its cursors. An unsent edit keeps a version from being written too."""
        if rows := state.tally.waiting.get(Wait.WRITE):
            remedy = "Replicate there without --no-delete and --direction send."
            yield f"Site {self.site} has not written the changes of {counted(rows, 'row')}. {remedy}"
        if rows := state.tally.waiting.get(Wait.SEND):
            remedy = "Replicate there without --no-delete and --direction receive, or discard them with --refill."
            yield f"Users of site {self.site} have changed {counted(rows, 'row')}, which it has not sent. {remedy}"
        if state.table.unsent_rebuild or state.is_in_doubt or state.table.has_hidden_edits or state.layout.pending_layout:
            yield f"Site {self.site} has not finished its last pass. {_KEEP_REPLICATING}"

    def _unapplied(self, report: Report) -> str | None:
        """Return which changes the site has not applied, or None if it has reached a goal."""
        if (ours := self.table.report.confirmed) and any(_is_on_other_branch(each, ours) for each in report.states):
            return f"It has changes of this site that this lake does not know, as after a restore. {_KEEP_REPLICATING}"
        lacking = [_lacking(report, goal.folder) for goal in self.table.goals.values()]
        stores = (
            lacking[-1] if all(lacking) else {store_of(writer) for each in report.states for writer in each.folder.superseding}
        )
        if not stores:
            return None
        origins = " and ".join("this site" if each == self.table.health.store else f"site {each}" for each in sorted(stores))
        if self.table.report.problems:
            remedy = f"It is reported here as {self.table.report.explanation}"
        elif report.health and report.health.table and report.health.table.round is None:
            remedy = "Replicate there without --direction send."
        else:
            remedy = _KEEP_REPLICATING
        return f"It lacks changes of {origins}. {remedy}"

    def record(self) -> JsonRecord:
        """Return the `table_arrival` record for the last `update`."""
        health, state = self.table.health, self._report and self._report.confirmed
        with reporting_failures(f"Table {self.table.name} cannot be read"):
            since = min(self._lacking_since(self._report), default=None) if self.missing and self._report else None
        lag_s = max(0, int((datetime.now(UTC) - since).total_seconds())) if since else None
        conflicts, there = state.tally.conflicts if state else None, self._report and self._report.health
        if conflicts is not None and there and there.table:
            conflicts += there.table.stubs
        return {
            "kind": "table_arrival", "org": health.org, "store": health.store, "table": self.table.name, "site": self.site,
            "arrived": self.missing is None, "lag_s": lag_s if self.missing else 0,
            "conflicts": conflicts, "missing": self.missing,
        }  # fmt: skip

    def _lacking_since(self, report: Report) -> Iterator[datetime]:
        """Yield the times of this site's changes that the site lacks. A waiting row counts from the pass that has reported it."""
        ours, theirs = self.table.report.confirmed, report.confirmed
        yield from self._unapplied_commits(report)
        if not self.table.goals:
            yield from _problem_times(self.table.report)
        for state, direction in (ours, Wait.SEND), (theirs, Wait.WRITE):
            if state and state.tally.waiting.get(direction):
                yield from_micros(state.pass_step)
                yield from _problem_times(report) if state is theirs else ()

    def _unapplied_commits(self, report: Report) -> Iterator[datetime]:
        """Yield the times of the users' commits that follow the last one which the site has applied."""
        table, ours, theirs = self.table.start, self.table.report.confirmed, report.confirmed
        if table is None:
            return
        applied = -1
        if ours and ours.table.commit and theirs and is_state_of(table.with_history_of(ours.table.commit), ours):
            if ours.folder.generation and order_of(theirs.folder.generation) < order_of(ours.folder.generation):
                if store_of(ours.folder.generation.founder) == self.table.health.store:
                    yield from_micros(ours.folder.generation.micros)
                applied = ours.table.commit.version
            elif (cursor := theirs.folder.cursors.get(ours.folder.writer, START)) >= ours.folder.cursors.get(
                ours.folder.writer, START
            ):
                applied = ours.table.commit.version
            else:
                applied = cursor // NUMBERS_PER_COMMIT
        oldest_read = table.commit.version - SEARCHED_COMMITS
        if theirs and applied < oldest_read:  # the site's last pass stands in for the commits that are too many to read
            yield from_micros(theirs.pass_step)
        for each in table.with_history_from(max(applied, oldest_read)).history.after(applied):
            if each.changes_rows and each.changed_rows != 0 and not each.marker:
                yield from_micros(each.commit.micros)


def _is_on_other_branch(theirs: State, ours: State) -> bool:
    """Return whether another table has applied a change set of this one's writer that its latest state lacks.

    Its cursor then stands for other changes than this table has sent, unless a pass is just about to store its state.
    """
    cursor, own_cursor = (each.folder.cursors.get(ours.folder.writer, START) for each in (theirs, ours))
    tokens = {each.folder.tokens.get(ours.folder.writer) for each in (theirs, ours)} - {None}
    return cursor > own_cursor or (cursor == own_cursor and len(tokens) > 1)


def _lacking(report: Report, goal: FolderPosition) -> set[str]:
    """Return the stores whose changes a table may lack to have reached a goal."""
    stores = set[str]()
    for state in report.states:
        if order_of(state.folder.generation) != order_of(goal.generation):
            is_behind = order_of(state.folder.generation) < order_of(goal.generation)
            return {store_of(goal.generation.founder if goal.generation and is_behind else goal.writer)}
        stores |= {
            store_of(writer) for writer, cursor in goal.cursors.items() if state.folder.cursors.get(writer, START) < cursor
        }
        if not {*goal.past_gaps} <= {*state.folder.past_gaps}:  # no cursor covers the change sets that follow lost ones
            stores.add(store_of(goal.writer))
    return stores


def _problem_times(report: Report) -> Iterator[datetime]:
    return (datetime.fromisoformat(each["since"]) for each in report.problems if each["since"])
