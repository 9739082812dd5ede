"""The blocks that a large body needs. See `model.blocks` for how they are stored."""

from __future__ import annotations

from pyspark.sql import DataFrame
from pyspark.sql import functions as F

from pfspark.model.blocks import CHECKSUM, INTACT_LIST
from pfspark.model.constants import Action
from pfspark.model.schemas import TABLES
from pfspark.model.table import BLOCK_LIST
from pfspark.spark.graph.dag import rule

LISTS = f"hash string, size bigint, at timestamp, blocks {BLOCK_LIST}"
"""The columns of `content` that the rules here read. None of them reads a body."""
BLOCKS = "whole string, position int, hash string"
"""A block of the body with the hash `whole`. Positions start at 0."""
NEW_LISTS = "hash string, size bigint, hashes array<string>, at timestamp"


@rule(BLOCKS, needs=("hashes", "content"))
def blocks_of(hashes: DataFrame, *, content: DataFrame) -> DataFrame:
    """Expand body hashes to the blocks that they need. A body that is one row needs none.

    Pulls, reads, retention, audits, repairs and backups all use this rule.
    """
    wanted = lists(content).join(hashes.select("hash"), "hash", "left_semi")
    return wanted.select(F.col("hash").alias("whole"), F.posexplode("blocks.hashes").alias("position", "hash")).distinct()


@rule("hash string", needs=("hashes", "content"))
def distinct_blocks(hashes: DataFrame, *, content: DataFrame) -> DataFrame:
    """Return the hash of each block of these bodies once."""
    return blocks_of(hashes, content=content).select("hash").distinct()


@rule(BLOCKS, needs=("hashes", "content"))
def absent_blocks(hashes: DataFrame, *, content: DataFrame) -> DataFrame:
    """Return the blocks of these bodies that `content` lacks."""
    return blocks_of(hashes, content=content).join(content.select("hash"), "hash", "left_anti")


@rule("hash string")
def complete_bodies(content: DataFrame) -> DataFrame:
    """Return the hashes in `content`, except those of the bodies that lack a block."""
    incomplete = absent_blocks(lists(content), content=content).select(F.col("whole").alias("hash"))
    return content.select("hash").join(incomplete, "hash", "left_anti")


@rule(LISTS, inline=True)
def lists(content: DataFrame) -> DataFrame:
    """Return the rows that are block lists."""
    return content.where("blocks is not null").select("hash", "size", "at", "blocks")


@rule(LISTS)
def intact_lists(content: DataFrame) -> DataFrame:
    """Return the block lists that match their checksum."""
    return lists(content).where(INTACT_LIST)


@rule(LISTS)
def damaged_lists(content: DataFrame) -> DataFrame:
    """Return the block lists that do not match their checksum."""
    return lists(content).where(f"NOT {INTACT_LIST}")


@rule(TABLES["content"].ddl)
def as_content(new: DataFrame) -> DataFrame:
    """Convert `NEW_LISTS` to rows of `content`."""
    no_bytes = F.lit(None).cast("binary")
    return new.withColumn("blocks", F.struct("hashes", "size")).select(
        "hash", no_bytes.alias("body"), no_bytes.alias("envelope"), F.lit(0).cast("bigint").alias("size"), "at",
        F.col("blocks").withField("checksum", F.expr(CHECKSUM)).alias("blocks"),
    )  # fmt: skip


@rule("hash string, size bigint")
def large_bodies(changes: DataFrame, *, threshold: int) -> DataFrame:
    """Return the bodies of these changes that may be stored in blocks."""
    is_large = F.col("hash").isNotNull() & (F.col("action") != Action.DELETE) & (F.col("size") > threshold)
    return changes.where(is_large).select("hash", "size").distinct()
