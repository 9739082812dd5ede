"""Validating and numbering folder edits, and converting them to hierarchy changes (R11-R19, R40, R42).

The edits of a store are applied in `position` order. Automatic edits, which a store makes itself and which have `caused_at` set,
are validated and numbered like user edits.
"""

from __future__ import annotations

from pyspark.sql import Column, DataFrame, Window
from pyspark.sql import functions as F

from pfspark import cnset
from pfspark.model.constants import DELETED, HIERARCHY, PARENT, REPLICA_PREFIX, ROOT, WHOLE_OBJECT, Action, Listing, Reason
from pfspark.model.keys import STORE_KEY
from pfspark.model.table import PREDECESSOR
from pfspark.rules import edit_refs
from pfspark.spark.graph.dag import rule

VERDICTS = "array<struct<position:int,reason:string,is_listed:boolean>>"
BEFORE_ROUND = -(2**31)
"""The position of a folder's existing properties: before all edits of the round, including automatic ones."""


@rule("resolved_folders")
def resolve(edits: DataFrame, *, ids: DataFrame) -> DataFrame:
    """Add the `target` folder and the resolved `parent` to folder edits. The target of a creation is `@edit_id`."""
    target = F.when(F.col("action") == Action.CREATE_FOLDER, F.concat(F.lit("@"), "edit_id")).otherwise(F.col("folder"))
    resolved = edits.drop("reason").withColumn("target", target)
    return edit_refs.resolve_ids(
        "parent", ids, resolved.withColumn("parent", F.coalesce(F.col("properties")[PARENT], F.lit(ROOT)))
    )


@rule("validated_folders")
def validate(
    edits: DataFrame,
    *,
    folders: DataFrame,
    lists: DataFrame,
    folder_properties: DataFrame,
    deleted: DataFrame,
    too_deep: DataFrame,
) -> DataFrame:
    """Add `reason`, which is null for a valid edit, and `is_listed`: whether the store is on the replica list afterwards.

    Each edit is validated against the replica list as the earlier edits left it. An edit is refused if it

    - removes the last replica, or a store that is not listed;
    - targets a folder that the store does not know, or knows to be deleted;
    - places a folder below such a folder, or too deep;
    - is an automatic removal announcement by a store that was listed again in this round. This holds even if the store was
      removed once more, because the removal handshake then starts over.

    If merging emptied a list, the replica that `hierarchy.lists` keeps counts as listed until another one is added.

    Source: R11-R19, R148.
    """
    with_parent_errors = _validate_parents(edits, folders=folders, deleted=deleted, too_deep=too_deep)
    with_state = _with_folder_state(
        with_parent_errors, folders=folders, lists=lists, folder_properties=folder_properties, deleted=deleted
    )
    no_peers = F.array().cast("array<string>")
    by_folder = with_state.groupBy(*STORE_KEY, "target").agg(
        F.array_sort(F.collect_list(_edit_struct())).alias("edits"),
        F.max(_folder_error()).alias("folder_error"),
        F.coalesce(F.max("listed"), no_peers).alias("listed"),
        F.coalesce(F.max("fallback"), no_peers).alias("fallback"),
    )
    initial = F.struct(
        "listed", F.col("folder_error").cast("string").alias("folder_error"), F.array().cast(VERDICTS).alias("verdicts")
    )
    verdicts = by_folder.select(*STORE_KEY, F.inline(F.aggregate("edits", initial, _validate_next)["verdicts"]))
    return edits.join(verdicts, [*STORE_KEY, "position"])


def _with_folder_state(
    edits: DataFrame, *, folders: DataFrame, lists: DataFrame, folder_properties: DataFrame, deleted: DataFrame
) -> DataFrame:
    """Add to each edit the state of its target folder at the editing store.

    The columns are `dead` (deleted before this round's edits), `deleted_position` (the position of the edit that deletes the
    folder), `listed` (the listed peers) and `fallback` (the peers that count as listed if `listed` is empty).
    """
    folder_key = [*STORE_KEY, "target"]
    states = folders.select(*STORE_KEY, F.col("folder").alias("target"), "dead")
    deletions = deleted.withColumnRenamed("folder", "target")
    is_listed = F.col("property").startswith(REPLICA_PREFIX) & (F.col("value") == Listing.LISTED)
    listed = _peer_arrays(folder_properties.where(is_listed), edit_refs.peer_of(F.col("property")), "listed")
    fallback = _peer_arrays(lists.where(F.col("listing") == Listing.LISTED), F.col("peer"), "fallback")
    joined = edits.join(states, folder_key, "left").join(deletions, folder_key, "left")
    return joined.join(listed, folder_key, "left").join(fallback, folder_key, "left")


def _folder_error() -> Column:
    """Return the reason for refusing an edit of a deleted or unknown folder, or null if the folder exists."""
    return F.when(F.col("dead"), Reason.FOLDER_DELETED).when(F.col("dead").isNull(), Reason.UNKNOWN_FOLDER)


def _edit_struct() -> Column:
    """Return the fields of an edit that validation needs, as a struct that sorts by `position`."""
    entries = F.map_filter("properties", lambda name, _: name.startswith(REPLICA_PREFIX))

    def peers(listing: Listing) -> Column:
        return F.transform(F.map_keys(F.map_filter(entries, lambda _, value: value == listing)), edit_refs.peer_of)

    return F.struct(
        "position",
        "action",
        F.when(F.col("deleted_position") < F.col("position"), Reason.FOLDER_DELETED)
        .otherwise(F.col("parent_error"))
        .alias("parent_error"),
        F.col("caused_at").isNotNull().alias("is_automatic"),
        peers(Listing.LISTED).alias("adds"),
        peers(Listing.REMOVED).alias("removes"),
    )


def _validate_next(acc: Column, edit: Column) -> Column:
    """Fold one edit into the accumulator: the replica list, why the folder is missing, and the verdicts so far."""
    listed_before = _effective_list(acc["listed"])
    listed_after = F.array_except(F.array_union(acc["listed"], edit["adds"]), edit["removes"])
    removes = F.size(edit["removes"]) > 0
    creates = edit["action"] == Action.CREATE_FOLDER
    relisted = F.exists(acc["verdicts"], lambda verdict: verdict["is_listed"])
    reason = (
        F.when(~creates & acc["folder_error"].isNotNull(), acc["folder_error"])
        .when(edit["parent_error"].isNotNull(), edit["parent_error"])
        .when(removes & (F.size(F.array_intersect(listed_before, edit["removes"])) == 0), Reason.NOT_LISTED)
        .when(removes & (F.size(listed_after) == 0), Reason.LAST_REPLICA)
        .when(edit["is_automatic"] & (F.array_contains(listed_before, F.col("store")) | relisted), Reason.NOT_LEAVING)
    )
    accepted = reason.isNull()
    listed = F.when(accepted, listed_after).otherwise(acc["listed"])
    verdict = F.struct(
        edit["position"].cast("int").alias("position"),
        reason.cast("string").alias("reason"),
        F.array_contains(_effective_list(listed), F.col("store")).alias("is_listed"),
    )
    return F.struct(
        listed.alias("listed"),
        F.when(~(accepted & creates), acc["folder_error"]).cast("string").alias("folder_error"),
        F.concat(acc["verdicts"], F.array(verdict)).alias("verdicts"),
    )


def _effective_list(listed: Column) -> Column:
    """Return the replica list that is in effect: `listed`, or `fallback` if `listed` is empty."""
    return F.when(F.size(listed) > 0, listed).otherwise(F.col("fallback"))


def _validate_parents(edits: DataFrame, *, folders: DataFrame, deleted: DataFrame, too_deep: DataFrame) -> DataFrame:
    """Add `parent_error`: the refusal reason if, at the edit's position, its `parent` is unknown, deleted or too deep.

    A folder that was created earlier in the round is a valid parent, unless its own parent was invalid.
    """
    parent_key = [*STORE_KEY, "parent"]
    parents = folders.select(*STORE_KEY, F.col("folder").alias("parent"), F.col("dead").alias("parent_dead"))
    deletions = deleted.select(
        *STORE_KEY, F.col("folder").alias("parent"), F.col("deleted_position").alias("parent_deleted_position")
    )
    creations = edits.where(F.col("action") == Action.CREATE_FOLDER)
    created = creations.select(*STORE_KEY, F.col("target").alias("parent"), F.col("position").alias("created_position"))
    parent_exists = (F.col("parent") == ROOT) | F.col("parent_dead").isNotNull() | (F.col("created_position") < F.col("position"))
    reason = F.when(F.col("parent_dead") | (F.col("parent_deleted_position") < F.col("position")), Reason.FOLDER_DELETED).when(
        ~F.coalesce(parent_exists, F.lit(False)), Reason.UNKNOWN_FOLDER
    )
    with_errors = (
        edits.join(parents, parent_key, "left")
        .join(deletions, parent_key, "left")
        .join(created, parent_key, "left")
        .join(too_deep.withColumn("depth_error", F.lit(Reason.TOO_DEEP)), [*STORE_KEY, "position"], "left")
        .withColumn("parent_error", F.coalesce(reason, "depth_error"))
        .drop("parent_dead", "parent_deleted_position", "created_position", "depth_error")
    )

    orphaned = _refused_creations(with_errors).withColumn("orphan_error", F.lit(Reason.UNKNOWN_FOLDER))
    return (
        with_errors.join(orphaned, parent_key, "left")
        .withColumn("parent_error", F.coalesce("parent_error", "orphan_error"))
        .drop("orphan_error")
    )


def _refused_creations(edits: DataFrame) -> DataFrame:
    """Return the new folders that are refused for an invalid parent, including those created below a refused one.

    Each folder is returned in `parent`, to be joined with the edits that place a folder below it.
    """

    def refuse(acc: Column, creation: Column) -> Column:
        refused = creation["parent_error"].isNotNull() | F.array_contains(acc, creation["parent"])
        return F.when(refused, F.array_append(acc, creation["target"])).otherwise(acc)

    candidates = (
        edits.where(F.col("action") == Action.CREATE_FOLDER)
        .where(F.col("parent_error").isNotNull() | F.col("parent").startswith("@"))
        .groupBy(*STORE_KEY)
        .agg(F.array_sort(F.collect_list(F.struct("position", "target", "parent", "parent_error"))).alias("creations"))
    )
    not_created = F.aggregate("creations", F.array().cast("array<string>"), refuse)
    return candidates.select(*STORE_KEY, F.explode(not_created).alias("parent"))


def _peer_arrays(rows: DataFrame, peer: Column, name: str) -> DataFrame:
    """Collect the peers of each folder into a sorted array: org, store, target and the column `name`."""
    return rows.groupBy(*STORE_KEY, F.col("folder").alias("target")).agg(F.array_sort(F.collect_set(peer)).alias(name))


@rule("numbered_folders")
def number(validated: DataFrame, *, last_numbers: DataFrame) -> DataFrame:
    """Assign each accepted edit the next change number of folder 1-1 (`label`, `cn`) and put its folder in `object`.

    A folder is identified by the change number of its creation, so two folders with the same name are distinct.

    Source: R31, R40, R41, R47, R141.
    """
    accepted = validated.where("reason is null")
    last_in_hierarchy = last_numbers.where(F.col("folder") == HIERARCHY).select(*STORE_KEY, "label", "last_cn")
    order = Window.partitionBy(*STORE_KEY).orderBy("position")
    numbered = (
        accepted.join(last_in_hierarchy, list(STORE_KEY))
        .withColumn("cn", F.col("last_cn") + F.row_number().over(order))
        .drop("last_cn")
    )
    folder_id = cnset.number_of("label", "cn").alias("object")
    created = numbered.where(F.col("action") == Action.CREATE_FOLDER).select("org", "edit_id", folder_id)
    return edit_refs.resolve_ids("parent", created, edit_refs.resolve_ids("target", created, numbered)).withColumnRenamed(
        "target", "object"
    )


@rule("completed_folders", inline=True)
def with_properties(numbered: DataFrame, *, folder_properties: DataFrame) -> DataFrame:
    """Add the change's time (`made_at`) and all properties of its folder, with stamps (`all_properties`; R27).

    A new stamp is later than every stamp that the store holds for the folder, so no edit is lost if the clock moves back. An
    automatic edit is stamped just after the change that caused it (`caused_at`) and sets only the store's own replica list entry.
    """
    stored = folder_properties.withColumnRenamed("folder", "object").join(
        numbered.select(*STORE_KEY, "object"), [*STORE_KEY, "object"], "left_semi"
    )
    newest = stored.groupBy(*STORE_KEY, "object").agg(F.max("stamp.at").alias("newest"))
    in_order = Window.partitionBy(*STORE_KEY, "object", F.col("caused_at").isNull()).orderBy("position")
    after_cause = F.timestamp_add("MICROSECOND", F.lit(1), F.col("caused_at"))
    first_stamp_time = F.coalesce(after_cause, F.greatest("now", F.timestamp_add("MICROSECOND", F.lit(1), F.col("newest"))))
    stamped = (
        numbered.join(newest, [*STORE_KEY, "object"], "left")
        .withColumn("made_at", F.timestamp_add("MICROSECOND", F.row_number().over(in_order) - 1, first_stamp_time))
        .withColumn("stamp", F.struct(F.col("made_at").alias("at"), F.col("label").alias("origin"), "cn"))
        .drop("newest")
    )
    deletion = F.create_map(F.lit(DELETED), F.lit("true"))
    with_parent_id = F.transform_values(
        "properties", lambda name, value: F.when(name == PARENT, F.col("parent")).otherwise(value)
    )
    set_properties = F.when(F.col("action") == Action.DELETE_FOLDER, deletion).otherwise(
        F.coalesce(with_parent_id, F.create_map().cast("map<string,string>"))
    )
    new_values = stamped.select(
        *STORE_KEY, "object", F.col("position").alias("set_position"), "stamp", F.explode(set_properties).alias("name", "value")
    )
    old_values = stored.where(~F.col("property").startswith(WHOLE_OBJECT)).select(
        *STORE_KEY, "object", F.lit(BEFORE_ROUND).alias("set_position"), "stamp", F.col("property").alias("name"), "value"
    )
    # A change carries all properties of its folder: for each, the last value that was set up to the edit's position.
    latest = (
        stamped.select(*STORE_KEY, "object", "position")
        .join(old_values.unionByName(new_values), [*STORE_KEY, "object"])
        .where("set_position <= position")
        .groupBy(*STORE_KEY, "object", "position", "name")
        .agg(F.max_by(F.struct("value", "stamp"), "set_position").alias("latest"))
    )
    by_edit = latest.groupBy(*STORE_KEY, "object", "position").agg(
        F.array_sort(F.collect_list(F.struct("name", "latest.value", "latest.stamp"))).alias("all_properties")
    )
    return stamped.drop("properties", "stamp").join(by_edit, [*STORE_KEY, "object", "position"])


@rule("new_changes")
def as_changes(edits: DataFrame) -> DataFrame:
    """Convert the accepted folder edits to rows of `changes`, with the originating `store`."""
    accepted = edits.where("reason is null")
    properties_json = F.to_json(
        F.map_from_entries(F.transform("all_properties", lambda entry: F.struct(entry["name"], entry["value"])))
    )
    return accepted.select(
        "org",
        F.lit(HIERARCHY).alias("folder"),
        F.col("label").alias("origin"),
        "cn",
        "object",
        "action",
        F.lit(None).cast("string").alias("name"),
        F.col("all_properties").alias("properties"),
        F.array().cast(f"array<{PREDECESSOR}>").alias("predecessors"),
        F.octet_length(properties_json).cast("bigint").alias("size"),
        F.lit(None).cast("string").alias("hash"),
        "made_at",
        F.when(F.col("caused_at").isNull(), F.col("edit_id")).alias("edit_id"),
        F.col("now").alias("at"),
        "store",
    )


@rule("folder_edits")
def outcomes(accepted: DataFrame, refused: DataFrame) -> DataFrame:
    """Return all folder edits of a round: the accepted ones, with their numbers and properties, and the refused ones."""
    return accepted.unionByName(refused, allowMissingColumns=True)


@rule("membership", inline=True)
def membership(folder_edits: DataFrame) -> DataFrame:
    """Return whether the store is on the folder's replica list (`is_listed`) after each accepted edit, by `position`."""
    return folder_edits.where("reason is null").select(*STORE_KEY, F.col("object").alias("folder"), "position", "is_listed")
