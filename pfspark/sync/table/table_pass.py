"""One pass over a table.

`life` first decides what happens to the table as a whole. The rows are then compared, and `_carry_out` makes the changes. It may
be killed at any point:

1. It submits the table's edits as a change set. If that is all it gets to do, the next pass finds this change set in the folder,
   and takes its versions for those that the table has had.
2. It appends its records, as intended.
3. It writes the table in one commit, unless a user has changed one of these rows meanwhile. Then it starts again.
4. It checks that commit and confirms the records. If it does not get to that, the next pass looks for the commit in the table's
   history, and confirms the records or discards them.

`sending` does the first of these. `writing` does the others, and discards an abandoned write before any of them. `writing` and
`altering` then complete the table's layout. Finally, `_carry_out` deletes obsolete change sets (`rewriting`), compacts the folder
(`compaction`), removes obsolete records and replaces the list of held changes.

Before `_carry_out`, only these change anything:

- `writing` completes an interrupted pass: it confirms its write, or finishes its layout.
- `moves` transfers the records of a table that has moved.
- `interventions` lists or clears held changes, and stores an unsent rebuild in the state. Through `drops` it announces a drop or
  retires the table, and through `rivals` it withdraws a rejected rebuild.
- `withdrawal` ends a fork of the table's change sets.
- `removed_edits` repeats the edits that a rejected overwrite has removed.
- `_create_with_layout` creates an empty copy.
- `altering` drops the constraints and defaults that the source has dropped or changed, and notes that in the state first.
- `altered_rows` corrects the records of damaged rows.
- `reviews` lists a held replacement, first pass or update.
- `unfit_parts` drops the inherited constraints that the incoming rows violate at this site.
"""

from __future__ import annotations

import logging
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from enum import Enum, auto

from pfspark.errors import RefusedError
from pfspark.rules.row_decisions import Situation
from pfspark.storage import new_locations
from pfspark.sync.control.holds import Holds
from pfspark.sync.control.options import Options
from pfspark.sync.table.applying import altering, compaction, facts, other_writers, removed_edits, unfit_parts, withdrawal
from pfspark.sync.table.applying.advice import advise_column_mapping, advise_feed, advise_identity
from pfspark.sync.table.applying.altered_rows import record_damaged_rows
from pfspark.sync.table.applying.next_state import next_state
from pfspark.sync.table.applying.reporting import (
    report_discarded_rows,
    report_replacement,
    returned_rows,
    row_notices,
    standing_notices,
)
from pfspark.sync.table.applying.sending import send
from pfspark.sync.table.applying.writing import (
    confirm_interrupted_write,
    discard_abandoned_write,
    finish_layout,
    require_current,
    write,
)
from pfspark.sync.table.change_sets import rewriting
from pfspark.sync.table.change_sets.forks import Fork
from pfspark.sync.table.comparing.comparison import equals_replicated
from pfspark.sync.table.comparing.decisions import Decisions, compare_rows
from pfspark.sync.table.comparing.deletion_limit import Held, Limit, limit_deletions, require_valid_keys
from pfspark.sync.table.comparing.doubled_rows import review_updates
from pfspark.sync.table.comparing.first_pass import review_first_pass
from pfspark.sync.table.comparing.lost_rows import find_damage
from pfspark.sync.table.comparing.oversized_rows import OversizedRowError, leave_out_oversized_rows
from pfspark.sync.table.comparing.replacement import Replacement, plan_replacement, review_replacement
from pfspark.sync.table.comparing.reviews import Review, Write, standing_review, write_to_review
from pfspark.sync.table.comparing.values import compose_rows
from pfspark.sync.table.comparing.write_limits import leave_out_changes, leave_out_unfit_rows
from pfspark.sync.table.delta import policies, schema_changes
from pfspark.sync.table.delta.creation import create_empty
from pfspark.sync.table.delta.layouts import Layout
from pfspark.sync.table.delta.write_errors import TableBusyError, TableChangedError, restarting_if_outdated
from pfspark.sync.table.life import Action, Change, key_choice
from pfspark.sync.table.life.identity import creator_after
from pfspark.sync.table.life.interventions import intervene
from pfspark.sync.table.life.observation import Observation, observe
from pfspark.sync.table.life.reseeding import enter_generation
from pfspark.sync.table.life.ruling import Ruling, rule_on_table
from pfspark.sync.table.notices import Notice, PassLog
from pfspark.sync.table.planning.obstacles import find_obstacle, find_rollback, is_caught_up
from pfspark.sync.table.planning.plan import Plan, has_work, make_plan
from pfspark.sync.table.planning.situation import classify
from pfspark.sync.table.remedies import describe_table
from pfspark.sync.table.request import Request
from pfspark.sync.table.rows.packed_rows import PackedRows
from pfspark.sync.table.state.pass_state import State
from pfspark.sync.table.supervisor import Supervisor

logger = logging.getLogger(__name__)

ATTEMPTS = 3
"""How often a pass starts if users change its rows. The last time, it compares all, in case a writer has bypassed the feed."""
MAX_STARTS = 8
"""How often it starts for any reason."""


class Next(Enum):
    """What follows an attempt."""

    NOTHING = auto()
    ANOTHER_ATTEMPT = auto()
    """The attempt has confirmed the write of an interrupted pass, created the table or altered it, and has yet to write."""
    FOLLOW_UP = auto()
    """The attempt has made a write that was not as intended. Another one looks at its result."""
    AFTER_REJECTION = auto()
    """An administrator has rejected the replacement of the table. Another attempt replaces those of the other sites instead."""
    ONLY_SENDING = auto()
    """The incoming changes are held. Another attempt sends the table's edits all the same."""


class _WriteRefusedError(Exception):
    """The table has refused the changes of other sites, and may have edits of its own to send."""

    def __init__(self, refusal: RefusedError) -> None:
        self.refusal = refusal


def run_pass(request: Request, supervisor: Supervisor, observed: Observation | None = None) -> None:
    """Synchronize the table once, in as many attempts as that takes. `Lake.sync_table` lists the errors.

    An attempt is repeated if users change the rows that it is about to write, or if it asks for another one. If other writers
    abort every MERGE, the next attempt only appends. When the attempts are used up, the user gets a notice instead of an error.
    If the table refuses the write, its own edits are sent before that error is raised.

    `observed` is what the caller has just read about both sides, if anything. It saves the first attempt from reading that again.
    """
    failures, first = 0, iter([observed])
    for _ in range(MAX_STARTS):
        try:
            with request.store.new_pass(), restarting_if_outdated():
                request = replace(request, is_full=request.is_full or failures == ATTEMPTS - 1)
                following = _attempt(next(first, None) or observe(request, request.store.current()), supervisor)
        except TableChangedError as error:
            logger.info("Starting the pass again, because %s has changed: %r", request.name.shown, error.__cause__)
            if (failures := failures + 1) == ATTEMPTS:
                break
        except TableBusyError as error:
            logger.info("Only appending to %s, because other writers abort each MERGE: %r", request.name.shown, error.__cause__)
            request = replace(request, only_appends=True)
        except OversizedRowError:
            logger.info("Measuring the rows of %s, because one is too large to be sent", request.name.shown)
            request = replace(request, measures_rows=True)
        except _WriteRefusedError as error:
            logger.info("Only sending the edits of %s, because it refuses those of other sites", request.name.shown)
            _only_send(request, supervisor)
            raise error.refusal from error.refusal.__cause__
        else:
            if following is Next.ONLY_SENDING:
                _only_send(request, supervisor)
            if following in (Next.NOTHING, Next.ONLY_SENDING):
                return
            request = replace(request, options=_options_for(following, request.options))
    cause = "it was not written, because its users keep changing the same rows"
    supervisor.log.report(Notice(cause, f"To try again, {request.commands.retry()}"))


def _only_send(request: Request, supervisor: Supervisor) -> None:
    """Make a pass that sends the table's edits, and leaves the incoming changes and their holds as they are."""
    sending = replace(request, options=replace(request.options, direction="send"))
    run_pass(sending, replace(supervisor, holds=supervisor.holds.of_sending()))


def _options_for(following: Next, options: Options) -> Options:
    """Return the options for the next attempt, given what the last one has asked for.

    The rejection of a replacement turns the pass into a reseed. An attempt that only checks the result of a reset or a refill
    must not repeat it.
    """
    if following is Next.AFTER_REJECTION:
        return replace(options, reseed=True, is_requested=True)
    if following is Next.FOLLOW_UP and options.reset:  # it must neither repeat the reset nor delete what that has spared
        return replace(options, reset=False, delete=False)
    if following is Next.FOLLOW_UP and options.refill:
        return replace(options, refill=False, direction="receive")
    return options


def _attempt(observed: Observation, supervisor: Supervisor) -> Next:
    """Make one attempt at synchronizing the table, and return what must follow: nothing, or which kind of further attempt.

    Work that an interrupted pass has left is completed first. The table's log and the folder's listing then show whether the
    table as a whole needs an intervention, such as holding its drop, or must wait. Otherwise its rows are synchronized.
    """
    request, log = observed.request, supervisor.log
    supervisor.clock_warnings.check(request.store, observed.lookup)
    if observed.progress.unconfirmed and not (request.options.dry_run or request.options.refill):
        supervisor.renew()
        confirm_interrupted_write(observed)
        return Next.ANOTHER_ATTEMPT
    log.facts = log.facts or request.first_facts(observed.listing.folder)
    # `unequal_basis` identifies the data that an earlier pass has found to differ, which saves comparing it again.
    ruling = rule_on_table(observed, equals_replicated, supervisor.holds, log.facts.unequal_basis)
    if intervene(ruling, supervisor):
        return Next.NOTHING
    if state := _state_to_complete(ruling):
        supervisor.renew()
        if state.pending_layout:
            finish_layout(observed, state)
        else:
            removed_edits.repeat(observed, state)
        return Next.ANOTHER_ATTEMPT
    observed = enter_generation(ruling.observed, ruling.action)
    if observed.action is Action.SYNCHRONIZE:
        key_choice.warn_about_other_key(observed)
    if observed.action is Action.SYNCHRONIZE and (fork := withdrawal.own_fork(observed)):
        if _withdraw(observed, fork, supervisor):
            return Next.ANOTHER_ATTEMPT
        if not request.options.receives:
            log.report(withdrawal.describe_fork(fork, request.commands))
            return Next.NOTHING
        observed = replace(observed, request=replace(observed.request, options=replace(request.options, direction="receive")))
    classified = classify(observed)
    if obstacle := find_obstacle(observed, classified):
        log.report(obstacle)
    # There is nothing to do if the folder has no change sets and this call does not send.
    elif observed.listing.sets or observed.request.options.sends:
        return _follow(make_plan(observed, classified), supervisor)
    return Next.NOTHING


def _withdraw(observed: Observation, fork: Fork, supervisor: Supervisor) -> bool:
    """Withdraw the table's branch of a fork if the site has caught up and the call may send it again. Return whether it has."""
    options = observed.request.options
    if not (options.sends and not (options.dry_run or options.reset) and is_caught_up(observed)):
        return False
    supervisor.renew()
    is_withdrawn = withdrawal.withdraw(observed, fork)
    supervisor.log.has_edits |= is_withdrawn
    return is_withdrawn


def _state_to_complete(ruling: Ruling) -> State | None:
    """Return the last state if statements must still follow its write: ALTER after a replacement, or edits after a rejection.

    They run only if the table has not been rebuilt or replaced since, and not in a dry run.
    """
    state, is_unchanged = ruling.observed.state, ruling.action is Action.SYNCHRONIZE and ruling.facts.change is Change.NONE
    is_incomplete = state and (state.pending_layout or state.removed_edits)
    return state if is_unchanged and is_incomplete and not ruling.observed.request.options.dry_run else None


def _follow(plan: Plan, supervisor: Supervisor) -> Next:
    """Carry out a plan, and return what must follow: nothing, or which kind of further attempt.

    If nothing has changed, or its write still waits for approval, only the earlier results are reported again.
    Otherwise this checks for row filters and column masks, creates a missing table if it needs a layout, drops the
    constraints that its source has dropped, and synchronizes the rows.
    """
    observed, log = plan.observed, supervisor.log
    if not has_work(plan, supervisor.holds):
        # "known" counts the rows that both sides already have.
        log.counts["known"] = observed.state.known if observed.state else 0
        log.report(*standing_notices(plan, observed.state))
        log.facts = facts.facts_after(plan, observed.state, log.facts) if observed.state and log.facts else log.facts
        return Next.NOTHING
    if review := standing_review(plan, supervisor.holds):
        return _stop_write(plan, review, supervisor)
    supervisor.renew()
    if observed.written_table and not observed.request.is_policy_exempt:
        policies.require_no_policies(observed.request.store.tables.spark, observed.request.name)
    if observed.written_table is None and not observed.request.options.dry_run and _create_with_layout(plan, log):
        return Next.ANOTHER_ATTEMPT
    with _sending_if_refused(observed):
        return Next.ANOTHER_ATTEMPT if altering.remove_parts(plan) else _synchronize_rows(plan, supervisor)


@contextmanager
def _sending_if_refused(observed: Observation) -> Iterator[None]:
    """Turn a refusal into a `_WriteRefusedError` if a pass that only sends can take the place of this one.

    No incoming row is written without the others, so that the table never shows a part of a transaction.
    """
    options, table = observed.request.options, observed.table
    may_have_edits = observed.action is Action.SYNCHRONIZE and table is not None and not table.is_unwritten
    try:
        yield
    except RefusedError as error:
        if may_have_edits and options.sends and options.receives and not options.dry_run:
            raise _WriteRefusedError(error) from error
        raise


def _create_with_layout(plan: Plan, log: PassLog) -> bool:
    """Create the missing table without rows if its source has a layout, such as partitioning, and return whether it did.

    The user is told about any part of the layout that could not be set. A table with the default layout is not created here,
    because the write of its rows creates it.
    """
    observed, schema = plan.observed, plan.columns.schema
    request, layout = observed.request, observed.listing.layout or Layout()
    if request.name.path and not request.inherits_access:
        new_locations.create_directory(request.store.tables.spark, request.name.path)
    if schema_changes.needs_column_mapping(schema):
        advise_column_mapping(request.name, layout)
    if layout == Layout():
        return False
    layout, omitted = unfit_parts.layout_for_copy(plan, layout)
    omitted += create_empty(request.store.tables.spark, request.name, schema, layout, creator_after(observed.former_state))
    log.report(*(Notice(f"it was created without {each}", describe_table(request.name.sql)) for each in omitted))
    return True


def _synchronize_rows(plan: Plan, supervisor: Supervisor) -> Next:
    """Compare the table with the replicated rows, send and write the differences, and report the results.

    Before anything is sent or written, mass deletions are held, rows that the table cannot take are left out, and its constraints
    are checked. A dry run only counts. The result asks for another attempt if an administrator has rejected a
    replacement, or if the write has not stored the intended rows.
    """
    observed, request, log = plan.observed, plan.observed.request, supervisor.log
    require_valid_keys(decisions := compare_rows(plan), request, observed.former_state)
    if record_damaged_rows(plan, decisions):
        return Next.ANOTHER_ATTEMPT
    decisions = leave_out_oversized_rows(decisions) if request.measures_rows else decisions
    damage, path = find_damage(plan, decisions.totals), request.store.root_path
    limit = Limit(request.options.limit, observed.rebuild, plan.receives_rebuild, observed.state, path, damage)
    decisions, held = limit_deletions(decisions, limit, supervisor.holds)
    decisions, composed = compose_rows(leave_out_changes(decisions, only_appends=plan.only_appends))
    # There is an `outdated_table` if the whole table is to be overwritten with the replicated rows.
    replacement = plan_replacement(observed, decisions) if observed.outdated_table else None
    if review := _review(plan, decisions, replacement, supervisor.holds):
        return _stop_write(plan, review, supervisor)
    if not (keeps_rows := bool(replacement and replacement.keeps_rows)):
        replacement = replacement and unfit_parts.fit_replacement(plan, decisions, composed, replacement)
        decisions = leave_out_unfit_rows(decisions, composed, replacement.partitioned_table if replacement else observed.table)
    totals = decisions.totals
    # A lake that was restored from a backup must recover before it sends. A reseed counts as a change even without rows.
    if rollback := find_rollback(observed, totals.sent or int(plan.starts_generation)):
        log.report(rollback)
        return Next.NOTHING
    if other_writers.will_commit(plan, decisions, replacement):
        other_writers.require_safe_commits(plan)
    if unfit_parts.enforce_constraints(plan, decisions, composed, log):
        return Next.ANOTHER_ATTEMPT
    state = next_state(plan, decisions, held, [*row_notices(decisions, held, request)])
    returned = [*returned_rows(decisions, observed, plan.situation)]
    if request.options.dry_run:
        log.counts.update(pulled=totals.sent_rows, deleted=totals.sent_deletions)
    confirmed = state if request.options.dry_run else _carry_out(plan, decisions, composed, replacement, held, state, supervisor)
    log.counts.update(pushed=0 if keeps_rows else totals.written, expunged=totals.removed)
    log.counts["conflicts"] += 0 if replacement else totals.new_conflicts  # a replacement finds the earlier ones again
    log.report(*returned)
    if replacement:
        report_replacement(observed, replacement, log)
    elif observed.table and (discarded := decisions.inputs.discarded.estimated_rows):
        report_discarded_rows(observed, observed.table, f"Undid the overwrite of table {request.name.shown}", discarded, log)
    if confirmed is None:
        return Next.FOLLOW_UP
    if confirmed.removed_edits and not request.options.dry_run:
        return Next.ANOTHER_ATTEMPT
    log.counts["known"] = decisions.known_rows + (totals.written if keeps_rows else 0)
    log.report(*standing_notices(plan, confirmed))
    log.facts = log.facts and facts.facts_after(plan, confirmed, log.facts)
    return Next.NOTHING


def _review(plan: Plan, decisions: Decisions, replacement: Replacement | None, holds: Holds) -> Review | None:
    """Return why the decisions may not be carried out without a verdict, or None if they may."""
    kind = write_to_review(plan)
    if replacement and kind is Write.REPLACEMENT:
        return review_replacement(plan.observed, decisions, replacement, holds)
    if kind is Write.FIRST_PASS:
        return review_first_pass(plan, decisions, holds)
    return review_updates(plan, decisions, holds) if kind is Write.UPDATES else None


def _stop_write(plan: Plan, review: Review, supervisor: Supervisor) -> Next:
    """Report a write that is held or rejected, and return what follows instead."""
    request = plan.observed.request
    if review.hold:
        supervisor.log.report(review.hold)
        # Any other pass than a routine one records the incoming changes even if it only sends, which would end the hold.
        return Next.ONLY_SENDING if plan.situation is Situation.ROUTINE and request.options.sends else Next.NOTHING
    if review.write is not Write.FIRST_PASS:
        return Next.AFTER_REJECTION
    supervisor.holds.of_merging().replace()
    supervisor.log.is_declined = True
    supervisor.log.report(
        Notice("its first pass was rejected, so it is not replicated", request.commands.choices().removesuffix("."))
    )
    return Next.NOTHING


def _carry_out(
    plan: Plan,
    decisions: Decisions,
    composed: PackedRows | None,
    replacement: Replacement | None,
    held: Held,
    state: State,
    supervisor: Supervisor,
) -> State | None:
    """Make the changes of a pass: send this table's edits, write those of the other sites, and clean up obsolete data.

    Return the new state, or None if the write was not as intended, so that another attempt must look at its result. The sync's
    lease is renewed between the stages. `composed` has the values of rows that had to be looked up in earlier changes, and
    `state` is the checkpoint to store if all goes well.
    """
    observed, totals, log = plan.observed, decisions.totals, supervisor.log
    supervisor.renew()
    require_current(observed, has_read_rows=not decisions.inputs.rows.is_empty or totals.sent > 0 or replacement is not None)
    discard_abandoned_write(plan)
    if send(plan, decisions, held, state, log):
        log.has_edits = True
        log.counts.update(pulled=totals.sent_rows, deleted=totals.sent_deletions)
    advise_feed(plan)
    advise_identity(plan)
    # Decide now whether to compact the change sets after the write, because that can reset a counter in the state to store.
    due, state = compaction.schedule(observed.request, observed.listing, state, totals.sent)
    supervisor.renew()
    if (confirmed := write(plan, decisions, composed, replacement, state, log.reports)) is None:
        return None
    supervisor.renew()
    if confirmed.pending_layout:
        confirmed = finish_layout(observed, confirmed)
    if plan.alteration:
        confirmed = altering.add_parts(plan, confirmed, log)
    if plan.obsolete_sets:
        rewriting.delete_sets(observed.request.store, observed.listing, plan.obsolete_sets)
        log.has_edits = True
    log.has_edits |= compaction.compact(observed.request, observed.records, confirmed, due)
    observed.records.remove_obsolete(confirmed)
    supervisor.holds.replace(held.rows)
    if plan.situation is not Situation.ROUTINE:  # such a pass merges both sides even if it only sends
        supervisor.holds.of_merging().replace()
    return confirmed
