"""The tasks among which `deciding` chooses. They make all the changes of a pass, and report its results.

Each takes the `Supervisor` last, and returns what must follow.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from enum import Enum, auto

from pfspark.rules.row_decisions import Situation
from pfspark.spark.data.relation import Relation
from pfspark.sync.table.applying import altering, facts, removed_edits, reporting, unfit_parts, withdrawal, writing
from pfspark.sync.table.applying.altered_rows import tally_with
from pfspark.sync.table.applying.exchange import Exchange, carry_out
from pfspark.sync.table.applying.next_state import next_state
from pfspark.sync.table.applying.superseded_losers import stubs_to_post
from pfspark.sync.table.applying.withdrawal import Withdrawal
from pfspark.sync.table.comparing.reviews import Review, Write, basis_of
from pfspark.sync.table.delta.constraints import Constraint, UnfitExpressionError
from pfspark.sync.table.delta.creation import create_empty
from pfspark.sync.table.delta.layout_changes import LayoutChange
from pfspark.sync.table.delta.layouts import Layout
from pfspark.sync.table.delta.unsupported_expressions import UnsupportedConstraintsError
from pfspark.sync.table.life import interventions
from pfspark.sync.table.life.identity import creator_after
from pfspark.sync.table.life.observation import Observation
from pfspark.sync.table.life.ruling import Ruling
from pfspark.sync.table.notices import Notice
from pfspark.sync.table.planning.plan import Plan
from pfspark.sync.table.remedies import describe_table
from pfspark.sync.table.state.pass_state import State
from pfspark.sync.table.supervisor import Supervisor


class Next(Enum):
    """What follows an attempt."""

    NOTHING = auto()
    ANOTHER_ATTEMPT = auto()
    """The task has only prepared the table, its records or its folder."""
    FOLLOW_UP = auto()
    """The write was not as intended. Another attempt looks at its result."""
    AFTER_REJECTION = auto()
    """An administrator has rejected the replacement of the table. Another attempt replaces those of the other sites instead."""
    AFTER_REFUSED_REMOVAL = auto()
    """The table keeps a part of its layout that its source has dropped. Another attempt writes the rows all the same."""
    ONLY_SENDING = auto()
    """The incoming changes are held. Another attempt sends the table's edits all the same."""


class ReplacementNeededError(Exception):
    """A generated column of a copy has refused the rows. Another attempt replaces the table, which makes the column plain."""

    def __init__(self, refusal: UnfitExpressionError) -> None:
        self.refusal = refusal


Task = Callable[[Supervisor], Next]


def report(notices: Sequence[Notice], supervisor: Supervisor) -> Next:
    """Report the notices, and end the pass."""
    supervisor.log.report(*notices)
    return Next.NOTHING


def repeat_result(plan: Plan, supervisor: Supervisor) -> Next:
    """Report the results of the last pass again, because neither side has changed."""
    state, log = plan.observed.state, supervisor.log
    log.counts["known"] = state.summary.known if state else 0
    log.facts = facts.facts_after(plan, state, log.facts) if state and log.facts else log.facts
    return report([*reporting.standing_notices(plan, state)], supervisor)


def intervene(ruling: Ruling, supervisor: Supervisor) -> Next:
    """Hold, retire or refuse the table as a whole."""
    interventions.intervene(ruling, supervisor)
    return Next.NOTHING


def confirm_write(observed: Observation, supervisor: Supervisor) -> Next:
    """Confirm the records of a pass that was interrupted after it had written the table."""
    supervisor.renew()
    writing.confirm_interrupted_write(observed)
    return Next.ANOTHER_ATTEMPT


def complete_write(observed: Observation, state: State, supervisor: Supervisor) -> Next:
    """Run the statements that must still follow the last write: ALTER after a replacement, or edits after a rejection."""
    supervisor.renew()
    if state.layout.pending_layout:
        writing.finish_layout(observed, state)
    else:
        removed_edits.repeat(observed, state)
    return Next.ANOTHER_ATTEMPT


def withdraw(observed: Observation, planned: Withdrawal, supervisor: Supervisor) -> Next:
    """End a fork of the table's writer by withdrawing one branch, as `planned`."""
    supervisor.renew()
    withdrawal.withdraw(observed, planned)
    supervisor.log.has_edits = True
    return Next.ANOTHER_ATTEMPT


def create_copy(plan: Plan, supervisor: Supervisor) -> Next:
    """Create the missing table without rows, and report the parts of its source's layout that it could not get."""
    observed, request = plan.observed, plan.observed.request
    writing.prepare_creation(plan)
    layout, omitted = unfit_parts.layout_for_copy(plan, observed.listing.layout or Layout())
    creator = creator_after(observed.former_state)
    omitted += create_empty(request.store.tables.spark, request.name, plan.columns.schema, layout, creator)
    supervisor.log.report(*(Notice(f"it was created without {each}", describe_table(request.name.sql)) for each in omitted))
    return Next.ANOTHER_ATTEMPT


def remove_parts(plan: Plan, removals: Sequence[LayoutChange], _supervisor: Supervisor) -> Next:
    """Drop the constraints and defaults that the source has dropped or changed."""
    return Next.ANOTHER_ATTEMPT if altering.remove_parts(plan, removals) else Next.AFTER_REFUSED_REMOVAL


def drop_constraints(observed: Observation, unfit: Mapping[Constraint, str], supervisor: Supervisor) -> Next:
    """Drop the inherited constraints that keep the incoming rows from the table at this site."""
    assert observed.written_table is not None
    unfit_parts.drop_constraints(observed.written_table, unfit, supervisor.log)
    return Next.ANOTHER_ATTEMPT


def record_damage(observed: Observation, damaged: Relation, _supervisor: Supervisor) -> Next:
    """Store the corrected records of rows that have changed without a commit, so that these are not sent as edits."""
    records, state = observed.records, observed.state
    assert state is not None
    writing.require_current(observed)
    records.append(state.with_damaged_rows(tally_with(records, state, damaged)), damaged)
    return Next.ANOTHER_ATTEMPT


def stop_write(plan: Plan, review: Review, supervisor: Supervisor) -> Next:
    """Handle a write that its `review` has stopped.

    A held write is listed for an administrator and reported. A rejected first pass leaves the table unreplicated. After any other
    rejection, the next attempt reseeds from this table.
    """
    observed, holds, log = plan.observed, supervisor.holds, supervisor.log
    if review.entries is not None:
        listed = review.write.select_holds(holds)
        listed.replace(review.entries, basis=basis_of(observed), subject=review.subject, effects=review.write.value)
    if review.hold:
        log.report(review.hold)
        # Only a routine pass can still send. Any other would also record the incoming changes, which would end the hold.
        may_send = plan.situation is Situation.ROUTINE and observed.options.sends and review.write is not Write.STRAY_EDITS
        return Next.ONLY_SENDING if may_send else Next.NOTHING
    if review.write is not Write.FIRST_PASS:
        return Next.AFTER_REJECTION
    holds.of_merging().replace()  # with no entries, which ends the hold on the first pass
    log.is_declined = True
    choices = observed.request.commands.choices().removesuffix(".")
    return report([Notice("its first pass was rejected, so it is not replicated", choices)], supervisor)


def exchange_rows(exchange: Exchange, supervisor: Supervisor) -> Next:
    """Send and write the rows, and report the results. A dry run only counts.

    Another attempt follows if the write was not as intended, or if edits that an overwrite has removed must be made again. One
    also follows if Delta has refused the write for an inherited constraint that it does not support, which is dropped first.
    """
    plan, decisions, _, replacement, held = exchange
    observed, totals, log = plan.observed, decisions.totals, supervisor.log
    state = next_state(plan, decisions, held, [*reporting.row_notices(decisions, held, observed)])
    returned_notices = [*reporting.returned_rows(decisions, observed, plan.situation)]
    if observed.options.dry_run:
        log.counts.update(pulled=totals.sent_rows, deleted=totals.sent_deletions)
    stubs = None if observed.options.dry_run else stubs_to_post(observed, decisions)
    try:
        confirmed = state if observed.options.dry_run else carry_out(exchange, state, stubs, supervisor)
    except UnsupportedConstraintsError as error:
        if inherited := unfit_parts.droppable(plan, error.constraints):
            return drop_constraints(observed, inherited, supervisor)
        raise
    except UnfitExpressionError as error:
        if unfit_parts.may_make_plain(plan, error, held):
            raise ReplacementNeededError(error) from error
        raise
    # If a replacement finds the right rows in the table already, they count as known instead of written.
    kept_rows = totals.written if replacement and replacement.keeps_rows else 0
    log.counts.update(pushed=totals.written - kept_rows, expunged=totals.removed)
    log.counts["conflicts"] += 0 if replacement else totals.new_conflicts  # a replacement finds the earlier ones again
    log.report(*returned_notices)
    if replacement:
        reporting.report_replacement(observed, replacement, log)
    elif observed.table and (discarded := decisions.inputs.discarded.estimated_rows):
        cause = f"Undid the rejected changes of table {observed.table.name.shown}"
        reporting.report_discarded_rows(observed, observed.table, cause, discarded, log)
    if confirmed is None:
        return Next.FOLLOW_UP
    if confirmed.table.removed_edits and not observed.options.dry_run:
        return Next.ANOTHER_ATTEMPT
    log.counts["known"] = decisions.known_rows + kept_rows
    log.facts = log.facts and facts.facts_after(plan, confirmed, log.facts, [stubs.manifest] if stubs else [])
    return report([*reporting.standing_notices(plan, confirmed)], supervisor)
