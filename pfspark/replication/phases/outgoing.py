"""Phases that pack changes into messages and address all messages of the round."""

from __future__ import annotations

from dataclasses import dataclass

from pyspark.sql import DataFrame

from pfspark.model.round_data import RoundInputs
from pfspark.replication.phases.gap_detection import Gaps
from pfspark.replication.phases.ingestion import Edits
from pfspark.replication.phases.send_cycle import Cycle, Replies
from pfspark.replication.phases.state_update import DirtyState
from pfspark.replication.phases.status_exchange import StatusRequests, UnsolicitedStatus
from pfspark.rules import addressing, packing, sending, state, status, transport
from pfspark.rules.dataframe_ops import in_folders, in_ranges, keys_of, materialized, union_all
from pfspark.spark.graph.dag import phase


@dataclass(frozen=True, kw_only=True)
class PackedChanges:
    """The changes that are sent in this round."""

    ranges: DataFrame
    """The ranges to send, each with its requester. A null requester means all replicas."""
    messages: DataFrame
    """These ranges, packed into messages within the size limit."""


@phase
def pack_changes(
    inputs: RoundInputs, dirty_state: DirtyState, edits: Edits, cycle: Cycle, replies: Replies, clock: DataFrame
) -> PackedChanges:
    """Pack the changes that are due in this cycle and those that peers requested."""
    outgoing = materialized(union_all(replies.content, in_folders(cycle.sending, sending.recipients(dirty_state.lists))))
    stored = in_ranges(inputs.changes, outgoing)
    changes = union_all(stored, edits.changes)
    revisions = union_all(
        sending.revisions(inputs.changes, items=stored),  # no earlier change supersedes one of this round
        sending.revisions(sending.with_predecessors(edits.changes), items=changes),
    )
    contents = state.contents(in_folders(dirty_state.applied, outgoing), empty=dirty_state.empty)
    superseded = sending.superseded(revisions, ranges=outgoing, changes=changes, contents=contents)
    updates = sending.updates(outgoing, changes=changes, superseded=superseded, empty=dirty_state.empty)
    messages = packing.pack(updates, blocks=packing.queue_blocks(updates), stores=inputs.stores, limits=cycle.limits, clock=clock)
    return PackedChanges(ranges=outgoing, messages=messages)


@phase
def send_messages(
    inputs: RoundInputs,
    dirty_state: DirtyState,
    gaps: Gaps,
    edits: Edits,
    cycle: Cycle,
    replies: Replies,
    status_requests: StatusRequests,
    unsolicited: UnsolicitedStatus,
    packed: PackedChanges,
    clock: DataFrame,
) -> DataFrame:
    """Address all messages of the round, attach the sender's status to each, and apply simulated faults."""
    drafts = union_all(
        addressing.changes(packed.messages, recipients=sending.recipients(dirty_state.lists)),
        addressing.backfill_responses(packed.messages),
        addressing.backfill_requests(gaps.requests),
        addressing.status_replies(replies.status, replies.unserved),
        addressing.unsolicited_status(unsolicited.sending, recipients=status.holders(dirty_state.lists)),
        addressing.status_requests(status_requests.inquiries),
    )
    sender_keys = keys_of(
        packed.ranges, gaps.requests, replies.status, replies.unserved, unsolicited.sending, status_requests.inquiries
    )
    senders = addressing.senders(sender_keys, replicas=edits.replicas)
    sender_status = state.build_status(
        senders, advertised=cycle.advertised, empty=cycle.advertised_empty, reports=dirty_state.source_ranges, clock=clock
    )
    messages = addressing.address(
        drafts,
        status=sender_status, limits=cycle.limits, replicas=edits.replicas, delays=addressing.delays(inputs.stores, inputs.links),
        conditions=inputs.conditions, clock=clock,
    )  # fmt: skip
    return transport.inject_faults(messages, faults=inputs.faults)
