"""Edit ingestion: selecting due edits, refusing invalid ones, and writing their receipts (R20, R42).

The edits of a store are applied in `EDIT_ORDER`. `folder_edits` validates the folder edits first, because an item edit may target
a folder that is created in the same round. `item_edits` then validates the item edits.
"""

from __future__ import annotations

from collections.abc import Mapping
from functools import reduce
from operator import or_
from typing import Any

from pyspark.sql import Column, DataFrame, Window
from pyspark.sql import functions as F

from pfspark import cnset
from pfspark.model.constants import (
    BIGINT_LIMIT,
    DELETED,
    HIERARCHY,
    HIERARCHY_ACTIONS,
    MAX_DURATION_S,
    MAX_TIME,
    MIN_TIME,
    NAME,
    PARENT,
    PRIORITIES,
    REINGESTED_PREFIX,
    REPLICA_PREFIX,
    SCHEDULE_PATTERN,
    WHOLE_OBJECT,
    Action,
    Listing,
    Outcome,
    Reason,
)
from pfspark.model.keys import EDIT_ORDER, REPLICA_KEY, REPLICA_ORIGIN_KEY, REPLICA_RANGE_KEY, STORE_KEY
from pfspark.model.table import CHANGE_COUNTS
from pfspark.rules import edit_refs
from pfspark.spark.graph.dag import Pushdown, rule

BITS = 64
"""The number of change numbers in one bitmap word."""


def _targets() -> tuple[Column, ...]:
    return F.col("folder"), F.col("item"), F.col("properties")[PARENT]


@rule(like="edits", probed=True)
def with_references(edits: DataFrame) -> DataFrame:
    """Return the edits that use an `@edit_id` as their folder, parent or item."""
    return edits.where(reduce(or_, (target.startswith("@") for target in _targets())))


def _referenced_edits(edit: Mapping[str, Any]) -> list[str]:
    targets = edit["folder"], edit["item"], dict(edit["properties"] or ()).get(PARENT)
    return [target[1:] for target in targets if target and target.startswith("@")]


@rule("object_ids", needs=("changes", "edits"), pushdown=Pushdown("changes", "edits", ("org",), {"edit_id": _referenced_edits}))
def referenced_ids(changes: DataFrame, *, edits: DataFrame) -> DataFrame:
    """Return the object ID for each `@edit_id` that `edits` use as their folder, parent or item.

    Edit IDs are not remembered forever, so one can be ingested twice. It then resolves to the latest object. An upsert resolves
    to the item that it kept.
    """
    references = edits.select("org", F.explode(F.array(*_targets())).alias("_target")).where(F.startswith("_target", F.lit("@")))
    referenced = changes.join(references.selectExpr("org", "substring(_target, 2) as edit_id"), ["org", "edit_id"], "left_semi")
    latest = F.max_by("object", F.struct("at", F.col("action") != Action.DELETE, "object"))
    return referenced.groupBy("org", "edit_id").agg(latest.alias("object"))


@rule("edit_ids")
def duplicate_ids(edits: DataFrame) -> DataFrame:
    """Return the edit IDs that occur more than once in an organization."""
    return edits.groupBy("org", "edit_id").agg(F.count(F.lit(1)).alias("edits")).where("edits > 1").select("org", "edit_id")


@rule("edits")
def receive(
    edits: DataFrame,
    *,
    duplicates: DataFrame,
    ingested: DataFrame,
    stores: DataFrame,
    replicas: DataFrame,
    conditions: DataFrame,
    clock: DataFrame,
    remote: DataFrame,
) -> DataFrame:
    """Return the due edits, with a `reason` for those that are refused immediately.

    Edits at a store that is down wait. An edit is refused if

    - its store does not exist, or belongs to another host (`remote`);
    - its ID was ingested before, or belongs to an earlier edit in this round;
    - a restore resubmitted it, but the replica has no new incarnation: the restore did not happen, so nothing was lost;
    - it is invalid (see `_is_invalid`).

    Null `properties` of a folder edit become an empty map.

    Source: R42; `edit_id` makes a repeated submission idempotent.
    """
    due = edits.join(clock.select("org", "now"), "org").where(is_due())
    runnable = due.join(conditions.where("down").select(*STORE_KEY), list(STORE_KEY), "left_anti")
    with_hosts = stores.select(*STORE_KEY).join(remote, list(STORE_KEY), "left")
    known_stores = with_hosts.select(*STORE_KEY, F.col("host").isNull().alias("is_local"))
    ingested_ids = ingested.select("org", "edit_id", F.lit(True).alias("was_ingested")).distinct()
    stale = _stale_resubmissions(runnable, replicas).withColumn("is_stale", F.lit(True))
    is_duplicate = F.coalesce("was_ingested", F.lit(False)) | F.col("is_repeat") | F.col("is_stale").isNotNull()
    reason = (
        F.when(F.col("is_local").isNull(), Reason.UNKNOWN_STORE)
        .when(~F.col("is_local"), Reason.WRONG_HOST)
        .when(is_duplicate, Reason.ALREADY_TAKEN_IN)
        .when(_is_invalid(), Reason.BAD_VALUE)
    )
    return (
        _mark_duplicates(runnable, duplicates)
        .join(known_stores, list(STORE_KEY), "left")
        .join(ingested_ids, ["org", "edit_id"], "left")
        .join(F.broadcast(stale), [*STORE_KEY, "edit_id", "at"], "left")
        .withColumns({"reason": reason, "properties": F.when(_is_folder_edit(), _properties()).otherwise(F.col("properties"))})
        .drop("is_local", "was_ingested", "is_repeat", "is_stale")
    )


def is_due() -> Column:
    """Whether an edit is due `now`. One without a valid time is due at once, to be refused."""
    return ~_is_valid_time(F.col("at")) | (F.col("at") <= F.col("now"))


@rule("edit_ids")
def postponed(edits: DataFrame, *, conditions: DataFrame, clock: DataFrame) -> DataFrame:
    """Return the IDs of the edits that `receive` leaves for a later round."""
    joined = edits.join(clock.select("org", "now"), "org", "left").join(
        conditions.select(*STORE_KEY, "down"), list(STORE_KEY), "left"
    )
    return joined.where(F.col("now").isNull() | ~is_due() | F.col("down")).select("org", "edit_id")


def _stale_resubmissions(edits: DataFrame, replicas: DataFrame) -> DataFrame:
    """Return the edits that were resubmitted for a restore that did not happen: org, store, edit_id, at.

    Such an edit is newer than the last transition of its replica. Only resubmitted edits are joined with the replicas, because
    even a large batch usually has none.
    """
    folder = F.when(_is_folder_edit(), HIERARCHY).otherwise(F.col("folder")).alias("replica_folder")
    resubmitted = edits.where(F.col("edit_id").startswith(REINGESTED_PREFIX)).select(*STORE_KEY, "edit_id", "at", folder)
    transitions = replicas.select(*STORE_KEY, F.col("folder").alias("replica_folder"), F.col("at").alias("transition_at"))
    return (
        resubmitted.join(transitions, [*STORE_KEY, "replica_folder"])
        .where("transition_at < at")
        .select(*STORE_KEY, "edit_id", "at")
        .distinct()
    )


def _mark_duplicates(edits: DataFrame, duplicates: DataFrame) -> DataFrame:
    """Add `is_repeat`: whether an earlier edit has the same ID. To save work, only the edits in `duplicates` are sorted."""
    properties = F.array_sort(F.map_entries("properties"))
    content = ("action", "folder", "item", "name", "size", "hash", "base", properties, "has_default_time")  # breaks ties
    by_id = Window.partitionBy("org", "edit_id").orderBy("at", "place", "store", *content)
    unique, repeats = (edits.join(F.broadcast(duplicates), ["org", "edit_id"], how) for how in ("left_anti", "left_semi"))
    ranked = repeats.withColumn("is_repeat", F.row_number().over(by_id) > 1)
    return unique.withColumn("is_repeat", F.lit(False)).unionByName(ranked)


@rule(drives=("ids",), amends="received")
def resolve(received: DataFrame, *, ids: DataFrame) -> DataFrame:
    """Replace the `@edit_id` references in `folder` and `item` that name an edit of an earlier round."""
    return edit_refs.resolve_ids("item", ids, edit_refs.resolve_ids("folder", ids, received))


@rule(like="edits")
def well_formed(edits: DataFrame) -> DataFrame:
    """Prepare submitted edits for a round.

    A row without `org` or `edit_id` is dropped, because it could not get a receipt. A time outside the supported range becomes
    null, because Python may be unable to represent it.
    """
    times = {name: valid_time(name) for name in edits.columns if name in ("at", "written")}
    return edits.where(F.col("org").isNotNull() & F.col("edit_id").isNotNull()).withColumns(times)


def valid_time(column: str) -> Column:
    """Return the timestamp column, or null where it is outside the supported range."""
    return F.when(_is_valid_time(F.col(column)), F.col(column))


def _is_valid_time(at: Column) -> Column:
    """Return whether a timestamp is in the supported range; false for null."""
    return F.coalesce(F.unix_micros(at).between(*(int(each.timestamp()) * 10**6 for each in (MIN_TIME, MAX_TIME))), F.lit(False))


def _is_invalid() -> Column:
    """Return whether an edit would break a rule or a reader. External writers can put any row in `edits`.

    An edit is invalid if it has an unknown action or an out-of-range time or size, posts or upserts with an item ID, upserts
    without a name, has a base but does not modify or delete an item by its ID, creates a folder without a name or parent, or
    gives a folder property a malformed value. Item headers are not checked.
    """
    properties = _properties()
    valid_properties = F.forall(F.map_entries(properties), lambda each: _is_valid_property(each["key"], each["value"]))
    creates = F.col("action") == Action.CREATE_FOLDER
    has_name_and_parent = (
        F.try_element_at(properties, F.lit(NAME)).isNotNull() & F.try_element_at(properties, F.lit(PARENT)).isNotNull()
    )
    valid = (
        F.col("action").isin(*Action)
        & _is_valid_time(F.col("at"))
        & F.coalesce(F.col("size").between(0, BIGINT_LIMIT - 1), F.lit(True))
        & (~F.col("action").isin(Action.POST, Action.UPSERT) | F.col("item").isNull())
        & ((F.col("action") != Action.UPSERT) | F.col("name").isNotNull())
        & (F.col("base").isNull() | (F.col("action").isin(Action.MODIFY, Action.DELETE) & F.col("item").isNotNull()))
        & (~_is_folder_edit() | valid_properties)
        & (~creates | has_name_and_parent)
    )
    return ~F.coalesce(valid, F.lit(False))


def _properties() -> Column:
    """Return the `properties` of an edit, or an empty map if they are null."""
    return F.coalesce("properties", F.create_map().cast("map<string,string>"))


def _is_folder_edit() -> Column:
    return F.col("action").isin(*HIERARCHY_ACTIONS)


def _is_valid_property(name: Column, value: Column) -> Column:
    """Return whether an edit may set a folder property to `value`. A replica entry can only be listed or removed."""

    def is_integer_between(low: int, high: int) -> Column:
        return value.rlike(r"\A[0-9]+\z") & value.try_cast("bigint").between(low, high)  # Spark's casts trim, Python's do not

    checks = {
        "schedule": value.rlike(SCHEDULE_PATTERN),
        "size_limit": is_integer_between(0, BIGINT_LIMIT - 1),
        "age_limit": (value == "none") | is_integer_between(1, MAX_DURATION_S),
        "deleted_item_retention": is_integer_between(0, MAX_DURATION_S),
        "conflict": value.isin("0", "1", "2"),
        "priority": value.isin(*PRIORITIES),
        DELETED: F.lit(False),
    }
    result = F.when(name.startswith(REPLICA_PREFIX), value.isin(Listing.LISTED, Listing.REMOVED)).when(
        name.startswith(WHOLE_OBJECT), False
    )
    for key, is_valid in checks.items():
        result = result.when(name == key, is_valid)
    return F.coalesce(result.otherwise(value.isNotNull()), F.lit(False))


@rule("edits", probed=True)
def select_folder_edits(received: DataFrame) -> DataFrame:
    """Return the folder edits that were not refused immediately."""
    return received.where(F.col("reason").isNull() & F.col("action").isin(*HIERARCHY_ACTIONS))


@rule("positioned_edits", inline=True)
def with_positions(folder_edits: DataFrame) -> DataFrame:
    """Add the `position` of each folder edit among those of its store, from 1, and a null `caused_at`.

    Item edits get no position, because one task would have to sort all edits of a store. They are compared by `EDIT_ORDER`.
    """
    position = F.row_number().over(Window.partitionBy(*STORE_KEY).orderBy(*EDIT_ORDER))
    return folder_edits.withColumns({"position": position, "caused_at": F.lit(None).cast("timestamp")})


@rule("edits", probed=True)
def select_item_edits(received: DataFrame) -> DataFrame:
    """Return the item edits that were not refused immediately."""
    return received.where(F.col("reason").isNull() & ~F.col("action").isin(*HIERARCHY_ACTIONS))


@rule("last_numbers", inline=True)
def last_numbers(replicas: DataFrame, *, applied: DataFrame) -> DataFrame:
    """Return the `label` of each replica's current incarnation and the last change number that it assigned (`last_cn`), or 0."""
    own = replicas.select(*REPLICA_KEY, cnset.label_of("store", "life").alias("label"))
    assigned = applied.select(*REPLICA_KEY, F.col("origin").alias("label"), "cn_max")
    return (
        own.join(assigned, [*REPLICA_KEY, "label"], "left")
        .groupBy(*REPLICA_KEY, "label")
        .agg(F.coalesce(F.max("cn_max"), F.lit(0)).alias("last_cn"))
    )


@rule(like="validated", inline=True)
def refused(validated: DataFrame) -> DataFrame:
    """Return the refused user edits. An automatic edit (`caused_at`) that is no longer valid is dropped silently."""
    return validated.where("reason is not null and caused_at is null")


@rule("issued")
def issued_ranges(changes: DataFrame) -> DataFrame:
    """Return the range of change numbers that each replica assigned in this round. They should have no gaps.

    `change_count` counts the changes, and `distinct_count` their distinct numbers. The distinct count uses 64-bit bitmaps, which
    avoids shuffling one row per number.
    """
    bit = F.expr(f"shiftleft(1L, cast(pmod(cn, {BITS}) as int))")
    blocks = changes.groupBy(*REPLICA_ORIGIN_KEY, F.expr(f"cn div {BITS}").alias("_block")).agg(
        F.min("cn").alias("cn_min"), F.max("cn").alias("cn_max"), F.count(F.lit(1)).alias("change_count"),
        F.bit_or(bit).alias("_bitmap"), F.max(F.col("edit_id").isNotNull()).alias("has_user_edit"),
    )  # fmt: skip
    return blocks.groupBy(*REPLICA_ORIGIN_KEY).agg(
        F.min("cn_min").alias("cn_min"), F.max("cn_max").alias("cn_max"), F.sum("change_count").alias("change_count"),
        F.sum(F.bit_count("_bitmap").cast("bigint")).alias("distinct_count"),
        F.max("has_user_edit").alias("has_user_edit"),
    )  # fmt: skip


@rule("ranges", inline=True)
def with_user_edits(issued: DataFrame) -> DataFrame:
    """Return the issued ranges that include a user edit, as opposed to automatic edits only."""
    return issued.where("has_user_edit").select(*REPLICA_RANGE_KEY)


@rule("changes", recomputed=True)
def as_changes(new_changes: DataFrame) -> DataFrame:
    """Convert new changes to rows of `changes`, which are shared by all stores."""
    return new_changes.drop("store")


@rule("receipts", inline=True)
def receipts(edits: DataFrame, folder_edits: DataFrame, item_edits: DataFrame) -> DataFrame:
    """Return a row of `receipts` for each user edit. Automatic edits get none.

    `edits` supplies those that were refused immediately; `folder_edits` and `item_edits` supply the outcome of all others.
    """
    refused_early = edits.where("reason is not null")
    user_edits = folder_edits.where("caused_at is null")
    first_edits = item_edits.where("coalesce(step_index, 0) = 0")
    outcomes = refused_early.unionByName(user_edits, allowMissingColumns=True).unionByName(first_edits, allowMissingColumns=True)
    reason, unchanged = F.col("reason"), F.lit(str(Reason.UNCHANGED))
    is_redundant = reason.isin(Reason.UNCHANGED, Reason.LATE)
    outcome = F.when(reason.isNull(), Outcome.APPLIED).when(is_redundant, Outcome.NOTHING_NEW).otherwise(Outcome.REFUSED)
    return outcomes.select(
        "org",
        "store",
        F.lit(None).cast("string").alias("message_id"),
        "edit_id",
        F.col("action").alias("type"),
        F.lit(None).cast("string").alias("sender"),
        "folder",
        outcome.alias("outcome"),
        F.nullif(reason, unchanged).alias("reason"),
        "place",
        F.col("now").alias("at"),
        F.lit(None).cast(CHANGE_COUNTS).alias("counts"),
    )
