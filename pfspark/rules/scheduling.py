"""The time of an organization's next work, and the edit IDs that detect duplicate submissions."""

from __future__ import annotations

from pyspark.sql import DataFrame
from pyspark.sql import functions as F

from pfspark.model.constants import MessageType, TaskKind
from pfspark.model.keys import EDIT_KEY, STORE_KEY
from pfspark.rules.suspension import is_suspended_content
from pfspark.spark.graph.dag import rule

PROMPT_TASKS = (TaskKind.SEND, TaskKind.ASK, TaskKind.NEWS)
"""The tasks that are not timeouts: no reply from a peer can make them unnecessary."""


@rule("org string, due timestamp, busy boolean, prompt timestamp, erase timestamp, send timestamp")
def next_work(in_flight: DataFrame, agenda: DataFrame, *, conditions: DataFrame, suspended: DataFrame) -> DataFrame:
    """Return when a message or task is next due, and whether anything but the nightly expiry is pending (`busy`).

    Tasks of a store that is down wait, and so does the content of a `suspended` organization. A backfill request to a
    store that is down or disconnected does not wait: it is lost when it is due. `prompt` is like `due`, but considers only
    messages and `PROMPT_TASKS`. `erase` is when a replica is next due to be erased, and `send` when changes are.
    """
    deliveries = in_flight.select("org", F.col("recipient").alias("store"), "folder", "due", "type")
    work = (
        deliveries.unionByName(agenda.select(*STORE_KEY, "folder", "due", "why"), allowMissingColumns=True)
        .join(conditions, list(STORE_KEY), "left")
        .join(suspended.withColumn("suspended", F.lit(True)), "org", "left")
        .fillna(False, ["down", "cut", "suspended"])
    )
    message_waits = is_suspended_content() & (F.col("type") == MessageType.BACKFILL_REQUEST) & ~(F.col("down") | F.col("cut"))
    task_waits = F.col("down") | (is_suspended_content() & F.col("why").isin(TaskKind.BACKFILL, TaskKind.SEND))
    waits = F.when(F.col("why").isNull(), message_waits).otherwise(task_waits)
    busy = ~F.col("why").eqNullSafe(TaskKind.EXPIRE)
    kinds = {
        "due": F.lit(True),
        "prompt": F.col("why").isNull() | F.col("why").isin(*PROMPT_TASKS),
        "erase": F.col("why") == TaskKind.ERASE,
        "send": F.col("why") == TaskKind.SEND,
    }
    earliest = (F.min(F.when(~waits & is_kind, F.col("due"))).alias(name) for name, is_kind in kinds.items())
    return work.groupBy("org").agg(*earliest, F.max(busy).alias("busy"))


@rule("org string, due timestamp")
def next_edit(edits: DataFrame, *, clocks: DataFrame) -> DataFrame:
    """Return when an edit is next due in each organization of `clocks`. One without a time is due `now`, to be refused."""
    return edits.join(clocks, "org").groupBy("org").agg(F.min(F.coalesce("at", "now")).alias("due"))


@rule("edit_ids", needs=("receipts",))
def remembered_edit_ids(receipts: DataFrame, *, memory: DataFrame) -> DataFrame:
    """Return the edit IDs that still count as duplicates: those ingested after their organization's `memory.since`."""
    return receipts.join(memory, "org").where("at > since").select(*EDIT_KEY).distinct()


@rule("edit_ids", drives=("receipts", "changes"))
def duplicate_edit_ids(
    edits: DataFrame, *, receipts: DataFrame, changes: DataFrame, memory: DataFrame, clocks: DataFrame
) -> DataFrame:
    """Return the IDs of the edits that have a remembered receipt or, if they are due in `clocks`, a remembered change."""
    # Unlike a semi join, an inner join can broadcast either side.
    ingested = remembered_edit_ids(receipts, memory=memory).join(edits.select(*EDIT_KEY), list(EDIT_KEY))
    due = edits.join(clocks, "org").where("at <= now").select(*EDIT_KEY)
    pulled = remembered_edit_ids(changes, memory=memory).join(due, list(EDIT_KEY))
    return ingested.unionByName(pulled).distinct()
