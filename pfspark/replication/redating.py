"""Give the present time to the pending edits that were submitted while the system clock was ahead.

Such an edit is appended again with its ID. The round that ingests the copy drops the original as a duplicate.
"""

from __future__ import annotations

import logging
from datetime import UTC, datetime, timedelta

from pyspark.sql import DataFrame, Window
from pyspark.sql import functions as F

from pfspark.model.keys import EDIT_KEY, EDIT_ORDER
from pfspark.model.schemas import TABLES
from pfspark.model.units import MAX_AHEAD, TICK, counted
from pfspark.replication.execution import reporting_failures
from pfspark.replication.head import Head
from pfspark.spark.data.relation import Relation
from pfspark.spark.graph.dag import rule

logger = logging.getLogger(__name__)

MAX_SKEW = timedelta(minutes=10)
"""How far the clock of a submitter may be ahead. Its edits then simply wait."""
FOLLOWING = timedelta(seconds=1)
"""An edit that depends on a pending one is dated a microsecond after it, so a chain of them ends within this span."""


@reporting_failures()
def corrected_edits(head: Head, now: datetime) -> Relation:
    """Return the rows to append for a round at `now`. The `place` of an edit is its submitter's system time in nanoseconds."""
    edits, system_time = head.state.relation("edits"), datetime.now(UTC)
    limit = system_time + MAX_SKEW
    # A large backlog is searched only once its due edits are ingested, which spares every bulk round a scan.
    if edits.is_cached or head.has_only_edits_after(limit):
        suspects = edits.where(lambda column: column("place") > int(limit.timestamp()) * 10**9)
        if not suspects.is_empty:
            rows = (
                {"org": org, "now": max(now, head.last_round_at.get(org, now)), "system_time": system_time}
                for org in head.policies
            )
            clocks = Relation.of(rows, "org string, now timestamp, system_time timestamp")
            return head.state.evaluator.run(_redated(suspects.node, edits=edits.node, clocks=clocks.node))
    return Relation.empty(edits.columns)


def redate_edits(head: Head, now: datetime) -> bool:
    """Append the `corrected_edits`, and return whether there were any."""
    if (edits := corrected_edits(head, now)).is_empty:
        return False
    head.snapshot.tables.writer.append("edits", head.state.evaluator.rows_to_append(edits))
    logger.warning(
        "Gave the present time to %s from a clock that was ahead. Check the system time of the machines that use this lake.",
        counted(edits.estimated_rows, "pending edit"),
    )
    return True


@rule(TABLES["edits"].ddl)
def _redated(suspects: DataFrame, *, edits: DataFrame, clocks: DataFrame) -> DataFrame:
    """Date `now`, in their order, the edits that have a wrong clock's time and those that follow them.

    In an organization with `suspects`, this includes the edits that are less than `MAX_SKEW` ahead, which may precede them.
    Edits that were deliberately dated ahead keep their time. So do those that already have a due copy, after an interruption.
    """
    pending = edits.join(suspects.select("org"), "org", "left_semi").join(clocks, "org")
    submitted_at = F.timestamp_micros(F.expr("place div 1000"))
    has_clock_time = F.col("at").between(submitted_at - F.lit(MAX_AHEAD), submitted_at + F.lit(MAX_AHEAD))
    is_future = F.col("at") > F.col("system_time")
    wrong_time = F.when(has_clock_time & is_future & (submitted_at > F.col("system_time")), F.col("at"))
    org = Window.partitionBy("org")
    # A round at a past time must not move an edit before one on which it may depend.
    after_due = F.max(F.when(~is_future, F.col("at"))).over(org) + F.lit(TICK)
    marked = pending.withColumns(
        {
            "rank": F.row_number().over(Window.partitionBy(*EDIT_KEY).orderBy(*EDIT_ORDER)),
            "is_misdated": F.col("at") <= F.max(wrong_time).over(org.orderBy("at")) + F.lit(FOLLOWING),
            "now": F.greatest("now", after_due),
        }
    )
    waiting = marked.where("rank = 1 and at > now and is_misdated")
    position = F.row_number().over(org.orderBy(*EDIT_ORDER))
    unknown = dict.fromkeys(("batch_id", "query_id"), F.lit(None).cast("string"))
    placed = waiting.withColumn("place", F.unix_micros("now") * 1000 + position)
    return placed.withColumns({"at": F.col("now"), "written": F.col("now"), **unknown})
