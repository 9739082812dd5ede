"""Send this table's edits and write those of the other sites.

A pass may be killed at any point of this:

1. It submits the table's edits as a change set. If that is all it gets to do, the next pass finds this change set in the folder,
   and takes its versions for those that the table has had.
2. It appends its records, as intended.
3. It writes the table in one commit, unless a user has changed one of these rows meanwhile. Then it starts again.
4. It checks that commit and confirms the records. If it does not get to that, the next pass looks for the commit in the table's
   history, and confirms the records or discards them.

It then completes the table's layout, deletes obsolete change sets and records, compacts the folder, and replaces the list of held
changes.
"""

from __future__ import annotations

from typing import NamedTuple

from pfspark.rules.row_decisions import Situation
from pfspark.sync.table.applying import altering, compaction, returning_rows
from pfspark.sync.table.applying.advice import advise_feed, advise_identity
from pfspark.sync.table.applying.sending import send
from pfspark.sync.table.applying.writing import discard_abandoned_write, finish_layout, prepare_creation, require_current, write
from pfspark.sync.table.change_sets import rewriting
from pfspark.sync.table.change_sets.stubs import StubSet
from pfspark.sync.table.comparing.decisions import Decisions
from pfspark.sync.table.comparing.deletion_limit import Held
from pfspark.sync.table.comparing.replacement import Replacement
from pfspark.sync.table.comparing.reviews import Write
from pfspark.sync.table.planning.plan import Plan
from pfspark.sync.table.rows.packed_rows import PackedRows
from pfspark.sync.table.state.pass_state import State
from pfspark.sync.table.supervisor import Supervisor


class Exchange(NamedTuple):
    """What a pass has decided to send and to write.

    Attributes:
        composed: The values of the rows that had to be looked up in earlier changes.
        replacement: Set if the whole table is overwritten.
        held: The deletions that are left out.
    """

    plan: Plan
    decisions: Decisions
    composed: PackedRows | None
    replacement: Replacement | None
    held: Held


def carry_out(exchange: Exchange, state: State, stubs: StubSet | None, supervisor: Supervisor) -> State | None:
    """Make the changes, post any `stubs`, and store the `state`. The sync's lease is renewed between the stages.

    Return the state that then counts, or None if the write was not as intended, so that another attempt must look at its result.
    """
    plan, decisions, composed, replacement, held = exchange
    observed, totals, log = plan.observed, decisions.totals, supervisor.log
    supervisor.renew()
    require_current(observed, has_read_rows=not decisions.inputs.rows.is_empty or totals.sent > 0 or replacement is not None)
    discard_abandoned_write(plan)
    if observed.written_table is None:
        prepare_creation(plan)
    if send(plan, decisions, held, state, stubs, log):
        log.has_edits = True
        log.counts.update(pulled=totals.sent_rows, deleted=totals.sent_deletions)
    advise_feed(plan)
    advise_identity(plan)
    # Decide now whether to compact the change sets after the write, because that can reset a counter in the state to store.
    due, state = compaction.schedule(observed, state, totals.sent)
    former = returning_rows.find_former_rows(observed, decisions, replacement)
    supervisor.renew()
    confirmed = write(plan, decisions, composed, replacement, state, log.reports, former)
    log.report(*returning_rows.describe_missing(observed, former))
    if confirmed is None:
        return None
    supervisor.renew()
    if confirmed.layout.pending_layout:
        confirmed = finish_layout(observed, confirmed)
    if plan.alteration:
        confirmed = altering.add_parts(plan, confirmed, log)
    if plan.obsolete_sets:
        rewriting.delete_sets(observed.request.store, observed.listing, plan.obsolete_sets)
        log.has_edits = True
    log.has_edits |= compaction.compact(observed.request, observed.records, confirmed, due)
    observed.records.remove_obsolete(confirmed)
    supervisor.holds.replace(held.rows)
    # Any pass but a routine one merges both sides even if it only sends, so it ends a hold on merging the table.
    if plan.situation is not Situation.ROUTINE or Write.STRAY_EDITS.is_held(supervisor.holds):
        supervisor.holds.of_merging().replace()
    return confirmed
