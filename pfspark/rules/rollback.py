"""Recovery of a host whose whole lake was rolled back or replaced (R132).

A host that numbers changes before it notices a rollback may reuse numbers that a peer already holds. The peer's changes keep
these numbers. The later ones are withdrawn at every host that has them, and their edits are submitted again.
"""

from __future__ import annotations

from pyspark.sql import DataFrame
from pyspark.sql import functions as F

from pfspark import cnset
from pfspark.model.constants import HIERARCHY, PARENT, Outcome, Reason, ReplicaStatus
from pfspark.model.keys import CHANGE_KEY, EDIT_KEY, FOLDER_KEY, OBJECT_KEY, ORIGIN_KEY, REPLICA_KEY, STORE_KEY
from pfspark.model.table import CHANGE_COUNTS, EXACT_JSON
from pfspark.spark.graph.dag import rule

CONTENT_COLUMNS = ("object", "action", "name", "properties", "predecessors", "size", "hash", "made_at", "edit_id")
"""The columns of a change that are equal in every lake that has it."""


@rule("life bigint")
def highest_incarnation(labels: DataFrame, *, remote: DataFrame) -> DataFrame:
    """Return the highest incarnation among the `labels`, ignoring the stores of other hosts."""
    local = labels.distinct().withColumn("store", cnset.store_of("label")).join(remote, list(STORE_KEY), "left_anti")
    return local.agg(F.max(cnset.life_of("label")).alias("life"))


@rule("org string, label string", inline=True)
def labels(rows: DataFrame, *, column: str) -> DataFrame:
    """Return the replica labels in a column. For the column `store` or `peer`, the label is built with the row's `life`."""
    return rows.select("org", (cnset.label_of(column, "life") if column in ("store", "peer") else F.col(column)).alias("label"))


@rule("timed_transitions")
def raise_incarnations(replicas: DataFrame, stores: DataFrame, *, floors: DataFrame, clocks: DataFrame) -> DataFrame:
    """Raise every replica to the incarnation in `floors`, and add a hierarchy replica for each of the `stores` that has none."""
    hierarchies = stores.select(*STORE_KEY, F.lit(HIERARCHY).alias("folder"))
    present = replicas.select(*REPLICA_KEY, "standing").join(hierarchies, list(REPLICA_KEY), "full")
    raised = present.fillna(str(ReplicaStatus.ACTIVE), ["standing"]).join(floors, "org").join(clocks, "org")
    return raised.withColumnRenamed("now", "at")


@rule(like="changes", inline=True)
def numbered_by(changes: DataFrame, *, stores: DataFrame) -> DataFrame:
    """Return the changes that the given stores numbered, in any incarnation."""
    return changes.withColumn("store", cnset.store_of("origin")).join(stores, list(STORE_KEY), "left_semi").drop("store")


def with_fingerprint(changes: DataFrame) -> DataFrame:
    """Add `_fingerprint`, a hash of the columns that are equal in every lake that has a change."""
    text = F.to_json(F.struct(*CONTENT_COLUMNS), EXACT_JSON)
    return changes.withColumn("_fingerprint", F.sha2(text, 256))


def _fingerprints(changes: DataFrame) -> DataFrame:
    return with_fingerprint(changes).select(*CHANGE_KEY, "_fingerprint")


@rule(like="own", needs=("own", "peer_changes"))
def changes_since_collision(own: DataFrame, *, peer_changes: DataFrame, edits: DataFrame) -> DataFrame:
    """Return this lake's `own` changes from the first round in which it reused a number for a different change.

    `peer_changes` has the changes of the same stores that the peers hold. A change that they hold too is kept, and so is one
    whose edit is not among this lake's `edits`, because it came back by backfill.
    """
    local, at_peers = with_fingerprint(own), _fingerprints(peer_changes)
    unshared = local.join(at_peers, [*CHANGE_KEY, "_fingerprint"], "left_anti")
    first_collision = (
        unshared.join(at_peers, list(CHANGE_KEY), "left_semi").groupBy("org").agg(F.min("round").alias("_first_round"))
    )
    later = unshared.join(first_collision, "org").where("round >= _first_round")
    submitted = later.join(edits.select(*EDIT_KEY), list(EDIT_KEY), "left_semi")
    return submitted.unionByName(later.where("edit_id is null")).select(*own.columns)


@rule(like="changes", needs=("changes", "before"))
def withdrawn_by_peer(changes: DataFrame, *, before: DataFrame, after: DataFrame) -> DataFrame:
    """Return the local `changes` that a peer had `before` a withdrawal and no longer has `after` it."""
    key = [*CHANGE_KEY, "_fingerprint"]
    withdrawn = _fingerprints(before).join(_fingerprints(after), key, "left_anti")
    return with_fingerprint(changes).join(withdrawn, key, "left_semi").select(*changes.columns)


@rule(like="changes", needs=("withdrawn",))
def with_dependents(withdrawn: DataFrame, *, changes: DataFrame) -> DataFrame:
    """Add the changes in, of or directly below a folder or item that a `withdrawn` change created.

    The ID of that folder or item may now belong to another one, to which these changes must not apply.
    """
    created = withdrawn.where(F.col("object") == cnset.number_of("origin", "cn")).select(*OBJECT_KEY)
    folders = created.where(F.col("folder") == HIERARCHY).select("org", F.col("object").alias("folder"))
    parent = F.get(F.filter("properties", lambda each: each["name"] == PARENT), 0)["value"]
    with_parent = changes.where(F.col("folder") == HIERARCHY).withColumn("_parent", parent)
    dependents = (
        changes.join(created, list(OBJECT_KEY), "left_semi"),
        changes.join(folders, list(FOLDER_KEY), "left_semi"),
        with_parent.join(folders.withColumnRenamed("folder", "_parent"), ["org", "_parent"], "left_semi"),
    )
    keys = withdrawn.select(*CHANGE_KEY)
    for each in dependents:
        keys = keys.unionByName(each.select(*CHANGE_KEY))
    return changes.join(keys, list(CHANGE_KEY), "left_semi")


@rule(needs=("changes", "others"), amends="changes")
def except_by(changes: DataFrame, *, others: DataFrame, key: tuple[str, ...]) -> DataFrame:
    """Return the changes that match no row of `others` in `key`."""
    return changes.join(others.select(*key), list(key), "left_anti").select(*changes.columns)


@rule("first bigint")
def first_round(changes: DataFrame) -> DataFrame:
    """Return the first round that wrote one of the changes."""
    return changes.agg(F.min("round").alias("first"))


@rule("state_rows")
def state_without(table: DataFrame, *, withdrawn: DataFrame, replicas: DataFrame) -> DataFrame:
    """Remove the `withdrawn` numbers from every CNSet of the replication state table, and keep only the rows of `replicas`."""
    key = (*REPLICA_KEY, "entry", "about", "origin", "relayed")
    rows = table.join(replicas.select(*REPLICA_KEY), list(REPLICA_KEY), "left_semi")
    numbers = cnset.canonical(withdrawn.select(*ORIGIN_KEY, *cnset.alone()), ORIGIN_KEY)
    return cnset.subtract(rows, numbers.join(rows.select(*key).distinct(), list(ORIGIN_KEY)), key)


@rule("timed_transitions")
def surviving_replicas(replicas: DataFrame, *, folders: DataFrame, transitions: DataFrame) -> DataFrame:
    """Return the replicas that are not erased after `transitions` and whose folder still exists. They keep their incarnations."""
    with_transitions = replicas.join(
        transitions.select(*REPLICA_KEY, F.col("standing").alias("_new_status")), list(REPLICA_KEY), "left"
    )
    with_folders = with_transitions.join(
        folders.select(*REPLICA_KEY, F.lit(True).alias("_folder_exists")), list(REPLICA_KEY), "left"
    )
    current = with_folders.withColumn("standing", F.coalesce("_new_status", "standing")).where(
        F.col("standing") != ReplicaStatus.ERASED
    )
    return current.where(F.col("_folder_exists") | (F.col("folder") == HIERARCHY))


@rule("receipts")
def cancel_deliveries(in_flight: DataFrame, *, clocks: DataFrame) -> DataFrame:
    """Return a receipt that records each delivery in flight as lost, because it may carry withdrawn changes."""
    deliveries = in_flight.drop("store", "at").withColumnRenamed("recipient", "store").join(clocks, "org")
    return _receipts(deliveries, Outcome.LOST, Reason.ROLLED_BACK, edit_id="string", place="bigint")


@rule("receipts", needs=("pending", "peer_changes"))
def already_numbered(pending: DataFrame, *, peer_changes: DataFrame, clocks: DataFrame) -> DataFrame:
    """Return a receipt for each `pending` edit that was ingested in the lost rounds. Its change returns by backfill."""
    repeated = pending.join(peer_changes.select(*EDIT_KEY), list(EDIT_KEY), "left_semi").drop("at").join(clocks, "org")
    edits = repeated.withColumnRenamed("action", "type")
    return _receipts(edits, Outcome.REFUSED, Reason.ALREADY_TAKEN_IN, message_id="string", sender="string")


def _receipts(rows: DataFrame, outcome: Outcome, reason: Reason, **null_columns: str) -> DataFrame:
    nulls = {name: F.lit(None).cast(data_type) for name, data_type in {**null_columns, "counts": CHANGE_COUNTS}.items()}
    return rows.withColumns({**nulls, "outcome": F.lit(str(outcome)), "reason": F.lit(str(reason)), "at": F.col("now")})
