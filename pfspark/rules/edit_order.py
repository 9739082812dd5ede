"""The edits whose effect depends on the earlier edits of their round: edits by name, edits with a base, and undeletions.

An upsert modifies the item that has its name at that moment. Whether an item has the name depends on the edits with a base before
it, because they may be refused or lose a conflict. Whether these are refused depends in turn on the upserts before them. Such
edits are therefore applied one by one, in a fold, which gives the same result as a separate round for each.

- A *queue* is the edits of the items that can affect each other, in order (`edit_queues`). Most have one name or one item.
- A *head* is an undominated version of an item. Several heads are a conflict.
- A *step* is an ordinary edit of one item (`edit_steps`).

The fold copies its state for each edit, so its cost is quadratic in the length of a queue. Spark also interprets it, so an edit
by name that nothing else can affect is in no queue, and gets its step from `item_names.apply_uncontended`.
"""

from __future__ import annotations

from collections.abc import Callable

from pyspark.sql import Column, DataFrame
from pyspark.sql import functions as F

from pfspark import cnset
from pfspark.model.constants import BIGINT_LIMIT, Action, Reason
from pfspark.model.keys import EDIT_KEY, EDIT_ORDER, REPLICA_KEY
from pfspark.rules import edit_refs, edit_steps, predecessors
from pfspark.rules.items import precedence
from pfspark.spark.graph.dag import rule

_ITEM, _QUEUE = ([*REPLICA_KEY, column] for column in ("item", "queue"))
_POSITION = "struct<at:timestamp,place:bigint,edit_id:string>"


@rule(f"org string, edit_id string, step {edit_steps.TYPE}")
def apply_in_order(
    queues: DataFrame, *, edits: DataFrame, compared: DataFrame, versions: DataFrame, lineage: DataFrame, replicas: DataFrame
) -> DataFrame:
    """Return the steps of the edits in the `queues`.

    Args:
        queues: The result of `edit_queues.assign_queues`.
        edits: All item edits of the round.
        compared: The result of `edit_bases.compare_with_base`.
        versions: The versions that the stores hold before the round's edits.
        lineage: Their `items.lineage`.
        replicas: The replicas, in the incarnations that will number the edits.
    """
    labels = replicas.select(*REPLICA_KEY, cnset.label_of("store", "life").alias("label"))
    waiting = (
        edit_refs.with_own_items(edits)
        .join(queues, _ITEM)
        .join(compared, list(EDIT_KEY), "left")
        .join(labels, list(REPLICA_KEY), "left")
        .withColumns({"label": F.coalesce("label", "store"), "bases": edit_refs.bases_of(F.col("base"))})
        .groupBy(*_QUEUE)
        .agg(F.sort_array(F.collect_list(_queued_edit())).alias("edits"))
    )
    existing = _existing_items(versions, lineage).join(queues, _ITEM).groupBy(*_QUEUE).agg(F.collect_list("state").alias("items"))
    items = F.sort_array(F.coalesce("items", F.slice("edits.new_item", 1, 0)))
    folded = F.aggregate("edits", _struct(items=items, steps=F.array().cast(f"array<{edit_steps.TYPE}>")), _apply_edit)
    steps = waiting.join(existing, _QUEUE, "left").select("org", F.explode_outer(folded["steps"]).alias("step"))
    return steps.where("step is not null").select("org", "step.edit_id", "step")


@rule(amends="validated", needs=("dependent",))
def with_steps(validated: DataFrame, *, dependent: DataFrame, steps: DataFrame) -> DataFrame:
    """Replace each edit that has steps with them. They keep its ID. An edit by name without any gets the reason `unchanged`."""
    return edit_steps.replace_edits(validated.join(steps, list(EDIT_KEY), "left")).select(*validated.columns)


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
    head = _head(F.col("action"), F.col("made_at"), F.col("origin"), F.col("cn"), F.col("name"), edit_steps.version_content())
    heads = versions.where("not dominated").groupBy(*REPLICA_KEY, "object").agg(F.collect_list(head).alias("heads"))
    origin, cn = F.substring_index("item", ":", 1), F.substring_index("item", ":", -1).try_cast("bigint")
    state = _item(origin, cn, F.lit(None).cast(_POSITION), F.col("heads"), F.col("predecessors"))
    return heads.join(lineage, [*REPLICA_KEY, "object"]).withColumnRenamed("object", "item").select(*_ITEM, state.alias("state"))


def _queued_edit() -> Column:
    """Describe an edit. Its `new_item` has no version yet, and stands for its item if the queue does not have that."""
    label, cn = F.col("label"), F.lit(BIGINT_LIMIT)
    no_heads = F.slice(F.array(_head(F.col("action"), F.col("at"), label, cn, F.col("name"), F.lit(""))), 1, 0)
    return _struct(
        **{name: F.col(name) for name in (*EDIT_ORDER, "action", "item", "name", "by_name", "label", "bases", "missed_own")},
        content=edit_steps.edit_content(),
        seen=F.coalesce("seen", predecessors.empty()),
        unknown_bases=F.coalesce("unknown_bases", "bases"),
        live_bases=F.coalesce("live_bases", predecessors.empty()),
        new_item=_item(label, cn, F.struct(*EDIT_ORDER), no_heads, predecessors.empty()),
    )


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
    deletion = F.lit(str(Action.DELETE))

    def planned(live: Column) -> Column:
        first = F.get(live, 0)
        action = edit_steps.action_by_name(edit["action"], edit["content"], _winner(first)["content"])
        on_first = F.array(_struct(action=action, target=F.coalesce(first, edit["new_item"])))
        on_others = F.transform(F.slice(live, 2, F.size(live)), lambda each: _struct(action=deletion, target=each))
        return F.concat(F.filter(on_first, lambda each: each["action"].isNotNull()), on_others)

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
