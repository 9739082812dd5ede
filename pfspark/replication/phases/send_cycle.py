"""Phases that select the changes to send and answer the requests of peers."""

from __future__ import annotations

from dataclasses import dataclass

from pyspark.sql import DataFrame

from pfspark.model.constants import MessageType
from pfspark.model.round_data import RoundInputs
from pfspark.replication.phases.delivery import Inbox
from pfspark.replication.phases.ingestion import Edits
from pfspark.replication.phases.state_update import DirtyState, OwnCnsets
from pfspark.rules import backfill, hierarchy, receiving, sending, state, status
from pfspark.rules.dataframe_ops import in_folders, sent_later, sent_now
from pfspark.spark.graph.dag import phase


@dataclass(frozen=True, kw_only=True)
class Cycle:
    """The changes that this cycle sends, and the CNSets that stores advertise."""

    pending: DataFrame
    """The ranges that have not been sent before this cycle."""
    send_times: DataFrame
    """The folders with unsent changes, each with its send time."""
    sending: DataFrame
    """The ranges that are sent now."""
    advertised: DataFrame
    """`OwnCnsets.applied` without the changes that stay queued."""
    advertised_empty: DataFrame
    """`OwnCnsets.empty` without the changes that stay queued."""
    advertised_before: DataFrame
    """The CNSet advertised before this cycle: `OwnCnsets.applied` without any unsent changes."""
    limits: DataFrame
    """The schedule, size limit and priority of the folders that set them."""


@phase
def plan_send_cycle(
    own: OwnCnsets, *, folder_properties: DataFrame, replicas: DataFrame, agenda: DataFrame, stores: DataFrame, clock: DataFrame
) -> Cycle:
    """Select the unsent changes that are due, and exclude the others from the advertised CNSets."""
    pending = sending.pending(own.held, sent=own.sent, returned=own.returned, replicas=replicas)
    limits = sending.limits(hierarchy.properties(folder_properties, names=sending.LIMITS))
    send_times = sending.send_times(pending, agenda=agenda, replicas=replicas, limits=limits, stores=stores, clock=clock)
    still_unadvertised = sending.still_unadvertised(pending, deferred=sent_later(send_times), replicas=replicas)
    unadvertised = sending.unadvertised(pending, replicas=replicas)
    return Cycle(
        pending=pending,
        send_times=send_times,
        sending=in_folders(pending, sent_now(send_times)),
        advertised=state.advertised(own.applied, unadvertised=still_unadvertised),
        advertised_empty=state.advertised(own.empty, unadvertised=still_unadvertised),
        advertised_before=state.advertised(own.applied, unadvertised=unadvertised),
        limits=limits,
    )


@dataclass(frozen=True, kw_only=True)
class Replies:
    """The responses to this round's requests."""

    content: DataFrame
    """The requested ranges to send, each with its requester."""
    status: DataFrame
    """The requesters that receive a status message."""
    unserved: DataFrame
    """The requesters of ranges that the store lacks. They receive a status message instead."""


@phase
def answer_requests(
    inputs: RoundInputs, dirty_state: DirtyState, inbox: Inbox, edits: Edits, cycle: Cycle, clock: DataFrame
) -> Replies:
    """Answer backfill requests and status requests."""
    requests, status_requests = (
        status.answerable(receiving.of_types(inbox.current, types=(message_type,)), replicas=edits.with_departing)
        for message_type in (MessageType.BACKFILL_REQUEST, MessageType.STATUS_REQUEST)
    )
    to_answer = status.requests_to_answer(status_requests, statuses=inputs.in_flight_statuses)
    all_requests = status.with_implied_backfill(
        requests, requests=status.about_hierarchy(to_answer), advertised=cycle.advertised_before, reports=dirty_state.reported,
        clock=clock,
    )  # fmt: skip
    content = backfill.respond(all_requests, applied=dirty_state.applied, empty=dirty_state.empty)
    status_replies = status.replies(
        to_answer,
        advertised=cycle.advertised_before,
        applied=dirty_state.applied,
        reports=dirty_state.reported,
        replicas=edits.replicas,
        clock=clock,
    )
    unserved = backfill.unserved(requests, responses=content, status_replies=status_replies)
    return Replies(content=content, status=status_replies, unserved=unserved)
