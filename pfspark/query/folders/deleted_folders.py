"""Queries for finding a deleted folder and copying its items."""

from __future__ import annotations

from pyspark.sql import DataFrame, Window
from pyspark.sql import functions as F

from pfspark import cnset
from pfspark.model.constants import NAME, Action
from pfspark.model.keys import CHANGE_KEY
from pfspark.rules import blocks, items
from pfspark.spark.graph.dag import rule


@rule("object string, round bigint, age bigint")
def deletions(changes: DataFrame) -> DataFrame:
    """Return the round in which each folder was first deleted. Sorting by `age` puts the latest first."""
    first = changes.where(F.col("action") == Action.DELETE_FOLDER).groupBy("object").agg(F.min("round").alias("round"))
    return first.withColumn("age", -F.col("round"))


@rule("name string, object string")
def former_names(changes: DataFrame, *, folders: DataFrame) -> DataFrame:
    """Return every name that a folder deleted at any store has had, each with the ID of one such folder."""
    live = folders.groupBy(F.col("folder").alias("object")).agg(F.bool_or("dead").alias("dead")).where("not dead")
    deleted = changes.join(live, "object", "left_anti")
    names = deleted.select("object", F.inline("properties")).where(F.col("name") == NAME)
    return names.groupBy("value").agg(F.max("object").alias("object")).withColumnRenamed("value", "name")


@rule("versions_held")
def merge_versions(versions: DataFrame, changes: DataFrame, *, after: DataFrame) -> DataFrame:
    """Merge the versions held at all stores and the changes made after round `after`, as if one store held them all."""
    held = versions.drop("store", "dominated")
    later = changes.crossJoin(after).where(F.col("round") > F.col("after")).select(*held.columns)
    return held.unionByName(later).dropDuplicates(list(CHANGE_KEY)).withColumn("store", F.lit(""))


@rule(like="versions")
def with_bodies(versions: DataFrame, *, content: DataFrame) -> DataFrame:
    """Drop the versions that have a body which is not in `content`."""
    return versions.join(blocks.complete_bodies(content), "hash", "left_semi").unionByName(versions.where("hash is null"))


@rule("versions_held", adds="position int")
def versions_to_copy(versions: DataFrame, *, winners_only: bool) -> DataFrame:
    """Select the item versions to copy, and number them (`position`) in order of item and change number.

    Versions that lost a conflict are included unless `winners_only` is set, as when the last writer wins.
    """
    kept = items.winning_versions(versions) if winners_only else versions.where("not dominated")
    item = F.split("object", ":")
    order = cnset.order_of(item[0]), item[1].cast("bigint"), cnset.order_of("origin"), "cn", "folder"
    position = F.row_number().over(Window.partitionBy("org").orderBy(*order))
    return kept.where(F.col("action") != Action.DELETE).select(*versions.drop("dominated").columns, position.alias("position"))
