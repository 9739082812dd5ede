"""Stream item versions with their bodies to the driver, in order and with bounded memory.

`body_join.with_bodies` sorts all bodies, and its partitions have no size limit. Here the order is decided without them, each body
is shuffled straight to its page, and only one page at a time is sorted and fetched.
"""

from __future__ import annotations

import hashlib
from collections.abc import Generator, Sequence
from itertools import groupby
from operator import itemgetter

from pyspark.sql import Column, DataFrame, Row, SparkSession, Window
from pyspark.sql import functions as F

from pfspark.spark.data import limits
from pfspark.spark.execution.evaluator import PAGE_ROWS
from pfspark.spark.runtime.tuning import local_iterator, persisted

PAGE_BYTES = limits.MAX_BYTES
BROADCAST_ROWS = limits.MAX_ROWS


def stream_bodies(versions: DataFrame, content: DataFrame, order: Sequence[Column]) -> Generator[tuple[Row, bytes | None, bool]]:
    """Yield each version, its body, and whether that matches the hash. Close the generator if it is not exhausted.

    The body is None if the version has no hash or `content` lacks it. It is damaged only if every stored copy is.

    Args:
        versions: Rows of one organization with at least `org`, `hash` and `size`.
        content: The `content` table.
        order: A total order of the versions.
    """
    ordered = Window.partitionBy("org").orderBy(*order)
    weight = F.when(F.col("hash").isNotNull(), F.coalesce("size", F.lit(0))).otherwise(0)
    weight = F.least(weight + PAGE_BYTES // PAGE_ROWS, F.lit(PAGE_BYTES))
    before = F.sum(weight).over(ordered.rowsBetween(Window.unboundedPreceding, Window.currentRow)) - weight
    numbering = {"position": F.row_number().over(ordered), "page": F.floor(before / PAGE_BYTES).cast("int")}
    with persisted(versions.withColumns(numbering)) as numbered:
        [(count, last_page)] = numbered.agg(F.count("position"), F.max("page")).collect()
        if not count:
            return
        pages = last_page + 1
        keyed = numbered.join(F.broadcast(_partition_keys(versions.sparkSession, pages)), "page")
        rows = keyed.unionByName(_bodies(keyed, content, count), allowMissingColumns=True)
        paged = rows.repartition(pages, "partition_key").sortWithinPartitions("position", F.col("org").isNull())
        for expected, (position, group) in enumerate(groupby(local_iterator(paged), itemgetter("position")), 1):
            assert position == expected, "the pages arrive in order"
            version, copy = next(group), next(group, None)
            if copy is None or copy["body"] is None:
                yield version, None, False
            elif hashlib.sha256(copy["body"]).hexdigest() == version["hash"]:
                yield version, bytes(copy["body"]), True
            else:
                intact = _intact_copy(content, version["hash"])
                yield version, bytes(copy["body"]) if intact is None else intact, intact is not None


def _bodies(versions: DataFrame, content: DataFrame, count: int) -> DataFrame:
    """Return the `position`, `partition_key` and most recently stored `body` of each version."""
    stored_at = F.coalesce(F.unix_micros("at"), F.lit(0)).alias("stored_at")
    copies = content.select("hash", stored_at, "body")
    needed = versions.select("hash", "position", "partition_key").join(copies.drop("body"), "hash")
    latest = needed.groupBy("hash", "position", "partition_key").agg(F.max("stored_at").alias("stored_at"))
    key = ["hash", "stored_at"]
    if count <= BROADCAST_ROWS:
        latest = F.broadcast(latest)
    else:
        latest = latest.repartition(count // BROADCAST_ROWS + 1, *key).hint("shuffle_hash")
    return copies.join(latest, key).select("position", "partition_key", "body")


def _partition_keys(spark: SparkSession, pages: int) -> DataFrame:
    """Return for each page a `partition_key` that hash partitioning sends to the partition with the page's number.

    Range partitioning balances rows instead of bytes, and `repartitionById` needs Spark 4.1.
    """
    candidates = spark.range(64 * pages, numPartitions=1)
    return candidates.groupBy(F.pmod(F.hash("id"), F.lit(pages)).alias("page")).agg(F.min("id").alias("partition_key"))


def _intact_copy(content: DataFrame, digest: str) -> bytes | None:
    intact = content.where((F.col("hash") == digest) & (F.sha2("body", 256) == digest)).select("body")
    return next((bytes(row["body"]) for row in intact.limit(1).collect()), None)
