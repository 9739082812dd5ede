"""Edits that address items by name: upserts, and deletions without an item ID. `edit_order` turns them into ordinary edits."""

from __future__ import annotations

from pyspark.sql import DataFrame
from pyspark.sql import functions as F

from pfspark import cnset
from pfspark.model.constants import Reason
from pfspark.model.keys import FOLDER_KEY, REPLICA_KEY
from pfspark.rules.edit_refs import is_by_name
from pfspark.spark.dag import Pushdown, rule

_NAME = [*REPLICA_KEY, "name"]


@rule(like="edits", probed=True)
def by_name(edits: DataFrame) -> DataFrame:
    """Return the edits that address items by name."""
    return edits.where(is_by_name())


@rule(amends="revisions", needs=("changes", "edits"), pushdown=Pushdown("changes", "edits", (*FOLDER_KEY, "name")))
def with_named_items(revisions: DataFrame, *, changes: DataFrame, edits: DataFrame) -> DataFrame:
    """Add a row for each item that has, or once had, the name of one of the `edits`, so that its history is read too."""
    named = changes.join(edits.select(*FOLDER_KEY, "name"), [*FOLDER_KEY, "name"], "left_semi")
    items = named.select(*FOLDER_KEY, F.col("object").alias("item")).distinct()
    return revisions.unionByName(items, allowMissingColumns=True)


@rule(amends="edits", needs=("edits", "versions"), inline=True)
def mark_late(edits: DataFrame, *, versions: DataFrame) -> DataFrame:
    """Give the reason `late` to each edit that is older than a change that its own store has made under that name.

    In one round, the newer edit would have come last and superseded it. An edit whose submitter gave no time is never late.
    """
    own = versions.where(cnset.store_of("origin") == F.col("store"))
    joined = edits.join(own.groupBy(*_NAME).agg(F.max("made_at").alias("changed_at")), _NAME, "left")
    is_late = F.expr("at < changed_at and has_default_time is not true")
    return joined.withColumn("reason", F.coalesce("reason", F.when(is_late, Reason.LATE))).select(*edits.columns)
