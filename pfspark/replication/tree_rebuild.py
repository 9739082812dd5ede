"""Rebuilding folder trees from all hierarchy changes that stores hold. A round instead merges new changes incrementally."""

from __future__ import annotations

from pyspark.sql import DataFrame
from pyspark.sql import functions as F

from pfspark.model.constants import HIERARCHY, WHOLE_OBJECT
from pfspark.model.keys import STORE_KEY
from pfspark.model.round_data import Hierarchy
from pfspark.rules import hierarchy, items, state
from pfspark.rules.dataframe_ops import materialized
from pfspark.spark.data.conversion import input_schema
from pfspark.spark.data.relation import Relation
from pfspark.spark.graph.dag import rule


def rebuild(changes: DataFrame, *, state_table: DataFrame, replicas: DataFrame, by_object: DataFrame) -> Hierarchy:
    """Build each store's hierarchy from the canonical `state_table`.

    `by_object` lists the organizations that merge whole objects.
    """
    held = state.contents_of(state_table, replicas=replicas)
    empty = Relation.empty(input_schema("folder_properties")).node
    folder_properties = hierarchy.merge(
        empty, materialized(items.held_versions(of_hierarchy(changes), applied=held)), by_object=by_object
    )
    folders = hierarchy.folders(folder_properties)
    return Hierarchy(folder_properties, folders, hierarchy.lists(folder_properties, folders=folders))


@rule("orgs")
def outdated(folder_properties: DataFrame, *, by_object: DataFrame) -> DataFrame:
    """Return the organizations in which a store's tree was not built with the current merge policy.

    A tree built by merging whole objects is recognized by its `WHOLE_OBJECT` property.
    """
    per_store = folder_properties.groupBy(*STORE_KEY).agg(F.max(F.col("property") == WHOLE_OBJECT).alias("built_by_object"))
    compared = per_store.join(by_object.withColumn("merges_objects", F.lit(True)), "org", "left")
    return compared.where("built_by_object != coalesce(merges_objects, false)").select("org").distinct()


@rule(like="rows", filters=True)
def of_hierarchy(rows: DataFrame) -> DataFrame:
    """Return the rows that belong to the hierarchy."""
    return rows.where(F.col("folder") == HIERARCHY)
