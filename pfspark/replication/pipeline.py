"""The replication round: its phases, in order.

`build_round` connects the rules into a graph. It performs no I/O and runs no Spark job; `pfspark.spark.execution.scheduler`
executes the graph. The order follows the Exchange documentation: receive messages, ingest edits, update the replication state,
request missing changes, answer requests, and send.

One DataFrame holds the rows of many stores, so every join includes `org` and `store`. Only `deliver_messages` moves rows between
stores, and only the guard against erasing the last copy of a change reads the holdings of other stores.
"""

from __future__ import annotations

from dataclasses import fields
from functools import cache

from pyspark.sql import DataFrame

from pfspark.model.round_data import RoundInputs, RoundOutputs
from pfspark.replication.phases.delivery import deliver_messages, receive_hierarchy, select_tasks, validate_messages
from pfspark.replication.phases.expiry import expire_items
from pfspark.replication.phases.gap_detection import request_backfill
from pfspark.replication.phases.ingestion import apply_replica_lists, ingest_folder_edits, ingest_item_edits
from pfspark.replication.phases.outgoing import pack_changes, send_messages
from pfspark.replication.phases.outputs import build_receipts, build_state_rows, check_invariants, schedule_tasks
from pfspark.replication.phases.replica_lifecycle import advance_replicas
from pfspark.replication.phases.send_cycle import answer_requests, plan_send_cycle
from pfspark.replication.phases.state_update import compare_cnsets, select_dirty_replicas
from pfspark.replication.phases.status_exchange import report_status, request_status
from pfspark.spark.graph import traversal
from pfspark.spark.graph.dag import source


def build_round(inputs: RoundInputs, clock: DataFrame) -> RoundOutputs:
    """Connect the phases of one round.

    Args:
        inputs: The directory, the pending edits and the replication state before the round.
        clock: One row per participating organization, with its round time `now` and its policy. Other organizations produce no
            rows.

    Returns:
        The new rows of the history tables and the replacement rows of the state tables.
    """
    tasks = select_tasks(inputs, clock)
    delivery = deliver_messages(inputs, clock)
    merged = receive_hierarchy(inputs, delivery, clock)
    inbox = validate_messages(inputs, delivery, merged)
    lifecycle = advance_replicas(inputs, merged, inbox, clock)
    hierarchy_edits = ingest_folder_edits(inputs, merged, lifecycle, clock)
    replica_updates = apply_replica_lists(inputs, tasks, merged, inbox, lifecycle, hierarchy_edits, clock)
    edits = ingest_item_edits(inputs, merged, inbox, lifecycle, hierarchy_edits, replica_updates)
    dirty = select_dirty_replicas(tasks, merged, inbox, edits)
    dirty_state = compare_cnsets(inputs, inbox, lifecycle, edits, dirty)
    gaps = request_backfill(inputs, delivery, tasks, inbox, dirty_state, edits, clock)
    cycle = plan_send_cycle(
        dirty_state,
        folder_properties=dirty_state.folder_properties,
        replicas=edits.replicas,
        agenda=tasks.agenda,
        stores=inputs.stores,
        clock=clock,
    )
    replies = answer_requests(inputs, dirty_state, inbox, edits, cycle, clock)
    status_requests = request_status(inputs, delivery, tasks, inbox, dirty_state, gaps, edits, dirty, clock)
    unsolicited = report_status(tasks, dirty_state, edits, cycle, dirty, clock)
    packed = pack_changes(inputs, dirty_state, edits, cycle, replies, clock)
    messages = send_messages(inputs, dirty_state, gaps, edits, cycle, replies, status_requests, unsolicited, packed, clock)
    expiry = expire_items(inputs, tasks, dirty_state, edits, dirty, clock)
    task_updates = schedule_tasks(inputs, dirty_state, gaps, edits, cycle, status_requests, unsolicited, expiry, dirty, clock)
    return RoundOutputs(
        changes=edits.changes,
        messages=messages,
        receipts=build_receipts(merged, inbox, edits),
        state=build_state_rows(dirty_state, edits, cycle, expiry, lifecycle, clock),
        replicas=edits.transitions,
        backfill=gaps.events,
        named=status_requests.responder_events,
        agenda=task_updates,
        folder_properties=edits.updated.folder_properties,
        hierarchy=edits.updated.hierarchy,
        replica_lists=edits.updated.replica_lists,
        backfill_array=gaps.backfill_array,
        dirty=dirty,
        peer_contacts=status_requests.contacts,
        peer_incarnations=inbox.incarnations,
        violations=check_invariants(inputs, dirty_state, gaps, edits),
    )


@cache
def graph() -> RoundOutputs:
    """Return the graph of a round, built once. Its source nodes are `clock` and the fields of `RoundInputs`."""
    return build_round(RoundInputs(**{each.name: source(each.name) for each in fields(RoundInputs)}), source("clock"))


def picture() -> str:
    """Return the dependencies between the phases as a Mermaid flowchart."""
    outputs = graph()
    return traversal.to_mermaid(getattr(outputs, each.name) for each in fields(RoundOutputs))
