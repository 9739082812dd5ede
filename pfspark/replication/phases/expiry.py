"""The phase that expires items during nightly maintenance."""

from __future__ import annotations

from dataclasses import dataclass

from pyspark.sql import DataFrame

from pfspark.model.constants import TaskKind
from pfspark.model.round_data import RoundInputs
from pfspark.replication.phases.delivery import Tasks
from pfspark.replication.phases.ingestion import Edits
from pfspark.replication.phases.state_update import DirtyState
from pfspark.rules import agenda, aging, hierarchy, items, state
from pfspark.rules.dataframe_ops import in_folders, in_ranges, materialized, union_all
from pfspark.spark.graph.dag import phase


@dataclass(frozen=True, kw_only=True)
class Expiry:
    """The result of nightly expiry."""

    age_limited: DataFrame
    """The replicas that have an age limit."""
    expired: DataFrame
    """The ranges whose content expires in this round."""


@phase
def expire_items(
    inputs: RoundInputs, tasks: Tasks, dirty_state: DirtyState, edits: Edits, dirty: DataFrame, clock: DataFrame
) -> Expiry:
    """Expire the items that are older than their age limit when nightly maintenance runs."""
    replicas = in_folders(edits.replicas, dirty)
    limits = hierarchy.properties(dirty_state.folder_properties, names=(aging.AGE_LIMIT,))
    limited = aging.age_limits(replicas, limits=limits, policies=aging.policies(clock))
    scheduled, due_now = (agenda.of_kind(rows, kind=TaskKind.EXPIRE) for rows in (tasks.agenda, tasks.due))
    newly_limited = aging.newly_limited(
        limited, scheduled=scheduled, previous_replicas=in_folders(inputs.replicas, dirty), orgs=aging.in_maintenance(clock)
    )
    maintained = aging.due_for_expiry(limited, due=due_now, new=newly_limited, clock=clock)
    held = materialized(state.contents(in_folders(dirty_state.applied, maintained), empty=dirty_state.empty))
    changes = union_all(in_ranges(inputs.changes, held), edits.changes)
    versions = items.versions(items.held_versions(changes, applied=held))
    return Expiry(
        age_limited=limited, expired=aging.expire(versions, winners=items.winning_versions(versions), replicas=maintained)
    )
