"""The rules that list the deletions of a table for `sync.holds`, and that carry out a rejection."""

from __future__ import annotations

from collections.abc import Iterable

from pyspark.sql import DataFrame
from pyspark.sql import functions as F

from pfspark.rules.row_decisions import COUNTS, Wait
from pfspark.spark.data.relation import Relation
from pfspark.spark.graph.dag import rule
from pfspark.storage.delta.quoting import literal
from pfspark.sync.holds import HELD
from pfspark.sync.requests import Command
from pfspark.sync.table.manifests import Manifest
from pfspark.sync.table.row_identity import RowIdentity

COUNTED_AS = {Wait.PULL: "deleted_rows", Wait.PUSH: "removed"}


def approvals(manifests: Iterable[Manifest]) -> Relation:
    """Return the ranges of numbers whose deletions were approved at their site."""
    rows = ({"writer": each.writer, "above": above, "last": last} for each in manifests for above, last in each.approved)
    return Relation.of(rows, "writer string, above bigint, last bigint")


def row_name(identity: RowIdentity) -> str:
    """Return SQL for the key of a row as text, such as `region=EU, id=7`."""
    named = zip(identity.key_fields.values(), identity.decoded_key().values(), strict=True)
    parts = (f"concat({literal(each.name + '=')}, make_valid_utf8(CAST({value} AS STRING)))" for each, value in named)
    return f"concat_ws(', ', {', '.join(parts)})"


@rule(f"key string, {HELD}, is_exempt boolean")
def deletions(decisions: DataFrame, *, approvals: DataFrame, direction: Wait, path: str, name: str) -> DataFrame:
    """Return the deletions of one direction. One `is_exempt` from the limit if another site has approved it."""
    is_push = F.lit(direction is Wait.PUSH)
    covers = is_push & F.expr("winner.origin = writer and winner.cn > above and winner.cn <= last")
    rows = decisions.where(COUNTS[COUNTED_AS[direction]]).join(F.broadcast(approvals.distinct()), covers, "left")
    version = F.when(is_push, F.concat_ws(":", "winner.origin", "winner.cn"))
    return rows.select(
        "key", F.concat_ws(" ", F.lit(str(direction)), "key", version).alias("deletion"),
        F.lit(str(direction)).alias("direction"), F.lit(path).alias("path"), F.expr(name).alias("name"),
        F.col("writer").isNotNull().alias("is_exempt"),
    )  # fmt: skip


@rule("limited bigint, were_held bigint")
def totals(reviewed: DataFrame) -> DataFrame:
    """Count the deletions to which the limit applies."""
    return reviewed.where("not is_exempt").agg(F.count("*").alias("limited"), F.count_if("was_held").alias("were_held"))


@rule(like="reviewed")
def with_verdict(reviewed: DataFrame, *, verdict: Command | None) -> DataFrame:
    """Return the deletions that have a verdict, or none."""
    return reviewed.where(F.when(F.col("is_exempt"), Command.APPROVE).otherwise(F.col("verdict")).eqNullSafe(F.lit(verdict)))


@rule(amends="records", needs=("records", "rejected"))
def without_rejected(records: DataFrame, *, rejected: DataFrame) -> DataFrame:
    """Forget that the table has had these rows.

    An absent row is then written again. A present one is an insertion, which supersedes the deletion that was to remove it.
    """
    rows = records.join(rejected.select("key", "direction"), "key", "left")
    kept = {
        "hash": F.when(F.col("direction").isNull(), F.col("hash")),
        "seen": F.when(~F.col("direction").eqNullSafe(Wait.PUSH), F.col("seen")),
    }
    return rows.withColumns(kept).select(*records.columns)
