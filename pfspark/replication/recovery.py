"""Changes to the replication state between rounds: stores that join, restart or are restored, and changed policies."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from datetime import datetime

from pyspark.sql import DataFrame

from pfspark.model.constants import HIERARCHY
from pfspark.model.keys import STORE_KEY
from pfspark.model.state_schemas import REPLACEMENT_KEYS
from pfspark.replication import tree_rebuild
from pfspark.replication.state import SCHEMAS, ReplicationState, organizations, times
from pfspark.rules import hierarchy, restore, startup, transfer, transitions
from pfspark.rules.dataframe_ops import union_all
from pfspark.spark.data.relation import Relation
from pfspark.spark.graph.dag import rule


def admit(state: ReplicationState, round_times: Mapping[str, datetime], reconfigured: Mapping[str, Iterable[str]]) -> Relation:
    """Apply directory changes before a round, and return the hierarchy replicas of new stores.

    Args:
        state: The state to update.
        round_times: The time of each organization's round.
        reconfigured: The organizations whose directory entries changed, each with the stores that returned from retirement.
    """
    if not reconfigured:
        return Relation.empty(SCHEMAS["replicas"])
    changed = {org: round_times[org] for org in reconfigured}
    review_replicas(state, changed)
    clocks, stores = times(changed).node, state.restricted(organizations(changed)).node("stores")
    keys = Relation.of(({"org": org, "folder": HIERARCHY} for org in changed), "org string, folder string")
    hierarchies, lists = (state.table(name).in_folders(keys).node for name in ("replicas", "replica_lists"))
    remote, reactivated = state.node("remote"), store_keys(reconfigured).node
    local_stores = transfer.local_only(stores, remote=remote)
    updates = state.evaluator.run_all(
        {
            "replicas": startup.new_hierarchy_replicas(
                local_stores, hierarchies=hierarchies, floors=state.node("floors"), clocks=clocks
            ),
            "agenda": startup.join_requests(
                local_stores, hierarchies=hierarchies, remote=remote, reactivated=reactivated, clocks=clocks
            ),
            "replica_lists": transitions.difference(
                lists, hierarchy.hierarchy_list(stores), key=REPLACEMENT_KEYS["replica_lists"]
            ),
        }
    )
    state.update(updates)
    return updates["replicas"]


def review_replicas(state: ReplicationState, round_times: Mapping[str, datetime]) -> None:
    """Make the next round examine every replica of these organizations."""
    replicas = state.restricted(organizations(round_times)).node("replicas")
    state.update({"agenda": state.evaluator.run(startup.review_tasks(replicas, clocks=times(round_times).node))})


def restart(state: ReplicationState, org: str, stores: Iterable[str], now: datetime, *, only_gaps: bool) -> None:
    """Make restarted stores request status, for all folders or only for those with gaps (R133, R134)."""
    store_state = state.restricted(store_keys({org: stores}))
    replicas = (
        startup.with_gaps(store_state.node("replicas"), backfill_array=store_state.node("backfill_array"))
        if only_gaps
        else store_state.node("replicas")
    )
    state.update({"agenda": state.evaluator.run(startup.status_requests(replicas, clocks=times({org: now}).node))})


def restore_store(state: ReplicationState, org: str, store: str, backup: ReplicationState, now: datetime) -> None:
    """Reset a store to its state in `backup`. Each replica starts a new incarnation and requests status (R132)."""
    keys, clocks = store_keys({org: [store]}), times({org: now}).node
    current, saved = state.restricted(keys), backup.restricted(keys)
    replicas = restore.replicas(saved.node("replicas"), current.node("replicas"), clocks=clocks)
    tasks = restore.agenda(saved.node("agenda"), current=current.node("agenda"), clocks=clocks)
    restored = {
        **{name: saved.node(name) for name in ("backfill_array", "folder_properties", "hierarchy", "peer_incarnations")},
        "replicas": replicas,
        "state": restore.state(saved.node("state"), old_replicas=saved.node("replicas"), new_replicas=replicas),
        "agenda": union_all(tasks, startup.status_requests(replicas, clocks=clocks)),
        "peer_contacts": restore.contacts(current.node("peer_contacts"), backup=saved.node("peer_contacts")),
        "replica_lists": restore.lists(saved.node("replica_lists"), current.node("replica_lists")),
    }
    _replace_rows(state, current, restored)
    state.merge_policies.pop(org, None)  # the backup may predate a change of the policy


def restored_rows(state: ReplicationState, org: str, stores: Iterable[str], now: datetime) -> dict[str, Relation]:
    """Return the rows that record a restore in a lake. They supersede all earlier rows of the stores in the history tables."""
    store_state, clocks = state.restricted(store_keys({org: stores})), times({org: now}).node
    history = {
        **{name: restore.with_restore_time(store_state.node(name), clocks=clocks) for name in ("state", "agenda")},
        "replicas": store_state.node("replicas"),
        "backfill": restore.backfill_events(store_state.node("backfill_array"), store_state.node("peer_contacts")),
    }
    return state.evaluator.run_all(history) | state.take_unsaved()


def follow_merge_policy(state: ReplicationState, policies: Mapping[str, str]) -> None:
    """Rebuild the folder trees of each organization whose `hierarchy_merge` policy changed since they were built."""
    unchecked = [org for org, policy in policies.items() if state.merge_policies.get(org) != policy]
    if not unchecked:
        return
    object_merge = organizations(org for org in unchecked if policies[org] == "object").node
    outdated = state.evaluator.run(
        tree_rebuild.outdated(state.restricted(organizations(unchecked)).node("folder_properties"), by_object=object_merge)
    )
    if not outdated.is_empty:
        org_state = state.restricted(outdated)
        trees = tree_rebuild.rebuild(
            org_state.node("changes"),
            state_table=org_state.node("state"),
            replicas=org_state.node("replicas"),
            by_object=object_merge,
        )
        lists = union_all(trees.replica_lists, tree_rebuild.of_hierarchy(org_state.node("replica_lists")))
        _replace_rows(state, org_state, vars(trees) | {"replica_lists": lists})
    state.merge_policies |= policies


def store_keys(stores: Mapping[str, Iterable[str]]) -> Relation:
    """Return the stores of each organization as a relation (org, store)."""
    return Relation.of(({"org": org, "store": each} for org in stores for each in stores[org]), "org string, store string")


@rule("org string, store string")
def stores_with_replicas(replicas: DataFrame) -> DataFrame:
    """Return the stores that have, or once had, a replica."""
    return replicas.select(*STORE_KEY).distinct()


def _replace_rows(state: ReplicationState, part: ReplicationState, rows: Mapping[str, DataFrame]) -> None:
    """Replace a part of the state with other rows."""
    updates = {name: transitions.difference(part.node(name), after, key=REPLACEMENT_KEYS[name]) for name, after in rows.items()}
    state.update(state.evaluator.run_all(updates))
