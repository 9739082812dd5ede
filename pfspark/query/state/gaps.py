"""The gaps in the backfill arrays, each with the source of its last request and the time of its next one."""

from __future__ import annotations

from pyspark.sql import DataFrame, Window
from pyspark.sql import functions as F

from pfspark import cnset
from pfspark.model.constants import BackfillStep
from pfspark.model.keys import REPLICA_KEY, REPLICA_ORIGIN_KEY, REPLICA_RANGE_KEY
from pfspark.query.records import Query, Selection, labelled
from pfspark.query.state import store_state
from pfspark.rules import backfill, state
from pfspark.rules.dataframe_ops import in_folders
from pfspark.spark.graph.dag import rule

BOUNDS = ("cn_min", "cn_max")


def query(selection: Selection, *, backfill_events: DataFrame, clock: DataFrame) -> Query:
    """Query the backfill arrays.

    `backfill_events` is a node of the `backfill` table, and `clock` is a node with each organization's policy.
    """
    replication = selection.state
    backfill_array = in_folders(replication.node("backfill_array"), selection.labels)
    applied, reported_ranges = store_state.held(replication), store_state.reported_ranges(replication)
    with_due = _with_due_time(
        backfill_array, applied=applied, reported_ranges=reported_ranges, replicas=replication.node("replicas"), clock=clock
    )
    node = labelled(
        gaps(backfill_array, backfill_events=in_folders(backfill_events, backfill_array), with_due=with_due),
        labels=selection.labels,
    )
    return selection.query(
        node, "origin", *BOUNDS, "heard", "attempt", "asked", "of", "due", order=(*REPLICA_ORIGIN_KEY, "cn_min")
    )


@rule("timed_gaps")
def _with_due_time(
    backfill_array: DataFrame, *, applied: DataFrame, reported_ranges: DataFrame, replicas: DataFrame, clock: DataFrame
) -> DataFrame:
    """Return the gaps that a peer offers, with the time of their next request, which is null during a suspension."""
    from pfspark.replication.phases.gap_detection import detect_gaps  # imports most rules, which other queries do not need

    held, offered = in_folders(applied, backfill_array), state.report_layer(in_folders(reported_ranges, backfill_array))
    coverage = backfill.coverage(held, held.where("false"), offered, backfill_array)
    _, timed_gaps = detect_gaps(coverage, replicas=replicas, clock=clock)
    return timed_gaps.withColumn("due", F.when(~backfill.is_suspended(), F.col("due")))


def requests_with_source(backfill_events: DataFrame) -> DataFrame:
    """Return the `backfill` rows that record a request to a source."""
    return backfill_events.where((F.col("step") == BackfillStep.ASKED) & F.col("of").isNotNull())


@rule("backfill_array", adds="of string, due timestamp")
def gaps(backfill_array: DataFrame, *, backfill_events: DataFrame, with_due: DataFrame) -> DataFrame:
    """Return each gap in `backfill_array`, with the source of its last request (`of`, or null) and `due`.

    `heard` is when the gap was detected, and `asked` is when it was last requested. `due` is the time of the next request, from
    `with_due`. It is null if no peer offers the range, and during a suspension. A range that was split between two sources has a
    row for each part.
    """
    key = [*REPLICA_ORIGIN_KEY, "asked"]
    requests = requests_with_source(backfill_events).withColumn("asked", F.col("at"))
    # Number the sources so that `cnset.coverage` can carry them as a sum. Requests made at the same time never overlap.
    by_source = Window.partitionBy(*REPLICA_KEY).orderBy("of")
    peers = requests.select(*REPLICA_KEY, "of").distinct().withColumn("peer", F.row_number().over(by_source))
    segments = cnset.coverage(
        key,
        backfill_array.select(*key, *BOUNDS, F.lit(1).alias("is_gap"), F.unix_micros("heard").alias("heard"), "attempt"),
        requests.join(peers, [*REPLICA_KEY, "of"]).select(*key, *BOUNDS, "peer"),
        with_due.select(*key, *BOUNDS, F.unix_micros("due").alias("due")),
    ).where("is_gap > 0")
    merged = cnset.join_up(segments, key, ["heard", "attempt", "peer", "due"])
    return merged.join(peers, [*REPLICA_KEY, "peer"], "left").select(
        *REPLICA_RANGE_KEY,
        F.timestamp_micros("heard").alias("heard"),
        F.col("attempt").cast("bigint").alias("attempt"),
        "asked",
        "of",
        F.when(F.col("due") != 0, F.timestamp_micros("due")).alias("due"),
    )
