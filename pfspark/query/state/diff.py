"""The differences between two states: folder properties, replica lists, replica statuses, held changes and gaps."""

from __future__ import annotations

from pyspark.sql import DataFrame, Window
from pyspark.sql import functions as F

from pfspark import cnset
from pfspark.model.constants import REPLICA_PREFIX, WHOLE_OBJECT
from pfspark.model.keys import REPLICA_KEY, REPLICA_ORIGIN_KEY, STORE_KEY
from pfspark.model.output_schemas import RECORD_SCHEMAS
from pfspark.query.state import store_state
from pfspark.replication.state import ReplicationState
from pfspark.rules import state, transfer
from pfspark.rules.dataframe_ops import materialized, union_all
from pfspark.spark.graph.dag import rule

KINDS = ("tree", "list", "standing", "numbers", "holes")
"""The kinds of difference, in output order."""
DIFFERENCES = "org string, store string, folder string, what string, name string, before string, after string"
SORT = ("org", "store", "folder_id", "rank", "name")
"""The sort columns for the output of `describe`."""


def changed(before: ReplicationState, after: ReplicationState) -> DataFrame:
    """Return a node with one row of `DIFFERENCES` for each value that differs.

    `what` is `tree` (`name` is the property), `list` (`name` is the replica), `standing`, `numbers` or `holes`. For the last two,
    `before` has the change numbers that were removed and `after` those that were added.
    """
    both = before, after
    parts = (
        _changed_values(
            *(_properties(each.node("folder_properties")) for each in both), what="tree", name="property", value="value"
        ),
        _changed_values(*map(store_state.replica_lists, both), what="list", name="peer", value="listing"),
        _changed_values(*(each.node("replicas") for each in both), what="standing", name=None, value="standing"),
        _changed_ranges(
            *(state.contents_of(each.node("state"), replicas=each.node("replicas")) for each in both), what="numbers"
        ),
        _changed_ranges(*(each.node("backfill_array") for each in both), what="holes"),
    )
    # The hierarchy's replica list is derived from the directory, so it also has rows for the stores of other hosts.
    return materialized(transfer.local_only(union_all(*parts), remote=after.node("remote")))


@rule(RECORD_SCHEMAS["diff"].ddl, adds="folder_id string, rank bigint")
def describe(differences: DataFrame, *, paths: DataFrame, earlier_paths: DataFrame, times: DataFrame) -> DataFrame:
    """Return differences in the columns of the `diff` record, followed by those that `SORT` needs.

    A folder that the store no longer knows has its earlier path. `id` is also set if two reported folders share a path, such as
    a deleted folder and its replacement.
    """
    rows = differences.join(times, "org")
    for name, known_paths in (("later", paths), ("earlier", earlier_paths)):
        rows = rows.join(known_paths.select(*REPLICA_KEY, F.struct("path", "id").alias(name)), list(REPLICA_KEY), "left")
    label = F.coalesce("later", "earlier")
    rows = rows.withColumn("path", F.coalesce(label["path"], F.col("folder")))
    same_path = Window.partitionBy(*STORE_KEY, "path")
    is_shared = F.min("folder").over(same_path) != F.max("folder").over(same_path)
    return rows.select(
        *STORE_KEY, "what", "name", "before", "after", F.col("now").alias("at"), F.col("path").alias("folder"),
        F.when(is_shared, F.col("folder")).otherwise(label["id"]).alias("id"), F.col("folder").alias("folder_id"),
        F.array_position(F.lit(list(KINDS)), F.col("what")).alias("rank"),
    )  # fmt: skip


@rule(like="folder_properties", inline=True)
def _properties(folder_properties: DataFrame) -> DataFrame:
    """Drop replica list entries, which are compared separately, and the bookkeeping of whole-object merges."""
    return folder_properties.where(~(F.col("property").startswith(REPLICA_PREFIX) | F.col("property").startswith(WHOLE_OBJECT)))


@rule(DIFFERENCES)
def _changed_values(before: DataFrame, after: DataFrame, *, what: str, name: str | None, value: str) -> DataFrame:
    """Return the values that were changed, removed or added."""
    named = F.col(name) if name else F.lit("")
    old, new = (
        rows.select(*REPLICA_KEY, named.alias("name"), F.col(value).alias(side))
        for rows, side in ((before, "before"), (after, "after"))
    )
    both = old.join(new, [*REPLICA_KEY, "name"], "full").where(~F.col("before").eqNullSafe(F.col("after")))
    return both.select(*REPLICA_KEY, F.lit(what).alias("what"), F.nullif("name", F.lit("")).alias("name"), "before", "after")


@rule(DIFFERENCES)
def _changed_ranges(before: DataFrame, after: DataFrame, *, what: str) -> DataFrame:
    """Return the removed change numbers as `before` and the added ones as `after`."""
    removed = cnset.to_text(cnset.subtract(before, after, REPLICA_ORIGIN_KEY), REPLICA_KEY, "before")
    added = cnset.to_text(cnset.subtract(after, before, REPLICA_ORIGIN_KEY), REPLICA_KEY, "after")
    both = removed.join(added, list(REPLICA_KEY), "full")
    return both.select(*REPLICA_KEY, F.lit(what).alias("what"), F.lit(None).cast("string").alias("name"), "before", "after")
