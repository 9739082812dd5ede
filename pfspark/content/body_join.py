"""The join of items with their bodies, which Spark verifies against their hashes."""

from __future__ import annotations

import re
from dataclasses import replace

from pyspark.sql import Column, DataFrame
from pyspark.sql import functions as F

from pfspark.errors import LakeError
from pfspark.model.blocks import INTACT_LIST
from pfspark.spark.data import limits
from pfspark.storage.failures import error_text
from pfspark.storage.snapshot import Snapshot

MISSING = "The body of %s is missing from the `content` table. Run `pfspark audit` to check all bodies."
NOT_TRANSFERRED = " If this version was superseded at another host, its body was never transferred. Run `pfspark why`."
CORRUPT = "The body of %s does not match its hash. Run `pfspark audit --repair-plan`."

_LOCATION = "Cannot read %s at %s. "
_RAISED = re.compile(r"Cannot read .+ at .+?\. The body of \S+ (?:is missing|does not match) .+`(?: to check all bodies)?\.")


def with_bodies(
    items: DataFrame, snapshot: Snapshot, *, at_host: bool, hashes: DataFrame | None = None, unwanted: DataFrame | None = None
) -> DataFrame:
    """Add `body` and `blocks` to items. `blocks` has the hashes of the blocks of a large body, and is otherwise null.

    `body` is null only for such a body, for a deleted item and for one without a hash, such as those of a scenario.

    `content` may have several rows for a hash, and any intact one will do. If there is none, the action that reads `body` fails
    with an error that `as_body_error` recognizes. Rows with the same hash are adjacent, and filters on the columns of `items` are
    pushed below the join.

    Args:
        items: Rows with at least `store`, `path`, `item`, `hash` and `deleted`.
        snapshot: The round of the items. If it does not pin `content`, the present version is pinned.
        at_host: Whether the lake is a host, where a missing body has another possible cause.
        hashes: A `hash` column that includes those of the items. If it has few rows, it filters `content` during the scan, so
            that no other body is shuffled or verified. It is evaluated twice.
        unwanted: A `hash` column of bodies that no item has, small enough to broadcast. They are dropped during the scan too.
    """
    if "content" not in snapshot.user_table_versions:
        versions = {**snapshot.user_table_versions, "content": snapshot.tables.log.version("content")}
        snapshot = replace(snapshot, user_table_versions=versions)
    content = snapshot.relation("content", ["hash", "body", "size", "blocks"]).frame(snapshot.tables.spark)
    if hashes is not None and hashes.limit(limits.MAX_ROWS).count() < limits.MAX_ROWS:
        content = content.join(F.broadcast(hashes.select("hash")), "hash", "left_semi")
    if unwanted is not None:
        content = content.join(F.broadcast(unwanted), "hash", "left_anti")
    # Repartitioning first saves the sort of a partial aggregation, which would rarely find a duplicate.
    intact = F.first(F.when(F.sha2("body", 256) == F.col("hash"), F.col("body")), ignorenulls=True)
    listed = F.first(F.when(F.expr(INTACT_LIST), F.col("blocks.hashes")), ignorenulls=True)
    by_hash = content.repartition("hash").groupBy("hash")
    stored = by_hash.agg(intact.alias("body"), listed.alias("blocks")).withColumn("is_stored", F.lit(True))
    body = (
        F.when(F.col("deleted") | F.col("hash").isNull() | F.col("blocks").isNotNull(), F.lit(None).cast("binary"))
        .when(F.col("body").isNotNull(), F.col("body"))
        .when(F.col("is_stored"), _failure(CORRUPT))
        .otherwise(_failure(MISSING + (NOT_TRANSFERRED if at_host else "")))
    )
    # Without the hint, Spark would broadcast bodies through the driver if their compressed files are small.
    joined = items.join(stored.hint("merge"), "hash", "left")
    return joined.select(*items.columns, body.alias("body"), F.when(~F.col("deleted"), F.col("blocks")).alias("blocks"))


def _failure(message: str) -> Column:
    return F.raise_error(F.format_string(_LOCATION + message, "path", "store", "item"))


def as_body_error(error: BaseException) -> LakeError | None:
    """Convert the Spark error for a missing or corrupt body to a LakeError. Return None for any other error."""
    found = _RAISED.search(error_text(error))
    return LakeError(found[0]) if found else None
