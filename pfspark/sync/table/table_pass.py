"""One pass over a table.

It may be killed at any point:

1. It submits the table's edits as a change set. If that is all it gets to do, the next pass finds this change set in the folder,
   and takes its versions for those that the table has had.
2. It appends its records, as intended.
3. It writes the table in one commit, unless a user has changed one of these rows meanwhile. Then it starts again.
4. It confirms the records. If it does not get to that, the next pass looks for the commit in the table's history.
"""

from __future__ import annotations

import logging
import uuid
from collections import Counter
from collections.abc import Iterable

from pyspark.sql import DataFrame

from pfspark.errors import RefusedError, UsageError
from pfspark.model.units import counted
from pfspark.rules.row_decisions import Wait
from pfspark.spark.data.relation import Relation
from pfspark.spark.graph.dag import rule
from pfspark.sync.clock import ClockWarnings
from pfspark.sync.exclusion import Renew
from pfspark.sync.first_pass import waiting_notice
from pfspark.sync.holds import Holds
from pfspark.sync.options import Counts, Reports
from pfspark.sync.sync_pass import COUNTS
from pfspark.sync.table import batches, columns, compaction, notices, table_writes
from pfspark.sync.table.comparison import Comparison
from pfspark.sync.table.manifests import Manifest
from pfspark.sync.table.notices import Notice
from pfspark.sync.table.records import Records, State, Tally, next_step
from pfspark.sync.table.request import Request
from pfspark.sync.table.survey import Survey
from pfspark.sync.table.table_writes import TableChangedError
from pfspark.sync.table.user_table import CHANGE_FEED, UserTable
from pfspark.sync.table.values import Values

logger = logging.getLogger(__name__)

ATTEMPTS = 3
"""How often a pass starts. The last attempt compares all rows, in case a writer has bypassed the change feed."""


class TablePass:
    """One pass, with its attempts.

    Attributes:
        counts: The `COUNTS`, in rows.
        has_edits: Whether it has submitted any edit.
    """

    def __init__(self, request: Request, reports: Reports, renew: Renew, holds: Holds, clock_warnings: ClockWarnings) -> None:
        self._request, self._reports, self._renew, self._clock_warnings = request, reports, renew, clock_warnings
        self._holds, self.counts, self.has_edits = holds, Counter[str](), False

    def result(self) -> Counts:
        """Return the counts as the API does."""
        return {self._request.store.root_path: {name: self.counts[name] for name in COUNTS}}

    def run(self) -> None:
        """Make the pass. See `Lake.sync_table` for the errors."""
        for attempt in range(1, ATTEMPTS + 1):
            try:
                with self._request.store.new_pass():
                    return self._attempt(is_full=self._request.is_full or attempt == ATTEMPTS)
            except TableChangedError as error:
                logger.info("Starting the pass again, because %s has changed: %r", self._request.name.shown, error.__cause__)
        self._report([("the table was not written, because its users keep changing the same rows. Repeat the sync", 1)])

    def _report(self, found: Iterable[Notice]) -> None:
        for reason, amount in found:
            self.counts["unkept"] += amount
            self._reports.left_out(self._request.store.root_path, reason)

    def _attempt(self, *, is_full: bool) -> None:
        request, options, survey = self._request, self._request.options, Survey(self._request)
        self._clock_warnings.check(request.store, survey.lookup)
        if obstacle := self._obstacle(survey):
            return self._report([obstacle])
        if not (survey.listing.complete or (options.pulls and survey.table)):
            return self._report(notices.of_folder(survey))
        of_folder = [*notices.of_folder(survey)]
        if survey.state and not (survey.has_work or self._holds.request or {*survey.state.held} != {*self._holds.current}):
            self.counts["known"] = survey.state.known
            return self._report([*of_folder, *survey.state.notices])

        self._renew()
        comparison = Comparison(survey, self._holds, is_full=is_full)
        values, totals = Values(comparison), comparison.totals
        if comparison.sent and options.wait and request.store.runner.is_rolled_back(request.store.org):
            cause = "the lake was rolled back, and no round has recovered it yet"
            return self._report([(waiting_notice(cause, options, "row"), comparison.sent)])
        state = _state_after(comparison, [*notices.of_rows(comparison)])
        if survey.table and totals["written"]:
            table_writes.check_constraints(survey.table, _in_session(comparison, values.writes()), survey.schema, survey.key)
        if options.dry_run:
            self.counts.update(pulled=totals["sent_rows"], deleted=totals["sent_deletions"])
        else:
            self._commit(comparison, values, state)
            self._holds.replace(comparison.held_rows)
        self.counts.update(
            pushed=totals["written"], expunged=totals["removed"], known=comparison.untouched_rows + totals["known"]
        )
        self._report([*of_folder, *state.notices])

    def _obstacle(self, survey: Survey) -> Notice | None:
        """Return why the pass cannot start yet."""
        request, options = self._request, self._request.options
        if survey.table is None and survey.abandoned is None:  # otherwise the files are those of an interrupted creation
            request.name.require_no_files(request.store.tables.spark)
        if survey.table is None and not options.pushes:
            error = RefusedError if options.watch else UsageError  # a watching sync waits for the table
            raise error(f"Table {request.name.shown} does not exist. Check its name, or use --direction push to create it.")
        if survey.table is None and not survey.listing.sets:
            return f"table {request.name.shown} does not exist, and no rows have arrived in the folder to create it from", 1
        if options.wait and (cause := survey.lag()):
            return waiting_notice(cause, options, "row"), 1
        return None

    def _commit(self, comparison: Comparison, values: Values, state: State) -> None:
        survey, request, records = comparison.survey, self._request, comparison.survey.records
        self._renew()
        if records.is_outdated():  # a lease can end during a long comparison
            raise TableChangedError
        if survey.abandoned:
            records.discard(survey.abandoned)
        if survey.confirmed:
            records.append(survey.confirmed)
        self._send(comparison, values)
        counts_superseded = request.options.pulls and compaction.may_be_mostly_superseded(survey, state, comparison.sent)
        if counts_superseded:
            state.tally.unchecked = 0
        self._advise_feed(survey, state)
        self._renew()
        state = self._push(comparison, values, state)
        if survey.state is None and records.states:
            records.discard_before(state)
        self._renew()
        if counts_superseded or (comparison.sent and len(survey.own_sets) >= compaction.MAX_CHANGE_SETS):
            self.has_edits |= compaction.compact(request, state, counts_superseded=counts_superseded)
        Records(request.store.tables, comparison.evaluator, request.pair).rewrite_if_due(state)

    def _send(self, comparison: Comparison, values: Values) -> None:
        """Submit the table's edits."""
        survey, rows, deletions = comparison.survey, comparison.totals["sent_rows"], comparison.totals["sent_deletions"]
        if survey.table is None or not (comparison.sent or survey.must_announce):
            return
        manifest = Manifest(
            id=uuid.uuid4().hex, writer=survey.writer, previous=survey.previous, number=survey.number, versions=comparison.sent,
            key=survey.key, columns=survey.table.schema.jsonValue(), source=survey.source, commit=survey.table.commit,
            approved=((survey.floor, survey.number),) if comparison.sends_approved else (),
        )  # fmt: skip
        self._reports.progress(0, manifest.versions)
        self._request.store.submit_rows(batches.posts(values.outgoing(), manifest))
        self.has_edits = True
        self.counts.update(pulled=rows, deleted=deletions)
        self._reports.progress(manifest.versions, manifest.versions)
        if deletions and survey.state and survey.state.commit and Wait.PULL not in survey.state.held and survey.user_commits:
            restore = f"RESTORE TABLE {survey.table.name.sql} TO VERSION AS OF {survey.state.commit.version}"
            logger.warning(
                "Deleted %s. To undo all changes since the last pass, including those that arrive from other sites, run `%s`.",
                counted(deletions, "row"), restore,
            )  # fmt: skip

    def _advise_feed(self, survey: Survey, state: State) -> None:
        if (table := survey.table) and not (table.is_enabled(CHANGE_FEED) or state.is_feed_advised):
            state.is_feed_advised = True
            logger.warning(
                "Table %s has no change feed, so each pass after a change compares all its rows. For faster passes, run "
                "`ALTER TABLE %s SET TBLPROPERTIES (%s = true)`.", table.name.shown, table.name.sql, CHANGE_FEED,
            )  # fmt: skip

    def _push(self, comparison: Comparison, values: Values, state: State) -> State:
        """Write the table and the records, and return the state that then counts."""
        survey, request, totals = comparison.survey, self._request, comparison.totals
        table, amount = survey.table, totals["written"] + totals["removed"]
        if table and survey.pushes and survey.missing_columns:
            table = _with_folder_columns(survey, table)
            state.columns = table.schema.jsonValue()
        updated = _updated_records(comparison)
        if table and not amount:
            survey.records.append(state, updated)
            return state
        state.marker = f"{request.marker_prefix}{state.step}"
        survey.records.append(state.model_copy(update={"is_intended": True}), updated)
        self._reports.progress(0, amount)
        writes = _in_session(comparison, values.writes())
        if table:
            table_writes.merge(table, writes, survey.schema, survey.key, state.marker)
        else:
            table_writes.create(request.name, writes, survey.schema, state.marker)
        self._reports.progress(amount, amount)
        state = _after_write(request, state)
        survey.records.append(state)
        return state


def _in_session(comparison: Comparison, rows: DataFrame) -> DataFrame:
    """Return rows for the table, in the session that suits a statement which reads all of it."""
    table = comparison.survey.table
    size = max(table.estimated_rows if table else 0, comparison.survey.tally.rows, comparison.reader.count)
    return comparison.evaluator.frame(Relation(lambda _spark: rows, estimated_rows=size))


def _with_folder_columns(survey: Survey, table: UserTable) -> UserTable:
    table_writes.alter(table, survey.missing_columns)
    altered = UserTable(table.spark, table.name)
    if altered.id != table.id or columns.lacking(altered.schema, survey.schema):
        raise TableChangedError
    return altered


def _updated_records(comparison: Comparison) -> Relation:
    decisions = comparison.decisions
    if comparison.totals["updated_records"] == comparison.totals["keys"]:
        return decisions
    return comparison.evaluator.view(_updated(decisions.node))


@rule(like="decisions", inline=True)
def _updated(decisions: DataFrame) -> DataFrame:
    return decisions.where("is_updated")


def _state_after(comparison: Comparison, lasting: list[Notice]) -> State:
    """Return the state that holds once the decisions are carried out."""
    survey, totals, before = comparison.survey, comparison.totals, comparison.survey.tally
    last, table, sent = survey.state, survey.table, comparison.sent
    cursors = dict(survey.cursors)
    for each in (each for each in survey.incoming if each not in survey.past_gaps):
        cursors[each.writer] = max(each.number, cursors.get(each.writer, each.number))
    if sent or survey.must_announce:
        cursors[survey.writer] = survey.number
    tally = Tally(
        keys=before.keys + totals["new_keys"],
        rows=comparison.untouched_rows + totals["rows_after"],
        stored=before.stored + totals["updated_records"],
        writes=before.writes + 1,
        unchecked=before.unchecked + sent + comparison.reader.count,
        waiting={each: before.waiting.get(each, 0) - totals[f"waited_for_{each}"] + totals[f"wait_for_{each}"] for each in Wait},
    )
    step = next_step(max((each.step for each in survey.records.states), default=0))
    return State(
        step=step,
        first_step=last.first_step if last else step,
        marker=last.marker if last else None,
        writer=survey.writer,
        key=survey.key,
        table_id=table.id if table else None,
        commit=table.commit if table else None,
        columns=(table.schema if table else survey.schema).jsonValue(),
        incarnation=survey.incarnation,
        cursors=cursors,
        past_gaps=[each.id for each in survey.past_gaps] if survey.reads_others else [],
        options=survey.options_digest,
        held=[*comparison.held],
        is_feed_advised=last is not None and last.is_feed_advised,
        known=comparison.untouched_rows + totals["known"] + totals["shown_edits"] + totals["written"],
        notices=lasting,
        tally=tally,
    )


def _after_write(request: Request, state: State) -> State:
    """Move the state past the sync's own commit unless a user's precedes it, so that the next pass need not read its changes."""
    table = UserTable(request.store.tables.spark, request.name)
    commit = state.commit
    if state.table_id in (None, table.id):
        for each in reversed(table.history_from(commit.version + 1 if commit else 0)):
            if each.changes_rows and each.marker != state.marker:
                break
            commit = each.commit
    if commit is None:  # the new table was replaced at once
        raise TableChangedError
    return state.model_copy(update={"table_id": state.table_id or table.id, "commit": commit})
