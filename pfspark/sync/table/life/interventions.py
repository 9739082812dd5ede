"""Carry out the actions of `life` that exchange no rows: holding, announcing a drop, retiring, waiting and refusing.

Each action takes the `Ruling`, which has what the pass has observed and decided, and the `Supervisor`, which has the pass's log.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Mapping

from pfspark.errors import RefusedError
from pfspark.sync.control.holds import REBUILD_EFFECTS
from pfspark.sync.control.requests import Command
from pfspark.sync.table.change_sets import generations
from pfspark.sync.table.life import Action, Change, column_lists, drops, refusals, rivals, verdicts
from pfspark.sync.table.life.observation import Observation
from pfspark.sync.table.life.ruling import Ruling
from pfspark.sync.table.notices import Kind, Notice
from pfspark.sync.table.remedies import as_problem
from pfspark.sync.table.supervisor import Supervisor

logger = logging.getLogger(__name__)


def _hold_drop(ruling: Ruling, supervisor: Supervisor) -> None:
    """Keep the drop of this table from the other sites until an administrator decides, and tell the user so."""
    # If the table's parent is missing too, its storage may only be unmounted, which must not be offered as a drop.
    if not (name := ruling.observed.request.name).has_parent(ruling.observed.request.store.tables.spark):
        raise RefusedError(f"The directory or the schema of table {name.shown} does not exist. Mount or restore it.")
    effects = "Approving ends its replication at all sites, and rejecting fills it again"
    _hold(ruling, supervisor, "the drop of the table", effects)
    decide = ruling.observed.request.commands.decide()
    cause = "it was dropped. That is held, so the other sites keep their copies"
    supervisor.log.report(Notice(cause, f"{effects}. {decide}", kind=Kind.HOLD))


def _hold_rebuild(ruling: Ruling, supervisor: Supervisor) -> None:
    """Keep a rebuild that has lost too many rows from the other sites until an administrator decides, and tell the user so."""
    _hold(ruling, supervisor, ruling.loss, REBUILD_EFFECTS)
    decide = ruling.observed.request.commands.decide()
    cause = f"nothing was sent of {ruling.loss}. That is held"
    supervisor.log.report(Notice(cause, f"{REBUILD_EFFECTS}. {decide}", kind=Kind.HOLD))


def _hold(ruling: Ruling, supervisor: Supervisor, subject: str, effects: str) -> None:
    """List the drop or the rebuild of the table as the sync's one held change. `subject` describes it to the administrator.

    Nothing is stored in a dry run, or if the same hold is listed already and no verdict is pending.
    """
    observed, holds = ruling.observed, supervisor.holds
    # A hold's `basis` is a digest of the data for which it was made. `holds.request` is a verdict that is still pending.
    recorded = [(each.basis, each.subject) for each in holds.current.values()]
    if not observed.options.dry_run and (holds.request or recorded != [(ruling.basis, subject)]):
        supervisor.renew()
        holds.replace(verdicts.entry_of_table(observed), basis=ruling.basis, subject=subject, effects=effects)


def _announce_drop(ruling: Ruling, supervisor: Supervisor) -> None:
    """Tell the other sites about an approved drop, and end the table's replication here. A dry run reports it as held."""
    if ruling.observed.options.dry_run:
        return _hold_drop(ruling, supervisor)
    supervisor.renew()
    drop = drops.announce_drop(ruling.observed)
    supervisor.log.has_edits = True
    drops.retire(ruling.observed, drop)
    return _list_as_dropped(ruling.observed, supervisor)


def _retire(ruling: Ruling, supervisor: Supervisor) -> None:
    """Stop replicating a table whose drop was approved at some site, and leave any local copy as it is.

    A repair cannot be carried out, and reports that. Any other pass warns once and lists the table as dropped, or notes that it
    is gone if there is no local copy.
    """
    observed, log = ruling.observed, supervisor.log
    request, state, drop = observed.request, observed.state, observed.listing.generation
    assert drop is not None
    if state and not (state.is_retired or ruling.facts.is_successor or observed.options.dry_run):
        supervisor.renew()
        drops.retire(observed, drop)
    notice = Notice(
        f"site {generations.store_of(drop.founder)} has dropped the table, so it is no longer replicated",
        f"It is unchanged, and can be dropped here. To replicate it again, {request.commands.reseed()}",
        kind=Kind.ROWS if observed.options.is_repair else Kind.RETIREMENT,
    )
    log.report(notice)
    if observed.options.is_repair or ruling.facts.is_successor:  # a call that sends will replicate a successor
        return
    if observed.table and not (log.facts and log.facts.is_dropped):
        logger.warning("%s", as_problem(request.name.shown, notice.text))
    _list_as_dropped(observed, supervisor)


def _list_as_dropped(observed: Observation, supervisor: Supervisor) -> None:
    """Show in the sync's health that the table is no longer replicated, and that nothing of it is held."""
    log = supervisor.log
    supervisor.holds.replace()
    known = log.facts or observed.request.first_facts(observed.listing.folder)
    log.facts = known.model_copy(update={"is_dropped": True, "round": None, "behind_since": None, "conflicts": 0})
    log.is_gone = observed.table is None


def _wait(ruling: Ruling, supervisor: Supervisor) -> None:
    """Tell the user that nothing happens until one of several sites that have rebuilt the table replaces the others' tables."""
    notice = Notice(
        "it waits, because several sites have rebuilt it before they heard of each other, and it has no key by which to merge "
        "their rows. Nothing was changed",
        "The site with the latest rebuild replaces the others with its next call. To choose this table instead, because that "
        f"site is gone, {ruling.observed.request.commands.reseed()}",
    )
    supervisor.log.report(notice)


def _yield(ruling: Ruling, supervisor: Supervisor) -> None:
    """Withdraw this site's rejected rebuild, so that another site's replaces the table. The verdict stays pending."""
    observed = ruling.observed
    if not observed.options.dry_run:
        supervisor.renew()
        supervisor.log.has_edits |= rivals.withdraw_overwrite(observed)
    notice = Notice(
        "its rebuild was rejected, so it waits for the rows of the site that has rebuilt it too",
        "Keep replicating there. To choose this table after all, because that site is gone, "
        f"{observed.request.commands.reseed()}",
    )
    supervisor.log.report(notice)


def _refuse(ruling: Ruling, supervisor: Supervisor) -> None:
    """Raise the error for a table that cannot be synchronized until the user chooses a repair.

    If a comparison has shown that it differs from the replicated table, that is remembered, so that later passes need not scan it
    while both stay the same. Held changes are taken off the list, because no verdict on them would be carried out.
    """
    observed, (change, cause, _), log = ruling.observed, ruling.finding, supervisor.log
    recorded = observed.state.table.commit if observed.state else None
    if ruling.facts.verdict is Command.REJECT and ruling.facts.has_edits_unseen_by_reseed:
        # The verdict stays pending, so that each call repeats this.
        raise refusals.refuse_rejection(observed.request, table=observed.table, recorded=recorded, change=change)
    if log.facts and ruling.facts.equals_replicated is False:
        # `basis` is a digest of the versions of both sides.
        log.facts = log.facts.model_copy(update={"unequal_basis": ruling.basis})
    if supervisor.holds.current:
        supervisor.renew()
        supervisor.holds.replace()
    # Such a rebuild needs no repair. It is refused only because the options of this call do not allow sending it.
    is_sent_by_usual_call = change is Change.REBUILT or (change is Change.RECREATED and not ruling.facts.has_other_writers)
    if is_sent_by_usual_call:
        raise refusals.refuse_unsent_rebuild(observed.request, cause)
    raise refusals.refuse_table(observed.request, change, cause, table=observed.table, recorded=recorded)


def _refuse_list(ruling: Ruling, _supervisor: Supervisor) -> None:
    """Raise the error for a table about whose columns the sites disagree."""
    facts = ruling.facts
    is_undo = facts.command is Command.REFILL or facts.verdict is Command.REJECT
    raise column_lists.refuse_other_list(ruling.observed, facts.list_change, is_undo=is_undo)


def _remember_rebuild(ruling: Ruling, supervisor: Supervisor) -> None:
    """Store a rebuild that the pass leaves unsent, because the table's log may lose its commit before another pass sends it."""
    observed, rebuild = ruling.observed, ruling.finding.rebuild
    state = observed.state
    if not (state and rebuild) or state.is_retired or observed.options.dry_run:
        return
    is_new = state.table.unsent_rebuild is None or state.table.unsent_rebuild.version != rebuild.version
    # The ruling may have derived a state that was never stored. Such a state must not be stored here.
    if is_new and state in observed.records.states:
        supervisor.renew()
        observed.records.append(state.with_unsent(rebuild))


def intervene(ruling: Ruling, supervisor: Supervisor) -> None:
    """Carry out a ruling that has one of the `ACTIONS`."""
    _remember_rebuild(ruling, supervisor)
    ACTIONS[ruling.action](ruling, supervisor)


ACTIONS: Mapping[Action, Callable[[Ruling, Supervisor], None]] = {
    Action.HOLD_DROP: _hold_drop,
    Action.HOLD_REBUILD: _hold_rebuild,
    Action.ANNOUNCE_DROP: _announce_drop,
    Action.RETIRE: _retire,
    Action.WAIT: _wait,
    Action.YIELD: _yield,
    Action.REFUSE: _refuse,
    Action.REFUSE_LIST: _refuse_list,
}
