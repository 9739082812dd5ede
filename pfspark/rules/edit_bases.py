"""Edits that name the version that their author saw (`base`), and undeletions.

Such an edit may be accepted although its item is deleted, and a deletion with a base may leave its item live. The verdict on each
edit of such an item therefore depends on those before it, and `revalidate` folds over them in order.
"""

from __future__ import annotations

from pyspark.sql import Column, DataFrame
from pyspark.sql import functions as F

from pfspark import cnset
from pfspark.model.constants import Action, Reason
from pfspark.model.edit_ids import REINGESTED_PATTERN
from pfspark.model.keys import CHANGE_KEY, EDIT_ORDER, FOLDER_KEY, REPLICA_KEY
from pfspark.model.table import PREDECESSOR
from pfspark.rules import undeletions
from pfspark.spark.dag import rule

_ITEM = (*REPLICA_KEY, "item")
_PREDECESSORS = f"array<{PREDECESSOR}>"
_VERDICTS = f"array<struct<edit_id:string,reason:string,predecessors:{_PREDECESSORS}>>"


@rule(like="edits", probed=True)
def conditional(edits: DataFrame) -> DataFrame:
    """Return the edits that have a base or undelete an item."""
    return edits.where(_is_conditional())


def _is_conditional() -> Column:
    return F.col("base").isNotNull() | (F.col("action") == Action.UNDELETE)


@rule(
    f"org string, store string, folder string, item string, edit_id string, was_deleted boolean, seen {_PREDECESSORS}, "
    "saw_deletion boolean, missed_own boolean, missed_live boolean",
    needs=("edits", "versions"),
)
def compare_with_base(edits: DataFrame, *, history: DataFrame, versions: DataFrame, replicas: DataFrame) -> DataFrame:
    """Compare the base of each conditional edit with the `versions` that its store holds before the round's edits.

    `seen` is the predecessor list of a change that derives only from the base, or null if the item's `history` has no such
    version. The store need not hold it: a restore may have removed it, or the author may have read it at another store. The
    author `missed_own` a version with the edit's own origin, or `missed_live` an undominated one that is no deletion.
    """
    of_edits = edits.where(_is_conditional())
    version = F.struct("at", "origin", "cn", "action", "hash", "edit_id", "predecessors", "dominated")
    by_item = (
        of_edits.select(*_ITEM)
        .distinct()
        .join(history.withColumnRenamed("object", "item"), [*FOLDER_KEY, "item"])
        .join(versions.select(*CHANGE_KEY, "store", "dominated"), [*CHANGE_KEY, "store"], "left")
        .groupBy(*_ITEM)
        .agg(F.collect_list(version).alias("versions"))
    )
    labels = replicas.select(*REPLICA_KEY, cnset.label_of("store", "life").alias("label"))

    def is_base(each: Column) -> Column:
        reference = F.concat(F.lit("@"), F.regexp_replace(each["edit_id"], REINGESTED_PATTERN, ""))
        names = F.array(cnset.number_of(each["origin"], each["cn"]), F.concat(F.lit("@"), each["edit_id"]), reference)
        return F.array_contains(names, F.col("base"))

    def is_seen(each: Column) -> Column:
        base = F.col("base_version")
        is_repeat = each["dominated"].isNotNull() & undeletions.are_equal(each, base)
        return (each == base) | (is_repeat & ~_covers(each["predecessors"], base))

    def with_own_number(each: Column) -> Column:
        return F.concat(each["predecessors"], F.array(F.struct(each["origin"].alias("origin"), each["cn"].alias("cn"))))

    def is_highest(number: Column) -> Column:
        return ~F.exists("numbers", lambda other: (other["origin"] == number["origin"]) & (other["cn"] > number["cn"]))

    def is_live(each: Column) -> Column:
        return each["dominated"].eqNullSafe(False) & (each["action"] != Action.DELETE)

    compared = (
        of_edits.join(by_item, list(_ITEM))
        .join(labels, list(REPLICA_KEY), "left")
        .withColumn("base_version", F.array_max(F.filter("versions", is_base)))
        .withColumn("numbers", F.flatten(F.transform(F.filter("versions", is_seen), with_own_number)))
        .withColumn("seen", F.array_sort(F.array_distinct(F.filter("numbers", is_highest))))
        .withColumn("missed", F.filter("versions", lambda each: each["dominated"].isNotNull() & ~_covers(F.col("seen"), each)))
    )
    return compared.select(
        *_ITEM,
        "edit_id",
        (~F.exists("versions", is_live)).alias("was_deleted"),
        F.when(F.col("base_version").isNotNull(), F.col("seen")).alias("seen"),
        (F.col("base_version.action") == Action.DELETE).alias("saw_deletion"),
        F.exists("missed", lambda each: each["origin"] == F.col("label")).alias("missed_own"),
        F.exists("missed", is_live).alias("missed_live"),
    )


def _covers(predecessors: Column, version: Column) -> Column:
    return F.exists(predecessors, lambda each: (each["origin"] == version["origin"]) & (each["cn"] >= version["cn"]))


@rule(amends="validated", needs=("edits",))
def revalidate(validated: DataFrame, *, edits: DataFrame, compared: DataFrame) -> DataFrame:
    """Replace the `reason` and `predecessors` of all revisions of the items that have conditional `edits`.

    An edit with a base derives only from that base, so it conflicts with any version that its author did not see. A predecessor
    list covers all lower numbers of an origin, and cannot leave out a version of the edit's own origin. The edit is then refused.
    An undeletion of a live item makes no change.
    """
    affected = validated.join(edits.select(*_ITEM), list(_ITEM), "left_semi").join(compared, [*_ITEM, "edit_id"], "left")
    edit = F.struct(
        *EDIT_ORDER, "action", "base", "predecessors", "seen", "saw_deletion", "missed_own", "missed_live",
        F.nullif("reason", F.lit(str(Reason.ITEM_DELETED))).alias("reason"),
    )  # fmt: skip
    queues = affected.groupBy(*_ITEM).agg(
        F.array_sort(F.collect_list(edit)).alias("queue"), F.coalesce(F.bool_or("was_deleted"), F.lit(False)).alias("was_deleted")
    )
    initial = _state(
        verdicts=F.array().cast(_VERDICTS),
        accepted=F.filter(F.array("item"), lambda item: item.startswith("@")),  # the post of a new item
        predecessors=F.lit(None).cast(_PREDECESSORS),
        ends_with_deletion=F.lit(False),
        has_other_live=F.lit(False),
        is_deleted=F.col("was_deleted"),
    )
    verdicts = queues.select(*_ITEM, F.inline(F.aggregate("queue", initial, _apply)["verdicts"]))
    marked = verdicts.select(*_ITEM, "edit_id", F.struct("reason", "predecessors").alias("verdict"))
    replaced = {
        name: F.when(F.col("verdict").isNull(), F.col(name)).otherwise(F.col("verdict")[name])
        for name in ("reason", "predecessors")
    }
    return validated.join(marked, [*_ITEM, "edit_id"], "left").withColumns(replaced).select(*validated.columns)


def _state(**fields: Column) -> Column:
    return F.struct(*(value.alias(name) for name, value in fields.items()))


def _apply(state: Column, edit: Column) -> Column:
    """Return the state of an item after one more edit. All accepted edits have one origin, so a base must be the last of them."""
    base, is_undeletion = edit["base"], edit["action"] == Action.UNDELETE
    continues = base == F.try_element_at(state["accepted"], F.lit(-1))
    reason = (
        F.when(edit["reason"].isNotNull(), edit["reason"])
        .when(is_undeletion, F.when(~state["is_deleted"], Reason.UNCHANGED))
        .when(base.isNull(), F.when(state["is_deleted"], Reason.ITEM_DELETED))
        .when(continues, F.when(state["ends_with_deletion"], Reason.ITEM_DELETED))
        .when(F.array_contains(state["accepted"], base), Reason.STALE_BASE)
        .when(edit["seen"].isNull(), Reason.UNKNOWN_BASE)
        .when(edit["missed_own"] | (F.size(state["accepted"]) > 0), Reason.STALE_BASE)
        .when(edit["saw_deletion"], Reason.ITEM_DELETED)
    )
    predecessors = F.when(base.isNull(), edit["predecessors"]).when(continues, state["predecessors"]).otherwise(edit["seen"])
    has_other_live = base.isNotNull() & F.when(continues, state["has_other_live"]).otherwise(edit["missed_live"])
    is_deletion = edit["action"] == Action.DELETE
    verdicts = F.array_append(state["verdicts"], _state(edit_id=edit["edit_id"], reason=reason, predecessors=predecessors))
    after = _state(
        verdicts=verdicts,
        accepted=F.array_append(state["accepted"], F.concat(F.lit("@"), edit["edit_id"])),
        predecessors=predecessors,
        ends_with_deletion=is_deletion,
        has_other_live=has_other_live,
        is_deleted=is_deletion & ~has_other_live,
    )
    return F.when(reason.isNull(), after).otherwise(state.withField("verdicts", verdicts))
