"""Phases that build the scheduled tasks, receipts and state rows of a round, and check its invariants."""

from __future__ import annotations

from pyspark.sql import DataFrame

from pfspark.model.constants import TaskKind
from pfspark.model.round_data import RoundInputs
from pfspark.replication.phases.delivery import Inbox, MergedHierarchy
from pfspark.replication.phases.expiry import Expiry
from pfspark.replication.phases.gap_detection import Gaps
from pfspark.replication.phases.ingestion import Edits
from pfspark.replication.phases.replica_lifecycle import Lifecycle
from pfspark.replication.phases.send_cycle import Cycle
from pfspark.replication.phases.state_update import DirtyState
from pfspark.replication.phases.status_exchange import StatusRequests, UnsolicitedStatus
from pfspark.rules import agenda, backfill, intake, receiving, round_invariants, state, status
from pfspark.rules.dataframe_ops import in_folders, outside_folders, sent_later, union_all, with_known_count
from pfspark.spark.graph.dag import phase


@phase
def schedule_tasks(
    inputs: RoundInputs,
    dirty_state: DirtyState,
    gaps: Gaps,
    edits: Edits,
    cycle: Cycle,
    status_requests: StatusRequests,
    unsolicited: UnsolicitedStatus,
    expiry: Expiry,
    dirty: DataFrame,
    clock: DataFrame,
) -> DataFrame:
    """Return the new, changed and cancelled tasks of the replicas that this round updates (`dirty`)."""
    replicas = in_folders(edits.replicas, dirty)
    to_erase = agenda.to_erase(replicas)
    tasks = union_all(
        agenda.as_tasks(sent_later(cycle.send_times), TaskKind.SEND),
        agenda.as_tasks(backfill.next_due(gaps.timed_gaps, requested=gaps.requests), TaskKind.BACKFILL),
        agenda.as_tasks(status_requests.inquiries, TaskKind.INQUIRE),
        agenda.as_tasks(status.restart_timer(dirty_state.changed, clock=clock), TaskKind.STATUS),
        agenda.as_tasks(unsolicited.repeats, TaskKind.REPEAT),
        agenda.as_tasks(agenda.next_maintenance(to_erase, clock=clock), TaskKind.ERASE),
        agenda.as_tasks(agenda.next_maintenance(expiry.age_limited, clock=clock), TaskKind.EXPIRE),
    )
    scheduled = outside_folders(tasks, agenda.erased(replicas))
    recomputed = agenda.recomputed_keys(dirty, status_due=unsolicited.idle, replicas=edits.replicas)
    return agenda.update(inputs.agenda, scheduled=scheduled, recomputed=recomputed, clock=clock)


@phase
def build_receipts(merged: MergedHierarchy, inbox: Inbox, edits: Edits) -> DataFrame:
    """Return the outcome of each delivery and each edit."""
    counts = receiving.new_per_message(inbox.carried, applied=merged.applied)
    edit_receipts = intake.receipts(edits.resolved, edits.folder_verdicts, edits.item_verdicts)
    # A copy would compress so well that Spark would read a million receipts in one task.
    return with_known_count(union_all(receiving.receipts(inbox.validated, new=counts), edit_receipts))


@phase
def build_state_rows(
    dirty_state: DirtyState, edits: Edits, cycle: Cycle, expiry: Expiry, lifecycle: Lifecycle, clock: DataFrame
) -> DataFrame:
    """Return the new rows of `state`: each store's own ranges and those that its peers reported."""
    return state.new_rows(
        dirty_state.gained, cycle.sending, expiry.expired, union_all(dirty_state.newly_reported, lifecycle.inherited),
        empty=dirty_state.newly_empty, returned=dirty_state.returned, replicas=edits.replicas, clock=clock,
    )  # fmt: skip


@phase
def check_invariants(inputs: RoundInputs, dirty_state: DirtyState, gaps: Gaps, edits: Edits) -> DataFrame:
    """Return the invariant violations that prevent the round from committing."""
    last_assigned = round_invariants.last_assigned(inputs.changes, issued=edits.issued)
    misnumbered = round_invariants.misnumbered(edits.issued, last_assigned=last_assigned)
    return union_all(misnumbered, round_invariants.applied_gaps(gaps.backfill_array, applied=dirty_state.applied))
