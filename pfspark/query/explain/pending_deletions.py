"""Folder deletions that have not reached a store yet, and that may cancel the next step that `why` predicts."""

from __future__ import annotations

from pyspark.sql import Column, DataFrame
from pyspark.sql import functions as F

from pfspark import cnset
from pfspark.model.constants import HIERARCHY, Action, Entry, TaskKind
from pfspark.model.keys import CHANGE_KEY, FOLDER_KEY, ORIGIN_KEY, REPLICA_KEY, STORE_KEY
from pfspark.query.explain.causes import next_round_at
from pfspark.query.explain.subjects import resolve_folder_refs
from pfspark.replication.state import ReplicationState
from pfspark.rules import ancestors, dataframe_ops, scope, sending, state
from pfspark.rules.agenda import of_kind
from pfspark.spark.graph.dag import rule

NOTICES = "org string, store string, folder string, due timestamp, notice_table string"
"""The schema of a deletion notice: when a store may learn of a folder's deletion, and the source table (`notice_table`)."""


def deletion_notices(replicas: DataFrame, replication: ReplicationState, grid: DataFrame) -> DataFrame:
    """Return the earliest time at which each replica's store may learn that its folder is deleted (R140).

    Deleting an ancestor, in any store's hierarchy, deletes the folder too. The hierarchy is traversed only if a deletion is
    pending, unsent or in flight.
    """
    node = replication.node
    deletions = folder_deletions(node("changes"), replicas=replicas)
    local = dataframe_ops.union_all(
        unsent_notices(deletions, table=node("state"), replicas=node("replicas"), agenda=node("agenda")),
        pending_notices(resolve_folder_refs(select_deletions(node("edits")), changes=node("changes"))),
    )
    notices = dataframe_ops.union_all(
        in_flight_notices(deletions, messages=node("in_flight")),
        notices_at_all_stores(local, replicas=replicas, conditions=node("conditions"), grid=grid),
    )
    lineage = initial_lineage(replicas, notices=notices)
    edges = scope.parent_edges(node("hierarchy"), orgs=lineage)
    for _ in range(ancestors.doublings(ancestors.MAX_DEPTH) + 1):
        lineage, edges = with_ancestors(lineage, edges=edges), scope.double_edges(edges)
    return earliest_notices(replicas, lineage=lineage, notices=notices)


@rule("org string, folder string, origin string, cn bigint, object string", needs=("changes", "replicas"))
def folder_deletions(changes: DataFrame, *, replicas: DataFrame) -> DataFrame:
    """Return the folder deletions in the organizations of `replicas`."""
    return (
        select_deletions(changes)
        .where(F.col("folder") == HIERARCHY)
        .join(replicas, "org", "left_semi")
        .select(*CHANGE_KEY, "object")
    )


@rule(like="rows")
def select_deletions(rows: DataFrame) -> DataFrame:
    """Return the edits or changes that delete a folder."""
    return rows.where(F.col("action") == Action.DELETE_FOLDER)


@rule(NOTICES, inline=True)
def pending_notices(edits: DataFrame) -> DataFrame:
    """Return pending deletions at the store where they were submitted."""
    return edits.select(*REPLICA_KEY, F.col("at").alias("due"), F.lit("edits").alias("notice_table"))


@rule(NOTICES)
def unsent_notices(deletions: DataFrame, *, table: DataFrame, replicas: DataFrame, agenda: DataFrame) -> DataFrame:
    """Return the deletions that their origin has not sent, due at its next scheduled send."""
    in_hierarchy = F.col("folder") == HIERARCHY
    own = state.own_rows(table.where(in_hierarchy), replicas=replicas)
    applied, sent = (state.ranges_of(own, entry=entry) for entry in (Entry.APPLIED, Entry.SENT))
    waiting = dataframe_ops.in_ranges(deletions, sending.pending(applied, sent=sent, returned=sent.limit(0), replicas=replicas))
    deleted = waiting.select("org", cnset.store_of("origin").alias("store"), F.col("object").alias("folder"))
    sends = of_kind(agenda.where(in_hierarchy), kind=TaskKind.SEND).select(*STORE_KEY, "due")
    return deleted.join(sends, list(STORE_KEY), "left").withColumn("notice_table", F.lit("changes"))


@rule(NOTICES, needs=("deletions", "messages"))
def in_flight_notices(deletions: DataFrame, *, messages: DataFrame) -> DataFrame:
    """Return a notice for each deletion in an in-flight message, due on arrival. Messages that will be lost are ignored."""
    arriving = messages.where(F.col("type").isin(*scope.HIERARCHY_TYPES) & F.col("lost").isNull())
    carried = arriving.select(*FOLDER_KEY, F.col("recipient").alias("store"), "due", F.inline("carries"))
    carried_deletions = cnset.within(deletions, carried, ORIGIN_KEY)
    return carried_deletions.select(*STORE_KEY, F.col("object").alias("folder"), "due", F.lit("messages").alias("notice_table"))


@rule(NOTICES, needs=("local", "replicas"))
def notices_at_all_stores(local: DataFrame, *, replicas: DataFrame, conditions: DataFrame, grid: DataFrame) -> DataFrame:
    """Return a notice at every store for each deletion that only its originating store knows so far (`local`).

    The notice is due in the scheduled round at that store, and just after it elsewhere. A store that is down announces nothing.
    """
    running = local.join(conditions.where("down"), list(STORE_KEY), "left_anti").withColumnRenamed("store", "deleting_store")
    everywhere = running.join(grid, "org").join(replicas.select(*STORE_KEY).distinct(), "org")
    due = F.timestamp_add(
        "MICROSECOND", (F.col("store") != F.col("deleting_store")).cast("int"), next_round_at(F.coalesce("due", "now"))
    )
    return everywhere.select(*REPLICA_KEY, due.alias("due"), "notice_table")


@rule(scope.EDGES, needs=("replicas", "notices"))
def initial_lineage(replicas: DataFrame, *, notices: DataFrame) -> DataFrame:
    """Pair each folder with itself to start the search for its ancestors. Stores without a notice are skipped."""
    return replicas.join(notices, list(STORE_KEY), "left_semi").select(*FOLDER_KEY, F.col("folder").alias("parent")).distinct()


@rule(needs=("lineage", "edges"), amends="lineage")
def with_ancestors(lineage: DataFrame, *, edges: DataFrame) -> DataFrame:
    """Extend each folder's known ancestors (`lineage`) by following `edges` once."""
    next_edges = edges.select("org", F.col("folder").alias("parent"), F.col("parent").alias("ancestor"))
    return lineage.union(lineage.join(next_edges, ["org", "parent"]).select(*FOLDER_KEY, "ancestor")).distinct()


@rule(NOTICES, needs=("lineage",))
def earliest_notices(replicas: DataFrame, *, lineage: DataFrame, notices: DataFrame) -> DataFrame:
    """Return each replica's earliest deletion notice for its folder or any ancestor."""
    matching = replicas.join(lineage, list(FOLDER_KEY)).join(
        notices.withColumnRenamed("folder", "parent"), [*STORE_KEY, "parent"]
    )
    return (
        matching.groupBy(*REPLICA_KEY).agg(F.min(F.struct("due", "notice_table")).alias("first")).select(*REPLICA_KEY, "first.*")
    )


@rule("keys")
def acting_replicas(explained: DataFrame) -> DataFrame:
    """Return the replicas at which a next step is predicted for a known time."""
    return explained.where("next_at is not null").select("org", _acting_store().alias("store"), "folder").distinct()


@rule(like="explained", adds="notified_store string, notice_table string")
def preempt(explained: DataFrame, *, notices: DataFrame) -> DataFrame:
    """Set `next_at` to null where the store that would act may first learn that the folder is deleted.

    In those rows, `notified_store` is that store and `notice_table` is the table that records the deletion.
    """
    joined = explained.withColumn("notified_store", _acting_store()).join(
        notices.withColumnRenamed("store", "notified_store"), [*FOLDER_KEY, "notified_store"], "left"
    )
    is_preempted = F.coalesce(F.col("due") <= F.col("next_at"), F.lit(False))
    kept = {"notified_store": is_preempted, "notice_table": is_preempted, "next_at": ~is_preempted}
    return joined.withColumns({name: F.when(condition, F.col(name)) for name, condition in kept.items()}).drop("due")


def _acting_store() -> Column:
    return F.when(F.col("next_action") == "send", F.col("next_store")).otherwise(F.col("store"))
