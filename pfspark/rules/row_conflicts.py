"""Choose among the undominated versions of a row, and derive the version that settles its conflict.

Such a version supersedes all of them. If it keeps the winner, it is no edit, so it has `SETTLING_RANK`, and loses to any edit
that another site has made meanwhile. `row_versions` describes the columns.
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
SETTLING = f"key string, {row_versions.declared(' ', without=['hash'])}"


class Side(StrEnum):
    """The version of a row that a settlement keeps."""

    WINNER = "winner"
    LOSER = "loser"


@rule("key string")
def with_several_losers(selected: DataFrame) -> DataFrame:
    """Return the keys whose `SELECTED` versions differ from each other. A deletion has a null hash, which counts too."""
    return selected.groupBy("key").agg(F.count_distinct(F.struct("hash")).alias("losers")).where("losers > 1").select("key")


@rule(CONTESTED)
def chosen_versions(contested: DataFrame, *, selected: DataFrame, keep: Side) -> DataFrame:
    """Return the `CONTESTED` keys that have a `SELECTED` loser, with the version to keep as their `winner`."""
    keys = contested.join(selected.groupBy("key").agg(F.max(F.struct("origin", "cn")).alias("loser")), "key")
    if keep is Side.WINNER:
        return keys.drop("loser")
    kept = F.filter("losers", lambda each: row_versions.number_of(each) == F.col("loser"))
    others = F.filter(row_versions.heads(), lambda each: row_versions.number_of(each) != F.col("loser"))
    return keys.select("key", F.get(kept, 0).cast(ROW_VERSION).alias("winner"), others.alias("losers"), "known")


def settling_versions(chosen: DataFrame, *, writer: str, number: int, micros: int, keep: Side) -> DataFrame:
    """Return the `SETTLING` version of each of the `chosen_versions`. Keeping a loser is an edit, made at the time `micros`."""
    others = row_versions.or_null(F.filter("known", lambda each: each["origin"] != writer))
    fields = {
        "origin": F.lit(writer),
        "cn": F.lit(number).cast("bigint"),
        "made_at": F.col("winner.made_at") if keep is Side.WINNER else F.timestamp_micros(F.lit(micros)),
        "rank": F.lit(SETTLING_RANK if keep is Side.WINNER else 0),
        "predecessors": others.cast(predecessors.TYPE),
    }
    return chosen.select("key", *(value.alias(name) for name, value in fields.items()))
