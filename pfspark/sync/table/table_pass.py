"""One pass over a table, as a chain of the steps in `steps`.

Nothing is changed before `_carry_out`, which may be killed at any point:

1. It submits the table's edits as a change set. If that is all it gets to do, the next pass finds this change set in the folder,
   and takes its versions for those that the table has had.
2. It appends its records, as intended.
3. It writes the table in one commit, unless a user has changed one of these rows meanwhile. Then it starts again.
4. It checks that commit and confirms the records. If it does not get to that, the next pass looks for the commit in the table's
   history, and confirms the records or discards them.
"""

from __future__ import annotations

import logging
from dataclasses import dataclass, replace
from enum import Enum, auto

from pfspark.rules.row_decisions import Situation
from pfspark.sync.clock import ClockWarnings
from pfspark.sync.exclusion import Renew
from pfspark.sync.holds import Holds
from pfspark.sync.options import Options
from pfspark.sync.table import compaction, constraints, facts, policies
from pfspark.sync.table.creation import create_empty
from pfspark.sync.table.layouts import Layout
from pfspark.sync.table.notices import PassLog
from pfspark.sync.table.packed_rows import PackedRows
from pfspark.sync.table.records import State
from pfspark.sync.table.request import Request
from pfspark.sync.table.steps.advice import advise_feed, advise_identity, storage_warning
from pfspark.sync.table.steps.decisions import Decisions, decide, doubt_about_feed
from pfspark.sync.table.steps.deletion_limit import Held, limit_deletions
from pfspark.sync.table.steps.inputs import read_inputs
from pfspark.sync.table.steps.next_state import next_state
from pfspark.sync.table.steps.observation import Observation, observe
from pfspark.sync.table.steps.obstacles import find_drop, find_obstacle, find_rollback
from pfspark.sync.table.steps.plan import Plan, has_work, make_plan
from pfspark.sync.table.steps.replacement import Verdict, review_replacement
from pfspark.sync.table.steps.reporting import folder_notices, returned_rows, row_notices
from pfspark.sync.table.steps.reseeding import enter_generation, is_unedited_copy
from pfspark.sync.table.steps.scope import Scope, choose_keys
from pfspark.sync.table.steps.sending import send
from pfspark.sync.table.steps.situation import classify
from pfspark.sync.table.steps.values import compose_rows, rows_to_write
from pfspark.sync.table.steps.write_limits import leave_out_changes, leave_out_unfit_rows
from pfspark.sync.table.steps.writing import confirm_interrupted_write, discard_abandoned_write, require_current, write
from pfspark.sync.table.write_errors import TableBusyError, TableChangedError

logger = logging.getLogger(__name__)

ATTEMPTS = 3
"""How often a pass starts if users change its rows. The last time, it compares all, in case a writer has bypassed the feed."""
MAX_STARTS = 8
"""How often it starts for any reason."""


@dataclass(frozen=True)
class Supervisor:
    """What the sync provides to a pass: its `log`, the renewal of its lease, its held deletions and its warnings."""

    log: PassLog
    renew: Renew
    holds: Holds
    clock_warnings: ClockWarnings


class Next(Enum):
    """What follows an attempt."""

    NOTHING = auto()
    ANOTHER_ATTEMPT = auto()
    """The attempt has confirmed the write of an interrupted pass, or created an empty table, and has yet to write."""
    FOLLOW_UP = auto()
    """The attempt has made a write that was not as intended. Another one looks at its result."""
    RESEED = auto()


def run_pass(request: Request, supervisor: Supervisor, observed: Observation | None = None) -> None:
    """Make a pass, and start it again if the table changes under it. `Lake.sync_table` lists the errors.

    The first attempt starts from what the caller has just `observed`, if anything.
    """
    failures, first = 0, iter([observed])
    for _ in range(MAX_STARTS):
        try:
            with request.store.new_pass():
                request = replace(request, is_full=request.is_full or failures == ATTEMPTS - 1)
                following = _attempt(next(first, None) or observe(request, request.store.current()), supervisor)
        except TableChangedError as error:
            logger.info("Starting the pass again, because %s has changed: %r", request.name.shown, error.__cause__)
            if (failures := failures + 1) == ATTEMPTS:
                break
        except TableBusyError as error:
            logger.info("Only appending to %s, because other writers abort each MERGE: %r", request.name.shown, error.__cause__)
            request = replace(request, only_appends=True)
        else:
            if following is Next.NOTHING:
                return
            request = replace(request, options=_options_for(following, request.options))
    supervisor.log.report([("the table was not written, because its users keep changing the same rows. Repeat the sync", 1)])


def _options_for(following: Next, options: Options) -> Options:
    if following is Next.RESEED:
        return replace(options, reseed=True, is_requested=True)
    if following is Next.FOLLOW_UP and options.reset:  # it must neither repeat the reset nor delete what that has spared
        return replace(options, reset=False, delete=False)
    return options


def _attempt(observed: Observation, supervisor: Supervisor) -> Next:
    """Find out from the logs alone whether there is work, and do it."""
    request, log = observed.request, supervisor.log
    supervisor.clock_warnings.check(request.store, observed.lookup)
    if observed.progress.unconfirmed and not request.options.dry_run:
        supervisor.renew()
        confirm_interrupted_write(observed)
        return Next.ANOTHER_ATTEMPT
    log.facts = log.facts or facts.first_facts(request, observed.listing.folder)
    if drop := find_drop(observed):
        log.report([drop])
        return Next.NOTHING
    observed = enter_generation(observed)
    classified = classify(observed)
    log.warning = storage_warning(observed)
    if obstacle := find_obstacle(observed, classified.situation):
        log.report([obstacle])
    elif observed.listing.sets or request.options.pulls:
        return _follow(make_plan(observed, classified), supervisor)
    return Next.NOTHING


def _follow(plan: Plan, supervisor: Supervisor) -> Next:
    """Synchronize the rows, unless the plan leaves nothing to do or the replacement of the table is held."""
    observed, log = plan.observed, supervisor.log
    if not has_work(plan, supervisor.holds):
        log.counts["known"] = observed.state.known if observed.state else 0
        log.report([*folder_notices(plan), *(observed.state.notices if observed.state else ())])
        log.facts = facts.facts_after(plan, observed.state, log.facts) if observed.state and log.facts else log.facts
        return Next.NOTHING
    supervisor.renew()
    if observed.written_table and not observed.request.is_policy_exempt:
        policies.require_no_policies(observed.request.store.tables.spark, observed.request.name)
    if plan.situation is Situation.REPLACEMENT and not is_unedited_copy(observed):
        review = review_replacement(plan, supervisor.holds)
        if review.verdict is Verdict.RESEED:
            return Next.RESEED
        if review.verdict is Verdict.HOLD:
            log.report([review.notice])
            return Next.NOTHING
    layout = observed.listing.layout
    if observed.written_table is None and layout and layout != Layout() and not observed.request.options.dry_run:
        omitted = create_empty(observed.request.store.tables.spark, observed.request.name, plan.columns.schema, layout)
        log.report((f"the table was created without {each}", 1) for each in omitted)
        return Next.ANOTHER_ATTEMPT
    return _synchronize_rows(plan, supervisor)


def _synchronize_rows(plan: Plan, supervisor: Supervisor) -> Next:
    """Compare the two sides, decide about each key, and carry the decisions out."""
    observed, log = plan.observed, supervisor.log
    decisions = _compare(plan)
    decisions, held = limit_deletions(decisions, supervisor.holds)
    decisions = leave_out_changes(decisions)
    decisions, composed = compose_rows(decisions)
    decisions = leave_out_unfit_rows(decisions, composed)
    totals = decisions.totals
    if rollback := find_rollback(observed, totals.sent):
        log.report([rollback])
        return Next.NOTHING
    if observed.table and totals.written:
        constraints.check_constraints(observed.table, rows_to_write(decisions, composed), plan.columns.schema, plan.columns.key)
    state, returned = next_state(decisions, held, [*row_notices(decisions, held)]), [*returned_rows(decisions)]
    if observed.request.options.dry_run:
        log.counts.update(pulled=totals.sent_rows, deleted=totals.sent_deletions)
    confirmed = state if observed.request.options.dry_run else _carry_out(decisions, composed, held, state, supervisor)
    log.counts.update(pushed=totals.written, expunged=totals.removed)
    log.report(returned)
    if confirmed is None:
        return Next.FOLLOW_UP
    log.counts["known"] = decisions.known_rows
    log.report([*folder_notices(plan), *state.notices])
    log.facts = log.facts and facts.facts_after(plan, confirmed, log.facts)
    return Next.NOTHING


def _compare(plan: Plan) -> Decisions:
    """Decide about the keys that the change feed lists, or about all if it does not fit the records and the table."""
    scope = choose_keys(plan)
    decisions = decide(plan, read_inputs(plan, scope))
    if doubt := doubt_about_feed(decisions):
        logger.warning("Comparing all rows of %s, because %s.", plan.observed.request.name.shown, doubt)
        return decide(plan, read_inputs(plan, Scope(scope.changed, is_full=True)))
    return decisions


def _carry_out(
    decisions: Decisions, composed: PackedRows | None, held: Held, state: State, supervisor: Supervisor
) -> State | None:
    """Send, write, confirm and compact. Return the state that then counts, or None if the write was not as intended."""
    plan, observed, totals, log = decisions.plan, decisions.plan.observed, decisions.totals, supervisor.log
    supervisor.renew()
    require_current(observed, has_read_rows=not decisions.inputs.rows.is_empty or decisions.totals.sent > 0)
    discard_abandoned_write(plan)
    if send(decisions, held, log.reports):
        log.has_edits = True
        log.counts.update(pulled=totals.sent_rows, deleted=totals.sent_deletions)
    advise_feed(plan)
    advise_identity(plan)
    due, state = compaction.schedule(observed.request, observed.listing, state, totals.sent)
    supervisor.renew()
    if (confirmed := write(decisions, composed, state, log.reports)) is None:
        return None
    supervisor.renew()
    if plan.obsolete_sets:
        compaction.delete_sets(observed.request.store, observed.listing, plan.obsolete_sets)
        log.has_edits = True
    log.has_edits |= compaction.compact(observed.request, observed.records, confirmed, due)
    observed.records.remove_obsolete(confirmed)
    supervisor.holds.replace(held.rows)
    return confirmed
