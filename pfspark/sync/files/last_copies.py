"""Keep one copy of a file if users at two sites each delete the one that the other has chosen.

*Copies* are the files of a directory whose names differ only by the suffixes of conflicts and equal names. Deleting one while
another stays is a *choice*, and the edit's ID names the copy that it keeps. If two choices cross, one of the two sites forgets
the record of its copy. It then posts that file as a new one instead of removing it.

A kept copy is written as a digit, which is 1 if the file has a suffix, followed by its source. The least one is preferred.
"""

from __future__ import annotations

from pyspark.sql import Column, DataFrame, Window
from pyspark.sql import functions as F

from pfspark.documents.names import WHOLE_SUFFIX_PATTERN
from pfspark.query.syncs.imap_mapping import Recorded
from pfspark.spark.graph.dag import rule
from pfspark.sync.tree import sources

_FILE = ["pair", "identity"]


def kept_by(edit_id: Column) -> Column:
    """Return the copy that a choice keeps, or null for any other edit."""
    return F.nullif(F.regexp_extract(edit_id, f"^sync-.*{sources.KEEPS}([0-9a-f]+){sources.REPLACES}", 1), F.lit(""))


@rule("pair string, source string, kept string")
def kept_copies(named: DataFrame, *, records: DataFrame, listing: DataFrame) -> DataFrame:
    """Return, for each source, the copy that the directory still has, if that has another content."""
    present = records.where(F.col("recorded") != Recorded.INTENDED).join(listing, _FILE, "left_semi")
    has_suffix = F.col("identity").rlike(WHOLE_SUFFIX_PATTERN).cast("int").cast("string").alias("has_suffix")
    versions = named.select("pair", "hash", "source", F.regexp_replace("name", WHOLE_SUFFIX_PATTERN, "").alias("plain_name"))
    kept = (
        versions.join(present.select("pair", F.col("content").alias("hash"), has_suffix), ["pair", "hash"])
        .groupBy("pair", "plain_name")
        .agg(F.min(F.struct(F.concat("has_suffix", "source").alias("kept"), "hash")).alias("first"))
    )
    return versions.join(kept, ["pair", "plain_name"]).where("first.hash != hash").select("pair", "source", "first.kept")


@rule(like="replacements")
def choices(replacements: DataFrame) -> DataFrame:
    """Return the replacements of the sources that only choices have replaced. Any other edit is final."""
    is_choice = F.bool_and(F.col("kept").isNotNull()).over(Window.partitionBy("pair", "source"))
    return replacements.withColumn("is_choice", is_choice).where("is_choice")


@rule(like="records", needs=("records", "choices"))
def to_post_again(
    records: DataFrame, *, choices: DataFrame, versions: DataFrame, deleted: DataFrame, hashes: DataFrame, listing: DataFrame
) -> DataFrame:
    """Return the records of the files that another site has deleted in favor of a copy that is deleted here.

    If this site has submitted its deletion as a choice, the other site sees the same two, and only the preferred copy stays. One
    that is only just among the `deleted` files will be no choice, because the store no longer shows another copy.
    """
    by_edit = versions.select("pair", "edit_id", "source")
    kept_source = F.substring("kept", 2, F.length("kept"))
    theirs = choices.where("not is_own").select("pair", "source", kept_source.alias("deleted_here"), "kept")
    own = choices.where("is_own").select(
        "pair", kept_source.alias("source"), F.col("source").alias("deleted_here"), F.col("kept").alias("kept_here")
    )
    crossed = theirs.join(own, ["pair", "source", "deleted_here"]).where("kept_here < kept")
    unmoved = deleted.join(hashes.select(F.col("hash").alias("content")), "content", "left_anti")
    unsubmitted = unmoved.join(by_edit, ["pair", "edit_id"]).select("pair", F.col("source").alias("deleted_here"))
    last = crossed.select("pair", "source").union(theirs.join(unsubmitted, ["pair", "deleted_here"]).select("pair", "source"))
    edits = by_edit.join(last, ["pair", "source"], "left_semi")
    return records.join(listing, _FILE, "left_semi").join(edits, ["pair", "edit_id"], "left_semi")


@rule(amends="hashes", needs=("records",))
def with_recorded_hashes(hashes: DataFrame, *, records: DataFrame) -> DataFrame:
    """Add the hashes of the files that were not read because of these records, which are forgotten."""
    recorded = records.groupBy(*_FILE).agg(F.max_by("hash", "at").alias("hash"))
    return hashes.unionByName(recorded.join(hashes, _FILE, "left_anti"))
