"""Edits that address items by name: upserts, and deletions without an item ID. They become ordinary edits."""

from __future__ import annotations

from pyspark.sql import Column, DataFrame, Window
from pyspark.sql import functions as F

from pfspark import cnset
from pfspark.model.constants import BIGINT_LIMIT, Action, Reason
from pfspark.model.keys import EDIT_KEY, EDIT_ORDER, FOLDER_KEY, REPLICA_KEY
from pfspark.rules.edit_refs import is_by_name
from pfspark.spark.dag import Pushdown, rule

_ITEM, _NAME = (*REPLICA_KEY, "item"), (*REPLICA_KEY, "name")
_POSITION = "struct<at:timestamp,place:bigint,edit_id:string>"
_MATCHES = "array<struct<edit_id:string,items:array<string>,is_unchanged:boolean>>"


@rule(like="edits", probed=True)
def by_name(edits: DataFrame) -> DataFrame:
    """Return the edits that address items by name."""
    return edits.where(is_by_name())


@rule(
    "org string, folder string, item string",
    needs=("changes", "edits"),
    pushdown=Pushdown("changes", "edits", (*FOLDER_KEY, "name")),
)
def named_items(changes: DataFrame, edits: DataFrame) -> DataFrame:
    """Return the items that have, or once had, the name of one of the `edits`."""
    named = changes.join(edits.select(*FOLDER_KEY, "name"), [*FOLDER_KEY, "name"], "left_semi")
    return named.select(*FOLDER_KEY, F.col("object").alias("item")).distinct()


@rule("org string, edit_id string, items array<string>, is_unchanged boolean", needs=("edits",))
def match_names(edits: DataFrame, *, others: DataFrame, winners: DataFrame) -> DataFrame:
    """Return the live `items` that have each edit's name, lowest ID first, and whether the first already has its content.

    The `winners` have the names before the round. The edits and the `others`, which are all other item edits, then change them
    in order. The fold copies its result at each step, so its cost is quadratic in the number of edits of one name.
    """
    visible = winners.withColumnRenamed("object", "item")
    headers = F.map_from_arrays("properties.name", "properties.value")
    existing = visible.where("not deleted").withColumn("first_edit", F.lit(None).cast(_POSITION))
    initial = existing.groupBy(*_NAME).agg(F.collect_list(_entry(_content(headers))).alias("live"))

    queue = (
        edits.unionByName(others)
        .where("reason is null")
        .withColumns({"by_name": is_by_name(), "item": F.coalesce("item", F.concat(F.lit("@"), "edit_id"))})
        .join(visible.select(*_ITEM, F.col("name").alias("first_name")), list(_ITEM), "left")
    )
    by_item = Window.partitionBy(*_ITEM).orderBy(*EDIT_ORDER)
    last_name = F.last("name", ignorenulls=True).over(by_item.rowsBetween(Window.unboundedPreceding, -1))
    named = queue.withColumns(
        {"before": F.coalesce(last_name, "first_name"), "first_edit": F.first(F.struct(*EDIT_ORDER)).over(by_item)}
    )
    action, after = F.col("action"), F.coalesce("name", "before")
    # The verdict on a conditional edit is not known yet, so its content must not make an upsert look redundant.
    is_certain = F.col("base").isNull() & (action != Action.UNDELETE)
    names = F.array_distinct(F.array_compact(F.array(F.col("before"), after)))
    stays = (F.col("key") == after) & (action != Action.DELETE)
    event = F.struct(
        *EDIT_ORDER, "by_name", stays.alias("stays"), (~after.eqNullSafe(F.col("before")) | ~is_certain).alias("enters"),
        _entry(F.when(is_certain, _content(F.col("properties")))).alias("entry"),
    )  # fmt: skip
    queues = (
        named.withColumn("key", F.explode(names))
        .groupBy(*REPLICA_KEY, F.col("key"))
        .agg(F.array_sort(F.collect_list(event)).alias("queue"), F.bool_or("by_name").alias("is_addressed"))
        .where("is_addressed")
        .withColumnRenamed("key", "name")
        .join(initial, list(_NAME), "left")
    )
    live = F.array_sort(F.coalesce("live", F.slice("queue.entry", 1, 0)))
    folded = F.aggregate("queue", F.struct(live.alias("live"), F.array().cast(_MATCHES).alias("matches")), _apply)
    return queues.select("org", F.inline(folded["matches"]))


def _entry(content: Column) -> Column:
    """Describe a live item, so that entries sort by ID. The posts of this round follow their store's items, in order."""
    item, is_pending = F.col("item"), F.col("item").startswith("@")
    label = F.when(is_pending, cnset.label_of("store", F.lit(2**31 - 1))).otherwise(F.substring_index(item, ":", 1))
    cn = F.when(is_pending, F.lit(BIGINT_LIMIT)).otherwise(F.substring_index(item, ":", -1).try_cast("bigint"))
    return F.struct(cnset.order_of(label).alias("origin"), cn.alias("cn"), "first_edit", item, content.alias("content"))


def _content(properties: Column) -> Column:
    entries = F.sort_array(F.map_entries(F.coalesce(properties, F.create_map().cast("map<string,string>"))))
    return F.sha2(F.to_json(F.struct("hash", F.coalesce("size", F.lit(0)).alias("size"), entries.alias("properties"))), 256)


def _apply(state: Column, event: Column) -> Column:
    """Return the live items of a name, and the matches so far, after one more edit."""
    live, entry = state["live"], event["entry"]
    first, nothing = F.get(live, 0), F.slice(live, 1, 0)
    match = F.struct(
        event["edit_id"].alias("edit_id"),
        live["item"].alias("items"),
        (first["content"] == entry["content"]).alias("is_unchanged"),
    )
    survivor = F.coalesce(first.withField("content", entry["content"]), entry)
    others = F.filter(live, lambda each: each["item"] != entry["item"])
    is_live = event["stays"] & (event["enters"] | (F.size(others) < F.size(live)))
    after = (
        F.when(event["by_name"], F.when(event["stays"], F.array(survivor)).otherwise(nothing))
        .when(is_live, F.array_sort(F.array_append(others, entry)))
        .otherwise(others)
    )
    matches = F.when(event["by_name"], F.array_append(state["matches"], match)).otherwise(state["matches"])
    return F.struct(after.alias("live"), matches.alias("matches"))


@rule("validated_items")
def as_ordinary_edits(edits: DataFrame, *, matches: DataFrame) -> DataFrame:
    """Replace each edit by those that it stands for, which keep its ID. All but the first are `is_additional`.

    An upsert posts an item, or modifies the one with the lowest ID and deletes the others, which sites may have posted at once. A
    deletion deletes them all. An edit that has nothing to do gets the reason `unchanged`.
    """

    def step(action: Action, item: Column) -> Column:
        return F.struct(F.lit(str(action)).alias("action"), item.alias("item"))

    found, is_upsert = F.col("items"), F.col("action") == Action.UPSERT
    deletions = F.transform(found, lambda item: step(Action.DELETE, item))
    write = (
        F.when(F.size(found) == 0, step(Action.POST, F.lit(None).cast("string")))
        .when(~F.col("is_unchanged").eqNullSafe(True), step(Action.MODIFY, F.get(found, 0)))
    )  # fmt: skip
    upsert = F.concat(F.array_compact(F.array(write)), F.slice(deletions, 2, F.size(found)))
    steps = edits.join(matches, list(EDIT_KEY), "left").select(
        *edits.columns, F.posexplode_outer(F.when(is_upsert, upsert).otherwise(deletions)).alias("index", "step")
    )
    has_content = ~F.col("step.action").eqNullSafe(Action.DELETE)
    return steps.withColumns(
        {
            "action": F.coalesce("step.action", "action"),
            "item": F.col("step.item"),
            "reason": F.coalesce("reason", F.when(F.col("step").isNull(), Reason.UNCHANGED)),
            "is_additional": F.col("index") > 0,
            **{name: F.when(has_content, F.col(name)) for name in ("properties", "size", "hash")},
        }
    ).select(*edits.columns)
