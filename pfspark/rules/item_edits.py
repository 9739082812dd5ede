"""Validating and numbering item edits, and computing the predecessors of their changes (R22-R33).

A revision is an edit that modifies, deletes or undeletes an existing item. Within a folder, each replica incarnation assigns
consecutive change numbers (R31).
"""

from __future__ import annotations

from operator import itemgetter

from pyspark.sql import Column, DataFrame, Window
from pyspark.sql import functions as F

from pfspark import cnset
from pfspark.model.constants import AFTER_ALL, HIERARCHY, Action, Reason, ReplicaStatus
from pfspark.model.keys import EDIT_ORDER, FOLDER_KEY, OBJECT_KEY, REPLICA_KEY, STORE_KEY
from pfspark.rules import edit_refs, predecessors
from pfspark.spark.graph import dag
from pfspark.spark.graph.dag import Pushdown, rule

SAMPLES_PER_BLOCK = 128
"""The sampled edits from which the start of one block is chosen. More of them make the blocks more even."""
MAX_BLOCKS = 128
"""The most blocks of one replica. Each edit is compared with the bounds of all of them."""


@rule(
    like="changes", needs=("changes", "edits"), pushdown=Pushdown("changes", "edits", FOLDER_KEY, {"object": itemgetter("item")})
)
def item_history(changes: DataFrame, edits: DataFrame) -> DataFrame:
    """Return the existing changes of the items that `edits` target."""
    items = edits.select(*FOLDER_KEY, F.col("item").alias("object"))
    return changes.join(items, list(OBJECT_KEY), "left_semi")


@rule(like="edits", probed=True)
def posts(edits: DataFrame) -> DataFrame:
    """Return the edits that create an item."""
    return edits.where(F.col("action") == Action.POST)


@rule(like="edits", probed=True)
def revisions(edits: DataFrame) -> DataFrame:
    """Return the edits that revise an item that they address by its ID."""
    return edits.where((F.col("action") != Action.POST) & ~edit_refs.is_by_name())


@rule("folder_effects", drives=("folder_edits",), needs=("edits",))
def folder_effects(edits: DataFrame, *, folder_edits: DataFrame, membership: DataFrame, deleted: DataFrame) -> DataFrame:
    """Return the effect of this round's folder edits on each item edit. Unaffected edits have no row.

    `folder_id` is the resolved folder ID, `deleted` whether a preceding folder edit deleted the folder or an ancestor, and
    `is_listed` whether the preceding folder edits left the store on the replica list.
    """
    accepted = folder_edits.where("reason is null")
    created = accepted.where(F.col("action") == Action.CREATE_FOLDER).select("org", "edit_id", "object")
    orders = folder_edits.select(*STORE_KEY, "position", _order().alias("folder_edit_order"))
    deletions, listings = (
        each.join(orders, [*STORE_KEY, "position"])
        for each in (deleted.select(*REPLICA_KEY, F.col("deleted_position").alias("position")), membership)
    )
    # An automatic edit comes before or after all edits of users, whatever its time.
    precedes = (F.col("position") < 0) | ((F.col("position") < AFTER_ALL) & (F.col("folder_edit_order") < _order()))
    targets = edits.select(*REPLICA_KEY, *EDIT_ORDER, F.col("folder").alias("folder_ref"))
    with_deletions = targets.join(deletions, list(REPLICA_KEY), "left").select(
        *REPLICA_KEY, *EDIT_ORDER, "folder_ref", precedes.alias("deleted")
    )
    resolved = edit_refs.resolve_ids("folder", created, with_deletions)
    latest_membership = (
        resolved.join(listings, list(REPLICA_KEY))
        .where(precedes)
        .groupBy("org", "edit_id")
        .agg(F.max_by("is_listed", "position").alias("is_listed"))
    )
    effects = resolved.join(latest_membership, ["org", "edit_id"], "left").withColumnRenamed("folder", "folder_id")
    changed = effects.where("folder_id != folder_ref or deleted or is_listed is not null")
    return changed.select("org", "edit_id", "folder_id", "deleted", "is_listed")


@rule("validated_items", inline=True)
def validate_folder(edits: DataFrame, *, effects: DataFrame, replicas: DataFrame, folders: DataFrame) -> DataFrame:
    """Add a `reason` to item edits whose store has no active replica of the folder when the edit is applied.

    `replicas` has the replicas before this round's folder edits, and `effects` the effect of the folder edits that precede each
    item edit, including deletions of ancestors. The columns that later rules fill in are added as nulls.

    Source: R22-R25. Clients cannot use a delete-pending replica.
    """
    joined = (
        edits.drop("reason")
        .join(effects, ["org", "edit_id"], "left")
        .withColumn("folder", F.coalesce("folder_id", "folder"))
        .drop("folder_id")
        .join(replicas.select(*REPLICA_KEY, "standing"), list(REPLICA_KEY), "left")
        .join(folders.select(*REPLICA_KEY, "dead"), list(REPLICA_KEY), "left")
    )
    is_active = F.col("standing") == ReplicaStatus.ACTIVE
    # The preceding folder edits (`is_listed`) take precedence over the replica's status before them. A null accepts the edit.
    reason = (
        F.when(F.col("folder") == HIERARCHY, Reason.UNKNOWN_FOLDER)  # the hierarchy contains only folders
        .when(F.col("deleted"), Reason.FOLDER_DELETED)
        .when(F.col("is_listed"), F.lit(None))
        .when(F.col("is_listed").isNotNull(), Reason.NO_REPLICA_HERE)
        .when(F.coalesce(is_active, F.lit(False)), F.lit(None))
        .when(F.col("dead"), Reason.FOLDER_DELETED)
        .when(F.col("dead").isNull(), Reason.UNKNOWN_FOLDER)
        .otherwise(Reason.NO_REPLICA_HERE)
    )
    return with_folder_verdict(joined, reason).drop("standing", "dead", "is_listed", "deleted")


def with_folder_verdict(edits: DataFrame, reason: Column) -> DataFrame:
    """Return the edits with the columns of `validated_items`."""
    types = {"step_index": "int", "predecessors": predecessors.TYPE, "current_name": "string"}
    return edits.withColumns({"reason": reason, **{name: F.lit(None).cast(kind) for name, kind in types.items()}})


@rule("validated_items", inline=True)
def validate(revisions: DataFrame, *, posts: DataFrame, lineage: DataFrame) -> DataFrame:
    """Add a `reason` to revisions of unknown or deleted items, and the `predecessors` to the others.

    An item exists if the store sees it (`lineage`) or if it was posted earlier in this round (`posts`).

    Source: R22-R25.
    """
    referenced = F.broadcast(_of_new_items(revisions).select(*REPLICA_KEY, "item").distinct())
    new_items = posts.where("reason is null").select(
        *REPLICA_KEY, F.concat(F.lit("@"), "edit_id").alias("item"), _order().alias("post_order")
    )
    referenced_posts = new_items.join(referenced, [*REPLICA_KEY, "item"], "left_semi")
    visible = lineage.withColumnRenamed("object", "item")
    joined = (
        revisions.drop("predecessors", "current_name")
        .join(visible, [*REPLICA_KEY, "item"], "left")
        .join(referenced_posts, [*REPLICA_KEY, "item"], "left")
    )
    exists = F.col("deleted").isNotNull() | F.coalesce(F.col("post_order") < _order(), F.lit(False))
    earlier = Window.partitionBy(*REPLICA_KEY, "item").orderBy(*EDIT_ORDER).rowsBetween(Window.unboundedPreceding, -1)
    deletes = (F.col("action") == Action.DELETE) & F.col("reason").isNull() & exists
    is_deleted = F.coalesce("deleted", F.lit(False)) | F.coalesce(F.max(deletes).over(earlier), F.lit(False))
    reason = F.coalesce("reason", F.when(~exists, Reason.UNKNOWN_ITEM).when(is_deleted, Reason.ITEM_DELETED))
    return joined.withColumn("reason", reason).drop("deleted", "post_order")


@rule("edit_blocks", splits=True)
def numbering_blocks(validated: DataFrame) -> DataFrame:
    """Divide the edits of each replica that has many into consecutive blocks, and count the accepted edits before each block.

    The bounds come from a sample, so the blocks are about equal however the times and places are distributed.
    """
    sample_interval = max(1, dag.BLOCK_ROWS // SAMPLES_PER_BLOCK)
    sample = validated.where(F.xxhash64("edit_id") % sample_interval == 0).select(*REPLICA_KEY, _order().alias("order"))
    replica = Window.partitionBy(*REPLICA_KEY)
    in_order = replica.orderBy("order")
    ranked = sample.withColumns({"block": F.row_number().over(in_order) - 1, "samples": F.count("*").over(replica)})
    stride = F.greatest(F.lit(dag.BLOCK_ROWS // sample_interval), F.ceil(F.col("samples") / MAX_BLOCKS))
    bounds = ranked.where((F.col("samples") > stride) & (F.col("block") % stride == 0)).select(
        *REPLICA_KEY, "block", F.when(F.col("block") > 0, F.col("order")).alias("block_start"),
        F.lead("order").over(in_order).alias("block_end"),
    )  # fmt: skip
    in_blocks = _with_block(validated.where("reason is null"), bounds)
    counts = in_blocks.groupBy(*REPLICA_KEY, "block").agg(F.count("*").alias("accepted"))
    earlier = replica.orderBy("block").rowsBetween(Window.unboundedPreceding, -1)
    return bounds.join(counts, [*REPLICA_KEY, "block"], "left").select(
        *REPLICA_KEY, "block", "block_start", "block_end", F.sum("accepted").over(earlier).alias("accepted_before")
    )


def _with_block(edits: DataFrame, blocks: DataFrame) -> DataFrame:
    """Add the columns of each edit's block, without its bounds. They are null if the replica has no blocks."""
    keys = {name: f"_{name}" for name in REPLICA_KEY}
    same_replica = " and ".join(f"{name} = {other}" for name, other in keys.items())
    within = F.expr(
        f"{same_replica} and (block_start is null or block_start <= _order) and (block_end is null or _order < block_end)"
    )
    joined = edits.withColumn("_order", _order()).join(F.broadcast(blocks.withColumnsRenamed(keys)), within, "left")
    return joined.drop(*keys.values(), "_order", "block_start", "block_end")


@rule("numbered_items")
def number(validated: DataFrame, *, blocks: DataFrame, replicas: DataFrame, last_numbers: DataFrame) -> DataFrame:
    """Assign each accepted edit the next change number of its folder (`label`, `cn`). Refused edits consume none.

    The `blocks` (see `numbering_blocks`) are numbered in parallel. A replica without any is one block.

    >>> key = {"org": "o", "store": "PFS1", "folder": "PFS1:1"}
    >>> cases = (("a", None), ("b", "unknown_item"), ("c", None))
    >>> edits = frame("validated_items", *({**key, "edit_id": edit, "reason": reason} for edit, reason in cases))
    >>> replicas, last = frame("replicas", {**key, "life": 2}), frame("last_numbers", {**key, "last_cn": 6})
    >>> result = number(edits, blocks=numbering_blocks(edits), replicas=replicas, last_numbers=last)
    >>> result.select("edit_id", "label", "cn").orderBy("edit_id").show()
    +-------+------+----+
    |edit_id| label|  cn|
    +-------+------+----+
    |      a|PFS1~2|   7|
    |      b|  NULL|NULL|
    |      c|PFS1~2|   8|
    +-------+------+----+

    Source: R30-R33, R41, R47.
    """
    labels = replicas.select(*REPLICA_KEY, cnset.label_of("store", "life").alias("_label"))
    joined = (
        _with_block(validated, blocks)
        .join(labels, list(REPLICA_KEY), "left")
        .join(last_numbers.drop("label"), list(REPLICA_KEY), "left")
    )
    is_accepted = F.col("reason").isNull()
    # `block` comes first, because Spark sorts fastest by the first column. One edit by name can revise several items.
    in_order = Window.partitionBy("block", *REPLICA_KEY).orderBy(*EDIT_ORDER, "step_index")
    accepted_so_far = F.count_if(is_accepted).over(in_order.rowsBetween(Window.unboundedPreceding, Window.currentRow))
    cn = F.coalesce("last_cn", F.lit(0)) + F.coalesce("accepted_before", F.lit(0)) + accepted_so_far
    return joined.withColumns({"label": F.when(is_accepted, F.col("_label")), "cn": F.when(is_accepted, cn)}).drop(
        "_label", "last_cn", "block", "accepted_before"
    )


@rule(like="numbered", probed=True)
def accepted(numbered: DataFrame) -> DataFrame:
    """Return the edits that were not refused."""
    return numbered.where("reason is null")


@rule("completed_items", inline=True)
def complete_posts(posts: DataFrame, *, revisions: DataFrame) -> DataFrame:
    """Add `object`, `name` and empty `predecessors` to the posts that are not revised in the same round (R32)."""
    unrevised = posts.join(*_reference_join(revisions), "left_anti").withColumn("object", cnset.number_of("label", "cn"))
    completed = unrevised.withColumns({"name": F.coalesce("name", "object"), "predecessors": predecessors.empty()})
    return completed.drop("current_name")


@rule("completed_items")
def complete_revisions(revisions: DataFrame, *, posts: DataFrame) -> DataFrame:
    """Add `object`, `name` and `predecessors` to revisions, and to the posts of this round that they revise.

    The predecessors of a change are all versions that its store sees, including those made earlier in this round.

    Source: R28, R32.
    """
    # An item's ID is the change number of its post.
    revised = posts.join(*_reference_join(revisions), "left_semi").withColumn("object", cnset.number_of("label", "cn"))
    resolved = edit_refs.resolve_ids("item", revised.select("org", "edit_id", "object"), revisions).withColumn(
        "object", F.col("item")
    )
    return _with_predecessors(resolved.unionByName(revised)).drop("current_name")


def _of_new_items(revisions: DataFrame) -> DataFrame:
    """Return the revisions of items posted in the same round, which they reference as `@edit_id`."""
    return revisions.where(F.startswith("item", F.lit("@")))


def _reference_join(revisions: DataFrame) -> tuple[DataFrame, Column]:
    """Return the right side and the condition of a join that matches posts with the revisions that reference them.

    The references are broadcast, so a large batch of posts needs no sort.
    """
    references = _of_new_items(revisions).select(F.col("org").alias("_org"), F.col("item").alias("_reference")).distinct()
    return F.broadcast(references), (F.col("org") == F.col("_org")) & (F.concat(F.lit("@"), "edit_id") == F.col("_reference"))


def _with_predecessors(changes: DataFrame) -> DataFrame:
    """Add `predecessors`: the versions that the store held before the round, and the item's previous change this round."""
    by_item = Window.partitionBy(*REPLICA_KEY, "object")
    previous_cn = F.lag("cn").over(by_item.orderBy(*EDIT_ORDER))
    latest_name = F.last("name", ignorenulls=True).over(by_item.orderBy(*EDIT_ORDER))
    name = F.coalesce(latest_name, "current_name", F.max("name").over(by_item), "object")
    chained = changes.withColumns({"previous_cn": previous_cn, "name": name})
    previous_change = F.when(F.col("previous_cn").isNull(), predecessors.empty()).otherwise(
        F.array(F.struct(F.col("label").alias("origin"), F.col("previous_cn").alias("cn")))
    )
    # The list has one entry per origin, so this round's previous change replaces the replica's own older entry.
    inherited = F.filter(
        F.coalesce("predecessors", predecessors.empty()),
        lambda predecessor: F.col("previous_cn").isNull() | (predecessor["origin"] != F.col("label")),
    )
    return chained.withColumn("predecessors", F.array_sort(F.concat(inherited, previous_change))).drop("previous_cn")


def _order() -> Column:
    return F.struct(*EDIT_ORDER)


@rule("new_changes", inline=True)
def as_changes(edits: DataFrame) -> DataFrame:
    """Convert the accepted item edits to rows of `changes`, with the originating `store`.

    An item's modification time is the time of the edit, not of the round.
    """
    stamp = F.struct(F.col("at").alias("at"), F.col("label").alias("origin"), "cn")
    headers = F.transform(  # sorted, because the order of headers is not significant
        F.sort_array(F.map_entries(F.coalesce("properties", F.create_map().cast("map<string,string>")))),
        lambda header: F.struct(header["key"].alias("name"), header["value"].alias("value"), stamp.alias("stamp")),
    )
    return edits.select(
        "org",
        "folder",
        F.col("label").alias("origin"),
        "cn",
        "object",
        "action",
        "name",
        headers.alias("properties"),
        "predecessors",
        F.coalesce("size", F.lit(0)).alias("size"),
        "hash",
        F.col("at").alias("made_at"),
        "edit_id",
        F.col("now").alias("at"),
        "store",
    )
