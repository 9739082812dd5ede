"""The posts and modifications that were refused because their folder was deleted, as item versions that can be copied."""

from __future__ import annotations

from pyspark.sql import DataFrame, Window
from pyspark.sql import functions as F

from pfspark import cnset
from pfspark.model.constants import HIERARCHY, ITEM_ACTIONS, MAX_FOLDER_DEPTH, PARENT, Action, Reason
from pfspark.model.keys import EDIT_KEY, FOLDER_KEY, ITEM_KEY, OBJECT_KEY, REPLICA_KEY
from pfspark.model.table import PREDECESSOR
from pfspark.rules import ancestors, edit_refs, item_edits
from pfspark.spark.data.conversion import schema_of
from pfspark.spark.data.relation import Relation
from pfspark.spark.execution.evaluator import Evaluator
from pfspark.spark.graph.dag import rule
from pfspark.storage.snapshot import Snapshot

FIRST_NUMBER = 2**62
"""A refused edit has no change number. Its version is numbered from here, above all numbers that a store assigns."""


def refused_edits(evaluator: Evaluator, snapshot: Snapshot, receipts: Relation) -> Relation:
    """Return the item edits that `receipts` records as refused because of a deletion, each with the ID of its `folder`.

    An edit in a subfolder whose creation was refused too is assigned to the nearest ancestor that was created.
    """
    refused = evaluator.run(refusals(receipts.node))
    if refused.is_empty:
        return Relation.empty(schema_of("edits"))
    edits = evaluator.run(_with_refusals(snapshot.relation("edits", cache=True).node, refused=refused.node))
    parents = _parents(_creations(edits.node), changes=snapshot.relation("changes", cache=True).node)
    for _ in range(ancestors.doublings(MAX_FOLDER_DEPTH)):
        parents = _skip_refused_parents(parents)
    return evaluator.run(_in_created_folders(edits.node, parents=parents))


@rule(like="receipts")
def refusals(receipts: DataFrame) -> DataFrame:
    """Return the receipts of the edits whose folder was deleted, or was not created (`@edit_id`)."""
    was_not_created = (F.col("reason") == Reason.UNKNOWN_FOLDER) & (
        F.col("folder").startswith("@") | (F.col("type") == Action.CREATE_FOLDER)
    )
    return receipts.where(F.col("edit_id").isNotNull() & ((F.col("reason") == Reason.FOLDER_DELETED) | was_not_created))


@rule(like="edits")
def _with_refusals(edits: DataFrame, *, refused: DataFrame) -> DataFrame:
    """Return the refused edits with the `folder` of their receipt, in which references are resolved."""
    return edits.drop("folder").join(refused.select(*REPLICA_KEY, "edit_id"), [*EDIT_KEY, "store"])


@rule(like="edits")
def _creations(edits: DataFrame) -> DataFrame:
    return edits.where(F.col("action") == Action.CREATE_FOLDER)


@rule("org string, edit_id string, object string")
def _parents(creations: DataFrame, *, changes: DataFrame) -> DataFrame:
    """Return each creation with its parent in `object`: a folder ID, or `@edit_id` if that creation was refused too."""
    created = changes.where((F.col("folder") == HIERARCHY) & (F.col("action") == Action.CREATE_FOLDER))
    parents = creations.select(*EDIT_KEY, F.try_element_at("properties", F.lit(PARENT)).alias("parent"))
    return edit_refs.resolve_ids("parent", created, parents).groupBy(*EDIT_KEY).agg(F.max("parent").alias("object"))


@rule(like="parents")
def _skip_refused_parents(parents: DataFrame) -> DataFrame:
    return edit_refs.resolve_ids("parent", parents, parents.withColumnRenamed("object", "parent")).select(
        *EDIT_KEY, F.col("parent").alias("object")
    )


@rule(like="edits")
def _in_created_folders(edits: DataFrame, *, parents: DataFrame) -> DataFrame:
    return edit_refs.resolve_ids("folder", parents, edits.where(F.col("action").isin(*ITEM_ACTIONS)))


@rule("versions_held")
def as_versions(edits: DataFrame, *, changes: DataFrame) -> DataFrame:
    """Return the last of each store's refused edits of an item as a version without predecessors, unless it is a deletion.

    `changes` has the changes of the edits' folders, which give the ID and name of an existing item.
    """
    item = (
        F.when(F.col("action") == Action.POST, F.concat(F.lit("@"), "edit_id"))
        .when(edit_refs.is_by_name(), F.concat(F.lit("name:"), "name"))
        .otherwise(F.col("item"))
    )
    resolved = edit_refs.resolve_ids("item", changes.where(F.col("action") == Action.POST), edits.withColumn("item", item))
    order = "at", "place", "edit_id"
    by_item = Window.partitionBy(*REPLICA_KEY, "item").orderBy(*order).rowsBetween(Window.unboundedPreceding, Window.currentRow)
    last = resolved.withColumns(
        {
            "name": F.last("name", ignorenulls=True).over(by_item),
            "next_id": F.lead("edit_id").over(Window.partitionBy(*REPLICA_KEY, "item").orderBy(*order)),
        }
    ).where(F.col("next_id").isNull() & (F.col("action") != Action.DELETE))
    existing = changes.groupBy(*FOLDER_KEY, F.col("object").alias("item")).agg(
        F.max("object").alias("object"), F.max_by("name", F.struct("made_at", "origin", "cn")).alias("current_name")
    )
    cn = F.lit(FIRST_NUMBER) + F.row_number().over(Window.partitionBy(*REPLICA_KEY).orderBy(*order))
    versions = (
        last.join(existing, [*FOLDER_KEY, "item"], "left")
        .withColumns({"label": F.col("store"), "cn": cn, "now": F.col("at")})
        .withColumn("object", F.coalesce("object", cnset.number_of("label", "cn")))
        .withColumn("name", F.coalesce("name", "current_name", "object"))
        .withColumn("predecessors", F.array().cast(f"array<{PREDECESSOR}>"))
    )
    return item_edits.as_changes(versions)


@rule(drives=("refused",), amends="merged")
def added_to(merged: DataFrame, *, refused: DataFrame, held: DataFrame) -> DataFrame:
    """Add `refused` versions to the `merged` ones of all stores. Each supersedes the versions that its store `held` or made."""
    made = merged.withColumn("store", cnset.store_of("origin"))
    known = held.select(*ITEM_KEY, "origin", "cn").unionByName(made.select(*ITEM_KEY, "origin", "cn"))
    lists = known.groupBy(*ITEM_KEY).agg(F.array_sort(F.collect_set(F.struct("origin", "cn"))).alias("predecessors"))
    derived = refused.drop("predecessors").join(lists, [*OBJECT_KEY, "store"], "left")
    return merged.unionByName(derived.withColumn("store", F.lit("")).select(*merged.columns))
