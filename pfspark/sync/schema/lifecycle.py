"""What `replicate` adds to the pass over one table: its key, and the handling of a table that was rebuilt or dropped."""

from __future__ import annotations

import logging
from dataclasses import replace

from pfspark.errors import RefusedError
from pfspark.model.units import counted
from pfspark.sync.holds import REMEDY
from pfspark.sync.requests import Command
from pfspark.sync.schema import keys
from pfspark.sync.table import drops, refusals
from pfspark.sync.table.facts import first_facts
from pfspark.sync.table.generations import Generation
from pfspark.sync.table.manifests import describe_key
from pfspark.sync.table.refusals import RebuiltError
from pfspark.sync.table.request import Request
from pfspark.sync.table.row_identity import is_usable_key
from pfspark.sync.table.steps.observation import Observation, observe
from pfspark.sync.table.steps.obstacles import find_drop
from pfspark.sync.table.steps.plan import is_created_by_sync
from pfspark.sync.table.table_pass import Supervisor, run_pass

logger = logging.getLogger(__name__)


def replicate_table(observed: Observation, key: tuple[str, ...] | None, supervisor: Supervisor) -> None:
    """Make the pass that a table needs. `key` is the caller's for it."""
    options, generation = observed.request.options, observed.listing.generation
    if options.reseed:
        _reseed(observed, key, supervisor)
    elif generation and generation.is_dropped:
        _follow_drop(observed, generation, key, supervisor)
    elif observed.table is None and observed.state and not options.reset:
        _hold_drop(observed, supervisor)
    else:
        try:
            observed = _with_key(observed, key)
            run_pass(observed.request, supervisor, observed)
        except RebuiltError as error:
            _follow_rebuild(observe(observed.request, observed.request.store.current()), key, supervisor, error)


def _as_reset(request: Request) -> Request:
    return replace(request, options=replace(request.options, reset=True, is_requested=True))


def _with_key(observed: Observation, key: tuple[str, ...] | None) -> Observation:
    """Give a table its key if it is the first of its folder. Otherwise the folder's key applies."""
    table, state = observed.table, observed.state
    if table is None:
        return observed
    if observed.listing.key is None and state is None:
        return replace(observed, request=replace(observed.request, key=_first_key(observed, keys.declared_key(table, key))))
    recorded = state.key if state and observed.listing.key is None else observed.listing.key
    if (named := keys.named_key(table, key)) not in (None, recorded) and (state is None or observed.new_commits):
        logger.warning(
            "Table %s is replicated with %s, which its folder has. To give it %s, replicate it once with --reseed and --table.",
            table.name.shown, describe_key(recorded or ()), describe_key(named or ()),
        )  # fmt: skip
    return observed


def _first_key(observed: Observation, declared: tuple[str, ...] | None) -> tuple[str, ...]:
    if declared is None:
        logger.warning(
            "Table %s has no key, so an update replicates as a deletion and an insertion. If several sites update its rows, name "
            "a key with --key, and replicate it once with --reseed and --table.", observed.request.name.shown,
        )  # fmt: skip
    return declared or ()


def _reseed(observed: Observation, key: tuple[str, ...] | None, supervisor: Supervisor, *, keeps_key: bool = False) -> None:
    """Reseed with the declared key or else the folder's, or in the other order if it `keeps_key`."""
    options, table = replace(observed.request.options, reseed=True, reset=False, is_requested=True), observed.table
    request = replace(observed.request, options=options)
    if table:
        known = observed.state.key if observed.state else next((each.manifest.key for each in observed.listing.sets[-1:]), ())
        recorded = known if known and is_usable_key(table.schema, known) else None
        declared = recorded if keeps_key and recorded else keys.declared_key(table, key)
        request = replace(request, key=_first_key(observed, recorded if declared is None else declared))
    run_pass(request, supervisor)


def _follow_rebuild(observed: Observation, key: tuple[str, ...] | None, supervisor: Supervisor, error: RebuiltError) -> None:
    """Reseed a table that only this site writes, unless it has lost most of its rows. Otherwise raise RefusedError."""
    request, table, state = observed.request, observed.table, observed.state
    options, store = request.options, request.store.name
    if table and table.is_unwritten and is_created_by_sync(table):  # a pass has created it again, and was then interrupted
        return run_pass(_as_reset(request), supervisor)
    has_other_writers = any(each.manifest.versions and each.manifest.store != store for each in observed.listing.sets)
    if not (table and state and options.pulls and options.delete) or has_other_writers:
        raise error
    before = state.tally.rows
    if (lost := before - table.count_rows()) > options.limit and 2 * lost > before:
        raise RefusedError(
            f"Table {request.name.shown} was rebuilt, and has lost {lost:,} of {counted(before, 'row')}. Nothing was changed. If "
            "that is intended, replicate it once with --reseed and --table. To take the folder's rows instead, use --reset."
        )
    logger.info("Reseeding %s, because it was rebuilt and no other site writes it.", request.name.shown)
    return _reseed(observed, key, supervisor, keeps_key=True)


def _hold_drop(observed: Observation, supervisor: Supervisor) -> None:
    """Report a table that was dropped here, or carry out the verdict on that."""
    request, holds = observed.request, supervisor.holds
    if not (request.options.pulls and request.options.delete):
        refusals.require_table(request, None)
    if not request.options.dry_run and (holds.request or not holds.current):
        supervisor.renew()
    verdict = drops.review_drop(observed, holds)
    if verdict is None or request.options.dry_run:
        effects = "Approving ends its replication at all sites, and rejecting fills it again"
        supervisor.log.report([(f"table {request.name.shown} was dropped. {effects}. {REMEDY}", 1)])
    elif verdict is Command.REJECT:
        run_pass(_as_reset(request), supervisor)
    else:
        drops.announce_drop(observed)
        supervisor.log.has_edits = True
        _forget(observed, supervisor)


def _follow_drop(observed: Observation, drop: Generation, key: tuple[str, ...] | None, supervisor: Supervisor) -> None:
    """Leave a table alone whose drop was approved. A new one of the same name starts the folder again."""
    request, table, state = observed.request, observed.table, observed.state
    if table is None:
        return _forget(observed, supervisor)
    if state:
        is_new = refusals.replacement_of(table, state) == refusals.RECREATED
    else:  # after a loss of the records, only the history tells a remnant from a new table
        first = table.history.commits[-1].commit
        is_later = first.version == 0 and first.micros > drop.micros
        is_new = not any(each.marker for each in table.history.commits) and (observed.incarnation == 1 or is_later)
    if is_new and request.options.pulls:
        return _reseed(observed, key, supervisor)
    log = supervisor.log
    if not (log.facts and log.facts.is_dropped) and (notice := find_drop(observed)):
        logger.warning("Table %s: %s and --table.", request.name.shown, notice[0])
    supervisor.holds.replace()
    facts = log.facts or first_facts(request, observed.listing.folder)
    log.facts = facts.model_copy(update={"is_dropped": True, "round": None, "behind_since": None})
    return None


def _forget(observed: Observation, supervisor: Supervisor) -> None:
    """Remove the records of a table that no longer exists, so that a later one of the same name is created here."""
    if observed.records.states and not observed.request.options.dry_run:
        supervisor.renew()
        observed.records.remove_all()
    supervisor.log.is_gone = True
