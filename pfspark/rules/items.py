"""Item versions, conflict resolution, and the version that readers see at each store.

Every change of an item carries its merged predecessor list: the highest change number per origin among the versions it derives
from. A version is dominated if another version of the item derives from it. Several undominated versions are a conflict.
All stores resolve it by the same total order, so the order of arrival does not matter.
"""

from __future__ import annotations

from pyspark.sql import Column, DataFrame, Window
from pyspark.sql import functions as F

from pfspark import cnset
from pfspark.model.constants import HIERARCHY, Action, ReplicaStatus
from pfspark.model.keys import ITEM_KEY, ORIGIN_KEY, REPLICA_ORIGIN_KEY, REPLICA_RANGE_KEY
from pfspark.rules import predecessors, undeletions
from pfspark.spark.graph.dag import rule


@rule(like="replicas", inline=True)
def open_to_readers(replicas: DataFrame) -> DataFrame:
    """Return the replicas that readers may use: the active content replicas (R146)."""
    return replicas.where((F.col("standing") == ReplicaStatus.ACTIVE) & (F.col("folder") != HIERARCHY))


@rule("versions_held", drives=("applied",), inline=True)
def held_versions(changes: DataFrame, *, applied: DataFrame) -> DataFrame:
    """Return the changes that each store holds: one row per change and `store` whose `applied` ranges contain it."""
    return cnset.within(changes, applied.select(*REPLICA_RANGE_KEY), ORIGIN_KEY)


@rule("versions")
def versions(held: DataFrame) -> DataFrame:
    """Add `dominated`: whether the store holds a version that derives from this one."""
    superseded = (
        held.select(*ITEM_KEY, F.inline("predecessors")).groupBy(*ITEM_KEY, "origin").agg(F.max("cn").alias("max_predecessor_cn"))
    )
    return (
        held.join(superseded, [*ITEM_KEY, "origin"], "left")
        .withColumn("dominated", F.coalesce(F.col("max_predecessor_cn") >= F.col("cn"), F.lit(False)))
        .drop("max_predecessor_cn")
    )


def precedence(action: Column, made_at: Column, origin: Column, cn: Column) -> list[Column]:
    """Return the sort keys of a version. Among concurrent versions, the one with the greatest keys wins.

    Deletions lose, so a concurrent modification is not lost to one. Then the latest modification time wins, then the larger
    label, then the larger change number. Unlike Exchange's last-writer order, this one is total.
    """
    return [action != Action.DELETE, made_at, cnset.order_of(origin), cn]


def winners_first() -> list[Column]:
    """Return the sort order that puts the winning version first."""
    return [key.desc() for key in precedence(*map(F.col, ("action", "made_at", "origin", "cn")))]


@rule("winning_versions", inline=True)
def winning_versions(versions: DataFrame) -> DataFrame:
    """Return each item as readers at a store see it: the winning version with `deleted`, `conflict` and `losers`.

    `losers` lists the other undominated versions, written like `PFS2:21`, in change number order. Dominated versions are the
    item's history and are not listed, nor are undeletions that repeat the winner.

    >>> item = {"org": "o", "store": "PFS1", "folder": "PFS1:1", "object": "PFS1:1", "action": "modify", "dominated": False}
    >>> edits = (("PFS1", 2, "2026-01-05T12:00Z"), ("PFS2", 5, "2026-01-05T12:01Z"))
    >>> versions = frame("versions", *({**item, "origin": origin, "cn": cn, "made_at": at} for origin, cn, at in edits))
    >>> winning_versions(versions).select("object", "version", "losers", "conflict", "deleted").show()
    +------+-------+--------+--------+-------+
    |object|version|  losers|conflict|deleted|
    +------+-------+--------+--------+-------+
    |PFS1:1| PFS2:5|[PFS1:2]|    true|  false|
    +------+-------+--------+--------+-------+

    Losing versions are listed, so nothing is silently dropped.
    """
    version = cnset.number_of("origin", "cn").alias("version")
    by_item = Window.partitionBy(*ITEM_KEY).orderBy(*winners_first())
    whole_item = by_item.rowsBetween(Window.unboundedPreceding, Window.unboundedFollowing)
    sortable_version = F.struct(cnset.order_of("origin").alias("order"), "cn", version, "action", "hash")
    losers = F.filter(F.slice("all", 2, F.size("all")), lambda each: ~undeletions.are_equal(each, F.get("all", 0)))
    # One window gives the winner and the losers. A join with an aggregate would evaluate the input twice in a lazy plan.
    ranked = versions.where("not dominated").select(
        "*", F.row_number().over(by_item).alias("rank"), version, F.collect_list(sortable_version).over(whole_item).alias("all")
    )
    return (
        ranked.where("rank = 1")
        .withColumn("sorted_losers", F.array_sort(losers))
        .withColumn("losers", F.col("sorted_losers.version"))
        .withColumn("conflict", F.size("losers") > 0)
        .withColumn("deleted", F.col("action") == Action.DELETE)
        .drop("all", "sorted_losers", "rank", "dominated")
    )


@rule("lineage")
def lineage(versions: DataFrame) -> DataFrame:
    """Return, for each item, the `predecessors` that a new change would have.

    `deleted` is true if all undominated versions are deletions. `current_name` is the name of these versions.

    The predecessor lists are merged, so the new change derives from all undominated versions and resolves any conflict.
    """
    is_head = ~F.col("dominated")
    own_numbers = F.array_append(F.coalesce("predecessors", predecessors.empty()), F.struct("origin", "cn"))
    # One aggregation reads and shuffles the versions only once.
    by_item = versions.groupBy(*ITEM_KEY).agg(
        F.sort_array(F.flatten(F.collect_list(own_numbers))).alias("numbers"),
        F.min(F.when(is_head, F.col("action") == Action.DELETE)).alias("deleted"),
        F.max(F.when(is_head, F.col("name"))).alias("current_name"),
    )
    # `predecessors.merged` would take quadratic time in the length of the item's history.
    highest = F.filter("numbers", lambda each, index: ~each["origin"].eqNullSafe(F.get("numbers", index + 1)["origin"]))
    return by_item.where("deleted is not null").select(*ITEM_KEY, highest.alias("predecessors"), "deleted", "current_name")


@rule("versions_held")
def versions_with_content(changes: DataFrame, *, applied: DataFrame, empty: DataFrame) -> DataFrame:
    """Return the versions that each store holds with content: applied and not empty."""
    return cnset.without(held_versions(changes, applied=applied), empty, REPLICA_ORIGIN_KEY)
