"""Phases that deliver due messages, merge the hierarchy changes among them, and validate the rest."""

from __future__ import annotations

from dataclasses import dataclass

from pyspark.sql import DataFrame

from pfspark.model.constants import CHANGE_MESSAGE_TYPES, Entry, TaskKind
from pfspark.model.round_data import Hierarchy, RoundInputs
from pfspark.replication.phases.updates import merge_hierarchy, replace_rows
from pfspark.rules import agenda, hierarchy, items, receiving, source_ranking, state, transport
from pfspark.rules.dataframe_ops import in_ranges, materialized, union_all, with_round_time
from pfspark.spark.graph.dag import phase


@dataclass(frozen=True, kw_only=True)
class Tasks:
    """The scheduled tasks of stores that are up."""

    agenda: DataFrame
    """All tasks, whether due or not."""
    due: DataFrame
    """The tasks that are due."""
    inquiries: DataFrame
    """The status requests that have not been answered."""


@phase
def select_tasks(inputs: RoundInputs, clock: DataFrame) -> Tasks:
    """Select the scheduled tasks of stores that are up."""
    tasks = agenda.runnable(inputs.agenda, conditions=inputs.conditions)
    return Tasks(agenda=tasks, due=agenda.due(tasks, clock=clock), inquiries=agenda.of_kind(tasks, kind=TaskKind.INQUIRE))


@dataclass(frozen=True, kw_only=True)
class Delivery:
    """The messages that reach their recipients in this round."""

    delivered: DataFrame
    """One row per due message and recipient, including lost deliveries."""
    contact_updates: DataFrame
    """The updated `peer_contacts` rows, which record that a message from the sender arrived."""
    contacts: DataFrame
    """The whole `peer_contacts` table (each store's last exchange with each peer) after the delivery."""


@phase
def deliver_messages(inputs: RoundInputs, clock: DataFrame) -> Delivery:
    """Deliver the due messages or record them as lost, and mark the senders of delivered ones as available."""
    delivered = transport.deliver(inputs.in_flight, conditions=inputs.conditions, replicas=inputs.replicas, clock=clock)
    contact_updates = source_ranking.record_senders(inputs.peer_contacts, delivered=delivered)
    return Delivery(
        delivered=delivered,
        contact_updates=contact_updates,
        contacts=replace_rows("peer_contacts", inputs.peer_contacts, contact_updates),
    )


@dataclass(frozen=True, kw_only=True)
class MergedHierarchy:
    """The hierarchy after this round's messages, and the CNSets before them."""

    trees: Hierarchy
    """Each store's hierarchy after the messages."""
    changed: Hierarchy
    """The part of `trees` that the messages changed."""
    applied: DataFrame
    """The applied ranges of all folders before the messages."""
    empty: DataFrame
    """The ranges of `applied` that have no content."""
    transitions: DataFrame
    """The replica status transitions that the new replica lists cause."""
    replicas: DataFrame
    """All replicas after `transitions`."""


@phase
def receive_hierarchy(inputs: RoundInputs, delivery: Delivery, clock: DataFrame) -> MergedHierarchy:
    """Merge the delivered hierarchy changes. This comes first, because content is validated against the result."""
    own_rows = state.own_rows(inputs.state, replicas=inputs.replicas)
    applied = state.ranges_of(own_rows, entry=Entry.APPLIED)
    carried = receiving.unpack_ranges(receiving.hierarchy_messages(delivery.delivered))
    new_ranges = materialized(receiving.new_ranges(carried, applied=applied))
    versions = materialized(items.held_versions(in_ranges(inputs.changes, new_ranges), applied=new_ranges))
    trees, changed = merge_hierarchy(inputs.trees, versions, clock)
    transitions = with_round_time(
        hierarchy.replica_transitions(
            inputs.replicas, lists=changed.replica_lists, folders=changed.hierarchy, floors=inputs.floors
        ),
        clock=clock,
    )
    replicas = replace_rows("replicas", inputs.replicas, transitions)
    empty = state.ranges_of(own_rows, entry=Entry.EMPTY)
    return MergedHierarchy(trees=trees, changed=changed, applied=applied, empty=empty, transitions=transitions, replicas=replicas)


@dataclass(frozen=True, kw_only=True)
class Inbox:
    """The delivered messages after validation."""

    validated: DataFrame
    """All messages, each with a reason if it was refused."""
    accepted: DataFrame
    """The messages that were not refused."""
    current: DataFrame
    """The accepted messages, except those from an incarnation that the recipient knows to be outdated."""
    incarnations: DataFrame
    """The newest incarnation that each store has seen of each peer replica."""
    carried: DataFrame
    """The ranges that the accepted messages carry."""
    held: DataFrame
    """The ranges that each replica held before the round, plus `carried`."""


@phase
def validate_messages(inputs: RoundInputs, delivery: Delivery, merged: MergedHierarchy) -> Inbox:
    """Accept or refuse each delivered message, based on the recipient's updated hierarchy."""
    validated = receiving.validate(delivery.delivered, replicas=merged.replicas, folders=merged.trees.hierarchy)
    accepted = receiving.accepted(validated)
    incarnations = state.peer_incarnations(accepted, statuses=inputs.in_flight_statuses, incarnations=inputs.peer_incarnations)
    carried = receiving.unpack_ranges(receiving.of_types(accepted, types=CHANGE_MESSAGE_TYPES))
    held = union_all(merged.applied, state.carried_ranges(carried))
    current = state.from_current_replicas(accepted, incarnations=incarnations)
    return Inbox(validated=validated, accepted=accepted, current=current, incarnations=incarnations, carried=carried, held=held)
