"""One pass over a table, as a chain of the steps in `steps`.

Nothing is changed before `_carry_out`, which may be killed at any point:

1. It submits the table's edits as a change set. If that is all it gets to do, the next pass finds this change set in the folder,
   and takes its versions for those that the table has had.
2. It appends its records, as intended.
3. It writes the table in one commit, unless a user has changed one of these rows meanwhile. Then it starts again.
4. It confirms the records. If it does not get to that, the next pass looks for the commit in the table's history.
"""

from __future__ import annotations

import logging
from dataclasses import dataclass

from pfspark.sync.clock import ClockWarnings
from pfspark.sync.exclusion import Renew
from pfspark.sync.holds import Holds
from pfspark.sync.table import compaction, table_writes
from pfspark.sync.table.notices import PassLog
from pfspark.sync.table.records import State
from pfspark.sync.table.request import Request
from pfspark.sync.table.steps.decisions import Decisions, decide
from pfspark.sync.table.steps.deletion_limit import Held, limit_deletions
from pfspark.sync.table.steps.inputs import read_inputs
from pfspark.sync.table.steps.next_state import next_state
from pfspark.sync.table.steps.observation import observe
from pfspark.sync.table.steps.obstacles import find_obstacle, find_rollback
from pfspark.sync.table.steps.plan import Plan, has_work, make_plan
from pfspark.sync.table.steps.reporting import folder_notices, row_notices
from pfspark.sync.table.steps.scope import choose_keys
from pfspark.sync.table.steps.sending import advise_feed, send
from pfspark.sync.table.steps.situation import classify
from pfspark.sync.table.steps.values import Composed, compose_rows, fills_empty_table, rows_to_write
from pfspark.sync.table.steps.writing import settle_interrupted_pass, write
from pfspark.sync.table.table_writes import TableChangedError

logger = logging.getLogger(__name__)

ATTEMPTS = 3
"""How often a pass starts. The last attempt compares all rows, in case a writer has bypassed the change feed."""


@dataclass(frozen=True)
class Supervisor:
    """What the sync provides to a pass: its `log`, the renewal of its lease, its held deletions and its warnings."""

    log: PassLog
    renew: Renew
    holds: Holds
    clock_warnings: ClockWarnings


def run_pass(request: Request, supervisor: Supervisor) -> None:
    """Make a pass, and start it again if users change the rows that it is about to write. `Lake.sync_table` lists the errors."""
    for attempt in range(1, ATTEMPTS + 1):
        try:
            with request.store.new_pass():
                return _attempt(request, supervisor, compares_all=request.is_full or attempt == ATTEMPTS)
        except TableChangedError as error:
            logger.info("Starting the pass again, because %s has changed: %r", request.name.shown, error.__cause__)
    supervisor.log.report([("the table was not written, because its users keep changing the same rows. Repeat the sync", 1)])


def _attempt(request: Request, supervisor: Supervisor, *, compares_all: bool) -> None:
    """Find out from the logs alone whether there is work, and do it."""
    log = supervisor.log
    observed = observe(request)
    supervisor.clock_warnings.check(request.store, observed.lookup)
    classified = classify(observed)
    if obstacle := find_obstacle(observed, classified.situation):
        return log.report([obstacle])
    if not (observed.listing.sets or request.options.pulls):
        return None
    plan = make_plan(observed, classified)
    if not (observed.listing.complete or (request.options.pulls and observed.table)):
        return log.report(folder_notices(plan))
    if observed.state and not has_work(plan, supervisor.holds):
        log.counts["known"] = observed.state.known
        return log.report([*folder_notices(plan), *observed.state.notices])
    supervisor.renew()
    return _synchronize_rows(plan, supervisor, compares_all=compares_all)


def _synchronize_rows(plan: Plan, supervisor: Supervisor, *, compares_all: bool) -> None:
    """Compare the two sides, decide about each key, and carry the decisions out."""
    observed, log = plan.observed, supervisor.log
    scope = choose_keys(plan, compares_all=compares_all)
    inputs = read_inputs(plan, scope)
    decisions = decide(plan, inputs)
    decisions, held = limit_deletions(decisions, supervisor.holds)
    decisions, composed = compose_rows(decisions)
    totals = decisions.totals
    if rollback := find_rollback(observed, totals.sent):
        return log.report([rollback])
    if (totals.written or totals.removed or not observed.table) and not fills_empty_table(decisions):
        decisions = decisions.materialized()
    if observed.table and totals.written:
        table_writes.check_constraints(observed.table, rows_to_write(decisions, composed), plan.columns.schema, plan.columns.key)
    state = next_state(decisions, held, [*row_notices(decisions, held)])
    if observed.request.options.dry_run:
        log.counts.update(pulled=totals.sent_rows, deleted=totals.sent_deletions)
    else:
        _carry_out(decisions, composed, held, state, supervisor)
    log.counts.update(pushed=totals.written, expunged=totals.removed, known=decisions.untouched_rows + totals.known)
    return log.report([*folder_notices(plan), *state.notices])


def _carry_out(decisions: Decisions, composed: Composed | None, held: Held, state: State, supervisor: Supervisor) -> None:
    """Send, write, confirm and compact. The lease is renewed between these, because each can take long."""
    observed, totals, log = decisions.plan.observed, decisions.totals, supervisor.log
    request = observed.request
    supervisor.renew()
    settle_interrupted_pass(observed)
    if send(decisions, held, log.reports):
        log.has_edits = True
        log.counts.update(pulled=totals.sent_rows, deleted=totals.sent_deletions)
    advise_feed(observed)
    due, state = compaction.schedule(request, observed.listing, state, totals.sent)
    supervisor.renew()
    state = write(decisions, composed, state, log.reports)
    if observed.state is None and observed.records.states:
        observed.records.discard_before(state)
    supervisor.renew()
    log.has_edits |= compaction.compact(request, state, due)
    observed.records.rewrite_if_due(state)
    supervisor.holds.replace(held.rows)
