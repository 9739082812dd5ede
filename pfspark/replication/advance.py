"""Advance the replication state by one round: find the folders in scope, read them, run the rules, and apply the updates."""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping
from functools import cache

from pyspark.sql import DataFrame

from pfspark.model.intermediate_schemas import INTERMEDIATE_SCHEMAS
from pfspark.model.schemas import STATE_TABLES
from pfspark.model.state_schemas import REPLACEMENT_KEYS
from pfspark.replication import pipeline, tree_rebuild
from pfspark.replication.recovery import follow_merge_policy
from pfspark.replication.state import BY_FOLDER, SCHEMAS, Clocks, ReplicationState, organizations
from pfspark.rules import intake, receiving, scope, transfer, transitions
from pfspark.rules.dataframe_ops import in_folders, in_ranges, union_all
from pfspark.spark.data.conversion import schema_of, struct
from pfspark.spark.data.relation import Relation
from pfspark.spark.graph.dag import phase, source
from pfspark.spark.jobs.threads import inheriting_thread_pool

UNSCOPED_ROWS = 2_000
"""If no table has more rows than this, a round reads all folders: that costs less than computing its scope."""

READERS = 4
"""Tables that are read concurrently."""


def advance(state: ReplicationState, clocks: Clocks) -> dict[str, Relation]:
    """Run a round and apply it to `state`. Return its outputs (`round_data.RoundOutputs`) and the new rows of the state tables.

    `clocks` has the time and policy of each organization that takes part. The result also has the `recipient_hosts`.
    """
    outputs = vars(pipeline.graph()) | {"recipient_hosts": find_recipient_hosts()}
    # The update of `agenda` has the same rows as that output, so one step computes both.
    nodes = {name: rows for name, rows in outputs.items() if name != "agenda"}
    results = preview(state, clocks, nodes | {f"next {name}": update for name, update in update_state().items()})
    results["agenda"] = results["next agenda"].select(struct(INTERMEDIATE_SCHEMAS["agenda"].ddl))
    updates = {name: results[f"next {name}"] for name in update_state()}
    state.replace("edits", updates.pop("edits"))
    state.replace("ingested_edit_ids", ())
    state.update(updates)
    statuses = state.relation("in_flight_statuses").union(results["messages"])
    still_needed = transitions.statuses_in_flight(statuses.node, in_flight=state.table("in_flight").materialized().node)
    state.defer("in_flight_statuses", still_needed)
    return {output_key(name): results[name] for name in outputs} | state.take_unsaved()


def output_key(name: str) -> str:
    """Return the key of a field of `RoundOutputs` in the result of `advance`, where a state table's name selects its update."""
    return f"computed {name}" if name in STATE_TABLES else name


def preview(state: ReplicationState, clocks: Clocks, nodes: Mapping[str, DataFrame]) -> dict[str, Relation]:
    """Compute nodes of the round's graph without applying the round.

    A large state is read only for the folders in scope. If the round changes any other folder, it is recomputed on all folders.
    """
    follow_merge_policy(state, {org: columns["hierarchy_merge"] for org, columns in clocks.items()})
    evaluator, clock = state.evaluator, clock_rows(clocks)
    for name in ("in_flight", "agenda"):  # the scope, the round and the search for its successor all read them
        state.table(name).materialized()
    unscoped = _read_tables(state, SCHEMAS, state.relation) | {"clock": clock}
    large = {name for name in BY_FOLDER if not unscoped[name].is_cached or unscoped[name].estimated_rows > UNSCOPED_ROWS}
    # Each reader of `changes` has a `pushdown`, which needs its keys on the driver.
    can_fetch = unscoped["changes"].can_fetch and unscoped["edits"].is_cached and unscoped["in_flight"].is_cached
    if not large or (large == {"changes"} and can_fetch):
        return evaluator.run_all(nodes, unscoped)

    round_scope = evaluator.run_all(find_scope(), unscoped)
    # The changes of the hierarchy grow with the number of folders, so they are read only if the hierarchy has work.
    scoped = _read_tables(
        state, BY_FOLDER, lambda name: state.table(name).in_folders(round_scope["work" if name == "changes" else "all"])
    )
    out_of_scope = scope.orgs_outside_scope(
        pipeline.graph().folder_properties,
        scope=round_scope["work"].node,
        hierarchy_orgs=round_scope["hierarchy_orgs"].node,
        folders=unscoped["hierarchy"].node,
    )
    results = evaluator.run_all({**nodes, "unforeseen": out_of_scope}, unscoped | scoped)
    if results.pop("unforeseen").is_empty:
        return results
    participants = state.restricted(organizations(clocks))
    return evaluator.run_all(
        nodes, unscoped | evaluator.run_all({name: participants.node(name) for name in BY_FOLDER if name != "changes"})
    )


def clock_rows(clocks: Clocks) -> Relation:
    """Return the `clock` input of a round."""
    return Relation.of(({"org": org, **columns} for org, columns in sorted(clocks.items())), schema_of("clock"))


@cache
@phase
def find_scope() -> dict[str, DataFrame]:
    """Return the graph that selects the folders for a round to read.

    `work` has the folders with work, `all` adds each organization's hierarchy, and `hierarchy_orgs` has the organizations whose
    hierarchy may change.
    """
    clock, changes, folders = source("clock"), source("changes"), source("hierarchy")
    mentions = scope.mentioned_folders(source("in_flight"), source("agenda"), source("edits"), clock=clock)
    hierarchy_orgs = scope.orgs_with_hierarchy_work(mentions)
    in_flight = scope.hierarchy_messages(source("in_flight"), orgs=hierarchy_orgs, clock=clock)
    announced = scope.mentioned_by_changes(
        in_ranges(tree_rebuild.of_hierarchy(changes), receiving.unpack_ranges(in_flight)), in_flight=in_flight, folders=folders
    )
    referenced_folders = union_all(mentions, scope.resolve_references(scope.references(mentions), changes=changes), announced)
    work = scope.with_relatives(referenced_folders, edges=scope.parent_edges(folders, orgs=hierarchy_orgs))
    return {"work": work, "all": scope.with_hierarchy(work, clock=clock), "hierarchy_orgs": hierarchy_orgs}


@cache
@phase
def find_recipient_hosts() -> DataFrame:
    """Return the graph that finds the other hosts to which a round sends. It shares a job with the updates of the state."""
    return transfer.recipient_hosts(pipeline.graph().messages, remote=source("remote"))


@cache
@phase
def update_state() -> dict[str, DataFrame]:
    """Return the graph that computes a round's update to each table of the state.

    The `edits` entry is not an update: it has all edits that remain pending.
    """
    results = pipeline.graph()
    postponed = intake.postponed(source("edits"), conditions=source("conditions"), clock=source("clock"))
    remaining = transitions.deferred_edits(
        postponed, edits=source("edits"), receipts=results.receipts, ingested=source("ingested_edit_ids")
    )
    rewritten = {
        "replica_lists": (in_folders(source("replica_lists"), results.hierarchy), results.replica_lists),
        "backfill_array": (in_folders(source("backfill_array"), results.dirty), results.backfill_array),
        "peer_incarnations": (source("peer_incarnations"), results.peer_incarnations),
        "deferred_edits": (source("deferred_edits"), remaining),
    }
    # A message to another host is never in flight here: that host pulls it from `messages`.
    in_flight = transitions.in_flight_update(results.messages, results.receipts)
    return {
        **{name: getattr(results, name) for name in ("changes", "folder_properties", "hierarchy", "replicas", "peer_contacts")},
        **{
            name: transitions.difference(before, after, key=REPLACEMENT_KEYS[name]) for name, (before, after) in rewritten.items()
        },
        "state": transitions.state_update(results.state, results.replicas, before=source("state")),
        "agenda": transitions.agenda_update(results.agenda),
        "in_flight": transfer.local_only(in_flight, remote=source("remote"), column="recipient"),
        "edits": remaining,
    }


def _read_tables(state: ReplicationState, names: Collection[str], read: Callable[[str], Relation]) -> dict[str, Relation]:
    if all(state.table(name).is_cached for name in names):
        return {name: read(name) for name in names}
    with inheriting_thread_pool(state.evaluator.session, READERS) as threads:
        return dict(zip(names, threads.map(read, names), strict=True))
