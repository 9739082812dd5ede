"""Choose the one task of an attempt. This reads both sides, and changes nothing.

`for_table` decides from the logs where it can. If rows must be compared, it returns the plan for `for_rows`.
"""

from __future__ import annotations

from dataclasses import replace
from functools import partial

from pfspark.sync.control.holds import Holds
from pfspark.sync.table import tasks
from pfspark.sync.table.applying import altering, other_writers, unfit_parts, withdrawal
from pfspark.sync.table.applying.altered_rows import find_damaged_rows
from pfspark.sync.table.applying.exchange import Exchange
from pfspark.sync.table.change_sets.forks import Fork
from pfspark.sync.table.comparing.comparison import equals_replicated
from pfspark.sync.table.comparing.decisions import Decisions, compare_rows
from pfspark.sync.table.comparing.deletion_limit import Limit, limit_deletions, require_valid_keys
from pfspark.sync.table.comparing.doubled_rows import review_updates
from pfspark.sync.table.comparing.first_pass import review_first_pass
from pfspark.sync.table.comparing.local_values import require_kept_local_values
from pfspark.sync.table.comparing.lost_rows import find_damage
from pfspark.sync.table.comparing.oversized_rows import leave_out_oversized_rows
from pfspark.sync.table.comparing.replacement import Replacement, plan_replacement, review_replacement
from pfspark.sync.table.comparing.reviews import Review, Write, standing_review, write_to_review
from pfspark.sync.table.comparing.stray_edits import review_stray_edits
from pfspark.sync.table.comparing.values import compose_rows
from pfspark.sync.table.comparing.write_limits import leave_out_changes, leave_out_unfit_rows
from pfspark.sync.table.delta import creation
from pfspark.sync.table.delta.layouts import Layout
from pfspark.sync.table.life import Action, Change, interventions, key_choice, partition_times
from pfspark.sync.table.life.observation import Observation
from pfspark.sync.table.life.reseeding import enter_generation
from pfspark.sync.table.life.ruling import Ruling, is_mirrored, rule_on_table
from pfspark.sync.table.planning.obstacles import find_obstacle, find_rollback, is_caught_up
from pfspark.sync.table.planning.plan import Plan, has_work, make_plan
from pfspark.sync.table.planning.situation import classify
from pfspark.sync.table.state.parts import PassSummary
from pfspark.sync.table.state.pass_state import State
from pfspark.sync.table.tasks import Task


def for_table(observed: Observation, holds: Holds, unequal_basis: str) -> Task | Plan:
    """Return the task that the table's log and the folder's listing call for, or else the plan for comparing the rows.

    Work that an interrupted pass has left comes first, and then any intervention for the table as a whole, such as holding its
    drop. `unequal_basis` identifies the data that an earlier pass has found to differ, which saves comparing it again.
    """
    unconfirmed = observed.progress.unconfirmed
    # A write cannot be checked with other columns than it had. With another list, its records are replaced or stay unused.
    can_confirm = unconfirmed and unconfirmed.table.listed == observed.request.name.listed
    if can_confirm and not (observed.options.dry_run or observed.options.refill):
        return partial(tasks.confirm_write, observed)
    ruling = rule_on_table(observed, equals_replicated, holds, unequal_basis)
    if ruling.action in interventions.ACTIONS:
        return partial(tasks.intervene, ruling)
    if state := _state_to_complete(ruling):
        return partial(tasks.complete_write, observed, state)
    observed = enter_generation(ruling.observed, _action(ruling))
    if observed.action is Action.SYNCHRONIZE:
        key_choice.warn_about_other_key(observed)
        if fork := withdrawal.own_fork(observed):
            return _during_fork(observed, fork, holds)
    return _for_exchange(observed, holds)


def _action(ruling: Ruling) -> Action:
    """Return the action of a ruling, or REPLACE for an otherwise ordinary copy that must lose a generated column."""
    is_ordinary = ruling.action is Action.SYNCHRONIZE and ruling.facts.change is Change.NONE
    return Action.REPLACE if is_ordinary and ruling.observed.attempt.unfit_expression else ruling.action


def _during_fork(observed: Observation, fork: Fork, holds: Holds) -> Task | Plan:
    """Choose the task for a table whose writer has forked.

    Once the site has caught up, a call that sends withdraws this table's branch of the fork, and can then send its rows again.
    Until then the pass only receives, or reports the fork if it cannot do even that.
    """
    options = observed.options
    may_withdraw = options.sends and not (options.dry_run or options.reset) and is_caught_up(observed)
    if may_withdraw and (planned := withdrawal.plan_withdrawal(observed, fork)):
        return partial(tasks.withdraw, observed, planned)
    if options.reset or not options.receives:  # a reset must send too
        return partial(tasks.report, [withdrawal.describe_fork(fork, observed.request.commands)])
    return _for_exchange(replace(observed, attempt=observed.attempt.going("receive")), holds)


def _for_exchange(observed: Observation, holds: Holds) -> Task | Plan:
    """Return the plan for an exchange of rows, unless that must wait, has nothing to do, or still needs its approval."""
    classified = classify(observed)
    if obstacle := find_obstacle(observed, classified):
        return partial(tasks.report, [obstacle])
    if not (observed.listing.sets or observed.options.sends):
        return partial(tasks.report, [])
    if not has_work(plan := make_plan(observed, classified), holds):
        return partial(tasks.repeat_result, plan)
    partition_times.require_zones(observed)
    return partial(tasks.stop_write, plan, review) if (review := standing_review(plan, holds)) else plan


def for_rows(plan: Plan, holds: Holds) -> Task:
    """Return the task that prepares the table or its records for the rows, or else the one that `_for_decisions` chooses."""
    observed, request = plan.observed, plan.observed.request
    must_create = observed.written_table is None and not observed.options.dry_run
    # Without a statement, the write of its rows creates the table.
    if must_create and creation.needs_statement(request.store.tables.spark, request.name, observed.listing.layout or Layout()):
        return partial(tasks.create_copy, plan)
    if removals := altering.due_removals(plan):
        return partial(tasks.remove_parts, plan, removals)
    require_valid_keys(decisions := compare_rows(plan), observed)
    if damaged := find_damaged_rows(plan, decisions):
        return partial(tasks.record_damage, observed, damaged)
    return _for_decisions(plan, leave_out_oversized_rows(decisions) if observed.attempt.measures_rows else decisions, holds)


def _for_decisions(plan: Plan, decisions: Decisions, holds: Holds) -> Task:
    """Return the task that sends and writes the rows, unless the write as a whole is held, or something must precede it.

    Mass deletions are held, rows that the table cannot take are left out, and its constraints are checked.
    """
    observed = plan.observed
    if isinstance(reviewed := review_stray_edits(plan, decisions, holds), Review):
        return partial(tasks.stop_write, plan, reviewed)
    decisions, held = limit_deletions(reviewed, _limit(plan, reviewed, holds), holds)
    decisions, composed = compose_rows(leave_out_changes(decisions, only_appends=plan.only_appends))
    # There is an `outdated_table` if the whole table is to be overwritten with the replicated rows.
    replacement = plan_replacement(observed, decisions) if observed.outdated_table else None
    require_kept_local_values(plan, decisions, replacement)
    review = _review(plan, decisions, replacement, holds)
    unfit_parts.require_lossless(plan, decisions, review)
    if review:
        return partial(tasks.stop_write, plan, review)
    if not (replacement and replacement.keeps_rows):
        replacement = replacement and unfit_parts.fit_replacement(plan, decisions, composed, replacement)
        decisions = leave_out_unfit_rows(decisions, composed, replacement.partitioned_table if replacement else observed.table)
    # A lake that was restored from a backup must recover before it sends. A reseed counts as a change even without rows.
    if rollback := find_rollback(observed, decisions.totals.sent or int(plan.starts_generation)):
        return partial(tasks.report, [rollback])
    if other_writers.will_commit(plan, decisions, replacement):
        other_writers.require_safe_commits(plan)
    if (unfit := unfit_parts.find_unfit_constraints(plan, decisions, composed)) and not observed.options.dry_run:
        return partial(tasks.drop_constraints, observed, unfit)
    return partial(tasks.exchange_rows, Exchange(plan, decisions, composed, replacement, held))


def _limit(plan: Plan, decisions: Decisions, holds: Holds) -> Limit:
    """Return what decides whether the deletions of a pass are held."""
    observed, options = plan.observed, plan.observed.options
    last = observed.state.summary if observed.state else PassSummary()
    # A call without deletions may be the only one that sends, so it leaves them to another only if one has held them.
    has_sender = is_mirrored(observed, holds) if options.delete else last.has_held_own_deletions
    return Limit(
        rows=options.limit,
        rebuild=observed.rebuild,
        receives_rebuild=plan.receives_rebuild,
        rows_before_hold=last.rows_before_hold,
        path=observed.request.store.root_path,
        damage=find_damage(plan, decisions.totals),
        needless_deletions=last.needless_deletions,
        is_left_to_sender=has_sender and observed.request.is_writer and not (options.sends and options.delete),
    )


def _state_to_complete(ruling: Ruling) -> State | None:
    """Return the last state if its write still needs statements: ALTER after a replacement, or edits after a rejection.

    They run only if the table has not been rebuilt or replaced since, and not in a dry run.
    """
    state, is_unchanged = ruling.observed.state, ruling.action is Action.SYNCHRONIZE and ruling.facts.change is Change.NONE
    is_incomplete = state and (state.layout.pending_layout or state.table.removed_edits)
    return state if is_unchanged and is_incomplete and not ruling.observed.options.dry_run else None


def _review(plan: Plan, decisions: Decisions, replacement: Replacement | None, holds: Holds) -> Review | None:
    """Return why the write as a whole is held or rejected, or None if it may go ahead. Only three kinds need a review."""
    kind = write_to_review(plan)
    if replacement and kind is Write.REPLACEMENT:
        return review_replacement(plan.observed, decisions, replacement, holds)
    if kind is Write.FIRST_PASS:
        return review_first_pass(plan, decisions, holds)
    return review_updates(plan, decisions, holds) if kind is Write.UPDATES else None
