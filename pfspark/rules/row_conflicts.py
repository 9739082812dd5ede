"""Choose among the undominated versions of a row, and derive the version that settles its conflict.

Keeping a loser is an edit, which supersedes all of them. Keeping the winner is none: it repeats the winner's row in a version
that supersedes only the losers, and has `SETTLING_RANK`. The winner thus stays, or loses to the same edits as before.
`row_versions` describes the columns.
"""

from __future__ import annotations

from enum import StrEnum

from pyspark.sql import DataFrame
from pyspark.sql import functions as F

from pfspark.model.table import ROW_VERSION
from pfspark.rules import predecessors, row_versions
from pfspark.rules.row_versions import CONTESTED, SETTLING_RANK
from pfspark.spark.graph.dag import rule

SELECTED = "key string, origin string, cn bigint, hash bigint"
"""A losing version that a user has selected."""


class Side(StrEnum):
    """The version of a row that a settlement keeps."""

    WINNER = "winner"
    LOSER = "loser"


@rule("key string")
def with_several_losers(selected: DataFrame) -> DataFrame:
    """Return the keys whose `SELECTED` versions differ from each other. A deletion has a null hash, which counts too."""
    return selected.groupBy("key").agg(F.count_distinct(F.struct("hash")).alias("losers")).where("losers > 1").select("key")


@rule("key string")
def keys_of(selected: DataFrame, others: DataFrame) -> DataFrame:
    """Return the keys of two sets of `SELECTED` versions, each once."""
    return selected.select("key").union(others.select("key")).distinct()


@rule(CONTESTED)
def chosen_versions(contested: DataFrame, *, selected: DataFrame, keep: Side) -> DataFrame:
    """Return the `CONTESTED` keys that have a `SELECTED` loser, with the version to keep as their `winner`."""
    keys = contested.join(selected.groupBy("key").agg(F.max(F.struct("origin", "cn")).alias("loser")), "key")
    if keep is Side.WINNER:
        return keys.drop("loser")
    kept = F.filter("losers", lambda each: row_versions.number_of(each) == F.col("loser"))
    others = F.filter(row_versions.heads(), lambda each: row_versions.number_of(each) != F.col("loser"))
    return keys.select("key", F.get(kept, 0).cast(ROW_VERSION).alias("winner"), others.alias("losers"), "known")


def as_settling_versions(rows: DataFrame, *, writer: str, number: int, micros: int, keep: Side) -> DataFrame:
    """Add the fields of a version to the `chosen_versions`, which have the `hash` of the row to keep.

    That differs from the winner's if a loser supplies a column which the winner lacks. The winner is then superseded too.
    """
    stays = F.lit(keep is Side.WINNER) & F.expr("hash <=> winner.hash")
    others = row_versions.or_null(
        F.filter("known", lambda each: (each["origin"] != writer) & ~(stays & (each["origin"] == F.col("winner.origin"))))
    )
    fields = {
        "origin": F.lit(writer),
        "cn": F.lit(number).cast("bigint"),
        "made_at": F.col("winner.made_at") if keep is Side.WINNER else F.timestamp_micros(F.lit(micros)),
        "rank": F.lit(SETTLING_RANK if keep is Side.WINNER else 0),
        "predecessors": others.cast(predecessors.TYPE),
    }
    return rows.withColumns(fields).drop("winner", "losers", "known")
