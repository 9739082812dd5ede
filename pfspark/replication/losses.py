"""The changes that a restore loses, and how their edits are resubmitted (R132)."""

from __future__ import annotations

from pyspark.sql import Column, DataFrame, Window
from pyspark.sql import functions as F

from pfspark import cnset
from pfspark.model.constants import HIERARCHY, LIVE, PARENT, REINGESTED_PREFIX, Entry, ReplicaStatus
from pfspark.model.edit_ids import REINGESTED_PATTERN
from pfspark.model.keys import EDIT_KEY, FOLDER_KEY, ORIGIN_KEY, REPLICA_KEY, REPLICA_RANGE_KEY, STORE_KEY
from pfspark.rules import state
from pfspark.rules.edit_refs import as_base, bases_of
from pfspark.spark.graph.dag import rule

_RANGE = (*ORIGIN_KEY, "cn_min", "cn_max")


@rule("ranges", adds="due timestamp, certain boolean", inline=True)
def copies(state_table: DataFrame, in_flight: DataFrame, *, replicas: DataFrame) -> DataFrame:
    """Return the surviving copies of changes: the ranges that a live replica has applied, or that are in flight to one.

    A change without a copy is lost. An expired change counts as applied. A delivery to a store without a replica is included but
    not `certain`, because it arrives only if the store has a replica by the time it is `due`.

    Source: R132.
    """
    is_live = F.col("standing").isin(*LIVE)
    applied = state.ranges_of(state.own_rows(state_table, replicas=replicas.where(is_live)), entry=Entry.APPLIED)
    deliveries = in_flight.where("lost is null").select(
        *FOLDER_KEY, F.col("recipient").alias("store"), "due", F.inline("carries")
    )
    present = replicas.where(F.col("standing") != ReplicaStatus.ERASED).select(*REPLICA_KEY, is_live.alias("live"))
    deliverable = deliveries.join(present, list(REPLICA_KEY), "left").where("live is not false")
    arriving = deliverable.select(*REPLICA_RANGE_KEY, "due", F.col("live").isNotNull().alias("certain"))
    return arriving.unionByName(applied.withColumn("certain", F.lit(True)), allowMissingColumns=True)


@rule("ranges")
def lost(content: DataFrame, *, backup: DataFrame, copies: DataFrame, restored: DataFrame) -> DataFrame:
    """Return the ranges that a restore loses.

    These are the `content` of the `restored` store that is neither in its `backup` nor certain to survive at another store.

    Source: R132.
    """
    elsewhere = copies.where("certain").join(restored, list(STORE_KEY), "left_anti")
    return cnset.subtract(content, backup.select(*_RANGE).unionByName(elsewhere.select(*_RANGE)), ORIGIN_KEY).join(
        restored, "org"
    )


@rule(like="changes", needs=("changes", "lost"))
def user_changes(changes: DataFrame, *, lost: DataFrame) -> DataFrame:
    """Return the lost changes that came from user edits. Automatic changes need no resubmission: they recur (R132)."""
    return cnset.within(changes.where(F.col("edit_id").isNotNull()), lost.select(*_RANGE), ORIGIN_KEY)


@rule(like="edits")
def edits_of(changes: DataFrame, *, edits: DataFrame) -> DataFrame:
    """Return the edits that produced the given changes, matched by edit ID (R132)."""
    return edits.join(changes, list(EDIT_KEY), "left_semi")


@rule("org string, edit_id string, new_id string")
def new_ids(changes: DataFrame, *, receipts: DataFrame) -> DataFrame:
    """Return the ID under which each change's edit is resubmitted.

    The original ID gets as many `again:` prefixes as it takes to reach an ID without a receipt. An interrupted restore therefore
    repeats the same IDs, and an edit that was lost twice is resubmitted once (R132).
    """
    original = F.regexp_replace("edit_id", REINGESTED_PATTERN, "")
    prefixes = ((F.length("edit_id") - F.length(original)) / len(REINGESTED_PREFIX)).cast("int")
    earlier = receipts.where(F.col("edit_id").startswith(REINGESTED_PREFIX))
    used = earlier.groupBy("org", original.alias("original")).agg(F.collect_set(prefixes).alias("used"))
    first_free = F.array_min(F.array_except(F.sequence(F.lit(1), F.size("used") + 1), "used"))
    free = used.select("org", "original", first_free.alias("free"))
    ids = changes.select(*EDIT_KEY, original.alias("original")).distinct().join(free, ["org", "original"], "left")
    return ids.select(
        *EDIT_KEY, F.concat(F.repeat(F.lit(REINGESTED_PREFIX), F.coalesce("free", F.lit(1))), "original").alias("new_id")
    )


@rule(like="edits", needs=("changes",))
def resubmitted(
    edits: DataFrame, *, changes: DataFrame, ids: DataFrame, clocks: DataFrame, restored: DataFrame | None = None
) -> DataFrame:
    """Return the edits of lost `changes` as new edits, in their original order.

    If one store is `restored`, they are made there, because their original store may no longer have a replica. Of several rows
    with one ID, the one that matches the change is used; the others were rejected as duplicates.

    Source: R132.
    """
    change = F.struct("at", "folder", "origin", "cn", "action", "hash", "made_at")
    rows = edits.join(changes.groupBy(*EDIT_KEY).agg(F.max(change).alias("change")), list(EDIT_KEY)).join(ids, list(EDIT_KEY))
    matches = F.col("store").eqNullSafe(cnset.store_of("change.origin"))
    matches &= F.expr("action <=> change.action and hash <=> change.hash")
    entries = F.array_sort(F.map_entries("properties"))
    order = Window.partitionBy("org").orderBy(
        ~matches, F.coalesce("at", "change.made_at"), F.coalesce("place", F.lit(0)), "edit_id",
        "store", "action", "folder", "item", "name", "size", "hash", "base", entries,
    )  # fmt: skip
    numbered = rows.withColumn("place", F.row_number().over(order).cast("long"))
    rows = numbered.withColumn("first", F.min("place").over(Window.partitionBy("org", "new_id"))).where("place = first")

    repeated = changes.join(ids, list(EDIT_KEY))
    recreated = repeated.where(is_creation())
    rows = rows.withColumn("parent", F.col("properties")[PARENT])
    for column, container in (("folder", F.lit(HIERARCHY)), ("parent", F.lit(HIERARCHY)), ("item", F.col("change.folder"))):
        rows = _redirect_references(rows, column, container, recreated)
    versions = repeated.withColumn("object", cnset.number_of("origin", "cn"))
    bases = rows.select("org", "new_id", "change", F.explode(bases_of(F.col("base"))).alias("base"))
    redirected = _redirect_references(bases, "base", F.col("change.folder"), versions).groupBy("org", "new_id")
    rows = rows.drop("base").join(redirected.agg(as_base(F.collect_set("base")).alias("base")), ["org", "new_id"], "left")
    properties = F.transform_values(
        F.coalesce(F.map_from_entries(entries), F.create_map().cast("map<string, string>")),
        lambda name, value: F.when(name == PARENT, F.col("parent")).otherwise(value),
    )
    replaced = {"edit_id": F.col("new_id"), "at": F.col("now"), "written": F.col("now"), "properties": properties}
    with_store = rows if restored is None else rows.drop("store").join(restored, "org")
    return with_store.join(clocks, "org").withColumns(replaced).select(*edits.columns)


def is_creation() -> Column:
    """Whether a change created its folder or item, whose ID is then its number."""
    return F.col("object") == cnset.number_of("origin", "cn")


def _redirect_references(rows: DataFrame, column: str, container: Column, recreated: DataFrame) -> DataFrame:
    """Point references to a lost folder, item or version at the edit that recreates it. IDs are unique per `container`."""
    by_id = recreated.select("org", F.col("folder").alias("_container"), F.col("object").alias(column), "new_id")
    by_edit = recreated.select("org", F.lit("@").alias("_container"), F.concat(F.lit("@"), "edit_id").alias(column), "new_id")
    scoped = rows.withColumn("_container", F.when(F.col(column).startswith("@"), "@").otherwise(container))
    joined = scoped.join(
        by_id.unionByName(by_edit).distinct().withColumnRenamed("new_id", "_new_id"), ["org", "_container", column], "left"
    )
    return joined.withColumn(column, F.coalesce(F.concat(F.lit("@"), "_new_id"), column)).drop("_container", "_new_id")
