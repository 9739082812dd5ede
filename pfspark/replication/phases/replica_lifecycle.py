"""The phase that starts new incarnations and releases delete-pending replicas."""

from __future__ import annotations

from dataclasses import dataclass

from pyspark.sql import DataFrame

from pfspark.model.constants import MessageType
from pfspark.model.round_data import RoundInputs
from pfspark.replication.phases.delivery import Inbox, MergedHierarchy
from pfspark.replication.phases.updates import replace_rows
from pfspark.rules import receiving, removal, state
from pfspark.rules.dataframe_ops import append, with_round_time
from pfspark.spark.graph.dag import phase


@dataclass(frozen=True, kw_only=True)
class Lifecycle:
    """The status of the replicas before this round's edits."""

    before_release: DataFrame
    """All replicas, with new incarnations started but before any delete-pending replica is released."""
    replicas: DataFrame
    """All replicas after the releases."""
    restarted: DataFrame
    """The transitions of replicas that start a new incarnation."""
    released: DataFrame
    """The transitions from delete pending to delete now of the replicas that are released."""
    inherited: DataFrame
    """The state rows that new incarnations inherit from their predecessors."""
    state: DataFrame
    """The state table plus `inherited`."""
    unlisted: DataFrame
    """The delete-pending replicas that their own replica list does not show as removed. They announce the removal."""
    removed_again: DataFrame
    """The replicas that are gone, but that their replica list shows as delete pending. They announce again that they are gone."""


@phase
def advance_replicas(inputs: RoundInputs, merged: MergedHierarchy, inbox: Inbox, clock: DataFrame) -> Lifecycle:
    """Start new incarnations, and release the delete-pending replicas whose content is safe elsewhere.

    A replica starts a new incarnation if a peer reports one of the replica's own change numbers that the replica lacks, which
    means that it was rolled back.
    """
    rolled_back = state.detect_rollbacks(
        inbox.accepted, statuses=inputs.in_flight_statuses, applied=inbox.held, replicas=merged.replicas
    )
    restarted = with_round_time(rolled_back, clock=clock)
    inherited = state.inherited_rows(inputs.state, restarted=restarted)
    before_release = replace_rows("replicas", merged.replicas, restarted)
    status_messages = receiving.of_types(inbox.current, types=(MessageType.STATUS,))
    acknowledged = removal.acknowledgements(
        status_messages, statuses=inputs.in_flight_statuses, replicas=before_release, clock=clock
    )
    unlisted = removal.unlisted(
        before_release, changed=merged.changed.hierarchy, folder_properties=merged.trees.folder_properties
    )
    releasable = removal.release(acknowledged, applied=inbox.held, replicas=before_release, unlisted=unlisted)
    released = with_round_time(releasable, clock=clock)
    return Lifecycle(
        before_release=before_release,
        replicas=replace_rows("replicas", before_release, released),
        restarted=restarted,
        released=released,
        inherited=inherited,
        state=append(inputs.state, inherited),
        unlisted=unlisted,
        removed_again=removal.removed_again(before_release, lists=merged.changed.replica_lists),
    )
