"""Edits that name the versions that their author saw (`base`), and undeletions. `edit_order` decides about them."""

from __future__ import annotations

from pyspark.sql import Column, DataFrame
from pyspark.sql import functions as F

from pfspark import cnset
from pfspark.model.constants import Action
from pfspark.model.edit_ids import REINGESTED_PATTERN
from pfspark.model.keys import CHANGE_KEY, EDIT_KEY, FOLDER_KEY, REPLICA_KEY
from pfspark.rules import edit_refs, predecessors, undeletions
from pfspark.spark.graph.dag import rule

_ITEM = (*REPLICA_KEY, "item")


@rule(like="edits", probed=True)
def conditional(edits: DataFrame) -> DataFrame:
    """Return the edits that have a base or undelete an item."""
    return edits.where(F.col("base").isNotNull() | (F.col("action") == Action.UNDELETE))


@rule(
    f"org string, edit_id string, seen {predecessors.TYPE}, unknown_bases array<string>, "
    f"live_bases {predecessors.TYPE}, missed_own boolean",
    needs=("edits", "versions"),
)
def compare_with_base(edits: DataFrame, *, history: DataFrame, versions: DataFrame, replicas: DataFrame) -> DataFrame:
    """Compare the bases of each edit with the `versions` that its store holds before the round's edits.

    A base can be any version in the item's `history`. The store need not hold it: a restore may have removed it, or the author
    may have read it at another store.

    Returns:
        One row for each edit that has a base and whose item has a history:

        - `seen` is the predecessor list of a change that derives only from the bases.
        - `unknown_bases` are those that the history lacks. They may be edits of this round.
        - `live_bases` are the numbers of the others, except deletions and those that another base derives from.
        - `missed_own` is whether the store holds a version of the edit's own origin that `seen` does not include.
    """
    based = edits.where("base is not null").withColumn("bases", edit_refs.bases_of(F.col("base")))
    version = F.struct("at", "origin", "cn", "action", "hash", "edit_id", "predecessors", "is_held")
    by_item = (
        based.select(*_ITEM)
        .distinct()
        .join(history.withColumnRenamed("object", "item"), [*FOLDER_KEY, "item"])
        .join(versions.select(*CHANGE_KEY, "store", "dominated"), [*CHANGE_KEY, "store"], "left")
        .withColumn("is_held", F.col("dominated").isNotNull())
        .groupBy(*_ITEM)
        .agg(F.collect_list(version).alias("versions"))
    )
    labels = replicas.select(*REPLICA_KEY, cnset.label_of("store", "life").alias("label"))

    def named_by(base: Column) -> Column:
        return F.array_max(F.filter("versions", lambda each: F.array_contains(_names(each), base)))

    def is_seen(each: Column) -> Column:
        return F.exists("found", lambda base: (each == base) | _repeats(each, base))

    def is_live(base: Column) -> Column:
        return (base["action"] != Action.DELETE) & ~predecessors.covers(F.flatten("found.predecessors"), base)

    def is_missed_own(each: Column) -> Column:
        return each["is_held"] & (each["origin"] == F.col("label")) & ~predecessors.covers(F.col("seen"), each)

    compared = (
        based.join(by_item, list(_ITEM))
        .join(labels, list(REPLICA_KEY), "left")
        .withColumn("found", F.array_compact(F.transform("bases", named_by)))
        .withColumn("numbers", F.flatten(F.transform(F.filter("versions", is_seen), _with_own_number)))
        .withColumn("seen", predecessors.merged(F.col("numbers")))
    )
    return compared.select(
        *EDIT_KEY,
        "seen",
        F.filter("bases", lambda base: named_by(base).isNull()).alias("unknown_bases"),
        F.transform(F.filter("found", is_live), _number).alias("live_bases"),
        F.exists("versions", is_missed_own).alias("missed_own"),
    )


def _names(version: Column) -> Column:
    """Return the texts by which a base can name a version."""
    edit_ids = version["edit_id"], F.regexp_replace(version["edit_id"], REINGESTED_PATTERN, "")
    return F.array(cnset.number_of(version["origin"], version["cn"]), *(F.concat(F.lit("@"), each) for each in edit_ids))


def _repeats(version: Column, base: Column) -> Column:
    """Return whether a version is a concurrent undeletion that equals the base. Readers see the two as one."""
    return version["is_held"] & undeletions.are_equal(version, base) & ~predecessors.covers(version["predecessors"], base)


def _with_own_number(version: Column) -> Column:
    return F.concat(version["predecessors"], F.array(_number(version)))


def _number(version: Column) -> Column:
    return F.struct(version["origin"].alias("origin"), version["cn"].alias("cn"))
