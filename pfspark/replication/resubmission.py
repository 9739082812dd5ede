"""Edit resubmission: find out whether an edit has taken effect, and count its attempts.

An `edit_id` makes an edit idempotent: it is ingested once. An edit that was rejected, or whose change was lost in a restore, has
no effect. It is resubmitted under a new ID, `<id>~<attempt>`, so that the outcome of the first attempt stays on record.
"""

from __future__ import annotations

from pyspark.sql import Column, DataFrame
from pyspark.sql import functions as F

from pfspark import cnset
from pfspark.model.constants import Outcome, Reason
from pfspark.model.edit_ids import REINGESTED_PATTERN, RETRY_PATTERN
from pfspark.model.keys import CHANGE_KEY, EDIT_KEY, ORIGIN_KEY
from pfspark.replication import losses
from pfspark.rules.dataframe_ops import in_ranges, union_all
from pfspark.spark.graph.dag import rule


def original_id(edit_id: str | Column) -> Column:
    """Return the original edit ID, without the resubmission suffix or the `again:` prefixes that a restore adds."""
    return F.regexp_replace(F.regexp_replace(edit_id, REINGESTED_PATTERN, ""), RETRY_PATTERN, "")


@rule("org string, original_id string, attempts bigint, is_effective boolean")
def attempts(edits: DataFrame, *, receipts: DataFrame, lost: DataFrame) -> DataFrame:
    """Return each `original_id` with its number of `attempts`, and whether one of them `is_effective`.

    An attempt is effective if it is pending, or was ingested and is not in `lost` (org, edit_id). A rejected one is not.
    """
    failed = (
        refused(receipts)
        .select("org", "edit_id")
        .unionByName(lost.select("org", "edit_id"))
        .distinct()
        .withColumn("has_failed", F.lit(True))
    )
    return (
        edits.select("org", "edit_id")
        .distinct()
        .join(failed, ["org", "edit_id"], "left")
        .groupBy("org", original_id("edit_id").alias("original_id"))
        .agg(F.count(F.lit(1)).alias("attempts"), F.max(F.col("has_failed").isNull()).alias("is_effective"))
    )


def lost(changes: DataFrame, *, state_table: DataFrame, replicas: DataFrame, in_flight: DataFrame) -> DataFrame:
    """Return the changes of which no copy remains (`losses.copies`). `state_table` is the replication state table."""
    return cnset.without(changes, losses.copies(state_table, in_flight, replicas=replicas), ORIGIN_KEY)


@rule("edit_ids")
def without_copy(ids: DataFrame, *, changes: tuple[DataFrame, ...], copies: tuple[DataFrame, ...]) -> DataFrame:
    """Return the edit `ids` for which none of the `changes` is in any of the `copies`. Each tuple has one entry per lake.

    Unlike in a single lake, an ID can have no change, after a withdrawal, or several, if two hosts ingested it.
    """
    remaining = ids.select(*EDIT_KEY).distinct()
    matching_changes = union_all(*(each.select(*CHANGE_KEY, "edit_id") for each in changes)).join(
        remaining, list(EDIT_KEY), "left_semi"
    )
    for ranges in copies:
        remaining = remaining.join(in_ranges(matching_changes, ranges), list(EDIT_KEY), "left_anti")
    return remaining


@rule(like="receipts")
def refused(receipts: DataFrame) -> DataFrame:
    """Return the receipts of rejected edits, excluding duplicates of edits that were already ingested."""
    rejected = receipts.where(F.col("edit_id").isNotNull() & (F.col("outcome") == Outcome.REFUSED))
    return rejected.where(F.coalesce(F.col("reason") != Reason.ALREADY_TAKEN_IN, F.lit(True)))
