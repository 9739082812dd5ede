"""The edits whose effect depends on the earlier edits of their round: edits by name, edits with a base, and undeletions.

An upsert modifies the item that has its name at that moment. Whether an item has the name depends on the edits with a base before
it, because they may be refused or lose a conflict. Whether these are refused depends in turn on the upserts before them. Such
edits are therefore applied one by one, in a fold, which gives the same result as a separate round for each.

- A *queue* is the edits of the items that can affect each other, in order. Most queues have one name or one item.
- A *head* is an undominated version of an item. Several heads are a conflict.
- A *step* is an ordinary edit of one item. An edit by name can have none or several, and any other edit has one.

The fold copies its state for each edit, so its cost is quadratic in the length of a queue.
"""

from __future__ import annotations

from collections.abc import Callable

from pyspark.sql import Column, DataFrame
from pyspark.sql import functions as F

from pfspark import cnset
from pfspark.model.constants import BIGINT_LIMIT, Action, Reason
from pfspark.model.keys import EDIT_KEY, EDIT_ORDER, REPLICA_KEY
from pfspark.model.table import STABLE_JSON
from pfspark.rules import edit_refs, predecessors
from pfspark.rules.items import precedence
from pfspark.spark.dag import rule

_ITEM, _NAME, _QUEUE = ([*REPLICA_KEY, column] for column in ("item", "name", "queue"))
_POSITION = "struct<at:timestamp,place:bigint,edit_id:string>"
_STEP = (
    "struct<edit_id:string,action:string,item:string,name:string,current_name:string,reason:string,"
    f"predecessors:{predecessors.TYPE},step_index:int>"
)


@rule("org string, store string, folder string, item string, queue string")
def assign_queues(dependent: DataFrame, *, edits: DataFrame, versions: DataFrame) -> DataFrame:
    """Return the queue of each item that the `dependent` edits can affect. `edits` are all item edits of the round.

    The items that have or get a name that an edit addresses share the queue of that name. If an item has two such names, as
    when it is renamed, it links them. All linked names of a folder share one queue. Any other item has its own.
    """
    heads = versions.where("not dominated").withColumnRenamed("object", "item")
    names = _with_references(edits).select(*_ITEM, "name").union(heads.select(*_ITEM, "name"))
    addressed = names.join(dependent.where(edit_refs.is_by_name()).select(*_NAME), _NAME, "left_semi")
    with_a_base = dependent.where("item is not null").select(*_ITEM)
    items = addressed.unionByName(with_a_base, allowMissingColumns=True).groupBy(*_ITEM).agg(F.collect_set("name").alias("names"))
    linked = items.where(F.size("names") > 1).select(*REPLICA_KEY, F.explode("names").alias("name")).distinct()
    marked = items.withColumn("name", F.array_min("names")).join(linked.withColumn("queue", F.lit("linked")), _NAME, "left")
    queue = F.coalesce("queue", F.concat(F.lit("name "), "name"), F.concat(F.lit("item "), "item"))
    return marked.select(*_ITEM, queue.alias("queue"))


def _with_references(edits: DataFrame) -> DataFrame:
    """Return the edits that are not refused yet. One without an `item` gets `@EDIT_ID`, which names the item that it may post."""
    columns = {"by_name": edit_refs.is_by_name(), "item": F.coalesce("item", F.concat(F.lit("@"), "edit_id"))}
    return edits.where("reason is null").withColumns(columns)


@rule(f"org string, edit_id string, step {_STEP}")
def apply_in_order(
    queues: DataFrame, *, edits: DataFrame, compared: DataFrame, versions: DataFrame, lineage: DataFrame, replicas: DataFrame
) -> DataFrame:
    """Return the steps of the edits in the `queues`.

    Args:
        queues: The result of `assign_queues`.
        edits: All item edits of the round.
        compared: The result of `edit_bases.compare_with_base`.
        versions: The versions that the stores hold before the round's edits.
        lineage: Their `items.lineage`.
        replicas: The replicas, in the incarnations that will number the edits.
    """
    labels = replicas.select(*REPLICA_KEY, cnset.label_of("store", "life").alias("label"))
    waiting = (
        _with_references(edits)
        .join(queues, _ITEM)
        .join(compared, list(EDIT_KEY), "left")
        .join(labels, list(REPLICA_KEY), "left")
        .withColumns({"label": F.coalesce("label", "store"), "bases": edit_refs.bases_of(F.col("base"))})
        .groupBy(*_QUEUE)
        .agg(F.sort_array(F.collect_list(_queued_edit())).alias("edits"))
    )
    existing = _existing_items(versions, lineage).join(queues, _ITEM).groupBy(*_QUEUE).agg(F.collect_list("state").alias("items"))
    items = F.sort_array(F.coalesce("items", F.slice("edits.new_item", 1, 0)))
    folded = F.aggregate("edits", _struct(items=items, steps=F.array().cast(f"array<{_STEP}>")), _apply_edit)
    steps = waiting.join(existing, _QUEUE, "left").select("org", F.explode_outer(folded["steps"]).alias("step"))
    return steps.where("step is not null").select("org", "step.edit_id", "step")


@rule(amends="validated", needs=("dependent",))
def with_steps(validated: DataFrame, *, dependent: DataFrame, steps: DataFrame) -> DataFrame:
    """Replace each edit that has steps with them. They keep its ID. An edit by name without any gets the reason `unchanged`."""
    step = F.col("step")
    kept = {name: F.col(name) for name in ("action", "item", "name", "current_name", "predecessors", "step_index")}
    kept["reason"] = F.coalesce("reason", F.when(edit_refs.is_by_name(), Reason.UNCHANGED))
    columns = {name: F.when(step.isNull(), value).otherwise(step[name]) for name, value in kept.items()}
    has_content = ~(edit_refs.is_by_name() & step["action"].eqNullSafe(Action.DELETE))
    columns |= {name: F.when(has_content, F.col(name)) for name in ("properties", "size", "hash")}
    return validated.join(steps, list(EDIT_KEY), "left").withColumns(columns).select(*validated.columns)


# The state of the fold


def _head(action: Column, made_at: Column, origin: Column, cn: Column, name: Column, content: Column) -> Column:
    """Describe a version, so that the winner is the greatest. A version of this round has the `cn` BIGINT_LIMIT."""
    keys = {f"key_{index}": key for index, key in enumerate(precedence(action, made_at, origin, cn))}
    return _struct(**keys, origin=origin, cn=cn, is_live=action != Action.DELETE, name=name, content=content)


def _item(origin: Column, cn: Column, posted_by: Column, heads: Column, held: Column) -> Column:
    """Describe an item before any edit of this round, so that items sort by ID.

    `held` is the predecessor list that includes all its versions. The fold adds the references to the edits that it has
    `accepted`, and keeps the `last_predecessors`, which are those of the last of them.
    """
    return _struct(
        origin=cnset.order_of(origin), cn=cn, posted_by=posted_by, item=F.col("item"), heads=heads, held=held,
        accepted=F.array().cast("array<string>"), last_predecessors=predecessors.empty(),
    )  # fmt: skip


def _existing_items(versions: DataFrame, lineage: DataFrame) -> DataFrame:
    content = _content(F.map_from_arrays("properties.name", "properties.value"))
    head = _head(F.col("action"), F.col("made_at"), F.col("origin"), F.col("cn"), F.col("name"), content)
    heads = versions.where("not dominated").groupBy(*REPLICA_KEY, "object").agg(F.collect_list(head).alias("heads"))
    origin, cn = F.substring_index("item", ":", 1), F.substring_index("item", ":", -1).try_cast("bigint")
    state = _item(origin, cn, F.lit(None).cast(_POSITION), F.col("heads"), F.col("predecessors"))
    return heads.join(lineage, [*REPLICA_KEY, "object"]).withColumnRenamed("object", "item").select(*_ITEM, state.alias("state"))


def _queued_edit() -> Column:
    """Describe an edit. Its `new_item` has no version yet, and stands for its item if the queue does not have that."""
    label, cn, content = F.col("label"), F.lit(BIGINT_LIMIT), _content(F.col("properties"))
    no_heads = F.slice(F.array(_head(F.col("action"), F.col("at"), label, cn, F.col("name"), F.lit(""))), 1, 0)
    return _struct(
        **{name: F.col(name) for name in (*EDIT_ORDER, "action", "item", "name", "by_name", "label", "bases", "missed_own")},
        content=content,
        seen=F.coalesce("seen", predecessors.empty()),
        unknown_bases=F.coalesce("unknown_bases", "bases"),
        live_bases=F.coalesce("live_bases", predecessors.empty()),
        new_item=_item(label, cn, F.struct(*EDIT_ORDER), no_heads, predecessors.empty()),
    )


def _content(properties: Column) -> Column:
    entries = F.sort_array(F.map_entries(F.coalesce(properties, F.create_map().cast("map<string,string>"))))
    content = F.struct("hash", F.coalesce("size", F.lit(0)).alias("size"), entries.alias("properties"))
    return F.sha2(F.to_json(content, STABLE_JSON), 256)


# One edit


def _apply_edit(state: Column, edit: Column) -> Column:
    """Return the items of a queue, and the steps so far, after one more edit."""
    items = state["items"]
    planned = F.when(edit["by_name"], _plan_by_name(items, edit)).otherwise(_plan_by_id(items, edit))

    def updated(results: Column) -> Column:
        changed = F.filter(results, lambda each: each["step"]["reason"].isNull())["target"]
        others = F.filter(items, lambda each: ~F.array_contains(changed["item"], each["item"]))
        return _struct(items=F.sort_array(F.concat(others, changed)), steps=F.concat(state["steps"], results["step"]))

    return _let(F.transform(planned, lambda each, index: _apply_step(each["target"], each["action"], edit, index)), updated)


def _plan_by_id(items: Column, edit: Column) -> Column:
    """Return the action and the target of an ordinary edit. It can refer to its item by an earlier edit, such as an upsert."""
    matches = F.filter(items, lambda each: (each["item"] == edit["item"]) | F.array_contains(each["accepted"], edit["item"]))
    return F.array(_struct(action=edit["action"], target=F.coalesce(F.get(matches, 0), edit["new_item"])))


def _plan_by_name(items: Column, edit: Column) -> Column:
    """Return the actions and the targets of an edit by name.

    An upsert posts an item, or modifies the one with the lowest ID and deletes the others, which sites may have posted at once. A
    deletion deletes them all.
    """

    def on(target: Column, action: Action) -> Column:
        return _struct(action=F.lit(str(action)), target=target)

    def planned(live: Column) -> Column:
        first, deletions = F.get(live, 0), F.transform(live, lambda each: on(each, Action.DELETE))
        other_deletions = F.slice(deletions, 2, F.size(live))
        return (
            F.when(edit["action"] == Action.DELETE, deletions)
            .when(first.isNull(), F.array(on(edit["new_item"], Action.POST)))
            .when(_winner(first)["content"] == edit["content"], other_deletions)
            .otherwise(F.concat(F.array(on(first, Action.MODIFY)), other_deletions))
        )

    return _let(F.filter(items, lambda each: _winner(each)["is_live"] & (_winner(each)["name"] == edit["name"])), planned)


def _apply_step(item: Column, action: Column, edit: Column, index: Column) -> Column:
    """Return the `step`, and its `target` as it is if the step is accepted.

    An edit with bases derives only from them, so it conflicts with any version that its author did not see. Any other edit
    supersedes all versions. `item_edits.complete_revisions` adds the number of the item's previous change in this round.
    """
    current_name = F.array_max(item["heads"]["name"])
    name = F.coalesce(edit["name"], current_name)
    head = _head(action, edit["at"], edit["label"], F.lit(BIGINT_LIMIT), name, edit["content"])

    def result(superseded: Column) -> Column:
        rivals = F.filter(item["heads"], lambda each: (each["cn"] < BIGINT_LIMIT) & ~predecessors.covers(superseded, each))
        target = (
            item.withField("heads", F.concat(rivals, F.array(head)))
            .withField("accepted", F.array_append(item["accepted"], F.concat(F.lit("@"), edit["edit_id"])))
            .withField("last_predecessors", superseded)
        )
        step = _struct(
            edit_id=edit["edit_id"], action=action, item=F.when(action != Action.POST, item["item"]), name=name,
            current_name=current_name, reason=_refusal(item, action, edit), predecessors=superseded, step_index=index,
        )  # fmt: skip
        return _struct(step=step, target=target)

    seen = F.when(edit["bases"].isNull(), item["held"]).otherwise(edit["seen"])
    return _let(predecessors.merged(F.concat(seen, item["last_predecessors"])), result)


def _refusal(item: Column, action: Column, edit: Column) -> Column:
    """Return why a step makes no change, or null if it is accepted.

    A predecessor list includes all lower numbers of an origin, so it cannot leave out a version of the edit's own origin. The
    bases must therefore derive from the last such version, which is the last accepted edit if this round has one.
    """
    accepted, is_live = item["accepted"], _winner(item)["is_live"]
    follows_accepted = F.array_contains(edit["bases"], F.try_element_at(accepted, F.lit(-1)))
    saw_other_live = F.exists(edit["live_bases"], lambda base: ~predecessors.covers(item["last_predecessors"], base))
    is_accepted_live = F.exists(item["heads"], lambda each: (each["cn"] == BIGINT_LIMIT) & each["is_live"])
    return (
        F.when(action == Action.POST, F.lit(None).cast("string"))
        .when(F.size(item["heads"]) == 0, Reason.UNKNOWN_ITEM)
        .when(action == Action.UNDELETE, F.when(is_live, Reason.UNCHANGED))
        .when(edit["bases"].isNull(), F.when(~is_live, Reason.ITEM_DELETED))
        .when(F.size(F.array_except(edit["unknown_bases"], accepted)) > 0, Reason.UNKNOWN_BASE)
        .when(F.when(F.size(accepted) > 0, ~follows_accepted).otherwise(edit["missed_own"]), Reason.STALE_BASE)
        .when(~saw_other_live & ~is_accepted_live, Reason.ITEM_DELETED)
    )


def _winner(item: Column) -> Column:
    return F.array_max(item["heads"])


def _struct(**fields: Column) -> Column:
    return F.struct(*(value.alias(name) for name, value in fields.items()))


def _let(value: Column, use: Callable[[Column], Column]) -> Column:
    """Compute a value once. Within a fold, Spark would evaluate each of its occurrences."""
    return F.transform(F.array(value), use)[0]
