"""Rules over the table `imap_mapping`, to which `pfspark sync` only appends."""

from __future__ import annotations

from enum import StrEnum

from pyspark.sql import Column, DataFrame, Window
from pyspark.sql import functions as F

from pfspark.model.constants import MappingKind
from pfspark.model.schemas import IMAP_MAPPING, OPTIONAL_TABLES
from pfspark.spark.graph.dag import rule

KEY = OPTIONAL_TABLES[IMAP_MAPPING].key
DIRECTORY_ENDPOINT = "directory"


class Recorded(StrEnum):
    """What an earlier pass recorded about an entry."""

    NOTHING = "nothing"
    SYNCHRONIZED = "synchronized"
    """Both sides had it."""
    INTENDED = "intended"
    """The pass was about to write or remove it at the target, and may or may not have."""
    KEPT = "kept"
    """The target had it when it was paired, although its item was deleted."""


def recorded_state() -> Column:
    """Return the `Recorded` value for the row of a message or a file."""
    is_intention = F.col("kind") == MappingKind.INTENTION
    return F.when(is_intention, Recorded.INTENDED).when(F.col("is_held"), Recorded.KEPT).otherwise(Recorded.SYNCHRONIZED)


@rule(like="rows")
def current_rows(rows: DataFrame) -> DataFrame:
    """Return the latest row of each key, unless it is a tombstone. Of rows with the same time, a tombstone takes precedence."""
    order = [F.col(name).desc() for name in dict.fromkeys(("at", "deleted", *rows.columns)) if name not in KEY]
    ranked = rows.withColumn("_rank", F.row_number().over(Window.partitionBy(*KEY).orderBy(*order)))
    return ranked.where("_rank = 1 AND deleted IS NOT TRUE").drop("_rank")


_SCOPE = ("org", "store", "endpoint")


def pairs(rows: DataFrame) -> DataFrame:
    """Return each synchronized mailbox or directory, with the path of its folder below the root of the sync."""
    current = current_rows(rows.where(F.col("kind") == MappingKind.MAILBOX))
    return current.select(
        *_SCOPE, F.col("id").alias("pair"), F.get_json_object("root", "$[1]").alias("root"), F.col("mailbox").alias("container"),
        F.array_join("path", "/").alias("relative_path"), F.col("at").alias("recorded_at"),
    )  # fmt: skip


def entries(rows: DataFrame) -> DataFrame:
    """Return each recorded message, which has a `uid`, and each recorded file, which has a `name`."""
    current = current_rows(rows.where(F.col("kind").isin(MappingKind.MESSAGE, MappingKind.INTENTION)))
    is_file = F.col("endpoint") == DIRECTORY_ENDPOINT
    described = current.select(
        *_SCOPE, F.col("id").alias("pair"), F.when(is_file, F.col("identity")).alias("name"),
        F.when(~is_file & (F.col("uid") > 0), F.col("uid")).alias("uid"), recorded_state().alias("state"), "hash", "edit_id",
        F.col("at").alias("recorded_at"),
    )  # fmt: skip
    return pairs(rows).drop("recorded_at").join(described, [*_SCOPE, "pair"])


def trees(rows: DataFrame) -> DataFrame:
    """Return each synchronized directory tree, with the ID that its pairs have as their `root`, and its mount points."""
    current = current_rows(rows.where(F.col("kind").isin(MappingKind.MARKER, MappingKind.MOUNT)))
    mounts = (
        current.where(F.col("kind") == MappingKind.MOUNT)
        .groupBy("org", "store", F.get_json_object("root", "$[1]").alias("root"))
        .agg(F.sort_array(F.collect_set("mailbox")).alias("mount_points"))
    )
    markers = current.where(F.col("kind") == MappingKind.MARKER).select(
        "org", "store", F.col("identity").alias("root"), F.col("mailbox").alias("directory"), F.col("at").alias("changed_at")
    )
    return markers.join(mounts, ["org", "store", "root"], "left")


VIEWS = {"sync_pairs": pairs, "sync_entries": entries, "sync_trees": trees}
"""The readable views of the table, for SQL."""
