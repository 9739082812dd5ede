"""Aggregates of a lake's history: traffic between stores, and missing changes over time."""

from __future__ import annotations

from pyspark.sql import DataFrame, Window
from pyspark.sql import functions as F

from pfspark import cnset, cntext
from pfspark.model.constants import VERIFICATION_FAILURES, BackfillStep, Entry, Flag, Outcome, ReplicaStatus
from pfspark.model.keys import REPLICA_KEY, REPLICA_ORIGIN_KEY, REPLICA_RANGE_KEY, STORE_KEY
from pfspark.query.explain.evidence import own_entries
from pfspark.spark.graph.dag import rule


@rule("org string, at timestamp, open bigint", needs=("backfill_events",))
def missing_over_time(backfill_events: DataFrame, state: DataFrame, replicas: DataFrame) -> DataFrame:
    """Return the number of detected but missing changes (`open`) of each organization, at each time when it changed.

    `backfill_events`, `state` and `replicas` are rows of the `backfill`, `state` and `replicas` tables. A gap opens when it is
    detected. It closes when the store applies the change (R88, R90) or its replica is deleted.
    """
    detected = cnset.canonical(
        backfill_events.where(F.col("step") == BackfillStep.HEARD).select(*REPLICA_RANGE_KEY, "at"), [*REPLICA_ORIGIN_KEY, "at"]
    )
    applied = own_entries(state).where(F.col("entry") == Entry.APPLIED).select(*REPLICA_RANGE_KEY, "at")
    deleted = replicas.where(F.col("standing").isin(ReplicaStatus.DELETE_NOW, ReplicaStatus.ERASED)).select(*REPLICA_KEY, "at")
    full_ranges = detected.select(*REPLICA_ORIGIN_KEY).distinct().selectExpr("*", "1L AS cn_min", f"{cntext.MAX_CN}L AS cn_max")
    closed_by_deletion = full_ranges.join(deleted, list(REPLICA_KEY)).select(*REPLICA_RANGE_KEY, "at")
    closing_events = (
        applied.unionByName(closed_by_deletion).unionByName(detected).withColumnRenamed("at", "closed_at")
    )  # detecting a range again closes the earlier gap and opens a new one
    closings = cnset.meet(detected, closing_events, REPLICA_ORIGIN_KEY).where("at < closed_at")
    key = [*REPLICA_ORIGIN_KEY, "at", "closed_at"]
    closing_times = closings.select(*key).distinct()
    closed_earlier = (
        closings.withColumnRenamed("closed_at", "earlier_closed_at")
        .join(closing_times, [*REPLICA_ORIGIN_KEY, "at"])
        .where("earlier_closed_at < closed_at")
    )
    first_closings = cnset.subtract(closings, closed_earlier.select(*key, "cn_min", "cn_max"), key)  # a gap closes only once
    size = F.col("cn_max") - F.col("cn_min") + 1
    opened = detected.select("org", "at", size.alias("delta"))
    closed = first_closings.select("org", F.col("closed_at").alias("at"), (-size).alias("delta"))
    changed = opened.unionByName(closed).groupBy("org", "at").agg(F.sum("delta").alias("delta")).where("delta != 0")
    running = Window.partitionBy("org").orderBy("at")
    return changed.select("org", "at", F.sum("delta").over(running).alias("open"))


@rule(like="points")
def downsampled(points: DataFrame, *, buckets: int) -> DataFrame:
    """Split the result of `missing_over_time` into consecutive buckets, and keep the highest and last point of each."""
    numbered = points.withColumn("bucket", F.ntile(buckets).over(Window.partitionBy("org").orderBy("at")))
    point = F.struct("at", "open")
    kept = F.array_distinct(F.array(F.max_by(point, F.struct("open", "at")), F.max(point)))
    return numbered.groupBy("org", "bucket").agg(kept.alias("kept")).select("org", F.inline("kept"))


@rule(
    "org string, message_id string, type string, store string, peer string, folder string, at timestamp, bytes bigint",
    inline=True,
)
def deliveries(messages: DataFrame) -> DataFrame:
    """Return one row per message and recipient. Duplicates that the transport created are ignored."""
    sent = messages.where(~F.array_contains("flags", Flag.COPY))
    to = sent.withColumn("to", F.explode("recipients")).withColumn("peer", F.col("to.store"))
    return to.select("org", "message_id", "type", "store", "peer", "folder", "at", "bytes")


@rule(like="sent")
def latest(sent: DataFrame, *, limit: int) -> DataFrame:
    """Return the most recent deliveries."""
    return sent.orderBy(F.desc("at"), "message_id", "peer").limit(limit)


@rule(like="sent", adds="lost string", needs=("sent",))
def with_losses(sent: DataFrame, receipts: DataFrame) -> DataFrame:
    """Add the reason why each delivery was lost, in transit or on arrival, as `lost`.

    A delivery from another host that failed verification counts as lost too.
    """
    lost = receipts.where((F.col("outcome") == Outcome.LOST) | F.col("reason").isin(*VERIFICATION_FAILURES))
    losses = lost.select("org", "message_id", F.col("store").alias("peer"), F.col("reason").alias("lost"))
    return sent.join(losses, ["org", "message_id", "peer"], "left")


@rule("org string, from_site string, to_site string, letters bigint, bytes bigint, cost bigint")
def by_link(sent: DataFrame, *, stores: DataFrame, links: DataFrame) -> DataFrame:
    """Return the number of deliveries (`letters`), their `bytes` and the link `cost` for each pair of sites with traffic.

    The cost is 0 within a site, and null if no link is known.
    """
    sites = stores.select(*STORE_KEY, "site")
    with_sender = sent.join(sites.withColumnRenamed("site", "from_site"), list(STORE_KEY))
    both = with_sender.join(sites.withColumnsRenamed({"store": "peer", "site": "to_site"}), ["org", "peer"])
    totals = both.groupBy("org", "from_site", "to_site").agg(F.count("*").alias("letters"), F.sum("bytes").alias("bytes"))
    costs = links.select("org", "from_site", "to_site", "cost")
    with_costs = totals.join(costs, ["org", "from_site", "to_site"], "left")
    return with_costs.withColumn("cost", F.when(F.col("from_site") == F.col("to_site"), 0).otherwise(F.col("cost")))
