"""Phases that validate and number the edits submitted at stores."""

from __future__ import annotations

from dataclasses import dataclass
from functools import partial

from pyspark.sql import DataFrame

from pfspark.model.constants import TaskKind
from pfspark.model.round_data import Hierarchy, RoundInputs
from pfspark.replication.phases import item_validation
from pfspark.replication.phases.delivery import Inbox, MergedHierarchy, Tasks
from pfspark.replication.phases.replica_lifecycle import Lifecycle
from pfspark.replication.phases.updates import merge_hierarchy, overlay_trees, replace_rows
from pfspark.rules import agenda, folder_edits, hierarchy, intake, item_edits, items, placement, removal
from pfspark.rules.dataframe_ops import append, union_all, with_round_time
from pfspark.spark.graph.dag import phase


@dataclass(frozen=True, kw_only=True)
class HierarchyEdits:
    """The result of applying this round's folder edits."""

    resolved: DataFrame
    """All edits of the round, including item edits, with their references resolved."""
    folder_verdicts: DataFrame
    """The folder edits, each with its change number or the reason for its refusal."""
    membership: DataFrame
    """Whether the editing store is on the folder's replica list after each accepted edit."""
    deleted: DataFrame
    """The folders that the edits delete, directly or with an ancestor, each with the position of the deleting edit."""
    folder_changes: DataFrame
    """The hierarchy changes that the accepted edits produce."""
    trees: Hierarchy
    """Each store's hierarchy after these changes."""
    changed: Hierarchy
    """The part of `trees` that these changes affect."""


@phase
def ingest_folder_edits(inputs: RoundInputs, merged: MergedHierarchy, lifecycle: Lifecycle, clock: DataFrame) -> HierarchyEdits:
    """Validate, number and apply the folder edits of users and the automatic edits of delete-pending replicas."""
    object_ids = intake.referenced_ids(inputs.changes, edits=intake.with_references(inputs.edits))
    received = intake.receive(
        inputs.edits,
        duplicates=intake.duplicate_ids(inputs.edits), ingested=inputs.ingested_edit_ids, stores=inputs.stores,
        replicas=inputs.replicas, conditions=inputs.conditions, clock=clock, remote=inputs.remote,
    )  # fmt: skip
    resolved = intake.resolve(received, ids=object_ids)
    edits = union_all(intake.with_positions(intake.select_folder_edits(resolved)), *_automatic_edits(merged, lifecycle, clock))
    verdicts, deleted = _validate_folders(edits, object_ids, merged, lifecycle)
    changes = folder_edits.as_changes(verdicts)
    trees, changed = merge_hierarchy(merged.trees, changes, clock)
    membership = folder_edits.membership(verdicts)
    return HierarchyEdits(
        resolved=resolved, folder_verdicts=verdicts, membership=membership, deleted=deleted, folder_changes=changes, trees=trees,
        changed=changed,
    )  # fmt: skip


@dataclass(frozen=True, kw_only=True)
class ReplicaUpdates:
    """The status of the replicas after the folder edits."""

    replicas: DataFrame
    """All replicas after the last transition of the round."""
    with_departing: DataFrame
    """All replicas, with those released in this round still delete pending, so that they can send their last messages."""
    transitions: DataFrame
    """All status transitions of the round."""


@phase
def apply_replica_lists(
    inputs: RoundInputs,
    tasks: Tasks,
    merged: MergedHierarchy,
    inbox: Inbox,
    lifecycle: Lifecycle,
    hierarchy_edits: HierarchyEdits,
    clock: DataFrame,
) -> ReplicaUpdates:
    """Update each replica's status from its replica list, then erase the removed replicas whose maintenance is due."""
    from_lists = hierarchy.replica_transitions(
        lifecycle.replicas,
        lists=hierarchy_edits.changed.replica_lists,
        folders=hierarchy_edits.changed.hierarchy,
        membership=hierarchy_edits.membership,
        floors=inputs.floors,
    )
    list_transitions = with_round_time(from_lists, clock=clock)
    updated = replace_rows("replicas", lifecycle.replicas, list_transitions)
    erase_tasks = agenda.of_kind(tasks.due, kind=TaskKind.ERASE)
    erasable = removal.erase(updated, due=erase_tasks, applied=inbox.held, empty=merged.empty, confirmed=inputs.confirmed)
    erased = with_round_time(erasable, clock=clock)
    replicas = replace_rows("replicas", updated, erased)
    departing = removal.departing_replicas(lifecycle.before_release, lifecycle.released, replicas=replicas)
    transitions = replace_rows("replicas", merged.transitions, lifecycle.restarted, lifecycle.released, list_transitions, erased)
    return ReplicaUpdates(
        replicas=replicas, with_departing=replace_rows("replicas", replicas, departing), transitions=transitions
    )


@dataclass(frozen=True, kw_only=True)
class Edits(HierarchyEdits, ReplicaUpdates):
    """All edits of the round, and the hierarchy and replicas that result from them."""

    item_verdicts: DataFrame
    """The item edits, each with its change number or the reason for its refusal."""
    issued: DataFrame
    """The ranges of change numbers assigned in this round."""
    changes: DataFrame
    """The changes that have these numbers."""
    updated: Hierarchy
    """The part of `trees` that either messages or edits changed."""


@phase
def ingest_item_edits(
    inputs: RoundInputs,
    merged: MergedHierarchy,
    inbox: Inbox,
    lifecycle: Lifecycle,
    hierarchy_edits: HierarchyEdits,
    replica_updates: ReplicaUpdates,
) -> Edits:
    """Validate and number the item edits. Each is checked against the folder edits that precede it at its store."""
    edits = intake.select_item_edits(hierarchy_edits.resolved)
    effects = item_edits.folder_effects(
        edits, folder_edits=hierarchy_edits.folder_verdicts, membership=hierarchy_edits.membership,
        deleted=hierarchy_edits.deleted,
    )  # fmt: skip
    validate_folder = partial(
        item_edits.validate_folder, effects=effects, replicas=lifecycle.replicas, folders=merged.trees.hierarchy
    )
    held = partial(items.versions_with_content, applied=inbox.held, empty=merged.empty)
    replicas = replica_updates.replicas
    validated = item_validation.validated_items(edits, validate_folder, held, changes=inputs.changes, replicas=replicas)
    item_verdicts, item_changes = item_validation.numbered_items(validated, replicas=replicas, applied=merged.applied)
    changes = append(hierarchy_edits.folder_changes, item_changes)
    updated = replace_rows("folder_properties", merged.changed.folder_properties, hierarchy_edits.changed.folder_properties)
    return Edits(
        item_verdicts=item_verdicts,
        issued=intake.issued_ranges(changes),
        changes=intake.as_changes(changes),
        updated=overlay_trees(merged.changed, hierarchy_edits.changed, updated),
        **vars(hierarchy_edits),
        **vars(replica_updates),
    )


def _automatic_edits(merged: MergedHierarchy, lifecycle: Lifecycle, clock: DataFrame) -> tuple[DataFrame, DataFrame]:
    """Return the edits with which removed replicas set their own replica list entry to delete pending or gone."""
    folder_properties = merged.trees.folder_properties
    return (
        removal.announce_delete_pending(lifecycle.unlisted, folder_properties=folder_properties, clock=clock),
        removal.announce_gone(
            lifecycle.released, removed_again=lifecycle.removed_again, folder_properties=folder_properties, clock=clock
        ),
    )


def _validate_folders(
    edits: DataFrame, object_ids: DataFrame, merged: MergedHierarchy, lifecycle: Lifecycle
) -> tuple[DataFrame, DataFrame]:
    """Return the folder edits, numbered or refused, and the folders that they delete, including descendants."""
    folder_properties, folders, lists = merged.trees.folder_properties, merged.trees.hierarchy, merged.trees.replica_lists
    resolved = folder_edits.resolve(edits, ids=object_ids)
    deletions, deep_stores = placement.deletions(resolved), placement.deep_stores(placement.placements(resolved), folders=folders)
    branches = placement.branches(resolved, deletions=deletions, folders=folders, deep_stores=deep_stores)
    effects = placement.apply_edits(resolved, deletions=deletions, folders=folders, deep_stores=deep_stores, branches=branches)
    deleted, too_deep = placement.deleted_folders(effects, branches=branches), placement.too_deep(effects)
    validated = folder_edits.validate(
        resolved, folders=folders, lists=lists, folder_properties=folder_properties, deleted=deleted, too_deep=too_deep
    )
    last_numbers = intake.last_numbers(lifecycle.replicas, applied=merged.applied)
    completed = folder_edits.with_properties(
        folder_edits.number(validated, last_numbers=last_numbers), folder_properties=folder_properties
    )
    return folder_edits.outcomes(completed, intake.refused(validated)), deleted
