"""Find out what the next pass would send or write, without running it. Only such a change excuses a difference."""

from __future__ import annotations

from dataclasses import replace

from pyspark.sql import DataFrame

from pfspark.errors import RefusedError
from pfspark.rules import row_checks
from pfspark.rules.row_decisions import Situation
from pfspark.sync.control.options import Options
from pfspark.sync.table.comparing.comparison import equals_replicated
from pfspark.sync.table.comparing.decisions import compare_rows
from pfspark.sync.table.comparing.values import compose_rows
from pfspark.sync.table.comparing.write_limits import leave_out_unfit_rows
from pfspark.sync.table.life import Action, Change
from pfspark.sync.table.life.observation import Observation
from pfspark.sync.table.life.reseeding import with_state
from pfspark.sync.table.life.ruling import rule_on_table
from pfspark.sync.table.planning.plan import Plan, make_plan
from pfspark.sync.table.planning.situation import classify
from pfspark.sync.table.request import Request


class NotVerifiableError(RefusedError):
    """The table needs a pass before it can be verified, because its pending changes cannot be told from damage."""


def next_pass(observed: Observation) -> Plan:
    """Plan the next ordinary pass without running it, to learn which differences are only pending changes.

    The plan may send and write anything, and looks again at every key that earlier passes have left waiting. Raise
    NotVerifiableError if the table needs a real pass first, such as when it is new or was replaced, or rows are on their way.
    """
    ruling = rule_on_table(observed, equals_replicated)
    observed = ruling.observed
    request, state, listing = observed.request, observed.state, observed.listing
    if ruling.action is Action.REFUSE_LIST:
        raise _not_verifiable(request, "the sites disagree about its columns")
    if not (observed.table and state and state.folder.generation == listing.generation):
        raise _not_verifiable(request, "it has not been paired with the replicated rows")
    # A rebuild that this site's options will never send is no pending change, so it is verified, and shows as differences.
    stays_unsent = ruling.action is Action.REFUSE and ruling.facts.change is Change.REBUILT
    if ruling.action is not Action.SYNCHRONIZE and not stays_unsent:
        raise _not_verifiable(request, "it was rebuilt or replaced, here or at another site")
    folder = {"org": listing.folder.org, "store": listing.folder.store, "folder": listing.folder.id}
    # The `backfill_array` lists the changes that this site lacks. If some are lost for good, waiting would not help.
    lacks_applied_versions = not listing.has_all_versions(state.folder.cursors)
    is_awaiting_batches = lacks_applied_versions and observed.lookup.exists("backfill_array", **folder)
    if is_awaiting_batches and not listing.stores_with_lost_changes():
        raise _not_verifiable(request, "some of the replicated rows are still on their way")
    # A pruned change set lacks the rows that later ones have replaced or deleted, and the lake may not have heard of those.
    successors = listing.still_arriving(item for each in listing.complete for item in (each.superseded_by or {}).items())
    if listing.forks or not (listing.has_all_versions(successors) or listing.stores_with_lost_changes()):
        raise _not_verifiable(request, "some of the replicated rows are still on their way")
    # Classify the pass as one that only receives. One that sends would repeat any lost versions, and so not be routine.
    attempt = replace(observed.attempt, is_full=False).taking_all()
    receiving = with_state(replace(observed, attempt=attempt), state.revisiting_waiting_keys())
    if (classified := classify(receiving)).situation is not Situation.ROUTINE:
        raise _not_verifiable(request, "the lake must first recover what it knew about it")
    plan = make_plan(replace(receiving, attempt=attempt.going("both")), classified)
    # Nothing is written, so the ALTER statements that a write would need first do not matter.
    return replace(plan, columns=replace(plan.columns, prerequisites=()))


def _not_verifiable(request: Request, cause: str) -> NotVerifiableError:
    """Return the error that asks the user to replicate the table before verifying it. `cause` is a clause."""
    return NotVerifiableError(
        f"Table {request.name.shown} cannot be verified yet, because {cause}. {request.commands.after_usual_call()}."
    )


def pending_changes(plan: Plan, options: Options) -> DataFrame:
    """Return the keys that the `plan` from `next_pass` would still send or write, in the columns `row_checks.PENDING`.

    That plan may send anything, so the `options` of the user's calls say which edits would really be sent.
    """
    decisions, composed = compose_rows(compare_rows(plan))
    decisions = leave_out_unfit_rows(decisions, composed, plan.observed.table).materialized()
    return row_checks.pending_changes(decisions.rows.node, has_key=bool(plan.columns.key), sends=options.allowed_to_send)
