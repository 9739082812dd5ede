"""Aggregates that compare the variants of a what-if analysis. Each variant is simulated as a separate organization."""

from __future__ import annotations

from pyspark.sql import Column, DataFrame, Window
from pyspark.sql import functions as F

from pfspark import cnset
from pfspark.model.constants import Entry, Flag, Outcome, ReplicaStatus
from pfspark.model.keys import REPLICA_KEY, REPLICA_ORIGIN_KEY, STORE_KEY
from pfspark.rules.dataframe_ops import union_all
from pfspark.spark.graph.dag import rule


@rule("org string, size bigint")
def backlog(backfill_array: DataFrame) -> DataFrame:
    """Count the change numbers in the backfill arrays."""
    return cnset.size(backfill_array, ["org"])


@rule("org string, measure string, key string, count bigint, total bigint")
def totals(messages: DataFrame, receipts: DataFrame, gaps: DataFrame, *, stores: DataFrame) -> DataFrame:
    """Return a row count and a total for each measure and key.

    The measures are messages by `type`, deliveries by `link`, `sent` and `received` deliveries by store (all in bytes), `refused`
    edits by reason, and `missing` changes by store. Duplicates created by the transport are excluded.
    """
    sent = messages.where(~F.array_contains("flags", Flag.COPY))
    deliveries = (
        sent.select(*STORE_KEY, "bytes", F.explode("recipients.store").alias("peer"))
        .join(stores.select(*STORE_KEY, "site"), list(STORE_KEY), "left")
        .join(stores.selectExpr("org", "store as peer", "site as peer_site"), ["org", "peer"], "left")
    )
    measures = {
        "type": (sent, "type", "bytes"),
        "link": (deliveries, "concat(site, ' > ', coalesce(peer_site, peer))", "bytes"),
        "sent": (deliveries, "store", "bytes"),
        "received": (deliveries, "peer", "bytes"),
        "refused": (receipts.where(F.col("edit_id").isNotNull() & (F.col("outcome") == Outcome.REFUSED)), "reason", "1"),
        "missing": (gaps.where("not lost"), "store", "cn_max - cn_min + 1"),
    }
    amounts = (
        rows.selectExpr("org", f"'{measure}' as measure", f"{key} as key", f"{amount} as amount")
        for measure, (rows, key, amount) in measures.items()
    )
    return union_all(*amounts).groupBy("org", "measure", "key").agg(F.count("*").alias("count"), F.sum("amount").alias("total"))


@rule("org string, at timestamp")
def last_change(state: DataFrame, replicas: DataFrame) -> DataFrame:
    """Return when a replica last applied a change or changed its status."""
    applied = state.where((cnset.store_of("about") == F.col("store")) & (F.col("entry") == Entry.APPLIED))
    return applied.select("org", "at").unionByName(replicas.select("org", "at")).groupBy("org").agg(F.max("at").alias("at"))


@rule("keys", adds="numbers string")
def lost(gaps: DataFrame) -> DataFrame:
    """Return each replica's gaps that no peer offers, as text."""
    return cnset.to_text(cnset.canonical(gaps.where("lost"), REPLICA_ORIGIN_KEY), REPLICA_KEY, "numbers")


@rule("keys", adds="at timestamp")
def erased(replicas: DataFrame) -> DataFrame:
    """Return the replicas that were erased, and when."""
    return replicas.where(F.col("standing") == ReplicaStatus.ERASED).select(*REPLICA_KEY, "at")


@rule(like="rows", adds="in_baseline boolean", needs=("rows", "variants"))
def first_difference(rows: DataFrame, *, variants: DataFrame, baseline: str) -> DataFrame:
    """Return, for each variant, the earliest row that is in either the variant or the baseline but not both.

    `due` is ignored, so a different schedule is a difference only once it takes effect.
    """
    compared = sorted((name, dtype) for name, dtype in rows.dtypes if name not in ("org", "due"))
    ignored = [F.min("due").alias("due")] if "due" in rows.columns else []
    distinct = rows.groupBy(*dict(compared)).agg(F.collect_set("org").alias("found_in"), *ignored)
    paired = distinct.withColumn("in_baseline", F.array_contains("found_in", baseline)).crossJoin(variants)
    different = paired.where(F.array_contains("found_in", F.col("org")) != F.col("in_baseline"))
    order = Window.partitionBy("org").orderBy("at", "in_baseline", *(_text_order(name, dtype) for name, dtype in compared))
    return different.withColumn("rank", F.row_number().over(order)).where("rank = 1").select(*rows.columns, "in_baseline")


def _text_order(name: str, dtype: str) -> Column:
    """Break ties by a column's text. A missing struct sorts first, which puts the receipt of an edit before that of a message."""
    text = F.col(name).cast("string")
    return text.asc_nulls_last() if dtype in ("string", "bigint") else text.asc_nulls_first()
