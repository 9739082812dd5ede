"""One pass over a table, which consists of attempts.

Each attempt observes both sides, lets `deciding` choose one of the `tasks`, and runs that. Only the task changes anything. Most
passes need one attempt, whose task sends and writes the rows. A task that only prepares for that asks for another attempt.
"""

from __future__ import annotations

import logging
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace

from pfspark.errors import RefusedError
from pfspark.sync.table import deciding
from pfspark.sync.table.attempt import Attempt
from pfspark.sync.table.comparing.oversized_rows import OversizedRowError
from pfspark.sync.table.delta import policies
from pfspark.sync.table.delta.write_errors import TableBusyError, TableChangedError, restarting_if_outdated
from pfspark.sync.table.life import Action
from pfspark.sync.table.life.observation import Observation, observe
from pfspark.sync.table.notices import Notice
from pfspark.sync.table.planning.plan import Plan
from pfspark.sync.table.supervisor import Supervisor
from pfspark.sync.table.tasks import Next, ReplacementNeededError

logger = logging.getLogger(__name__)

ATTEMPTS = 3
"""The most attempts if users keep changing the rows. The last one compares all rows, in case a writer has bypassed the feed."""
MAX_STARTS = 8
"""The most attempts for all reasons together."""


class _WriteRefusedError(Exception):
    """The table has refused the changes of other sites, and may have edits of its own to send."""

    def __init__(self, refusal: RefusedError) -> None:
        self.refusal = refusal


def run_pass(attempt: Attempt, supervisor: Supervisor, observed: Observation | None = None) -> None:
    """Synchronize the table once, in as many attempts as that takes. `Lake.sync_table` lists the errors.

    An attempt is repeated if users change the rows that it is about to write, or if it asks for another one. If other writers
    abort every MERGE, the next attempt only appends. When the attempts are used up, the user gets a notice instead of an error.
    If the table refuses the write, its own edits are sent before that error is raised.

    `observed` is what the caller has just read about both sides, if anything. It saves the first attempt from reading that again.
    """
    store, shown = attempt.request.store, attempt.request.name.shown
    # The iterator yields `observed` only once, so that each later attempt observes both sides again.
    failures, unused_observation = 0, iter([observed])
    for _ in range(MAX_STARTS):
        try:
            with store.new_pass(), restarting_if_outdated():
                attempt = replace(attempt, is_full=attempt.is_full or failures == ATTEMPTS - 1)
                following = _make_attempt(next(unused_observation, None) or observe(attempt, store.current()), supervisor)
        except TableChangedError as error:
            logger.info("Starting the pass again, because %s has changed: %r", shown, error.__cause__)
            if (failures := failures + 1) == ATTEMPTS:
                break
        except TableBusyError as error:
            logger.info("Only appending to %s, because other writers abort each MERGE: %r", shown, error.__cause__)
            attempt = replace(attempt, only_appends=True)
        except OversizedRowError:
            logger.info("Measuring the rows of %s, because one is too large to be sent", shown)
            attempt = replace(attempt, measures_rows=True)
        except ReplacementNeededError as error:
            logger.info("Replacing %s, because a generated column refuses the rows of other sites", shown)
            attempt = replace(attempt, unfit_expression=error.refusal)
        except _WriteRefusedError as error:
            logger.info("Only sending the edits of %s, because it refuses those of other sites", shown)
            _only_send(attempt, supervisor)
            raise error.refusal from error.refusal.__cause__
        else:
            if following is Next.ONLY_SENDING:
                _only_send(attempt, supervisor)
            if following in (Next.NOTHING, Next.ONLY_SENDING):
                return
            attempt = _after(attempt, following)
    cause = "it was not written, because its users keep changing the same rows"
    supervisor.log.report(Notice(cause, f"To try again, {attempt.request.commands.retry()}"))


def _only_send(attempt: Attempt, supervisor: Supervisor) -> None:
    """Make a pass that sends the table's edits, and leaves the incoming changes and their holds as they are."""
    run_pass(attempt.going("send"), replace(supervisor, holds=supervisor.holds.of_sending()))


def _after(attempt: Attempt, following: Next) -> Attempt:
    """Return the next attempt, adjusted to what the task of this `attempt` has asked for."""
    if following is Next.AFTER_REJECTION:
        return attempt.reseeding()
    if following is Next.AFTER_REFUSED_REMOVAL:
        return replace(attempt, keeps_layout=True)
    return attempt.checking_write() if following is Next.FOLLOW_UP else attempt


def _make_attempt(observed: Observation, supervisor: Supervisor) -> Next:
    """Choose the attempt's task, run it, and return what must follow. Comparing rows first renews the sync's lease."""
    request, log = observed.request, supervisor.log
    supervisor.clock_warnings.check(request.store, observed.lookup)
    log.facts = log.facts or request.first_facts(observed.listing.folder)
    chosen = deciding.for_table(observed, supervisor.holds, log.facts.unequal_basis)
    if not isinstance(chosen, Plan):
        return chosen(supervisor)
    supervisor.renew()
    if chosen.observed.written_table:
        policies.require_no_policies(request.store.tables.spark, request.name, is_exempt=request.is_policy_exempt)
    with _sending_if_refused(chosen.observed):
        return deciding.for_rows(chosen, supervisor.holds)(supervisor)


@contextmanager
def _sending_if_refused(observed: Observation) -> Iterator[None]:
    """Turn a refusal in the block into a `_WriteRefusedError` if the table's own edits can still be sent.

    `run_pass` then makes a pass that only sends. It writes none of the incoming rows, not even the acceptable ones, so that the
    table never shows a part of a transaction.
    """
    options, table = observed.options, observed.table
    may_have_edits = observed.action is Action.SYNCHRONIZE and table is not None and not table.is_unwritten
    try:
        yield
    except RefusedError as error:
        if may_have_edits and options.sends and options.receives and not options.dry_run:
            raise _WriteRefusedError(error) from error
        raise
