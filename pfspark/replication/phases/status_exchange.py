"""Phases that plan status requests and unsolicited status messages."""

from __future__ import annotations

from dataclasses import dataclass

from pyspark.sql import DataFrame

from pfspark.model.constants import TaskKind
from pfspark.model.round_data import RoundInputs
from pfspark.replication.phases.delivery import Delivery, Inbox, Tasks
from pfspark.replication.phases.gap_detection import Gaps
from pfspark.replication.phases.ingestion import Edits
from pfspark.replication.phases.send_cycle import Cycle
from pfspark.replication.phases.state_update import DirtyState
from pfspark.replication.phases.updates import replace_rows
from pfspark.rules import agenda, intake, sending, source_ranking, status
from pfspark.rules.dataframe_ops import in_folders, keys_of, materialized, outside_folders, sent_now, union_all
from pfspark.spark.graph.dag import phase


@dataclass(frozen=True, kw_only=True)
class StatusRequests:
    """The status requests of this round."""

    inquiries: DataFrame
    """The recipients of status requests, each with the time of the next request."""
    contacts: DataFrame
    """Replacement rows of `peer_contacts` for the peers that sent a message or were sent a request."""
    responder_events: DataFrame
    """New `backfill` events for the status responders whose request time was set (`source_ranking.responder_events`)."""


@phase
def request_status(
    inputs: RoundInputs,
    delivery: Delivery,
    tasks: Tasks,
    inbox: Inbox,
    dirty_state: DirtyState,
    gaps: Gaps,
    edits: Edits,
    dirty: DataFrame,
    clock: DataFrame,
) -> StatusRequests:
    """Request status when a store's own replica list entry changes, and repeat requests that got no answer."""
    started = status.new_requests(edits.transitions, tasks=agenda.of_kind(tasks.due, kind=TaskKind.ASK), clock=clock)
    open_inquiries = in_folders(tasks.inquiries, dirty)
    responders = source_ranking.responders(
        status.with_responder_choice(started, replicas=edits.with_departing),
        holders=status.holders(dirty_state.lists),
        missing=in_folders(gaps.timed_gaps, started),
        offers=source_ranking.offered_ranges(in_folders(dirty_state.source_ranges, started)),
        contacts=delivery.contacts,
        folder_properties=in_folders(edits.trees.folder_properties, started),
        stores=inputs.stores,
        links=inputs.links,
        clock=clock,
    )
    inquiries = status.inquiries(
        requests=started, responders=responders, tasks=open_inquiries, accepted=inbox.accepted, current=inbox.current,
        replicas=edits.with_departing, lists=dirty_state.lists, stores=inputs.stores, clock=clock,
    )  # fmt: skip
    contact_updates = source_ranking.record_requests(delivery.contacts, requested=gaps.requests, responders=responders)
    responder_events = source_ranking.responder_events(responders, requested=gaps.requests)
    return StatusRequests(
        inquiries=inquiries,
        contacts=replace_rows("peer_contacts", delivery.contact_updates, contact_updates),
        responder_events=responder_events,
    )


@dataclass(frozen=True, kw_only=True)
class UnsolicitedStatus:
    """The replicas that send status without a request."""

    idle: DataFrame
    """The replicas that have had no change for the status interval."""
    repeats: DataFrame
    """The replicas that repeat their status, each with the next time."""
    sending: DataFrame
    """The replicas that send status now, for either reason."""


@phase
def report_status(
    tasks: Tasks, dirty_state: DirtyState, edits: Edits, cycle: Cycle, dirty: DataFrame, clock: DataFrame
) -> UnsolicitedStatus:
    """Send status after a folder has been idle, and repeat it while a peer is behind."""
    # Usually every dirty replica has changed. Knowing that saves the comparison of CNSets.
    unchanged = in_folders(materialized(outside_folders(dirty, dirty_state.changed)), status.live_replicas(edits.replicas))
    behind = status.with_lagging_peers(
        unchanged, advertised=cycle.advertised, reports=dirty_state.reported, peers=sending.recipients(dirty_state.lists)
    )  # fmt: skip
    repeat_tasks, status_tasks = (
        in_folders(agenda.of_kind(tasks.agenda, kind=kind), dirty) for kind in (TaskKind.REPEAT, TaskKind.STATUS)
    )
    repeats = status.repeat(
        behind, repeat_tasks, status_tasks=status_tasks, keys=dirty, changed=dirty_state.changed,
        policies=status.repeating_orgs(clock)
    )  # fmt: skip
    user_changes = intake.with_user_edits(edits.issued)
    idle = status.unsolicited_due(
        agenda.of_kind(tasks.due, kind=TaskKind.STATUS), changed=union_all(dirty_state.received, user_changes)
    )
    reporting = in_folders(idle, status.live_replicas(edits.with_departing))
    return UnsolicitedStatus(idle=idle, repeats=repeats, sending=keys_of(reporting, sent_now(repeats)))
