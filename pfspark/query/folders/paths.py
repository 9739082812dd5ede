"""The path of every folder in each store's hierarchy, computed by Spark."""

from __future__ import annotations

from pyspark.sql import DataFrame, Window
from pyspark.sql import functions as F

from pfspark.model.constants import NAME, PARENT, ROOT
from pfspark.model.keys import REPLICA_KEY, STORE_KEY
from pfspark.replication.state import ReplicationState
from pfspark.spark.graph.dag import rule


def folder_paths(state: ReplicationState) -> DataFrame:
    """Return a node with org, store, folder, `path` and `id` for each folder that a store knows, including deleted ones.

    `id` repeats the folder ID if the store sees several live folders at that path, and is null otherwise. A folder that cannot
    reach the root, because of a cycle or an unknown parent, is shown directly below the root.

    The traversal runs eagerly, with one self-join per doubling of the depth, because each join would double a lazy plan.
    """
    run = state.evaluator.run
    partial_paths, previous = run(_last_segments(state.node("folder_properties"))), None
    # Stop when a step completes no path: the remaining folders cannot reach the root.
    while (remaining := run(_incomplete_paths(partial_paths.node)).count) not in (0, previous):
        partial_paths, previous = run(_prepend_ancestor_paths(partial_paths.node)), remaining
    return _final_paths(partial_paths.node, replica_lists=state.node("replica_lists"))


@rule(like="rows", adds="path string, id string", inline=True)
def with_paths(rows: DataFrame, *, paths: DataFrame) -> DataFrame:
    """Add the columns of `folder_paths`. The hierarchy and folders unknown to the store have their ID as path."""
    return rows.join(paths, list(REPLICA_KEY), "left").withColumn("path", F.coalesce("path", "folder"))


@rule("keys", adds="segment string, path string, ancestor string")
def _last_segments(folder_properties: DataFrame) -> DataFrame:
    """Start each folder's `path` with its own name. The path is relative to the ancestor `ancestor`, initially the parent."""
    name, parent = (F.max(F.when(F.col("property") == each, F.col("value"))) for each in (NAME, PARENT))
    segment = F.concat(F.lit("/"), F.coalesce(name, F.col("folder")))
    ancestor = F.coalesce(parent, F.lit(ROOT))
    return folder_properties.groupBy(*REPLICA_KEY).agg(
        segment.alias("segment"), segment.alias("path"), ancestor.alias("ancestor")
    )


@rule("keys")
def _incomplete_paths(partial_paths: DataFrame) -> DataFrame:
    return partial_paths.where(F.col("ancestor") != ROOT).select(*REPLICA_KEY)


@rule(like="partial_paths")
def _prepend_ancestor_paths(partial_paths: DataFrame) -> DataFrame:
    """Prefix each partial path with the partial path of its `ancestor`, which doubles the number of levels that it covers."""
    ancestors = partial_paths.selectExpr(*STORE_KEY, "folder as ancestor", "path as prefix", "ancestor as next_ancestor")
    return partial_paths.join(ancestors, [*STORE_KEY, "ancestor"], "left").select(
        *REPLICA_KEY,
        "segment",
        F.concat_ws("", "prefix", "path").alias("path"),
        F.coalesce("next_ancestor", "ancestor").alias("ancestor"),
    )


@rule("keys", adds="path string, id string")
def _final_paths(partial_paths: DataFrame, *, replica_lists: DataFrame) -> DataFrame:
    """Return each folder's path, and its folder ID as `id` if the path alone is ambiguous at its store.

    A path is ambiguous if several live folders have it. A folder is live while it has a replica list.
    """
    reaches_root = F.col("ancestor") == ROOT
    paths = partial_paths.select(*REPLICA_KEY, F.when(reaches_root, F.col("path")).otherwise(F.col("segment")).alias("path"))
    live_folders = replica_lists.select(*REPLICA_KEY, F.lit(True).alias("live")).distinct()
    is_ambiguous = F.count("live").over(Window.partitionBy(*STORE_KEY, "path")) > 1
    return paths.join(live_folders, list(REPLICA_KEY), "left").select(
        *REPLICA_KEY, "path", F.when(is_ambiguous, F.col("folder")).alias("id")
    )
