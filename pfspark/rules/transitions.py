"""Updates to the replication state.

An update has the columns of its state table plus `deleted`. It replaces all earlier rows of each key that it mentions. A row
with `deleted` set is a tombstone: it has only its key.
"""

from __future__ import annotations

from collections.abc import Sequence

from pyspark.sql import DataFrame, Window
from pyspark.sql import functions as F

from pfspark import cnset
from pfspark.model.constants import ReplicaStatus
from pfspark.model.keys import CNSET_KEY, EDIT_KEY, MESSAGE_KEY, REPLICA_KEY
from pfspark.model.state_schemas import VIEWS
from pfspark.model.table import EXACT_JSON
from pfspark.spark.graph.dag import rule

DELETED = "deleted boolean"


@rule(like="log")
def current_rows(log: DataFrame, *, key: Sequence[str]) -> DataFrame:
    """Return the rows that the latest round wrote for each key, without tombstones."""
    latest = log.withColumn("_latest", F.max("round").over(Window.partitionBy(*key)))
    return latest.where("round = _latest and not deleted").drop("_latest")


@rule(drives=("update",), amends="rows")
def apply_update(rows: DataFrame, update: DataFrame, *, key: Sequence[str]) -> DataFrame:
    """Return the rows after an update."""
    return rows.join(update.select(*key), list(key), "left_anti").unionByName(update.where("not deleted").drop("deleted"))


@rule(like="before", adds=DELETED)
def difference(before: DataFrame, after: DataFrame, *, key: Sequence[str]) -> DataFrame:
    """Return the update that turns `before` into `after`. Unchanged keys are left out."""
    # Rows are compared as JSON because Spark cannot group by a map.
    text = F.to_json(F.struct(*before.columns), EXACT_JSON).alias("_row")
    both = before.select(*key, text, F.lit(-1).alias("_sign")).union(after.select(*key, text, F.lit(1)))
    changed = both.groupBy(*key, "_row").agg(F.sum("_sign").alias("_net")).where("_net != 0").select(*key)
    removed = before.select(*key).distinct().join(after.select(*key), list(key), "left_anti")
    return _update(after.select(*before.columns).join(changed, list(key), "left_semi"), removed)


@rule("state_rows", adds=DELETED)
def state_update(new_rows: DataFrame, replica_transitions: DataFrame, *, before: DataFrame) -> DataFrame:
    """Merge newly learned ranges into the state table. A replica that is erased loses its rows (R7)."""
    erased = replica_transitions.where(F.col("standing") == ReplicaStatus.ERASED).select(*REPLICA_KEY)
    touched = before.join(new_rows.select(*REPLICA_KEY), list(REPLICA_KEY), "left_semi").unionByName(
        new_rows.select(*before.columns)
    )
    return _update(cnset.canonical(touched.join(erased, list(REPLICA_KEY), "left_anti"), CNSET_KEY), erased)


@rule(like="tasks", adds=DELETED)
def agenda_update(tasks: DataFrame) -> DataFrame:
    """Convert task changes to an update: a cancelled task, whose `due` is null, becomes a tombstone."""
    return tasks.withColumn("deleted", F.col("due").isNull())


def deliveries(messages: DataFrame) -> DataFrame:
    """Return one in-flight delivery (a row of `in_flight`) for each recipient of each message."""
    shared = [name for name in VIEWS["in_flight"].names if name in messages.columns]
    return messages.select(*shared, F.inline("recipients").alias("recipient", "due", "lost"))


def received_deliveries(receipts: DataFrame) -> DataFrame:
    """Return the keys of the deliveries that have a receipt."""
    return receipts.where("message_id is not null").select(*MESSAGE_KEY, F.col("store").alias("recipient"))


@rule("in_flight", adds=DELETED, inline=True)
def in_flight_update(messages: DataFrame, receipts: DataFrame) -> DataFrame:
    """Add the new messages to those in flight, and remove the deliveries that have a receipt."""
    return _update(deliveries(messages), received_deliveries(receipts))


@rule("in_flight_statuses", needs=("in_flight",))
def statuses_in_flight(messages: DataFrame, *, in_flight: DataFrame) -> DataFrame:
    """Return the status part of each message that a recipient has yet to receive."""
    return messages.select(*MESSAGE_KEY, "status").join(in_flight.select(*MESSAGE_KEY), list(MESSAGE_KEY), "left_semi")


@rule(like="edits")
def deferred_edits(postponed: DataFrame, *, edits: DataFrame, receipts: DataFrame, ingested: DataFrame) -> DataFrame:
    """Return the `postponed` edits, which wait for a later round. Those whose ID was already ingested are dropped."""
    remaining = postponed.join(receipts.select(*EDIT_KEY).union(ingested.select(*EDIT_KEY)), list(EDIT_KEY), "left_anti")
    return edits.join(remaining, list(EDIT_KEY), "left_semi")


def _update(rows: DataFrame, removed: DataFrame) -> DataFrame:
    tombstones = removed.withColumn("deleted", F.lit(True))
    return rows.withColumn("deleted", F.lit(False)).unionByName(tombstones, allowMissingColumns=True)
