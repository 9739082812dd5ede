"""What a round will do with the item edits of a store, as far as its present state shows."""

from __future__ import annotations

from functools import partial

from pyspark.sql import DataFrame, Window
from pyspark.sql import functions as F

from pfspark.model.constants import ITEM_ACTIONS
from pfspark.model.keys import EDIT_KEY, EDIT_ORDER, REPLICA_KEY
from pfspark.query import pending
from pfspark.query.lookup import Lookup
from pfspark.query.state import store_state
from pfspark.replication.phases import item_validation
from pfspark.replication.state import ReplicationState
from pfspark.rules import item_edits, items
from pfspark.spark.data.matches import Match
from pfspark.spark.data.relation import Relation
from pfspark.spark.graph.dag import rule


def verdicts(lookup: Lookup, org: str, store: str, new: DataFrame | None = None, **matches: Match) -> DataFrame:
    """Return the `validated_items` of the matching pending edits and of the `new` ones. All their folders count as valid."""
    state = _at_store(lookup, org, store)
    waiting = lookup.where(pending.edits(lookup, org, store=store, action=ITEM_ACTIONS), **matches)
    queue = _queue(waiting.node, Relation.empty(waiting.columns).node if new is None else new)
    held = partial(items.held_versions, applied=store_state.content(state))
    return item_validation.validated_items(queue, _accepted, held, changes=state.node("changes"), replicas=state.node("replicas"))


def changes(lookup: Lookup, org: str, store: str, **matches: Match) -> DataFrame:
    """Return the `new_changes` that the matching pending edits will make. Their numbers, and so new item IDs, are provisional."""
    state, validated = _at_store(lookup, org, store), verdicts(lookup, org, store, None, **matches)
    replicas = _with_pending_replicas(validated, replicas=state.node("replicas"))
    return item_validation.numbered_items(validated, replicas=replicas, applied=store_state.held(state))[1]


@rule(like="replicas", drives=("edits",))
def _with_pending_replicas(edits: DataFrame, *, replicas: DataFrame) -> DataFrame:
    """Add the replicas that pending folder edits will create."""
    new = edits.select(*REPLICA_KEY).distinct().join(replicas, list(REPLICA_KEY), "left_anti")
    return replicas.unionByName(new.withColumn("life", F.lit(1).cast("bigint")), allowMissingColumns=True)


def _at_store(lookup: Lookup, org: str, store: str) -> ReplicationState:
    return lookup.state.restricted(Relation.of([{"org": org, "store": store}], "org string, store string"))


@rule("edits")
def _queue(waiting: DataFrame, new: DataFrame) -> DataFrame:
    edits = waiting.unionByName(new.select(*waiting.columns)).where("at is not null")
    first = edits.withColumn("rank", F.row_number().over(Window.partitionBy(*EDIT_KEY).orderBy(*EDIT_ORDER))).where("rank = 1")
    return first.withColumns({"now": F.col("at"), "reason": F.lit(None).cast("string")})


@rule("validated_items", inline=True)
def _accepted(edits: DataFrame) -> DataFrame:
    return item_edits.with_folder_verdict(edits, F.col("reason"))
