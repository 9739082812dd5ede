"""Phases that select the replicas with work in this round (the dirty replicas) and update their replication state."""

from __future__ import annotations

from dataclasses import dataclass

from pyspark.sql import DataFrame

from pfspark.model.constants import Entry
from pfspark.model.round_data import RoundInputs
from pfspark.replication.phases.delivery import Inbox, MergedHierarchy, Tasks
from pfspark.replication.phases.ingestion import Edits
from pfspark.replication.phases.replica_lifecycle import Lifecycle
from pfspark.rules import backfill, receiving, sending, state, status
from pfspark.rules.dataframe_ops import in_folders, keys_of, materialized, union_all
from pfspark.spark.graph.dag import phase


@phase
def select_dirty_replicas(tasks: Tasks, merged: MergedHierarchy, inbox: Inbox, edits: Edits) -> DataFrame:
    """Return the keys (org, store, folder) of the replicas that this round updates.

    A replica is dirty if it has an accepted message, a new change number, a changed replica list, a status transition or a due
    task.
    """
    return keys_of(
        receiving.recipients(inbox.accepted),
        edits.issued,
        merged.changed.replica_lists,
        edits.changed.replica_lists,
        edits.transitions,
        tasks.due,
    )


@dataclass(frozen=True, kw_only=True)
class OwnCnsets:
    """The CNSets that replicas keep about themselves."""

    held: DataFrame
    """All ranges that are held. They may overlap."""
    applied: DataFrame
    """`held` as merged ranges."""
    empty: DataFrame
    """The ranges of `applied` that have no content."""
    sent: DataFrame
    """The ranges that each store has sent."""
    returned: DataFrame
    """The replica's own change numbers that came back from a peer in this round. They count as sent."""


@dataclass(frozen=True, kw_only=True)
class DirtyState(OwnCnsets):
    """The replication state of the dirty replicas after this round's messages and edits."""

    lists: DataFrame
    """Their replica lists."""
    folder_properties: DataFrame
    """Their folder properties."""
    newly_reported: DataFrame
    """The peer ranges that this round's messages reported for the first time."""
    reported: DataFrame
    """The reported ranges of each peer's newest known incarnation."""
    source_ranges: DataFrame
    """The ranges reported by possible backfill sources: the other listed and delete-pending replicas."""
    coverage: DataFrame
    """Each replica's change numbers, split into ranges by whether they are held, arriving, reported or a known gap."""
    received: DataFrame
    """The received ranges that were not held before."""
    newly_empty: DataFrame
    """The missing ranges that become applied as empty, because peers report that they have no content."""
    gained: DataFrame
    """`received`, `newly_empty` and the change numbers assigned in this round. `held` includes them."""
    changed: DataFrame
    """The replicas that received or assigned change numbers."""


@phase
def compare_cnsets(inputs: RoundInputs, inbox: Inbox, lifecycle: Lifecycle, edits: Edits, dirty: DataFrame) -> DirtyState:
    """Record the CNSets that peers reported, and compare them with the ranges that each replica holds or has received."""
    state_rows = in_folders(lifecycle.state, dirty)
    own_rows = materialized(state.own_rows(state_rows, replicas=edits.replicas))
    applied_before = state.ranges_of(own_rows, entry=Entry.APPLIED)
    reported_before = materialized(state.peer_reports(state_rows, replicas=edits.replicas))
    reports = state.received_reports(inbox.current, statuses=inputs.in_flight_statuses, recorded=reported_before)
    newly_reported = state.new_reports(reports, recorded=reported_before, incarnations=inbox.incarnations)
    reported = state.with_new_reports(reported_before, newly_reported)
    lists = materialized(in_folders(edits.trees.replica_lists, dirty))
    source_ranges, coverage = compare_with_sources(
        applied_before, reported,
        arriving=inbox.carried, backfill_array=in_folders(inputs.backfill_array, dirty), lists=lists,
        incarnations=inbox.incarnations, stores=inputs.stores,
    )  # fmt: skip
    received = backfill.new_ranges(coverage)
    newly_empty = backfill.empty_ranges(backfill.absent(coverage), replicas=edits.with_departing)
    gained = state.gained_ranges(received, newly_empty, edits.issued)
    held = union_all(applied_before, gained)
    return DirtyState(
        lists=lists,
        folder_properties=in_folders(edits.trees.folder_properties, dirty),
        newly_reported=newly_reported,
        reported=state.current_only(reported, incarnations=inbox.incarnations),
        source_ranges=source_ranges,
        coverage=coverage,
        received=received,
        newly_empty=newly_empty,
        returned=union_all(sending.returned_ranges(received), sending.returned_ranges(newly_empty)),
        gained=gained,
        held=held,
        applied=state.canonical(held),
        empty=union_all(state.ranges_of(own_rows, entry=Entry.EMPTY), newly_empty),
        sent=state.ranges_of(own_rows, entry=Entry.SENT),
        changed=keys_of(received, edits.issued),
    )


def compare_with_sources(
    applied: DataFrame,
    reported: DataFrame,
    *,
    arriving: DataFrame,
    backfill_array: DataFrame,
    lists: DataFrame,
    incarnations: DataFrame,
    stores: DataFrame,
) -> tuple[DataFrame, DataFrame]:
    """Return the `reported` ranges of the possible backfill sources, and their `backfill.coverage` with the other ranges."""
    source_ranges = state.source_ranges(reported, holders=status.holders(lists), incarnations=incarnations, stores=stores)
    return source_ranges, backfill.coverage(applied, arriving, state.report_layer(source_ranges), backfill_array)
