"""The scheduled tasks of each replica (the `agenda` table).

A round processes only the replicas that have a due message, edit or task. Rounds in which nothing is due can be skipped.
"""

from __future__ import annotations

from pyspark.sql import DataFrame
from pyspark.sql import functions as F

from pfspark.model.constants import ReplicaStatus, TaskKind
from pfspark.model.keys import REPLICA_KEY, STORE_KEY, TASK_KEY
from pfspark.spark.graph.dag import rule


@rule(drives=("conditions",), amends="agenda")
def runnable(agenda: DataFrame, *, conditions: DataFrame) -> DataFrame:
    """Return the tasks of the stores that are up. The tasks of a store that is down wait."""
    down = conditions.where("down").select(*STORE_KEY)
    return agenda.join(down, list(STORE_KEY), "left_anti")


@rule("due_tasks")
def due(agenda: DataFrame, *, clock: DataFrame) -> DataFrame:
    """Return the tasks that are due. An organization without a row in `clock` has none. In a flush, any send task is due."""
    is_due = (F.col("due") <= F.col("now")) | (F.col("flush") & (F.col("why") == TaskKind.SEND))
    return agenda.join(clock.select("org", "now", "flush"), "org").where(is_due).select(*agenda.columns)


@rule(like="tasks", probed=True)
def of_kind(tasks: DataFrame, *, kind: TaskKind) -> DataFrame:
    """Return the tasks of one kind."""
    return tasks.where(F.col("why") == kind)


@rule("tasks", drives=("rows",), inline=True)
def as_tasks(rows: DataFrame, kind: TaskKind) -> DataFrame:
    """Convert rows with a replica key and `due` to tasks of one kind. `peer`, `attempt` and `since` are optional."""
    defaults = {
        "peer": F.lit(""),
        "attempt": F.lit(0).cast("bigint"),
        "since": F.lit(None).cast("timestamp"),
    }
    present = set(rows.columns)
    optional_columns = [name if name in present else value.alias(name) for name, value in defaults.items()]
    return rows.select(*REPLICA_KEY, F.lit(str(kind)).alias("why"), *optional_columns, "due")


@rule(like="replicas", probed=True)
def erased(replicas: DataFrame) -> DataFrame:
    """Return the erased replicas, which have no tasks."""
    return replicas.where(F.col("standing") == ReplicaStatus.ERASED)


@rule("agenda", drives=("scheduled", "recomputed"), inline=True)
def update(agenda: DataFrame, *, scheduled: DataFrame, recomputed: DataFrame, clock: DataFrame) -> DataFrame:
    """Return the changes to the scheduled tasks: new or modified tasks, and cancellations, whose `due` is null.

    `recomputed` lists the replicas and task kinds (`why`) whose tasks `scheduled` replaces: an existing task of these is
    cancelled unless it is scheduled again. All other tasks remain, and unchanged tasks yield no row.
    """
    timing = F.struct("attempt", "since", "due")
    old = agenda.select(*TASK_KEY, timing.alias("old"))
    new = scheduled.select(*TASK_KEY, timing.alias("new"))
    replaced = recomputed.select(*REPLICA_KEY, "why", F.lit(True).alias("is_recomputed")).distinct()
    # One join finds both kinds of change, so that `scheduled` is computed once.
    rows = (
        old.join(replaced, [*REPLICA_KEY, "why"], "left")
        .join(new, list(TASK_KEY), "full")
        .where("if(new is null, is_recomputed, not (new <=> old))")
        .selectExpr(*TASK_KEY, "coalesce(new, old).attempt as attempt", "coalesce(new, old).since as since", "new.due")
    )
    return rows.join(clock.select("org", F.col("now").alias("at")), "org")


@rule("task_kinds", inline=True)
def recomputed_keys(dirty: DataFrame, *, status_due: DataFrame, replicas: DataFrame) -> DataFrame:
    """Return the replicas and task kinds (`why`) that this round schedules from scratch; see `update`.

    These are the send, backfill, erase, expire, ask and news tasks of `dirty` replicas, the unsolicited status tasks in
    `status_due`, and all tasks of erased replicas. Any other task remains until a new row replaces it.
    """

    def with_kinds(keys: DataFrame, *kinds: TaskKind) -> DataFrame:
        return keys.select(*REPLICA_KEY, F.explode(F.array(*[F.lit(str(kind)) for kind in kinds])).alias("why"))

    erased_keys = replicas.where(F.col("standing") == ReplicaStatus.ERASED).join(dirty, list(REPLICA_KEY), "left_semi")
    dirty_kinds = with_kinds(
        dirty, TaskKind.SEND, TaskKind.BACKFILL, TaskKind.ERASE, TaskKind.EXPIRE, TaskKind.ASK, TaskKind.NEWS
    )
    return dirty_kinds.unionByName(with_kinds(status_due, TaskKind.STATUS)).unionByName(with_kinds(erased_keys, *TaskKind))


@rule("keys", probed=True)
def to_erase(replicas: DataFrame) -> DataFrame:
    """Return the replicas in status delete now, which wait to be erased."""
    return replicas.where(F.col("standing") == ReplicaStatus.DELETE_NOW).select(*REPLICA_KEY)


@rule("keys_due", inline=True)
def next_maintenance(keys: DataFrame, *, clock: DataFrame) -> DataFrame:
    """Return each replica key with the time of the next nightly maintenance in `due`."""
    policy = clock.select("org", "now", "maintenance_s")
    with_policy = keys.select(*REPLICA_KEY).distinct().join(policy, "org")
    today = F.timestamp_add("SECOND", F.col("maintenance_s"), F.date_trunc("DAY", "now"))
    tomorrow = F.timestamp_add("DAY", F.lit(1), today)
    return with_policy.select(*REPLICA_KEY, F.when(today > F.col("now"), today).otherwise(tomorrow).alias("due"))
