"""Selecting the edits that `edit_order` must apply one by one, and dividing them into queues that cannot affect each other."""

from __future__ import annotations

from pyspark.sql import DataFrame, Window
from pyspark.sql import functions as F

from pfspark.model.constants import Action
from pfspark.model.keys import REPLICA_KEY
from pfspark.rules import edit_refs
from pfspark.spark.graph.dag import rule

_ITEM, _NAME = ([*REPLICA_KEY, column] for column in ("item", "name"))


@rule("org string, store string, folder string, item string, queue string")
def assign_queues(by_name: DataFrame, conditional: DataFrame, *, others: DataFrame, versions: DataFrame) -> DataFrame:
    """Return the queue of each item that has a contended name or a `conditional` edit.

    The items that have or get a contended name share the queue of that name. If an item has two such names, as when it is
    renamed, it links them. All linked names of a folder share one queue. Any other item has its own.

    Args:
        by_name: The edits by name.
        conditional: The edits with a base, and the undeletions.
        others: All item edits of the round that are not by name.
        versions: The versions that the stores hold before the round's edits.
    """
    of_item, of_name = Window.partitionBy(*_ITEM), Window.partitionBy(*_NAME)
    named = (
        _with_contended_name(by_name, others, versions)
        .withColumn("links", F.min("name").over(of_item) != F.max("name").over(of_item))
        .select(*_ITEM, "name", F.max("links").over(of_name).alias("is_linked"))
    )
    items = named.unionByName(conditional.where("item is not null").select(*_ITEM), allowMissingColumns=True)
    own_queue = F.coalesce(F.concat(F.lit("name "), F.min("name")), F.concat(F.lit("item "), "item"))
    return items.groupBy(*_ITEM).agg(F.when(F.max("is_linked"), "linked").otherwise(own_queue).alias("queue"))


def _with_contended_name(by_name: DataFrame, others: DataFrame, versions: DataFrame) -> DataFrame:
    """Return the items that have or get a contended name, each with that `name`.

    A name that an edit addresses is *contended* if several edits or several live items have it, if its edit has a base, or if one
    of its items has a conflict or is edited by its ID. Any other name has one edit and at most one live item, and nothing else in
    the round can affect them.
    """
    heads = versions.where("not dominated").withColumnRenamed("object", "item")
    conflicts = heads.groupBy(*_ITEM).agg(F.count(F.lit(1)).alias("heads")).where("heads > 1").select(*_ITEM)
    edited_by_id = others.where("reason is null and item is not null").select(*_ITEM)
    complex_items = conflicts.union(edited_by_id).distinct().withColumn("is_complex", F.lit(True))
    of_edits = edit_refs.with_own_items(by_name.unionByName(others)).select(
        *_ITEM, "name", "by_name", F.lit(True).alias("is_edit"), F.col("base").isNotNull().alias("has_base")
    )
    of_heads = heads.select(*_ITEM, "name", (F.col("action") != Action.DELETE).alias("is_live"))
    names = of_edits.unionByName(of_heads, allowMissingColumns=True).where("name is not null").join(complex_items, _ITEM, "left")
    addressing, edits, live, bases, complex_count = (
        F.count_if(flag).over(Window.partitionBy(*_NAME)) for flag in ("by_name", "is_edit", "is_live", "has_base", "is_complex")
    )
    is_contended = (addressing > 0) & ((edits > 1) | (live > 1) | (bases > 0) | (complex_count > 0))
    return names.select(*_ITEM, "name", is_contended.alias("is_contended")).where("is_contended")
