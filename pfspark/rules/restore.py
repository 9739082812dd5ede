"""The state of a store that is restored from a backup (R132).

In every rule, `backup` holds the store's rows at the restore point and `current` its rows just before the restore.
"""

from __future__ import annotations

from pyspark.sql import DataFrame
from pyspark.sql import functions as F

from pfspark import cnset
from pfspark.model.constants import HIERARCHY, BackfillStep, ReplicaStatus, TaskKind
from pfspark.model.keys import PEER_KEY, REPLICA_KEY, REPLICA_RANGE_KEY, STORE_KEY
from pfspark.spark.graph.dag import rule

NIGHTLY = (TaskKind.ERASE, TaskKind.EXPIRE)
DAY_MICROS = 86_400 * 10**6


@rule("timed_transitions")
def replicas(backup: DataFrame, current: DataFrame, *, clocks: DataFrame) -> DataFrame:
    """Start a new incarnation of each restored replica, so that no change number is assigned twice.

    A replica that was created after the backup is erased, but keeps its incarnation number. The hierarchy starts empty instead,
    because every store has a replica of it (R131).
    """
    both = backup.drop("at").join(current.select(*REPLICA_KEY, F.col("life").alias("current_life")), list(REPLICA_KEY), "full")
    status = F.coalesce("standing", F.when(F.col("folder") == HIERARCHY, ReplicaStatus.ACTIVE).otherwise(ReplicaStatus.ERASED))
    incarnation = F.greatest("life", "current_life") + (status != ReplicaStatus.ERASED).cast("bigint")
    return both.join(clocks, "org").select(
        *REPLICA_KEY, incarnation.alias("life"), status.alias("standing"), F.col("now").alias("at")
    )


@rule("state_rows")
def state(backup: DataFrame, *, old_replicas: DataFrame, new_replicas: DataFrame) -> DataFrame:
    """Relabel the store's own ranges with its new incarnations."""
    label = cnset.label_of("store", "life")
    labels = old_replicas.select(*REPLICA_KEY, label.alias("about")).join(
        new_replicas.select(*REPLICA_KEY, label.alias("new_label")), list(REPLICA_KEY)
    )
    return (
        backup.join(labels, [*REPLICA_KEY, "about"], "left")
        .withColumn("about", F.coalesce("new_label", "about"))
        .drop("new_label")
    )


@rule("tasks")
def agenda(backup: DataFrame, *, current: DataFrame, clocks: DataFrame) -> DataFrame:
    """Restore the scheduled tasks of the backup, except status requests.

    Overdue erase and expiry tasks move to the next nightly maintenance, unless the store's maintenance is due right now.
    """
    is_nightly = F.col("why").isin(*NIGHTLY)
    due_tonight = current.join(clocks, "org").where(is_nightly & (F.col("due") <= F.col("now")))
    in_maintenance = due_tonight.select(*STORE_KEY, F.lit(True).alias("in_maintenance")).distinct()
    tasks = (
        backup.where(~F.col("why").isin(TaskKind.INQUIRE, TaskKind.ASK))
        .join(clocks, "org")
        .join(in_maintenance, list(STORE_KEY), "left")
    )
    now, due = F.unix_micros("now"), F.unix_micros("due")
    next_maintenance = F.timestamp_micros(now + F.pmod(due - now, F.lit(DAY_MICROS)))
    is_moved = is_nightly & F.col("in_maintenance").isNull() & (due < now)
    return tasks.withColumn("due", F.when(is_moved, next_maintenance).otherwise(F.col("due"))).drop("now", "in_maintenance")


@rule("peer_contacts")
def contacts(current: DataFrame, *, backup: DataFrame) -> DataFrame:
    """Keep the time of each peer's last message, and restore the time of the last request to it.

    A peer that has sent a message since the backup is available, so its deadline for replying (`silent`) is cleared.
    """
    at_backup = backup.select(*PEER_KEY, F.col("heard").alias("heard_at_backup"), "asked", "silent")
    both = current.drop("asked", "silent").join(at_backup, list(PEER_KEY), "left").where("heard is not null or asked is not null")
    no_message_since = F.col("heard").eqNullSafe(F.col("heard_at_backup"))
    return both.withColumn("silent", F.when(no_message_since, F.col("silent"))).drop("heard_at_backup")


@rule("replica_lists")
def lists(backup: DataFrame, current: DataFrame) -> DataFrame:
    """Restore the replica lists of content folders. The hierarchy keeps its current list, which is that of all stores."""
    return backup.where(F.col("folder") != HIERARCHY).unionByName(current.where(F.col("folder") == HIERARCHY))


@rule(like="rows", adds="at timestamp")
def with_restore_time(rows: DataFrame, *, clocks: DataFrame) -> DataFrame:
    """Add the time of the restore."""
    return rows.join(clocks, "org").withColumnRenamed("now", "at")


@rule("backfill")
def backfill_events(backfill_array: DataFrame, contacts: DataFrame) -> DataFrame:
    """Return `backfill` events from which the restored backfill array and contacts can be rebuilt.

    A gap gets one event for its detection and one per request. The rebuild sums `at - since` over the requests, so these columns
    are chosen to add up to the time of the last request.
    """
    attempt = F.col("attempt")
    gaps = backfill_array.withColumn("attempt", F.explode(F.sequence(F.lit(0).cast("bigint"), attempt))).select(
        *REPLICA_RANGE_KEY,
        "attempt",
        F.when(attempt == 0, BackfillStep.HEARD).otherwise(BackfillStep.ASKED).alias("step"),
        F.when(attempt == 0, F.col("heard")).otherwise(F.col("asked")).alias("at"),
        F.when(attempt > 1, F.col("asked")).alias("since"),
    )
    requests = contacts.where("asked is not null").selectExpr(*STORE_KEY, "peer as of", "silent as due", "asked as at")
    return gaps.unionByName(requests.withColumn("step", F.lit(str(BackfillStep.NAMED))), allowMissingColumns=True)
