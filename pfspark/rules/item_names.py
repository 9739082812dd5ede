"""Edits that address items by name: upserts, and deletions without an item ID.

`apply_uncontended` turns most of them into ordinary edits, and `edit_order` the others.
"""

from __future__ import annotations

from pyspark.sql import DataFrame
from pyspark.sql import functions as F

from pfspark import cnset
from pfspark.model.constants import Action, Reason
from pfspark.model.keys import FOLDER_KEY, REPLICA_KEY
from pfspark.rules import edit_refs, edit_steps, predecessors
from pfspark.spark.graph.dag import Pushdown, rule

_NAME, _OBJECT = ([*REPLICA_KEY, column] for column in ("name", "object"))


@rule(like="edits", probed=True)
def by_name(edits: DataFrame) -> DataFrame:
    """Return the edits that address items by name."""
    return edits.where(edit_refs.is_by_name())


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


@rule(like="edits", inline=True)
def apply_uncontended(edits: DataFrame, *, queues: DataFrame, versions: DataFrame, lineage: DataFrame) -> DataFrame:
    """Replace each edit by name that is in none of the `queues` with its step, if it has one.

    Such an edit is the only one for its name, which at most one live item has. That item has no conflict and no other edit, so
    the step cannot be refused. The queued edits get the reason `unchanged`, until `edit_order.with_steps` replaces them.
    """
    queued = queues.select(*REPLICA_KEY, F.col("item").alias("own_item"), "queue")
    marked = edits.withColumn("own_item", edit_refs.own_item()).join(queued, [*REPLICA_KEY, "own_item"], "left")
    is_uncontended = F.col("queue").isNull() & F.col("reason").isNull()
    live = (
        versions.where(~F.col("dominated") & (F.col("action") != Action.DELETE))
        .select(*_NAME, "object", edit_steps.version_content().alias("content"))
        .join(lineage.select(*_OBJECT, F.col("predecessors").alias("held")), _OBJECT)
        .withColumnsRenamed({name: f"_{name}" for name in _NAME})
    )
    # The other edits must match nothing, because several live items may have their name.
    joined = marked.join(live, [*(F.col(name) == F.col(f"_{name}") for name in _NAME), is_uncontended], "left")
    action = edit_steps.action_by_name(F.col("action"), edit_steps.edit_content(), F.col("content"))
    step = F.struct(
        F.col("step_action").alias("action"),
        F.col("object").alias("item"),
        "name",
        F.col("_name").alias("current_name"),
        "reason",
        F.coalesce("held", predecessors.empty()).alias("predecessors"),
        F.lit(0).alias("step_index"),
    )
    planned = joined.withColumn("step_action", F.when(is_uncontended, action))
    return edit_steps.replace_edits(planned.withColumn("step", F.when(F.col("step_action").isNotNull(), step))).select(
        *edits.columns
    )
